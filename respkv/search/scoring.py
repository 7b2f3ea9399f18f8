"""Scores documents by BM25, with the constants of Redis's BM25STD.

Only words count, and not those under a negation. All forms of a word count as one word, and so do all words with a
prefix. The statistics cover all documents of a node, not only the partitions of the query: the more of the data each
node holds, the better the scores of different nodes agree.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

import numpy as np

from respkv.search.effort import Effort, Sliced
from respkv.search.query_tree import AllOf, AnyOf, Maybe, Node, Search, TextNode, Weighted
from respkv.search.segments import View
from respkv.search.selection import occurrences
from respkv.search.vectors import Floats, Rows

K1: Final = 1.2
B: Final = 0.75


class Scorer:
    """The weights of the words of one query."""

    def __init__(self, weights: list[tuple[TextNode, float]], average_length: float, *, has_frequencies: bool) -> None:
        self._weights = weights
        self._average_length = average_length
        self._has_frequencies = has_frequencies

    def scores(self, view: View, rows: Rows, effort: Effort) -> Sliced[Floats]:
        lengths = np.frombuffer(view.segment.lengths, np.int64)[rows]
        damping = K1 * (1 - B + B * lengths / self._average_length)
        scores = np.zeros(len(rows))
        for node, weight in self._weights:
            frequencies = None
            for field in node.fields:
                found = yield from occurrences(view, node, field, effort)
                if found is not None:
                    counts = field.weight * np.bincount(found, minlength=view.count)[rows]
                    frequencies = counts if frequencies is None else frequencies + counts
                    if effort.spend(20_000 + 10 * len(rows)):
                        yield
            if frequencies is not None:
                if not self._has_frequencies:
                    frequencies = np.sign(frequencies)
                scores += weight * (K1 + 1) * frequencies / (frequencies + damping)
        return scores


def prepare_scorer(search: Search, views: list[View], effort: Effort) -> Sliced[Scorer | None]:
    """Count how many documents have each word. Returns None if the query has no words."""
    words = list(_words(search.query.root, search.definition.score))
    if not words:
        return None
    documents = length = 0
    counts = [0] * len(words)
    for view in views:
        current = view.current(np.arange(view.count))
        documents += len(current)
        length += int(np.frombuffer(view.segment.lengths, np.int64)[current].sum())
        is_current = view.mask_of(current)
        for place, (node, _) in enumerate(words):
            has_word = None
            for field in node.fields:
                found = yield from occurrences(view, node, field, effort)
                if found is not None:
                    has_word = view.mask_of(found) if has_word is None else has_word | view.mask_of(found)
            if has_word is not None:
                counts[place] += int(np.count_nonzero(has_word & is_current))
        if effort.spend(20 * view.count):
            yield
    weights = [
        (node, weight * math.log(1 + (documents - count + 0.5) / (count + 0.5)))
        for (node, weight), count in zip(words, counts, strict=True)
    ]
    return Scorer(weights, length / documents if length else 1.0, has_frequencies=search.definition.has_frequencies)


def _words(node: Node, weight: float) -> Iterator[tuple[TextNode, float]]:
    if isinstance(node, TextNode):
        yield node, weight
    elif isinstance(node, (AllOf, AnyOf)):
        for child in node.children:
            yield from _words(child, weight)
    elif isinstance(node, Maybe):
        yield from _words(node.child, weight)
    elif isinstance(node, Weighted):
        yield from _words(node.child, min(weight * node.weight, 1e100))
