"""Parses the words and phrases of a query, and `*` and `ismissing`."""

from __future__ import annotations

import re
from itertools import islice
from typing import Final

from respkv.errors import ClientError, as_text
from respkv.search.arguments import quoted, unsupported
from respkv.search.definitions import Field
from respkv.search.fuzzy import CHARACTERS_MAX
from respkv.search.query_reader import (
    QUOTED,
    TERMS_MAX,
    QueryReader,
    any_of,
    field_named,
)
from respkv.search.query_tree import (
    AllOf,
    AnyOf,
    Everything,
    Fuzzy,
    Literal,
    Missing,
    Node,
    Part,
    PartOfWord,
    Phrase,
    Word,
)
from respkv.search.results import Upgrade
from respkv.search.words import WORD, folded, stem_of, unescaped, words_of

_fuzzy: Final = re.compile(rb"(%%{1,3})\s*+(\$?)(%b)\s*+\1" % WORD).match
_STARRED_WORD: Final = re.compile(rb"(\*?)(\$?)(%b)(\*?)" % WORD)
_word: Final = _STARRED_WORD.match
_phrase: Final = re.compile(QUOTED).match
_missing: Final = re.compile(rb"ismissing\s*+\(\s*+@(%b)\s*+\)" % WORD, re.IGNORECASE).match


def text_atom(reader: QueryReader, fields: tuple[Field, ...] | None, sign: bytes) -> Node:
    reader.count(terms=1)
    text, start = reader.text, reader.position
    if text.startswith(b"w'", start):
        raise unsupported("wildcard matching (w'pattern')")
    if found := _missing(text, start):
        reader.position = found.end()
        field = field_named(reader.definition, unescaped(found[1]), "")
        if b"INDEXMISSING" not in field.flags:
            raise ClientError(f"ismissing requires field {quoted(field.name)} to be defined with INDEXMISSING")
        return Missing(field)
    if sign == b"*" and not _word(text, start):
        if reader.field_depth:
            raise reader.error("a star needs some characters beside it")
        reader.position += 1
        return Everything()
    if fields is None:
        fields = reader.text_fields()
    if sign == b"%":
        return _fuzzy_node(reader, fields)
    if found := _phrase(text, start):
        reader.position = found.end()
        inner = reader.clause(found[0][1:-1])
        node = _between_apostrophes(reader, fields, inner) if sign == b"'" else None
        return _phrase_node(reader, fields, inner) if node is None else node
    found = _word(text, start)
    if not found:
        raise reader.error()
    # An apostrophe after a word is a separator, as in a document.
    reader.position = found.end() + text.startswith(b"'", found.end())
    return _word_node(reader, fields, found)


def _word_node(reader: QueryReader, fields: tuple[Field, ...], found: re.Match[bytes]) -> Node:
    """Return the node for a match of `_word`. Its groups are `*`, `$`, the word, and `*`."""
    choices: list[Node] = []
    for reading in reader.readings(b"$" + found[3]) if found[2] else [unescaped(found[3])]:
        word = folded(reading)
        if word and (found[1] or found[4]):
            choices.append(PartOfWord(fields, Part(word, is_start=not found[1], is_end=not found[4])))
        elif word not in reader.definition.stop_words:
            is_exact = reader.is_verbatim or (reader.is_as_0_6_0 and not word.isascii())
            choices.append(Word(fields, word, None if is_exact else stem_of(word, reader.definition.language)))
            if not (is_exact or word.isascii()):
                reader.upgrade = max(reader.upgrade, Upgrade.PREFERRED)
        else:
            choices.append(Literal(fields, [word], is_bare=reader.skips_stop_words and not found[2]))
    return any_of(choices)


def _fuzzy_node(reader: QueryReader, fields: tuple[Field, ...]) -> Node:
    found = _fuzzy(reader.text, reader.position)
    if not found:
        raise reader.error("a fuzzy word needs the same number of % on both sides, from one to three")
    reader.position = found.end()
    reader.upgrade = Upgrade.REQUIRED
    words = [folded(each) for each in (reader.readings(b"$" + found[3]) if found[2] else [unescaped(found[3])])]
    if len(as_text(words[0])) > CHARACTERS_MAX:
        raise ClientError(f"a fuzzy word is limited to {CHARACTERS_MAX} characters")
    choices: list[Node] = [Fuzzy(fields, word, len(found[1])) for word in words if word]
    return any_of(choices)


def _between_apostrophes(reader: QueryReader, fields: tuple[Field, ...], text: bytes) -> Node | None:
    """Return the node for `'words'` if the apostrophes are mere punctuation, or None if they enclose a phrase.

    They are punctuation in dialect 1, which is the default of Redis, and redis-om for Node.js relies on that. So a
    single word also has its stem and its stars in a query without a dialect.
    """
    if (reader.names_dialect and not reader.is_dialect_1) or b"\\" in text or b"$" in text:
        return None
    written = list(islice(_STARRED_WORD.finditer(text), TERMS_MAX + 1))
    if len(written) > 1 and not reader.is_dialect_1:
        return None
    nodes = [_word_node(reader, fields, found) for found in written]
    kept: list[Node] = [node for node in nodes if not isinstance(node, Literal)]
    if not kept or (len(kept) < len(nodes) and not reader.skips_stop_words):
        return None
    reader.count(terms=len(written) - 1)
    reader.upgrade = max(reader.upgrade, Upgrade.PREFERRED)
    return kept[0] if len(kept) == 1 else AllOf(kept)


def _literal(reader: QueryReader, fields: tuple[Field, ...], words: list[bytes]) -> Node:
    reader.upgrade = Upgrade.REQUIRED
    return Literal(fields, words) if words else AnyOf([])


def _adjacent(reader: QueryReader, fields: tuple[Field, ...], words: list[bytes]) -> Node:
    """Return the node for the words of a phrase. With NOOFFSETS they may stand anywhere, as in Redis."""
    if len(words) == 1:
        return Word(fields, words[0], None)
    if reader.definition.has_offsets:
        return Phrase(fields, words)
    return AllOf([Word(fields, word, None) for word in words])


def _phrase_node(reader: QueryReader, fields: tuple[Field, ...], text: bytes) -> Node:
    if not text:
        if not any(b"INDEXEMPTY" in field.flags for field in fields):
            raise ClientError("Use `INDEXEMPTY` in field creation in order to index and query for empty strings")
        return Word(fields, b"", None)
    choices: list[Node] = []
    # Libraries escape the punctuation in a phrase, but not in the text that they store.
    for reading in dict.fromkeys((text, unescaped(text))):
        written = words_of(reading, frozenset())
        words = [word for word in written if word not in reader.definition.stop_words]
        if words and (reader.skips_stop_words or words == written):
            choices.append(_adjacent(reader, fields, words))
        elif written or not choices:
            words = written
            choices.append(_literal(reader, fields, words))
        reader.count(terms=max(len(words) - 1, 0))
    return any_of(choices)
