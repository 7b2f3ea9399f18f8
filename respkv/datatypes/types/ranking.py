"""The members of a sorted set in their order: by score, then by name. Pure.

Each member is one text whose order is that of score and name (`ranked`). Comparing these is several times as fast as
comparing pairs. They are kept in blocks, which are stored and leave memory like sections (see `elements.units`).
An order is derived from cells. Each replica has its own, and it is in no delta or digest.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, insort
from collections.abc import Callable
from typing import Final

import msgspec
from librt.strings import read_f64_be

from respkv.datatypes.elements import sections
from respkv.datatypes.elements.directory import Directory
from respkv.datatypes.elements.units import CONTAINER_BYTES, NO_PLACES, Unit

MEMBER_BYTES: Final = 50
"""What a member takes in memory in addition to its length."""
NAME_AT: Final = 9
"""Where the name begins in a ranked member."""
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


class Block(Unit):
    """Some ranked members, in order."""

    __slots__ = ("members",)

    def __init__(self, members: list[bytes] | None = None) -> None:
        super().__init__()
        self.members = members
        """None while only the tables have them."""
        for member in members or NO_PLACES:
            self.count += 1
            self.packed_bytes += len(member)

    def open(self) -> list[bytes]:
        self.is_used = True
        members = self.members
        if members is None:
            members = self.members = _decode(self.read())
            self.note_opened()
        return members

    def memory_bytes(self) -> int:
        return 0 if self.members is None else CONTAINER_BYTES + self.packed_bytes + MEMBER_BYTES * self.count

    def pack(self) -> bytes:
        return self.read() if self.members is None else _encode(self.members)

    def unpack(self, packed: bytes) -> None:
        self.members = _decode(packed)

    def copy(self) -> Block:
        copied = Block()
        copied.members = _decode(self.read()) if self.members is None else self.members.copy()
        copied.count, copied.packed_bytes = self.count, self.packed_bytes
        return copied

    def leave(self) -> None:
        self.members = None


def _members_of(unit: Unit) -> list[bytes]:
    assert isinstance(unit, Block)
    return unit.open()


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
        block = self.own(member)
        insort(_members_of(block), member)
        self.grow(block, 1, len(member))
        self._split_if_large(block)

    def remove(self, member: bytes) -> None:
        block = self.own(member)
        members = _members_of(block)
        place = bisect_left(members, member)
        assert members[place] == member
        self._remove_at(block, place)

    def _remove_at(self, block: Unit, place: int) -> bytes:
        member = _members_of(block).pop(place)
        self.grow(block, -1, -len(member))
        if not block.count and self.is_divided:
            self.delete()
        return member

    def move(self, *, old: bytes, new: bytes) -> None:
        """Give a member another score. A small change mostly leaves it in its block."""
        block = self.own(old)
        members = _members_of(block)
        place = bisect_left(members, old)
        assert members[place] == old
        if members[0] <= new <= members[-1]:
            del members[place]
            insort(members, new)
        else:
            self._remove_at(block, place)
            self.add(new)

    def pop(self, count: int, *, is_last: bool) -> list[tuple[float, bytes]]:
        """Remove the first or the last members, and return their scores and names.

        The first or the last one comes first.
        """
        found: list[tuple[float, bytes]] = []
        while self.count and len(found) < count:
            block = self.own_edge(is_last=is_last)
            found.append(scored(self._remove_at(block, block.count - 1 if is_last else 0)))
        return found

    def edge_score(self, *, is_last: bool) -> float:
        """Return the lowest or the highest score. There must be a member."""
        return scored(_members_of(self.edge(is_last=is_last))[-1 if is_last else 0])[0]

    def rank(self, score: float, name: bytes = b"") -> int:
        """Return how many members stand before this one, or before all with this score."""
        bound = ranked(score, name)
        return self.count_before(bound) + bisect_left(_members_of(self.unit_at(bound)), bound)

    def slice(self, start: int, stop: int) -> list[tuple[float, bytes]]:
        """Return the scores and names from the rank `start` up to `stop`, which is not included."""
        found: list[tuple[float, bytes]] = []
        for before, block in self.units_in_ranks(start, stop):
            found += [scored(member) for member in _members_of(block)[max(start - before, 0) : stop - before]]
        return found
