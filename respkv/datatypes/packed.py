"""Fast paths that change a small collection directly in its serialized (packed) record. Pure.

Opening a `Collection` takes several times as long as the rest of an INCR. So these functions produce the same bytes
directly in the most frequent case: only one actor has changed the key since it was created or overwritten. With several
actors, they can still merge any actor's next delta, and `packed_totals` handles increments. All other cases fall back
to `Collection`.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
from librt.strings import read_u64_be

from respkv.datatypes.elements import sections
from respkv.datatypes.elements.causal_context import ONE_INTERVAL
from respkv.datatypes.elements.cells import (
    NO_VERSION,
    TOTAL_BASE_AT,
    TOTAL_BEGAN_AT,
    TOTAL_HEADER_BYTES,
    decode,
    entries_of,
    joined,
    take_body,
    value_of,
    versions_in,
    without,
)
from respkv.datatypes.elements.numbers import DECIMALS
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.elements.receipts import RECEIPTS, remainder
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.kinds.table import COLLECTION_FORMS, KINDS, first_kind
from respkv.datatypes.packed_totals import after_increment, last_interval
from respkv.datatypes.types.unions import BASE, string_of
from respkv.resp.numbers import digits, end_of_number, read_integer
from respkv.versions.records import (
    ACTOR_AT,
    COLLECTION,
    COLLECTION_FORM,
    EXPIRY_AT,
    EXPIRY_STAMP_AT,
    FIRST_INTERVAL_END,
    FLOOR_AT,
    FLOOR_END,
    FORM_AT,
    HEADER_BYTES,
    INTERVAL_AFTER_AT,
    INTERVAL_BYTES,
    INTERVAL_LAST_AT,
    INTERVALS_AT,
    INTERVALS_COUNT_AT,
    LAST_IN_INTERVAL_AT,
    NEVER,
    NO_EXPIRY,
    NO_FLOOR,
    STAMP_BYTES,
    STRING,
    TIME_IN_EXPIRY_AT,
    TYPE_AT,
    VALUE,
    VERSION_BYTES,
    expiry_of,
    has_timer,
    have_same,
    have_same_version,
    intervals_count,
    is_collection,
    pack_stamp,
    stamp_at,
)

_FORM: Final = bytes((COLLECTION, STRING))
_STRING_CELL: Final = b"\x92\x81s\x81\xc4\x00\x92"
"""The MessagePack prefix of a counter's elements, which are ({STRING: {b"": [values, totals]}}, early removals)."""
_STRING_CELL_NUMBER: Final = int.from_bytes(_STRING_CELL)
ALIKE: Final = 2
_NONE: Final = b"\x90"
_END: Final = 0x90
"""`_NONE` as a number."""
_LONG_MAP: Final = 0xDF
"""Begins a MessagePack map of 65,536 items or more."""
_MAP: Final = 0xDE
"""The MessagePack marker of a map with 16 items or more. The count follows (2 bytes)."""
_NOTHING: Final = b"\x92\x80\x90"
"""The elements of a delta that only changes the expiry."""
_NOTHING_FORM: Final = COLLECTION_FORMS[0] + NO_FLOOR
_ONE_ENTRY: Final = b"\x91\xc4"
"""The MessagePack prefix of a list with one entry. The entry's length follows (1 byte)."""
_VALUE_AT: Final = 10
"""Where the value begins in the elements of a string, if there is one."""
_TOTAL_AT: Final = 11
"""Where the total begins if there is no value."""
_BLANK: Final = ord(" ")
_MINUS: Final = ord("-")
VALUE_BYTES_MAX: Final = 200
_BYTES: Final = [bytes((number,)) for number in range(256)]
COPIED_BYTES_MAX: Final = 400
"""The longest record that `replaces` accepts. A longer one may have more than `SMALL_CELLS_MAX` cells."""
SMALL_CELLS_MAX: Final = 16
"""Collections with up to this many cells are packed again after each use."""
_encode: Final = msgspec.msgpack.Encoder().encode


def value_in(elements: bytes) -> bytes:
    """Return the value of a string, given the elements of its collection."""
    at = _find_total(elements)
    if at and (
        have_same_version(elements, at + TOTAL_BASE_AT, elements, _VALUE_AT)
        if at > _TOTAL_AT
        else have_same_version(elements, at + TOTAL_BASE_AT, NO_VERSION, 0)
    ):
        return elements[end_of_number(elements, at + TOTAL_HEADER_BYTES, _BLANK) + 1 : -1]
    parts = decode(elements)[0]
    cells = parts[STRING]
    if len(cells) == 1 and BASE in cells:
        cell = cells[BASE]
        return value_of(
            remainder(STRING, DECIMALS, BASE, cell, receipts=parts[RECEIPTS]) if RECEIPTS in parts else cell
        )
    part = Part(Cells(cells, is_ordered=True, is_divisible=False))
    if RECEIPTS in parts:
        part.use_receipts(STRING, DECIMALS, Cells(parts[RECEIPTS], is_divisible=False))
    return string_of(part) or b""


def _find_total(packed: bytes, start: int = 0) -> int:
    """Return the offset of the total in a counter whose elements begin at `start`.

    Returns 0 unless the counter has exactly one total, at most one value, and no early removals.
    """
    at = start + 7
    if len(packed) < start + _TOTAL_AT or read_u64_be(packed, start) >> 8 != _STRING_CELL_NUMBER:
        return 0
    if packed[at] == 0x91 and packed[at + 1] == 0xC4:
        at += 3 + packed[at + 2]
    elif packed[at] == 0x90:
        at += 1
    else:
        return 0
    if at + 3 > len(packed) or packed[at] != 0x91 or packed[at + 1] != 0xC4 or at + 4 + packed[at + 2] != len(packed):
        return 0
    return at + 3


def incremented(
    record: bytes, elements: bytes, version: bytes, *, amount: int, result: int, floor: bytes = NO_FLOOR
) -> bytes | None:
    """Increment a string. Returns the new record, or None if the caller must fall back to `Collection`.

    The new record is no longer than a delta would be. `elements` is the body of `record`, which must not have expired.
    `floor` is the floor to use if the key does not exist.
    """
    if record and record[FORM_AT] == COLLECTION:
        return _incremented_again(record, elements, version, amount=amount, result=result)
    actor, stamp = version[ACTOR_AT:], version[:STAMP_BYTES]
    began = pack_stamp(stamp_at(version, 0) - 1)
    values, added_to = _NONE, stamp + NO_VERSION
    if record:
        if record[FORM_AT] != VALUE or len(record) > VALUE_BYTES_MAX:
            return None
        floor = record[:VERSION_BYTES]
        values = b"%b%b%b%b" % (_ONE_ENTRY, _BYTES[len(record) - 2], floor, record[HEADER_BYTES:])
        added_to = stamp + floor
    total = b"%b%b%b %b" % (version, added_to, digits(amount), digits(result))
    seen = b"%b%b%b%b%b" % (NO_EXPIRY, ONE_INTERVAL, actor, began, stamp)
    totals = b"%b%b%b" % (_ONE_ENTRY, _BYTES[len(total)], total)
    return b"%b%b%b%b%b%b%b%b" % (version, _FORM, floor, seen, _STRING_CELL, values, totals, _NONE)


def _incremented_again(record: bytes, elements: bytes, version: bytes, *, amount: int, result: int) -> bytes | None:
    """Increment a string that is already a counter. Returns None if the caller must fall back to `Collection`."""
    stamp, at = version[:STAMP_BYTES], _find_total(elements)
    if (
        not at
        or intervals_count(record) != 1
        or not have_same(record, INTERVALS_AT, version, ACTOR_AT)
        or not have_same(elements, at + ACTOR_AT, version, ACTOR_AT)
    ):
        return None
    if at > _TOTAL_AT and stamp_at(elements, at + TOTAL_BEGAN_AT) <= stamp_at(elements, _VALUE_AT):
        return None
    first = at + TOTAL_HEADER_BYTES
    try:
        amount += read_integer(elements[first : end_of_number(elements, first, _BLANK)])
    except ValueError:
        return None
    total = text = digits(result)
    if amount != result:
        total = digits(amount)
    size, added_to = _BYTES[TOTAL_HEADER_BYTES + len(total) + 1 + len(text)], elements[at + VERSION_BYTES : first]
    return b"%b%b%b%b%b%b%b%b %b%b" % (
        version,
        record[FORM_AT:INTERVAL_LAST_AT],
        stamp,
        elements[: at - 1],
        size,
        version,
        added_to,
        total,
        text,
        _NONE,
    )


def is_counter(record: bytes) -> bool:
    """Return whether a record is a well-formed result of `incremented`.

    Replicas validate so many of these records that decoding them would take too long.
    """
    if (
        len(record) < FIRST_INTERVAL_END
        or record[FORM_AT] != COLLECTION
        or record[TYPE_AT] != STRING
        or record[INTERVALS_COUNT_AT]
        or record[INTERVALS_COUNT_AT + 1] != 1
    ):
        return False
    at = _find_total(record, FIRST_INTERVAL_END)
    first = at + TOTAL_HEADER_BYTES
    if not at or first >= len(record) or record[-1] != _END:
        return False
    if (
        not have_same_version(record, at, record, 0)
        or not (have_same(record, INTERVAL_LAST_AT, record, 0) and have_same(record, INTERVALS_AT, record, ACTOR_AT))
        or not stamp_at(record, FLOOR_AT) <= stamp_at(record, INTERVAL_AFTER_AT) < stamp_at(record, INTERVAL_LAST_AT)
        or (
            stamp_at(record, EXPIRY_AT) >= stamp_at(record, 0)
            and record[EXPIRY_AT:EXPIRY_STAMP_AT] > record[:VERSION_BYTES]
        )
        or (
            at > FIRST_INTERVAL_END + _TOTAL_AT
            and not have_same_version(record, FIRST_INTERVAL_END + _VALUE_AT, record, FLOOR_AT)
        )
    ):
        return False
    first += record[first] == _MINUS
    end = first
    while 48 <= record[end] <= 57:  # The record ends with `_END`, which stops this loop.
        end += 1
    return end > first and record[end] == _BLANK


def outlives(delta: bytes, record: bytes) -> bool:
    """Return whether a delta was written after a record expired, by a leader unaware of that expiry.

    A merge then keeps only the delta (see `Collection.had_expired_before`).
    """
    at_ms = expiry_of(record)
    if at_ms is None or not is_collection(delta) or stamp_at(delta, 0) >> 16 < at_ms:
        return False
    version = record[EXPIRY_AT:EXPIRY_STAMP_AT] if is_collection(record) else record[:VERSION_BYTES]
    return max(delta[EXPIRY_AT:EXPIRY_STAMP_AT], delta[FLOOR_AT:FLOOR_END]) < version


def expiring(record: bytes, version: bytes, at_ms: int) -> bytes | None:
    """Set the expiry of a packed collection. Returns the new record, or None to fall back to `Collection`."""
    at = last_interval(record, version, ACTOR_AT)
    if not at:
        return None
    stamp = version[:STAMP_BYTES]
    return b"%b%b%b%b%b%b%b%b" % (
        version,
        record[FORM_AT:FLOOR_END],
        version,
        stamp,
        pack_stamp(at_ms),
        record[INTERVALS_COUNT_AT : at + LAST_IN_INTERVAL_AT],
        stamp,
        record[at + INTERVAL_BYTES :],
    )


def delta_of_expiry(before: bytes, after: bytes) -> bytes:
    """Return the delta for a change by `expiring`, given the record before and after it."""
    at = last_interval(before, after, ACTOR_AT)
    return b"%b%b%b%b%b%b%b%b" % (
        after[:VERSION_BYTES],
        _NOTHING_FORM,
        after[EXPIRY_AT:INTERVALS_COUNT_AT],
        ONE_INTERVAL,
        after[ACTOR_AT:VERSION_BYTES],
        before[at + LAST_IN_INTERVAL_AT : at + INTERVAL_BYTES],
        after[:STAMP_BYTES],
        _NOTHING,
    )


def replaces(record: bytes, newer: bytes, *, floor: bytes = NO_FLOOR) -> int:
    """Return nonzero if `newer` can replace `record` without a merge, as the next record of the key's only actor.

    `newer` has then seen everything that `record` has seen, so any element that it lacks was removed. The result is
    `ALIKE` if the type and the expiry stay the same.
    """
    if (
        newer[FORM_AT] != COLLECTION
        or newer[INTERVALS_COUNT_AT + 1] != 1
        or newer[INTERVALS_COUNT_AT]
        or newer[-1] != _END
        or len(newer) > COPIED_BYTES_MAX
        or has_timer(newer)
    ):
        return 0
    if not record:
        return newer[FLOOR_AT:FLOOR_END] == floor
    if len(record) < FIRST_INTERVAL_END or stamp_at(record, INTERVAL_LAST_AT) >= stamp_at(newer, INTERVAL_LAST_AT):
        return 0
    if record[FORM_AT:INTERVAL_LAST_AT] == newer[FORM_AT:INTERVAL_LAST_AT]:
        return ALIKE
    return (
        record[FORM_AT:FLOOR_END] == newer[FORM_AT:FLOOR_END]
        and record[INTERVALS_COUNT_AT:INTERVAL_LAST_AT] == newer[INTERVALS_COUNT_AT:INTERVAL_LAST_AT]
        and record[EXPIRY_AT:INTERVALS_COUNT_AT] < newer[EXPIRY_AT:INTERVALS_COUNT_AT]
    )


def merged(record: bytes, elements: bytes, delta: bytes, *, floor: bytes = NO_FLOOR) -> bytes | None:
    """Merge an actor's next delta, or a newer record from the key's only actor, into a packed record.

    Returns the new record, or None if the caller must fall back to `Collection`. `elements` is the body of `record`.
    `floor` is the floor to use if the key does not exist.
    """
    if replaces(record, delta, floor=floor):
        return delta
    if (
        delta[FORM_AT:TYPE_AT] != COLLECTION_FORM
        or delta[INTERVALS_COUNT_AT:INTERVALS_AT] != ONE_INTERVAL
        or delta[FLOOR_AT:FLOOR_END] != NO_FLOOR
        or has_timer(record)
    ):
        return None
    if len(elements) + len(delta) > packed_bytes_max(delta[TYPE_AT] or (record[TYPE_AT] if record else 0)):
        return None
    if _begins_with_many_cells(elements):
        return None
    if is_collection(record) and intervals_count(record) > 1:
        return _merged_among_others(record, elements, delta)
    if len(delta) > sections.SECTION_BYTES_MAX and _begins_with_many_cells(delta, FIRST_INTERVAL_END):
        return None  # Decoding it only to count its cells would take five times its size.
    changed, gone = take_body(delta)
    expiry = delta[EXPIRY_AT:INTERVALS_COUNT_AT]
    if not record:
        if gone or delta[INTERVAL_AFTER_AT:INTERVAL_LAST_AT] <= floor[:STAMP_BYTES] or not _are_small(changed):
            return None
        parts, began = changed, delta[INTERVAL_AFTER_AT:INTERVAL_LAST_AT]
    else:
        if (
            record[FORM_AT:TYPE_AT] != COLLECTION_FORM
            or record[INTERVALS_COUNT_AT:INTERVAL_AFTER_AT] != delta[INTERVALS_COUNT_AT:INTERVAL_AFTER_AT]
            or record[INTERVAL_LAST_AT:FIRST_INTERVAL_END] != delta[INTERVAL_AFTER_AT:INTERVAL_LAST_AT]
            or record[EXPIRY_AT:INTERVALS_COUNT_AT] > expiry
        ):
            return None
        parts, unseen = decode(elements)
        if unseen or not _are_small(parts) or not _are_small(changed) or not _change(parts, changed, gone):
            return None
        floor, began = record[FLOOR_AT:FLOOR_END], record[INTERVAL_AFTER_AT:INTERVAL_LAST_AT]
    if expiry[:VERSION_BYTES] < floor:
        expiry = NO_EXPIRY
    if not all(parts.values()):
        parts = {kind: cells for kind, cells in parts.items() if cells}
    form = COLLECTION_FORMS[first_kind(parts)]
    return b"%b%b%b%b%b%b%b%b" % (
        delta[:VERSION_BYTES],
        form,
        floor,
        expiry,
        delta[INTERVALS_COUNT_AT:INTERVAL_AFTER_AT],
        began,
        delta[INTERVAL_LAST_AT:FIRST_INTERVAL_END],
        _encode((parts, [])),
    )


def packed_bytes_max(kind: int) -> int:
    """Return the size up to which a collection of a type stays packed after a change. Type 0 means no elements."""
    return KINDS.all[kind].packed_bytes_max() if kind else sections.BYTES_MAX


def _merged_among_others(record: bytes, elements: bytes, delta: bytes) -> bytes | None:
    """Merge a delta into a record with several intervals, if it continues one of them."""
    at = last_interval(record, delta, INTERVALS_AT) + LAST_IN_INTERVAL_AT
    if at == LAST_IN_INTERVAL_AT or not have_same(record, at, delta, INTERVAL_AFTER_AT):
        return None
    version, header = max(record[:VERSION_BYTES], delta[:VERSION_BYTES]), record[FORM_AT:at]
    mine, theirs = record[EXPIRY_AT:INTERVALS_COUNT_AT], delta[EXPIRY_AT:INTERVALS_COUNT_AT]
    if mine != theirs:
        expiry = max(mine, theirs)
        may_have_expired = expiry[TIME_IN_EXPIRY_AT:] not in NEVER and (
            stamp_at(version, 0) >> 16 >= stamp_at(expiry, TIME_IN_EXPIRY_AT)
        )
        if may_have_expired or expiry[:VERSION_BYTES] < record[FLOOR_AT:FLOOR_END]:
            return None
        header = b"%b%b%b" % (record[FORM_AT:EXPIRY_AT], expiry, record[INTERVALS_COUNT_AT:at])
    rest = record[at + STAMP_BYTES : len(record) - len(elements)]
    now = after_increment(elements, delta)
    if now is None:
        changed, gone = take_body(delta)
        parts, unseen = decode(elements)
        if unseen or not _are_small(parts) or not _are_small(changed) or not _change(parts, changed, gone):
            return None
        parts = {kind: cells for kind, cells in parts.items() if cells}
        now, header = _encode((parts, unseen)), COLLECTION_FORMS[first_kind(parts)] + header[HEADER_BYTES - FORM_AT :]
    return b"%b%b%b%b%b" % (version, header, delta[:STAMP_BYTES], rest, now)


def _begins_with_many_cells(packed: bytes, body_at: int = 0) -> bool:
    """Return whether the first type has too many cells for `_are_small`. Decoding them to find out takes long."""
    at = body_at + 3
    if len(packed) <= at + 2:
        return False
    return (packed[at + 1] << 8 | packed[at + 2]) > SMALL_CELLS_MAX if packed[at] == _MAP else packed[at] == _LONG_MAP


def _are_small(parts: dict[int, Any]) -> bool:
    """Return whether there are only a few cells, which are not divided into sections."""
    return all(len(cells) <= SMALL_CELLS_MAX for cells in parts.values())


def _change(parts: dict[int, Any], changed: dict[int, Any], gone: list[tuple[int, bytes, bytes]]) -> bool:
    """Apply a delta to decoded cells. Returns False if the delta removes an entry that is missing."""
    for kind, name, version in gone:
        cells = parts.get(kind, {})
        cell = cells.get(name)
        if cell is None or version not in versions_in(cell):
            return False
        left = without(cell, [version])
        if left is None and name in changed.get(kind, ()):
            cells[name] = changed[kind].pop(name)  # It keeps its place, as on the leader.
        elif left is None:
            del cells[name]
        else:
            cells[name] = left
    for kind, theirs in changed.items():
        cells = parts.setdefault(kind, {})
        for name, cell in theirs.items():
            if name in cells:
                values, totals = entries_of(cells[name])
                their_values, their_totals = entries_of(cell)
                cells[name] = joined(values + their_values, totals + their_totals)
            else:
                cells[name] = cell
    return True
