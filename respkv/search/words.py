r"""Splits texts into words and tags, and finds stems.

Documents and queries both pass through here, so they agree on case and on separators. No word or tag contains the byte
0xff, which `postings` puts between them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from typing import Any, Final

import Stemmer

from respkv.search.definitions import ENGLISH, Field, lowered

SEPARATORS: Final = bytes(range(33)) + b"\x7f!\"#$%&'()*+,-./:;<=>?@[]^`{|}~"
"""All ASCII characters except letters, digits, the underscore and the backslash."""
WORD: Final = rb"(?>(?:[^%b\\]++|\\[\s\S])+)" % re.escape(SEPARATORS)
STEM_BYTES: Final = range(4, 65)
"""The lengths of the words that are stemmed. Shorter words have no stem, as in Redis.

In languages other than English the upper limit counts characters, because a letter may take three bytes.
"""

_TO_BLANKS: Final = bytes.maketrans(SEPARATORS, b" " * len(SEPARATORS))
_find_words: Final = re.compile(WORD).findall
_find_end: Final = re.compile(rb"(?<!\\)[%b]" % re.escape(SEPARATORS)).search
_ESCAPE: Final = re.compile(rb"\\([\s!-/:-@\[-`{-~])")


def folded(text: bytes) -> bytes:
    """Return a text as it is indexed, in lower case."""
    return text.lower() if text.isascii() else lowered(text).replace(b"\xff", b"\xfe\xfe")


def unescaped(text: bytes) -> bytes:
    if b"\\\\" not in text:
        return text.replace(b"\\", b"")
    return b"\\".join([part.replace(b"\\", b"") for part in text.split(b"\\\\")])


def without_escapes(parameter: bytes) -> bytes:
    """Remove each backslash before punctuation or a blank, as Redis does in a parameter. Other backslashes stay."""
    return _ESCAPE.sub(rb"\1", parameter) if b"\\" in parameter else parameter


def words_of(text: bytes, stop_words: frozenset[bytes]) -> list[bytes]:
    """Return the words of a text. A backslash makes the next character a part of its word."""
    text = folded(text)
    words = map(unescaped, _find_words(text)) if b"\\" in text else text.translate(_TO_BLANKS).split()
    return [word for word in words if word not in stop_words]


def pieces_of(text: bytes, size: int) -> Iterator[bytes]:
    """Cut a text between words, into pieces of about this size."""
    start = 0
    while start < len(text):
        found = _find_end(text, start + size)
        end = found.end() if found else len(text)
        yield text[start:end]
        start = end


def stem_of(word: bytes, language: str = ENGLISH) -> bytes:
    if not (len(word) in STEM_BYTES if word.isascii() else _has_stem(word, language)):
        return word
    stem: bytes = _stemmer(language).stemWord(word)
    # Some stemmers take a whole word for an ending. The empty word stands for an empty text.
    return stem or word


def _has_stem(word: bytes, language: str) -> bool:
    """Return whether a word that is not ASCII is UTF-8, and has a length that is stemmed."""
    text = word.decode(errors="ignore")
    length = len(word) if language == ENGLISH else len(text)
    return len(word) >= STEM_BYTES.start and length < STEM_BYTES.stop and text.encode() == word


@cache
def _stemmer(language: str) -> Any:
    return Stemmer.Stemmer(language, 0)


def tag_of(field: Field, text: bytes) -> bytes:
    """Return one tag as it is indexed."""
    text = text.strip()
    return text.replace(b"\xff", b"\xfe\xfe") if b"CASESENSITIVE" in field.flags else folded(text)


def tags_of(field: Field, text: bytes) -> list[bytes]:
    """Return the tags in a value, including empty ones."""
    if field.separator and field.separator in text:
        return [tag_of(field, part) for part in text.split(field.separator)]
    return [tag_of(field, text)]
