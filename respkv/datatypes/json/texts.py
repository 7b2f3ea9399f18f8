"""Parses and formats the JSON that clients send and receive, and enforces its limits."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from respkv.errors import ClientError, RefusalError
from respkv.pulse import PULSE

type Json = Any
"""A plain value: a dict with keys of str, a list, str, int, float, bool or None."""

TEXT_BYTES_MAX: Final = 8 << 20
DEPTH_MAX: Final = 127
"""The maximum nesting depth of objects and arrays, as in Redis."""
INTEGER_MIN: Final = -(1 << 63)
INTEGER_MAX: Final = (1 << 64) - 1
"""Integers outside this range become doubles, as in Redis."""

_BYTES_PER_STEP: Final = 8
"""A short text can hold many values, and each becomes an object."""
_decode: Final = msgspec.json.Decoder().decode
_encode: Final = msgspec.json.Encoder().encode
_OUTLINE: Final = bytes(
    ord("0") if byte in b"0123456789" else ord("[") if byte in b"[{" else byte if byte == ord(".") else ord(" ")
    for byte in range(256)
)
"""Reduces a text to its digits, points and opening brackets. Searching that is much faster than walking the value."""
_LONG_DIGITS: Final = b"0" * 19
_POSITION: Final = re.compile(r"JSON is malformed: (.*) \(byte (\d+)\)")


def too_large() -> ClientError:
    return RefusalError(f"a JSON document can have at most {TEXT_BYTES_MAX} bytes")


def too_deep() -> ClientError:
    """Return a plain ClientError, not a RefusalError, because Redis has this limit too."""
    return ClientError(f"recursion limit exceeded: a JSON document can have at most {DEPTH_MAX} levels")


def decode(text: bytes, *, bytes_max: int = TEXT_BYTES_MAX) -> Json:
    """Return the value of a client's text. Raises ClientError if it is malformed, too long or too deep."""
    if len(text) > bytes_max:
        raise too_large()
    PULSE.announce(len(text) // _BYTES_PER_STEP)
    try:
        value = _decode(text)
    except RecursionError:
        raise too_deep() from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise _malformed(text, error) from None
    outline = text.translate(_OUTLINE)
    if outline.count(b"[") > DEPTH_MAX and depth_of(value) > DEPTH_MAX:
        raise too_deep()
    if _LONG_DIGITS in outline and outline.count(_LONG_DIGITS) > outline.count(b"." + _LONG_DIGITS):
        return _without_huge_integers(value)
    return value


def decode_stored(text: bytes) -> Json:
    """Return the value of a text that `encode` has made."""
    PULSE.announce(len(text) // _BYTES_PER_STEP)
    return _decode(text)


def encode(value: Json) -> bytes:
    text = _encode(value)
    PULSE.step(1 + len(text) // _BYTES_PER_STEP)
    return text


def pieces_of(value: Json, *, indent: bytes, newline: bytes, space: bytes) -> Iterator[bytes]:
    """Yield the JSON of a value, formatted with INDENT, NEWLINE and SPACE. It can be far longer than the document."""
    PULSE.step()
    if not value or not isinstance(value, (dict, list)):
        yield _encode(value)
        return
    is_object = isinstance(value, dict)
    before, deeper = b"{" if is_object else b"[", newline + indent
    for member in value:
        yield b"%b%b%b:%b" % (before, deeper, _encode(member), space) if is_object else before + deeper
        yield from pieces_of(value[member] if is_object else member, indent=indent, newline=deeper, space=space)
        before = b","
    yield newline + (b"}" if is_object else b"]")


def depth_of(value: Json) -> int:
    """Return the nesting depth of objects and arrays in a value. A scalar has depth 0."""
    depth = 0
    level = [value] if isinstance(value, (dict, list)) else []
    while level:
        depth += 1
        level = [
            member
            for container in level
            for member in (container.values() if isinstance(container, dict) else container)
            if isinstance(member, (dict, list))
        ]
    return depth


def _without_huge_integers(value: Json) -> Json:
    PULSE.step()
    if isinstance(value, dict):
        return {name: _without_huge_integers(member) for name, member in value.items()}
    if isinstance(value, list):
        return [_without_huge_integers(member) for member in value]
    if isinstance(value, int) and not INTEGER_MIN <= value <= INTEGER_MAX:
        try:
            return float(value)
        except OverflowError:
            raise ClientError("invalid JSON: number out of range") from None
    return value


def _malformed(text: bytes, error: Exception) -> ClientError:
    try:
        text.decode()
    except UnicodeDecodeError:
        return ClientError("invalid JSON: a string is not UTF-8")
    if isinstance(error, msgspec.ValidationError):
        return ClientError("invalid JSON: number out of range")
    found = _POSITION.match(str(error))
    cause, offset = (found[1], int(found[2])) if found else ("unexpected end", len(text))
    line, column = text.count(b"\n", 0, offset) + 1, offset - text.rfind(b"\n", 0, offset)
    return ClientError(f"invalid JSON: {cause} at line {line} column {column}")
