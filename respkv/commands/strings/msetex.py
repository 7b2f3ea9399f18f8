"""MSETEX, which sets several strings with one expiry and one condition."""

from __future__ import annotations

from typing import Final, NamedTuple

from respkv.commands.shared.expiry import EXPIRY_SYNTAX, UNITS, moment_in, parse_expiring
from respkv.commands.shared.options import Options, Parsers
from respkv.commands.strings.basic import store_string
from respkv.engine.context import Request
from respkv.engine.declare import write_command
from respkv.engine.plans.cross_partition import exclusively, joined
from respkv.engine.plans.quorum_read import heading
from respkv.engine.spec import WRITE, Command
from respkv.errors import ClientError
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.notifications import KeyEvents
from respkv.resp.numbers import parse_at_least
from respkv.resp.writer import OK, ONE, ZERO
from respkv.transport.steps import Lead, Read, Steps
from respkv.versions.records import is_visible

KEYS_MAX: Final = 2**31 - 1
"""The highest count that Redis parses."""
_INVALID_COUNT: Final = "invalid numkeys value"
_OPTIONS: Final[Parsers] = {**dict.fromkeys(UNITS, bytes), b"KEEPTTL": None, b"NX": None, b"XX": None}


class _Setting(NamedTuple):
    """The arguments of MSETEX."""

    values: dict[bytes, bytes]
    options: Options
    expire_at_ms: int | None

    @property
    def has_condition(self) -> bool:
        return b"NX" in self.options or b"XX" in self.options


def _parse(words: list[bytes], *, now_ms: int) -> _Setting:
    count = parse_at_least(1, words[1], _INVALID_COUNT)
    if count > KEYS_MAX:
        raise ClientError(_INVALID_COUNT)
    end = 2 + 2 * count
    if end > len(words):
        raise ClientError("wrong number of key-value pairs")
    options = parse_expiring(words[end:], _OPTIONS)
    values = dict(zip(words[2:end:2], words[3:end:2], strict=True))
    return _Setting(values, options, moment_in(options, command=words[0], now_ms=now_ms))


def _events(words: list[bytes]) -> str:
    """Return the events of a command that has succeeded. Redis has them in the opposite order of those of SET."""
    return "expire,set" if any(word.upper() in UNITS for word in words[2 + 2 * int(words[1]) :]) else "set"


def _set_across(request: Request, _: Command) -> Steps:
    """Other commands can run between the check and the writes, except MSETNX and MSETEX with the same smallest key."""
    setting = _parse(request.words, now_ms=request.now_ms)
    steps = _set_each(request, setting)
    return exclusively(request, min(setting.values), steps) if setting.has_condition else steps


def _set_each(request: Request, setting: _Setting) -> Steps:
    keys, coordinator = list(setting.values), request.context.coordinator
    if setting.has_condition:
        records = yield Read(keys, keep=heading)
        if any(is_visible(record, request.now_ms) != (b"XX" in setting.options) for record in records):
            return ZERO
    coordinator.reads.check(keys, request.quorum)
    coordinator.writes.check(keys, request.quorum)
    expiry = [b"KEEPTTL"] if b"KEEPTTL" in setting.options else []
    if setting.expire_at_ms is not None:
        expiry = [b"PXAT", b"%d" % setting.expire_at_ms]
    reply = joined((yield Lead([[b"SET", key, value, *expiry] for key, value in setting.values.items()])))
    return ONE if reply == OK else reply


@write_command(
    f"MSETEX numkeys:integer (key value) ... [NX | XX] [{EXPIRY_SYNTAX} | KEEPTTL]",
    flags="write denyoom",
    group="string",
    since="8.4.0",
    across=_set_across,
    access=WRITE,
    event=KeyEvents(_events, only_del=True, repeats=True),
    key_flags="OW update",
    tips="request_policy:multi_shard response_policy:all_succeeded",
)
def msetex(db: Keyspace, words: list[bytes]) -> bytes:
    """Sets the string values of several keys with one expiration time, optionally only if all or none exist."""
    setting = _parse(words, now_ms=db.now_ms)
    if setting.has_condition and any(db.exists(key) != (b"XX" in setting.options) for key in setting.values):
        return ZERO
    for key, value in setting.values.items():
        store_string(db, key, value, db.expire_at_ms(key) if b"KEEPTTL" in setting.options else setting.expire_at_ms)
    return ONE
