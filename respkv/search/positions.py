"""Finds the rows of a segment that sort behind a position, without making a Python object for each."""

from __future__ import annotations

from bisect import bisect_right
from typing import Any

import numpy as np

from respkv.search.results import Position
from respkv.search.segments import Segment
from respkv.search.vectors import Floats, Rows


def are_behind(segment: Segment, rows: Rows, ranks: Floats, position: Position) -> Any:
    """Return a mask of the rows that sort behind a position. The rank NaN sorts last, and ties go by key."""
    is_last, rank, key = position
    assert not isinstance(rank, bytes)
    is_missing = np.isnan(ranks)
    mask = np.zeros(len(rows), np.bool_) if is_last else is_missing | (ranks > rank)
    tied = (is_missing if is_last else ranks == rank).nonzero()[0]
    if len(tied):
        mask[tied] = _have_greater_keys(segment, rows[tied], key)
    return mask


def _have_greater_keys(segment: Segment, rows: Rows, key: bytes) -> Any:
    """Bisect by `Segment.key_order`. Only the keys with one of the two numbers at the boundary are compared."""
    keys, order = segment.keys, segment.key_order(rows)
    places = np.argsort(order)
    boundary = bisect_right(places, key, key=lambda place: keys[rows[place]])
    low, high = order[places[max(boundary - 1, 0)]], order[places[min(boundary, len(rows) - 1)]]
    mask = order > high
    unsure = ((order == low) | (order == high)).nonzero()[0]
    mask[unsure] = [keys[row] > key for row in rows[unsure].tolist()]
    return mask
