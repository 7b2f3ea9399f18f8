"""The parts of the grammar that all dialects share: field filters, intersections and the limit on nesting.

The query parser of each dialect calls these functions, so that the shared syntax means the same in all of them.

Rule 1: `AND` between two terms is skipped while it is a stop word, because RedisVL joins its filters with it.
"""

from __future__ import annotations

import re
from typing import Final

from respkv.errors import ClientError
from respkv.search.definitions import NUMERIC, TAG, TEXT, Field
from respkv.search.query_filters import comparison, in_brackets, tag_list
from respkv.search.query_reader import (
    DEPTH_MAX,
    QueryReader,
    field_named,
)
from respkv.search.query_stop_words import is_bare, literals_in, skip_stop_words
from respkv.search.query_tree import (
    AllOf,
    AnyOf,
    Literal,
    Near,
    Node,
    Not,
    Weighted,
)
from respkv.search.results import Upgrade
from respkv.search.words import WORD, unescaped

_fields: Final = re.compile(rb"@(%b(?>(?:\|%b)*))\s*+(:|[=!<>]=|[<>])\s*+" % (WORD, WORD)).match
_names: Final = re.compile(WORD).findall
inner_hyphen: Final = re.compile(rb"(?<=[\w\x80-\xff])-\w").match


def check_depth(depth: int) -> None:
    if depth > DEPTH_MAX:
        raise ClientError(f"a query is limited to {DEPTH_MAX} levels of nesting")


def close_bracket(reader: QueryReader) -> None:
    if reader.peek() != b")":
        raise reader.error("a bracket is not closed")
    reader.position += 1
    reader.count(size=64)


def is_joining_and(reader: QueryReader, node: Node, start: int) -> bool:
    """Return whether the node just parsed, which began at `start`, is an `AND` between terms that is skipped."""
    return is_bare(node) and reader.text[start : reader.position].rstrip() == b"AND" and reader.peek() not in b"|)="


def intersection(children: list[Node]) -> Node:
    kept = skip_stop_words(children, all)
    # Costly nodes come last, so that they read only the rows that the other nodes have matched.
    return AllOf(sorted(kept, key=_is_costly), kept) if len(kept) > 1 else kept[0]


def _is_costly(node: Node) -> bool:
    """Return whether a node reads the vector or the text of each row."""
    if isinstance(node, (AllOf, AnyOf)):
        return any(_is_costly(child) for child in node.children)
    if isinstance(node, (Not, Weighted)):
        return _is_costly(node.child)
    return isinstance(node, (Near, Literal))


def field_filter(reader: QueryReader) -> Node | tuple[Field, ...]:
    """Parse from an `@` on. Return the whole filter, or only its text fields if words follow."""
    found = _fields(reader.text, reader.position)
    if not found:
        raise reader.error("expected @field: here")
    reader.position = found.end()
    names = [unescaped(name) for name in _names(reader.clause(found[1]))]
    sign = reader.text[reader.position : reader.position + 1]
    if found[2] == b":" and sign not in {b"{", b"["}:
        return _text_fields(reader, names)
    reader.count(terms=1)
    if len(names) > 1:
        raise reader.error("only words can be looked for in several fields at once")
    if found[2] != b":":
        return comparison(reader, field_named(reader.definition, names[0], NUMERIC), found[2])
    if sign == b"{":
        return tag_list(reader, field_named(reader.definition, names[0], TAG))
    return in_brackets(reader, names[0])


def _text_fields(reader: QueryReader, names: list[bytes]) -> tuple[Field, ...]:
    reader.count(terms=len(names) - 1, size=64)
    fields = tuple(dict.fromkeys([field_named(reader.definition, name, TEXT) for name in names]))
    if reader.in_fields is not None and not set(fields) <= set(reader.in_fields):
        reader.upgrade = Upgrade.REQUIRED
        fields = tuple([field for field in fields if field in reader.in_fields])
    if reader.peek() == b"@":
        raise reader.error("expected a word for the field before")
    return fields


def keep_stop_words(node: Node) -> None:
    """Have the stop words of a field filter looked up, if it has no other words."""
    if is_bare(node):
        for literal in literals_in(node):
            literal.is_bare = False
