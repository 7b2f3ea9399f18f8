"""Read a small hash, and write one of its fields, without opening its record. Pure.

Opening a hash and packing it again takes several times as long as the rest of an HSET, on its leader and on each
replica. These functions make the same bytes as `Collection` does. In MessagePack, the elements of a hash are

    [{HASH: {name: cell, ...}}, []]

Rule: `_first_field` and `find_field` decide which hashes fall back to `Collection`: those with too many fields or
bytes; those with deadlines, receipts or early removals; and those in which a field with totals or concurrent values
precedes the wanted field.
"""

from __future__ import annotations

from typing import Final

import msgspec

from respkv.datatypes.elements import sections
from respkv.datatypes.elements.causal_context import ONE_INTERVAL
from respkv.datatypes.kinds.table import COLLECTION_FORMS
from respkv.datatypes.packed_totals import last_interval
from respkv.versions.records import (
    ACTOR_AT,
    EXPIRY_AT,
    EXPIRY_STAMP_AT,
    FIRST_INTERVAL_END,
    FORM_AT,
    HASH,
    INTERVAL_AFTER_AT,
    INTERVAL_LAST_AT,
    INTERVALS_AT,
    INTERVALS_COUNT_AT,
    LAST_IN_INTERVAL_AT,
    NO_FLOOR,
    STAMP_BYTES,
    VERSION_BYTES,
    context_end,
    has_timer,
    have_same,
    have_same_version,
    intervals_count,
    is_collection_of,
    stamp_at,
)

RECORD_BYTES_MAX: Final = 16 << 10
"""The largest record that is handled here. Each write copies the whole record."""

# The first bytes of values in MessagePack:
_SHORT_MAP: Final = 0x80
"""A map of up to 15 items. The number of items is added to this byte."""
_SHORT_MAP_MAX: Final = 15
_MAP: Final = 0xDE
"""A longer map. The number of items follows (2 bytes)."""
_EMPTY_LIST: Final = 0x90
_PAIR: Final = 0x92
_SHORT_BYTES: Final = 0xC4
"""A short byte string. Its length follows (1 byte)."""
_BYTES: Final = 0xC5
"""A longer byte string. Its length follows (2 bytes)."""

_MAP_AT: Final = 3
"""Where the map of the fields begins in the elements."""
_DELTA_FORM: Final = COLLECTION_FORMS[HASH] + NO_FLOOR
_BEFORE_FIELD: Final = bytes((_PAIR, _SHORT_MAP + 1, HASH, _SHORT_MAP + 1))
"""How the elements of a delta with one field begin."""
_FIELD_AT: Final = 96
"""The offset of the field's name in a delta with one field."""
_NO_REMOVAL: Final = bytes((_EMPTY_LIST,))
_encode: Final = msgspec.msgpack.Encoder().encode
_OVERWRITTEN: Final = _encode([(-HASH, b"", bytes(VERSION_BYTES))])[:-VERSION_BYTES]
"""The end of a delta that overwrites its field, without the version of the old cell (see `cells.Body`)."""


# --- reading


def _first_field(record: bytes) -> int:
    """Return where the first name of a hash begins, or 0 if it has to be opened."""
    if not is_collection_of(record, HASH) or len(record) > min(RECORD_BYTES_MAX, sections.BYTES_MAX):
        return 0
    at = context_end(record)
    if at == len(record) or record[at] != _PAIR or record[at + 1] != _SHORT_MAP + 1 or record[at + 2] != HASH:
        return 0
    if not 0 < _fields_count(record) <= sections.CELLS_MAX or _may_end_with_removal(record):
        return 0
    return at + _MAP_AT + (3 if record[at + _MAP_AT] == _MAP else 1)


def _may_end_with_removal(record: bytes) -> bool:
    """Return whether a record ends with a version, as an early removal does. A value can look the same."""
    return record[-VERSION_BYTES - 2] == _SHORT_BYTES and record[-VERSION_BYTES - 1] == VERSION_BYTES


def _fields_count(record: bytes) -> int:
    at = context_end(record) + _MAP_AT
    if record[at] == _MAP:
        return record[at + 1] << 8 | record[at + 2]
    return record[at] - _SHORT_MAP if record[at] <= _SHORT_MAP + _SHORT_MAP_MAX else 0


def _start_of(record: bytes, at: int) -> int:
    """Return where the content of a name or a cell begins."""
    return at + 2 if record[at] == _SHORT_BYTES else at + 3


def _end_of(record: bytes, at: int) -> int:
    """Return where a name or a cell with a single value ends, or 0 if something else begins at this place."""
    first = record[at]
    if first == _SHORT_BYTES:
        return at + 2 + record[at + 1]
    return at + 3 + (record[at + 1] << 8 | record[at + 2]) if first == _BYTES else 0


def find_field(record: bytes, name: bytes) -> int:
    """Return the offset of a field's cell.

    Returns `len(record) - 1` if the field is absent, and 0 if the hash has to be opened (see the rule above).
    """
    at = _first_field(record)
    last = len(record) - 1
    size = len(name)
    while 0 < at < last:
        cell_at = _end_of(record, at)
        end = _end_of(record, cell_at) if cell_at else 0
        # Most names differ in their last byte, and that comparison creates no object.
        is_likely = cell_at - _start_of(record, at) == size and (not size or record[cell_at - 1] == name[size - 1])
        if end and is_likely and record[cell_at - size : cell_at] == name:
            return cell_at
        at = end
    return at


def value_at(record: bytes, place: int) -> bytes | None:
    """Return the value of the field that `find_field` has looked for, or None if there is none."""
    if place == len(record) - 1:
        return None
    return record[_start_of(record, place) + VERSION_BYTES : _end_of(record, place)]


def names_and_values(record: bytes) -> list[bytes] | None:
    """Return [name, value, ...], or None if the hash has to be opened."""
    words: list[bytes] = []
    at, last = _first_field(record), len(record) - 1
    while 0 < at < last:
        cell_at = _end_of(record, at)
        end = _end_of(record, cell_at) if cell_at else 0
        if end:
            words.append(record[_start_of(record, at) : cell_at])
            words.append(record[_start_of(record, cell_at) + VERSION_BYTES : end])
        at = end
    return words if at else None


# --- writing


def with_field(record: bytes, place: int, *, name: bytes, cell: bytes) -> tuple[bytes, bytes] | None:
    """Write a field of a hash that has not expired, given what `find_field` has returned.

    Returns the new record and the delta, or None if `Collection` has to do it.
    """
    interval_at = last_interval(record, cell, ACTOR_AT)
    if not interval_at or not _has_room(record, place, len(name) + len(cell)):
        return None
    last_at = interval_at + LAST_IN_INTERVAL_AT
    packed_name, packed_cell, version = _encode(name), _encode(cell), cell[:VERSION_BYTES]
    removal = _NO_REMOVAL
    if place < len(record) - 1:
        start = _start_of(record, place)
        removal = _OVERWRITTEN + record[start : start + VERSION_BYTES]
    delta = b"%b%b%b%b%b%b%b%b%b%b%b" % (
        version,
        _DELTA_FORM,
        record[EXPIRY_AT:INTERVALS_COUNT_AT],
        ONE_INTERVAL,
        version[ACTOR_AT:],
        record[last_at : last_at + STAMP_BYTES],
        version[:STAMP_BYTES],
        _BEFORE_FIELD,
        packed_name,
        packed_cell,
        removal,
    )
    return _spliced(record, place, last_at=last_at, version=version, name=packed_name, cell=packed_cell), delta


def _has_room(record: bytes, place: int, size: int) -> bool:
    """Return whether a hash stays small with a field of this size."""
    if place == len(record) - 1 and _fields_count(record) >= sections.CELLS_MAX:
        return False
    return len(record) + size <= min(RECORD_BYTES_MAX, sections.BYTES_MAX)


def _spliced(record: bytes, place: int, *, last_at: int, version: bytes, name: bytes, cell: bytes) -> bytes:
    """Return the record with an encoded name and cell written at `place`.

    The interval of the causal context whose last stamp is at `last_at` is extended to `version`.
    """
    newest = version if version > record else record[:VERSION_BYTES]
    head = b"%b%b%b" % (newest, record[FORM_AT:last_at], version[:STAMP_BYTES])
    if place < len(record) - 1:
        return b"%b%b%b%b" % (head, record[last_at + STAMP_BYTES : place], cell, record[_end_of(record, place) :])
    count = _fields_count(record) + 1
    return b"%b%b%b%b%b%b%b" % (
        head,
        record[last_at + STAMP_BYTES : context_end(record) + _MAP_AT],
        bytes((_SHORT_MAP + count,) if count <= _SHORT_MAP_MAX else (_MAP, count >> 8, count & 0xFF)),
        record[_first_field(record) : place],
        name,
        cell,
        _NO_REMOVAL,
    )


# --- on replicas


def is_field_write(delta: bytes) -> bool:
    """Return whether this is a well-formed delta that writes one value of a hash, and replaces at most one."""
    if (
        len(delta) < _FIELD_AT + VERSION_BYTES
        or not is_collection_of(delta, HASH)
        or intervals_count(delta) != 1
        or delta[FIRST_INTERVAL_END:_FIELD_AT] != _BEFORE_FIELD
    ):
        return False
    cell_at = _end_of(delta, _FIELD_AT)
    if not 0 < cell_at < len(delta) - VERSION_BYTES:
        return False
    start, end = _start_of(delta, cell_at), _end_of(delta, cell_at)
    if not start + VERSION_BYTES <= end < len(delta):
        return False
    if end == len(delta) - 1:
        is_whole = delta[end] == _EMPTY_LIST
    else:
        old_at = len(delta) - VERSION_BYTES
        is_whole = delta[end:old_at] == _OVERWRITTEN and 0 < stamp_at(delta, old_at) < stamp_at(delta, 0)
    return (
        is_whole
        and have_same_version(delta, start, delta, 0)
        and have_same(delta, INTERVALS_AT, delta, ACTOR_AT)
        and have_same(delta, INTERVAL_LAST_AT, delta, 0)
        and stamp_at(delta, INTERVAL_AFTER_AT) < stamp_at(delta, 0)
        and delta[FORM_AT:EXPIRY_AT] == _DELTA_FORM
        and (stamp_at(delta, EXPIRY_AT) < stamp_at(delta, 0) or delta[EXPIRY_AT:EXPIRY_STAMP_AT] <= delta)
        and not has_timer(delta)
    )


def after_field_write(record: bytes, delta: bytes) -> bytes | None:
    """Merge the next delta of an actor into a hash. Returns None if `Collection` has to do it.

    The type and the expiry of the record stay the same.
    """
    if not _first_field(record) or not is_field_write(delta):
        return None
    interval_at = last_interval(record, delta, ACTOR_AT)
    last_at = interval_at + LAST_IN_INTERVAL_AT
    if not interval_at or not have_same(record, last_at, delta, INTERVAL_AFTER_AT):
        return None
    cell_at = _end_of(delta, _FIELD_AT)
    place, end = find_field(record, delta[_start_of(delta, _FIELD_AT) : cell_at]), _end_of(delta, cell_at)
    if not place or not _has_room(record, place, end - _FIELD_AT):
        return None
    is_new = end == len(delta) - 1
    if is_new != (place == len(record) - 1) or not (
        is_new or have_same_version(record, _start_of(record, place), delta, len(delta) - VERSION_BYTES)
    ):
        return None
    if record[EXPIRY_AT:INTERVALS_COUNT_AT] != delta[EXPIRY_AT:INTERVALS_COUNT_AT]:
        return None
    name, cell = delta[_FIELD_AT:cell_at], delta[cell_at:end]
    return _spliced(record, place, last_at=last_at, version=delta[:VERSION_BYTES], name=name, cell=cell)
