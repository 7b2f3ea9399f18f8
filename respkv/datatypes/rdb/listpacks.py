"""The packed forms in which Redis stores small collections, and saves them as a single string. Pure.

    listpack    since Redis 7: total size (4 bytes), count (2), elements, 0xFF
    ziplist     until Redis 6: total size (4), place of the last element (4), count (2), elements, 0xFF
    zipmap      hashes until Redis 2.4: count (1), names and values, 0xFF
    intset      sets of integers: size of an integer (4), count (4), integers

Numbers are little-endian unless stated otherwise. Elements that look like integers are stored as such.
Damaged data may also raise KeyError or IndexError, which `dumps.restored` turns into MalformedDumpError.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Final

from respkv.errors import MalformedDumpError

_END: Final = 0xFF
_SMALL: Final = [b"%d" % number for number in range(128)]
_LISTPACK_INTEGERS: Final = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
_ZIPLIST_INTEGERS: Final = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}
"""Maps the encoding byte of an integer to its size in bytes."""
_LONG: Final = 254
"""In ziplists and zipmaps, this length byte means that the real length follows in 4 bytes."""


def listpack_elements(data: bytes) -> Iterator[bytes]:
    """Yield the elements of a listpack.

    An element's first bits give its encoding. Its size is repeated after it, so that lists can be read backwards.
    """
    position, end = 6, len(data) - 1
    _check_size(data)
    while position < end:
        first = data[position]
        if first < 0x80:
            yield _SMALL[first]
            position += 2
            continue
        if first < 0xC0:
            size = 1 + (first & 0x3F)
            element = data[position + 1 : position + size]
        elif first < 0xE0:
            number = (first & 0x1F) << 8 | data[position + 1]
            size, element = 2, b"%d" % (number - (1 << 13) if number >> 12 else number)
        elif first < 0xF0:
            size = 2 + ((first & 0x0F) << 8 | data[position + 1])
            element = data[position + 2 : position + size]
        elif first == 0xF0:
            size = 5 + int.from_bytes(data[position + 1 : position + 5], "little")
            element = data[position + 5 : position + size]
        else:
            size = 1 + _LISTPACK_INTEGERS[first]
            element = _integer(data[position + 1 : position + size])
        yield element
        position += size
        # Up to 8.6, Redis repeats the sizes 2**14 - 1, 2**21 - 1 and 2**28 - 1 with a leading zero. No other size
        # begins with one.
        position += 1 if size < 128 else _size_bytes(size) + (not data[position])
    _check_end(data, position)


def listpack(elements: Sequence[bytes | int]) -> bytes:
    """Return a listpack.

    Redis replaces some numbers of a stream in place, so they have to be stored as integers of the same size.
    """
    packed: list[bytes] = []
    for element in elements:
        if isinstance(element, int):
            packed.append(_framed_integer(element))
        else:
            head, tail = _string_frame(len(element))
            packed += (head, element, tail)
    body = b"".join(packed)
    return (7 + len(body)).to_bytes(4, "little") + min(len(elements), 0xFFFF).to_bytes(2, "little") + body + b"\xff"


@lru_cache(maxsize=1024)
def _string_frame(size: int) -> tuple[bytes, bytes]:
    """Return the bytes that precede and follow a string of this length in a listpack."""
    if size < 1 << 6:
        head = bytes((0x80 | size,))
    elif size < 1 << 12:
        head = (0xE000 | size).to_bytes(2, "big")
    else:
        head = b"\xf0" + size.to_bytes(4, "little")
    return head, _repeated_size(len(head) + size)


@lru_cache(maxsize=1024)
def _framed_integer(number: int) -> bytes:
    coded = _listpack_integer(number)
    return coded + bytes((len(coded),))


def _repeated_size(size: int) -> bytes:
    """Encode the size that follows an element: 7 bits per byte, with the highest bit set in all bytes but the first."""
    last = _size_bytes(size) - 1
    return bytes([size >> 7 * (last - place) & 0x7F | (0x80 if place else 0) for place in range(last + 1)])


def _listpack_integer(number: int) -> bytes:
    """Return a signed number of 64 bits in the shortest form."""
    if 0 <= number < 1 << 7:
        return bytes((number,))
    if -(1 << 12) <= number < 1 << 12:
        return (0xC000 | number & 0x1FFF).to_bytes(2, "big")
    form, size = next(
        (form, size) for form, size in _LISTPACK_INTEGERS.items() if size == 8 or -1 <= number >> (8 * size - 1) <= 0
    )
    return bytes((form,)) + number.to_bytes(size, "little", signed=True)


def _size_bytes(size: int) -> int:
    """Return how many bytes of a listpack repeat the size of an element.

    Redis 8.8 and Valkey 9.1 crash if there are more.
    """
    return (size.bit_length() + 6) // 7


def ziplist_elements(data: bytes) -> Iterator[bytes]:
    """Yield the elements of a ziplist. Each is preceded by the size of the previous one."""
    position, end = 10, len(data) - 1
    _check_size(data)
    while position < end:
        position += 5 if data[position] == _LONG else 1
        first = data[position]
        position += 1
        if first < 0xC0:
            size = first & 0x3F
            if first >= 0x80:
                size = int.from_bytes(data[position : position + 4], "big")
                position += 4
            elif first >= 0x40:
                size = size << 8 | data[position]
                position += 1
            element = data[position : position + size]
        elif 0xF1 <= first <= 0xFD:
            size, element = 0, _SMALL[first - 0xF1]
        else:
            size = _ZIPLIST_INTEGERS[first]
            element = _integer(data[position : position + size])
        yield element
        position += size
    _check_end(data, position)


def zipmap_elements(data: bytes) -> Iterator[bytes]:
    """Yield the names and values of a zipmap.

    The length of a value is followed by the number of unused bytes after that value.
    """
    position, is_value = 1, False
    while position < len(data) - 1:
        size, unused = data[position], 0
        position += 1
        if size == _LONG:
            size = int.from_bytes(data[position : position + 4], "little")
            position += 4
        if is_value:
            unused = data[position]
            position += 1
        yield data[position : position + size]
        is_value = not is_value
        position += size + unused
    _check_end(data, position)


def intset_elements(data: bytes) -> Iterator[bytes]:
    size, count = int.from_bytes(data[:4], "little"), int.from_bytes(data[4:8], "little")
    if size not in {2, 4, 8} or len(data) != 8 + size * count:
        raise MalformedDumpError
    return (_integer(data[start : start + size]) for start in range(8, len(data), size))


def _check_size(data: bytes) -> None:
    if int.from_bytes(data[:4], "little") != len(data):
        raise MalformedDumpError


def _check_end(data: bytes, position: int) -> None:
    """Raise an error if the last element does not end where the list does."""
    if position != len(data) - 1 or data[position] != _END:
        raise MalformedDumpError


def _integer(data: bytes) -> bytes:
    return b"%d" % int.from_bytes(data, "little", signed=True)
