"""The members of a sorted set in their order: by score, then by name. Pure.

Each member is one text whose order is that of score and name (`ranked`). Comparing these is several times as fast as
comparing pairs. They are kept in blocks, so a new member moves only those behind it in its block.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right, insort
from itertools import accumulate
from typing import Final

from librt.strings import read_f64_be

BLOCK_MAX: Final = 512
NAME_AT: Final = 9
"""Where the name begins in a ranked member."""
_SCORE: Final = struct.Struct(">d")
_pack: Final = _SCORE.pack
_INVERTED: Final = bytes(range(255, -1, -1))


def ranked(score: float, name: bytes) -> bytes:
    """Return what stands for a member in a ranking. Without a name, it stands before all members with this score."""
    return ranked_as(_pack(score + 0.0), name)


def ranked_as(packed: bytes, name: bytes) -> bytes:
    """Return what stands for a member in a ranking, given its packed score. 0.0 has no sign."""
    if packed[0] < 128:
        return b"\x01%b%b" % (packed, name)
    return b"\x00%b%b" % (packed.translate(_INVERTED), name)


def scored(member: bytes) -> tuple[float, bytes]:
    return read_f64_be(member if member[0] else member[:NAME_AT].translate(_INVERTED), 1), member[NAME_AT:]


class Ranking:
    """Ranked members. Those that are added have to be new, and those that are removed have to be there."""

    __slots__ = ("_blocks", "_bounds", "_ends")

    def __init__(self, members: list[bytes]) -> None:
        members.sort()
        half = BLOCK_MAX // 2
        self._blocks: list[list[bytes]] = [members[start : start + half] for start in range(0, len(members), half)]
        """None of them is empty."""
        self._bounds: list[bytes] = [block[0] for block in self._blocks[1:]]
        """Between two blocks: what is above all members of the first one, and not above any of the second."""
        self._ends: list[int] = []
        """The rank behind each block, or nothing if that has changed."""

    def _drop(self, number: int) -> None:
        del self._blocks[number]
        if self._bounds:
            del self._bounds[max(number - 1, 0)]

    def add(self, member: bytes) -> None:
        blocks = self._blocks
        self._ends = []
        if not blocks:
            blocks.append([member])
            return
        number = bisect_right(self._bounds, member)
        block = blocks[number]
        insort(block, member)
        if len(block) > BLOCK_MAX:
            half = BLOCK_MAX // 2
            blocks.insert(number + 1, block[half:])
            self._bounds.insert(number, block[half])
            del block[half:]

    def remove(self, member: bytes) -> None:
        number = bisect_right(self._bounds, member)
        block = self._blocks[number]
        place = bisect_left(block, member)
        assert block[place] == member
        self._ends = []
        del block[place]
        if not block:
            self._drop(number)

    def move(self, *, old: bytes, new: bytes) -> None:
        """Give a member another score. A small change mostly leaves it in its block, and so the ranks of all blocks."""
        bounds = self._bounds
        number = bisect_right(bounds, old)
        if (number and new < bounds[number - 1]) or (number < len(bounds) and new >= bounds[number]):
            self.remove(old)
            self.add(new)
            return
        block = self._blocks[number]
        place = bisect_left(block, old)
        assert block[place] == old
        del block[place]
        insort(block, new)

    def pop(self, count: int, *, is_last: bool) -> list[tuple[float, bytes]]:
        """Remove the first or the last members, and return their scores and names.

        The first or the last one comes first.
        """
        blocks = self._blocks
        self._ends = []
        found: list[tuple[float, bytes]] = []
        while blocks and len(found) < count:
            block = blocks[-1 if is_last else 0]
            found.append(scored(block.pop() if is_last else block.pop(0)))
            if not block:
                self._drop(len(blocks) - 1 if is_last else 0)
        return found

    def free(self) -> bool:
        """Free some of the members, which nobody needs any more. Returns whether there are more."""
        del self._blocks[-1:]
        del self._bounds[-1:]
        return bool(self._blocks)

    def rank(self, score: float, name: bytes = b"") -> int:
        """Return how many members stand before this one, or before all with this score."""
        bound = ranked(score, name)
        number = bisect_right(self._bounds, bound)
        return self._before(number) + (bisect_left(self._blocks[number], bound) if number < len(self._blocks) else 0)

    def slice(self, start: int, stop: int) -> list[tuple[float, bytes]]:
        """Return the scores and names from the rank `start` up to `stop`, which is not included."""
        self._before(0)
        number = bisect_right(self._ends, start)
        place = start - self._before(number)
        found: list[bytes] = []
        while len(found) < stop - start and number < len(self._blocks):
            found += self._blocks[number][place : place + stop - start - len(found)]
            place = 0
            number += 1
        return [scored(member) for member in found]

    def _before(self, number: int) -> int:
        """Return how many members stand before a block."""
        if not self._ends:
            self._ends = list(accumulate(map(len, self._blocks)))
        return self._ends[number - 1] if number else 0
