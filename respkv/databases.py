"""The names under which the keys of databases are stored. Pure.

The keys of a database are either *spread* over the ring by their slots, or *together*: they have the same replicas and
the same leader. Only database 0 can be spread, and its keys are stored as clients name them. A key of a database that
is together is stored behind a prefix: `PREFIX_START`, and the number of the database. That byte also
tells the keys of a linearizable database, and its two hidden records (see `consensus.ballots`).

Rule 1: Sessions and scripts add the prefix once, after the check of rights. All code behind them sees stored names, and
calls `shown` for each one that it gives to a client.
Rule 2: A key of the spread database that begins with `PREFIX_START` is escaped, so that it reaches no other database.
"""

from __future__ import annotations

from typing import Final

DATABASES: Final = 16
PREFIX_START: Final = b"\xf7\x9c\x1e\xd4\x83\xb6\x0b\xe9"
"""Random bytes. No text in UTF-8 has the first one, so comparing it is nearly always enough."""
_FIRST_BYTE: Final = 0xF7
NUMBER_AT: Final = 8
PREFIX_BYTES: Final = 9
_LINEARIZABLE: Final = 0x10
HIDDEN: Final = 0x20
_KINDS_END: Final = 0x30
"""The first two are added to the number."""
ESCAPED: Final = 0xFF
"""Stands in the place of the number in an escaped key."""
SPREAD: Final = b""
"""The prefix of the spread database."""
_ESCAPE: Final = PREFIX_START + bytes((ESCAPED,))


def prefix_for(database: int, *, is_spread: bool) -> bytes:
    """Return the prefix of a database. `is_spread` tells how the cluster keeps database 0."""
    return SPREAD if is_spread and not database else PREFIX_START + bytes((database,))


def linearizable_prefix(database: int) -> bytes:
    """Return the prefix of a database while it is linearizable."""
    return PREFIX_START + bytes((_LINEARIZABLE + database,))


def hidden_key(database: int, name: bytes) -> bytes:
    """Return the stored name of a record about a database, which no client can name."""
    return PREFIX_START + bytes((HIDDEN + database,)) + name


def has_prefix(key: bytes) -> bool:
    return len(key) >= NUMBER_AT and key[0] == _FIRST_BYTE and key.startswith(PREFIX_START)


def stored(prefix: bytes, key: bytes) -> bytes:
    """Return the name under which a client's key is stored."""
    if len(prefix):
        return prefix + key
    return _ESCAPE + key if has_prefix(key) else key


def shown(key: bytes) -> bytes:
    """Return the name by which clients know a stored key."""
    return key[PREFIX_BYTES:] if has_prefix(key) else key


def begins_with_any(name: bytes, prefixes: list[bytes]) -> bool:
    """Return whether a name that clients know has one of some prefixes that they have chosen."""
    for prefix in prefixes:  # noqa: SIM110 - compiled, this is faster than `startswith` with a tuple
        if name.startswith(prefix):
            return True
    return False


def is_together(key: bytes) -> bool:
    """Return whether a stored key belongs to a database that is together."""
    return has_prefix(key) and len(key) >= PREFIX_BYTES and key[NUMBER_AT] < _KINDS_END


def is_linearizable(key: bytes) -> bool:
    """Return whether a stored key, or a prefix, belongs to a linearizable database."""
    return is_together(key) and key[NUMBER_AT] >= _LINEARIZABLE


def prefix_of(key: bytes) -> bytes:
    """Return the prefix of the database of a stored key. A prefix is also the stored name of the empty key."""
    return key[:PREFIX_BYTES] if is_together(key) else SPREAD


def database_of(key: bytes) -> int:
    """Return the number of the database of a stored key, or of a prefix."""
    return key[NUMBER_AT] % DATABASES if is_together(key) else 0
