"""The lines of the table of `--size`. Each compares a figure with the same figure at a tenth of the keys.

A figure may double if its job stays the same, such as reading one key. It may grow twenty times if its job grows with
the keys, such as counting them. Short times are mostly noise, so they are rounded up for this comparison.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from tools.benchmarks.rows import Figure, Figures
from tools.benchmarks.size.keys import described
from tools.benchmarks.size.processes import Server, allowed_mb

HEADS = ("figure", "keys or elements", "respkv", "Kvrocks", "growth from a tenth of them")
STEP = 10
TOLERANCE = 2
"""A figure may grow this many times as much as its job. Deeper tables cost a little more, and machines are noisy."""


class Quantity(NamedTuple):
    """Something that is measured at several sizes."""

    title: str
    unit: str
    floor: float = 0.1
    """Smaller values are noise, and count as this when they are compared."""
    is_linear: bool = False
    """Whether its job grows with the number of keys. Otherwise the job is the same at every size."""

    def shown(self, value: float) -> str:
        return f"{value:,.{0 if value >= 100 else 1 if value >= 1 else 2}f} {self.unit}".strip()


PEAK = Quantity("peak of resident memory", "MB")


class Growth:
    """Remembers the figures of respkv, to compare them with those of the next size."""

    def __init__(self, *, prefix: str = "") -> None:
        self._prefix = prefix
        self.values: dict[tuple[Quantity, int], float] = {}

    def line(self, title: str, keys: int, *cells: str) -> Figure:
        """Return a line with these cells for respkv, Kvrocks and the growth, or with the first of them."""
        return Figure(self._prefix + title, (f"{keys:,}", *cells, *[""] * (len(HEADS) - 2 - len(cells))))

    def figure(self, quantity: Quantity, keys: int, values: Sequence[float], *, bound: float | None = None) -> Figure:
        """`values` has that of respkv, and perhaps that of Kvrocks."""
        own = self.values[quantity, keys] = values[0]
        goals = {} if bound is None else {f"at most {quantity.shown(bound)}": own <= bound}
        growth = ""
        if (earlier := self.values.get((quantity, keys // STEP))) is not None:
            ratio = max(own, quantity.floor) / max(earlier, quantity.floor)
            ratio_max = TOLERANCE * (STEP if quantity.is_linear else 1)
            growth = f"{ratio:.2f} times: {'no faster' if ratio <= ratio_max else 'FASTER'} than its job"
            goals[f"growth at most {ratio_max} times"] = ratio <= ratio_max
        peer = quantity.shown(values[1]) if values[1:] else ""
        line = self.line(quantity.title, keys, quantity.shown(own), peer, growth)
        return line._replace(goal=", ".join(goals), is_met=all(goals.values()) if goals else None)

    def promises(self, keys: int, servers: Sequence[Server], *, rows_count: int | None = None) -> Figures:
        """Judge what must hold in every row: the formula for memory, and that no reply was an error or wrong.

        `rows_count` is the number of rows in the tables, if that is not `keys`.
        """
        bound = allowed_mb(servers[0].node, keys=keys if rows_count is None else rows_count)
        yield self.figure(PEAK, keys, [each.peak_mb() for each in servers], bound=bound)
        problems = [each.keys.take_problems() for each in servers]
        line = self.line("errors and wrong answers", keys, *map(described, problems))
        yield line._replace(goal="none", is_met=not problems[0])
