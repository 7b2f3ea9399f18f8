"""COPY and RENAME: they write what a key of any type holds under another name."""

from __future__ import annotations

from respkv.commands.shared.options import options_in
from respkv.engine.declare import write_command
from respkv.engine.spec import BOTH, READ, WRITE
from respkv.errors import ClientError
from respkv.leader.keyspace import Keyspace
from respkv.leader.notifications import KeyEvents
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import OK, ONE, ZERO


@write_command(
    "COPY source:key destination:key [DB destination-db:integer] [REPLACE]",
    flags="write denyoom",
    group="generic",
    since="6.2.0",
    access=(READ, WRITE),
    event="copy_to",
)
def copy(db: Keyspace, words: list[bytes]) -> bytes:
    """Copies the value of a key to a new key."""
    replaces = False
    for option, arguments in options_in(words[3:], {b"REPLACE": 0, b"DB": 1}):
        if option == b"REPLACE":
            replaces = True
        elif parse_integer(arguments[0]):
            raise ClientError("DB index is out of range")
    source, destination = words[1:3]
    if source == destination:
        raise ClientError("source and destination objects are the same")
    if not db.exists(source) or (db.exists(destination) and not replaces):
        return ZERO
    db.copy(source, destination)
    return ONE


@write_command(
    "RENAME key newkey:key",
    flags="write",
    group="generic",
    access=(BOTH, WRITE),
    event=KeyEvents("rename_from rename_to", omits_del=True),
)
def rename(db: Keyspace, words: list[bytes]) -> bytes:
    """Renames a key and overwrites the destination."""
    _rename(db, words)
    return OK


@write_command(
    "RENAMENX key newkey:key",
    flags="write fast",
    group="generic",
    access=(BOTH, WRITE),
    event=KeyEvents("rename_from rename_to", omits_del=True),
)
def renamenx(db: Keyspace, words: list[bytes]) -> bytes:
    """Renames a key only when the target key name doesn't exist."""
    if db.exists(words[1]) and db.exists(words[2]):
        return ZERO
    _rename(db, words)
    return ONE


def _rename(db: Keyspace, words: list[bytes]) -> None:
    source, destination = words[1:3]
    if not db.exists(source):
        raise ClientError("no such key")
    if source != destination:
        db.copy(source, destination)
        db.delete(source)
