"""Checks collections that come from other nodes, before anything is merged. Pure."""

from __future__ import annotations

import re
import struct
from math import isnan
from typing import Any, Final

import msgspec

from respkv.datatypes.elements.causal_context import ONE_INTERVAL, CausalContext, unpack_context
from respkv.datatypes.elements.cells import (
    AT_LEAST,
    AT_MOST,
    NO_VERSION,
    SCORE_TOTAL_BYTES,
    TOTAL_HEADER_BYTES,
    Cell,
    anchor_of,
    entries_of,
    is_sum,
    read_body,
    replaced_by,
)
from respkv.datatypes.elements.receipts import AMOUNT_AT, NAME_AT, RECEIPTS
from respkv.datatypes.packed import is_counter
from respkv.datatypes.packed_totals import is_increment
from respkv.datatypes.types.consumer_groups import is_of_group
from respkv.datatypes.types.deadlines import DEADLINES, is_deadline
from respkv.datatypes.types.kinds import KINDS, first_kind
from respkv.datatypes.types.streams import STATE, STATE_BYTES
from respkv.datatypes.types.unions import are_of_string
from respkv.resp.replies import are_replies, blobs_in
from respkv.resp.writer import bulks
from respkv.versions import records
from respkv.versions.records import (
    ACTOR_AT,
    AFTER_IN_INTERVAL_AT,
    COLLECTION,
    EXPIRY_AT,
    FLOOR_AT,
    FLOOR_END,
    FORM_AT,
    HASH,
    INTERVAL_AFTER_AT,
    INTERVAL_BYTES,
    INTERVAL_LAST_AT,
    INTERVALS_AT,
    INTERVALS_COUNT_AT,
    LAST_IN_INTERVAL_AT,
    NO_EXPIRY,
    NO_FLOOR,
    SET,
    SORTED_SET,
    STAMP_BYTES,
    STREAM,
    STRING,
    TYPE_AT,
    VERSION_BYTES,
    has_timer,
    have_same,
    is_identity,
    packed_intervals,
    stamp_at,
)

_is_amount: Final = re.compile(rb"[+-]?(?:[0-9.]+(?:[eE][+-]?[0-9]{1,5})?|[0.]+[eE][+-]?[0-9]+)").fullmatch
"""A longer exponent would make the sum of a few bytes very long."""
_PLAIN_DELTA: Final = NO_EXPIRY + ONE_INTERVAL
_DOUBLE: Final = struct.Struct(">d")


def is_well_formed(record: bytes) -> bool:
    """Return whether a node can have written a record of any form."""
    if is_counter(record) or is_increment(record):
        return True
    if not records.is_well_formed(record):
        return False
    return record[FORM_AT] != COLLECTION or _is_collection(record)


def is_answer(record: bytes) -> bool:
    """Return whether a node can have answered a read with this. It may lack the elements of a collection."""
    if is_identity(record):
        return _context_of(record) is not None
    return is_well_formed(record)


def are_values(kind: int, values: dict[bytes, bytes]) -> bool:
    """Return whether the cells of a type can hold these values, which have no versions."""
    if kind == STRING:
        return are_of_string({name: NO_VERSION + value for name, value in values.items()})
    if kind == STREAM:
        return all(_is_of_stream(name, value) for name, value in values.items())
    if kind == SORTED_SET:
        return all(map(_is_score, values.values()))
    return kind != SET or not any(values.values())


def are_increments(kind: int, numbers: dict[bytes, bytes]) -> bool:
    """Return whether the cells of a type can have totals with these numbers."""
    header = bytes(TOTAL_HEADER_BYTES)
    return all(_are_numbers(kind, header + each) and not (kind == STRING and name) for name, each in numbers.items())


def _context_of(record: bytes) -> CausalContext | None:
    """Return what the copy has seen, or None if the header is malformed."""
    packed = packed_intervals(record)
    context = unpack_context(record[FLOOR_AT:FLOOR_END], packed)
    if record[EXPIRY_AT:INTERVALS_AT] == _PLAIN_DELTA and context.floor == NO_FLOOR:
        # One actor's writes, as leaders send them all the time.
        return (
            context
            if packed[AFTER_IN_INTERVAL_AT:LAST_IN_INTERVAL_AT] < packed[LAST_IN_INTERVAL_AT:]
            and record[:VERSION_BYTES] == packed[LAST_IN_INTERVAL_AT:] + packed[:AFTER_IN_INTERVAL_AT]
            else None
        )
    for actor, intervals in context.intervals.items():
        # They are sorted, none touches the next one, and none lies below the floor.
        if intervals[0] < context.covered_stamp(actor) or sorted(set(intervals)) != intervals:
            return None
    version, expiry = record[:VERSION_BYTES], record[EXPIRY_AT:INTERVALS_COUNT_AT]
    if context.newest() != version or (expiry != NO_EXPIRY and expiry[:VERSION_BYTES] > version):
        return None
    return context if len(packed) == INTERVAL_BYTES or context.pack() == packed else None


def _is_collection(record: bytes) -> bool:
    context = _context_of(record)
    try:
        parts, gone = read_body(record)
    except msgspec.MsgspecError:
        return False
    if context is None or record[TYPE_AT] != first_kind(parts) or has_timer(record) != (DEADLINES in parts):
        return False
    for kind, cells in parts.items():
        if kind not in KINDS or not cells:
            return False
        if not _are_new_values(kind, cells, record):
            for cell in cells.values():
                if not (
                    _is_value(kind, cell, context) if isinstance(cell, bytes) else _are_entries(kind, cell, context)
                ):
                    return False
        if kind != HASH and not _suit_their_type(kind, cells):
            return False
    return _are_removals(gone, parts, record)


def _suit_their_type(kind: int, cells: dict[bytes, Cell]) -> bool:
    if kind == STRING:
        return are_of_string(cells)
    if kind == STREAM:
        return all(_is_of_stream(name, entry[VERSION_BYTES:]) for name in cells for entry in entries_of(cells[name])[0])
    if kind == RECEIPTS:
        return all(_are_receipts(name, cell) for name, cell in cells.items())
    return kind != DEADLINES or all(is_deadline(entry) for cell in cells.values() for entry in entries_of(cell)[0])


def _are_removals(gone: list[tuple[int, bytes, bytes]], parts: dict[int, Any], record: bytes) -> bool:
    """Return whether the removals in a `cells.Body` are well formed."""
    kinds: set[int] = set()
    for kind, name, versions in gone:
        if kind in KINDS and (kind != RECEIPTS or len(name) >= NAME_AT):
            count_max = 1
        elif -kind in parts and -kind not in kinds:
            count_max = len(parts[-kind])
        else:
            return False
        if not _are_versions(versions, record, count_max=count_max):
            return False
        kinds.add(abs(kind))
    return True


def _are_versions(versions: bytes, record: bytes, *, count_max: int) -> bool:
    """Return whether these are some versions, none of which is later than the record."""
    if not 0 < len(versions) <= count_max * VERSION_BYTES or len(versions) % VERSION_BYTES:
        return False
    for at in range(0, len(versions), VERSION_BYTES):
        if stamp_at(versions, at) >= stamp_at(record, 0) and versions[at : at + VERSION_BYTES] > record[:VERSION_BYTES]:
            return False
    return True


def _are_new_values(kind: int, cells: dict[bytes, Cell], record: bytes) -> bool:
    """Return whether each cell has a single value, written by the only actor of this record.

    Most deltas are like this.
    """
    if record[EXPIRY_AT:INTERVALS_AT] != _PLAIN_DELTA:
        return False
    after, last = stamp_at(record, INTERVAL_AFTER_AT), stamp_at(record, INTERVAL_LAST_AT)
    for cell in cells.values():
        if not isinstance(cell, bytes) or len(cell) < VERSION_BYTES or (kind == SET and len(cell) > VERSION_BYTES):
            return False
        if not have_same(cell, ACTOR_AT, record, INTERVALS_AT) or not after < stamp_at(cell, 0) <= last:
            return False
        if kind == SORTED_SET and not _is_score(cell[VERSION_BYTES:]):
            return False
    return True


def _are_receipts(name: bytes, cell: Cell) -> bool:
    if len(name) < NAME_AT:
        return False
    amounts = [entry[VERSION_BYTES + AMOUNT_AT :] for entry in entries_of(cell)[0]]
    if name[0] == SORTED_SET:
        return all(_are_scores(amount, count=1) for amount in amounts)
    return name[0] in {HASH, STRING} and all(map(_is_amount, amounts))


def _is_of_stream(name: bytes, value: bytes) -> bool:
    if name == STATE:
        return len(value) == STATE_BYTES
    return _are_fields(value) if len(name) == len(STATE) else name.startswith(STATE) and is_of_group(name, value)


def _are_fields(value: bytes) -> bool:
    """Return whether clients can be sent this as the fields of an entry."""
    words = value.split(b"\r\n")[2::2]
    if bulks(words) != value:
        # One of the words has line breaks.
        words = blobs_in(value) if are_replies(value) else []
    return len(words) > 0 == len(words) % 2 and bulks(words) == value


def _are_entries(kind: int, cell: Any, context: CausalContext) -> bool:
    if len(cell) != 2 or not (cell[1] or len(cell[0]) > 1):
        return False
    values, totals = entries_of(cell)
    for entries in (values, totals):
        if len(entries) > 1 and sorted(set(entries)) != entries:
            return False
    for value in values:
        if not _is_value(kind, value, context):
            return False
    for total in totals:  # noqa: SIM110 - a generator would take longer than the check
        if not _is_total(kind, total, context):
            return False
    return True


def _is_value(kind: int, entry: bytes, context: CausalContext) -> bool:
    if len(entry) < VERSION_BYTES or not context.has_seen(entry[:VERSION_BYTES]):
        return False
    if kind == SORTED_SET:
        return _is_score(entry[VERSION_BYTES:])
    return kind != SET or len(entry) == VERSION_BYTES


def _is_total(kind: int, entry: bytes, context: CausalContext) -> bool:
    if len(entry) < TOTAL_HEADER_BYTES or not context.has_seen(entry[:VERSION_BYTES]):
        return False
    if is_sum(entry):
        return _are_numbers(kind, entry[:SCORE_TOTAL_BYTES] if kind == SORTED_SET else entry) and _names_older_totals(
            kind, entry
        )
    return _are_numbers(kind, entry)


def _are_numbers(kind: int, total: bytes) -> bool:
    if kind == SORTED_SET:
        return _are_scores(total[TOTAL_HEADER_BYTES:], count=2)
    amount, blank, _ = total[TOTAL_HEADER_BYTES:].partition(b" ")
    return kind in {HASH, STRING} and bool(blank) and _is_amount(amount) is not None


def _names_older_totals(kind: int, total: bytes) -> bool:
    """Return whether the anchor of a sum, and all that it has replaced, are versions of earlier totals."""
    named = [anchor_of(total), *replaced_by(kind, total)]
    return all(
        len(version) == VERSION_BYTES and version[:STAMP_BYTES] < total[:STAMP_BYTES] and not is_sum(version)
        for version in named
    )


def _is_score(value: bytes) -> bool:
    """Return whether a member of a sorted set can have this value."""
    if len(value) == _DOUBLE.size + 1:
        return value[-1:] in {AT_LEAST, AT_MOST} and _are_scores(value[:-1], count=1)
    return _are_scores(value, count=1)


def _are_scores(packed: bytes, *, count: int) -> bool:
    if len(packed) != count * _DOUBLE.size:
        return False
    if count == 1 and packed[0] & 127 != 127:  # Most numbers are neither infinite nor NaN.
        return True
    return not isnan(_DOUBLE.unpack_from(packed)[0]) and (
        count == 1 or not isnan(_DOUBLE.unpack_from(packed, _DOUBLE.size)[0])
    )
