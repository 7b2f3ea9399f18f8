"""The values of an aggregation, and the functions that expressions can call on them."""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from respkv.errors import ClientError, as_text
from respkv.resp.numbers import parse_bound
from respkv.search.arguments import quoted
from respkv.search.definitions import lowered
from respkv.search.places import geodistance

Value = float | bytes | list[Any] | None

VALUE_BYTES_MAX: Final = 1 << 20
PARTS_MAX: Final = 1024
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_ISO: Final = b"%Y-%m-%dT%H:%M:%SZ"
_is_time_format: Final = re.compile(rb"(?:[ -$&-~]|%[%aAbBdDeFGHIjmMpRSTuUVwWyYzZ]){0,200}").fullmatch
"""Field widths are not allowed, because a width could demand any amount of memory."""


def number_or_none(value: Value) -> float | None:
    if isinstance(value, float):
        return value
    return parse_bound(value) if isinstance(value, bytes) and 0 < len(value) < 400 else None


def as_number(value: Value) -> float:
    number = number_or_none(value)
    if number is None:
        raise ClientError(f"Could not convert {quoted(as_bytes(value))} to a number")
    return number


def as_bytes(value: Value) -> bytes:
    """Return a value as text. A fraction has twelve digits, as in Redis."""
    if isinstance(value, float):
        return b"%d" % value if value.is_integer() and abs(value) < 2**63 else b"%.12g" % value
    if isinstance(value, list):
        raise ClientError("a list cannot be used as a text or a number")
    return b"(null)" if value is None else value


def is_true(value: Value) -> bool:
    return bool(value)


def size_of(value: Value) -> int:
    """Return about how much memory a value takes."""
    if isinstance(value, bytes):
        return 40 + len(value)
    return 60 + sum(map(size_of, value)) if isinstance(value, list) else 30


def order_of(value: Value) -> tuple[int, Any]:
    """Return a key by which all values can be sorted: numbers, then texts, then the rest."""
    if isinstance(value, float):
        return (2, 0) if math.isnan(value) else (0, value)
    if isinstance(value, list):
        return 3, tuple(map(order_of, value))
    return (4, 0) if value is None else (1, value)


def arithmetic(operation: Callable[..., float]) -> Callable[..., Value]:
    """Wrap a function of numbers to take any values. An undefined result becomes NaN."""

    def apply(*values: Value) -> Value:
        if None in values:
            return None
        try:
            return float(operation(*map(as_number, values)))
        except ArithmeticError, ValueError:
            return math.nan

    return apply


def _textual(operation: Callable[..., Value]) -> Callable[..., Value]:
    return lambda *values: None if None in values else operation(*map(as_bytes, values))


def _of_time(operation: Callable[[datetime], float]) -> Callable[..., Value]:
    return arithmetic(lambda seconds: operation(_EPOCH + timedelta(seconds=math.floor(seconds))))


def _substring(text: Value, start: Value, count: Value) -> Value:
    if text is None or start is None or count is None:
        return None
    text = as_bytes(text)
    first, length = (int(max(-len(text), min(len(text), as_number(each)))) for each in (start, count))
    rest = text[first:]
    return rest[:length]


def _format(pattern: Value, *values: Value) -> Value:
    text = as_bytes(pattern)
    texts = [as_bytes(value) for value in values]
    if len(text) > PARTS_MAX or sum(map(len, texts)) > VALUE_BYTES_MAX:
        raise ClientError(f"format is limited to a pattern of {PARTS_MAX} bytes, and values of {VALUE_BYTES_MAX}")
    plain = text.replace(b"%%", b"")
    if not plain.count(b"%") == plain.count(b"%s") <= len(texts):
        raise ClientError("format takes %s and %%, and one value for each %s")
    return text % tuple(texts[: plain.count(b"%s")])


def _split(text: bytes, separators: bytes = b",", blanks: bytes = b" ") -> Value:
    separators, blanks = separators[:256], blanks[:256]
    if separators:
        text = text.translate(bytes.maketrans(separators, separators[:1] * len(separators)))
    parts = text.split(separators[:1], PARTS_MAX) if separators else [text]
    if len(parts) > PARTS_MAX:
        raise ClientError(f"split is limited to {PARTS_MAX} parts")
    return [stripped for part in parts if (stripped := part.strip(blanks))]


def _time_format(pattern: Value) -> str:
    if not _is_time_format(as_bytes(pattern)):
        raise ClientError(f"the format of a time {quoted(as_bytes(pattern))} is not supported")
    return as_text(as_bytes(pattern))


def _format_time(seconds: Value, pattern: Value = _ISO) -> Value:
    if seconds is None:
        return None
    try:
        return (_EPOCH + timedelta(seconds=math.floor(as_number(seconds)))).strftime(_time_format(pattern)).encode()
    except ArithmeticError, ValueError:
        return None


def _parse_time(text: bytes, pattern: bytes) -> Value:
    spelled = _time_format(pattern).replace("%F", "%Y-%m-%d").replace("%T", "%H:%M:%S")
    try:
        moment = datetime.strptime(as_text(text[:200]), spelled)  # noqa: DTZ007 - UTC unless the text has a zone
        return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
    except ValueError, ArithmeticError, re.error:
        return None


def _rounding(operation: Callable[[float], int]) -> Callable[..., Value]:
    return arithmetic(lambda number: operation(number) if math.isfinite(number) else number)


FUNCTIONS: Final[dict[bytes, tuple[Callable[..., Value], int, int]]] = {
    b"abs": (arithmetic(abs), 1, 1),
    b"ceil": (_rounding(math.ceil), 1, 1),
    b"floor": (_rounding(math.floor), 1, 1),
    b"exp": (arithmetic(math.exp), 1, 1),
    b"log": (arithmetic(lambda number: math.log(number) if number else -math.inf), 1, 1),
    b"log2": (arithmetic(lambda number: math.log2(number) if number else -math.inf), 1, 1),
    b"sqrt": (arithmetic(math.sqrt), 1, 1),
    b"geodistance": (geodistance, 2, 4),
    b"exists": (lambda value: float(value is not None), 1, 1),
    b"case": (lambda condition, then, otherwise: then if is_true(condition) else otherwise, 3, 3),
    b"to_number": (arithmetic(float), 1, 1),
    b"to_str": (_textual(bytes), 1, 1),
    b"lower": (_textual(lowered), 1, 1),
    b"upper": (_textual(lambda text: as_text(text).upper().encode("utf-8", "surrogateescape")), 1, 1),
    b"strlen": (_textual(lambda text: float(len(text))), 1, 1),
    b"startswith": (_textual(lambda text, start: float(text.startswith(start))), 2, 2),
    b"contains": (_textual(lambda text, part: float(text.count(part))), 2, 2),
    b"substr": (_substring, 3, 3),
    b"format": (_format, 1, 64),
    b"split": (_textual(_split), 1, 3),
    b"timefmt": (_format_time, 1, 2),
    b"parsetime": (_textual(_parse_time), 2, 2),
    b"minute": (arithmetic(lambda seconds: seconds // 60 * 60), 1, 1),
    b"hour": (arithmetic(lambda seconds: seconds // 3600 * 3600), 1, 1),
    b"day": (arithmetic(lambda seconds: seconds // 86_400 * 86_400), 1, 1),
    b"month": (_of_time(lambda moment: datetime(moment.year, moment.month, 1, tzinfo=UTC).timestamp()), 1, 1),
    b"dayofweek": (_of_time(lambda moment: moment.isoweekday() % 7), 1, 1),
    b"dayofmonth": (_of_time(lambda moment: moment.day), 1, 1),
    b"dayofyear": (_of_time(lambda moment: moment.timetuple().tm_yday - 1), 1, 1),
    b"monthofyear": (_of_time(lambda moment: moment.month - 1), 1, 1),
    b"year": (_of_time(lambda moment: moment.year), 1, 1),
}
"""Each function, with the least and the greatest count of its arguments."""
