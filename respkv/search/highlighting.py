"""Applies HIGHLIGHT and SUMMARIZE to a text of a reply, on the coordinator.

Each piece of the text is indexed on its own and searched like a segment, so the marked words are those that a query
finds. As in Redis, the words of a phrase are marked wherever they occur.
"""

from __future__ import annotations

import re
from array import array
from collections.abc import Iterator
from heapq import heappush, heappushpop
from io import BytesIO
from typing import Final

from respkv.errors import RefusalError
from respkv.search.columns import TextColumn
from respkv.search.definitions import Field
from respkv.search.documents import Loaded, Reader, Source
from respkv.search.effort import Effort, Sliced
from respkv.search.markup import Style, Summary
from respkv.search.query_tree import (
    AllOf,
    AnyOf,
    Fuzzy,
    Literal,
    Maybe,
    Node,
    PartOfWord,
    Phrase,
    Search,
    Weighted,
    Word,
)
from respkv.search.selection import terms_of
from respkv.search.words import WORD, words_by_piece

MARKED_BYTES_MAX = 16 << 20
"""The limit on one text with its tags."""
PIECE_BYTES = 4096

_words_in: Final = re.compile(WORD).finditer


class _Words:
    """The words of a text, including stop words."""

    def __init__(self) -> None:
        self.starts = array("q")
        self.ends = array("q")
        self.matches = array("q")
        """The numbers of the words that the query finds, in ascending order."""
        self.hashes = array("q")
        """For each match, the hash of its word."""


class _Output:
    """Copies parts of a text, and puts the tags around the matches."""

    def __init__(self, text: bytes, words: _Words, tags: tuple[bytes, bytes] | None) -> None:
        self._text = text
        self._words = words
        self._tags = tags
        self.buffer = BytesIO()

    def copy(self, start: int, end: int, matches: range, effort: Effort) -> Sliced[None]:
        """Copy the bytes from `start` to `end`, which contain these matches."""
        text, words, write = self._text, self._words, self.buffer.write
        if self._tags:
            opening, closing = self._tags
            for match in matches:
                left, right = words.starts[words.matches[match]], words.ends[words.matches[match]]
                write(b"".join((text[start:left], opening, text[left:right], closing)))
                start = right
                if self.buffer.tell() > MARKED_BYTES_MAX:
                    raise RefusalError(f"a text with the tags of HIGHLIGHT is limited to {MARKED_BYTES_MAX} bytes")
                if effort.spend(1500):
                    yield
        write(text[start:end])


def marked(search: Search, style: Style, text: bytes, source: Source, *, effort: Effort) -> Sliced[bytes]:
    """Return a text of the document `source` as the style shows it."""
    if search.definition.is_json and text.startswith(b"["):
        # Tags would break the JSON text of an array.
        reader, field = Reader(search.definition, source), style.fields[0]
        is_string = reader.load_as_indexed(Loaded(field.name, field.name, field, field.path)) == [text]
        if effort.spend(reader.cost_ns):
            yield
        if not is_string:
            return text
    words = yield from _find_words(search, style.fields, text, effort)
    output, summary = _Output(text, words, style.tags), style.summary
    if summary is None:
        yield from output.copy(0, len(text), range(len(words.matches)), effort)
    elif not words.matches:
        count = summary.fragments * summary.words
        return text if len(words.ends) <= count else text[: words.ends[count - 1]]
    else:
        fragments = yield from _best_fragments(words, summary, effort)
        for start, end, matches in _with_context(words, fragments, summary, len(text)):
            yield from output.copy(start, end, matches, effort)
            output.buffer.write(summary.separator)
    return output.buffer.getvalue()


def _wanted(node: Node) -> Iterator[Word | PartOfWord | Fuzzy | Phrase | Literal]:
    """Yield the nodes that have words and are not negated."""
    if isinstance(node, (AllOf, AnyOf)):
        for child in node.children:
            yield from _wanted(child)
    elif isinstance(node, (Maybe, Weighted)):
        yield from _wanted(node.child)
    elif isinstance(node, (Word, PartOfWord, Fuzzy, Phrase, Literal)):
        yield node


def _find_words(search: Search, fields: tuple[Field, ...], text: bytes, effort: Effort) -> Sliced[_Words]:
    words, offset, first = _Words(), 0, 0
    for piece, terms in words_by_piece(text, PIECE_BYTES):
        if effort.spend(300 * len(piece)):
            yield
        for found in _words_in(piece):
            if words.ends and words.ends[-1] == offset + found.start():
                # A long word continues from the previous piece.
                words.ends[-1] = offset + found.end()
            else:
                words.starts.append(offset + found.start())
                words.ends.append(offset + found.end())
            if effort.spend(1200):
                yield
        matching: set[bytes] = set()
        for field in fields if terms else ():
            matching |= yield from _matching(search, field, terms, effort)
        for number, term in enumerate(terms, first):
            if term in matching:
                words.matches.append(number)
                words.hashes.append(hash(term))
        offset += len(piece)
        first += len(terms)
    return words


def _matching(search: Search, field: Field, terms: list[bytes], effort: Effort) -> Sliced[set[bytes]]:
    """Return a set that has those of the terms which the query finds in a field, and none of the other terms."""
    matching: set[bytes] = set()
    definition = search.definition
    column, indexed = TextColumn(field, definition.language), list(set(terms) - definition.stop_words)
    for start in range(0, len(indexed), 512):
        some = indexed[start : start + 512]
        column.add(0, some, start)
        if effort.spend(4000 * len(some) + 5 * sum(map(len, some))):
            yield
    for node in _wanted(search.query.root):
        if field in node.fields:
            if isinstance(node, (Phrase, Literal)):
                matching.update(node.words)
            else:
                matching.update((yield from terms_of(column, node, effort)))
        if effort.spend(3000 + 20 * len(node.fields)):
            yield
    return matching


def _best_fragments(words: _Words, summary: Summary, effort: Effort) -> Sliced[list[range]]:
    """Group the matches into fragments of at most LEN words, and return the best ones in the order of the text.

    The best fragment has the most different words, then the most matches, and then the earliest place.
    """
    best: list[tuple[int, int, int]] = []
    matches, first = words.matches, 0
    while first < len(matches):
        end, different = first, set()
        while end < len(matches) and matches[end] - matches[first] < summary.words:
            different.add(words.hashes[end])
            end += 1
            if effort.spend(1500):
                yield
        (heappush if len(best) < summary.fragments else heappushpop)(best, (len(different), end - first, -first))
        first = end
    return [range(first, first + count) for first, count in sorted((-place, count) for _, count, place in best)]


def _with_context(
    words: _Words, fragments: list[range], summary: Summary, size: int
) -> Iterator[tuple[int, int, range]]:
    """Yield the start, the end and the matches of each fragment, with equally many words added on both sides.

    The added words stop before any other match, and no word is shown twice.
    """
    matches, unused, count = words.matches, 0, len(words.starts)
    for fragment in fragments:
        first, last = matches[fragment[0]], matches[fragment[-1]]
        context = (summary.words - (last - first + 1)) // 2
        left = max(first - context, unused, matches[fragment.start - 1] + 1 if fragment.start else 0)
        right = min(last + context, (matches[fragment.stop] if fragment.stop < len(matches) else count) - 1)
        end, unused = words.ends[right], right + 1
        if right > last and end == size:
            # Redis ends the context at a separator, so it leaves out a word at the very end of the text.
            end = words.starts[right] if right == last + 1 else words.ends[right - 1]
        yield words.starts[left], end, fragment
