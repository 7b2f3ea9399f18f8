"""Random sampling and cursor-based scans over the names in a part, as for SRANDMEMBER and HSCAN. Pure."""

from __future__ import annotations

import random
from typing import Final

from xxhash import xxh64_intdigest

from respkv.datatypes.elements.sections import Cells
from respkv.errors import RefusalError
from respkv.resp.budget import Budget

CURSOR_BITS: Final = 53
"""Some clients keep cursors as floating-point numbers, which are exact up to this many bits."""
REPEATED_MAX: Final = 1_000_000
REPEATED_BYTES_MAX: Final = 64 << 20
"""The limit for a reply with repeated names. Without it, a short command could ask for a reply of any length."""
LISTED_PER_NAME: Final = 20
"""Choosing one random name takes longer than listing this many names."""


def sample(cells: Cells, rng: random.Random, count: int) -> list[bytes]:
    """Return `count` different names, or all if there are fewer.

    A negative count asks for names that may be repeated.
    """
    if count < -REPEATED_MAX:
        raise RefusalError(f"value is out of range: at most {REPEATED_MAX} elements may be repeated")
    if lists_all(cells, count):
        names = list(cells)
        if count < 0:
            return _short_enough(rng.choices(names, k=-count))
        return names if count >= len(names) else rng.sample(names, count)
    if count < 0:
        return _short_enough([cells.choose(rng) for _ in range(-count)])
    found: dict[bytes, None] = {}
    while len(found) < count:
        found[cells.choose(rng)] = None
    return list(found)


def sample_ranks(rng: random.Random, *, count: int, size: int) -> list[int]:
    """Return `count` different random numbers below `size`, sorted."""
    drawn: set[int] = set()
    while len(drawn) < min(count, size - count):
        drawn.add(int(rng.random() * size))
    return sorted(drawn) if len(drawn) == count else [rank for rank in range(size) if rank not in drawn]


def lists_all(cells: Cells, count: int) -> bool:
    """Return whether `sample` reads all names."""
    return abs(count) * LISTED_PER_NAME > len(cells)


def budget_of_repeated() -> Budget:
    """Return the size limit for a reply with repeated names or their values, which a negative count asks for."""
    return Budget(
        REPEATED_BYTES_MAX,
        f"value is out of range: the repeated elements would have more than {REPEATED_BYTES_MAX} bytes",
    )


def _short_enough(names: list[bytes]) -> list[bytes]:
    budget_of_repeated().spend(sum(map(len, names)))
    return names


def scan(cells: Cells, position: int, count: int) -> tuple[int, list[bytes]]:
    """Return the next cursor position (0 at the end), and about `count` names from `position` on.

    Positions are hashes, so they mean the same on every node. A scan returns every name that exists throughout it.
    """
    if position >> CURSOR_BITS:
        return 0, []
    found: list[tuple[int, bytes]] = []
    for names in cells.names_from((position << 64 - CURSOR_BITS).to_bytes(8, "big")):
        found += [(place, name) for name in names if (place := position_of(name)) >= position]
        if len(found) > count:
            break
    found.sort()
    end = count
    # Names at the same position are returned together.
    while 0 < end < len(found) and found[end][0] == found[end - 1][0]:
        end += 1
    return (found[end][0] if end < len(found) else 0), [name for _, name in found[:end]]


def position_of(name: bytes) -> int:
    return xxh64_intdigest(name) >> 64 - CURSOR_BITS
