"""The elements of a list. Each has a *place*: a byte string that is its name and its sort key. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from respkv.datatypes.elements.cells import value_of
from respkv.datatypes.elements.parts import OrderedPart, Part
from respkv.datatypes.elements.sections import as_section
from respkv.pulse import PULSE
from respkv.versions.records import ACTOR_AT, VERSION_BYTES, stamp_at

_MIDDLE: Final = 1 << 63
DIGIT_BYTES: Final = 4
STEP_MAX: Final = 1 << 16


class List(OrderedPart):
    """Elements in the order of their places.

    The place of a pushed element is derived from its version, so concurrent pushes are ordered by time. There is always
    a free place between two others, because places can grow longer.
    """

    __slots__ = ()

    # --- what commands use

    def place(self, index: int) -> bytes:
        """Return the place of the element at `index`, which must exist. Negative indexes count from the end."""
        index %= len(self.cells)
        return self.cells.ranges(index, index + 1)[0][0][0]

    def push(self, values: list[bytes], *, left: bool) -> None:
        """Add elements at one end, one after the other."""
        version, start = self.version, self._next_place(left=left)
        for number, value in enumerate(values):
            place = start
            if len(values) > 1:
                place += ((1 << 32) - 1 - number if left else number).to_bytes(4, "big")
            self.change(place, version + value)

    def push_all(self, values: Iterable[bytes], *, count: int) -> None:
        """Add `count` elements at the right end, like `push`. An empty list takes them as a bulk load."""
        self.put_all(_placed(values, start=self._next_place(left=False), is_numbered=count > 1))

    def _next_place(self, *, left: bool) -> bytes:
        """Return how the places of the elements begin that the current change pushes."""
        version, cells = self.version, self.cells
        stamp = stamp_at(version, 0)
        start = (_MIDDLE - stamp if left else _MIDDLE + stamp).to_bytes(8, "big") + version[ACTOR_AT:]
        if len(cells):
            end = cells.first() if left else cells.last()
            if start >= end if left else start <= end:
                # The clock was set back, so existing places lie beyond this one.
                start = (between(b"", end) if left else between(end, b"")) + version
        return start

    def copy_from(self, other: Part) -> None:
        assert isinstance(other, List)
        self.push_all(other.in_order(), count=len(other.cells))

    def in_order(self) -> Iterator[bytes]:
        """Yield all elements from the left. Unlike `slice`, this leaves no section open."""
        for _, _, unit in self.cells.spans():
            cells = as_section(unit).view()
            for name in sorted(cells):
                yield value_of(cells[name])

    def pop(self, *, left: bool) -> bytes:
        """Remove the first or the last element, and return it."""
        cell = self.change(self.cells.first() if left else self.cells.last(), None)
        return cell[VERSION_BYTES:] if isinstance(cell, bytes) else value_of(cell)

    def pop_many(self, count: int, *, left: bool) -> list[bytes]:
        """Remove up to `count` elements at one end, and return them in the order in which `pop` would."""
        size = len(self.cells)
        start, stop = (0, min(count, size)) if left else (max(size - count, 0), size)
        values = self.slice(start, stop)
        self.remove_range(start, stop)
        return values if left else values[::-1]

    def insert(self, index: int, value: bytes) -> None:
        if 0 < index < len(self.cells):
            self.put(between(self.place(index - 1), self.place(index)) + self.version, value)
        else:
            # Push at the ends. A place beyond the places of future pushes would force these to grow longer and longer.
            self.push([value], left=not index)

    def slice(self, start: int, stop: int) -> list[bytes]:
        """Return the elements from the index `start` up to `stop`, which is not included."""
        values: list[bytes] = []
        for names, cells in self.cells.ranges(start, stop):
            for name in names:
                cell = cells[name]
                values.append(cell[VERSION_BYTES:] if isinstance(cell, bytes) else value_of(cell))
        return values

    def find(
        self,
        value: bytes,
        *,
        left: bool,
        matches_max: int,
        elements_max: int = 0,
        check: Callable[[int, int], None] | None = None,
    ) -> list[tuple[int, bytes]]:
        """Return (index, place) of the elements with this value, searching from one end. 0 means no limit.

        `check` is for a list that does not fit in memory. Before each section, it gets the numbers of searched elements
        and of matches, and may raise an error. Only the sections with a match are then opened and cached.
        """
        last, size = len(self.cells) - 1, VERSION_BYTES + len(value)
        elements_max = elements_max or last + 1
        found: list[tuple[int, bytes]] = []
        number = 0
        for section in self.cells.from_end(left=left):
            if number >= elements_max:
                break
            if check is not None:
                check(number, len(found))
                if not section.may_have_value(value):
                    number += section.count
                    continue
            PULSE.step(section.count)
            names, cells = section.order(), section.open()
            for place in names if left else names[::-1]:
                if number == elements_max:
                    return found
                cell = cells[place]
                if (len(cell) == size and cell.endswith(value)) if isinstance(cell, bytes) else value_of(cell) == value:
                    found.append((number if left else last - number, place))
                    if len(found) == matches_max:
                        return found
                number += 1
        return found


def _placed(values: Iterable[bytes], *, start: bytes, is_numbered: bool) -> Iterator[tuple[bytes, bytes]]:
    for number, value in enumerate(values):
        yield start + number.to_bytes(4, "big") if is_numbered else start, value


def between(before: bytes, after: bytes) -> bytes:
    """Return bytes that sort between two places, whatever is appended to them. An empty place means no limit.

    Many insertions at the same point should not make places long. So this takes a small step from one of the two
    neighbours, and leaves the rest of the gap to later insertions. It alternates between the neighbours from digit to
    digit, because insertions may proceed in either direction.
    """
    found = b""
    has_limit = bool(after)
    while True:
        start = len(found)
        end = start + DIGIT_BYTES
        low = int.from_bytes(before[start:end].ljust(DIGIT_BYTES, b"\0"), "big")
        high = int.from_bytes(after[start:end].ljust(DIGIT_BYTES, b"\0"), "big") if has_limit else 1 << 8 * DIGIT_BYTES
        if high - low > 1:
            step = min((high - low) // 2, STEP_MAX)
            return found + (high - step if start // DIGIT_BYTES % 2 else low + step).to_bytes(DIGIT_BYTES, "big")
        found += low.to_bytes(DIGIT_BYTES, "big")
        # Only a malformed place leaves no gap. The search for one must still terminate.
        has_limit = has_limit and low == high and end < len(after)
