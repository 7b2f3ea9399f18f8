"""Checks replies of other nodes before they are passed on to clients.

This does not decode them: a parser would reserve memory for any length that a header announces.
"""

from __future__ import annotations

from typing import Final

from librt.strings import read_u16_be

from respkv.pulse import PULSE
from respkv.resp.numbers import read_integer

# The first bytes of replies. Compiled, a search in these creates no objects.
_LINES: Final = b"+-,#_"
_NUMBERS: Final = b":("
_BLOBS: Final = b"$!="
_NULLABLE: Final = b"$*"
_LISTS: Final = b"*~>"
_STRING: Final = 0x24
_ARRAY: Final = 0x2A
_MAP: Final = 0x25
_MINUS: Final = 0x2D
_DOUBLE: Final = 0x2C
_ZERO: Final = 0x30
_CRLF: Final = 0x0D0A
_DIGITS_MAX: Final = 10


def are_replies(data: bytes, *, count: int = 1) -> bool:
    """Return whether this is exactly this many complete replies of RESP2 or RESP3."""
    return _end_of(data, 0, count) == len(data)


def count_of_bulks(data: bytes) -> int:
    """Return the length of an array of strings in the very form of `writer.bulks`, or -1 for any other data.

    Compiled, this creates no objects.
    """
    position = count = 0
    left = 1
    while left:
        PULSE.step()
        if position >= len(data) or data[position] != (_STRING if position else _ARRAY):
            return -1
        end, number = position + 1, 0
        while end - position <= _DIGITS_MAX and _is_digit(data, end):
            number = 10 * number + data[end] - _ZERO
            end += 1
        if end == position + 1 or not _is_line_end(data, end) or (data[position + 1] == _ZERO and end > position + 2):
            return -1
        if position:
            end, left = end + 2 + number, left - 1
            if not _is_line_end(data, end):
                return -1
        else:
            count = left = number
        position = end + 2
    return count if position == len(data) else -1


def end_of_reply(data: bytes, position: int) -> int:
    """Return the end of the reply that begins at a position, or -1 if there is no complete one."""
    return _end_of(data, position, 1)


def split_replies(data: bytes) -> list[bytes]:
    """Return the replies in data that was checked."""
    found: list[bytes] = []
    position = 0
    while position < len(data):
        end = _end_of(data, position, 1)
        assert end > position, "a reply is malformed"
        found.append(data[position:end])
        position = end
    return found


def _line_end(data: bytes, position: int) -> int:
    """Return the place of the next CRLF, or -1. Compiled, this finds that of a header sooner than `bytes.find`."""
    for place in range(position, min(position + _DIGITS_MAX, len(data) - 1)):
        if read_u16_be(data, place) == _CRLF:
            return place
    return data.find(b"\r\n", position)


def _end_of(data: bytes, position: int, wanted: int) -> int:
    """Return the end of `wanted` replies that begin at a position, or -1 if one is malformed or incomplete."""
    while wanted:
        PULSE.step()
        if position + 2 >= len(data) or wanted > len(data):
            return -1
        kind = data[position]
        wanted -= 1
        is_blob = kind == _STRING or kind in _BLOBS
        if is_blob or kind in _LISTS or kind == _MAP:
            end, length = position + 1, 0
            while end - position <= _DIGITS_MAX and _is_digit(data, end):
                length = 10 * length + data[end] - _ZERO
                end += 1
            if end == position + 1:
                end = position + 3 if kind in _NULLABLE and data[end : end + 2] == b"-1" else -1
            elif is_blob:
                end = end + 2 + length if _is_line_end(data, end) else -1
            else:
                wanted += 2 * length if kind == _MAP else length
        elif kind in _NUMBERS:
            end = _end_of_digits(data, position + 2 if data[position + 1] == _MINUS else position + 1)
        else:
            end = _line_end(data, position) if kind in _LINES else -1
        if not _is_line_end(data, end):
            return -1
        position = end + 2
    return position


def _end_of_digits(data: bytes, start: int) -> int:
    """Return where the digits end that begin at a position, or -1 if there are none."""
    end = start
    while _is_digit(data, end):
        end += 1
    return end if end > start else -1


def _is_digit(data: bytes, position: int) -> bool:
    return position < len(data) and 0 <= data[position] - _ZERO <= 9


def _is_line_end(data: bytes, position: int) -> bool:
    return 0 <= position < len(data) - 1 and read_u16_be(data, position) == _CRLF


def blobs_in(reply: bytes) -> list[bytes]:
    """Return all strings and floating point numbers in a reply that was checked, without its structure."""
    found: list[bytes] = []
    position = 0
    while position < len(reply):
        PULSE.step()
        end = _line_end(reply, position)
        kind, text = reply[position], reply[position + 1 : end]
        position = end + 2
        if kind in _BLOBS and text != b"-1":
            size = read_integer(text)
            found.append(reply[position : position + size])
            position += size + 2
        elif kind == _DOUBLE:
            found.append(text)
    return found
