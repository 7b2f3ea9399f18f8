"""Parses and evaluates the expressions of APPLY and FILTER.

A value is a float, bytes, a list of values, or None. An operation on None gives None, and a comparison with it is
false, except for `!=`. So a document that lacks a field does not fail the whole aggregation.
"""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from respkv.errors import ClientError, as_text
from respkv.search.arguments import quoted
from respkv.search.functions import FUNCTIONS, Value, arithmetic, as_number, is_true, number_or_none, size_of
from respkv.search.words import WORD, unescaped

Row = dict[bytes, Value]
Evaluate = Callable[[Row], Value]

EXPRESSION_BYTES_MAX: Final = 64 * 1024
TOKENS_MAX: Final = 4096
DEPTH_MAX: Final = 32
WORK_BYTES_MAX: Final = 4 << 20
"""The limit on the bytes that the functions of one expression take and return for one row."""

_token: Final = re.compile(
    rb"""\s*+((?:\d++\.?\d*+|\.\d++)(?:[eE][-+]?\d++)?|[@$]?%b|"(?>(?:[^"\\]++|\\[\s\S])*)"|'(?>(?:[^'\\]++|\\[\s\S])*)'"""
    rb"|[=!<>]=|&&|\|\||[-+*/%%^<>!(),])" % WORD
).match
_LEVELS: Final = (
    (b"||",),
    (b"&&",),
    (b"==", b"!=", b"<", b"<=", b">", b">="),
    (b"+", b"-"),
    (b"*", b"/", b"%"),
    (b"^",),
)


def _comparison(holds: Callable[[Any, Any], bool]) -> Callable[[Value, Value], Value]:
    def compare(left: Value, right: Value) -> Value:
        if type(left) is not type(right) and (isinstance(left, float) or isinstance(right, float)):
            left, right = number_or_none(left), number_or_none(right)
            if left is None and right is None:
                return float(holds is operator.ne)
        if isinstance(left, (float, bytes)) and type(left) is type(right):
            return float(holds(left, right))
        return float(holds in {operator.eq, operator.ne} and holds(left, right))

    return compare


_OPERATORS: Final[dict[bytes, Callable[[Value, Value], Value]]] = {
    b"==": _comparison(operator.eq),
    b"!=": _comparison(operator.ne),
    b"<": _comparison(operator.lt),
    b"<=": _comparison(operator.le),
    b">": _comparison(operator.gt),
    b">=": _comparison(operator.ge),
    b"+": arithmetic(operator.add),
    b"-": arithmetic(operator.sub),
    b"*": arithmetic(operator.mul),
    b"/": arithmetic(operator.truediv),
    b"%": arithmetic(math.fmod),
    b"^": arithmetic(math.pow),
}


class Expression:
    """A parsed expression. `names` are the properties that it reads."""

    def __init__(self, text: bytes, parameters: Mapping[bytes, bytes]) -> None:
        parser = _Parser(text, parameters)
        self._evaluate = parser.whole()
        self._work = parser.work
        self.names = list(parser.names)
        self.token_count = parser.count

    def evaluate(self, row: Row) -> tuple[Value, int]:
        """Return the value, and the estimated cost in nanoseconds."""
        self._work[0] = 0
        return self._evaluate(row), 300 * self.token_count + 3 * self._work[0]


class _Parser:
    """Compiles an expression to closures.

    Operators of equal precedence are evaluated in a loop, so only brackets deepen the stack.
    """

    def __init__(self, text: bytes, parameters: Mapping[bytes, bytes]) -> None:
        self._parameters = parameters
        tokens, position, text = [], 0, text.rstrip()
        while position < len(text):
            found = _token(text, position)
            if not found:
                raise ClientError(f"Syntax error in an expression near {quoted(text[position:])}")
            tokens.append(found[1])
            position = found.end()
            if len(tokens) > TOKENS_MAX:
                raise ClientError(f"the expressions of a query are limited to {TOKENS_MAX} tokens")
        self._tokens = [b"", *reversed(tokens)]
        self.count = len(tokens)
        self.names: dict[bytes, None] = {}
        self.work = [0]
        """The bytes that functions have taken and returned in the current evaluation."""

    def whole(self) -> Evaluate:
        evaluate = self._level(0, 0)
        self._expect(b"")
        return evaluate

    def _expect(self, token: bytes) -> None:
        if self._tokens[-1] != token:
            raise self._error(self._tokens[-1])
        self._tokens.pop()

    def _error(self, token: bytes) -> ClientError:
        return ClientError(f"Syntax error in an expression near {quoted(token) if token else 'its end'}")

    def _level(self, level: int, depth: int) -> Evaluate:
        if level == len(_LEVELS):
            return self._operand(depth)
        first = self._level(level + 1, depth)
        rest = []
        while self._tokens[-1] in _LEVELS[level]:
            rest.append((self._tokens.pop(), self._level(level + 1, depth)))
        if not rest:
            return first
        if level < 2:
            operands, combine = [first, *(operand for _, operand in rest)], all if level else any
            return lambda row: float(combine(is_true(operand(row)) for operand in operands))
        steps = [(_OPERATORS[sign], operand) for sign, operand in rest]

        def chain(row: Row) -> Value:
            value = first(row)
            for apply, operand in steps:
                value = apply(value, operand(row))
            return value

        return chain

    def _operand(self, depth: int) -> Evaluate:
        if depth > DEPTH_MAX:
            raise ClientError(f"an expression is limited to {DEPTH_MAX} levels of nesting")
        token = self._tokens.pop()
        if token == b"(":
            inner = self._level(0, depth + 1)
            self._expect(b")")
            return inner
        if token in {b"!", b"-", b"+"}:
            operand, sign = self._operand(depth + 1), -1.0 if token == b"-" else 1.0
            if token == b"!":
                return lambda row: float(not is_true(operand(row)))
            return lambda row: _OPERATORS[b"*"](sign, operand(row))
        if token.startswith(b"@"):
            name = unescaped(token[1:])
            self.names[name] = None
            return lambda row: row.get(name)
        if token[:1].isalpha() and self._tokens[-1] == b"(":
            return self._call(token, depth + 1)
        constant = self._constant(token)
        return lambda _: constant

    def _constant(self, token: bytes) -> Value:
        if token.startswith((b'"', b"'")):
            return unescaped(token[1:-1])
        if token.startswith(b"$"):
            if token[1:] not in self._parameters:
                raise ClientError(f"No such parameter {quoted(token[1:])}")
            return self._parameters[token[1:]]
        if token.upper() == b"NULL":
            return None
        if token[:1].isdigit() or token.startswith(b".") or token.lower() == b"inf":
            return as_number(token)
        raise self._error(token)

    def _call(self, name: bytes, depth: int) -> Evaluate:
        if name.lower() not in FUNCTIONS:
            raise ClientError(f"the function {quoted(name)} is not supported")
        function, least, most = FUNCTIONS[name.lower()]
        self._expect(b"(")
        operands = [self._level(0, depth)]
        while self._tokens[-1] == b",":
            self._tokens.pop()
            operands.append(self._level(0, depth))
        self._expect(b")")
        if not least <= len(operands) <= most:
            raise ClientError(
                f"Function '{as_text(name)}' expects {least} to {most} arguments, but got {len(operands)}"
            )
        work = self.work

        def call(row: Row) -> Value:
            values = [operand(row) for operand in operands]
            value = function(*values)
            work[0] += 100 + size_of(values) + size_of(value)
            if work[0] > WORK_BYTES_MAX:
                raise ClientError(f"the functions of an expression are limited to {WORK_BYTES_MAX} bytes for each row")
            return value

        return call
