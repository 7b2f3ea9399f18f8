"""Finds the words of a vocabulary that are within a Levenshtein distance of a query's word.

The distance counts characters, and each byte that is not UTF-8 is one character. Words of the wrong length are dropped
first. Myers's bit-parallel algorithm then runs on all other words at once, with one 64-bit integer for each.
"""

from __future__ import annotations

from typing import Final

import numpy as np
from numpy.typing import NDArray

from respkv.errors import ClientError, as_text
from respkv.search.effort import Effort, Sliced
from respkv.search.postings import Postings
from respkv.search.query_tree import AllOf, AnyOf, Fuzzy, Maybe, Node, Not, Weighted

CHARACTERS_MAX: Final = 64
"""The limit on the length of a fuzzy word. Each character needs one bit."""
WORDS_MAX: Final = 64
"""The limit on the fuzzy words of a query. Each one scans the vocabulary of all its fields."""
PIECE_BYTES = 65_536
_BETWEEN: Final = 0xDCFF
"""The code of the byte 0xff, which separates the words of a vocabulary."""
_ONE: Final = np.uint64(1)


def check_fuzzy_words(root: Node) -> None:
    if _count(root) > WORDS_MAX:
        raise ClientError(f"a query is limited to {WORDS_MAX} fuzzy words")


def _count(node: Node) -> int:
    if isinstance(node, (AllOf, AnyOf)):
        return sum(map(_count, node.children))
    return _count(node.child) if isinstance(node, (Not, Maybe, Weighted)) else int(isinstance(node, Fuzzy))


def similar_words(postings: Postings, word: bytes, distance: int, effort: Effort) -> Sliced[list[bytes]]:
    """Return all terms that at most `distance` insertions, deletions and replacements turn into `word`."""
    wanted = as_text(word)
    # For each character, the bits of its places in the word. The last entry stands for all higher characters.
    places = np.zeros(ord(max(wanted)) + 2, np.uint64)
    for place, character in enumerate(wanted):
        places[ord(character)] |= np.uint64(1 << place)
    found: list[bytes] = []
    for piece in postings.vocabulary(PIECE_BYTES):
        text = as_text(piece)
        codes = np.frombuffer(text.encode("utf-32-le", "surrogatepass"), np.uint32)
        borders = (codes == _BETWEEN).nonzero()[0]
        starts, lengths = borders[:-1] + 1, np.diff(borders) - 1
        fits = (lengths > 0) & (np.abs(lengths - len(wanted)) <= distance)
        starts, lengths = starts[fits], lengths[fits]
        cost = 30_000 + 15 * len(piece)
        if len(starts):
            is_near = _distances(places, codes, starts, lengths, size=len(wanted)) <= distance
            near = zip(starts[is_near].tolist(), lengths[is_near].tolist(), strict=True)
            terms = [text[start : start + length].encode("utf-8", "surrogateescape") for start, length in near]
            found += terms
            cost += (len(wanted) + distance) * (25_000 + 25 * len(starts)) + 400 * len(terms)
        if effort.spend(cost):
            yield
    return found


def _distances(
    places: NDArray[np.uint64],
    codes: NDArray[np.uint32],
    starts: NDArray[np.intp],
    lengths: NDArray[np.intp],
    *,
    size: int,
) -> NDArray[np.uint64]:
    """Return the distance of each word in `codes` from the query's word, which has `size` characters.

    `rises` and `falls` hold one column of the usual table of distances: a bit is set where a cell is one more, or one
    less, than the cell above it. `grows` and `shrinks` compare each cell with its left neighbour in the same way.
    """
    rises, falls = ~np.zeros(len(starts), np.uint64), np.zeros(len(starts), np.uint64)
    distances, last = np.full(len(starts), size, np.uint64), np.uint64(size - 1)
    for column in range(int(lengths.max())):
        equal = places.take(codes.take(starts + column, mode="clip"), mode="clip")
        unchanged = (((equal & rises) + rises) ^ rises) | equal | falls
        grows, shrinks = falls | ~(unchanged | rises), rises & unchanged
        is_in_word = lengths > column
        distances += (grows >> last) & is_in_word
        distances -= (shrinks >> last) & is_in_word
        grows = (grows << _ONE) | _ONE
        rises, falls = (shrinks << _ONE) | ~(unchanged | grows), grows & unchanged
    return distances
