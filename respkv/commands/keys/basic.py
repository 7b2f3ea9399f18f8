"""Commands on keys of any type: deletion, existence, expiry."""

from __future__ import annotations

from respkv.commands.shared.expiry import (
    COMMAND_UNITS,
    are_met,
    check_conditions,
    moment,
)
from respkv.datatypes.kinds.table import KINDS
from respkv.engine.declare import read_command, write_command
from respkv.engine.spec import EITHER, WRITE
from respkv.keyspace.keyspace import Keyspace
from respkv.resp.numbers import INTEGER_MAX
from respkv.resp.writer import ONE, ZERO, integer, simple
from respkv.versions.records import FOREVER

_CONDITION = "[NX | XX | GT | LT]"
NO_KEY = -2
NO_EXPIRY = -1


@write_command(
    "UNLINK key ...",
    flags="write fast",
    group="generic",
    since="4.0.0",
    access=WRITE,
    event="del",
    key_flags="RM delete",
    tips="request_policy:multi_shard response_policy:agg_sum",
    splits=True,
)
@write_command(
    "DEL key ...",
    flags="write",
    group="generic",
    access=WRITE,
    event="del",
    key_flags="RM delete",
    tips="request_policy:multi_shard response_policy:agg_sum",
    splits=True,
)
def del_(db: Keyspace, words: list[bytes]) -> bytes:
    """Makes keys of any type cease to exist, and counts those that did exist. UNLINK is the same as DEL."""
    return integer(sum(map(db.delete, dict.fromkeys(words[1:]))))


@read_command(
    "TOUCH key ...",
    flags="readonly fast",
    group="generic",
    since="3.2.1",
    access=EITHER,
    tips="request_policy:multi_shard response_policy:agg_sum",
)
@read_command(
    "EXISTS key ...",
    flags="readonly fast",
    group="generic",
    access=EITHER,
    tips="request_policy:multi_shard response_policy:agg_sum",
)
def exists(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns how many of the keys exist."""
    return integer(sum(map(db.exists, words[1:])))


@read_command("TYPE key", flags="readonly fast", group="generic", access=EITHER)
def type_(db: Keyspace, words: list[bytes]) -> bytes:
    """Names what a key holds, such as string, hash or stream. For a missing key, the reply is none."""
    kind = db.kind(words[1])
    return simple(KINDS.visible[kind].name if kind else "none")


# --- expiry


@write_command(
    f"PEXPIREAT key unix-time-milliseconds:unix-time {_CONDITION}",
    flags="write fast",
    group="generic",
    since="2.6.0",
    access=WRITE,
    event="expire",
)
@write_command(
    f"EXPIREAT key unix-time-seconds:unix-time {_CONDITION}",
    flags="write fast",
    group="generic",
    since="1.2.0",
    access=WRITE,
    event="expire",
)
@write_command(
    f"PEXPIRE key milliseconds:integer {_CONDITION}",
    flags="write fast",
    group="generic",
    since="2.6.0",
    access=WRITE,
    event="expire",
)
@write_command(
    f"EXPIRE key seconds:integer {_CONDITION}", flags="write fast", group="generic", access=WRITE, event="expire"
)
def expire(db: Keyspace, words: list[bytes]) -> bytes:
    """Gives a key a deadline, from now or as a Unix time (AT), in seconds or in milliseconds (P)."""
    key = words[1]
    conditions = check_conditions(words[3:]) if len(words) > 3 else None
    when = moment(
        words[2], COMMAND_UNITS.get(words[0]) or COMMAND_UNITS[words[0].upper()], command=words[0], now_ms=db.now_ms
    )
    if conditions and not are_met(conditions, when=when, current=db.expire_at_ms(key)):
        return ZERO
    exists = db.set_expiry(key, when) if when > db.now_ms else db.delete(key)
    return ONE if exists else ZERO


@write_command("PERSIST key", flags="write fast", group="generic", since="2.2.0", access=WRITE, event="persist")
def persist(db: Keyspace, words: list[bytes]) -> bytes:
    """Lets a key live without a deadline again. The reply is 1 if it had one."""
    if db.expire_at_ms(words[1]) is None:
        return ZERO
    db.set_expiry(words[1], FOREVER)
    return ONE


@read_command("PEXPIRETIME key", flags="readonly fast", group="generic", since="7.0.0")
@read_command("EXPIRETIME key", flags="readonly fast", group="generic", since="7.0.0")
@read_command("PTTL key", flags="readonly fast", group="generic", since="2.6.0", tips="nondeterministic_output")
@read_command("TTL key", flags="readonly fast", group="generic", tips="nondeterministic_output")
def ttl(db: Keyspace, words: list[bytes]) -> bytes:
    """Tells a key's remaining life (TTL) or deadline (EXPIRETIME): -1 if it has none, and -2 if it is missing."""
    if not db.exists(words[1]):
        return integer(NO_KEY)
    when = db.expire_at_ms(words[1])
    if when is None:
        return integer(NO_EXPIRY)
    unit = COMMAND_UNITS[words[0].upper()]
    start = db.now_ms if unit.is_relative else 0
    # A record has room for later times than a reply.
    return integer((min(when, INTEGER_MAX) - start + unit.length_ms // 2) // unit.length_ms)
