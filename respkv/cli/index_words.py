"""Rebuilds the words of FT.CREATE from a reply to FT.INFO in RESP2, and compares definitions. Pure.

Rule: Options that respkv lacks stay in the words. The cluster then refuses the index by their name, instead of creating
one that finds other documents.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from respkv.datatypes.rdb.files import Index
from respkv.errors import ClientError
from respkv.search.definitions import parse_definition

_OF_INDEX: Final = {
    b"default_language": (b"LANGUAGE", b"english"),
    b"default_score": (b"SCORE", b"1"),
    b"filter": (b"FILTER", b""),
    b"language_field": (b"LANGUAGE_FIELD", b"__language"),
    b"score_field": (b"SCORE_FIELD", b"__score"),
    b"payload_field": (b"PAYLOAD_FIELD", b"__payload"),
    b"indexes_all": (b"INDEXALL", b"false"),
}
"""By its name in the reply, an option, and the value that is shown if it was not given."""
_OF_VECTORS: Final = {
    b"data_type": b"TYPE",
    b"dim": b"DIM",
    b"distance_metric": b"DISTANCE_METRIC",
    b"M": b"M",
    b"ef_construction": b"EF_CONSTRUCTION",
    b"ef_runtime": b"EF_RUNTIME",
}
_WITH_VALUES: Final = (b"WEIGHT", b"SEPARATOR", b"PHONETIC", b"M")
"""The other words in upper case are flags."""


def words_in(reply: Any, *, prefix: bytes = b"") -> tuple[bytes, ...]:
    """Return the words behind the name, for keys that get a further prefix. Raises ValueError."""
    try:
        return tuple(map(_word, _words_of_index(_by_name(reply), prefix)))
    except KeyError as error:
        raise ValueError(f"FT.INFO does not tell its {error.args[0].decode()}") from None
    except (TypeError, ValueError, AttributeError):
        raise ValueError("the reply to FT.INFO has an unknown form") from None


def _word(value: bytes | int) -> bytes:
    return value if isinstance(value, bytes) else b"%d" % value


def _by_name(pairs: list[Any]) -> dict[bytes, Any]:
    return dict(zip(pairs[::2], pairs[1::2], strict=True))


def _words_of_index(info: dict[bytes, Any], prefix: bytes) -> Iterator[bytes | int]:
    definition = _by_name(info[b"index_definition"])
    prefixes = [prefix + each for each in definition[b"prefixes"] or [b""]]
    yield from [b"ON", definition[b"key_type"], b"PREFIX", len(prefixes), *prefixes]
    for name, (option, unset) in _OF_INDEX.items():
        if definition.get(name, unset) != unset:
            yield from (option, definition[name])
    yield from info.get(b"index_options", ())
    if (stop_words := info.get(b"stopwords_list")) is not None:
        yield b"STOPWORDS"
        yield len(stop_words)
        yield from stop_words
    yield b"SCHEMA"
    for attribute in info[b"attributes"]:
        yield from _words_of_field(attribute)


def _words_of_field(attribute: list[Any]) -> Iterator[bytes | int]:
    facts: dict[bytes, Any] = {}
    flags: list[bytes] = []
    rest = iter(attribute)
    for word in rest:
        if word.isupper() and word not in _WITH_VALUES:
            flags.append(word)
        else:
            facts[word] = next(rest, None)
    yield facts[b"identifier"]
    if facts[b"attribute"] != facts[b"identifier"]:
        yield from (b"AS", facts[b"attribute"])
    yield facts[b"type"]
    if facts[b"type"] == b"VECTOR":
        space = [word for name, option in _OF_VECTORS.items() if name in facts for word in (option, facts[name])]
        yield from (facts[b"algorithm"], len(space), *space)
    else:
        yield from (word for option in _WITH_VALUES if facts.get(option) for word in (option, facts[option]))
    yield from flags


def are_equivalent(one: Index, other: Index) -> bool:
    """Return whether two valid definitions give the same answers, whatever their spelling is."""
    try:
        return _meaning(one) == _meaning(other)
    except ClientError:
        return False


def _meaning(index: Index) -> object:
    definition = parse_definition(index.name, index.words)
    fields = [
        (each.name, each.identifier, each.kind, each.flags, each.separator, each.weight) for each in definition.fields
    ]
    spaces = [replace(each.space, tuning={}) for each in definition.fields if each.space]
    return definition.is_json, set(definition.prefixes), definition.score, definition.stop_words, fields, spaces
