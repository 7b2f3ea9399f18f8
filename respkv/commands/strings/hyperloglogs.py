"""Commands that estimate how many different elements were added.

The registers are stored in a string, in Redis's own format.
"""

from __future__ import annotations

from functools import reduce

from respkv.datatypes.hyperloglog import EMPTY, added, cached, estimate, is_dense, is_packed, packed, united, unpacked
from respkv.engine.declare import key_command, write_command
from respkv.engine.spec import BOTH, READ, WRITE
from respkv.errors import ClientError, WrongTypeError
from respkv.leader.keyspace import Keyspace
from respkv.resp.writer import OK, ONE, ZERO, integer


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
    db.set_string(words[1], packed(after, dense=value is not None and is_dense(value)), db.expire_at_ms(words[1]))
    return ONE


@key_command("PFCOUNT key ...", flags="readonly", group="hyperloglog", since="2.8.9", may_replicate=True)
def pfcount(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the approximated cardinality of the set(s) observed by the HyperLogLog key(s)."""
    if len(words) == 2:
        value = db.string_read(words[1])
        found = cached(value) if value is not None and is_packed(value) else None
        return integer(estimate(_registers(value)) if found is None else found)
    return integer(estimate(reduce(united, (_registers(db.string_read(key)) for key in dict.fromkeys(words[1:])))))


@write_command(
    "PFMERGE destkey:key [sourcekey:key ...]",
    flags="write denyoom",
    group="hyperloglog",
    since="2.8.9",
    access=(BOTH, READ),
    event="pfadd",
)
def pfmerge(db: Keyspace, words: list[bytes]) -> bytes:
    """Merges one or more HyperLogLog values into a single key."""
    merged, dense = EMPTY, False
    for key in dict.fromkeys(words[1:]):
        value = db.string(key)
        merged = united(merged, _registers(value))
        dense = dense or (value is not None and is_dense(value))
    db.set_string(words[1], packed(merged, dense=dense), db.expire_at_ms(words[1]))
    return OK
