"""Regroup the C that mypyc generates into one hot translation unit, and several warm and cold ones.

mypyc writes one file for each module. The hot functions of all modules move into one unit, in which the compiler can
inline them into each other. The warm ones, which get less optimization, and the rest are each joined into a few
large units, because each unit parses megabytes of headers.
"""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

GLUE_PENALTY = 8
_FUNCTION = re.compile(r"^(?:static )?(\w[\w *]*[ *\n](\w+)\([^\n;]*\))\s\{\n(?:.*\n)*?\}\n", re.MULTILINE)
_DECLARATION = re.compile(r"^(?:static )?(\w[\w *]*[ *\n](\w+)(?:\([^\n;]*\)|\[\d*\])?)(?=;| =|\s\{)", re.MULTILINE)
_TRACEBACK = re.compile(r'\("([\w/]+\.py)", "([\w<>]+)", (?:"\w+", "\w+", )?(\d+),')
"""The place in the Python source that a C function reports with an exception."""
_CLASS = re.compile(r"^static PyTypeObject CPyType_(\w+)_template_ ", re.MULTILINE)
_CALL = re.compile(r"CPyDef_(\w+)\(")
_CLASS_SUPPORT = re.compile(
    r"(\w+?)(?:_(?:new|init|vectorcall|setup|dealloc|traverse|clear|clear_on_completion|am_send)"
    r"|___(?:send|__next__|__iter__|__get__))?"
)
"""The functions that mypyc adds to a class and that run for each instance. The group is the name of the class."""


class Heat(NamedTuple):
    """The share of a Python function in the work of the training."""

    path: str
    name: str
    first_line: int
    last_line: int
    share: float


class _Function(NamedTuple):
    name: str
    size: int
    place: tuple[str, str, int] | None
    """The path, the name and one line of its Python function."""
    callees: frozenset[str]

    @property
    def stem(self) -> str:
        """The name without what tells a function from its wrapper, or a class from its allocator."""
        name = self.name.removeprefix("CPyDef_").removeprefix("CPyPy_")
        if not name.endswith("_setup"):
            return name
        # mypyc escapes three underscores in a row as `___3_`. They occur before the name of a private class.
        return name.replace("_____mypyc___3_", "____", 1).replace("_____mypyc__", "___", 1)

    @property
    def cost(self) -> float:
        """What its share is weighed against.

        The root of the size favors long functions, whose lines tend to do more. A function that only parses arguments
        or allocates gains little from being optimized.
        """
        return math.sqrt(self.size) * (1 if self.name.startswith("CPyDef_") else GLUE_PENALTY)


def _functions(source: str) -> Iterator[_Function]:
    for match in _FUNCTION.finditer(source):
        found = _TRACEBACK.search(match[0])
        place = (found[1], found[2], int(found[3])) if found else None
        yield _Function(match[2], len(match[0]), place, frozenset(_CALL.findall(match[0])))


def choose_hot(sources: Sequence[str], heats: Iterable[Heat], *, sizes_max: Sequence[int]) -> list[set[str]]:
    """Fill units of these sizes with the names of the C functions that do the most work for their size."""
    functions = [function for source in sources for function in _functions(source)]
    classes = {name for source in sources for name in _CLASS.findall(source)}
    shares = _shares(functions, heats)
    _share_with_classes(functions, classes, shares)
    chosen: list[set[str]] = [set() for _ in sizes_max]
    rooms = list(sizes_max)
    for function in sorted(functions, key=lambda each: -shares[each.stem] / each.cost):
        unit = next((unit for unit, room in enumerate(rooms) if function.size <= room), None)
        if shares[function.stem] and unit is not None:
            chosen[unit].add(function.name)
            rooms[unit] -= function.size
    return chosen


def _shares(functions: Sequence[_Function], heats: Iterable[Heat]) -> defaultdict[str, float]:
    """Return for each stem the share of its Python function."""
    by_name = defaultdict(list)
    for heat in heats:
        by_name[heat.path, heat.name].append(heat)
    shares: defaultdict[str, float] = defaultdict(float)
    for function in functions:
        if function.place is not None:
            path, name, line = function.place
            found = [heat.share for heat in by_name[path, name] if heat.first_line <= line <= heat.last_line]
            shares[function.stem] = max([shares[function.stem], *found])
    return shares


def _share_with_classes(functions: Sequence[_Function], classes: set[str], shares: defaultdict[str, float]) -> None:
    """Make the support functions of a class as hot as its methods, or as the functions that create its instances."""
    of_class: defaultdict[str, float] = defaultdict(float)
    for function in functions:
        if share := shares[function.stem]:
            owners = {function.stem[: match.start()] for match in re.finditer("(?=___)", function.stem)}
            for name in (owners | function.callees) & classes:
                of_class[name] = max(of_class[name], share)
    for function in functions:
        if function.place is None and not shares[function.stem] and (match := _CLASS_SUPPORT.fullmatch(function.stem)):
            shares[function.stem] = of_class[match[1]]


def split(source: str, hot: set[str]) -> tuple[str, str]:
    """Return the hot functions of a file, and the rest of it. What one part needs of the other is no longer static."""
    moved = []

    def move(function: re.Match[str]) -> str:
        if function[2] not in hot:
            return function[0]
        moved.append(function[0].removeprefix("static "))
        return f"static {function[1]};\n" if function[0].startswith("static ") else ""

    rest = _FUNCTION.sub(move, source)
    bodies = "".join(moved)
    needed = set(re.findall(r"\w+", bodies))
    declarations = []

    def share(found: re.Match[str]) -> str:
        if found[2] not in needed:
            return found[0]
        declarations.append(f"extern {found[1]};\n")
        return found[1]

    rest = _DECLARATION.sub(share, rest)
    return "".join(declarations) + bodies, rest


def join(sources: Iterable[str], *, size_max: int) -> list[str]:
    """Return the sources in their order, joined into units. Only a unit of one source can exceed `size_max`."""
    units: list[str] = []
    for source in sources:
        if units and len(units[-1]) + len(source) <= size_max:
            units[-1] += source
        else:
            units.append(source)
    return units
