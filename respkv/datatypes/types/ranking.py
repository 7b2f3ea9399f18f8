"""The members of a sorted set in their order: by score, then by name. Pure.

Each member is one text whose order is that of score and name (`ranked`). Comparing these is several times as fast as
comparing pairs. They are kept in blocks, which are stored and leave memory like sections (see `elements.units`).
An order is derived from cells. Each replica has its own, and it is in no delta or digest.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable
from typing import Final

import msgspec
from librt.strings import read_f64_be, read_u64_be

from respkv.datatypes.elements import sections
from respkv.datatypes.elements.directory import Directory
from respkv.datatypes.elements.packed_units import PACKED_USES_MAX, UNKNOWN, find_member, with_member, without_member
from respkv.datatypes.elements.units import CONTAINER_BYTES, NO_PLACES, Unit

MEMBER_BYTES: Final = 50
"""What a member takes in memory in addition to its length."""
NAME_AT: Final = 9
"""Where the name begins in a ranked member."""
_FIRST_STRIDE: Final = 36
_STRIDE_DIVISOR: Final = 6
_SCORE: Final = struct.Struct(">d")
_pack: Final = _SCORE.pack
_INVERTED: Final = bytes(range(255, -1, -1))
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[bytes]).decode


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


def name_in(member: bytes) -> bytes:
    return member[NAME_AT:]


def _index_in(members: list[bytes], member: bytes) -> int:
    """Return what `bisect_left` does.

    Each step of a binary search waits for a cache miss. The processor overlaps the misses of a scan in strides.
    """
    prefix, low, stride = read_u64_be(member, 0), 0, _FIRST_STRIDE
    while stride:
        while low + stride <= len(members) and read_u64_be(members[low + stride - 1], 0) < prefix:
            low += stride
        stride //= _STRIDE_DIVISOR
    if low == len(members) or read_u64_be(members[low], 0) > prefix or members[low] == member:
        return low
    return bisect_left(members, member, low)


class Block(Unit):
    """Some ranked members, in order: open (`members`), packed, or only in the tables."""

    __slots__ = ("members", "packed", "packed_uses_count")

    def __init__(self, members: list[bytes] | None = None) -> None:
        super().__init__()
        self.members = members
        self.packed = b""
        self.packed_uses_count = 0
        for member in members or NO_PLACES:
            self.count += 1
            self.packed_bytes += len(member)

    def open(self) -> list[bytes]:
        self.is_used = True
        members = self.members
        if members is None:
            members = self.members = _decode(self.pack())
            self.packed = b""
            self.note_opened()
        return members

    def add(self, member: bytes) -> None:
        """Add a member to a block that is owned. `Directory.grow` has to follow."""
        at = self._find(member)
        if at == UNKNOWN:
            members = self.open()
            members.insert(_index_in(members, member), member)
        else:
            self.packed = with_member(self.packed, at, member, count=self.count + 1)

    def remove(self, member: bytes) -> None:
        at = self._find(member)
        if at == UNKNOWN:
            members = self.open()
            removed = members.pop(_index_in(members, member))
            assert removed == member
        else:
            self.packed = without_member(self.packed, at, member, count=self.count - 1)

    def _find(self, member: bytes) -> int:
        """Return what `find_member` does, or UNKNOWN if the block is open or should be opened."""
        if self.members is not None or self.packed_uses_count >= PACKED_USES_MAX:
            return UNKNOWN
        self.packed_uses_count += 1
        return find_member(self.packed, member)

    def memory_bytes(self) -> int:
        if self.members is not None:
            return CONTAINER_BYTES + self.packed_bytes + MEMBER_BYTES * self.count
        return CONTAINER_BYTES + len(self.packed) if self.packed else 0

    def pack(self) -> bytes:
        return (self.packed or self.read()) if self.members is None else _encode(self.members)

    def unpack(self, packed: bytes) -> None:
        self.members = _decode(packed)

    def copy(self) -> Block:
        copied = Block()
        if self.members is None:
            copied.packed, copied.packed_uses_count = self.pack(), self.packed_uses_count
        else:
            copied.members = self.members.copy()
        copied.count, copied.packed_bytes = self.count, self.packed_bytes
        return copied

    def leave(self) -> None:
        self.members, self.packed, self.packed_uses_count = None, b"", 0


def _as_block(unit: Unit) -> Block:
    assert isinstance(unit, Block)
    return unit


def _members_of(unit: Unit) -> list[bytes]:
    return _as_block(unit).open()


class Ranking(Directory):
    """Ranked members. Those that are added have to be new, and those that are removed have to be there."""

    __slots__ = ()

    def __init__(self, members: list[bytes]) -> None:
        members.sort()
        block = Block(members)
        super().__init__(block)
        self._split_if_large(block)

    def unit_class(self) -> Callable[[], Unit]:
        return Block

    def _split_if_large(self, block: Unit) -> None:
        is_long = block.packed_bytes > sections.SECTION_BYTES_MAX and block.count > 1 and self.is_divided
        if block.count > sections.CELLS_MAX or is_long:
            members = _members_of(block)
            by_length = 2 * block.packed_bytes // sections.SECTION_BYTES_MAX
            step = -(-block.count // max(by_length, 2 * block.count // sections.CELLS_MAX, 2))
            self.divide(members[step::step], [Block(members[at : at + step]) for at in range(0, len(members), step)])

    def add(self, member: bytes) -> None:
        block = _as_block(self.own(member))
        block.add(member)
        self.grow(block, 1, len(member))
        self._split_if_large(block)

    def remove(self, member: bytes) -> None:
        self._remove_from(_as_block(self.own(member)), member)

    def _remove_from(self, block: Block, member: bytes) -> None:
        block.remove(member)
        self._shrink(block, count=1, size=len(member))

    def _shrink(self, block: Unit, *, count: int, size: int) -> None:
        self.grow(block, -count, -size)
        if not block.count and self.is_divided:
            self.delete()

    def _cut(self, block: Unit, start: int, stop: int) -> list[bytes]:
        """Remove a slice of the owned block, and return it."""
        members, size = _members_of(block), 0
        removed = members[start:stop]
        del members[start:stop]
        for member in removed:
            size += len(member)
        self._shrink(block, count=len(removed), size=size)
        return removed

    def remove_ranks(self, start: int, stop: int) -> list[bytes]:
        """Remove the members from the rank `start` up to `stop`, which is not included, and return them."""
        removed: list[bytes] = []
        while len(removed) < stop - start:
            before, unit = self.units_in_ranks(start, start + 1)[0]
            removed += self._cut(self.own(_members_of(unit)[0]), start - before, stop - len(removed) - before)
        return removed

    def remove_all(self, removed: list[bytes]) -> None:
        """Remove many members. Those that follow one another in a block are removed together."""
        removed.sort()
        at = 0
        while at < len(removed):
            block = self.own(removed[at])
            members = _members_of(block)
            start, end = _index_in(members, removed[at]), bisect_right(removed, members[-1], at + 1)
            if members[start : start + end - at] == removed[at:end]:
                self._cut(block, start, start + end - at)
            else:
                for member in removed[at:end]:
                    self.remove(member)
            at = end

    def move(self, *, old: bytes, new: bytes) -> None:
        """Give a member another score. A small change mostly leaves it in its block."""
        block = _as_block(self.own(old))
        members = block.members
        if members is not None and members[0] <= new <= members[-1]:
            block.remove(old)
            block.add(new)
        else:
            self._remove_from(block, old)
            self.add(new)

    def pop(self, count: int, *, is_last: bool) -> list[tuple[float, bytes]]:
        """Remove the first or the last members, and return their scores and names.

        The first or the last one comes first.
        """
        found: list[tuple[float, bytes]] = []
        while self.count and len(found) < count:
            block = self.own_edge(is_last=is_last)
            wanted = min(count - len(found), block.count)
            start = block.count - wanted if is_last else 0
            removed = self._cut(block, start, start + wanted)
            if is_last:
                removed.reverse()
            for member in removed:
                found.append(scored(member))  # noqa: PERF401 - compiled code needs no second list
        return found

    def edge_score(self, *, is_last: bool) -> float:
        """Return the lowest or the highest score. There must be a member."""
        return scored(_members_of(self.edge(is_last=is_last))[-1 if is_last else 0])[0]

    def rank(self, score: float, name: bytes = b"") -> int:
        """Return how many members stand before this one, or before all with this score."""
        bound = ranked(score, name)
        return self.count_before(bound) + _index_in(_members_of(self.unit_at(bound)), bound)

    def slice(self, start: int, stop: int) -> list[tuple[float, bytes]]:
        """Return the scores and names from the rank `start` up to `stop`, which is not included."""
        found: list[tuple[float, bytes]] = []
        for before, block in self.units_in_ranks(start, stop):
            found += [scored(member) for member in _members_of(block)[max(start - before, 0) : stop - before]]
        return found
