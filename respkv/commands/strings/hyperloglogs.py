"""Commands that estimate how many different elements were added.

The registers are stored in a string, in Redis's own format.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import reduce

from respkv import formats
from respkv.datatypes.types.hyperloglog import (
    EMPTY,
    added,
    cached,
    estimate,
    is_dense,
    is_packed,
    packed,
    united,
    unpacked,
)
from respkv.engine.context import Request
from respkv.engine.declare import internal, key_command, write_command
from respkv.engine.plans.cross_partition import lead_or_raise, raise_error, run_across
from respkv.engine.spec import BOTH, READ, WRITE, Command
from respkv.errors import ClientError, WrongTypeError
from respkv.keyspace import strings
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.internal_names import UNITE
from respkv.leader.notifications import KeyEvents
from respkv.resp.replies import blobs_in
from respkv.resp.writer import OK, ONE, ZERO, integer
from respkv.transport.steps import Lead, Steps


def _registers(value: bytes | None) -> bytes:
    """Return the registers in a string. Those of a missing key are empty."""
    if value is None:
        return EMPTY
    if not is_packed(value):
        raise WrongTypeError("Key is not a valid HyperLogLog string value.")
    registers = unpacked(value)
    if registers is None:
        raise ClientError("Corrupted HLL object detected", code="INVALIDOBJ")
    return registers


@write_command(
    "PFADD key [element ...]",
    flags="write denyoom fast",
    group="hyperloglog",
    since="2.8.9",
    access=WRITE,
    event="pfadd",
    key_flags="RW insert",
)
def pfadd(db: Keyspace, words: list[bytes]) -> bytes:
    """Adds elements to a HyperLogLog key. Creates the key if it doesn't exist."""
    value = db.string(words[1])
    if value is not None and is_packed(value) and len(words) == 2:
        # Redis does not look at the registers then, which may be damaged.
        return ZERO
    before = _registers(value)
    after = added(before, words[2:])
    if value is not None and after == before:
        return ZERO
    strings.set_registers(db, words[1], packed(after, dense=value is not None and is_dense(value)))
    return ONE


@key_command(
    "PFCOUNT key ...", flags="readonly", group="hyperloglog", since="2.8.9", may_replicate=True, key_flags="RW access"
)
def pfcount(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the approximated cardinality of the set(s) observed by the HyperLogLog key(s)."""
    if len(words) == 2:
        value = db.string_read(words[1])
        found = cached(value) if value is not None and is_packed(value) else None
        return integer(estimate(_registers(value)) if found is None else found)
    return integer(estimate(reduce(united, (_registers(db.string_read(key)) for key in dict.fromkeys(words[1:])))))


def _merged(values: Iterable[bytes | None]) -> bytes:
    """Return the HyperLogLog that includes all of these."""
    merged, dense = EMPTY, False
    for value in values:
        merged = united(merged, _registers(value))
        dense = dense or (value is not None and is_dense(value))
    return packed(merged, dense=dense)


def _value_in(reply: bytes) -> bytes | None:
    raise_error(reply)
    return next(iter(blobs_in(reply)), None)


def _merge_across(request: Request, command: Command) -> Steps:
    """Let the leader of the destination merge the sources into it.

    Writing a copy over the destination would remove what has arrived from other leaders meanwhile.
    """
    if not request.context.upgrades.want(formats.UNIONS):
        return (yield from run_across(request, command))
    keys = list(dict.fromkeys(request.words[1:]))
    destination, *sources = yield Lead([[b"GET", key] for key in keys], 2, request.context.limits.budget().keep)
    _registers(_value_in(destination))  # As in Redis, the first key with an error decides the reply.
    (reply,) = yield from lead_or_raise([[UNITE, keys[0], _merged(map(_value_in, sources))]])
    return reply


@internal(UNITE, event=KeyEvents("pfadd"))
def unite(db: Keyspace, words: list[bytes]) -> bytes:
    """Merge packed HyperLogLogs into that of a key."""
    strings.set_registers(db, words[1], _merged([db.string(words[1]), *words[2:]]))
    return OK


@write_command(
    "PFMERGE destkey:key [sourcekey:key ...]",
    flags="write denyoom",
    group="hyperloglog",
    since="2.8.9",
    access=(BOTH, READ),
    across=_merge_across,
    event="pfadd",
    key_flags="RW access insert, RO access",
)
def pfmerge(db: Keyspace, words: list[bytes]) -> bytes:
    """Merges one or more HyperLogLog values into a single key."""
    strings.set_registers(db, words[1], _merged(map(db.string, dict.fromkeys(words[1:]))))
    return OK
