"""The state and the limits of the query parser."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from respkv.errors import ClientError, as_text
from respkv.search.arguments import quoted
from respkv.search.definitions import TEXT, Definition, Field
from respkv.search.query_tree import (
    AnyOf,
    Near,
    Node,
)
from respkv.search.results import Upgrade
from respkv.search.words import without_escapes

QUERY_BYTES_MAX: Final = 256 * 1024
"""A parameter that stands for a word or a tag counts towards this limit each time that it is used."""
DEPTH_MAX: Final = 64
TERMS_MAX: Final = 1024
TAGS_MAX: Final = 8192
DISTANCES_MAX: Final = 8
VECTOR_RANGES_MAX: Final = 32
_CLAUSE_BYTES_MAX: Final = 32 * 1024
QUOTED: Final = rb""""(?>(?:[^"\\]++|\\[\s\S])*)"|'(?>(?:[^'\\]++|\\[\s\S])*)'"""
_blanks: Final = re.compile(rb"(?>(?:[\x00-\x20\x7f!#&+,./;<>?^`]++|=(?!>))*)").match


def field_named(definition: Definition, name: bytes, kind: str) -> Field:
    """Return a searchable field of type `kind`, or of any type if `kind` is empty. Raises ClientError."""
    field = definition.by_name.get(name)
    if field is None:
        path = b"$." + name
        advice = f". The index has {quoted(path)}: name it with AS in FT.CREATE" if path in definition.by_name else ""
        raise ClientError(f"Unknown field {quoted(name)}{advice}")
    if kind and field.kind != kind:
        raise ClientError(f"Expected a {kind} field, but {quoted(name)} is a {field.kind} field")
    if b"NOINDEX" in field.flags:
        raise ClientError(f"Field {quoted(name)} cannot be searched, because it is declared NOINDEX")
    return field


def parameter_named(parameters: Mapping[bytes, bytes], name: bytes) -> bytes:
    if name not in parameters:
        raise ClientError(f"No such parameter {quoted(name)}")
    return parameters[name]


def any_of(choices: list[Node]) -> Node:
    return choices[0] if len(choices) == 1 else AnyOf(choices)


class QueryReader:
    """The text of a query, the position in it, and what has been counted towards the limits."""

    def __init__(
        self,
        definition: Definition,
        text: bytes,
        parameters: Mapping[bytes, bytes],
        *,
        is_verbatim: bool,
        has_stop_words: bool,
        dialect: int,
        is_as_0_6_0: bool,
    ) -> None:
        self.definition = definition
        self.text = text
        self.parameters = parameters
        self.is_verbatim = is_verbatim
        self.skips_stop_words = has_stop_words
        self.is_as_0_6_0 = is_as_0_6_0
        """Release 0.6.0 reads every query in dialect 2, and stems only ASCII words."""
        self.is_dialect_1 = dialect == 1 and not is_as_0_6_0
        self.names_dialect = dialect != 0 or is_as_0_6_0
        self.in_fields: tuple[Field, ...] | None = None
        """The fields that INFIELDS names."""
        self.field_depth = 0
        """How many filters of text fields enclose the present position."""
        self.upgrade = Upgrade.NEEDLESS
        self.position = self.terms = self.tags = self.size = 0
        self.ranges: list[Near] = []
        self.is_grouped_differently = False
        """Whether this is a query of dialect 1 that has another meaning in dialect 2."""
        self.count(size=len(text))

    def rewind(self) -> None:
        """Prepare to parse the query again."""
        self.position = self.terms = self.tags = 0
        self.size = len(self.text)
        self.ranges = []

    def peek(self) -> bytes:
        """Skip blanks, and return the next byte."""
        blanks = _blanks(self.text, self.position)
        assert blanks
        self.position = position = blanks.end()
        return self.text[position : position + 1]

    def error(self, reason: str = "") -> ClientError:
        near = as_text(self.text[self.position : self.position + 20]) or "the end"
        return ClientError(f"Syntax error at offset {self.position} near {near}{reason and ': '}{reason}")

    def count(self, *, terms: int = 0, size: int = 0) -> None:
        self.terms += terms
        self.size += size
        if self.terms > TERMS_MAX:
            raise ClientError(f"a query is limited to {TERMS_MAX} terms")
        if self.size > QUERY_BYTES_MAX:
            raise ClientError(f"a query is limited to {QUERY_BYTES_MAX} bytes")

    def clause(self, text: bytes) -> bytes:
        if len(text) > _CLAUSE_BYTES_MAX:
            raise ClientError(f"a phrase or a bracket in a query is limited to {_CLAUSE_BYTES_MAX} bytes")
        return text

    def value(self, word: bytes) -> bytes:
        """Return a word, or the parameter that it names."""
        if not word.startswith(b"$"):
            return word
        value = parameter_named(self.parameters, word[1:])
        self.count(size=len(value))
        return value

    def readings(self, parameter: bytes) -> list[bytes]:
        """Return the value of a parameter that stands for a word or a tag, with and without its escapes.

        Redis removes the escapes. But clients also pass unescaped values, whose backslashes are literal.
        """
        value = self.value(parameter)
        plain = without_escapes(value)
        if plain == value:
            return [value]
        self.upgrade = Upgrade.REQUIRED
        return [value, plain]

    def text_fields(self) -> tuple[Field, ...]:
        fields = self.definition.fields
        return tuple([field for field in fields if field.kind == TEXT and b"NOINDEX" not in field.flags])
