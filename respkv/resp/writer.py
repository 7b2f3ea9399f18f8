"""Encodes replies.

Types that RESP2 lacks are replaced as in Redis: maps become flat arrays, and floating point numbers become strings.
`resp` is the protocol version of the connection, 2 or 3. Parts of arrays, maps and sets are already encoded.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Final

from respkv.pulse import PULSE
from respkv.resp.numbers import format_double

OK: Final = b"+OK\r\n"
INTERNAL_ERROR: Final = b"-ERR internal error\r\n"
PONG: Final = b"+PONG\r\n"
QUEUED: Final = b"+QUEUED\r\n"
RESET: Final = b"+RESET\r\n"
ZERO: Final = b":0\r\n"
ONE: Final = b":1\r\n"
EMPTY_BULK: Final = b"$0\r\n\r\n"
EMPTY_ARRAY: Final = b"*0\r\n"
NULL_2: Final = b"$-1\r\n"
NULL_ARRAY_2: Final = b"*-1\r\n"
NULL_3: Final = b"_\r\n"

_INTEGERS: Final = tuple(b":%d\r\n" % number for number in range(1000))
_BULK_SIZES: Final = tuple(b"$%d" % size for size in range(1024))
_BULK_HEADERS: Final = tuple(size + b"\r\n" for size in _BULK_SIZES)


def simple(text: str) -> bytes:
    """Encode a status, which must not contain line breaks."""
    assert "\r" not in text
    assert "\n" not in text
    return b"+%b\r\n" % text.encode()


def integer(number: int) -> bytes:
    if 0 <= number < 1000:
        return _INTEGERS[number]
    return b":%d\r\n" % number


def bulk(value: bytes | None, resp: int = 2) -> bytes:
    if value is None:
        return NULL_3 if resp == 3 else NULL_2
    size = len(value)
    if size < 1024:
        return b"%b%b\r\n" % (_BULK_HEADERS[size], value)
    PULSE.announce_bytes(size)
    return b"$%d\r\n%b\r\n" % (size, value)


def bulk_from(data: bytes, start: int) -> bytes:
    """Encode `data[start:]`. A long value is copied only once."""
    size = len(data) - start
    if size < 1024:
        return b"%b%b\r\n" % (_BULK_HEADERS[size], data[start:])
    PULSE.announce_bytes(size)
    return b"".join((b"$%d\r\n" % size, memoryview(data)[start:], b"\r\n"))


def null(resp: int) -> bytes:
    """Encode null in place of a string or a number."""
    return NULL_3 if resp == 3 else NULL_2


def null_array(resp: int) -> bytes:
    """Encode null in place of an array."""
    return NULL_3 if resp == 3 else NULL_ARRAY_2


def array(parts: Sequence[bytes]) -> bytes:
    PULSE.announce(len(parts))
    return b"".join([b"*%d\r\n" % len(parts), *parts])


def bulks(values: Sequence[bytes | None], resp: int = 2) -> bytes:
    return _bulks_behind(b"*%d" % len(values), values, resp)


def bulk_set(values: Sequence[bytes], resp: int) -> bytes:
    return _bulks_behind((b"~%d" if resp == 3 else b"*%d") % len(values), values, resp)


def bulk_mapping(words: list[bytes], resp: int) -> bytes:
    """Encode [name, value, ...] as a map."""
    return _bulks_behind(b"%%%d" % (len(words) >> 1) if resp == 3 else b"*%d" % len(words), words, resp)


def _bulks_behind(header: bytes, values: Sequence[bytes | None], resp: int) -> bytes:
    PULSE.announce(len(values))
    parts = [header]
    for value in values:
        if value is None:
            parts.append(b"_" if resp == 3 else b"$-1")
        else:
            size = len(value)
            parts.append(_BULK_SIZES[size] if size < 1024 else b"$%d" % size)
            parts.append(value)
    parts.append(b"")
    return b"\r\n".join(parts)


def mapping(pairs: Sequence[tuple[bytes, bytes]], resp: int) -> bytes:
    PULSE.announce(len(pairs))
    body = b"".join([part for pair in pairs for part in pair])
    return b"%%%d\r\n%b" % (len(pairs), body) if resp == 3 else b"*%d\r\n%b" % (2 * len(pairs), body)


def set_of(parts: Sequence[bytes], resp: int) -> bytes:
    return b"~%d\r\n%b" % (len(parts), b"".join(parts)) if resp == 3 else array(parts)


def double(number: float, resp: int) -> bytes:
    text = format_double(number)
    return b",%b\r\n" % text if resp == 3 else bulk(text)


def boolean(truth: bool, resp: int) -> bytes:  # noqa: FBT001
    """Encode a boolean, which is 1 or 0 in RESP2."""
    if resp == 3:
        return b"#t\r\n" if truth else b"#f\r\n"
    return ONE if truth else ZERO


def verbatim(text: str, resp: int) -> bytes:
    """Encode a text that clients should show as it is."""
    encoded = text.encode("utf-8", "surrogateescape")
    return b"=%d\r\ntxt:%b\r\n" % (len(encoded) + 4, encoded) if resp == 3 else bulk(encoded)


class Encoded:
    """A part of a value for `encode` that is encoded already."""

    __slots__ = ("reply",)

    def __init__(self, reply: bytes) -> None:
        self.reply = reply


def status_set(texts: Iterable[str], resp: int) -> Encoded:
    """Return flags as a set of statuses, for `encode`."""
    return Encoded(set_of([simple(text) for text in texts], resp))


def encode(value: object, resp: int) -> bytes:
    """Encode a nested Python value. This is slower than the functions above."""
    PULSE.step()
    match value:
        case None:
            return null(resp)
        case Encoded():
            return value.reply
        case bool():
            return boolean(value, resp)
        case int():
            return integer(value)
        case bytes():
            return bulk(value)
        case str():
            return bulk(value.encode("utf-8", "surrogateescape"))
        case float():
            return double(value, resp)
        case Mapping():
            return mapping([(encode(key, resp), encode(item, resp)) for key, item in value.items()], resp)
        case AbstractSet():
            return set_of(_encode_each(value, resp), resp)
        case list() | tuple():
            return array(_encode_each(value, resp))
        case _:
            raise TypeError(f"no RESP type for {type(value).__name__}")


def _encode_each(values: Iterable[object], resp: int) -> list[bytes]:
    return [encode(value, resp) for value in values]
