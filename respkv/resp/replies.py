"""Checks replies of other nodes before they are passed on to clients.

This does not decode them: a parser would reserve memory for any length that a header announces.
"""

from __future__ import annotations

from typing import Final

from librt.strings import read_u16_be

from respkv.resp.numbers import plain_number, read_integer
from respkv.resp.writer import bulks

_TEXTS: Final = frozenset(b"+-")
_NUMBERS: Final = frozenset(b":(")
_WORDS: Final = frozenset(b",#_")
_BLOBS: Final = frozenset(b"$!=")
_NULLABLE: Final = frozenset(b"$*")
_LISTS: Final = {ord("*"): 1, ord("~"): 1, ord(">"): 1, ord("%"): 2}
"""The number of replies for each unit of the length."""
_DIGITS_MAX: Final = 10
_DOUBLE: Final = 0x2C
_CRLF: Final = 0x0D0A


def are_replies(data: bytes, *, count: int = 1) -> bool:
    """Return whether this is exactly so many complete replies of RESP2 or RESP3."""
    if data.startswith(b":") and data.endswith(b"\r\n"):
        numbers = data[1:-2]
        if count == 1 and plain_number(numbers) >= 0:
            return True
        if numbers.count(b"\r\n:") == count - 1 and all(map(bytes.isdigit, numbers.split(b"\r\n:"))):
            return True
    # Most long replies are arrays of strings without line ends. Packing their strings again takes a fifth of the time
    # of the loop below.
    if count == 1 and data[:1] == b"*" and bulks(data.split(b"\r\n")[2::2]) == data:
        return True
    return _end_of(data, 0, count) == len(data)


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
        end = _line_end(data, position)
        if end <= position or wanted > len(data):
            return -1
        kind, rest = data[position], data[position + 1 : end]
        position = end + 2
        wanted -= 1
        if kind in _TEXTS or kind in _WORDS or (rest == b"-1" and kind in _NULLABLE):
            continue
        if kind in _NUMBERS:
            if not rest.removeprefix(b"-").isdigit():
                return -1
            continue
        if not rest.isdigit() or len(rest) > _DIGITS_MAX:
            return -1
        if kind in _BLOBS:
            position += read_integer(rest) + 2
            if data[position - 2 : position] != b"\r\n":
                return -1
        elif kind in _LISTS:
            wanted += read_integer(rest) * _LISTS[kind]
        else:
            return -1
    return position


def blobs_in(reply: bytes) -> list[bytes]:
    """Return all strings and floating point numbers in a reply that was checked, without its structure."""
    found: list[bytes] = []
    position = 0
    while position < len(reply):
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
