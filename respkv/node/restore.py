"""Rebuilds a node's memory from its commit log and its tables. Pure.

Rule 1: Replaying merges, so it does not matter how much of the log the tables hold already. Only deletions do not
merge: the last entry in the log about a hint or about a copy that was given away overrules the tables.
Rule 2: A write that the log does not confirm may be on no other replica, so the node keeps a hint for each of them.
These hints must be in the log before the node runs, because the next confirmation in the log covers everything before
it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from respkv.datatypes.validity import is_well_formed
from respkv.errors import DamageError
from respkv.ids import NodeId, is_node_id
from respkv.moments.notes import clocks_in, is_note
from respkv.storage.freeze import HINTS_PARTITION, PARTITIONS_MAX, REAPED_PARTITION, from_tables
from respkv.storage.hints import HintBook
from respkv.storage.log_format import (
    LOG_CHECKPOINT,
    LOG_CONFIRMED,
    LOG_HINTS,
    LOG_HINTS_DROPPED,
    LOG_KEYS_DROPPED,
    LOG_REAPED,
    LOG_WRITES,
)
from respkv.storage.section_rows import read_sections, refers_to_rows, section_of
from respkv.storage.store import Store
from respkv.versions.clock import HybridClock
from respkv.versions.records import ABSENT, are_well_formed, newest_stamp_of, pack_stamp

LogRecord = tuple[int, bytes, int]
"""(kind, body, position of its end)"""
Row = tuple[int, bytes, bytes]
"""(partition, key, record) of the tables, which also hold hints."""

_decode_list = msgspec.msgpack.Decoder(list[bytes]).decode
_encode = msgspec.msgpack.Encoder().encode
_decode_owned = msgspec.msgpack.Decoder(tuple[str, list[bytes]]).decode
_STAMP_MAX = 2**63 - 1
"""The year 6429. The clock needs room above all stamps that it absorbs."""


def _owned(body: bytes) -> tuple[NodeId, list[bytes]]:
    owner, words = _decode_owned(body)
    if not is_node_id(owner):
        raise DamageError("the owner of a hint is no node")
    return owner, words


class Restoration:
    """The memory of a node that starts. Call `replay`, then `read_tables`, then `owe_tail`."""

    def __init__(
        self,
        *,
        ring_size: int,
        flush_stamps: Mapping[int, bytes],
        hints_bytes_max: int,
        memory_bytes_max: int,
        now: float,
    ) -> None:
        """`flush_stamps` has the stamp of the last flush of each database that was flushed."""
        self.store = Store(ring_size=ring_size, flush_stamps=flush_stamps)
        self.store.residency.bound(memory_bytes_max)
        self.hints = HintBook(bytes_max=hints_bytes_max)
        self.clock = HybridClock()
        self.log_records_count = self.log_bytes = self.rows_count = 0
        self._memory_bytes_max = memory_bytes_max
        self._now = now
        self._tail: deque[tuple[int, list[bytes]]] = deque()
        """(position, keys) of the writes that are not confirmed."""
        self._checkpoints: dict[int, int] = {}
        """The position of each checkpoint by its number. Every process counts from 1, so a later one replaces an
        earlier one."""
        self._forgotten: set[bytes] = set()
        self._sections: dict[tuple[int, bytes], dict[int, bytes]] = {}
        """(partition, key) -> the sections of a large collection by number."""

    def leave_dead_keys(self, *, before_ms: int) -> None:
        """Keep no tombstones of the tables in memory, nor collections that expired before some time."""
        self.store.residency.begin_unloading_dead()
        self.store.key_counts.overdue.before_ms = before_ms

    def replay(self, log: Iterable[LogRecord]) -> None:
        """Read the log, oldest record first. Raises DamageError for a record that no release writes."""
        for kind, body, position in log:
            self.log_records_count += 1
            self.log_bytes += len(body)
            try:
                self._replay_one(kind, body, position)
            except (msgspec.MsgspecError, UnicodeDecodeError, DamageError) as error:
                raise DamageError(f"log record of kind {kind} before position {position}: {error}") from None

    def _replay_one(self, kind: int, body: bytes, position: int) -> None:
        if kind == LOG_WRITES:
            pairs = _decode_list(body)
            self._merge(pairs)
            self._tail.append((position, pairs[::2]))
        elif kind == LOG_HINTS:
            owner, pairs = _owned(body)
            self._merge(pairs)
            self.hints.replay_add(owner, pairs[::2], self._now)
        elif kind == LOG_HINTS_DROPPED:
            self.hints.replay_drop(*_owned(body))
        elif kind == LOG_CHECKPOINT:
            self._checkpoints[int.from_bytes(body)] = position
        elif is_note(kind, body):
            # Moments are found by these clocks, so they must not go back.
            if (clocks := clocks_in(kind, body)) is not None and clocks.stamp <= _STAMP_MAX:
                self.clock.absorb(clocks.stamp)
        elif kind == LOG_CONFIRMED:
            confirmed = self._checkpoints.pop(int.from_bytes(body), 0)
            while self._tail and self._tail[0][0] <= confirmed:
                self._tail.popleft()
        elif kind == LOG_REAPED:
            self._raise_reaped(body)
        elif kind == LOG_KEYS_DROPPED:
            for key in _decode_list(body):
                self.store.forget(self.store.partition(key), key, in_tables=True)
                self._forgotten.add(key)
        else:
            raise DamageError("unknown kind")

    def _raise_reaped(self, below: bytes) -> None:
        if len(below) != len(pack_stamp(0)):
            raise DamageError("a stamp of the wrong length")
        if int.from_bytes(below) > _STAMP_MAX:
            raise DamageError("an impossible stamp")
        self.store.raise_reaped(below)
        self.clock.absorb(int.from_bytes(below) - 1)

    def _merge(self, pairs: list[bytes]) -> None:
        if len(pairs) % 2 or not are_well_formed(pairs[1::2], stamp_max=_STAMP_MAX, is_valid=is_well_formed):
            raise DamageError("no list of keys and well-formed records")
        self.store.merge_pairs(pairs)
        for record in pairs[1::2]:
            self.clock.absorb(newest_stamp_of(record))

    def read_tables(self, rows: Iterable[Row]) -> None:
        """Read the rows of the tables, and keep records in memory while there is room."""
        warm, forgotten, memory_bytes_max = self.store.warm, self._forgotten, self._memory_bytes_max
        newest = ABSENT
        divided: dict[tuple[int, bytes], bytes] = {}
        for number, key, record in rows:
            self.rows_count += 1
            if number == HINTS_PARTITION:
                self.hints.read_row(key, self._now)
                continue
            if number == REAPED_PARTITION:
                self._raise_reaped(record)
                continue
            partition, is_section = (number, False) if number < PARTITIONS_MAX else from_tables(number)
            if is_section:
                section, name = section_of(key)
                self._sections.setdefault((partition, name), {})[section] = record
                continue
            newest = max(newest, pack_stamp(newest_stamp_of(record)))
            if key in forgotten:
                continue
            if refers_to_rows(record):
                divided[partition, key] = record
            else:
                warm(partition, key, record, memory_bytes_max=memory_bytes_max)
        self.clock.absorb(int.from_bytes(newest, "big"))
        self._read_sections(divided)
        self.store.publish_changes()

    def _read_sections(self, divided: dict[tuple[int, bytes], bytes]) -> None:
        """Read large collections, given the records that refer to their rows."""
        for (partition, key), record in divided.items():
            rows = self._sections.get((partition, key), {})
            collection = read_sections(record, rows) if record >= self.store.flush_stamps[partition] else None
            if collection is not None:
                self.store.warm_divided(partition, key, collection, set(rows))
            elif key not in self.store.records(partition):
                # Without all its rows it is lost, like every other key whose row was damaged. Its own row must not be
                # loaded later.
                self.store.forget(partition, key, in_tables=True)
        for (partition, key), rows in self._sections.items():
            if key not in self.store.elements.rows:
                self.store.delete_rows(partition, key, set(rows))
        self._sections.clear()

    def unconfirmed_keys(self) -> list[bytes]:
        return list(dict.fromkeys(key for _, keys in self._tail for key in keys))

    def owe_tail(self, *, me: NodeId, replicas: Callable[[int], Sequence[NodeId]]) -> list[tuple[int, bytes]]:
        """Keep hints for the writes that the log does not confirm. `replicas` returns the replicas of a partition.

        Returns the hints as (kind, body), to be logged before the node sends anything.
        """
        store = self.store
        pairs_by_owner: dict[NodeId, list[bytes]] = {}
        for key in self.unconfirmed_keys():
            record = store.get_for_log(key)
            for owner in replicas(store.partition(key)) if record else ():
                if owner != me:
                    self.hints.replay_add(owner, (key,), self._now)
                    pairs_by_owner.setdefault(owner, []).extend((key, record))
        return [(LOG_HINTS, _encode([owner, pairs])) for owner, pairs in pairs_by_owner.items()]
