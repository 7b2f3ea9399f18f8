"""The names under which the keys of databases are stored. Pure.

A *distributed* database divides its keys over the ring by their slots. In a *single-leader* database, all keys have the
same replicas and the same leader. Only database 0 can be distributed, and its keys are then stored as clients name
them. A key of a single-leader database is stored behind a prefix: `PREFIX_START`, and the number of the database. That
byte also tells the keys of a linearizable database, and its two hidden records (see `consensus.ballots`).

A *group* is what one leader orders, and one majority decides: a linearizable single-leader database, or a *shard* of
the distributed database while that is linearizable. A database has its own number as a group, and shard I has
DATABASES + I. The keys of all shards have the prefix `SHARDED`, and stay in the partitions of their slots.

Rule 1: Sessions and scripts add the prefix once, after the check of permissions. All code behind them sees stored
names, and calls `shown` for each one that it gives to a client.
Rule 2: A key of the distributed database that begins with `PREFIX_START` is escaped, so it reaches no other database.
"""

from __future__ import annotations

from typing import Final

DATABASES: Final = 16
SHARDS_DEFAULT: Final = 16
SHARDS_MAX: Final = 64
GROUPS: Final = DATABASES + SHARDS_MAX
PREFIX_START: Final = b"\xf7\x9c\x1e\xd4\x83\xb6\x0b\xe9"
"""Random bytes. No text in UTF-8 has the first one, so comparing it is nearly always enough."""
_FIRST_BYTE: Final = 0xF7
_BRACE: Final = 0x7B
NUMBER_AT: Final = 8
PREFIX_BYTES: Final = 9
_LINEARIZABLE: Final = 0x10
HIDDEN: Final = 0x20
"""`_LINEARIZABLE` or `HIDDEN` is added to the number of a database or a group, to form the last byte of a prefix."""
_SINGLE_LEADER_END: Final = HIDDEN + DATABASES
SHARDED_NUMBER: Final = HIDDEN + GROUPS
ESCAPED: Final = 0xFF
"""Stands in the place of the number in an escaped key."""
DISTRIBUTED: Final = b""
"""The prefix of the distributed database."""
SHARDED: Final = PREFIX_START + bytes((SHARDED_NUMBER,))
"""The prefix of the distributed database while it is linearizable."""
_ESCAPE: Final = PREFIX_START + bytes((ESCAPED,))


def prefix_for(database: int, *, is_distributed: bool) -> bytes:
    """Return the prefix of a database. `is_distributed` tells how the cluster keeps database 0."""
    return DISTRIBUTED if is_distributed and not database else PREFIX_START + bytes((database,))


def is_shard(group: int) -> bool:
    """Return whether a group is a shard of database 0. Every other group is a whole database, and has its number."""
    return group >= DATABASES


def linearizable_prefix(group: int) -> bytes:
    """Return the prefix of the keys of a group."""
    return SHARDED if is_shard(group) else PREFIX_START + bytes((_LINEARIZABLE + group,))


def hidden_key(group: int, name: bytes) -> bytes:
    """Return the stored name of a record about a group, which no client can name."""
    return PREFIX_START + bytes((HIDDEN + group,)) + name


def key_of_group(group: int) -> bytes:
    """Return a stored name that leads a command to the leader of a group."""
    return hidden_key(group, b"") if is_shard(group) else linearizable_prefix(group)


def name_of_group(group: int) -> str:
    """Return what the log calls a group."""
    return f"shard {group - DATABASES} of database 0" if is_shard(group) else f"the linearizable database {group}"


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


def is_single_leader(key: bytes) -> bool:
    """Return whether a stored key belongs to a single-leader database."""
    return has_prefix(key) and len(key) >= PREFIX_BYTES and key[NUMBER_AT] < _SINGLE_LEADER_END


def is_linearizable(key: bytes) -> bool:
    """Return whether a stored key, or a prefix, belongs to a linearizable database."""
    return has_prefix(key) and len(key) >= PREFIX_BYTES and _LINEARIZABLE <= key[NUMBER_AT] <= SHARDED_NUMBER


def is_sharded(key: bytes) -> bool:
    """Return whether a stored key, or a prefix, belongs to the distributed database while it is linearizable."""
    return has_prefix(key) and len(key) >= PREFIX_BYTES and key[NUMBER_AT] == SHARDED_NUMBER


def is_hidden(key: bytes) -> bool:
    """Return whether a stored name is that of a record about a group."""
    return has_prefix(key) and len(key) >= PREFIX_BYTES and HIDDEN <= key[NUMBER_AT] < SHARDED_NUMBER


def prefix_of(key: bytes) -> bytes:
    """Return the prefix of the database of a stored key. A prefix is also the stored name of the empty key."""
    if not has_prefix(key) or len(key) < PREFIX_BYTES or key[NUMBER_AT] > SHARDED_NUMBER:
        return DISTRIBUTED
    return key[:PREFIX_BYTES] if key[NUMBER_AT] < _SINGLE_LEADER_END else SHARDED


def scope_of(key: bytes) -> bytes:
    """Return a name for the keys whose commands keep their order in a pipeline: the database, or the hash tag.

    It is empty for a key of the distributed database that has no tag.
    """
    if is_single_leader(key):
        return key[:PREFIX_BYTES]
    if _BRACE not in key:  # When compiled, this is ten times as fast as `find`.
        return b""
    start = key.find(b"{")
    end = key.find(b"}", start)
    return key[start : end + 1] if end > start + 1 else b""


def database_of(key: bytes) -> int:
    """Return the number of the database of a stored key, or of a prefix."""
    return key[NUMBER_AT] % DATABASES if is_single_leader(key) else 0
