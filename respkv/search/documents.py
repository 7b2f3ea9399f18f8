"""Takes values from a hash or a JSON document: those of the fields for an index, and any for a reply."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from respkv.datatypes.json.paths import Path, parse_path
from respkv.datatypes.json.texts import Json, encode
from respkv.errors import ClientError, as_text
from respkv.resp.numbers import parse_double
from respkv.search.arguments import Arguments
from respkv.search.definitions import NUMERIC, TAG, Definition, Field
from respkv.search.vectors import Vector, vector_from_bytes, vector_from_numbers

Source = dict[bytes, bytes] | Json
Values = tuple[Any, ...]
"""One for each field: None if it is missing, bytes for a tag or a text, a float for a number, and a tuple of these for
several values in JSON. A vector is True here, and travels apart."""
Vectors = list[Vector | None]
"""One for each vector field."""

TEXT_BYTES_MAX: Final = 1 << 20
"""Of all tags and texts of a document."""
VALUES_MAX: Final = 4096
"""Of all tags and all elements of arrays in a document."""
TRUE: Final = bytes(bytearray(b"true"))
FALSE: Final = bytes(bytearray(b"false"))
"""The tags of JSON's booleans. A reply shows them as 1 and 0, and tells them from strings by their identity."""


class UnfitDocumentError(Exception):
    """A value does not fit its field, so the document cannot be indexed."""


def extract(definition: Definition, source: Source) -> tuple[Values, Vectors]:
    """Raises UnfitDocumentError."""
    values: list[Any] = []
    vectors: Vectors = []
    size = count = 0
    take = _from_json if definition.is_json else _from_hash
    for field in definition.fields:
        try:
            value = take(field, source)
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
    return vector_from_bytes(field.space, value) if field.space else value


def _from_json(field: Field, source: Any) -> Any:
    assert field.path is not None
    found = field.path.values(source)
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
        return vector_from_numbers(field.space, found)
    if len(found) > VALUES_MAX:
        raise ValueError(f"a document is limited to {VALUES_MAX} indexed values")
    return tuple([_scalar(field, each) for each in found if each is not None])


def _scalar(field: Field, value: Json) -> bytes | float:
    if isinstance(value, str):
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
    """Return the one of several values by which a document is sorted and grouped."""
    return (value[0] if value else None) if type(value) is tuple else value


def shown_value(value: Any) -> Any:
    """Return an indexed value as an aggregation sees it."""
    value = first_value(value)
    return b"1" if value is TRUE else b"0" if value is FALSE else value


class Loaded(NamedTuple):
    """One item of RETURN or LOAD."""

    name: bytes
    """In the reply."""
    identifier: bytes
    """As the client has written it, without `@`."""
    field: Field | None
    path: Path | None


def parse_loaded(definition: Definition, words: Sequence[bytes], option: str) -> list[Loaded]:
    """Parse `identifier [AS name] ...`. Of two items with one name, the first counts."""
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


def load(definition: Definition, item: Loaded, source: Any) -> list[Any]:
    """Return a list of the value, or an empty one. The value is bytes, a number of JSON, or None for its null."""
    if not definition.is_json:
        value = source.get(item.field.identifier if item.field else item.identifier)
        return [] if value is None else [value]
    found = item.path.values(source) if item.path else []
    if not found:
        return found
    value = found[0]
    if isinstance(value, str):
        return [value.encode()]
    if isinstance(value, bool):
        return [b"1" if value else b"0"]
    return [encode(value) if isinstance(value, list | dict) else value]


def load_all(definition: Definition, source: Any) -> dict[bytes, bytes]:
    return {b"$": encode(source)} if definition.is_json else source
