"""The units of a large collection. Each is one row in RocksDB, and is loaded and evicted on its own. Pure.

A *unit* is a section of cells, a block of a sorted index, or a *page*, which lists sections or blocks. A unit that is
not in memory is read synchronously on first use, within the event-loop iteration. So commands and merges need not know
whether their cells are in memory.

Rule 1: A shared unit never changes: a write copies it first. All units of a shared page count as shared.
Rule 2: A unit that is stored on disk is shared. So its row is written once, and stays valid until it is deleted.
Rule 3: Evicting a unit replaces its lists and dictionaries, and never empties them in place. Reading any other unit can
evict this one while a caller is still using them.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from typing import Final

import msgspec
from librt.strings import read_u64_be

UNIT_BYTES: Final = 260
"""The memory that a unit and its start place take in the list of its page or its directory."""
CONTAINER_BYTES: Final = 300
"""The memory overhead of a loaded unit, besides its elements."""
SEARCHES_WITHOUT_PREFIXES: Final = 4
"""A page builds its `prefixes` only after this many searches. For fewer, that does not pay off."""
DIGESTS: Final = 1 << 64
LAST_STAMP: Final = (1 << 64) - 1

Summary = tuple[int, int, int, int, int, int]
"""The metadata of a stored unit, known without reading it: (row, count, packed_bytes, digest, oldest, newest)."""

NO_PLACES: Final[list[bytes]] = []
"""A shared placeholder for a list that is not in memory. It must never be modified."""
_encode: Final = msgspec.msgpack.Encoder().encode
_decode_page: Final = msgspec.msgpack.Decoder(tuple[list[bytes], list[Summary]]).decode


def prefixes_of(bounds: list[bytes]) -> bytes:
    """Return the first 8 bytes of each bound, joined. Searching a single object causes far fewer cache misses."""
    return b"".join([bound if len(bound) == 8 else bound[:8].ljust(8, b"\0") for bound in bounds])


def index_of(bounds: list[bytes], prefixes: bytes, place: bytes) -> int:
    """Return `bisect_right(bounds, place)`, computed faster with the `prefixes_of` the bounds."""
    number = read_u64_be(place if len(place) >= 8 else place.ljust(8, b"\0"), 0)
    low, high = 0, len(bounds)
    # Nearly all changes of lists and streams are at their ends.
    if not high or number < read_u64_be(prefixes, 0):
        return 0
    if number > read_u64_be(prefixes, 8 * high - 8):
        return high
    while low < high:
        middle = (low + high) >> 1
        if read_u64_be(prefixes, 8 * middle) < number:
            low = middle + 1
        else:
            high = middle
    return bisect_right(bounds, place, low) if read_u64_be(prefixes, 8 * low) == number else low


class Account:
    """Counts the memory of a group of units.

    Each divided directory has an account for its units that are not on disk yet. `storage.section_cache` has the
    account for all stored units.
    """

    __slots__ = ("cache", "used_bytes")

    def __init__(self) -> None:
        self.used_bytes = 0
        self.cache: Account | None = None
        """The account of the stored units that these units were copied from. It evicts when a copy is unpacked."""

    def read(self, unit: Unit) -> bytes:
        """Return the row of a unit that is not in memory."""
        raise AssertionError(f"a unit with {unit.count} elements has left memory, although it is not stored")

    def keep(self, unit: Unit) -> None:
        """Record that a unit was loaded into memory, or was unpacked."""
        size = unit.counted_bytes
        unit.recount()
        if self.cache is not None:
            self.cache.note_copy(unit.counted_bytes - size)

    def note_copy(self, size: int) -> None:
        """Record that a write has copied one of these units. The copy takes `size` bytes and cannot be evicted yet."""

    def release(self, unit: Unit) -> None:
        """Stop counting a unit that was removed from its collection."""
        self.used_bytes -= unit.counted_bytes
        unit.counted_bytes = 0


class Unit:
    """The base class of sections, blocks and pages."""

    __slots__ = (
        "account",
        "count",
        "counted_bytes",
        "digest",
        "is_dropped",
        "is_shared",
        "is_stored",
        "is_used",
        "newest",
        "oldest",
        "packed_bytes",
        "row",
    )

    def __init__(self) -> None:
        self.row = 0
        """The number of this unit's row on disk, or 0 if it has none."""
        self.count = 0
        """The number of cells or members. For a page, it is the sum over its units."""
        self.packed_bytes = 0
        """The approximate packed size of the cells or members."""
        self.digest = 0
        """A hash of the cells, for comparing replicas. It is 0 until `summarize` is called."""
        self.oldest = 0
        self.newest = 0
        """The lower and the upper bound of the stamps in the cells. They are valid only while `digest` is set."""
        self.account: Account | None = None
        self.counted_bytes = 0
        """The bytes that `account` currently counts for this unit."""
        self.is_shared = False
        self.is_stored = False
        """Whether `account` can read this unit from disk. Rows of formats before 8 are read only at startup."""
        self.is_dropped = False
        self.is_used = True

    def memory_bytes(self) -> int:
        """Return the memory that the unit's content currently uses."""
        raise NotImplementedError

    def pack(self) -> bytes:
        """Serialize the content for the unit's row."""
        raise NotImplementedError

    def unpack(self, packed: bytes) -> None:
        """Load the content from a row."""
        raise NotImplementedError

    def copy(self) -> Unit:
        """Return an equal unit that is in memory, and neither shared nor stored."""
        raise NotImplementedError

    def leave(self) -> None:
        """Evict the content from memory. It can be read from disk again."""
        raise NotImplementedError

    def summarize(self) -> None:
        """Compute the digest and the stamps, unless they are known."""

    def summary(self) -> Summary:
        self.summarize()
        return self.row, self.count, self.packed_bytes, self.digest, self.oldest, self.newest

    def refer_to(self, summary: Summary, account: Account | None) -> None:
        """Point a new unit at a row on disk, without reading it."""
        self.row, self.count, self.packed_bytes, self.digest, self.oldest, self.newest = summary
        self.account, self.is_stored, self.is_shared = account, True, True

    def read(self) -> bytes:
        assert self.account is not None
        return self.account.read(self)

    def note_opened(self) -> None:
        if self.account is not None and not self.is_dropped:
            self.account.keep(self)

    def recount(self) -> None:
        """Update the account with this unit's current memory use."""
        if self.account is not None and not self.is_dropped:
            size = self.memory_bytes()
            self.account.used_bytes += size - self.counted_bytes
            self.counted_bytes = size

    def drop(self) -> None:
        """Record that this unit was removed from its collection. Snapshots that share it can still read it."""
        if self.account is not None and not self.is_dropped:
            self.account.release(self)
        self.is_dropped = True

    def may_have_stamps(self, *, after: int, last: int) -> bool:
        """Return whether the unit may have a stamp in (after, last]."""
        return not self.digest or (self.newest > after and self.oldest <= last)


NO_UNITS: Final[list[Unit]] = []


class Page(Unit):
    """A run of adjacent sections or blocks."""

    __slots__ = ("bounds", "new_unit", "prefixes", "searches_count", "units")

    def __init__(self, new_unit: Callable[[], Unit]) -> None:
        super().__init__()
        self.new_unit = new_unit
        self.units = NO_UNITS
        self.bounds = NO_PLACES
        """The place at which each unit but the first begins."""
        self.prefixes = b""
        """The cached `prefixes_of(bounds)`. It is empty until the page has been searched several times."""
        self.searches_count = 0

    def index_of(self, place: bytes) -> int:
        """Return the index of the unit that covers `place`. The page must be open."""
        if not len(self.prefixes):
            self.searches_count += 1
            if self.searches_count <= SEARCHES_WITHOUT_PREFIXES:
                return bisect_right(self.bounds, place)
            self.prefixes = prefixes_of(self.bounds)
        return index_of(self.bounds, self.prefixes, place)

    def fill(self, bounds: list[bytes], units: list[Unit]) -> None:
        self.bounds, self.units, self.prefixes = bounds, units, b""
        self.count = self.packed_bytes = 0
        for unit in units:
            self.count += unit.count
            self.packed_bytes += unit.packed_bytes

    def open(self) -> list[Unit]:
        """Return the units, reading the page if necessary. `bounds` is valid too, until another unit is read."""
        self.is_used = True
        if not self.units:
            self.unpack(self.read())
            self.note_opened()
        return self.units

    def view(self) -> tuple[list[bytes], list[Unit]]:
        """Return the bounds and the units without keeping them in memory."""
        return (self.bounds, self.units) if self.units else self._decoded(self.read())

    def _decoded(self, packed: bytes) -> tuple[list[bytes], list[Unit]]:
        bounds, summaries = _decode_page(packed)
        units: list[Unit] = []
        for summary in summaries:
            unit = self.new_unit()
            unit.refer_to(summary, self.account)
            units.append(unit)
        return bounds, units

    def memory_bytes(self) -> int:
        return CONTAINER_BYTES + UNIT_BYTES * len(self.units) if self.units else 0

    def pack(self) -> bytes:
        return _encode((self.bounds, [unit.summary() for unit in self.units])) if self.units else self.read()

    def unpack(self, packed: bytes) -> None:
        self.bounds, self.units = self._decoded(packed)

    def copy(self) -> Page:
        bounds, units = self.view()
        for unit in units:
            unit.is_shared = True
        copied = Page(self.new_unit)
        copied.bounds, copied.units, copied.prefixes = bounds.copy(), units.copy(), self.prefixes
        copied.count, copied.packed_bytes = self.count, self.packed_bytes
        return copied

    def leave(self) -> None:
        self.bounds, self.units, self.prefixes, self.searches_count = NO_PLACES, NO_UNITS, b"", 0

    def summarize(self) -> None:
        if self.digest or not self.units:
            return
        digest, oldest, newest = 0, LAST_STAMP, 0
        for unit in self.units:
            unit.summarize()
            digest += unit.digest
            oldest, newest = min(oldest, unit.oldest), max(newest, unit.newest)
        self.digest, self.oldest, self.newest = digest % DIGESTS, oldest, newest


def rows_in_page(packed: bytes) -> list[int]:
    """Return the row numbers of the units that a packed page lists."""
    return [summary[0] for summary in _decode_page(packed)[1]]
