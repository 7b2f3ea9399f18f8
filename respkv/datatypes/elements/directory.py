"""A two-level index that finds a section or a block (a *unit*) by place or by rank. Pure.

A *place* is the sort key of an element (see `sections`), and its *rank* is its index in that order. A small directory
has a single unit. A *divided* one lists pages, and the pages list the units (see `units`). Only the list of pages has
to be in memory: about a thousandth of the data.

Rule 1: A change begins with `own`, which copies the unit and its page if they are shared (copy-on-write). `grow`,
`divide` and `delete` then apply to this *owned* unit. `own` keeps the digest of a section in a page, so code that
changes the section's cells must update or clear the digest.
Rule 2: The single unit of an undivided directory is always in memory, and has no row of its own on disk.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from typing import Final

from respkv.datatypes.elements.units import NO_PLACES, UNIT_BYTES, Account, Page, Summary, Unit, index_of, prefixes_of
from respkv.pulse import PULSE

UNITS_MAX = 64
"""With more units a page is split. It is not `Final`, because the simulator changes it in compiled files, too."""
_NO_PAGES: Final[list[Page]] = []

Span = tuple[bytes, bytes, Unit]
"""(start place, start place of the next unit, unit). The second item is empty for the last unit."""


def _without_prefix(prefixes: bytes, at: int) -> bytes:
    return prefixes[: 8 * at] + prefixes[8 * at + 8 :]


def _page_starts(bounds: list[bytes]) -> list[bytes]:
    """Return those bounds between units at which a page begins, so that the pages are about half full."""
    step = UNITS_MAX // 2 + 1
    return bounds[step - 1 :: step]


def follow_split(page_starts: list[bytes], *, bounds: list[bytes], place: bytes, is_first: bool) -> None:
    """Split the page of `place` if `Directory.divide` would, after a unit there was split. For `Directory.fill_pages`.

    `bounds` includes the new ones. `is_first` says that there was only one unit before.
    """
    number = bisect_right(page_starts, place)
    first = bisect_right(bounds, page_starts[number - 1]) if number else 0
    last = bisect_left(bounds, page_starts[number]) if number < len(page_starts) else len(bounds)
    if is_first or last - first >= UNITS_MAX:
        page_starts[number:number] = _page_starts(bounds[first:last])


class Directory:
    """Units in the order of their places."""

    __slots__ = ("_account", "_at", "_bounds", "_page_at", "_pages", "_prefixes", "count", "only", "size_bytes")

    def __init__(self, only: Unit) -> None:
        self.only: Unit | None = only
        """The single unit, or None if the directory is divided."""
        self.count = only.count
        self.size_bytes = only.packed_bytes
        """The sum of the units' `packed_bytes`."""
        self._pages = _NO_PAGES
        self._bounds = NO_PLACES
        """The place at which each page but the first begins."""
        self._prefixes = b""
        self._account: Account | None = None
        self._page_at = self._at = 0
        """The page index and the unit index of the unit that `own` or `unit_at` returned last."""

    def unit_class(self) -> Callable[[], Unit]:
        raise NotImplementedError

    @property
    def is_divided(self) -> bool:
        return self.only is None

    # --- reading

    def unit_at(self, place: bytes) -> Unit:
        PULSE.step()
        if self.only is not None:
            return self.only
        self._page_at = index_of(self._bounds, self._prefixes, place)
        page = self._pages[self._page_at]
        units = page.open()
        self._at = page.index_of(place)
        return units[self._at]

    def span_at(self, place: bytes, *, is_before: bool = False) -> Span:
        """Return the span of the unit that covers `place`.

        With `is_before`, return the last unit that begins before `place`. An empty `place` then means the last unit.
        """
        if self.only is not None:
            return b"", b"", self.only
        outer = self._bounds
        number = (
            (bisect_left(outer, place) if place else len(outer))
            if is_before
            else index_of(outer, self._prefixes, place)
        )
        page = self._pages[number]
        units, inner = page.open(), page.bounds
        at = (bisect_left(inner, place) if place else len(inner)) if is_before else page.index_of(place)
        low = inner[at - 1] if at else outer[number - 1] if number else b""
        high = inner[at] if at < len(inner) else outer[number] if number < len(outer) else b""
        PULSE.step(units[at].count)
        return low, high, units[at]

    def edge(self, *, is_last: bool) -> Unit:
        """Return the first or the last unit."""
        if self.only is not None:
            return self.only
        return self._pages[-1].open()[-1] if is_last else self._pages[0].open()[0]

    def spans(self, start: bytes = b"") -> Iterator[Span]:
        """Yield the spans in order, starting with the one that covers `start`. The directory may change in between."""
        while True:
            span = self.span_at(start)
            yield span
            start = span[1]
            if not start:
                return

    def units_with_stamps(self, *, after: int, last: int) -> Iterator[Unit]:
        """Yield the units that may have stamps in (after, last]. Pages without such stamps are not read."""
        if self.only is not None:
            yield self.only
        for page in self._pages:
            if page.may_have_stamps(after=after, last=last):
                for unit in page.view()[1]:
                    if unit.may_have_stamps(after=after, last=last):
                        yield unit

    def count_before(self, place: bytes) -> int:
        """Return the number of elements in all units before the unit that covers `place`."""
        if self.only is not None:
            return 0
        pages, number, count = self._pages, index_of(self._bounds, self._prefixes, place), 0
        if number <= len(pages) // 2:
            for index in range(number):
                count += pages[index].count
        else:
            count = self.count
            for index in range(number, len(pages)):
                count -= pages[index].count
        units = pages[number].open()
        for index in range(pages[number].index_of(place)):
            count += units[index].count
        return count

    def units_in_ranks(self, start: int, stop: int) -> list[tuple[int, Unit]]:
        """Return the units that hold the ranks [start, stop), each with the rank of its first element."""
        if self.only is not None:
            return [(0, self.only)] if start < min(stop, self.count) else []
        PULSE.announce(max(min(stop, self.count) - start, 0))
        pages, number, before = self._pages, 0, 0
        if start > self.count // 2:
            number, before = len(pages), self.count
            while before > start:
                number -= 1
                before -= pages[number].count
        found: list[tuple[int, Unit]] = []
        while before < stop and number < len(pages):
            page = pages[number]
            number += 1
            if before + page.count <= start:
                before += page.count
                continue
            for unit in page.open():
                if before >= stop:
                    break
                if before + unit.count > start:
                    found.append((before, unit))
                before += unit.count
        return found

    def bytes_in_ranks(self, start: int, stop: int) -> int:
        """Return the approximate size of the elements with the ranks [start, stop). Reads at most two pages."""
        return max(self._bytes_before(stop) - self._bytes_before(start), 0)

    def _bytes_before(self, rank: int) -> int:
        if rank >= self.count:
            return self.size_bytes
        if self.only is not None:
            return self.size_bytes * rank // self.count
        size = 0
        for page in self._pages:
            if rank < page.count:
                for unit in page.open():
                    if rank < unit.count:
                        return size + unit.packed_bytes * rank // unit.count
                    size, rank = size + unit.packed_bytes, rank - unit.count
            size, rank = size + page.packed_bytes, rank - page.count
        return size

    # --- changing

    def own(self, place: bytes) -> Unit:
        """Return the unit that covers `place`, for writing. A shared unit is copied first."""
        if self.only is not None:
            return self._own_only(self.only)
        self._page_at = index_of(self._bounds, self._prefixes, place)
        page = self._own_page()
        self._at = page.index_of(place)
        return self._own_unit(page)

    def own_found(self) -> Unit:
        """Like `own`, for the unit that `unit_at` has just returned."""
        return self._own_unit(self._own_page()) if self.only is None else self._own_only(self.only)

    def own_edge(self, *, is_last: bool) -> Unit:
        """Like `own`, for the first or the last unit."""
        if self.only is not None:
            return self._own_only(self.only)
        self._page_at = len(self._bounds) if is_last else 0
        page = self._own_page()
        self._at = len(page.bounds) if is_last else 0
        return self._own_unit(page)

    def _own_only(self, unit: Unit) -> Unit:
        if unit.is_shared:
            unit = self.only = unit.copy()
        unit.row = unit.digest = 0
        return unit

    def _own_page(self) -> Page:
        page = self._pages[self._page_at]
        if page.is_shared:
            old, page = page, page.copy()
            self._pages[self._page_at] = page
            self._replace(old, copied=page)
        page.digest = 0
        return page

    def _own_unit(self, page: Page) -> Unit:
        unit = page.units[self._at]
        if unit.is_shared:
            old, unit = unit, unit.copy()
            page.units[self._at] = unit
            self._replace(old, copied=unit)
        unit.row = 0
        return unit

    def _replace(self, old: Unit, *, copied: Unit) -> None:
        old.drop()
        self._adopt(copied)
        if old.account is not None:
            old.account.note_copy(copied.counted_bytes)
        if old.is_stored and self._account is not None:
            self._account.cache = old.account

    def _adopt(self, unit: Unit) -> None:
        if unit.account is None:
            unit.account = self._account
        unit.recount()

    def owns_first(self) -> bool:
        return self.only is not None or not (self._page_at or self._at)

    def owns_last(self) -> bool:
        if self.only is not None:
            return True
        return self._page_at == len(self._bounds) and self._at == len(self._pages[self._page_at].bounds)

    def grow(self, unit: Unit, count: int, size: int) -> None:
        """Record that the owned unit has gained `count` elements and `size` bytes. Both may be negative."""
        PULSE.step()
        unit.count += count
        unit.packed_bytes += size
        self.count += count
        self.size_bytes += size
        if self.only is None:
            page = self._pages[self._page_at]
            page.count += count
            page.packed_bytes += size
            unit.recount()

    def divide(self, bounds: list[bytes], units: list[Unit]) -> None:
        """Replace the owned unit with `units`, which may include it. `bounds` has the starts of all but the first."""
        if self.only is not None:
            self.fill_with(bounds, units)
            return
        page, at = self._pages[self._page_at], self._at
        if page.units[at] not in units:
            page.units[at].drop()
        page.units[at : at + 1] = units
        page.bounds[at:at] = bounds
        for unit in units:
            self._adopt(unit)
        self.count -= page.count
        self.size_bytes -= page.packed_bytes
        prefixes = page.prefixes
        page.fill(page.bounds, page.units)
        if prefixes:
            page.prefixes = prefixes[: 8 * at] + prefixes_of(bounds) + prefixes[8 * at :]
        self.count += page.count
        self.size_bytes += page.packed_bytes
        page.recount()
        if len(page.units) > UNITS_MAX:
            outer = _page_starts(page.bounds)
            pages = self._paged(page.bounds, page.units, page_starts=outer)
            page.drop()
            self._pages[self._page_at : self._page_at + 1] = pages
            self._bounds[self._page_at : self._page_at] = outer
            at = 8 * self._page_at
            self._prefixes = self._prefixes[:at] + prefixes_of(outer) + self._prefixes[at:]

    def _paged(self, bounds: list[bytes], units: list[Unit], *, page_starts: list[bytes]) -> list[Page]:
        """Group units into pages. `page_starts` has the bounds at which each page but the first begins."""
        pages: list[Page] = []
        first = 0
        for last in [*[bisect_left(bounds, start) for start in page_starts], len(bounds)]:
            page = Page(self.unit_class())
            page.fill(bounds[first:last], units[first : last + 1])
            self._adopt(page)
            pages.append(page)
            first = last + 1
        return pages

    def delete(self) -> None:
        """Remove the owned unit of a divided directory, with all its elements."""
        page, at = self._pages[self._page_at], self._at
        unit = page.units.pop(at)
        self.grow(unit, -unit.count, -unit.packed_bytes)
        unit.drop()
        if page.units:
            at = max(at - 1, 0)
            del page.bounds[at]
            page.prefixes = _without_prefix(page.prefixes, at)
            page.recount()
        else:
            del self._pages[self._page_at]
            at = max(self._page_at - 1, 0)
            del self._bounds[at]
            self._prefixes = _without_prefix(self._prefixes, at)
            page.drop()
        if len(self._pages) == 1 and len(self._pages[0].open()) == 1:
            # A single unit has no row (rule 2), so keep a copy. The next freeze (write to disk) deletes the old row.
            self.fill_with([], [self._pages[0].open()[0].copy()])

    def fill_with(self, bounds: list[bytes], units: list[Unit]) -> None:
        """Replace all units with `units`, which must be in memory and not yet on disk."""
        self.fill_pages(bounds, units, page_starts=_page_starts(bounds))

    def fill_pages(self, bounds: list[bytes], units: list[Unit], *, page_starts: list[bytes]) -> None:
        """Like `fill_with`, given the bounds at which each page but the first begins."""
        self.free(len(self._pages))
        self.count = sum([unit.count for unit in units])
        self.size_bytes = sum([unit.packed_bytes for unit in units])
        if len(units) == 1:
            self.only, self._account, self._bounds, self._pages = units[0], None, NO_PLACES, _NO_PAGES
            return
        self.only, self._account = None, Account()
        for unit in units:
            self._adopt(unit)
        self._bounds, self._pages = page_starts, self._paged(bounds, units, page_starts=page_starts)
        self._prefixes = prefixes_of(self._bounds)

    def refer_to(self, bounds: list[bytes], summaries: list[Summary], stored: Account) -> None:
        """Point an empty directory at pages on disk, without reading them."""
        self.only, self._account, self._bounds, self._pages = None, Account(), bounds, []
        self._prefixes, new_unit = prefixes_of(bounds), self.unit_class()
        for summary in summaries:
            page = Page(new_unit)
            page.refer_to(summary, stored)
            self._pages.append(page)
            self.count += page.count
            self.size_bytes += page.packed_bytes

    # --- all units

    def share(self) -> SharedDirectory:
        """Return a copy-on-write snapshot that later changes do not affect. This visits only the pages."""
        pages = self._pages.copy()
        if self.only is not None:
            self.only.is_shared = True
            pages.append(Page(self.unit_class()))
            pages[0].fill([], [self.only])
        for page in pages:
            page.is_shared = True
        return SharedDirectory(self._bounds.copy(), pages)

    def units_in_memory(self) -> Iterator[Unit]:
        """Yield the units of the pages that are in memory. The directory may change between two of them."""
        if self.only is not None:
            yield self.only
        for page in self._pages.copy():
            yield from page.units.copy()

    def list_bytes(self) -> int:
        """Return the memory used by the list of pages, which stays in memory as long as the key does."""
        return UNIT_BYTES * len(self._pages)

    def unstored_bytes(self) -> int:
        """Return the memory used by pages and units that are not on disk yet, and so cannot be evicted."""
        return 0 if self._account is None else self._account.used_bytes

    def memory_bytes(self) -> int:
        """Return the memory used by this directory. Units that are on disk are left out: their account counts them."""
        return self.list_bytes() + self.unstored_bytes() if self.only is None else self.only.memory_bytes()

    def last_page_bytes(self) -> int:
        """Return the memory used by the last page and its units, which `free` releases next."""
        if not self._pages:
            return 0
        page = self._pages[-1]
        return page.memory_bytes() + sum([unit.memory_bytes() for unit in page.units])

    def free(self, pages_max: int) -> bool:
        """Free up to `pages_max` pages of a directory that is no longer needed. Returns whether pages remain."""
        for _ in range(min(pages_max, len(self._pages))):
            PULSE.step(UNITS_MAX)
            page = self._pages.pop()
            for unit in page.units:
                unit.drop()
            page.drop()
        return len(self._pages) > 0


class SharedDirectory:
    """A snapshot of a directory. Units that it reads from disk are not kept in memory."""

    __slots__ = ("_view", "_viewed", "bounds", "pages")

    def __init__(self, bounds: list[bytes], pages: list[Page]) -> None:
        self.bounds = bounds
        self.pages = pages
        self._viewed: Page | None = None
        self._view: tuple[list[bytes], list[Unit]] = ([], [])

    def pages_in(self, start: bytes, end: bytes) -> list[Span]:
        """Return the pages that overlap a range of places. An empty `end` means no upper limit."""
        first = bisect_right(self.bounds, start)
        last = bisect_left(self.bounds, end) if end else len(self.bounds)
        return [
            (self.bounds[at - 1] if at else b"", self.bounds[at] if at < len(self.bounds) else b"", self.pages[at])
            for at in range(first, last + 1)
        ]

    def units_of(self, span: Span, start: bytes, end: bytes) -> list[Span]:
        """Return those units of a page that overlap a range of places."""
        low, high, page = span
        assert isinstance(page, Page)
        if page is not self._viewed:
            self._viewed, self._view = page, page.view()
        bounds, units = self._view
        last = bisect_left(bounds, end) if end else len(bounds)
        return [
            (bounds[at - 1] if at else low, bounds[at] if at < len(bounds) else high, units[at])
            for at in range(bisect_right(bounds, start), last + 1)
        ]

    def units_in(self, start: bytes, end: bytes) -> Iterator[Span]:
        """Yield the sections or blocks that overlap a range of places."""
        for span in self.pages_in(start, end):
            yield from self.units_of(span, start, end)
