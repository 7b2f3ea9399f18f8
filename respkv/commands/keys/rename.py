"""COPY, MOVE and RENAME: they write what a key of any type holds under another name, or in another database.

Another database has another leader, so MOVE and COPY with DB run on copies (see `engine.plans.cross_partition`).
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final

from respkv import formats
from respkv.commands.shared.gathering import check_whole
from respkv.commands.shared.options import options_in
from respkv.databases import DATABASES, database_of, is_linearizable, prefix_of, shown, stored
from respkv.engine.context import Request
from respkv.engine.declare import command, internal, write_command
from respkv.engine.plans.cross_partition import run_across
from respkv.engine.spec import BOTH, READ, WRITE, Command, KeyPositions, Where
from respkv.engine.table import INTERNAL
from respkv.errors import ClientError, CrossSlotError, RefusalError
from respkv.keyspace import copying
from respkv.keyspace.keyspace import Keyspace
from respkv.keyspace.limits import IN_PARTS
from respkv.leader.notifications import NO_EVENT, KeyEvents
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import OK, ONE, ZERO
from respkv.transport.steps import Lead, Step, Steps

_COPY_OPTIONS: Final = {b"REPLACE": 0, b"DB": 1}
_MOVE_KEY: Final = b"@move-key"
_SAME: Final = "source and destination objects are the same"
_OTHER_DATABASE: Final = "a script cannot write to another database, because that has another leader"


def _name_in(request: Request, database: int, key: bytes) -> Generator[Step, Any, bytes]:
    """Return the stored name of a key in another database, once the cluster has that database."""
    context = request.context
    if database:
        yield from context.upgrades.require(formats.DATABASES, f"database {database}")
    prefix = context.prefix_for(database)
    if prefix != prefix_of(key) and (is_linearizable(prefix) or is_linearizable(key)):
        raise CrossSlotError("a key cannot be moved or copied into or out of a linearizable database in one step")
    return stored(prefix, shown(key))


def _copy_where(words: list[bytes]) -> Where:
    return Where.COPIES if any(word.upper() == b"DB" for word in words[3:]) else Where.LEADER


def _copy_databases(words: list[bytes]) -> list[bytes]:
    return [words[place + 1] for place in range(3, len(words) - 1) if words[place].upper() == b"DB"]


def _copy_across(request: Request, entry: Command) -> Steps:
    name, source, destination, *rest = request.words
    database, options = database_of(source), []
    for option, arguments in options_in(rest, _COPY_OPTIONS):
        if option == b"DB":
            database = request.context.parse_database(arguments[0])
        else:
            options = [option]
    destination = yield from _name_in(request, database, destination)
    words, home_of = [name, source, destination, *options], request.context.store.layout.home_of
    if home_of(source) != home_of(destination):
        return (yield from run_across(_with_words(request, words), entry))
    (reply,) = yield Lead([words], request.resp)
    return bytes(reply)


def _check_same_database(key: bytes, word: bytes) -> None:
    number = parse_integer(word)
    if not 0 <= number < DATABASES:
        raise ClientError("DB index is out of range")
    if number != database_of(key):
        raise RefusalError(_OTHER_DATABASE)


def _with_words(request: Request, words: list[bytes]) -> Request:
    return Request(request.context, words, client=request.client, resp=request.resp, quorum=request.quorum)


@write_command(
    "COPY source:key destination:key [DB destination-db:integer] [REPLACE]",
    flags="write denyoom",
    group="generic",
    since="6.2.0",
    where=_copy_where,
    across=_copy_across,
    names_databases=_copy_databases,
    access=(READ, WRITE),
    event="copy_to",
    key_flags="RO access, OW update",
    instead=IN_PARTS,
)
def copy(db: Keyspace, words: list[bytes]) -> bytes:
    """Duplicates a key with its expiry, also into another database. An existing target needs REPLACE."""
    source, destination = words[1:3]
    replaces = False
    for option, arguments in options_in(words[3:], _COPY_OPTIONS):
        if option == b"REPLACE":
            replaces = True
        else:
            _check_same_database(source, arguments[0])
    if source == destination:
        raise ClientError(_SAME)
    if not db.exists(source) or (db.exists(destination) and not replaces):
        return ZERO
    check_whole(db, words, source)
    copying.copy(db, source, destination)
    return ONE


def _move_across(request: Request, _: Command) -> Steps:
    source = request.words[1]
    destination = yield from _name_in(request, request.context.parse_database(request.words[2]), source)
    if source == destination:
        raise ClientError(_SAME)
    return (yield from run_across(_with_words(request, [_MOVE_KEY, source, destination]), INTERNAL[_MOVE_KEY]))


@write_command(
    "MOVE key db:integer",
    flags="write fast",
    group="generic",
    where=Where.COPIES,
    across=_move_across,
    names_databases=lambda words: words[2:],
    access=BOTH,
    event=NO_EVENT,
    instead=IN_PARTS,
)
def move(_: Keyspace, words: list[bytes]) -> bytes:
    """Transfers a key from the selected database to the given one, unless its name is taken there."""
    # Only scripts call this function.
    _check_same_database(words[1], words[2])
    raise ClientError(_SAME)


@internal(_MOVE_KEY, keys=KeyPositions(1, 2, 1), event=KeyEvents("move_from move_to", omits_del=True))
def move_key(db: Keyspace, words: list[bytes]) -> bytes:
    """Run MOVE on the copies of a key in two databases."""
    return renamenx(db, words) if db.exists(words[1]) else ZERO


@command(
    "SWAPDB index1:integer index2:integer",
    flags="write fast",
    group="server",
    since="4.0.0",
    categories="keyspace dangerous",
    names_databases=lambda words: words[1:],
    unsupported=True,
)
def swapdb(_: Request) -> bytes:
    """Returns an error, because each database has its own replicas."""
    raise ClientError(
        "SWAPDB is not supported, because each database has its own replicas and leader. "
        "Let the clients select the other database, or use MOVE"
    )


@write_command(
    "RENAME key newkey:key",
    flags="write",
    group="generic",
    access=(BOTH, WRITE),
    event=KeyEvents("rename_from rename_to", omits_del=True),
    key_flags="RW access delete, OW update",
    instead=IN_PARTS,
)
def rename(db: Keyspace, words: list[bytes]) -> bytes:
    """Gives a value a new name, replacing whatever had that name. Each element is written again."""
    _rename(db, words)
    return OK


@write_command(
    "RENAMENX key newkey:key",
    flags="write fast",
    group="generic",
    access=(BOTH, WRITE),
    event=KeyEvents("rename_from rename_to", omits_del=True),
    key_flags="RW access delete, OW insert",
    instead=IN_PARTS,
)
def renamenx(db: Keyspace, words: list[bytes]) -> bytes:
    """Gives a value a new name if that is free, and replies 1. If it is taken, the reply is 0."""
    if db.exists(words[1]) and db.exists(words[2]):
        return ZERO
    _rename(db, words)
    return ONE


def _rename(db: Keyspace, words: list[bytes]) -> None:
    source, destination = words[1:3]
    if not db.exists(source):
        raise ClientError("no such key")
    if source != destination:
        check_whole(db, words, source)
        copying.copy(db, source, destination)
        db.delete(source)
