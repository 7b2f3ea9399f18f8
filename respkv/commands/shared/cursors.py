"""Converts between the cursors of SCAN, HSCAN, SSCAN and ZSCAN and positions, which have `CURSOR_BITS` bits. Pure.

A *long* cursor is the position itself. It has up to 16 digits, but Lua's `tostring` prints only 14. So a *short* cursor
has only the first bits of the position, followed by a tag. Rounding down can repeat a name, but never skips one.

Rule 1: Earlier releases read every cursor as a long one, and their cursors may end in the tag by chance. So short
cursors are neither returned nor recognized before the format has `SHORT_CURSORS`. A node that has not switched yet
reads a short cursor as an earlier position, which only repeats names.
Rule 2: This release returns no long cursor that looks like a short one, so a scan can continue across the switch.
"""

from __future__ import annotations

from typing import Final

from respkv.datatypes.elements.names import CURSOR_BITS
from respkv.formats import SHORT_CURSORS, Features
from respkv.resp.numbers import parse_cursor

_SHORT_BITS: Final = 46
"""The most bits that fit into 14 digits."""
_TAG_BITS: Final = 4
_TAG: Final = 0b1011
_DROPPED_BITS: Final = CURSOR_BITS - (_SHORT_BITS - _TAG_BITS)


def parse_position(word: bytes, features: Features) -> int:
    """Return the position that a client's cursor stands for."""
    cursor = parse_cursor(word)
    if _looks_short(cursor) and features.has(SHORT_CURSORS):
        return cursor >> _TAG_BITS << _DROPPED_BITS
    return cursor


def cursor_of(position: int, features: Features, *, start: int) -> int:
    """Return the cursor for the position after a page that began at `start`. The position 0 ends the scan.

    The cursor is long if a short one would lead back to the same page.
    """
    rounded = position >> _DROPPED_BITS
    if rounded << _DROPPED_BITS > start and features.has(SHORT_CURSORS):
        return rounded << _TAG_BITS | _TAG
    return position - 1 if _looks_short(position) else position


def _looks_short(cursor: int) -> bool:
    return not cursor >> _SHORT_BITS and cursor % (1 << _TAG_BITS) == _TAG
