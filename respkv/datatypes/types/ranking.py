"""The sorted index of a sorted set: its members ordered by score, then by name. Pure.

Each member is encoded as one byte string that sorts by score and name (`ranked`). Comparing these is several times as
fast as comparing pairs. They are kept in *blocks*, which are stored and evicted like sections (see `elements.units`).
The index is derived from the cells. Each replica builds its own, and it is not part of any delta or digest.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Final

import msgspec
from librt.strings import read_f64_be, read_u64_be

from respkv.datatypes.elements import sections
from respkv.datatypes.elements.directory import Directory
from respkv.datatypes.elements.packed_units import PACKED_USES_MAX, UNKNOWN, find_member, with_member, without_member
from respkv.datatypes.elements.units import CONTAINER_BYTES, NO_PLACES, Unit
from respkv.pulse import PULSE

MEMBER_BYTES: Final = 50
"""The memory overhead of a member, in addition to its length."""
NAME_AT: Final = 9
"""Where the name begins in a ranked member."""
SORTED_AT_ONCE: Final = 8192
"""About how many members `Ranking.load_packed` decodes at a time."""
_RANGES_MAX: Final = 64
_FIRST_STRIDE: Final = 36
_STRIDE_DIVISOR: Final = 6
_SCORE: Final = struct.Struct(">d")
_pack: Final = _SCORE.pack
_INVERTED: Final = bytes(range(255, -1, -1))
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[bytes]).decode


def ranked(score: float, name: bytes) -> bytes:
    """Return the sort key of a member. With an empty name, it sorts before all members with this score."""
    return ranked_as(_pack(score + 0.0), name)


def ranked_as(packed: bytes, name: bytes) -> bytes:
    """Return the sort key of a member, given its packed score. A zero must be packed as 0.0, not as -0.0."""
    if packed[0] < 128:
        return b"\x01%b%b" % (packed, name)
    return b"\x00%b%b" % (packed.translate(_INVERTED), name)


def scored(member: bytes) -> tuple[float, bytes]:
    return read_f64_be(member if member[0] else member[:NAME_AT].translate(_INVERTED), 1), member[NAME_AT:]


def name_in(member: bytes) -> bytes:
    return member[NAME_AT:]


def _index_in(members: list[bytes], member: bytes) -> int:
    """Return `bisect_left(members, member)`, computed faster.

    Each step of a binary search waits for a cache miss. In a scan with a fixed stride, the CPU overlaps the misses.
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
    """A sorted run of ranked members. It is open (decoded in `members`), packed in memory, or only on disk."""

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
        """Add a member. The block must come from `Directory.own`, and the caller must call `Directory.grow` next."""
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
        """Search a packed block with `find_member`. Returns UNKNOWN if the block is open or should be opened."""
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


def _packed_blocks(members: list[bytes]) -> list[tuple[bytes, Unit]]:
    """Divide sorted members into equal blocks, up to three quarters full. Returns each with its first member."""
    by_length = 4 * sum(map(len, members)) // (3 * sections.SECTION_BYTES_MAX)
    step = -(-len(members) // (max(by_length, 4 * len(members) // (3 * sections.CELLS_MAX)) + 1))
    found: list[tuple[bytes, Unit]] = []
    for at in range(0, len(members), step):
        block = Block(members[at : at + step])
        block.packed, block.members = block.pack(), None
        found.append((members[at], block))
    return found


def _sorted_ranges(batches: Iterator[list[bytes]], *, count: int) -> Iterator[list[bytes]]:
    """Sort about `count` members, and yield them range by range. The other ranges stay packed meanwhile.

    This is a sample sort. The ranges are about equal if the first batch is a random sample.
    """
    sample = sorted(next(batches))
    step = len(sample) // min(count // SORTED_AT_ONCE + 1, _RANGES_MAX) + 1
    bounds = sample[step::step]
    ranges: list[list[bytes]] = [[] for _ in range(len(bounds) + 1)]
    for batch in chain([sample], batches):
        batch.sort()
        start = 0
        for number, pieces in enumerate(ranges):
            stop = bisect_left(batch, bounds[number]) if number < len(bounds) else len(batch)
            pieces.append(_encode(batch[start:stop]))
            start = stop
    for pieces in ranges:
        members: list[bytes] = []
        while pieces:
            members.extend(_decode(pieces.pop()))
        PULSE.announce(len(members))
        members.sort()
        yield members


class Ranking(Directory):
    """A sorted set of ranked members. An added member must be new, and a removed member must exist."""

    __slots__ = ()

    def __init__(self, members: list[bytes]) -> None:
        PULSE.announce(len(members))
        members.sort()
        block = Block(members)
        super().__init__(block)
        self._split_if_large(block)

    def load(self, members: list[bytes]) -> None:
        """Fill an empty ranking. Its blocks are about as full as after single additions: three quarters."""
        PULSE.announce(len(members))
        members.sort()
        whole = Block(members)
        if whole.count <= sections.CELLS_MAX:
            self.fill_with([], [whole])
            return
        by_length = 4 * whole.packed_bytes // (3 * sections.SECTION_BYTES_MAX) + 1
        step = max(min(3 * sections.CELLS_MAX // 4, whole.count // by_length), 1)
        self.fill_with(members[step::step], [Block(members[at : at + step]) for at in range(0, len(members), step)])

    def load_packed(self, batches: Iterator[list[bytes]], *, count: int) -> None:
        """Like `load`, with a fraction of the memory. The batches have `count` members in all, and none is empty."""
        blocks: list[tuple[bytes, Unit]] = []
        for members in _sorted_ranges(batches, count=count):
            blocks += _packed_blocks(members)
        self.fill_with([first for first, _ in blocks[1:]], [block for _, block in blocks])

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
        """Remove many members. Members that are adjacent in a block are removed together."""
        PULSE.announce(len(removed))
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
        """Change a member's score. After a small change, the member usually stays in its block."""
        block = _as_block(self.own(old))
        members = block.members
        if members is not None and members[0] <= new <= members[-1]:
            block.remove(old)
            block.add(new)
        else:
            self._remove_from(block, old)
            self.add(new)

    def pop(self, count: int, *, is_last: bool) -> list[tuple[float, bytes]]:
        """Remove up to `count` members at one end, and return (score, name) for each, the outermost first."""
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
        """Return how many members sort before this one. Without a name, that is how many have a lower score."""
        bound = ranked(score, name)
        return self.count_before(bound) + _index_in(_members_of(self.unit_at(bound)), bound)

    def slice(self, start: int, stop: int) -> list[tuple[float, bytes]]:
        """Return the scores and names from the rank `start` up to `stop`, which is not included."""
        found: list[tuple[float, bytes]] = []
        for before, block in self.units_in_ranks(start, stop):
            found += [scored(member) for member in _members_of(block)[max(start - before, 0) : stop - before]]
        return found
