"""Finds the values that a command's path matches, and builds the reply for a JSONPath or a legacy path.

For a path with `$`, the reply is a list with an element for each match, which is null if the value has the wrong type.
For a legacy path, a read replies for the first match, and a write for the last match that it changed. The errors of
legacy paths differ from command to command, as in Redis.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from respkv.commands.documents.drafts import Draft, deepest_first
from respkv.datatypes.json.paths import Location, Path, parse_path
from respkv.datatypes.json.texts import Json
from respkv.datatypes.kinds.documents import DOCUMENT_KIND
from respkv.errors import ClientError, SyntaxProblemError, WrongTypeError
from respkv.keyspace.keyspace import Keyspace
from respkv.resp.numbers import INTEGER_MAX, parse_integer
from respkv.resp.writer import array

_TYPE_NAMES: Final[dict[type, str]] = {
    dict: "object",
    list: "array",
    str: "string",
    int: "integer",
    float: "number",
    bool: "boolean",
    type(None): "null",
}

Change = Callable[[Draft, Location, Json], bytes]
"""Records the change of one value in the draft, and returns that value's part of the reply."""


class NoDocumentError(ClientError):
    """The key does not exist."""

    text = "could not perform this operation on a key that doesn't exist"


def no_such_path(text: str, *, or_else: str = "") -> ClientError:
    return ClientError(f"Path '{text}' does not exist" + (or_else and f" or {or_else}"))


def wrong_type(expected: str, *, found: str) -> ClientError:
    return WrongTypeError(f"wrong type of path value - expected {expected} but found {found}")


def type_name(value: Json) -> str:
    return "number" if isinstance(value, int) and value > INTEGER_MAX else _TYPE_NAMES[type(value)]


def optional_path(words: list[bytes], *, at: int = 2, further: int = 0) -> Path:
    """Return the path at a position, or the root. At most `further` words may follow it."""
    if len(words) > at + 1 + further:
        raise SyntaxProblemError
    return parse_path(words[at] if len(words) > at else b".")


def parse_index(word: bytes) -> int:
    return parse_integer(word, "Couldn't parse as integer")


def values_at(db: Keyspace, key: bytes, path: Path) -> list[Json] | None:
    """Return the matches of a path, or None if the key does not exist."""
    document = db.read(key, DOCUMENT_KIND)
    return None if document is None else path.values(document.value())


def describe_each(db: Keyspace, values: list[Json], wanted: type, describe: Callable[[Json], bytes]) -> bytes:
    """Return the reply of a read for a path with `$`.

    Descriptions are cached and charged to the budget, because a union can name a long value many times.
    """
    budget = db.limits.budget()
    known: dict[int, bytes] = {}
    parts: list[bytes] = []
    for value in values:
        if id(value) not in known:
            known[id(value)] = describe(value) if isinstance(value, wanted) else db.nil
        parts.append(budget.keep(known[id(value)]))
    return array(parts)


def first_of(values: list[Json], wanted: type, path: Path) -> Json:
    """Return the value that a command reads for a legacy path."""
    if not values:
        raise no_such_path(path.text)
    if not isinstance(values[0], wanted):
        raise wrong_type(_TYPE_NAMES[wanted], found=type_name(values[0]))
    return values[0]


def change_each(db: Keyspace, key: bytes, path: Path, *, types: tuple[type, ...], change: Change) -> list[bytes | None]:
    """Change each match of one of these types, and return the parts of the reply: None for other types.

    A value that a union names twice is changed once.
    """
    document = db.read(key, DOCUMENT_KIND)
    if document is None:
        raise NoDocumentError
    matches, draft, budget = path.find(document.value()), Draft(db, key, document), db.limits.budget()
    parts = {
        location: budget.keep(change(draft, location, value))
        for location, value in deepest_first(matches)
        if type(value) in types
    }
    replies = [parts.get(location) for location, _ in matches]
    if len(replies) > len(parts):
        budget.spend(sum([len(part) for part in replies if part]) - sum(map(len, parts.values())))
    draft.commit()
    return replies


def reply_to_change(db: Keyspace, path: Path, parts: list[bytes | None], *, or_else: str) -> bytes:
    if not path.is_legacy:
        return array([part or db.nil for part in parts])
    return last_change(parts, text=path.text, or_else=or_else)


def last_change(parts: list[bytes | None], *, text: str, or_else: str) -> bytes:
    """Return the reply for a legacy path: that for the last changed match. Raises ClientError if none changed."""
    for part in reversed(parts):
        if part is not None:
            return part
    raise no_such_path(text, or_else=or_else)
