"""Takes values from a hash or a JSON document: those of the fields for an index, and any for a reply."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from respkv.datatypes.json.paths import Path, parse_path
from respkv.datatypes.json.selectors import Search as Walk
from respkv.datatypes.json.texts import Json, decode_stored, encode
from respkv.errors import ClientError, as_text
from respkv.resp.numbers import parse_double
from respkv.search.arguments import Arguments
from respkv.search.definitions import GEO, NUMERIC, TAG, Definition, Field, Space
from respkv.search.places import parse_place
from respkv.search.vectors import Vector, vector_from_bytes, vector_from_numbers

type Source = dict[bytes, bytes] | bytes | Json
"""A hash, or a JSON document: its compact text, or its value."""
Values = tuple[Any, ...]
"""The indexed value of each field: None if it is missing, bytes for a tag, a text or a place, a float for a number,
and a tuple of these for several values in JSON.

A vector field has only True here; its numbers are in `Vectors`.
"""
Vectors = list[Vector | None]
"""One for each vector field. Several vectors in JSON are one matrix."""

TEXT_BYTES_MAX: Final = 1 << 20
"""The limit on the total size of the tags and texts of a document."""
VALUES_MAX: Final = 4096
"""The limit on the number of tags and array elements in a document, and on the number of vectors in one field."""
LOADED_BYTES_MAX: Final = 16 * 1024
"""The limit on the total size of the arguments of RETURN or LOAD."""
MATCHES_BYTES_MAX = 4 << 20
"""The limit on the array of a path that has several matches. A path can match one value many times."""
PATH_STEP_NS: Final = 40
TRUE: Final = bytes(bytearray(b"true"))
FALSE: Final = bytes(bytearray(b"false"))
"""The tags for JSON's booleans. A reply shows them as 1 and 0, and uses `is` to distinguish them from strings."""
_JSON_BYTE_NS: Final = 15


class UnfitDocumentError(Exception):
    """A value does not fit its field, so the document cannot be indexed."""


def extract(definition: Definition, source: Source, walk: Walk | None = None) -> tuple[Values, Vectors]:
    """Return the values and vectors of all fields. Raises UnfitDocumentError if the document cannot be indexed."""
    values: list[Any] = []
    vectors: Vectors = []
    size = count = 0
    if walk is None and definition.is_json:
        walk = Walk()
    if isinstance(source, bytes):
        source = decode_stored(source)
    for field in definition.fields:
        try:
            value = _indexed(field, field.path.values(source, walk)) if field.path else _from_hash(field, source)
        except (ValueError, ClientError) as error:
            raise UnfitDocumentError(f"field {as_text(field.name)}: {error}") from None
        if field.space:
            vectors.append(value)
            value = None if value is None else True
        elif value is not None:
            parts = value if type(value) is tuple else (value,)
            count += len(parts)
            if field.kind != NUMERIC:
                for part in parts:
                    size += len(part)
                    if field.kind == TAG and field.separator:
                        count += part.count(field.separator)
        values.append(value)
    if size > TEXT_BYTES_MAX:
        raise UnfitDocumentError(f"the tags and texts of a document are limited to {TEXT_BYTES_MAX} bytes")
    if count > VALUES_MAX:
        raise UnfitDocumentError(f"a document is limited to {VALUES_MAX} indexed values")
    return tuple(values), vectors


def _from_hash(field: Field, source: Any) -> Any:
    value = source.get(field.identifier)
    if value is None:
        return None
    if field.kind == NUMERIC:
        return parse_double(value, "Invalid numeric value")
    if field.kind == GEO:
        parse_place(value)
    return vector_from_bytes(field.space, value) if field.space else value


def _indexed(field: Field, found: list[Json]) -> Any:
    """Return the value of a field from the matches of its path."""
    if len(found) == 1:
        only = found[0]
        if only is None:
            return None
        if isinstance(only, list):
            found = only
        elif not field.space:
            return _scalar(field, only)
    elif not found:
        return None
    if field.space:
        return _vectors(field.space, found)
    elements: list[Json] = []
    for match in found:
        elements += match if isinstance(match, list) else [match]
        if len(elements) > VALUES_MAX:
            raise ValueError(f"a document is limited to {VALUES_MAX} indexed values")
    return tuple([_scalar(field, each) for each in elements if each is not None])


def _vectors(space: Space, found: list[Json]) -> Vector | None:
    """Convert the numbers of one vector, or several vectors. A null in place of a vector is skipped."""
    if found and (found[0] is None or isinstance(found[0], list)):
        if all(each is None or isinstance(each, list) for each in found):
            found = [each for each in found if each is not None]
        if not found:
            return None
        if len(found) > VALUES_MAX:
            raise ValueError(f"a field is limited to {VALUES_MAX} vectors")
    return vector_from_numbers(space, found)


def _scalar(field: Field, value: Json) -> bytes | float:
    if isinstance(value, str):
        if field.kind == GEO:
            parse_place(value.encode())
        if field.kind != NUMERIC:
            return value.encode()
    elif isinstance(value, bool):
        if field.kind == TAG:
            return TRUE if value else FALSE
    elif isinstance(value, int | float) and field.kind == NUMERIC:
        return float(value)
    raise ValueError(f"Invalid JSON type for a {field.kind} field")


def are_same(old: Values, new: Values) -> bool:
    return old == new and (
        (TRUE not in old and FALSE not in old) or list(map(shown_value, old)) == list(map(shown_value, new))
    )


def first_value(value: Any) -> Any:
    """Return the first of several values, or the only one. A document is sorted and grouped by this value."""
    return (value[0] if value else None) if type(value) is tuple else value


def shown_value(value: Any) -> Any:
    """Return an indexed value as an aggregation sees it."""
    value = first_value(value)
    return b"1" if value is TRUE else b"0" if value is FALSE else value


def whole_value(value: Any) -> Any:
    """Like `shown_value`, but return an array as its JSON text."""
    if type(value) is not tuple:
        return shown_value(value)
    return encode([_json_of(each) for each in value])


def _json_of(value: Any) -> Json:
    if isinstance(value, float):
        return int(value) if value.is_integer() and abs(value) < 2**63 else value
    return True if value is TRUE else False if value is FALSE else as_text(value)


class Loaded(NamedTuple):
    """One item of RETURN or LOAD."""

    name: bytes
    """The name in the reply."""
    identifier: bytes
    """The field or path as the client wrote it, without `@`."""
    field: Field | None
    path: Path | None
    is_whole: bool = False
    """Whether an aggregation gets all values of an array, and not only the first."""
    has_all_matches: bool = False
    """Whether the value is the JSON array of all matches of the path, as in dialect 3."""


def parse_loaded(definition: Definition, words: Sequence[bytes], option: str) -> list[Loaded]:
    """Parse `identifier [AS name] ...`. If two items have the same name, the first one wins."""
    if sum(map(len, words)) > LOADED_BYTES_MAX:
        raise ClientError(f"the names and paths of {option} are limited to {LOADED_BYTES_MAX} bytes")
    arguments = Arguments(words)
    items: dict[bytes, Loaded] = {}
    while arguments:
        identifier = arguments.word(option)
        if option == "LOAD" and identifier not in definition.by_name:
            identifier = identifier.removeprefix(b"@")
        name = arguments.word(f"{option} ... AS") if arguments.skip(b"AS") else identifier
        field = definition.by_name.get(identifier)
        is_path = definition.is_json and identifier.startswith(b"$")
        path = field.path if field else parse_path(identifier) if is_path else None
        items.setdefault(name, Loaded(name, identifier, field, path))
    return list(items.values())


class Reader:
    """Takes values from one document for a reply. The text of JSON is decoded only if a member is needed."""

    __slots__ = ("_is_json", "_source", "_text", "_walk", "cost_ns")

    def __init__(self, definition: Definition, source: Source) -> None:
        self._is_json = definition.is_json
        self._source: Any = source
        self._text = source if isinstance(source, bytes) else None
        self._walk: Walk | None = None
        """The paths of one document share the limit on their work."""
        self.cost_ns = 0
        """The estimated time of the last call."""

    def everything(self) -> dict[bytes, bytes]:
        if not self._is_json:
            self.cost_ns = 1000 * len(self._source)
            fields: dict[bytes, bytes] = self._source
            return fields
        text = self._text or encode(self._source)
        self.cost_ns = 1000 + (0 if self._text else _JSON_BYTE_NS * len(text))
        return {b"$": text}

    def load(self, item: Loaded) -> list[Any]:
        """Return `[value]`, or `[]` if it is missing. The value is bytes, a JSON number, or None for JSON's null."""
        self.cost_ns = 1500
        if not self._is_json:
            value = self._source.get(item.field.identifier if item.field else item.identifier)
            return [] if value is None else [value]
        if item.path and item.has_all_matches:
            return self._all_matches(item.path)
        if item.path and item.path.is_root and self._text and self._text.startswith((b"{", b"[")):
            return [self._text]
        found = self._values(item.path) if item.path else []
        if not found:
            return found
        value = found[0]
        if isinstance(value, bool):
            return [b"1" if value else b"0"]
        if not isinstance(value, (str, list, dict)):
            return [value]
        text = value.encode() if isinstance(value, str) else encode(value)
        self.cost_ns += _JSON_BYTE_NS * len(text)
        return [text]

    def load_as_indexed(self, item: Loaded) -> list[Any]:
        """Like `load`, but convert a field of the schema as the index does."""
        field = item.field
        if field is None or field.space:
            return self._load_as_stored(item)
        self.cost_ns = 2000
        try:
            value = _indexed(field, self._values(field.path)) if field.path else _from_hash(field, self._source)
        except ValueError, ClientError:
            # While FT.ALTER adds the field, the former index still finds documents whose value does not fit it.
            return self._load_as_stored(item)
        self.cost_ns += 300 * len(value) if type(value) is tuple else 0
        value = whole_value(value) if item.is_whole else shown_value(value)
        return [] if value is None else [value]

    def _load_as_stored(self, item: Loaded) -> list[Any]:
        return [float(value) if type(value) is int else value for value in self.load(item)]

    def _all_matches(self, path: Path) -> list[Any]:
        if path.is_root and self._text:
            return [b"[%b]" % self._text]
        texts: list[bytes] = []
        size = 0
        for value in self._values(path):
            text = encode(value)
            size += len(text) + 1
            if texts and size > MATCHES_BYTES_MAX:
                raise ClientError(f"the matches of a path in a document are limited to {MATCHES_BYTES_MAX} bytes")
            texts.append(text)
        self.cost_ns += _JSON_BYTE_NS * size + 300 * len(texts)
        return [b"[%b]" % b",".join(texts)] if texts else []

    def _values(self, path: Path) -> list[Json]:
        if isinstance(self._source, bytes):
            self.cost_ns += _JSON_BYTE_NS * len(self._source)
            self._source = decode_stored(self._source)
        if path.is_static:
            return path.values(self._source)
        self._walk = self._walk or Walk()
        steps = self._walk.steps_spent
        values = path.values(self._source, self._walk)
        self.cost_ns += 10_000 + max(100 * len(self._text or b""), PATH_STEP_NS * (self._walk.steps_spent - steps))
        return values
