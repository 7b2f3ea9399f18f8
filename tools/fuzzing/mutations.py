"""Random mistakes in bytes and in msgpack messages. They depend on nothing but the given random numbers."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

import msgspec

INPUT_BYTES_MAX = 1 << 18
EDGES = [bytes((byte,)) for byte in (0, 1, 0x3F, 0x40, 0x7F, 0x80, 0x81, 0xC3, 0xF0, 0xFE, 0xFF)]
EDGES += [pattern for size in (2, 4, 8) for pattern in (bytes(size), b"\xff" * size, b"\x7f" + b"\xff" * (size - 1))]
"""Bytes at which lengths and numbers change their form, or overflow."""
ODD_NUMBERS = [-1, 0, 1, 2, 255, 2**16, 2**31, 2**32, 2**47, 2**63 - 1, 2**63, 2**64 - 1, -(2**63)]
ODD_BYTES = [b"", b"\x00", b"\xff" * 8, b"\xff" * 17, b"\x02" * 18, b"-x", b":x\r\n", b"+"]
ODD_BYTES += [bytes(16) + b"\x03s" + b"\xff" * 20, bytes(16) + b"\x07?v", b"\xff" * 16 + b"\x01sv"]
ODD_BY_TYPE: dict[type, list[Any]] = {
    int: ODD_NUMBERS,
    bytes: ODD_BYTES,
    bool: [True, False],
    float: [-1.0, 1.5, 1e308, float("inf"), float("nan")],
    str: ["", "-1", "x" * 300, "ab" * 20, "9" * 5000, "\u00b2", "1.2.3", "a\r\nb"],
    list: [[], [[]], [None]],
    dict: [{}, {"r": 1}],
}
ODD: list[Any] = [None, *(value for values in ODD_BY_TYPE.values() for value in values)]


def damaged_bytes(data: bytes, rng: random.Random, *, words: Sequence[bytes] = ()) -> bytes:
    """Change, insert, drop or repeat some bytes. `words` mean something in the format."""
    start = rng.randrange(len(data) + 1)
    end = start + rng.choice((1, 1, 2, 4, 8, 30))
    word = rng.choice(words if words and rng.randrange(3) else EDGES)
    match rng.randrange(12):
        case 0:
            return data[:start]
        case 1:
            new = b""
        case 2:
            new = data[start:end] * rng.choice((2, 2, 3, 100, 5000))
        case 3 | 4:
            new, end = word, start
        case 5 | 6 | 7:
            new, end = word, start + len(word)
        case 8 | 9:
            new, end = bytes((byte + rng.choice((-1, 1))) % 256 for byte in data[start : start + 1]), start + 1
        case _:
            new, end = rng.randbytes(1), start + 1
    return (data[:start] + new + data[end:])[:INPUT_BYTES_MAX]


def damaged_message(body: bytes, rng: random.Random) -> bytes:
    """Make one mistake in a message, or in a message inside it. Most results still have the right types."""
    try:
        message = [msgspec.msgpack.decode(body)]
    except msgspec.DecodeError, ValueError, RecursionError:
        return damaged_bytes(body, rng)
    if not rng.randrange(10):
        return damaged_bytes(body, rng)
    container, place = rng.choice(_places(message))
    part = container[place]
    match rng.randrange(10):
        case 0:
            del container[place]
        case 1 if isinstance(container, list):
            container.insert(place, part)
        case 2:
            container[place] = rng.choice(ODD)
        case 3 | 4 | 5 | 6 | 7 | 8 if isinstance(part, bytes):
            container[place] = _damaged_field(part, rng)
        case 3 | 4 | 5 if type(part) is int:
            container[place] = min(
                max(part + rng.choice((-1, 1, 1 << 16, 1 << 40)), min(ODD_NUMBERS)), max(ODD_NUMBERS)
            )
        case _:
            container[place] = rng.choice(ODD_BY_TYPE.get(type(part), ODD))
    return b"".join(map(msgspec.msgpack.encode, message))[:INPUT_BYTES_MAX]


def _damaged_field(field: bytes, rng: random.Random) -> bytes:
    """A record of a collection is a header and a message. That is found by trying where an array begins."""
    if rng.randrange(2):
        for start in [at for at, byte in enumerate(field[:400]) if byte >> 4 == 9]:
            try:
                msgspec.msgpack.decode(field[start:])
            except msgspec.DecodeError, ValueError, RecursionError:
                continue
            return field[:start] + damaged_message(field[start:], rng)
    return damaged_message(field, rng)


def _places(message: list[Any]) -> list[tuple[Any, Any]]:
    """Return (container, place) of everything in a decoded message."""
    found: list[tuple[Any, Any]] = [(message, 0)]
    for container, place in found:
        part = container[place]
        if isinstance(part, list | dict):
            found.extend((part, each) for each in (range(len(part)) if isinstance(part, list) else part))
    return found
