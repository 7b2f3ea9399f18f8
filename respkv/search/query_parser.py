"""Parses a query of dialect 2.

    query  = union [ "=>" "[" "KNN" k @field $vector { option value } "]" [ attributes ] ]
    union  = all { "|" all }
    all    = unary { unary }
    unary  = ( "-" | "~" ) unary | atom [ attributes ]
    atom   = "(" union ")" | "*" | word | phrase | $name | "ismissing(" @field ")" | @field comparison number
           | @field ":" ( "{" tags "}" | "[" range "]" | unary )

Punctuation without a meaning separates words.

Rule 1: A query with DIALECT 1 is refused if that dialect would group its terms differently.
Rule 2: `AND` between two terms is skipped while it is a stop word, because RedisVL joins its filters with it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from respkv.errors import ClientError
from respkv.search.arguments import quoted
from respkv.search.definitions import NUMERIC, TAG, TEXT, Definition, Field
from respkv.search.query_filters import comparison, in_brackets, nearest_clause, tag_list, with_attributes
from respkv.search.query_reader import (
    DEPTH_MAX,
    DISTANCES_MAX,
    QueryReader,
    any_of,
    field_named,
)
from respkv.search.query_stop_words import is_bare, literals_in, skip_stop_words
from respkv.search.query_tree import (
    AllOf,
    AnyOf,
    Literal,
    Maybe,
    Near,
    Node,
    Not,
    Query,
    Weighted,
)
from respkv.search.query_words import text_atom
from respkv.search.results import Upgrade
from respkv.search.words import WORD, unescaped

_fields: Final = re.compile(rb"@(%b(?>(?:\|%b)*))\s*+(:|[=!<>]=|[<>])\s*+" % (WORD, WORD)).match
_names: Final = re.compile(WORD).findall
_knn: Final = re.compile(rb"=>\s*+\[([^\]]*+)\]").match
_plain_word: Final = re.compile(rb"(?!ismissing\s*+\()%b(?!\*)" % WORD).match
_inner_hyphen: Final = re.compile(rb"(?<=[\w\x80-\xff])-\w").match
_special: Final = re.compile(rb"""[-~@"'(*$]""").search


def parse_query(
    definition: Definition,
    text: bytes,
    parameters: Mapping[bytes, bytes],
    *,
    is_verbatim: bool = False,
    has_stop_words: bool = True,
    is_dialect_1: bool = False,
    fields: tuple[Field, ...] | None = None,
) -> Query:
    """Parse a query. Words are searched in `fields`, or in all TEXT fields if that is None."""
    reader = QueryReader(
        definition, text, parameters, is_verbatim=is_verbatim, has_stop_words=has_stop_words, is_dialect_1=is_dialect_1
    )
    return _query(reader, fields)


def _is_costly(node: Node) -> bool:
    """Return whether a node reads the vector or the text of each row."""
    if isinstance(node, (AllOf, AnyOf)):
        return any(_is_costly(child) for child in node.children)
    if isinstance(node, (Not, Weighted)):
        return _is_costly(node.child)
    return isinstance(node, (Near, Literal))


def _query(reader: QueryReader, fields: tuple[Field, ...] | None) -> Query:
    reader.in_fields = fields
    root = _union(reader, fields, 0) if reader.peek() else AnyOf([])
    if any(literals_in(root)):
        reader.upgrade = Upgrade.REQUIRED
    distances = [near for near in reader.ranges if near.name]
    nearest = None
    if clause := _knn(reader.text, reader.position):
        reader.position = clause.end()
        nearest, near = nearest_clause(reader, reader.clause(clause[1]).split())
        distances.insert(0, near)
    if reader.peek():
        raise reader.error()
    names = [near.name for near in distances]
    if len(names) > DISTANCES_MAX:
        raise ClientError(f"a query is limited to {DISTANCES_MAX} named distances")
    for name in names:
        if name in reader.definition.by_name or names.count(name) > 1:
            raise ClientError(f"Property {quoted(name)} already exists in the schema or in the query")
    query = Query(root, distances, nearest, reader.upgrade)
    # Release 0.6.0 does not index a document with several vectors.
    if any(field.space and field.path and not field.path.is_static for field in reader.definition.fields):
        query.ask_for(Upgrade.PREFERRED)
    return query


def _dialect_error(reader: QueryReader, construct: str) -> ClientError:
    return ClientError(
        f"DIALECT 1 is not supported for {construct} (offset {reader.position}), which it reads differently from "
        "dialect 2. Add parentheses, or send DIALECT 2"
    )


def _union(reader: QueryReader, fields: tuple[Field, ...] | None, depth: int) -> Node:
    choices: list[Node] = []
    has_bar = False
    while True:
        start = reader.position
        children = [_unary(reader, fields, depth)]
        while (sign := reader.peek()) not in b"|)=":
            position = reader.position
            child = _unary(reader, fields, depth)
            is_and = reader.text[position : reader.position] == b"AND" and is_bare(child)
            if not is_and or reader.peek() in b"|)=":
                children.append(child)
        has_bar = has_bar or sign == b"|"
        if reader.is_dialect_1 and has_bar and len(children) > 1 and _special(reader.text, start, reader.position):
            raise _dialect_error(reader, "several terms on one side of `|`")
        kept = skip_stop_words(children, all)
        if len(kept) > 1:
            # Costly nodes come last, so that they read only the rows that the other nodes have matched.
            choices.append(AllOf(sorted(kept, key=_is_costly)))
        else:
            choices += kept
        if sign != b"|":
            return any_of(skip_stop_words(choices, any))
        reader.position += 1


def _unary(reader: QueryReader, fields: tuple[Field, ...] | None, depth: int) -> Node:
    if depth > DEPTH_MAX:
        raise ClientError(f"a query is limited to {DEPTH_MAX} levels of nesting")
    sign = reader.peek()
    if sign in {b"-", b"~"}:
        is_in_word = _inner_hyphen(reader.text, reader.position)
        reader.position += 1
        reader.count(terms=1)
        child = _unary(reader, fields, depth + 1)
        if reader.is_dialect_1 and reader.peek() not in {b"", b")", b"=", b"~", sign}:
            raise _dialect_error(reader, f"a term behind one with {quoted(sign)}")
        if is_in_word and is_bare(child):
            # Read as a negation, the hyphen in `built-in` would exclude the documents that contain `built-in`.
            return child
        return Not(child) if sign == b"-" else Maybe(child)
    if sign == b"(":
        reader.position += 1
        node = _union(reader, fields, depth + 1)
        if reader.peek() != b")":
            raise reader.error("a bracket is not closed")
        reader.position += 1
        reader.count(size=64)
    elif sign == b"@":
        node = _in_field(reader, fields, depth)
    else:
        node = text_atom(reader, fields, sign)
    return with_attributes(reader, node)


def _in_field(reader: QueryReader, outer: tuple[Field, ...] | None, depth: int) -> Node:
    found = _fields(reader.text, reader.position)
    if not found:
        raise reader.error("expected @field: here")
    reader.position = found.end()
    names = [unescaped(name) for name in _names(reader.clause(found[1]))]
    sign = reader.text[reader.position : reader.position + 1]
    if found[2] == b":" and sign not in {b"{", b"["}:
        reader.count(terms=len(names) - 1, size=64)
        fields = [field_named(reader.definition, name, TEXT) for name in names]
        return _in_texts(reader, tuple(dict.fromkeys(fields)), outer, depth)
    reader.count(terms=1)
    if len(names) > 1:
        raise reader.error("only words can be looked for in several fields at once")
    if found[2] != b":":
        return comparison(reader, field_named(reader.definition, names[0], NUMERIC), found[2])
    if sign == b"{":
        return tag_list(reader, field_named(reader.definition, names[0], TAG))
    return in_brackets(reader, names[0])


def _in_texts(reader: QueryReader, fields: tuple[Field, ...], outer: tuple[Field, ...] | None, depth: int) -> Node:
    """Parse what follows `@field:`. The words around it are looked for in the `outer` fields."""
    if reader.in_fields is not None and not set(fields) <= set(reader.in_fields):
        reader.upgrade = Upgrade.REQUIRED
        fields = tuple([field for field in fields if field in reader.in_fields])
    if reader.peek() == b"@":
        raise reader.error("expected a word for the field before")
    start = reader.position
    reader.field_depth += 1
    node = _unary(reader, fields, depth + 1)
    if is_bare(node):
        for literal in literals_in(node):
            literal.is_bare = False
    reader.field_depth -= 1
    if reader.is_dialect_1 and set(fields) != set(reader.text_fields() if outer is None else outer):
        _check_reach_of_field(reader, start)
    return node


def _check_reach_of_field(reader: QueryReader, start: int) -> None:
    """Raise if dialect 1 would apply `@field:` to more terms than dialect 2 does.

    In dialect 1, `@field:word` also covers the next word, and whatever follows `|`.
    """
    if reader.peek() == b"|":
        position = reader.position
        reader.position += 1
        is_covered = reader.peek() != b"@"
        reader.position = position
    else:
        is_covered = bool(_plain_word(reader.text, start) and _plain_word(reader.text, reader.position))
    if is_covered:
        raise _dialect_error(reader, "a further word behind `@field:word`")
