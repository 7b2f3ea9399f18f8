"""What the directives say about change streams: their patterns, their names, and the wrong settings. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from respkv.config.database_directives import LINEARIZABLE, Databases
from respkv.config.settings import Settings
from respkv.databases import DATABASES

HOME: Final = "change-stream-database"
DIRECTIVES: Final = (HOME, "change-stream-size", *(each.name for each in Databases.change_stream.each))
PATTERN_BYTES_MAX: Final = 1024
CHANGED: Final = b"changed"
RESCAN: Final = b"rescan"
"""The values that the fields of an entry can have."""
_WILDCARD: Final = re.compile(rb"[*?[\\]")


class WatchedKeys(NamedTuple):
    """The keys whose names the streams may have."""

    home: int
    """The database of the streams."""
    patterns: Mapping[int, bytes]


NO_STREAMS: Final = WatchedKeys(0, {})


def stream_key(database: int) -> bytes:
    """Return the name of the stream with the changes of a database."""
    return b"changes:%d" % database


def patterns_in(settings: Settings) -> dict[int, bytes]:
    """Return the pattern of each database that has a change stream."""
    texts = {each: settings.of_database(Databases.change_stream, each) for each in range(DATABASES)}
    return {each: text.encode("utf-8", "surrogateescape") for each, text in texts.items() if text}


def streams_in(directives: Mapping[str, str]) -> set[tuple[int, bytes]]:
    """Return the database and the name of each stream, given directives as CONFIG GET shows them."""
    home = int(directives.get(HOME) or Settings().change_stream_database)
    return {(home, stream_key(each.database)) for each in Databases.change_stream.each if directives.get(each.name)}


def literal_prefix(pattern: bytes) -> bytes:
    """Return bytes with which each matching name begins."""
    return _WILDCARD.split(pattern, maxsplit=1)[0]


def problem_of(settings: Settings) -> str:
    """Return why the streams cannot work, by the rule of `checks`, or an empty string."""
    home = settings.change_stream_database
    for database, pattern in patterns_in(settings).items():
        name = f"db{database}-change-stream"
        if len(pattern) > PATTERN_BYTES_MAX:
            return f"{name} may have at most {PATTERN_BYTES_MAX} bytes"
        if database == home:
            return f"{name} would report its own stream: first set {HOME} to another linearizable database"
        if settings.of_database(Databases.consistency, home) != LINEARIZABLE:
            return (
                f"{name} needs db{home}-consistency linearizable, because database {home} holds the streams. "
                f"Set that first, or choose another {HOME} for them. To undo it, first unset {name}"
            )
    return ""


def move_problem(*, before: Settings, after: Settings) -> str:
    """Return why the database of the streams cannot change, or an empty string. Their consumers would hear nothing."""
    kept = sorted(patterns_in(before).keys() & patterns_in(after).keys())
    if not kept or before.change_stream_database == after.change_stream_database:
        return ""
    return f"{HOME} cannot change while it holds streams: first unset db{kept[0]}-change-stream"
