"""FT.CURSOR, and FT.AGGREGATE, which opens cursors.

Each page comes with a new ID. A client whose reply was lost sends the previous ID again, on a new connection, and gets
that page again. A client that repeats an ID on the same connection expects constant IDs, and gets the next page.
The first ID on another connection can mean either. It counts as a retry only if the earlier connection is gone.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from respkv.commands.search.queries import begin_query, check_permissions, query_words, run_query
from respkv.databases import database_of
from respkv.engine.context import Request
from respkv.engine.declare import command
from respkv.engine.spec import READ
from respkv.errors import ClientError, RefusalError, SyntaxProblemError
from respkv.ids import NodeId
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import OK, integer
from respkv.search.cluster.cursor_store import ClientConnection, Cursor, Rows
from respkv.search.cluster.questions import Target, digest_of
from respkv.search.results import Progress
from respkv.transport.steps import Step, Steps

if TYPE_CHECKING:
    from respkv.search.cluster.queries import Queries

_TAG_BITS: Final = 20
_NUMBER_BITS: Final = 33
"""An ID has 53 bits in all, because JavaScript rounds larger integers."""
REPEATS_MAX: Final = 5
"""How many times one page is sent again. This stops a client that sends a constant ID on ever new connections."""
_ADVICE: Final = "Send the ID of the latest reply, or use one connection for all pages"
_query_command = partial(
    command, group="search", flags="readonly", tips="nondeterministic_output_order", waits=True, covers_cluster=True
)


@_query_command("FT.AGGREGATE index query [step ...]", since="1.1.0")
def aggregate(request: Request) -> Steps:
    """Groups, computes and sorts the values of the documents that match a query."""
    return run_query(request, partial(_aggregate, request))


def _aggregate(request: Request, queries: Queries, target: Target) -> Steps:
    definition, context = target.definition, request.context
    aggregation, words = queries.parse_aggregation(target, query_words(request))
    options = aggregation.cursor
    if options is None:
        return (yield from queries.aggregate(target, aggregation, words, resp=request.resp))
    rows = yield from queries.rows_to_store(target, aggregation, words)
    idle_ms_max = context.cluster.settings.search_cursor_max_idle
    cursor = Cursor(
        number=context.rng.randrange(1, 1 << _NUMBER_BITS),
        database=target.database,
        index=definition.name,
        definition_length=len(definition.words),
        definition_digest=digest_of(definition.words),
        user=request.connection.user.name,
        words=words,
        count=options.count,
        idle_ms=min(options.idle_ms or idle_ms_max, idle_ms_max),
        has_rows=rows is not None,
        progress=Progress(),
    )
    page, progress = yield from queries.cursor_page(target, cursor, rows, resp=request.resp)
    cursor = _advanced(request, cursor, progress)
    if cursor.is_open:
        context.indexing.cursors.check_room(cursor, rows)
        yield from context.indexing.cursors.save(cursor, rows, [])
    return _reply(page, cursor)


@_query_command("FT.CURSOR action index cursor [option ...]", since="1.1.0")
def use_cursor(request: Request) -> Steps:
    """Reads the next rows of an aggregation (READ, with the option COUNT), or deletes its cursor (DEL)."""
    action, name, id_word, *options = request.words[1:]
    action, count = action.upper(), 0
    if action not in {b"READ", b"DEL", b"GC"}:
        raise ClientError("Unknown subcommand. FT.CURSOR has READ, DEL and GC")
    if action == b"READ" and len(options) == 2 and options[0].upper() == b"COUNT":
        count = parse_integer(options[1])
        if count < 0:
            raise ClientError("Bad value for COUNT: it must not be negative")
    elif options:
        raise SyntaxProblemError
    if not (id_word.isdigit() and len(id_word) <= 20):
        raise ClientError("Bad cursor ID")
    request.context.indexing.catalog.find((database_of(request.prefix), name))
    if action == b"GC":
        # Redis returns how many idle cursors it has freed. Here they are freed as soon as they expire.
        return integer(0)
    return (yield from _read(request, int(id_word), count) if action == b"READ" else _delete(request, int(id_word)))


def _find(request: Request, cursor_id: int) -> Generator[Step, Any, tuple[Cursor | None, list[NodeId]]]:
    """Return the newest state that knows an ID, if the client may use it, and the nodes that have a copy."""
    number, tag = divmod(cursor_id, 1 << _TAG_BITS)
    copies = yield from request.context.indexing.cursors.fetch(number)
    owner = database_of(request.prefix), request.connection.user.name
    known = [copy for copy in copies.values() if tag in {copy.tag, copy.asked_tag}]
    cursor = max(known, key=lambda copy: copy.version, default=None)
    if cursor is None or (cursor.database, cursor.user) != owner or any(copy.is_deleted for copy in copies.values()):
        return None, []
    return replace(cursor, version=max([copy.version for copy in copies.values()])), list(copies)


def _choose_page(request: Request, cursor: Cursor, tag: int, holders: list[NodeId]) -> Generator[Step, Any]:
    """Set a cursor to the page that the client means. Raises RefusalError if that is unclear."""
    if tag == cursor.tag:
        cursor.reuses_id, cursor.follows_ids, cursor.repeats = False, cursor.asked_progress is not None, 0
    elif cursor.reuses_id or cursor.reader == _connection_of(request):
        cursor.reuses_id = True
    elif cursor.asked_progress is not None:
        if cursor.repeats >= REPEATS_MAX:
            raise RefusalError(f"the page of this cursor ID was already repeated {REPEATS_MAX} times. {_ADVICE}")
        if not cursor.follows_ids and (
            yield from request.context.indexing.cursors.has_connected_reader(cursor, holders)
        ):
            raise RefusalError(f"another open connection has already read the page of this cursor ID. {_ADVICE}")
        cursor.progress, cursor.repeats = cursor.asked_progress, cursor.repeats + 1


def _read(request: Request, cursor_id: int, count: int) -> Steps:
    indexing, tag = request.context.indexing, cursor_id % (1 << _TAG_BITS)
    not_found = f"Cursor not found, id: {cursor_id}"
    cursor, holders = yield from _find(request, cursor_id)
    if cursor is None:
        raise ClientError(not_found)
    yield from _choose_page(request, cursor, tag, holders)
    definition = indexing.catalog.find((cursor.database, cursor.index))
    if not cursor.is_open or digest_of(definition.words[: cursor.definition_length]) != cursor.definition_digest:
        raise ClientError(not_found)
    check_permissions(request, definition, READ)
    if len(definition.words) > cursor.definition_length and not cursor.has_rows:
        # A new field can change which documents match and their order, or leave some out of the index.
        raise RefusalError("FT.ALTER has changed the index of the cursor. Start the aggregation again")
    queries, target = yield from begin_query(request, definition)
    cursor = replace(cursor, count=count or cursor.count, asked_tag=tag, asked_progress=cursor.progress)
    rows: Rows | None = None
    if cursor.has_rows:
        rows = yield from indexing.cursors.fetch_rows(cursor.number, holders)
    page, progress = yield from queries.cursor_page(target, cursor, rows, resp=request.resp)
    cursor = _advanced(request, cursor, progress)
    yield from indexing.cursors.save(cursor, rows, holders)
    return _reply(page, cursor)


def _delete(request: Request, cursor_id: int) -> Steps:
    cursor, holders = yield from _find(request, cursor_id)
    if cursor is None or not cursor.is_open:
        raise ClientError("Cursor does not exist")
    yield from request.context.indexing.cursors.save(replace(cursor, is_deleted=True, words=[]), None, holders)
    return OK


def _advanced(request: Request, cursor: Cursor, progress: Progress) -> Cursor:
    """Return the state after a page. Its tag is random, so that two attempts at one page cannot be confused."""
    tag = (cursor.asked_tag + request.context.rng.randrange(1, 1 << _TAG_BITS)) % (1 << _TAG_BITS)
    return replace(cursor, version=cursor.version + 1, tag=tag, progress=progress, reader=_connection_of(request))


def _connection_of(request: Request) -> ClientConnection:
    return ClientConnection(request.context.me, request.context.started_wall_ms, request.connection.id)


def _reply(page: bytes, cursor: Cursor) -> bytes:
    return b"*2\r\n%b:%d\r\n" % (page, cursor.number << _TAG_BITS | cursor.tag if cursor.is_open else 0)
