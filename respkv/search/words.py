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
OVERHANG_BYTES = 1024
"""How far a piece of a text may exceed its size to reach the end of a word. A longer word is cut."""

_TO_BLANKS: Final = bytes.maketrans(SEPARATORS, b" " * len(SEPARATORS))
_find_words: Final = re.compile(WORD).findall
_find_end: Final = re.compile(rb"(?<!\\)[%b]" % re.escape(SEPARATORS)).search
_match_word: Final = re.compile(WORD).match
_NO_WORDS: Final[frozenset[bytes]] = frozenset()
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


def words_by_piece(
    text: bytes, size: int, stop_words: frozenset[bytes] = _NO_WORDS
) -> Iterator[tuple[bytes, list[bytes]]]:
    """Cut a text into pieces of about this size, and yield each with the words that end in it.

    Together these are the `words_of` the text. A long word spans several pieces, so the work for a piece is bounded.
    """
    start = 0
    begun: list[bytes] = []
    while start < len(text):
        end, is_inside_word = _end_of_piece(text, start, size)
        piece, start = text[start:end], end
        if not begun and not is_inside_word:
            yield piece, words_of(piece, stop_words)
            continue
        words = words_of(piece, _NO_WORDS)
        unfinished = [words.pop()] if is_inside_word else []
        if begun and words:
            words[0], begun = b"".join([*begun, words[0]]), []
        begun += unfinished
        yield piece, [word for word in words if word not in stop_words]


def _end_of_piece(text: bytes, start: int, size: int) -> tuple[int, bool]:
    """Return where a piece ends, and whether that is inside a word. It is never inside an escape or a character."""
    end = start + size + OVERHANG_BYTES
    if found := _find_end(text, start + size, end):
        return found.end(), False
    end += _is_escaped(text, start, end)
    for _ in range(3):
        end += b"\x80" <= text[end : end + 1] <= b"\xbf"
    if end >= len(text):
        return len(text), False
    ends_with_word = text[end - 1] not in SEPARATORS or _is_escaped(text, start, end - 1)
    return end, ends_with_word and _match_word(text, end, end + 2) is not None


def _is_escaped(text: bytes, start: int, place: int) -> bool:
    """Return whether an odd number of backslashes precedes a place in the piece that begins at `start`."""
    before = text[start:place]
    return (len(before) - len(before.rstrip(b"\\"))) % 2 == 1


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
