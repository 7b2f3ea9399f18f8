"""Groups the terms of a query as dialect 1 does.

    all    = union { union }
    union  = item { "|" item }
    item   = "-" all | "~" all | @field ":" union | word word { word } | atom

So `|` binds more tightly than a blank, except for the blanks in a run of plain words. `-` reaches up to the next `-`,
`~` or quoted phrase, and `~` up to the next `~`. A run of words cannot have a stop word in its first two places.
"""

from __future__ import annotations

import re
from typing import Final

from respkv.errors import ClientError
from respkv.search.definitions import Field
from respkv.search.query_filters import with_attributes
from respkv.search.query_groups import (
    check_depth,
    close_bracket,
    field_filter,
    inner_hyphen,
    intersection,
    is_joining_and,
    keep_stop_words,
)
from respkv.search.query_reader import (
    QueryReader,
    any_of,
)
from respkv.search.query_stop_words import is_bare, skip_stop_words
from respkv.search.query_tree import (
    Maybe,
    Node,
    Not,
)
from respkv.search.query_words import text_atom
from respkv.search.results import Upgrade
from respkv.search.words import WORD

_plain_word: Final = re.compile(rb"(?!ismissing\s*+\(|w')%b(?!\*)" % WORD).match
_negative_number: Final = re.compile(rb"-[0-9]++(?![\w\x80-\xff])").match
_ENDS: Final = b")="
_ENDS_OF: Final = {b"-": b')=-~"', b"~": b")=~"}


def parse_dialect_1(reader: QueryReader, fields: tuple[Field, ...] | None) -> Node:
    """Parse up to the end of the query, or up to its KNN clause."""
    reader.upgrade = Upgrade.REQUIRED
    return _all(reader, fields, 0, _ENDS)


def _refusal(reader: QueryReader, construct: str, advice: str) -> ClientError:
    return ClientError(
        f"DIALECT 1 is not supported for {construct} (offset {reader.position}). {advice}, or send DIALECT 2"
    )


def _all(reader: QueryReader, fields: tuple[Field, ...] | None, depth: int, ends: bytes) -> Node:
    children = [_union(reader, fields, depth)]
    while reader.peek() not in ends:
        start = reader.position
        child = _union(reader, fields, depth)
        if not is_joining_and(reader, child, start):
            children.append(child)
    return intersection(children)


def _union(reader: QueryReader, fields: tuple[Field, ...] | None, depth: int) -> Node:
    choices = [_item(reader, fields, depth)]
    while reader.peek() == b"|":
        reader.position += 1
        choices.append(_item(reader, fields, depth))
    return any_of(skip_stop_words(choices, any))


def _item(reader: QueryReader, fields: tuple[Field, ...] | None, depth: int) -> Node:
    check_depth(depth)
    sign = reader.peek()
    if sign in _ENDS_OF:
        return _signed(reader, fields, depth, sign)
    if sign == b"'":
        raise _refusal(reader, "a phrase in single quotes", "Use double quotes")
    if sign == b"(":
        reader.position += 1
        node = _all(reader, fields, depth + 1, _ENDS)
        close_bracket(reader)
    elif sign == b"@":
        found = field_filter(reader)
        node = _in_texts(reader, found, fields, depth) if isinstance(found, tuple) else found
    else:
        node = _run_of_words(reader, fields)
    return with_attributes(reader, node)


def _signed(reader: QueryReader, fields: tuple[Field, ...] | None, depth: int, sign: bytes) -> Node:
    """Parse `-` or `~`, and all that it reaches."""
    if _negative_number(reader.text, reader.position):
        # Redis reads the sign as a part of the number.
        raise _refusal(reader, "a number behind `-`", "Escape the hyphen, or put the number in parentheses")
    is_in_word = inner_hyphen(reader.text, reader.position)
    reader.position += 1
    reader.count(terms=1)
    child = _all(reader, fields, depth + 1, _ENDS_OF[sign])
    if is_in_word and is_bare(child):
        return child
    return Not(child) if sign == b"-" else Maybe(child)


def _in_texts(reader: QueryReader, fields: tuple[Field, ...], outer: tuple[Field, ...] | None, depth: int) -> Node:
    if reader.field_depth and outer is not None and not set(fields) <= set(outer):
        # Redis would look for the words only in the fields that both filters name, which are usually none.
        raise _refusal(reader, "a text field within the reach of another", "Put each `@field:` in parentheses")
    reader.field_depth += 1
    node = _union(reader, fields, depth + 1)
    reader.field_depth -= 1
    reader.peek()
    if not _plain_word(reader.text, reader.position):
        keep_stop_words(node)
    return node


def _run_of_words(reader: QueryReader, fields: tuple[Field, ...] | None) -> Node:
    """Parse plain words that follow each other, or else one atom."""
    sign = reader.peek()
    is_plain = _plain_word(reader.text, reader.position)
    words = [text_atom(reader, fields, sign)]
    while is_plain and not is_bare(words[0]):
        end, sign = reader.position, reader.peek()
        if not _plain_word(reader.text, reader.position):
            reader.position = end
            break
        word = text_atom(reader, fields, sign)
        if len(words) == 1 and is_bare(word):
            reader.position = end
            break
        words.append(word)
    return intersection(words)
