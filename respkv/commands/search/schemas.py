"""FT.ALTER and aliases, which change the schema that clients use while their queries go on."""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import Any

from respkv import formats
from respkv.commands.search.queries import check_permissions, named_index
from respkv.databases import database_of
from respkv.engine.context import Request
from respkv.engine.declare import command
from respkv.engine.spec import READ
from respkv.errors import ClientError
from respkv.resp.writer import bulk, set_of
from respkv.search.alterations import parse_alteration
from respkv.search.cluster.catalog import Place
from respkv.search.definitions import NAME_BYTES_MAX, parse_definition
from respkv.transport.steps import Step, Steps

_schema_command = partial(command, group="search", waits=True, covers_cluster=True)


def _in_newer_format[Checked](
    request: Request, subject: str, check: Callable[[], Checked]
) -> Generator[Step, Any, Checked]:
    """Switch the format unless `check` refuses the command. It runs again afterwards, because the switch takes time."""
    upgrades = request.context.upgrades
    if not upgrades.has(formats.NEWER_INDEXES):
        check()
        yield from upgrades.require(formats.NEWER_INDEXES, subject)
    return check()


@_schema_command(
    "FT.ALTER index [SKIPINITIALSCAN] SCHEMA ADD field ...", flags="write denyoom", since="1.0.0", audited=True
)
def alter(request: Request) -> Steps:
    """Adds fields to an index."""
    indexing = request.context.indexing

    def check() -> tuple[Place, tuple[bytes, ...]]:
        definition = named_index(request)
        place, added = (database_of(request.prefix), definition.name), parse_alteration(definition, request.words[2:])
        if indexing.parts is not None:
            indexing.parts.indexes.check_room(place, parse_definition(definition.name, definition.words + added))
        return place, added

    place, added = yield from _in_newer_format(request, "FT.ALTER", check)
    return (yield from indexing.catalog.alter(place, added))


@_schema_command("FT.ALIASADD alias index", flags="write", since="1.0.0", audited=True)
def add_alias(request: Request) -> Steps:
    """Gives an index another name."""
    return _set_alias(request, may_exist=False)


@_schema_command("FT.ALIASUPDATE alias index", flags="write", since="1.0.0", audited=True)
def update_alias(request: Request) -> Steps:
    """Adds an alias, or moves it to another index."""
    return _set_alias(request, may_exist=True)


def _set_alias(request: Request, *, may_exist: bool) -> Steps:
    catalog, database = request.context.indexing.catalog, database_of(request.prefix)
    place, index = (database, request.words[1]), request.words[2]

    def check() -> None:
        if len(place[1]) > NAME_BYTES_MAX:
            raise ClientError(f"an alias is limited to {NAME_BYTES_MAX} bytes")
        if (database, index) in catalog.aliases:
            raise ClientError("Unknown index name (or name is an alias itself)")
        check_permissions(request, catalog.find((database, index)), READ)
        if place in catalog.aliases:
            if not may_exist:
                raise ClientError("Alias already exists")
            named_index(request)
        catalog.check_alias(place)

    yield from _in_newer_format(request, "an alias", check)
    return (yield from catalog.set_alias(place, index))


@_schema_command("FT.ALIASDEL alias", flags="write", since="1.0.0", audited=True)
def delete_alias(request: Request) -> Steps:
    """Deletes an alias, and keeps its index."""
    catalog, place = request.context.indexing.catalog, (database_of(request.prefix), request.words[1])
    catalog.check_cluster()
    if place not in catalog.aliases:
        raise ClientError("Alias does not exist")
    named_index(request)
    return (yield from catalog.drop([place]))


@_schema_command("FT.ALIASLIST index", flags="readonly", since="8.10.0", tips="nondeterministic_output_order")
def list_aliases(request: Request) -> bytes:
    """Returns the aliases of an index."""
    place = database_of(request.prefix), named_index(request).name
    return set_of([bulk(name) for name in request.context.indexing.catalog.aliases_of(place)], request.resp)
