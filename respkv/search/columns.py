"""The searchable form of one field in one segment: tags, numbers or words.

Each `add` returns the bytes of memory that it has used.
"""

from __future__ import annotations

import math
from array import array
from typing import Final

import numpy as np
from numpy.typing import NDArray

from respkv.search.definitions import Field
from respkv.search.postings import Postings
from respkv.search.vectors import Floats, Rows
from respkv.search.words import stem_of, tags_of

Mask = NDArray[np.bool_]

POSITION_BITS: Final = 32
"""A posting of a word is one integer: the row in the high bits, and the position in the text in these low bits."""
_STEM_BYTES: Final = 130
_FORMS_IN_TUPLE: Final = 8
"""A tuple is smaller than a list, but is copied for each new word."""


class TagColumn:
    """The rows of each tag."""

    __slots__ = ("_field", "postings")

    def __init__(self, field: Field) -> None:
        self._field = field
        self.postings = Postings()

    def add(self, row: int, value: bytes | tuple[bytes, ...]) -> int:
        field = self._field
        if isinstance(value, bytes):
            tags = tags_of(field, value)
        else:
            tags = [tag for part in value for tag in tags_of(field, part)]
        if b"" in tags and b"INDEXEMPTY" not in field.flags:
            tags = [tag for tag in tags if tag]
        return self.postings.add(tags, row, 0, [])


class TextColumn:
    """The rows and positions of each word. The empty word stands for an empty text."""

    __slots__ = ("_ends", "_forms", "_has_stems", "_language", "postings")

    def __init__(self, field: Field, language: str) -> None:
        self._language = language
        self._ends = array("i")
        """For each row, the position behind its last word. Rows after the last one with a text have no entry."""
        self._has_stems = b"NOSTEM" not in field.flags
        self._forms: dict[bytes, tuple[bytes, ...] | list[bytes]] = {}
        """The words of each stem, other than the stem itself. In a language such as Turkish there can be thousands."""
        self.postings = Postings()

    def add(self, row: int, words: list[bytes], position: int) -> int:
        new_words: list[bytes] = []
        size = self.postings.add(words, row << POSITION_BITS | position, 1, new_words)
        ends = self._ends
        if row >= len(ends):
            added = ends.itemsize * (row + 1 - len(ends))
            ends.frombytes(bytes(added))
            size += added
        ends[row] = position + len(words)
        if self._has_stems:
            for word in new_words:
                stem = stem_of(word, self._language)
                if stem != word:
                    forms = self._forms.get(stem, ())
                    if isinstance(forms, list):
                        forms.append(word)
                    else:
                        self._forms[stem] = (*forms, word) if len(forms) < _FORMS_IN_TUPLE else [*forms, word]
                    size += _STEM_BYTES
        return size

    def ends_of(self, rows: Rows) -> NDArray[np.intc]:
        """Return the position behind the last word of each row, or 0 for a row without a text."""
        return np.append(np.frombuffer(self._ends, np.intc), np.intc(0)).take(rows, mode="clip")

    def forms_of(self, word: bytes, stem: bytes) -> tuple[bytes, ...]:
        """Return the word and all other words with the same stem, without duplicates."""
        if not self._has_stems:
            return (word,)
        return tuple(dict.fromkeys((word, stem, *self._forms.get(stem, ()))))


class NumberColumn:
    """The first number of each row, or NaN. The other numbers of a JSON array are stored separately."""

    __slots__ = ("_first", "_further", "_further_rows")

    def __init__(self) -> None:
        self._first = array("d")
        self._further = array("d")
        self._further_rows = array("q")

    def add(self, row: int, value: float | tuple[float, ...] | None) -> int:
        if not isinstance(value, tuple):
            self._first.append(math.nan if value is None else value)
            return 8
        self._first.append(value[0] if value else math.nan)
        self._further.extend(value[1:])
        self._further_rows.extend([row] * (len(value) - 1))
        return 8 + 16 * len(value)

    def between(self, least: float, most: float) -> Mask:
        """Return which rows have a number in a range that includes its ends."""
        first = np.frombuffer(self._first)
        mask = (first >= least) & (first <= most)
        if self._further:
            further = np.frombuffer(self._further)
            mask[np.frombuffer(self._further_rows, np.int64)[(further >= least) & (further <= most)]] = True
        return mask

    def __len__(self) -> int:
        """Return the count of all numbers."""
        return len(self._first) + len(self._further)

    def take(self, rows: Rows) -> Floats:
        return np.frombuffer(self._first)[rows]
