"""The reducers of GROUPBY.

Each node folds its rows into one state for each group, and the coordinator merges the states of all nodes. A single row
is first turned into a state, so both steps use `join`. A state is None until it has a value, and must be encodable in
msgpack.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from respkv.errors import ClientError
from respkv.search.arguments import Arguments, quoted
from respkv.search.expressions import Row
from respkv.search.functions import Value, number_or_none, order_of


@dataclass(frozen=True, slots=True)
class Reducer:
    """One REDUCE."""

    name: bytes
    reads: tuple[bytes, ...]
    start: Callable[[Row], Any]
    """Returns the state of one row, or None if the row does not count."""
    join: Callable[[Any, Any], Any]
    """Merges two states, and may modify the first."""
    result: Callable[[Any], Value]
    empty: Value
    """The result if no row counts."""
    collects: bool = False
    """Whether the state is a dictionary of distinct values, or a list of numbers."""


def _join_moments(left: list[float], right: list[float]) -> list[float]:
    """Join two states of count, mean and sum of squared deviations (Chan's formula)."""
    count, difference = left[0] + right[0], right[1] - left[1]
    squares = left[2] + right[2] + difference * difference * left[0] * right[0] / count
    return [count, left[1] + difference * right[0] / count, squares]


def _update(left: dict[Any, None], right: dict[Any, None]) -> dict[Any, None]:
    left.update(right)
    return left


def _extend(left: list[float], right: list[float]) -> list[float]:
    left += right
    return left


_OF_NUMBERS: Final[dict[bytes, tuple[Callable[[float], Any], Callable[[Any, Any], Any], Callable[[Any], Value]]]] = {
    b"SUM": (float, float.__add__, float),
    b"MIN": (float, min, float),
    b"MAX": (float, max, float),
    b"AVG": (
        lambda number: [number, 1],
        lambda left, right: [left[0] + right[0], left[1] + right[1]],
        lambda state: state[0] / state[1],
    ),
    b"STDDEV": (
        lambda number: [1.0, number, 0.0],
        _join_moments,
        lambda state: math.sqrt(state[2] / (state[0] - 1)) if state[0] > 1 else 0.0,
    ),
}
_COUNTS: Final = {
    b"COUNT": (0,),
    **dict.fromkeys((*_OF_NUMBERS, b"COUNT_DISTINCT", b"COUNT_DISTINCTISH", b"TOLIST"), (1,)),
    b"QUANTILE": (2,),
    b"FIRST_VALUE": (1, 3, 4),
}


def parse_reducer(arguments: Arguments) -> Reducer:
    """Parse what follows REDUCE."""
    word = arguments.word("REDUCE")
    function = word.upper()
    if function not in _COUNTS:
        raise ClientError(f"the reducer {quoted(word)} is not supported")
    words = arguments.counted(function.decode(), most=4)
    if len(words) not in _COUNTS[function]:
        raise ClientError(f"Bad arguments for {function.decode()}: it cannot take {len(words)} arguments")
    plain = [each.removeprefix(b"@") for each in words]
    name = (
        arguments.word("AS") if arguments.skip(b"AS") else b"__generated_alias" + (function + b",".join(plain)).lower()
    )
    if function == b"COUNT":
        return Reducer(name, (), lambda _: 1, int.__add__, float, 0.0)
    source = plain[0]
    if function == b"FIRST_VALUE":
        return _first_value(name, plain)
    if function == b"QUANTILE":
        share = Arguments(words[1:]).number("QUANTILE", most=1)

        def quantile(numbers: list[float]) -> float:
            return sorted(numbers)[max(math.ceil(share * len(numbers)) - 1, 0)]

        return Reducer(name, (source,), _numbers(source, lambda number: [number]), _extend, quantile, 0.0, True)
    if function in _OF_NUMBERS:
        start, join, result = _OF_NUMBERS[function]
        return Reducer(name, (source,), _numbers(source, start), join, result, 0.0)
    if function == b"TOLIST":
        return Reducer(name, (source,), _distinct(source), _update, lambda state: sorted(state, key=order_of), [], True)
    return Reducer(name, (source,), _distinct(source), _update, lambda state: float(len(state)), 0.0, True)


def _numbers(source: bytes, start: Callable[[float], Any]) -> Callable[[Row], Any]:
    def state_of(row: Row) -> Any:
        number = number_or_none(row.get(source))
        return None if number is None or math.isnan(number) else start(number)

    return state_of


def _distinct(source: bytes) -> Callable[[Row], Any]:
    def state_of(row: Row) -> Any:
        value = row.get(source)
        values = value if isinstance(value, list) else [value]
        return {each: None for each in values if order_of(each)[0] < 2} or None

    return state_of


def _first_value(name: bytes, words: Sequence[bytes]) -> Reducer:
    """Return the reducer FIRST_VALUE. Without BY, and among ties, the least value wins, whichever node has it."""
    source, by = words[0], words[2] if len(words) > 1 else words[0]
    direction = words[3].upper() if len(words) == 4 else b"ASC"
    if (len(words) > 1 and words[1].upper() != b"BY") or direction not in {b"ASC", b"DESC"}:
        raise ClientError("Bad arguments for FIRST_VALUE: expected property [BY property [ASC | DESC]]")

    def join(left: list[Value], right: list[Value]) -> list[Value]:
        first, second = order_of(left[1]), order_of(right[1])
        if first == second:
            return left if order_of(left[0]) <= order_of(right[0]) else right
        is_descending = direction == b"DESC" and left[1] is not None and right[1] is not None
        return left if (first < second) != is_descending else right

    return Reducer(name, (source, by), lambda row: [row.get(source), row.get(by)], join, lambda state: state[0], None)
