"""Computes the rows that one node had at a moment, from a base and the log since that base.

This is an external merge sort. Each stretch of the log is replayed into an empty store, as when a node starts, and
written to a scratch file as a sorted run. Then the runs are merged with the base. So memory holds one stretch of the
log, or one block of each run. Large collections stay in files (see `large_rows`).

Rule 1: The log is replayed up to the first clock note after the moment. Without that note, records may be missing.
Rule 2: The flush stamps come from the log at the moment. The node's small files may have later ones.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import BinaryIO, Final, NamedTuple, Protocol

import msgspec

from respkv import formats
from respkv.backup.large_rows import LargeRows, append
from respkv.backup.rows import Run, in_blocks, merge_runs, pack_block, run_of, unpack_block
from respkv.config import shared_config
from respkv.errors import DamageError
from respkv.moments.notes import NodeState, check_state, clocks_in, state_in
from respkv.placement.decoding import decode_ring
from respkv.storage.freeze import SECTIONS_PARTITION, in_tables
from respkv.storage.log_format import LOG_HINTS, LOG_KEYS_DROPPED, LOG_WRITES
from respkv.storage.paged_rows import is_root
from respkv.storage.row_keys import KEY_AT, row_key
from respkv.storage.section_rows import read_sections, refers_to_rows, section_key, section_numbers
from respkv.storage.store import Store
from respkv.versions.clock import milliseconds
from respkv.versions.records import COLLECTION, FORM_AT

STRETCH_BYTES: Final = 16 << 20
"""How much log is merged in memory at once."""

Log = Callable[[], Iterable[tuple[int, bytes]]]
"""Yields (kind, body) of the records that a base may lack, from the first one on. It is called twice."""

_decode_list: Final = msgspec.msgpack.Decoder(list[bytes]).decode
_decode_owned: Final = msgspec.msgpack.Decoder(tuple[str, list[bytes]]).decode


class Base(Protocol):
    """Tables that do not change any more. See `storage.disk.tables.Tables`."""

    def raw_rows(self, partition: int, *, backwards: bool) -> Iterator[tuple[bytes, bytes]]: ...

    def get_raw(self, name: bytes) -> bytes | None: ...


class Place(NamedTuple):
    """Where a moment lies in a log."""

    records_count: int
    """How many records come before it."""
    state: NodeState
    wall_ms: int
    """Roughly what the node's wall clock showed at the moment."""


def find_place(log: Log, moment: int) -> Place:
    """Return where a moment lies in a log. Raises DamageError if the log does not include the moment."""
    state = None
    for count, (kind, body) in enumerate(log()):
        clocks = clocks_in(kind, body)
        if clocks is None:
            state = state_in(kind, body) or state
        elif clocks.stamp > moment:
            if state is None:
                raise DamageError("the log begins after the moment")
            check_state(state)
            return Place(count, state, min(clocks.wall_ms, milliseconds(moment)))
    raise DamageError("the log ends before the moment")


def large_rows_for(place: Place, *, base: Base, scratch: BinaryIO) -> LargeRows:
    """Before format 8, a share has only whole rows, because its reader may be of an earlier release."""
    keeps_whole = not formats.PAGES.is_in(decode_ring(place.state.ring).format)
    return LargeRows(scratch, read_row=lambda number, key: base.get_raw(row_key(number, key)), keeps_whole=keeps_whole)


def rows_at(place: Place, *, log: Log, base: Base, large: LargeRows) -> Run:
    """Return the rows of all partitions. Iterating can raise DamageError. `large` is from `large_rows_for`."""
    ring_size = decode_ring(place.state.ring).size
    flush_stamps = shared_config.flush_stamps_in(shared_config.decode(place.state.config))
    runs = [in_blocks(_rows_of_base(base, Store(ring_size=ring_size, flush_stamps=flush_stamps).flush_stamps, large))]
    records = islice(log(), place.records_count)
    is_over = False
    while not is_over:
        store, dropped = Store(ring_size=ring_size, flush_stamps=flush_stamps), dict[bytes, bytes]()
        is_over = _replay_stretch(records, store, dropped)
        runs += [_set_aside(run_of(rows), large.scratch) for rows in (dropped, _rows_of_store(store, large))]
    return merge_runs(runs, large.merge)


def _replay_stretch(records: Iterator[tuple[int, bytes]], store: Store, dropped: dict[bytes, bytes]) -> bool:
    """Replay the next stretch of the log, and add the rows that it drops to `dropped`. Returns True at the end."""
    size = 0
    for kind, body in records:
        if kind == LOG_WRITES:
            store.merge_pairs(_decode_list(body))
        elif kind == LOG_HINTS:
            store.merge_pairs(_decode_owned(body)[1])
        elif kind == LOG_KEYS_DROPPED:
            for key in _decode_list(body):
                store.forget(store.partition(key), key)
                dropped[row_key(in_tables(store.partition(key)), key)] = b""
        size += len(body)
        if size >= STRETCH_BYTES:
            return False
    return True


def _rows_of_store(store: Store, large: LargeRows) -> dict[bytes, bytes]:
    rows: dict[bytes, bytes] = {}
    for partition in range(store.layout.count):
        number = in_tables(partition)
        for key, record in list(store.records(partition).items()):
            row = _row_of_collection(store, key, large) if record and record[FORM_AT] == COLLECTION else record
            if row:
                rows[row_key(number, key)] = row
    return rows


def _row_of_collection(store: Store, key: bytes, large: LargeRows) -> bytes:
    record = store.held(store.partition(key), key)
    if not record or not (store.elements.is_open(key) or large.is_long(len(record))):
        return record
    return large.from_collection(store.open(store.partition(key), key))


def _set_aside(run: Run, scratch: BinaryIO) -> Run:
    """Append a run to the scratch file, and return a run that reads it back from there."""
    ranges = [append(scratch, pack_block(block)) for block in run]
    return _read_back(ranges, scratch)


def _read_back(ranges: list[tuple[int, int]], scratch: BinaryIO) -> Run:
    for offset, size in ranges:
        scratch.seek(offset)
        yield unpack_block(scratch.read(size))


def _rows_of_base(base: Base, flush_stamps: list[bytes], large: LargeRows) -> Iterator[tuple[bytes, bytes]]:
    for partition, flush_stamp in enumerate(flush_stamps):
        for name, row in base.raw_rows(in_tables(partition), backwards=False):
            # The sections of a collection that was flushed may be deleted already.
            if row < flush_stamp:
                continue
            is_divided = row[FORM_AT] == COLLECTION and refers_to_rows(row)
            record = _with_sections(base, partition, name[KEY_AT:], row) if is_divided else row
            if is_root(row):
                record = large.from_root(row)
            if flush_stamp:
                record = large.without_flushed(record, flush_stamp)
            if record:
                yield name, record


def _with_sections(base: Base, partition: int, key: bytes, record: bytes) -> bytes:
    number = in_tables(partition) + SECTIONS_PARTITION
    rows = {section: base.get_raw(row_key(number, section_key(section, key))) for section in section_numbers(record)}
    collection = read_sections(record, {section: row for section, row in rows.items() if row is not None})
    if collection is None:
        raise DamageError("RocksDB lacks a part of a large collection")
    return collection.pack()
