"""The parts of a path, and how they find values.

A path is a list of selectors. Each selector maps the previous selector's matches to new matches. All work is charged to
a `Search`, because `..`, unions and filters can multiply it.
"""

from __future__ import annotations

from typing import Final

from respkv.datatypes.json.regex_automaton import Automaton
from respkv.datatypes.json.texts import Json
from respkv.errors import RefusalError
from respkv.pulse import PULSE

type Location = tuple[str | int, ...]
"""The names and indexes from the root to a value. Indexes are not negative."""
type Match = tuple[Location, Json]

STEPS_MAX: Final = 1_000_000
"""The limit on the work of one search. A step is about one value that is visited or compared."""
_NOTHING: Final = object()
"""The value of a filter's operand whose path has no match, or several."""


class Search:
    """The remaining work budget of one command, and the root of the document that it searches."""

    def __init__(self) -> None:
        self.root: Json = None
        self._steps_left = STEPS_MAX
        self._automata: dict[str, Automaton] | None = None

    @property
    def steps_spent(self) -> int:
        return STEPS_MAX - self._steps_left

    def charge(self, steps: int) -> None:
        PULSE.step(steps)
        self._steps_left -= steps
        if self._steps_left < 0:
            raise RefusalError(f"the path needs more than {STEPS_MAX} steps in this document")

    def charge_members(self, location: Location, count: int) -> None:
        """Charge for some members of a container. Deep ones cost more, because each gets a copy of the location."""
        self.charge(count * (1 + len(location) // 16))

    def has_match(self, pattern: str, text: str) -> bool:
        """Return whether a regular expression matches anywhere in a text."""
        if self._automata is None:
            self._automata = {}
        if pattern not in self._automata:
            self._automata[pattern] = Automaton(pattern, self.charge)
        return self._automata[pattern].is_found_in(text, self.charge)

    def run(self, selectors: list[Selector], start: Json) -> list[Match]:
        matches: list[Match] = [((), start)]
        for selector in selectors:
            self.charge(1)
            found: list[Match] = []
            for location, value in matches:
                selector.select(location, value, found, self)
            if not found:
                return found
            matches = found
        return matches


class Selector:
    """One part of a path."""

    def select(self, location: Location, value: Json, found: list[Match], search: Search) -> None:
        """Append this selector's matches in `value` to `found`."""
        raise NotImplementedError


class Name(Selector):
    """`.name` or `["name"]`."""

    def __init__(self, name: str) -> None:
        self.name = name

    def select(self, location: Location, value: Json, found: list[Match], search: Search) -> None:
        if isinstance(value, dict) and self.name in value:
            search.charge_members(location, 1)
            found.append(((*location, self.name), value[self.name]))


class Index(Selector):
    """`[1]`, or `[-1]` for the last element."""

    def __init__(self, index: int) -> None:
        self.index = index

    def select(self, location: Location, value: Json, found: list[Match], search: Search) -> None:
        if isinstance(value, list) and -len(value) <= self.index < len(value):
            search.charge_members(location, 1)
            found.append(((*location, self.index % len(value)), value[self.index]))


class Slice(Selector):
    """`[start:end:step]`. The step is positive."""

    def __init__(self, start: int | None, end: int | None, step: int) -> None:
        self._slice = slice(start, end, step)

    def select(self, location: Location, value: Json, found: list[Match], search: Search) -> None:
        if isinstance(value, list):
            indexes = range(len(value))[self._slice]
            search.charge_members(location, len(indexes))
            found.extend([((*location, index), value[index]) for index in indexes])


class Wildcard(Selector):
    """`.*` or `[*]`."""

    def select(self, location: Location, value: Json, found: list[Match], search: Search) -> None:
        found.extend(_members(location, value, search))


class Union(Selector):
    """`[0, 2]` or `["a", "b"]`."""

    def __init__(self, selectors: list[Selector]) -> None:
        self._selectors = selectors

    def select(self, location: Location, value: Json, found: list[Match], search: Search) -> None:
        search.charge(len(self._selectors))
        for selector in self._selectors:
            selector.select(location, value, found, search)


class Descent(Selector):
    """`..`: another selector, applied to a value and to all values below it."""

    def __init__(self, selector: Selector) -> None:
        self._selector = selector

    def select(self, location: Location, value: Json, found: list[Match], search: Search) -> None:
        pending: list[Match] = [(location, value)]
        while pending:
            place, inner = pending.pop()
            self._selector.select(place, inner, found, search)
            members = _members(place, inner, search)
            pending.extend([member for member in reversed(members) if isinstance(member[1], (dict, list))])


class Filter(Selector):
    """`[?(condition)]`: the members of an object or array for which the condition holds.

    As in Redis, a filter on a scalar tests the scalar itself. So a write to `$.stock[?(@ > 0)]` is conditional.
    """

    def __init__(self, condition: Condition) -> None:
        self._condition = condition

    def select(self, location: Location, value: Json, found: list[Match], search: Search) -> None:
        members = _members(location, value, search) if isinstance(value, (dict, list)) else [(location, value)]
        found.extend([member for member in members if self._condition.holds(member[1], search)])


def _members(location: Location, value: Json, search: Search) -> list[Match]:
    if isinstance(value, dict):
        search.charge_members(location, len(value))
        return [((*location, name), member) for name, member in value.items()]
    if isinstance(value, list):
        search.charge_members(location, len(value))
        return [((*location, index), member) for index, member in enumerate(value)]
    return []


# ---------------------------------------------------------------- the conditions of filters


class Operand:
    """One side of a comparison."""

    def value_for(self, current: Json, search: Search) -> Json:
        raise NotImplementedError


class Constant(Operand):
    """A number, a string, `true`, `false` or `null`."""

    def __init__(self, value: Json) -> None:
        self._value = value

    def value_for(self, current: Json, search: Search) -> Json:
        return self._value


class Query(Operand):
    """A path that begins with `@` or `$`."""

    def __init__(self, selectors: list[Selector], *, is_from_root: bool) -> None:
        self._selectors = selectors
        self._is_from_root = is_from_root

    def matches_for(self, current: Json, search: Search) -> list[Match]:
        return search.run(self._selectors, search.root if self._is_from_root else current)

    def value_for(self, current: Json, search: Search) -> Json:
        matches = self.matches_for(current, search)
        return matches[0][1] if len(matches) == 1 else _NOTHING


class Condition:
    """The condition of a filter."""

    def holds(self, current: Json, search: Search) -> bool:
        raise NotImplementedError


class Exists(Condition):
    """A path without a comparison."""

    def __init__(self, query: Query) -> None:
        self._query = query

    def holds(self, current: Json, search: Search) -> bool:
        search.charge(1)
        return bool(self._query.matches_for(current, search))


class Junction(Condition):
    """Conditions that are joined by `&&`, or by `||`."""

    def __init__(self, conditions: list[Condition], *, needs_all: bool) -> None:
        self._conditions = conditions
        self._needs_all = needs_all

    def holds(self, current: Json, search: Search) -> bool:
        for condition in self._conditions:
            if condition.holds(current, search) != self._needs_all:
                return not self._needs_all
        return self._needs_all


class Comparison(Condition):
    """`==`, `!=`, `<`, `<=`, `>` or `>=`. Values of different types are unequal, and have no order."""

    def __init__(self, *, left: Operand, operator: str, right: Operand) -> None:
        self._left, self._right = (right, left) if operator[0] == ">" else (left, right)
        self._operator = operator.replace(">", "<")

    def holds(self, current: Json, search: Search) -> bool:
        left, right = self._left.value_for(current, search), self._right.value_for(current, search)
        if self._operator in {"==", "!="}:
            return are_equal(left, right, search) == (self._operator == "==")
        search.charge(_steps_to_compare(left))
        if not _are_of_one_type(left, right) or isinstance(left, (dict, list)):
            return False
        if left is None:
            return self._operator == "<="
        return bool(left < right if self._operator == "<" else left <= right)


class RegexMatch(Condition):
    """`=~`. It is false unless both sides are strings."""

    def __init__(self, *, text: Operand, pattern: Operand) -> None:
        self._text = text
        self._pattern = pattern

    def holds(self, current: Json, search: Search) -> bool:
        text, pattern = self._text.value_for(current, search), self._pattern.value_for(current, search)
        search.charge(1)
        return isinstance(text, str) and isinstance(pattern, str) and search.has_match(pattern, text)


def are_equal(left: Json, right: Json, search: Search) -> bool:
    """Compare two JSON values. Unlike Python's `==`, this distinguishes `true` from 1."""
    search.charge(_steps_to_compare(left))
    if not _are_of_one_type(left, right):
        return False
    if isinstance(left, dict):
        return len(left) == len(right) and all(
            are_equal(member, right.get(name, _NOTHING), search) for name, member in left.items()
        )
    if isinstance(left, list):
        return len(left) == len(right) and all(
            are_equal(member, right[index], search) for index, member in enumerate(left)
        )
    return bool(left == right)


def _steps_to_compare(value: Json) -> int:
    return 1 + len(value) // 1024 if isinstance(value, str) else 1


def is_number(value: Json) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool)


def _are_of_one_type(left: Json, right: Json) -> bool:
    return is_number(right) if is_number(left) else type(left) is type(right) and left is not _NOTHING
