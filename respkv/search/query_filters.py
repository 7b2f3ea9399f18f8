"""Parses the comparisons, tags, ranges, circles, vector clauses and attributes of a query."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from typing import Final

from respkv.errors import ClientError
from respkv.resp.numbers import parse_double
from respkv.search.arguments import Arguments, quoted, unsupported
from respkv.search.definitions import GEO, NUMERIC, VECTOR, Field
from respkv.search.places import parse_circle
from respkv.search.proximity import set_attribute
from respkv.search.query_reader import (
    QUOTED,
    TAGS_MAX,
    VECTOR_RANGES_MAX,
    QueryReader,
    field_named,
    parameter_named,
)
from respkv.search.query_tree import (
    AnyOf,
    Circle,
    Near,
    Node,
    Not,
    Part,
    Range,
    Tags,
    Weighted,
)
from respkv.search.results import Upgrade
from respkv.search.vectors import is_finite, vector_from_bytes
from respkv.search.words import tag_of, unescaped

_tag: Final = re.compile(rb"\s*+(?:(%b)\s*+|((?>(?:[^|{}\\]++|\\[\s\S])*)))([|}])" % QUOTED).match
_bracket: Final = re.compile(rb"\[([^\]]*+)\]").match
_operand: Final = re.compile(rb"[^\s()|]++").match
_bounds: Final = re.compile(rb"\(\s*+[^\s,(]*+|[^\s,(]++").findall
_attributes: Final = re.compile(rb"\s*+=>\s*+\{([^}]*+)\}").match
_TUNING: Final = frozenset(
    b"EF_RUNTIME EPSILON BATCH_SIZE SEARCH_WINDOW_SIZE SEARCH_BUFFER_CAPACITY USE_SEARCH_HISTORY".split()
)
_PARAMETER: Final = re.compile(rb"\$\w+")
_parameters_in: Final = re.compile(rb"(?<!\\)\$(\w++)").findall


def parse_range(field: Field, bounds: list[bytes], parameters: Mapping[bytes, bytes]) -> Node:
    """Parse the two ends of a range of numbers."""
    ends = []
    for bound, inwards in zip(bounds, (math.inf, -math.inf), strict=True):
        word = bound.removeprefix(b"(").lstrip()
        is_open, sign = bound.startswith(b"("), -1 if word.startswith(b"-$") else 1
        if word.startswith((b"$", b"-$", b"+$")):
            word = parameter_named(parameters, word.partition(b"$")[2])[:400]
            is_open, word = is_open or word.startswith(b"("), word.removeprefix(b"(")
        number = sign * parse_double(word[:400], f"Syntax error: {quoted(word)} is not a number")
        if is_open and number == inwards:
            return AnyOf([])
        ends.append(math.nextafter(number, inwards) if is_open else number)
    return Range(field, ends[0], ends[1])


def with_attributes(reader: QueryReader, node: Node) -> Node:
    found = _attributes(reader.text, reader.position)
    if not found:
        return node
    reader.position = found.end()
    weight = None
    for attribute in filter(bytes.strip, reader.clause(found[1]).split(b";")):
        reader.count(terms=1)
        name, _, word = (part.strip() for part in attribute.partition(b":"))
        name, value = name.upper(), reader.value(word)
        if name == b"$WEIGHT":
            weight = Arguments([value]).number("$weight")
        elif name == b"$YIELD_DISTANCE_AS" and isinstance(node, Near) and value:
            _name_distance(reader, node, value)
        elif name in {b"$SLOP", b"$INORDER"}:
            reader.upgrade = Upgrade.REQUIRED
            set_attribute(node, name, value)
        elif name == b"$PHONETIC":
            raise unsupported(b"the attribute " + name.lower())
        elif name[:1] == b"$" and (name[1:] in _TUNING or name == b"$SHARD_K_RATIO") and isinstance(node, Near):
            _tune(node, name, value)
        elif name != b"$HYBRID_POLICY" or not isinstance(node, Near):
            raise ClientError(f"Invalid attribute {quoted(attribute.strip())}")
    return node if weight is None else Weighted(node, weight)


def _tune(near: Near, option: bytes, value: bytes) -> None:
    name = option.upper().removeprefix(b"$")
    if name != b"USE_SEARCH_HISTORY":
        number = Arguments([value]).number(option.decode())
        if name in {b"EF_RUNTIME", b"SEARCH_WINDOW_SIZE"}:
            near.breadth = number
    elif value.upper() not in {b"ON", b"OFF", b"AUTO"}:
        raise ClientError(f"Bad arguments for {option.decode()}: {quoted(value)} is not one of ON, OFF, AUTO")


def _name_distance(reader: QueryReader, near: Near, name: bytes) -> None:
    if near.name and near.name != name:
        raise ClientError(f"A distance is named twice, as {quoted(near.name)} and as {quoted(name)}")
    near.name = name


def comparison(reader: QueryReader, field: Field, sign: bytes) -> Node:
    found = _operand(reader.text, reader.position)
    if not found:
        raise reader.error("expected a number")
    reader.position = found.end()
    bound = found[0] if sign.endswith(b"=") else b"(" + found[0]
    bounds = [b"-inf" if sign.startswith(b"<") else bound, b"inf" if sign.startswith(b">") else bound]
    node = parse_range(field, bounds, reader.parameters)
    return Not(node) if sign == b"!=" else node


def tag_list(reader: QueryReader, field: Field) -> Node:
    node = Tags(field, [], [])
    reader.position += 1
    while True:
        found = _tag(reader.text, reader.position)
        if not found or not (found[1] or found[2]):
            raise reader.error("expected a tag, and then | or }")
        reader.tags += 1
        if reader.tags > TAGS_MAX:
            raise ClientError(f"a query is limited to {TAGS_MAX} tags")
        if found[1]:
            node.tags.append(tag_of(field, unescaped(found[1][1:-1])))
            if not node.tags[-1] and b"INDEXEMPTY" not in field.flags:
                raise ClientError("Use `INDEXEMPTY` in field creation in order to index and query for empty strings")
        else:
            _add_tag(reader, node, found[2])
        reader.position = found.end()
        if found[3] == b"}":
            node.tags = list(dict.fromkeys(node.tags))
            return node


def _add_tag(reader: QueryReader, node: Tags, text: bytes) -> None:
    if text.startswith(b"w'"):
        raise unsupported("wildcard matching (w'pattern')")
    text = text.rstrip()
    is_start, is_end = not text.startswith(b"*"), True
    if text.endswith(b"*"):
        is_end = (len(text) - len(text[:-1].rstrip(b"\\"))) % 2 == 0
    text = text[not is_start : len(text) - (not is_end)]
    is_parameter = text.startswith(b"$") and _PARAMETER.fullmatch(text)
    if not is_parameter and b"$" in text and any(name in reader.parameters for name in _parameters_in(text)):
        raise unsupported(f"a parameter as a part of the tag {quoted(text)}")
    for reading in reader.readings(text) if is_parameter else [unescaped(text)]:
        tag = tag_of(node.field, reading)
        if is_start and is_end:
            node.tags.append(tag)
        elif tag:
            reader.count(terms=1)
            node.parts.append(Part(tag, is_start, is_end))
        else:
            raise reader.error("a star needs some characters beside it")


def in_brackets(reader: QueryReader, name: bytes) -> Node:
    found = _bracket(reader.text, reader.position)
    if not found:
        raise reader.error("a bracket is not closed")
    words = _bounds(reader.clause(found[1]))
    first = words[0].upper() if words else b""
    if first in {b"WITHIN", b"CONTAINS", b"INTERSECTS", b"DISJOINT"}:
        raise unsupported("searching for shapes")
    node: Node
    if first == b"VECTOR_RANGE" and len(words) == 3:
        radius = Arguments([reader.value(words[1])]).number("VECTOR_RANGE", most=math.inf)
        node = _near(reader, name, words[2], radius)
        reader.ranges.append(node)
        if len(reader.ranges) > VECTOR_RANGES_MAX:
            raise ClientError(f"a query is limited to {VECTOR_RANGES_MAX} VECTOR_RANGE clauses")
    elif len(words) == 2 or (len(words) == 1 and not first.startswith(b"(")):
        field = field_named(reader.definition, name, NUMERIC)
        node = parse_range(field, [words[0], words[-1]], reader.parameters)
    elif len(words) == 4 and first != b"VECTOR_RANGE":
        field = field_named(reader.definition, name, GEO)
        node = Circle(field, *parse_circle([_signed_value(reader, word) for word in words]))
    else:
        raise reader.error("expected [min max], [longitude latitude radius unit] or [VECTOR_RANGE radius $vector]")
    reader.position = found.end()
    return node


def _signed_value(reader: QueryReader, word: bytes) -> bytes:
    """Return a word, or the parameter that it names. `-$name` reverses the sign of the parameter."""
    if not word.startswith((b"-$", b"+$")):
        return reader.value(word)
    value = reader.value(word[1:])
    if word.startswith(b"+"):
        return value
    return b"+" + value[1:] if value.startswith(b"-") else b"-" + value.removeprefix(b"+")


def _near(reader: QueryReader, name: bytes, word: bytes, radius: float | None) -> Near:
    field = field_named(reader.definition, name, VECTOR)
    assert field.space
    if not word.startswith(b"$"):
        raise reader.error("a vector must be a parameter, such as $vector")
    try:
        vector = vector_from_bytes(field.space, parameter_named(reader.parameters, word[1:]))
    except ValueError as error:
        raise ClientError(f"Error parsing vector similarity query: query {error}") from None
    if not is_finite(vector):
        raise ClientError(f"Error parsing vector similarity query: the vector {quoted(word)} has NaN or infinity")
    return Near(field, vector, radius)


def nearest_clause(reader: QueryReader, words: list[bytes]) -> tuple[int, Near]:
    if len(words) < 4 or len(words) % 2 or words[0].upper() != b"KNN" or not words[2].startswith(b"@"):
        raise reader.error("expected =>[KNN k @field $vector]")
    count = Arguments([reader.value(words[1])]).integer("KNN")
    near = _near(reader, unescaped(words[2][1:]), words[3], None)
    for option, word in zip(words[4::2], words[5::2], strict=True):
        value = reader.value(word)
        if option.upper() in {b"AS", b"YIELD_DISTANCE_AS"} and value:
            _name_distance(reader, near, unescaped(value))
        elif option.upper() in _TUNING:
            _tune(near, option, value)
        elif option.upper() != b"HYBRID_POLICY":
            raise ClientError(f"Error parsing vector similarity parameters: Invalid option {quoted(option)}")
    with_attributes(reader, near)
    near.name = near.name or b"__%b_score" % near.field.name
    return count, near
