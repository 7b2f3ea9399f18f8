"""Parses a query of dialect 2.

    query  = union [ "=>" "[" "KNN" k @field $vector { option value } "]" [ attributes ] ]
    union  = all { "|" all }
    all    = unary { unary }
    unary  = ( "-" | "~" ) unary | atom [ attributes ]
    atom   = "(" union ")" | "*" | word | phrase | $name | "ismissing(" @field ")" | @field comparison number
           | @field ":" ( "{" tags "}" | "[" range "]" | unary )

Punctuation without a meaning separates words.

Rule 1: A bare stop word is skipped beside a required word of its intersection, or as an alternative to other words.
Everywhere else it is looked up as a `Literal`, and so is a phrase, a parameter or a field filter of only stop words.
Rule 2: A query with DIALECT 1 is refused if that dialect would group its terms differently.
Rule 3: `AND` between two terms is skipped while it is a stop word, because RedisVL joins its filters with it.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from respkv.errors import ClientError, as_text
from respkv.resp.numbers import parse_double
from respkv.search.arguments import Arguments, quoted, unsupported
from respkv.search.definitions import NUMERIC, TAG, TEXT, VECTOR, Definition, Field
from respkv.search.query_tree import (
    AllOf,
    AnyOf,
    Everything,
    Literal,
    Maybe,
    Missing,
    Near,
    Node,
    Not,
    Part,
    PartOfWord,
    Phrase,
    Query,
    Range,
    Tags,
    Weighted,
    Word,
)
from respkv.search.results import Upgrade
from respkv.search.vectors import is_finite, vector_from_bytes
from respkv.search.words import WORD, folded, stem_of, tag_of, unescaped, without_escapes, words_of

QUERY_BYTES_MAX: Final = 256 * 1024
"""A parameter that stands for a word or a tag counts towards this limit each time that it is used."""
DEPTH_MAX: Final = 64
TERMS_MAX: Final = 1024
TAGS_MAX: Final = 8192
DISTANCES_MAX: Final = 8
VECTOR_RANGES_MAX: Final = 32
_CLAUSE_BYTES_MAX: Final = 32 * 1024

_QUOTED: Final = rb""""(?>(?:[^"\\]++|\\[\s\S])*)"|'(?>(?:[^'\\]++|\\[\s\S])*)'"""
_blanks: Final = re.compile(rb"(?>(?:[\x00-\x20\x7f!#&+,./;<>?^`]++|=(?!>))*)").match
_word: Final = re.compile(rb"(\*?)(\$?)(%b)(\*?)" % WORD).match
_phrase: Final = re.compile(_QUOTED).match
_fields: Final = re.compile(rb"@(%b(?>(?:\|%b)*))\s*+(:|[=!<>]=|[<>])\s*+" % (WORD, WORD)).match
_names: Final = re.compile(WORD).findall
_missing: Final = re.compile(rb"ismissing\s*+\(\s*+@(%b)\s*+\)" % WORD, re.IGNORECASE).match
_tag: Final = re.compile(rb"\s*+(?:(%b)\s*+|((?>(?:[^|{}\\]++|\\[\s\S])*)))([|}])" % _QUOTED).match
_bracket: Final = re.compile(rb"\[([^\]]*+)\]").match
_operand: Final = re.compile(rb"[^\s()|]++").match
_bounds: Final = re.compile(rb"\(\s*+[^\s,(]*+|[^\s,(]++").findall
_attributes: Final = re.compile(rb"\s*+=>\s*+\{([^}]*+)\}").match
_knn: Final = re.compile(rb"=>\s*+\[([^\]]*+)\]").match
_PARAMETER: Final = re.compile(rb"\$\w+")
_parameters_in: Final = re.compile(rb"(?<!\\)\$(\w++)").findall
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
    parser = _Parser(
        definition, text, parameters, is_verbatim=is_verbatim, has_stop_words=has_stop_words, is_dialect_1=is_dialect_1
    )
    return parser.query(fields)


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


def parse_range(field: Field, bounds: list[bytes], parameters: Mapping[bytes, bytes]) -> Node:
    """Parse the two ends of a range of numbers."""
    ends = []
    for bound, inwards in zip(bounds, (math.inf, -math.inf), strict=True):
        word = bound.removeprefix(b"(").lstrip()
        is_open, sign = bound.startswith(b"("), -1 if word.startswith(b"-$") else 1
        if word.startswith((b"$", b"-$", b"+$")):
            word = _parameter(parameters, word.partition(b"$")[2])[:400]
            is_open, word = is_open or word.startswith(b"("), word.removeprefix(b"(")
        number = sign * parse_double(word[:400], f"Syntax error: {quoted(word)} is not a number")
        if is_open and number == inwards:
            return AnyOf([])
        ends.append(math.nextafter(number, inwards) if is_open else number)
    return Range(field, ends[0], ends[1])


def _parameter(parameters: Mapping[bytes, bytes], name: bytes) -> bytes:
    if name not in parameters:
        raise ClientError(f"No such parameter {quoted(name)}")
    return parameters[name]


def _is_costly(node: Node) -> bool:
    """Return whether a node reads the vector or the text of each row."""
    if isinstance(node, (AllOf, AnyOf)):
        return any(_is_costly(child) for child in node.children)
    if isinstance(node, (Not, Weighted)):
        return _is_costly(node.child)
    return isinstance(node, (Near, Literal))


def _literals(node: Node) -> Iterator[Literal]:
    if isinstance(node, (AllOf, AnyOf)):
        for child in node.children:
            yield from _literals(child)
    elif isinstance(node, (Not, Maybe, Weighted)):
        yield from _literals(node.child)
    elif isinstance(node, Literal):
        yield node


def _is_bare(node: Node) -> bool:
    """Return whether a node has only bare stop words, none of them negated."""
    if isinstance(node, (AllOf, AnyOf)):
        return bool(node.children) and all(map(_is_bare, node.children))
    if isinstance(node, (Maybe, Weighted)):
        return _is_bare(node.child)
    return isinstance(node, Literal) and node.is_bare


def _has_word(node: Node, of_choices: Callable[[Iterable[bool]], bool]) -> bool:
    """Return whether a node requires an indexed word, in `all` or in `any` of the alternatives of a union."""
    if isinstance(node, (AllOf, AnyOf)):
        combine = any if isinstance(node, AllOf) else of_choices
        return bool(node.children) and combine(_has_word(child, of_choices) for child in node.children)
    if isinstance(node, Weighted):
        return _has_word(node.child, of_choices)
    return isinstance(node, (Word, PartOfWord, Phrase))


def _skip_stop_words(nodes: list[Node], of_choices: Callable[[Iterable[bool]], bool]) -> list[Node]:
    """Apply rule 1 to the children of an intersection (with `all`) or of a union (with `any`)."""
    others = [node for node in nodes if not _is_bare(node)]
    return others if len(others) < len(nodes) and any(_has_word(node, of_choices) for node in others) else nodes


def _any_of(choices: list[Node]) -> Node:
    return choices[0] if len(choices) == 1 else AnyOf(choices)


class _Parser:
    def __init__(
        self,
        definition: Definition,
        text: bytes,
        parameters: Mapping[bytes, bytes],
        *,
        is_verbatim: bool,
        has_stop_words: bool,
        is_dialect_1: bool,
    ) -> None:
        self._definition = definition
        self._text = text
        self._parameters = parameters
        self._is_verbatim = is_verbatim
        self._skips_stop_words = has_stop_words
        self._is_dialect_1 = is_dialect_1
        self._in_fields: tuple[Field, ...] | None = None
        """The fields that INFIELDS names."""
        self._field_depth = 0
        """How many filters of text fields enclose the present position."""
        self._upgrade = Upgrade.NEEDLESS
        self._position = self._terms = self._tags = self._bytes = 0
        self._ranges: list[Near] = []
        self._count(size=len(text))

    def query(self, fields: tuple[Field, ...] | None) -> Query:
        self._in_fields = fields
        root = self._union(fields, 0) if self._next() else AnyOf([])
        if any(_literals(root)):
            self._upgrade = Upgrade.REQUIRED
        distances = [near for near in self._ranges if near.name]
        nearest = None
        if clause := _knn(self._text, self._position):
            self._position = clause.end()
            nearest, near = self._nearest(self._clause(clause[1]).split())
            distances.insert(0, near)
        if self._next():
            raise self._error()
        names = [near.name for near in distances]
        if len(names) > DISTANCES_MAX:
            raise ClientError(f"a query is limited to {DISTANCES_MAX} named distances")
        for name in names:
            if name in self._definition.by_name or names.count(name) > 1:
                raise ClientError(f"Property {quoted(name)} already exists in the schema or in the query")
        query = Query(root, distances, nearest, self._upgrade)
        # Release 0.6.0 does not index a document with several vectors.
        if any(field.space and field.path and not field.path.is_static for field in self._definition.fields):
            query.ask_for(Upgrade.PREFERRED)
        return query

    def _next(self) -> bytes:
        """Skip blanks, and return the next byte."""
        blanks = _blanks(self._text, self._position)
        assert blanks
        self._position = position = blanks.end()
        return self._text[position : position + 1]

    def _error(self, reason: str = "") -> ClientError:
        near = as_text(self._text[self._position : self._position + 20]) or "the end"
        return ClientError(f"Syntax error at offset {self._position} near {near}{reason and ': '}{reason}")

    def _dialect_error(self, construct: str) -> ClientError:
        return ClientError(
            f"DIALECT 1 is not supported for {construct} (offset {self._position}), which it reads differently from "
            "dialect 2. Add parentheses, or send DIALECT 2"
        )

    def _count(self, *, terms: int = 0, size: int = 0) -> None:
        self._terms += terms
        self._bytes += size
        if self._terms > TERMS_MAX:
            raise ClientError(f"a query is limited to {TERMS_MAX} terms")
        if self._bytes > QUERY_BYTES_MAX:
            raise ClientError(f"a query is limited to {QUERY_BYTES_MAX} bytes")

    def _clause(self, text: bytes) -> bytes:
        if len(text) > _CLAUSE_BYTES_MAX:
            raise ClientError(f"a phrase or a bracket in a query is limited to {_CLAUSE_BYTES_MAX} bytes")
        return text

    def _value(self, word: bytes) -> bytes:
        """Return a word, or the parameter that it names."""
        if not word.startswith(b"$"):
            return word
        value = _parameter(self._parameters, word[1:])
        self._count(size=len(value))
        return value

    def _union(self, fields: tuple[Field, ...] | None, depth: int) -> Node:
        choices: list[Node] = []
        has_bar = False
        while True:
            start = self._position
            children = [self._unary(fields, depth)]
            while (sign := self._next()) not in b"|)=":
                position = self._position
                child = self._unary(fields, depth)
                is_and = self._text[position : self._position] == b"AND" and _is_bare(child)
                if not is_and or self._next() in b"|)=":
                    children.append(child)
            has_bar = has_bar or sign == b"|"
            if self._is_dialect_1 and has_bar and len(children) > 1 and _special(self._text, start, self._position):
                raise self._dialect_error("several terms on one side of `|`")
            kept = _skip_stop_words(children, all)
            if len(kept) > 1:
                # Costly nodes come last, so that they read only the rows that the other nodes have matched.
                choices.append(AllOf(sorted(kept, key=_is_costly)))
            else:
                choices += kept
            if sign != b"|":
                return _any_of(_skip_stop_words(choices, any))
            self._position += 1

    def _unary(self, fields: tuple[Field, ...] | None, depth: int) -> Node:
        if depth > DEPTH_MAX:
            raise ClientError(f"a query is limited to {DEPTH_MAX} levels of nesting")
        sign = self._next()
        if sign in {b"-", b"~"}:
            is_in_word = _inner_hyphen(self._text, self._position)
            self._position += 1
            self._count(terms=1)
            child = self._unary(fields, depth + 1)
            if self._is_dialect_1 and self._next() not in {b"", b")", b"=", b"~", sign}:
                raise self._dialect_error(f"a term behind one with {quoted(sign)}")
            if is_in_word and _is_bare(child):
                # Read as a negation, the hyphen in `built-in` would exclude the documents that contain `built-in`.
                return child
            return Not(child) if sign == b"-" else Maybe(child)
        if sign == b"(":
            self._position += 1
            node = self._union(fields, depth + 1)
            if self._next() != b")":
                raise self._error("a bracket is not closed")
            self._position += 1
            self._count(size=64)
        elif sign == b"@":
            node = self._in_field(fields, depth)
        else:
            node = self._text_atom(fields, sign)
        return self._with_attributes(node)

    def _with_attributes(self, node: Node) -> Node:
        found = _attributes(self._text, self._position)
        if not found:
            return node
        self._position = found.end()
        weight = None
        for attribute in filter(bytes.strip, self._clause(found[1]).split(b";")):
            self._count(terms=1)
            name, _, word = (part.strip() for part in attribute.partition(b":"))
            name, value = name.upper(), self._value(word)
            if name == b"$WEIGHT":
                weight = Arguments([value]).number("$weight")
            elif name == b"$YIELD_DISTANCE_AS" and isinstance(node, Near) and value:
                self._name_distance(node, value)
            elif name in {b"$SLOP", b"$INORDER", b"$PHONETIC"}:
                raise unsupported(b"the attribute " + name.lower())
            elif name in {b"$EPSILON", b"$EF_RUNTIME", b"$BATCH_SIZE", b"$SHARD_K_RATIO"} and isinstance(node, Near):
                Arguments([value]).number(name.decode())
            elif name != b"$HYBRID_POLICY" or not isinstance(node, Near):
                raise ClientError(f"Invalid attribute {quoted(attribute.strip())}")
        return node if weight is None else Weighted(node, weight)

    def _name_distance(self, near: Near, name: bytes) -> None:
        if near.name and near.name != name:
            raise ClientError(f"A distance is named twice, as {quoted(near.name)} and as {quoted(name)}")
        near.name = name

    def _text_fields(self) -> tuple[Field, ...]:
        fields = self._definition.fields
        return tuple([field for field in fields if field.kind == TEXT and b"NOINDEX" not in field.flags])

    def _text_atom(self, fields: tuple[Field, ...] | None, sign: bytes) -> Node:
        self._count(terms=1)
        text, start = self._text, self._position
        if sign == b"%":
            raise unsupported("fuzzy matching (%word%)")
        if text.startswith(b"w'", start):
            raise unsupported("wildcard matching (w'pattern')")
        if found := _missing(text, start):
            self._position = found.end()
            field = field_named(self._definition, unescaped(found[1]), "")
            if b"INDEXMISSING" not in field.flags:
                raise ClientError(f"ismissing requires field {quoted(field.name)} to be defined with INDEXMISSING")
            return Missing(field)
        if sign == b"*" and not _word(text, start):
            if self._field_depth:
                raise self._error("a star needs some characters beside it")
            self._position += 1
            return Everything()
        if fields is None:
            fields = self._text_fields()
        if found := _phrase(text, start):
            self._position = found.end()
            return self._phrase(fields, self._clause(found[0][1:-1]))
        found = _word(text, start)
        if not found:
            raise self._error()
        # An apostrophe after a word is a separator, as in a document.
        self._position = found.end() + text.startswith(b"'", found.end())
        return self._word_node(fields, found)

    def _word_node(self, fields: tuple[Field, ...], found: re.Match[bytes]) -> Node:
        """Return the node for a match of `_word`. Its groups are `*`, `$`, the word, and `*`."""
        choices: list[Node] = []
        for reading in self._readings(b"$" + found[3]) if found[2] else [unescaped(found[3])]:
            word = folded(reading)
            if word and (found[1] or found[4]):
                choices.append(PartOfWord(fields, Part(word, is_start=not found[1], is_end=not found[4])))
            elif word not in self._definition.stop_words:
                choices.append(Word(fields, word, None if self._is_verbatim else stem_of(word)))
                if not (self._is_verbatim or word.isascii()):
                    self._upgrade = max(self._upgrade, Upgrade.PREFERRED)
            else:
                choices.append(Literal(fields, [word], is_bare=self._skips_stop_words and not found[2]))
        return _any_of(choices)

    def _readings(self, parameter: bytes) -> list[bytes]:
        """Return the value of a parameter that stands for a word or a tag, with and without its escapes.

        Redis removes the escapes. But clients also pass unescaped values, whose backslashes are literal.
        """
        value = self._value(parameter)
        plain = without_escapes(value)
        if plain == value:
            return [value]
        self._upgrade = Upgrade.REQUIRED
        return [value, plain]

    def _literal(self, fields: tuple[Field, ...], words: list[bytes]) -> Node:
        self._upgrade = Upgrade.REQUIRED
        return Literal(fields, words) if words else AnyOf([])

    def _phrase(self, fields: tuple[Field, ...], text: bytes) -> Node:
        if not text:
            if not any(b"INDEXEMPTY" in field.flags for field in fields):
                raise ClientError("Use `INDEXEMPTY` in field creation in order to index and query for empty strings")
            return Word(fields, b"", None)
        choices: list[Node] = []
        # Libraries escape the punctuation in a phrase, but not in the text that they store.
        for reading in dict.fromkeys((text, unescaped(text))):
            written = words_of(reading, frozenset())
            words = [word for word in written if word not in self._definition.stop_words]
            if words and (self._skips_stop_words or words == written):
                choices.append(Phrase(fields, words) if len(words) > 1 else Word(fields, words[0], None))
            elif written or not choices:
                words = written
                choices.append(self._literal(fields, words))
            self._count(terms=max(len(words) - 1, 0))
        return _any_of(choices)

    def _in_field(self, outer: tuple[Field, ...] | None, depth: int) -> Node:
        found = _fields(self._text, self._position)
        if not found:
            raise self._error("expected @field: here")
        self._position = found.end()
        names = [unescaped(name) for name in _names(self._clause(found[1]))]
        sign = self._text[self._position : self._position + 1]
        if found[2] == b":" and sign not in {b"{", b"["}:
            self._count(terms=len(names) - 1, size=64)
            fields = [field_named(self._definition, name, TEXT) for name in names]
            return self._in_texts(tuple(dict.fromkeys(fields)), outer, depth)
        self._count(terms=1)
        if len(names) > 1:
            raise self._error("only words can be looked for in several fields at once")
        if found[2] != b":":
            return self._comparison(field_named(self._definition, names[0], NUMERIC), found[2])
        if sign == b"{":
            return self._tag_list(field_named(self._definition, names[0], TAG))
        return self._in_brackets(names[0])

    def _in_texts(self, fields: tuple[Field, ...], outer: tuple[Field, ...] | None, depth: int) -> Node:
        """Parse what follows `@field:`. The words around it are looked for in the `outer` fields."""
        if self._in_fields is not None and not set(fields) <= set(self._in_fields):
            self._upgrade = Upgrade.REQUIRED
            fields = tuple([field for field in fields if field in self._in_fields])
        if self._next() == b"@":
            raise self._error("expected a word for the field before")
        start = self._position
        self._field_depth += 1
        node = self._unary(fields, depth + 1)
        if _is_bare(node):
            for literal in _literals(node):
                literal.is_bare = False
        self._field_depth -= 1
        if self._is_dialect_1 and set(fields) != set(self._text_fields() if outer is None else outer):
            self._check_reach_of_field(start)
        return node

    def _check_reach_of_field(self, start: int) -> None:
        """Raise if dialect 1 would apply `@field:` to more terms than dialect 2 does.

        In dialect 1, `@field:word` also covers the next word, and whatever follows `|`.
        """
        if self._next() == b"|":
            position = self._position
            self._position += 1
            is_covered = self._next() != b"@"
            self._position = position
        else:
            is_covered = bool(_plain_word(self._text, start) and _plain_word(self._text, self._position))
        if is_covered:
            raise self._dialect_error("a further word behind `@field:word`")

    def _comparison(self, field: Field, sign: bytes) -> Node:
        found = _operand(self._text, self._position)
        if not found:
            raise self._error("expected a number")
        self._position = found.end()
        bound = found[0] if sign.endswith(b"=") else b"(" + found[0]
        bounds = [b"-inf" if sign.startswith(b"<") else bound, b"inf" if sign.startswith(b">") else bound]
        node = parse_range(field, bounds, self._parameters)
        return Not(node) if sign == b"!=" else node

    def _tag_list(self, field: Field) -> Node:
        node = Tags(field, [], [])
        self._position += 1
        while True:
            found = _tag(self._text, self._position)
            if not found or not (found[1] or found[2]):
                raise self._error("expected a tag, and then | or }")
            self._tags += 1
            if self._tags > TAGS_MAX:
                raise ClientError(f"a query is limited to {TAGS_MAX} tags")
            if found[1]:
                node.tags.append(tag_of(field, unescaped(found[1][1:-1])))
                if not node.tags[-1] and b"INDEXEMPTY" not in field.flags:
                    raise ClientError(
                        "Use `INDEXEMPTY` in field creation in order to index and query for empty strings"
                    )
            else:
                self._add_tag(node, found[2])
            self._position = found.end()
            if found[3] == b"}":
                node.tags = list(dict.fromkeys(node.tags))
                return node

    def _add_tag(self, node: Tags, text: bytes) -> None:
        if text.startswith(b"w'"):
            raise unsupported("wildcard matching (w'pattern')")
        text = text.rstrip()
        is_start, is_end = not text.startswith(b"*"), True
        if text.endswith(b"*"):
            is_end = (len(text) - len(text[:-1].rstrip(b"\\"))) % 2 == 0
        text = text[not is_start : len(text) - (not is_end)]
        is_parameter = text.startswith(b"$") and _PARAMETER.fullmatch(text)
        if not is_parameter and b"$" in text and any(name in self._parameters for name in _parameters_in(text)):
            raise unsupported(f"a parameter as a part of the tag {quoted(text)}")
        for reading in self._readings(text) if is_parameter else [unescaped(text)]:
            tag = tag_of(node.field, reading)
            if is_start and is_end:
                node.tags.append(tag)
            elif tag:
                self._count(terms=1)
                node.parts.append(Part(tag, is_start, is_end))
            else:
                raise self._error("a star needs some characters beside it")

    def _in_brackets(self, name: bytes) -> Node:
        found = _bracket(self._text, self._position)
        if not found:
            raise self._error("a bracket is not closed")
        words = _bounds(self._clause(found[1]))
        first = words[0].upper() if words else b""
        if first in {b"WITHIN", b"CONTAINS", b"INTERSECTS", b"DISJOINT"} or len(words) == 4:
            raise unsupported("searching for shapes and places")
        node: Node
        if first == b"VECTOR_RANGE" and len(words) == 3:
            radius = Arguments([self._value(words[1])]).number("VECTOR_RANGE", most=math.inf)
            node = self._near(name, words[2], radius)
            self._ranges.append(node)
            if len(self._ranges) > VECTOR_RANGES_MAX:
                raise ClientError(f"a query is limited to {VECTOR_RANGES_MAX} VECTOR_RANGE clauses")
        elif len(words) == 2 or (len(words) == 1 and not first.startswith(b"(")):
            field = field_named(self._definition, name, NUMERIC)
            node = parse_range(field, [words[0], words[-1]], self._parameters)
        else:
            raise self._error("expected [min max] or [VECTOR_RANGE radius $vector]")
        self._position = found.end()
        return node

    def _near(self, name: bytes, word: bytes, radius: float | None) -> Near:
        field = field_named(self._definition, name, VECTOR)
        assert field.space
        if not word.startswith(b"$"):
            raise self._error("a vector must be a parameter, such as $vector")
        try:
            vector = vector_from_bytes(field.space, _parameter(self._parameters, word[1:]))
        except ValueError as error:
            raise ClientError(f"Error parsing vector similarity query: query {error}") from None
        if not is_finite(vector):
            raise ClientError(f"Error parsing vector similarity query: the vector {quoted(word)} has NaN or infinity")
        return Near(field, vector, radius)

    def _nearest(self, words: list[bytes]) -> tuple[int, Near]:
        if len(words) < 4 or len(words) % 2 or words[0].upper() != b"KNN" or not words[2].startswith(b"@"):
            raise self._error("expected =>[KNN k @field $vector]")
        count = Arguments([self._value(words[1])]).integer("KNN")
        near = self._near(unescaped(words[2][1:]), words[3], None)
        for option, word in zip(words[4::2], words[5::2], strict=True):
            value = self._value(word)
            if option.upper() in {b"AS", b"YIELD_DISTANCE_AS"} and value:
                self._name_distance(near, unescaped(value))
            elif option.upper() in {b"EF_RUNTIME", b"EPSILON", b"BATCH_SIZE"}:
                Arguments([value]).number(option.decode())
            elif option.upper() != b"HYBRID_POLICY":
                raise ClientError(f"Error parsing vector similarity parameters: Invalid option {quoted(option)}")
        self._with_attributes(near)
        near.name = near.name or b"__%b_score" % near.field.name
        return count, near
