"""The commands on the numbers, strings and booleans of a document.

Only JSON.NUMINCRBY adds up with concurrent changes. The other commands set the value, so the last writer wins.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Callable

from respkv.commands.documents.drafts import Draft
from respkv.commands.documents.matches import (
    NoDocumentError,
    change_each,
    describe_each,
    first_of,
    last_change,
    optional_path,
    reply_to_change,
    type_name,
    values_at,
    wrong_type,
)
from respkv.datatypes.json.paths import Location, parse_path
from respkv.datatypes.json.selectors import is_number
from respkv.datatypes.json.texts import Json, decode, encode
from respkv.engine.declare import key_command, write_command
from respkv.engine.spec import BOTH, WRITE
from respkv.errors import ClientError
from respkv.keyspace.keyspace import Keyspace
from respkv.resp.numbers import INTEGER_MAX, INTEGER_MIN
from respkv.resp.writer import array, bulk, double, integer


@write_command("JSON.NUMINCRBY key path value:double", flags="write", group="json", access=BOTH, event="json.numincrby")
def json_numincrby(db: Keyspace, words: list[bytes]) -> bytes:
    """Increments the numbers at a path."""
    return _calculate(db, words, operator.add)


@write_command("JSON.NUMMULTBY key path value:double", flags="write", group="json", access=BOTH, event="json.nummultby")
def json_nummultby(db: Keyspace, words: list[bytes]) -> bytes:
    """Multiplies the numbers at a path."""
    return _calculate(db, words, operator.mul)


@write_command("JSON.NUMPOWBY key path value:double", flags="write", group="json", access=BOTH, event="json.numpowby")
def json_numpowby(db: Keyspace, words: list[bytes]) -> bytes:
    """Raises the numbers at a path to a power."""
    return _calculate(db, words, _power)


def _power(base: Json, exponent: Json) -> Json:
    if isinstance(base, int) and isinstance(exponent, int) and exponent >= 0:
        # Any larger exponent overflows as well, or gives the same result, and would take long.
        return base ** min(exponent, 64 + exponent % 2)
    try:
        return math.pow(base, exponent)
    except OverflowError, ValueError:
        return math.nan


def _calculate(db: Keyspace, words: list[bytes], operation: Callable[[Json, Json], Json]) -> bytes:
    """Apply an operation to the numbers at a path. Two integers give an integer, and anything else a double."""
    path, operand = parse_path(words[2]), decode(words[3])

    def change(draft: Draft, location: Location, old: Json) -> bytes:
        if not is_number(operand):
            raise ClientError("bad input number")
        amount = float(operand) if max(old, operand) > INTEGER_MAX else operand
        result = operation(old, amount)
        if isinstance(result, int) and not INTEGER_MIN <= result <= INTEGER_MAX:
            raise ClientError("numeric overflow: the result is not a 64-bit integer")
        if not math.isfinite(result):
            raise ClientError("result is not a number")
        if operation is operator.add and db.rules.merges_writes:
            draft.increment(location, amount, old=old)
        else:
            draft.put(location, result, old=old)
        if db.resp == 2:
            return encode(result)
        return integer(result) if isinstance(result, int) else double(result, 3)

    parts = change_each(db, words[1], path, types=(int, float), change=change)
    if db.resp == 3:
        return array([part or db.nil for part in parts])
    if path.is_legacy:
        return bulk(last_change(parts, text=path.text, or_else="does not contains a number"))
    return bulk(b"[%b]" % b",".join([part or b"null" for part in parts]))


@write_command("JSON.TOGGLE key path", flags="write", group="json", access=BOTH, event="json.toggle")
def json_toggle(db: Keyspace, words: list[bytes]) -> bytes:
    """Toggles the booleans at a path."""
    path = parse_path(words[2])

    def toggle(draft: Draft, location: Location, old: Json) -> bytes:
        draft.put(location, not old, old=old)
        return bulk(encode(not old)) if path.is_legacy else integer(int(not old))

    parts = change_each(db, words[1], path, types=(bool,), change=toggle)
    return reply_to_change(db, path, parts, or_else="not a bool")


@write_command(
    "JSON.STRAPPEND key [path] value", flags="write denyoom", group="json", access=WRITE, event="json.strappend"
)
def json_strappend(db: Keyspace, words: list[bytes]) -> bytes:
    """Appends a JSON string to the strings at a path."""
    path, suffix = optional_path(words[:-1]), decode(words[-1])

    def append(draft: Draft, location: Location, old: Json) -> bytes:
        if not isinstance(suffix, str):
            raise wrong_type("string", found=type_name(suffix))
        draft.put(location, old + suffix, old=old)
        return _length_of(old + suffix)

    parts = change_each(db, words[1], path, types=(str,), change=append)
    return reply_to_change(db, path, parts, or_else="not a string")


@key_command("JSON.STRLEN key [path]", flags="readonly", group="json")
def json_strlen(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the lengths in bytes of the strings at a path."""
    path = optional_path(words)
    values = values_at(db, words[1], path)
    if path.is_legacy:
        return db.nil if values is None else _length_of(first_of(values, str, path))
    if values is None:
        raise NoDocumentError
    return describe_each(db, values, str, _length_of)


def _length_of(string: Json) -> bytes:
    return integer(len(string) if string.isascii() else len(string.encode()))
