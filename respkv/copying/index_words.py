"""Rebuilds the arguments of FT.CREATE from a reply to FT.INFO in RESP2, and compares definitions. Pure.

To copy a search index, its definition has to be recovered from the source's description of it.

Rule: Options that respkv lacks stay in the arguments. The cluster then refuses the index and names the option, instead
of creating an index that finds other documents.

Redis shows a flag of a field only if it is set. Valkey shows each flag with 0 or 1, spells some of them differently,
nests the attributes of vectors, and lists the options for text outside the definition.
"""

from __future__ import annotations

from collections import deque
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
"""For each field of the reply: its option of FT.CREATE, and the value that FT.INFO shows if that was not given."""
_OF_VECTORS: Final = {
    b"data_type": b"TYPE",
    b"dim": b"DIM",
    b"distance_metric": b"DISTANCE_METRIC",
    b"M": b"M",
    b"ef_construction": b"EF_CONSTRUCTION",
    b"ef_runtime": b"EF_RUNTIME",
}
_WITH_VALUES: Final = (b"WEIGHT", b"SEPARATOR", b"PHONETIC", b"M")
"""The options of a field that take a value. All other words in upper case are flags."""
_LAST_FLAGS: Final = (b"SORTABLE", b"UNF", b"NOINDEX")
"""Redis accepts these only after the options of the field's type, although FT.INFO shows them earlier."""
_SWITCHES: Final = (b"0", b"1", 0, 1)
_VALKEY_NAMES: Final = {
    b"NO_STEM": b"NOSTEM",
    b"WITH_SUFFIX_TRIE": b"WITHSUFFIXTRIE",
    b"dimensions": b"dim",
    b"m": b"M",
    b"name": b"algorithm",
}
_VALKEY_PUNCTUATION: Final = frozenset(b",.<>{}[]\"':;!@#$%^&*()-+=~/\\|?")
_VALKEY_STEM_SIZE: Final = 4
"""The defaults of PUNCTUATION and MINSTEMSIZE, which respkv lacks."""


class _UnsupportedError(Exception):
    """The index has an option that FT.CREATE of respkv does not even know by name."""


def words_in(reply: Any, *, prefix: bytes = b"") -> tuple[bytes, ...]:
    """Return the arguments after the index name, with `prefix` before each key prefix. Raises ValueError."""
    try:
        return tuple(map(_word, _words_of_index(_by_name(reply), prefix)))
    except _UnsupportedError as error:
        raise ValueError(f"respkv has no {error}, so the index would find other documents") from None
    except KeyError as error:
        raise ValueError(f"FT.INFO does not tell its {error.args[0].decode()}") from None
    except TypeError, ValueError, AttributeError:
        raise ValueError("the reply to FT.INFO has an unknown form") from None


def _word(value: bytes | int) -> bytes:
    return value if isinstance(value, bytes) else b"%d" % value


def _by_name(pairs: list[Any]) -> dict[bytes, Any]:
    return dict(zip(pairs[::2], pairs[1::2], strict=True))


def _words_of_index(info: dict[bytes, Any], prefix: bytes) -> Iterator[bytes | int]:
    definition = _by_name(info[b"index_definition"])
    if b"index_options" in info:
        definition.setdefault(b"default_score", b"0")  # Redis leaves out a score of 0.
    prefixes = [prefix + each for each in definition[b"prefixes"] or [b""]]
    yield from [b"ON", definition[b"key_type"], b"PREFIX", len(prefixes), *prefixes]
    for name, (option, unset) in _OF_INDEX.items():
        if definition.get(name, unset) not in {unset, b""}:
            yield from (option, definition[name])
    yield from info.get(b"index_options", ())
    yield from _text_options_of_valkey(info)
    if (stop_words := info.get(b"stopwords_list", info.get(b"stop_words"))) is not None:
        yield b"STOPWORDS"
        yield len(stop_words)
        yield from stop_words
    yield b"SCHEMA"
    for attribute in info[b"attributes"]:
        yield from _words_of_field(attribute)


def _text_options_of_valkey(info: dict[bytes, Any]) -> Iterator[bytes]:
    if set(info.get(b"punctuation", _VALKEY_PUNCTUATION)) != _VALKEY_PUNCTUATION:
        raise _UnsupportedError("PUNCTUATION")
    if int(info.get(b"min_stem_size", _VALKEY_STEM_SIZE)) != _VALKEY_STEM_SIZE:
        raise _UnsupportedError("MINSTEMSIZE")
    if not int(info.get(b"with_offsets", 1)):
        yield b"NOOFFSETS"
    if (language := info.get(b"language", b"english")).lower() != b"english":
        yield from (b"LANGUAGE", language)


def _facts_and_flags(words: list[Any]) -> tuple[dict[bytes, Any], list[bytes]]:
    facts: dict[bytes, Any] = {}
    flags: list[bytes] = []
    rest = deque(words)
    while rest:
        word = rest.popleft()
        name = _VALKEY_NAMES.get(word, word)
        if name.isupper() and name not in _WITH_VALUES:
            is_set = int(rest.popleft()) if rest and rest[0] in _SWITCHES else True
            flags += [name] if is_set else []
        elif rest and isinstance(rest[0], list) and name in {b"index", b"algorithm"}:
            facts |= _facts_and_flags(rest.popleft())[0]
        else:
            facts[name] = rest.popleft() if rest else None
    return facts, flags


def _words_of_field(attribute: list[Any]) -> Iterator[bytes | int]:
    facts, flags = _facts_and_flags(attribute)
    yield facts[b"identifier"]
    if facts[b"attribute"] != facts[b"identifier"]:
        yield from (b"AS", facts[b"attribute"])
    yield facts[b"type"]
    if facts[b"type"] == b"VECTOR":
        space = [word for name, option in _OF_VECTORS.items() if name in facts for word in (option, facts[name])]
        yield from (facts[b"algorithm"], len(space), *space)
    else:
        yield from (word for option in _WITH_VALUES if facts.get(option) for word in (option, facts[option]))
    yield from (flag for flag in flags if flag not in _LAST_FLAGS)
    yield from (flag for flag in _LAST_FLAGS if flag in flags)


def are_equivalent(copy: Index, original: Index) -> bool:
    """Return whether two valid definitions give the same answers, whatever their spelling is.

    A copy does not need SKIPINITIALSCAN, because it covers all copied documents either way.
    """
    try:
        skips, should_skip = [parse_definition(each.name, each.words).skips_scan for each in (copy, original)]
        return _meaning(copy) == _meaning(original) and (should_skip or not skips)
    except ClientError:
        return False


def _meaning(index: Index) -> object:
    definition = parse_definition(index.name, index.words)
    fields = [
        (each.name, each.identifier, each.kind, each.flags, each.separator, each.weight) for each in definition.fields
    ]
    spaces = [replace(each.space, tuning={}) for each in definition.fields if each.space]
    of_words = definition.language, definition.stop_words, definition.has_offsets, definition.has_frequencies
    return definition.is_json, set(definition.prefixes), definition.score, of_words, fields, spaces
