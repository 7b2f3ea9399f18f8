"""Fast paths like those in `packed`, for a counter that several leaders increment, as with several regions. Pure.

The record has one interval and one total for each leader. An increment replaces one total and extends one interval. It
is replicated as an ordinary delta: the whole record would be longer, and other leaders could not adopt it unmerged.
"""

from __future__ import annotations

from typing import Final

import msgspec

from respkv.datatypes.elements.causal_context import FOLDER, ONE_INTERVAL
from respkv.datatypes.elements.cells import NO_RESULT, TOTAL_BASE_AT, TOTAL_BEGAN_AT, TOTAL_HEADER_BYTES, decode
from respkv.datatypes.kinds.table import COLLECTION_FORMS
from respkv.resp.numbers import digits, read_integer
from respkv.versions.records import (
    ACTOR_AT,
    EXPIRY_AT,
    EXPIRY_STAMP_AT,
    FIRST_INTERVAL_END,
    FLOOR_AT,
    FORM_AT,
    INTERVAL_AFTER_AT,
    INTERVAL_BYTES,
    INTERVAL_LAST_AT,
    INTERVALS_AT,
    INTERVALS_COUNT_AT,
    LAST_IN_INTERVAL_AT,
    NO_FLOOR,
    STAMP_BYTES,
    STRING,
    VERSION_BYTES,
    context_end,
    has_timer,
    have_same,
    have_same_version,
    is_collection,
    stamp_at,
)

_DELTA_FORM: Final = COLLECTION_FORMS[STRING] + NO_FLOOR
_BEFORE_TOTAL: Final = b"\x92\x81s\x81\xc4\x00\x92\x90\x91\xc4"
"""How the elements of an increment begin in MessagePack. The length of its total (1 byte) and the total follow."""
_AFTER_TOTAL: Final = b"\x91\x93s\xc4\x00\xc4\x10"
"""The MessagePack that follows the total in an increment's delta. The version of the replaced total comes next."""
_TOTAL_AT: Final = 103
"""The offset of the total in an increment's delta."""
_TAIL_BYTES: Final = 23
_TOTAL_BYTES_MAX: Final = 255
_encode: Final = msgspec.msgpack.Encoder().encode


def last_interval(record: bytes, actor: bytes, actor_at: int) -> int:
    """Return where the last interval of an actor begins in the record of a collection, or 0 if it has none."""
    at = context_end(record) - INTERVAL_BYTES
    while at >= INTERVALS_AT:
        if have_same(record, at, actor, actor_at):
            return at
        at -= INTERVAL_BYTES
    return 0


def stamp_before_last_writes(identity: bytes, earlier: bytes) -> int:
    """Compare the identity of a collection with another one, which may be malformed.

    If that lacks only the last writes of the actor that wrote last, return that actor's last stamp in it. Otherwise
    return 0.
    """
    if len(earlier) != len(identity) or not is_collection(identity) or not is_collection(earlier):
        return 0
    first = FIRST_INTERVAL_END if has_timer(identity) and has_timer(earlier) else INTERVALS_AT
    at = last_interval(identity, identity, ACTOR_AT) + LAST_IN_INTERVAL_AT
    is_earlier = (
        at > first
        and stamp_at(earlier, at) < stamp_at(identity, at)
        and earlier[first:at] == identity[first:at]
        and earlier[at + STAMP_BYTES :] == identity[at + STAMP_BYTES :]
        and have_same_version(earlier, FLOOR_AT, identity, FLOOR_AT)
        and earlier[EXPIRY_AT:INTERVALS_AT] <= identity[EXPIRY_AT:INTERVALS_AT]
    )
    return stamp_at(earlier, at) if is_earlier else 0


def incremented_among_others(
    record: bytes, elements: bytes, version: bytes, *, amount: int, result: int
) -> tuple[bytes, bytes] | None:
    """Increment an unexpired counter that also has totals of other actors.

    Returns the new record and the delta, or None if the caller must fall back to `Collection`.
    """
    at = last_interval(record, version, ACTOR_AT)
    parts, unseen = decode(elements)
    cell = parts[STRING].get(b"") if len(parts[STRING]) == 1 else None  # A bitmap has further cells.
    if not at or unseen or not isinstance(cell, list) or len(cell[0]) > 1:
        return None
    totals = cell[1]
    place = _own_place(totals, version, stamp_at(cell[0][0], 0) if cell[0] else 0)
    if place < 0:
        return None
    old = totals.pop(place)
    try:
        amount += read_integer(old[TOTAL_HEADER_BYTES : old.index(b" ", TOTAL_HEADER_BYTES)])
    except ValueError:
        return None
    total = b"%b%b%b%b %b" % (version, old[TOTAL_BEGAN_AT:TOTAL_BASE_AT], NO_RESULT, digits(amount), digits(result))
    if len(total) > _TOTAL_BYTES_MAX:
        return None
    totals.append(total)
    stamp, at = version[:STAMP_BYTES], at + LAST_IN_INTERVAL_AT
    rest = record[at + STAMP_BYTES : len(record) - len(elements)]
    made = b"%b%b%b%b%b" % (version, record[FORM_AT:at], stamp, rest, _encode((parts, unseen)))
    return made, b"%b%b%b%b%b%b%b%b%c%b%b%b" % (
        version,
        _DELTA_FORM,
        record[EXPIRY_AT:INTERVALS_COUNT_AT],
        ONE_INTERVAL,
        version[ACTOR_AT:],
        record[at : at + STAMP_BYTES],
        stamp,
        _BEFORE_TOTAL,
        len(total),
        total,
        _AFTER_TOTAL,
        old[:VERSION_BYTES],
    )


def _own_place(totals: list[bytes], version: bytes, written: int) -> int:
    """Return the index of the total of `version`'s actor, or -1 if the fast path does not apply.

    It applies if there are several totals, of different actors, that all began after `written`: the stamp of the value
    that they add to.
    """
    found = -1
    actors: set[int] = set()
    for place, total in enumerate(totals):
        if written and stamp_at(total, TOTAL_BEGAN_AT) <= written:
            return -1
        actor = stamp_at(total, ACTOR_AT)
        actors.add(actor)
        if actor == stamp_at(version, ACTOR_AT):
            found = place
    return found if len(actors) == len(totals) > 1 else -1


def is_increment(delta: bytes) -> bool:
    """Return whether this is a well-formed delta that replaces one integer total of a string with a later one."""
    end = len(delta) - _TAIL_BYTES
    if (
        end <= _TOTAL_AT + TOTAL_HEADER_BYTES
        or delta[_TOTAL_AT - 1] != end - _TOTAL_AT
        or delta[FORM_AT:EXPIRY_AT] != _DELTA_FORM
    ):
        return False
    version, actor = delta[:VERSION_BYTES], delta[ACTOR_AT:VERSION_BYTES]
    amount, blank, _ = delta[_TOTAL_AT + TOTAL_HEADER_BYTES : end].partition(b" ")
    return (
        delta[INTERVALS_COUNT_AT:INTERVAL_AFTER_AT] == ONE_INTERVAL + actor
        and delta[INTERVAL_LAST_AT : _TOTAL_AT - 1] == version[:STAMP_BYTES] + _BEFORE_TOTAL
        and delta[INTERVAL_AFTER_AT:INTERVAL_LAST_AT] < delta[INTERVAL_LAST_AT:FIRST_INTERVAL_END]
        and delta[EXPIRY_AT:EXPIRY_STAMP_AT] <= version
        and delta[_TOTAL_AT : _TOTAL_AT + VERSION_BYTES] == version
        and delta[end:-VERSION_BYTES] == _AFTER_TOTAL
        and delta[-VERSION_BYTES:] < version
        and actor != FOLDER
        and len(blank) > 0
        and amount.removeprefix(b"-").isdigit()
    )


def after_increment(elements: bytes, delta: bytes) -> bytes | None:
    """Apply an actor's next delta to packed elements. Returns None unless it increments a total that they hold."""
    end, old = len(delta) - _TAIL_BYTES, delta[-VERSION_BYTES:]
    if (
        delta[FIRST_INTERVAL_END : _TOTAL_AT - 1] != _BEFORE_TOTAL
        or delta[_TOTAL_AT - 1] != end - _TOTAL_AT
        or delta[end:-VERSION_BYTES] != _AFTER_TOTAL
        or elements.count(old) != 1  # A sum names its anchor.
    ):
        return None
    parts, unseen = decode(elements)
    cell = parts[STRING].get(b"", b"") if STRING in parts else b""
    if unseen or isinstance(cell, bytes):
        return None
    totals = cell[1]
    for place, total in enumerate(totals):
        if total.startswith(old):
            totals[place] = delta[_TOTAL_AT:end]
            totals.sort()
            return _encode((parts, unseen))
    return None
