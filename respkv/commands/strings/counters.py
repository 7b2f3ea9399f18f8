"""Commands that add to a number in a string. Increments on both sides of a network cut add up."""

from __future__ import annotations

from respkv.engine.declare import write_command
from respkv.engine.spec import BOTH
from respkv.errors import ClientError
from respkv.keyspace import strings
from respkv.keyspace.keyspace import Keyspace
from respkv.resp.numbers import INTEGER_MIN, add_floats, format_float, parse_float, parse_integer
from respkv.resp.writer import bulk, integer

_FLAGS = "write denyoom fast"


@write_command("INCR key", flags=_FLAGS, group="string", access=BOTH, event="incrby")
def incr(db: Keyspace, words: list[bytes]) -> bytes:
    """Adds 1 to a counter and replies with the result. A missing key counts as 0."""
    return integer(strings.add_integer(db, words[1], 1))


@write_command("DECR key", flags=_FLAGS, group="string", access=BOTH, event="incrby")
def decr(db: Keyspace, words: list[bytes]) -> bytes:
    """Subtracts 1 from a counter and replies with the result. A missing key counts as 0."""
    return integer(strings.add_integer(db, words[1], -1))


@write_command("INCRBY key increment:integer", flags=_FLAGS, group="string", access=BOTH, event="incrby")
def incrby(db: Keyspace, words: list[bytes]) -> bytes:
    """Adds a whole amount to a counter and replies with the result. A missing key counts as 0."""
    return integer(strings.add_integer(db, words[1], parse_integer(words[2])))


@write_command("DECRBY key decrement:integer", flags=_FLAGS, group="string", access=BOTH, event="incrby")
def decrby(db: Keyspace, words: list[bytes]) -> bytes:
    """Subtracts a whole amount from a counter and replies with the result. A missing key counts as 0."""
    decrement = parse_integer(words[2])
    if decrement == INTEGER_MIN:
        raise ClientError("decrement would overflow")
    return integer(strings.add_integer(db, words[1], -decrement))


@write_command(
    "INCRBYFLOAT key increment:double", flags=_FLAGS, group="string", since="2.6.0", access=BOTH, event="incrbyfloat"
)
def incrbyfloat(db: Keyspace, words: list[bytes]) -> bytes:
    """Adds a decimal amount, which may be negative, to the number in a string. The sum comes back as text."""
    value = db.string(words[1])
    before = parse_float(b"0" if value is None else value)
    total = format_float(add_floats(before, parse_float(words[2])))
    strings.add_to_string(db, words[1], words[2], total)
    return bulk(total)
