"""Commands that create, describe and drop indexes."""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import Any, Final

from respkv import formats
from respkv.commands.search.queries import begin_query, check_permissions, named_index, run_query
from respkv.databases import database_of
from respkv.engine.context import Request
from respkv.engine.declare import command
from respkv.engine.plans.cross_partition import lead_or_raise
from respkv.engine.spec import BOTH, READ
from respkv.errors import ClientError, SyntaxProblemError
from respkv.resp.writer import bulk, set_of
from respkv.search.approximation import without_exact, words_to_store
from respkv.search.cluster.catalog import NoIndexError
from respkv.search.definitions import Definition, parse_definition
from respkv.search.initial_scan import with_start
from respkv.transport.steps import Step, Steps

DELETED_PER_ROUND: Final = 250
_index_command = partial(command, group="search", waits=True, covers_cluster=True)


@_index_command(
    "FT.CREATE index definition ...", flags="write denyoom", since="1.0.0", needs=formats.SEARCH, audited=True
)
def create(request: Request) -> Steps:
    """Creates an index of the hashes or JSON documents whose keys have certain prefixes."""
    context, name, given = request.context, request.words[1], request.words[2:]
    definition = parse_definition(name, without_exact(given))
    is_exact = len(definition.words) < len(given)
    definition = with_start(definition, stamp=context.cluster.new_stamp())
    marked = words_to_store(definition, is_exact=is_exact)
    check_permissions(request, definition, READ)
    if definition.options_since_0_8_0 and (obstacle := context.upgrades.obstacle_to_release((0, 8))):
        raise ClientError(f"{definition.options_since_0_8_0[0]} needs respkv 0.8.0 on all nodes, but {obstacle}")
    if definition.needs_newer_format:
        yield from context.upgrades.require(formats.NEWER_INDEXES, "this definition of an index")
    place = database_of(request.prefix), name
    catalog = context.indexing.catalog
    if context.store.elements.is_full and place not in catalog.defined and place not in catalog.aliases:
        raise context.store.elements.why_full()
    words = marked if context.upgrades.has(formats.NEWER_INDEXES) else definition.words
    return (yield from catalog.create(place, words))


@_index_command("FT.INFO index", flags="readonly", since="1.0.0", tips="nondeterministic_output")
def info(request: Request) -> Steps:
    """Returns the definition of an index, and how many documents it has."""
    counts = request.context.indexing.cursors.counts
    return run_query(
        request,
        lambda queries, target: queries.info(
            target, counts(target.database, target.definition.name), resp=request.resp
        ),
    )


@_index_command("FT._LIST", flags="readonly", since="2.0.0", tips="nondeterministic_output_order")
def list_indexes(request: Request) -> bytes:
    """Returns the names of the indexes of the database."""
    catalog = request.context.indexing.catalog
    catalog.check_cluster()
    entries = catalog.entries_in([database_of(request.prefix)])
    return set_of([bulk(entry.name) for entry in entries], request.resp)


@_index_command("FT.DROPINDEX index [DD]", flags="write", since="2.0.0", categories="dangerous", audited=True)
def drop_index(request: Request) -> Steps:
    """Deletes an index. With DD, it first deletes the documents in it."""
    try:
        return (yield from _drop(request, deletes_keys=_has_option(request, b"DD")))
    except NoIndexError:
        # Redis OM for Node.js compares the whole reply, so it cannot begin with ERR. That for .NET needs the capital I.
        raise ClientError("Index name", code="Unknown") from None


@_index_command("FT.DROP index [KEEPDOCS]", flags="write", since="1.0.0", categories="dangerous", audited=True)
def drop(request: Request) -> Steps:
    """Deletes an index, and the documents in it unless KEEPDOCS is given."""
    return _drop(request, deletes_keys=not _has_option(request, b"KEEPDOCS"))


def _has_option(request: Request, option: bytes) -> bool:
    """Return whether the command has its only option. Some releases of redis-py send an empty word for none."""
    options = [word.upper() for word in request.words[2:] if word]
    if options not in ([], [option]):
        raise SyntaxProblemError
    return bool(options)


def _drop(request: Request, *, deletes_keys: bool) -> Steps:
    """Drop an index. The definition is deleted last, so that a client can repeat the command after an error."""
    definition = named_index(request, BOTH if deletes_keys else READ)
    if deletes_keys:
        yield from _delete_documents(request, definition)
    return (yield from request.context.indexing.catalog.drop([(database_of(request.prefix), definition.name)]))


def _delete_documents(request: Request, definition: Definition) -> Generator[Step, Any]:
    """Delete the documents of an index in rounds.

    The number of rounds is fixed at the start: those that the initial documents need, plus one. So the command ends
    even if clients keep writing.
    """
    queries, target = yield from begin_query(request, definition)
    total, keys = yield from queries.some_keys(target, DELETED_PER_ROUND)
    for _ in range(total // DELETED_PER_ROUND + 2):
        if not keys:
            return
        yield from lead_or_raise([[b"DEL", key] for key in keys])
        queries, target = yield from begin_query(request, definition)
        _, keys = yield from queries.some_keys(target, DELETED_PER_ROUND)
