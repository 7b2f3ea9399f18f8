"""Parses FT.ALTER, and adds its fields to a definition.

The result is the arguments of an FT.CREATE with the added fields, from which the wider index is built.

Rule: This file imports neither numpy nor the stemmer. Every node reads definitions.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Container, Sequence
from contextlib import suppress

from respkv.errors import ClientError
from respkv.search.arguments import Arguments, quoted
from respkv.search.definitions import APPROXIMATE, DEFINITION_BYTES_MAX, FIELDS_MAX, Definition, Field, parse_definition

Words = tuple[bytes, ...]


def parse_alteration(definition: Definition, words: Sequence[bytes]) -> Words:
    """Check the words of FT.ALTER that follow the name, and return those that describe the new fields."""
    arguments = Arguments(words)
    arguments.skip(b"SKIPINITIALSCAN")
    if not arguments.skip(b"SCHEMA"):
        raise ClientError("ALTER must be followed by SCHEMA")
    if not arguments.skip(b"ADD"):
        raise ClientError("Unknown action passed to ALTER SCHEMA: it can only ADD fields")
    if not arguments:
        raise ClientError("No fields provided")
    added = tuple(words[arguments.position :])
    fields = _fields_in(definition, added)
    if not has_fields(parse_definition(definition.name, definition.words + added), (*definition.fields, *fields)):
        raise ClientError(f"the name {quoted(added[0])} would be read as an option of the field before it")
    return added


def _fields_in(definition: Definition, added: Words) -> tuple[Field, ...]:
    """Return the fields that some words describe, as they are once they belong to a definition."""
    words = (b"ON", b"JSON" if definition.is_json else b"HASH", b"SCHEMA", *added)
    fields = parse_definition(definition.name, words).fields
    if definition.is_approximate and any(field.space and field.space.algorithm != "FLAT" for field in fields):
        return parse_definition(definition.name, (APPROXIMATE, *words)).fields
    return fields


def widened(name: bytes, words: Words, additions: Sequence[Words]) -> Words:
    """Return the words of FT.CREATE for an index with the fields of some FT.ALTERs, which are given in their order.

    Two nodes may each accept an FT.ALTER that conflicts with the other. The later one is then left out as a whole.
    """
    if not additions:
        return words
    # A definition that this release cannot read is reported when it is used.
    with suppress(ClientError):
        definition = parse_definition(name, words)
        names, size = set(definition.by_name), _size_of(words)
        for added in additions:
            new = [field.name for field in _fields_in(definition, added)]
            fits = len(names) + len(new) <= FIELDS_MAX and size + _size_of(added) <= DEFINITION_BYTES_MAX
            if fits and names.isdisjoint(new):
                names.update(new)
                words, size = words + added, size + _size_of(added)
    return words


def _size_of(words: Words) -> int:
    return sum(map(len, words)) + len(words)


def has_added(definition: Definition, added: Words) -> bool:
    """Return whether a definition has the fields that some words describe."""
    return has_fields(definition, _fields_in(definition, added))


def has_fields(definition: Definition, fields: Sequence[Field]) -> bool:
    """Return whether a definition has fields with these names and options, in any order."""
    own = definition.by_name
    return all(each.name in own and _agree(own[each.name], each, but_for={"position", "path"}) for each in fields)


def is_wider(definition: Definition, *, than: Definition) -> bool:
    """Return whether a definition differs from another one only by further fields."""
    return _agree(definition, than, but_for={"words", "fields", "by_name"}) and has_fields(definition, than.fields)


def _agree(one: Field | Definition, other: Field | Definition, *, but_for: Container[str]) -> bool:
    names = [each.name for each in dataclasses.fields(one) if each.name not in but_for]
    return all(getattr(one, name) == getattr(other, name) for name in names)
