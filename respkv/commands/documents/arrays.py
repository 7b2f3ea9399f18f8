"""The commands on the arrays of a document."""

from __future__ import annotations

from itertools import chain
from typing import Final

from respkv.commands.documents.drafts import Draft
from respkv.commands.documents.matches import (
    NoDocumentError,
    change_each,
    describe_each,
    first_of,
    last_change,
    no_such_path,
    optional_path,
    parse_index,
    reply_to_change,
    values_at,
)
from respkv.datatypes.json.paths import Location, parse_path
from respkv.datatypes.json.texts import Json, decode, encode
from respkv.engine.declare import key_command, write_command
from respkv.engine.spec import BOTH, WRITE
from respkv.errors import ArgumentCountError, ClientError
from respkv.keyspace.keyspace import Keyspace
from respkv.resp.writer import bulk, integer

_NO_ARRAY: Final = "not an array"


@write_command(
    "JSON.ARRAPPEND key path value ...", flags="write denyoom", group="json", access=WRITE, event="json.arrappend"
)
def json_arrappend(db: Keyspace, words: list[bytes]) -> bytes:
    """Extends each array that a path matches with JSON values, and replies with the new lengths."""
    path, values = parse_path(words[2]), [decode(word) for word in words[3:]]

    def append(draft: Draft, location: Location, elements: Json) -> bytes:
        draft.insert(location, len(elements), values)
        return integer(len(elements) + len(values))

    parts = change_each(db, words[1], path, types=(list,), change=append)
    if path.is_legacy:
        return last_change(parts, text=path.given, or_else=_NO_ARRAY)
    return reply_to_change(db, path, parts, or_else=_NO_ARRAY)


@write_command(
    "JSON.ARRINSERT key path index:integer value ...",
    flags="write denyoom",
    group="json",
    access=WRITE,
    event="json.arrinsert",
)
def json_arrinsert(db: Keyspace, words: list[bytes]) -> bytes:
    """Puts JSON values before an index of each array that a path matches, and replies with the new lengths."""
    path, index, values = parse_path(words[2]), parse_index(words[3]), [decode(word) for word in words[4:]]

    def insert(draft: Draft, location: Location, elements: Json) -> bytes:
        if abs(index) > len(elements):
            raise ClientError("index out of bounds")
        draft.insert(location, index + len(elements) if index < 0 else index, values)
        return integer(len(elements) + len(values))

    return reply_to_change(db, path, change_each(db, words[1], path, types=(list,), change=insert), or_else=_NO_ARRAY)


@write_command(
    "JSON.ARRPOP key [path [index:integer]]",
    flags="write",
    group="json",
    access=BOTH,
    event="json.arrpop",
    key_flags="RW access delete",
)
def json_arrpop(db: Keyspace, words: list[bytes]) -> bytes:
    """Removes and returns an element of the arrays at a path: the last one, or the one nearest to an index."""
    path, index = optional_path(words, further=1), parse_index(words[3]) if len(words) > 3 else -1

    def pop(draft: Draft, location: Location, elements: Json) -> bytes:
        if not elements:
            return db.nil
        nearest = _nearest(index, len(elements))
        draft.remove_elements(location, [nearest])
        return bulk(encode(elements[nearest]))

    return reply_to_change(db, path, change_each(db, words[1], path, types=(list,), change=pop), or_else=_NO_ARRAY)


@write_command(
    "JSON.ARRTRIM key path start:integer stop:integer",
    flags="write",
    group="json",
    access=WRITE,
    event="json.arrtrim",
    key_flags="RW delete",
)
def json_arrtrim(db: Keyspace, words: list[bytes]) -> bytes:
    """Keeps only the elements from start to stop of the arrays at a path."""
    path, start, stop = parse_path(words[2]), parse_index(words[3]), parse_index(words[4])

    def trim(draft: Draft, location: Location, elements: Json) -> bytes:
        length = len(elements)
        first = length if start >= length else _nearest(start, length)
        end = max(first, min(_nearest(stop, length) + 1, length))
        draft.remove_elements(location, chain(range(first), range(end, length)))
        return integer(end - first)

    return reply_to_change(db, path, change_each(db, words[1], path, types=(list,), change=trim), or_else=_NO_ARRAY)


def _nearest(index: int, length: int) -> int:
    """Resolve a negative index, and clamp it to the elements of an array. Returns 0 for an empty array."""
    return max(index + length if index < 0 else min(index, length - 1), 0)


@key_command("JSON.ARRLEN key [path]", flags="readonly", group="json")
def json_arrlen(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the lengths of the arrays at a path."""
    path = optional_path(words)
    values = values_at(db, words[1], path)
    if not path.is_legacy:
        if values is None:
            raise NoDocumentError
        return describe_each(db, values, list, lambda elements: integer(len(elements)))
    if values is None:
        return db.nil
    if not values or not isinstance(values[0], list):
        raise no_such_path(path.given, or_else=_NO_ARRAY if values else "")
    return integer(len(values[0]))


@key_command("JSON.ARRINDEX key path value [start:integer [stop:integer]]", flags="readonly", group="json")
def json_arrindex(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the first index of a JSON value in the arrays at a path, or -1. A stop of 0 is the end."""
    if len(words) > 6:
        raise ArgumentCountError(words[0])
    path, wanted = parse_path(words[2]), decode(words[3])
    start, stop = [*map(parse_index, words[4:]), 0, 0][:2]

    def find(elements: Json) -> bytes:
        return integer(_index_of(wanted, elements, start=start, stop=stop))

    values = values_at(db, words[1], path)
    if values is None:
        raise no_such_path(path.given)
    return find(first_of(values, list, path)) if path.is_legacy else describe_each(db, values, list, find)


def _index_of(wanted: Json, elements: list[Json], *, start: int, stop: int) -> int:
    index = _nearest(start, len(elements))
    while True:
        try:
            index = elements.index(wanted, index, stop or len(elements))
        except ValueError:
            return -1
        if _have_same_types(elements[index], wanted):
            return index
        index += 1


def _have_same_types(left: Json, right: Json) -> bool:
    """Compare the types of two values that are equal in Python. Redis distinguishes 1, 1.0 and `true`."""
    if isinstance(left, dict):
        return all(_have_same_types(member, right[name]) for name, member in left.items())
    if isinstance(left, list):
        return all(map(_have_same_types, left, right, strict=False))
    return type(left) is type(right)
