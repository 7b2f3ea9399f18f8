"""Collects the rows of an aggregation in groups or in a list. Exceeding the limit of either is an error."""

from __future__ import annotations

import math
import re
from itertools import product
from typing import Any, Final

import msgspec

from respkv.errors import ClientError, RefusalError
from respkv.search.definitions import lowered
from respkv.search.effort import Effort, Sliced, consumed, sort_in_slices
from respkv.search.expressions import Row
from respkv.search.functions import PARTS_MAX, Value, order_of, size_of
from respkv.search.results import HITS_MAX
from respkv.search.steps import Arrange, Group

GROUPS_MAX: Final = 100_000
COLLECTED_MAX: Final = 50_000
"""The limit on the values that TOLIST, COUNT_DISTINCT and QUANTILE hold, in all groups together."""
BYTES_MAX: Final = 16 << 20
"""The limit on the size of the rows in a `Listing`."""
GROUP_BYTES_MAX: Final = 64 << 20
TIE: Final = b"\xff tie"
"""A hidden property that breaks ties between rows. Its value is the same on every node."""

_EXPORTED_AT_ONCE: Final = 2048
_NAN: Final = math.nan
"""The one NaN object used in group keys. NaN is unequal to itself, but a dictionary finds it by identity."""


def _folded(value: Value) -> Value:
    return lowered(value) if isinstance(value, bytes) else value


class Groups:
    """The states of the reducers, for each combination of values."""

    def __init__(self, step: Group) -> None:
        self._step = step
        self._states: dict[tuple[Value, ...], list[Any]] = {}
        self._collected = self._bytes = 0

    def add(self, row: Row) -> int:
        """Add a row, and return the estimated cost in nanoseconds. A list counts in the group of each element."""
        for name in self._step.folded:
            row[name] = _folded(row.get(name))
        values = tuple(map(row.get, self._step.names))
        keys: Any = (values,)
        if list in map(type, values):
            choices = [(value or [None]) if isinstance(value, list) else [value] for value in values]
            if math.prod(map(len, choices)) * (1 + len(self._step.reducers)) > 4 * PARTS_MAX:
                raise RefusalError("one row belongs to too many groups")
            keys = product(*choices)
        return sum([self._join(key, [reducer.start(row) for reducer in self._step.reducers]) for key in keys])

    def add_exported(self, parts: list[bytes], effort: Effort) -> Sliced[None]:
        count = len(self._step.names)
        folded = [place for place, name in enumerate(self._step.names) if name in self._step.folded]
        for part in parts:
            for group in msgspec.msgpack.decode(part):
                # A node of release 0.6.0 sends these values without converting them to lower case.
                for place in folded:
                    group[place] = _folded(group[place])
                if effort.spend(1000 + self._join(tuple(group[:count]), group[count:])):
                    yield

    def _join(self, key: tuple[Value, ...], more: list[Any]) -> int:
        states, cost = self._states.get(key), 1500
        if states is None:
            key = tuple([_NAN if isinstance(value, float) and math.isnan(value) else value for value in key])
            states = self._states.get(key)
        if states is None:
            if len(self._states) == GROUPS_MAX:
                raise RefusalError(f"GROUPBY is limited to {GROUPS_MAX} groups")
            states = self._states[key] = [None] * len(more)
            self._count(size_of(list(key)) + 60 * len(more))
            cost += 4000
        for place, reducer in enumerate(self._step.reducers):
            state, new = states[place], more[place]
            cost += 700
            if new is None:
                continue
            if reducer.collects:
                fresh = [each for each in new if each not in state] if isinstance(state, dict) else list(new)
                self._count(size_of(fresh) if fresh else 0, collected=len(fresh))
                cost += 1000 + 300 * len(new)
            joined = states[place] = new if state is None else reducer.join(state, new)
            if joined is new and len(reducer.reads) == 2:
                self._count(size_of(new) - (size_of(state) if state else 0))
        return cost

    def _count(self, size: int, *, collected: int = 0) -> None:
        self._bytes += size
        self._collected += collected
        if self._bytes > GROUP_BYTES_MAX:
            raise RefusalError(f"the groups of an aggregation are limited to {GROUP_BYTES_MAX} bytes")
        if self._collected > COLLECTED_MAX:
            raise RefusalError(f"TOLIST, COUNT_DISTINCT and QUANTILE are limited to {COLLECTED_MAX} values together")

    def export(self, effort: Effort) -> Sliced[list[bytes]]:
        """Remove all groups, and return them encoded for `Partial.groups`."""
        parts, states = [], self._states
        count = max(1, _EXPORTED_AT_ONCE // (1 + len(self._step.reducers)))
        while states:
            some = [states.popitem() for _ in range(min(count, len(states)))]
            parts.append(msgspec.msgpack.encode([[*key, *own] for key, own in some]))
            if effort.spend(1000 * len(some) + 20 * len(parts[-1])):
                yield
        return parts

    def finish(self, effort: Effort) -> Sliced[list[Row]]:
        """Return a row for each group, in the order of their values."""
        step, rows = self._step, []
        keys = yield from sort_in_slices(
            list(self._states), lambda key: tuple(map(order_of, key)), effort, key_ns=1000 * len(step.names)
        )
        for place, key in enumerate(consumed(keys)):
            row: Row = dict(zip(step.names, key, strict=True))
            if effort.spend(2500):
                yield
            for reducer, state in zip(step.reducers, self._states.pop(key), strict=True):
                row[reducer.name] = reducer.empty if state is None else reducer.result(state)
                if effort.spend(500 * len(state) if reducer.collects and state else 500):
                    yield
            row[TIE] = float(place)
            rows.append(row)
        return rows


class _Descending:
    """Reverses the order of a key."""

    __slots__ = ("key",)

    def __init__(self, key: Any) -> None:
        self.key = key

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Descending) and bool(self.key == other.key)

    def __hash__(self) -> int:
        return hash(self.key)

    def __lt__(self, other: _Descending) -> bool:
        return bool(other.key < self.key)


class Listing:
    """Rows in order. With SORTBY or LIMIT, it keeps only those that can be on the page."""

    def __init__(self, step: Arrange | None, *, is_grouped: bool = False) -> None:
        """`is_grouped` means that the rows come from a GROUPBY, which has limited their number."""
        self._rows_max = GROUPS_MAX if is_grouped else HITS_MAX
        self._keys = step.keys if step else []
        self._folded = step.folded if step else frozenset()
        self._after = self._order_of(step.after) if step and step.after else None
        self._reach = self._rows_max + 1
        if step and step.limit is not None:
            self._reach = min(self._reach, step.offset + step.limit if step.limit else 0)
        self._entries: list[tuple[list[Any], Row]] = []
        self._worst: list[Any] | None = None
        self._bytes = 0
        self.total = 0

    @property
    def needs_cut(self) -> bool:
        return len(self._entries) > 2 * self._reach + 256 or self._bytes > 2 * BYTES_MAX

    def add(self, row: Row) -> int:
        """Add a row, and return the estimated cost in nanoseconds."""
        order = self._order_of(row)
        if self._after is not None and not self._after < order:
            return 1000 + 1000 * len(self._keys)
        self.total += 1
        if self._reach > self._rows_max and self.total > self._rows_max:
            raise too_many_rows()
        if self._reach and (self._worst is None or order < self._worst):
            self._entries.append((order, row))
            self._bytes += size_of(list(row.values()))
            return 2000 + 1000 * len(self._keys) + 300 * len(row)
        return 1000 + 1000 * len(self._keys)

    def _order_of(self, row: Row) -> list[Any]:
        order: list[Any] = []
        for name, is_descending in self._keys:
            kind, value = order_of(_folded(row.get(name)) if name in self._folded else row.get(name))
            order += kind, value if not is_descending else -value if kind == 0 else _Descending(value)
        order.append(row[TIE])
        return order

    def cut(self, effort: Effort) -> Sliced[list[Row]]:
        """Sort the rows, drop those beyond the end of the page, and return the others."""
        entries = yield from sort_in_slices(
            self._entries, lambda entry: entry[0], effort, key_ns=3000 * len(self._keys)
        )
        for _, row in entries[self._reach :]:
            self._bytes -= size_of(list(row.values()))
            if effort.spend(1000 + 300 * len(row)):
                yield
        if self._bytes > BYTES_MAX:
            raise RefusalError(f"the rows of an aggregation are limited to {BYTES_MAX} bytes")
        self._entries = entries[: self._reach]
        if self._entries and len(self._entries) == self._reach:
            self._worst = self._entries[-1][0]
        return [row for _, row in self._entries]


def too_many_rows() -> RefusalError:
    return RefusalError(
        f"an aggregation is limited to {HITS_MAX} rows, including those that LIMIT skips, if it sorts by a score or a "
        "distance, or if a SORTBY or LIMIT is followed by another one or by GROUPBY. Narrow the query, or sort once by "
        "fields"
    )


def is_about_rows(error: ClientError) -> bool:
    """Return whether an error, which may come from another node, says that a `Listing` is full."""
    return re.match(r"an aggregation is limited to \d+ rows|the rows of an aggregation are", str(error)) is not None
