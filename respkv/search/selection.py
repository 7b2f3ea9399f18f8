"""Finds the rows of one segment that match a query.

A node of the query gives a mask with one flag for each row of the view, or None if no row matches. So a segment that
lacks a term costs one look-up.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np

from respkv.search.columns import POSITION_BITS, Mask, TextColumn
from respkv.search.definitions import Field
from respkv.search.effort import Effort, Sliced
from respkv.search.fuzzy import similar_words
from respkv.search.postings import Entries, Postings
from respkv.search.proximity import Proximity
from respkv.search.query_tree import (
    AllOf,
    AnyOf,
    Circle,
    Everything,
    Fuzzy,
    Literal,
    Maybe,
    Missing,
    Near,
    Node,
    Not,
    Part,
    PartOfWord,
    Phrase,
    Query,
    Range,
    Tags,
    TextNode,
    Weighted,
    Word,
)
from respkv.search.segments import View
from respkv.search.vectors import Floats, Rows
from respkv.search.words import words_by_piece

NO_ROWS: Final[Rows] = np.zeros(0, np.intp)
_TERMS_AT_ONCE: Final = 2048
_REMEMBERED_TERMS_MAX: Final = 256
_NODE_NS: Final = 15_000
_TEXT_PIECE_BYTES: Final = 8192
_NO_WORDS: Final[frozenset[bytes]] = frozenset()


def select(view: View, query: Query, effort: Effort) -> Sliced[Rows]:
    """Return the visible rows that match, in ascending order. With KNN, these are all candidates."""
    mask = yield from _mask(view, query.root, None, effort)
    if mask is None:
        return NO_ROWS
    if query.nearest is not None:
        mask &= _have_vectors(view, query.distances[0].field)
    rows = mask.nonzero()[0]
    if effort.spend(10 * len(rows)):
        yield
    return view.visible(rows)


def distances_of(view: View, near: Near, rows: Rows, effort: Effort) -> Sliced[tuple[Floats, Mask]]:
    """Return the distances of `rows`, which must be ascending, and a mask of those with a vector within the radius."""
    has_distance = _have_vectors(view, near.field)[rows]
    distances = np.full(len(rows), np.nan)
    column = view.segment.vectors[near.field]
    distances[has_distance] = yield from column.distances(near.vector, rows[has_distance], effort)
    return distances, has_distance if near.radius is None else distances <= near.radius


def occurrences(view: View, node: TextNode, field: Field, effort: Effort) -> Sliced[Entries | None]:
    """Return a row for each time that a word or a phrase occurs in a field. Some may be newer than the view."""
    entries = yield from _places(view, node, field, effort)
    return None if entries is None else entries >> POSITION_BITS


def terms_of(column: TextColumn, node: Word | PartOfWord | Fuzzy, effort: Effort) -> Sliced[Sequence[bytes]]:
    """Return the terms that a node stands for in a column."""
    if isinstance(node, Word):
        return _forms(column, node)
    if isinstance(node, PartOfWord):
        return (yield from _expanded(column.postings, node.part, effort))
    return (yield from similar_words(column.postings, node.word, node.distance, effort))


def _forms(column: TextColumn, node: Word) -> tuple[bytes, ...]:
    return (node.word,) if node.stem is None else column.forms_of(node.word, node.stem)


def _similar(view: View, node: Fuzzy, field: Field, effort: Effort) -> Sliced[list[bytes]]:
    known = view.similar_words.get((field, node.word, node.distance))
    if known is not None:
        return known
    terms = yield from similar_words(view.segment.texts[field].postings, node.word, node.distance, effort)
    if len(terms) <= _REMEMBERED_TERMS_MAX:
        view.similar_words[field, node.word, node.distance] = terms
    return terms


def _places(view: View, node: TextNode, field: Field, effort: Effort) -> Sliced[Entries | None]:
    """Return the postings of a word in a field, or those of the first word of a phrase."""
    column = view.segment.texts[field]
    if isinstance(node, Word):
        entries = column.postings.entries(_forms(column, node))
    elif isinstance(node, PartOfWord):
        terms = yield from _expanded(column.postings, node.part, effort)
        entries = yield from _entries(column.postings, terms, effort)
    elif isinstance(node, Fuzzy):
        terms = yield from _similar(view, node, field, effort)
        entries = yield from _entries(column.postings, terms, effort)
    else:
        entries = yield from _phrase_entries(column.postings, node, effort)
    if effort.spend(3000 if entries is None else _NODE_NS + 10 * len(entries)):
        yield
    return entries


def _have_vectors(view: View, field: Field) -> Mask:
    return np.frombuffer(view.segment.vectors[field].present[: view.count], np.bool_)


def _mask(view: View, node: Node, within: Mask | None, effort: Effort) -> Sliced[Mask | None]:
    """Return the mask of the rows that match a query node.

    The caller may modify the mask. The flags of rows outside `within` may be wrong, and the caller must ignore them.
    """
    if effort.spend(_NODE_NS):
        yield
    match node:
        case Tags():
            return (yield from _tags_mask(view, node, effort))
        case Everything() | Maybe():
            return np.ones(view.count, np.bool_)
        case AllOf():
            return (yield from _all_mask(view, node, within, effort))
        case Range() | Circle():
            return (yield from _scanned_mask(view, node, effort))
        case Word() | PartOfWord() | Fuzzy() | Phrase() | AnyOf():
            return (yield from _any_mask(view, node, within, effort))
        case Not():
            mask = yield from _mask(view, node.child, within, effort)
            return np.ones(view.count, np.bool_) if mask is None else ~mask
        case Weighted():
            return (yield from _mask(view, node.child, within, effort))
        case Missing():
            return (yield from view.missing(node.field, effort))
        case Literal():
            return (yield from _literal_mask(view, node, within, effort))
        case Near():
            rows = view.visible(np.arange(view.count) if within is None else within.nonzero()[0])
            _, is_near = yield from distances_of(view, node, rows, effort)
            return view.mask_of(rows[is_near])


def _scanned_mask(view: View, node: Range | Circle, effort: Effort) -> Sliced[Mask | None]:
    """Scan a column of numbers or of places."""
    if isinstance(node, Circle):
        rows = yield from view.segment.places[node.field].within(node.center, node.radius_m, effort)
        return view.mask_of(rows) if len(rows) else None
    column = view.segment.numbers[node.field]
    if effort.spend(3 * len(column)):
        yield
    return column.between(node.least, node.most)[: view.count]


def _all_mask(view: View, node: AllOf, within: Mask | None, effort: Effort) -> Sliced[Mask | None]:
    for child in node.children:
        mask = yield from _mask(view, child, within, effort)
        if mask is None:
            return None
        if within is not None:
            mask &= within
        within = mask
    if within is not None and (node.slop is not None or node.is_in_order):
        return (yield from Proximity(view, effort, _mask, _places).narrow(node, within))
    return within


def _any_mask(view: View, node: TextNode | AnyOf, within: Mask | None, effort: Effort) -> Sliced[Mask | None]:
    union: Mask | None = None
    for part in node.children if isinstance(node, AnyOf) else node.fields:
        if isinstance(part, Field):
            assert not isinstance(node, AnyOf)
            rows = yield from occurrences(view, node, part, effort)
            mask = None if rows is None else view.mask_of(rows)
        else:
            mask = yield from _mask(view, part, within, effort)
        if mask is not None:
            union = mask if union is None else union | mask
    return union


def _literal_mask(view: View, node: Literal, within: Mask | None, effort: Effort) -> Sliced[Mask | None]:
    """Match a `Literal` by scanning the stored texts of the rows in `within`."""
    mask = np.zeros(view.count, np.bool_)
    wanted = b"\xff%b\xff" % b"\xff".join(node.words)
    for row in view.visible(np.arange(view.count) if within is None else within.nonzero()[0]).tolist():
        for field in node.fields:
            value = view.segment.values[row][field.position]
            for text in (value,) if type(value) is bytes else value or ():
                words: list[bytes] = []
                for piece, added in words_by_piece(text, _TEXT_PIECE_BYTES):
                    words = words[-len(node.words) :] + added
                    if added and wanted in b"\xff%b\xff" % b"\xff".join(words):
                        mask[row] = True
                        break
                    if effort.spend(2000 + (150 if b"\\" in piece else 40) * len(piece)):
                        yield
                if effort.spend(2000 + 40 * min(len(text), _TEXT_PIECE_BYTES) * bool(mask[row])):
                    yield
        if effort.spend(200 * len(node.fields)):
            yield
    return mask


def _tags_mask(view: View, node: Tags, effort: Effort) -> Sliced[Mask | None]:
    postings, tags = view.segment.tags[node.field].postings, node.tags
    if node.parts:
        distinct = set(tags)
        for part in node.parts:
            distinct.update((yield from _expanded(postings, part, effort)))
        tags = list(distinct)
    rows = yield from _entries(postings, tags, effort)
    return None if rows is None else view.mask_of(rows)


def _expanded(postings: Postings, part: Part, effort: Effort) -> Sliced[list[bytes]]:
    return postings.containing(part.text, effort, is_start=part.is_start, is_end=part.is_end)


def _entries(postings: Postings, terms: Sequence[bytes], effort: Effort) -> Sliced[Entries | None]:
    """Return the postings of all terms. The terms are distinct, so the size of a segment bounds the result."""
    parts = []
    for start in range(0, len(terms), _TERMS_AT_ONCE):
        some = terms[start : start + _TERMS_AT_ONCE]
        entries = postings.entries(some)
        if entries is not None:
            parts.append(entries)
        if effort.spend(400 * len(some) + (0 if entries is None else 5 * len(entries))):
            yield
    return np.concatenate(parts) if len(parts) > 1 else parts[0] if parts else None


def _phrase_entries(postings: Postings, node: Phrase, effort: Effort) -> Sliced[Entries | None]:
    """Begin with the rarest word, and keep the places that have each other word at the right distance."""
    counts = [postings.count(word) for word in node.words]
    places = sorted(range(len(counts)), key=counts.__getitem__)
    starts = postings.entries((node.words[places[0]],))
    if starts is None:
        return None
    starts = starts - places[0]
    for place in places[1:]:
        entries = postings.entries((node.words[place],))
        assert entries is not None
        # The list is in order, except where long texts were indexed late.
        if (entries[1:] < entries[:-1]).any():
            entries.sort(kind="stable")
        kept = []
        for first in range(0, len(starts), 32_768):
            some = starts[first : first + 32_768]
            kept.append(some[entries.take(entries.searchsorted(some + place), mode="clip") == some + place])
            if effort.spend(_NODE_NS + 50 * len(some) + 3 * len(entries)):
                yield
        starts = np.concatenate(kept)
        if not len(starts):
            return None
    return starts
