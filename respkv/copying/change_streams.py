"""Recognizes the change streams of a cluster, which backups, restores, imports and exports leave alone.

A change stream describes the history of its own cluster. With a copy of it, consumer groups would seem up to date,
although they have missed changes.

Rule 1: A configured stream is not read from a source, and not overwritten, deleted, compared or counted in a target.
Rule 2: Any other key of such a name is ordinary data. If a stream of the target is in its way, that is a failure.
Rule 3: If the user may not ask for the configuration, a stream is recognized by its name and its last entry.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from respkv.client.redis_node import RedisNode
from respkv.config.change_streams import CHANGED, HOME, RESCAN, stream_key, streams_in
from respkv.copying.redis_source import AnyItem, Item, Large, scan_names
from respkv.databases import DATABASES
from respkv.datatypes.dumps import restored
from respkv.datatypes.kinds.streams import STREAM_KIND
from respkv.datatypes.types.entry_ids import FIRST_ID, LAST_ID
from respkv.errors import ClientError, as_text
from respkv.resp.replies import blobs_in

NAMES: Final = frozenset(map(stream_key, range(DATABASES)))
NAME_IS_TAKEN: Final = "a change stream has this name in the target. Use --into to choose another database"


def reserved_among(node: RedisNode, keys: Iterable[bytes], *, database: int | None = None) -> set[bytes]:
    """Return the keys under which a server keeps change streams, by default in the selected database.

    The server is only asked if a key has such a name. Nothing is cached, because the directives can change.
    """
    if not (names := set(NAMES.intersection(keys))):
        return names
    number = node.database if database is None else database
    if (configured := _configured(node)) is not None:
        return {name for name in names if (number, name) in configured}
    selected = node.in_database(number)
    # Without the configuration, only its last entry shows that a stream is a change stream.
    return {name for name in names if ends_with_changes(selected, name)}


def streams_among(node: RedisNode, keys: Iterable[bytes] = NAMES, *, database: int | None = None) -> set[bytes]:
    """Like `reserved_among`, but only the keys that exist and are streams."""
    if not (names := sorted(reserved_among(node, keys, database=database))):
        return set()
    selected = node if database is None else node.in_database(database)
    kinds = selected.ask(*[[b"TYPE", name] for name in names])
    selected.check_serving()
    found = {name for name, kind in zip(names, kinds, strict=True) if kind == b"stream"}
    # A user who may not read the watched keys may not use their stream either, but SCAN shows it.
    if refused := {name for name, kind in zip(names, kinds, strict=True) if isinstance(kind, Exception)}:
        found.update(*map(refused.intersection, scan_names(selected, b"changes:*")))
    return found


def scan_without_streams(node: RedisNode, pattern: bytes) -> Iterator[list[bytes]]:
    for names in scan_names(node, pattern):
        streams = streams_among(node, names)
        yield [name for name in names if name not in streams]


def _configured(node: RedisNode) -> set[tuple[int, bytes]] | None:
    """Return the database and the name of each stream, or None if the user may not ask."""
    (reply,) = node.ask([b"CONFIG", b"GET", b"*change-stream*"])
    if isinstance(reply, list):
        directives = dict(zip(map(as_text, reply[::2]), map(as_text, reply[1::2]), strict=True))
        return streams_in(directives) if HOME in directives else set()
    fields = node.info()
    if (home := fields.get("respkv_change_stream_database")) is not None:
        return {(int(home), name.encode()) for name in fields["respkv_change_stream_keys"].split(",") if name}
    if fields:
        # Nodes of 0.9.0 have change streams, but do not list them in INFO.
        return None if "respkv_change_stream_rescans" in fields else set()
    (commands,) = node.ask([b"COMMAND", b"INFO", b"RESPKV"])
    return set() if commands == [None] else None


def ends_with_changes(node: RedisNode, key: bytes) -> bool:
    """Return whether a key is a stream whose last entry is like those of a change stream."""
    (entries,) = node.ask([b"XREVRANGE", key, b"+", b"-", b"COUNT", 1])
    node.check_serving()
    return isinstance(entries, list) and bool(entries) and _are_changes(entries[0][1])


def is_copy_of_stream(item: AnyItem) -> bool:
    """Return whether a value is a stream with only the entries of a change stream, as in the backups of 0.9.0."""
    if isinstance(item, Large):
        return False
    try:
        if isinstance(item, Item):
            kind, elements = restored(item.payload)
            return kind is STREAM_KIND and _has_only_changes(kind.cells_of(elements))
        return item.kind is STREAM_KIND and _has_only_changes(item.elements)
    except ClientError:
        return False


def _has_only_changes(cells: Iterable[tuple[bytes, ...]]) -> bool:
    return all(_are_changes(blobs_in(value)) for name, value in cells if FIRST_ID <= name <= LAST_ID)


def _are_changes(fields: list[bytes]) -> bool:
    return {*fields[1::2]} <= {CHANGED, RESCAN}
