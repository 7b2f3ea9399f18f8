"""Holds one bit for each number of the vectors in a segment, and picks the rows whose distances are worth measuring.

A bit says whether a number of the normalised vector is above the mean of that dimension. Vectors with a small angle
between them share most bits. docs/internals/overview.md describes the steps.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from respkv.search.definitions import Space
from respkv.search.effort import Effort, Sliced

DIMENSIONS: Final = range(256, 4097)
"""With fewer, the bits say too little. With more, appending to the bits of a segment would take too long."""
SHORTLIST_MIN: Final = 400
SHORTLIST_PER_HIT: Final = 40
ROWS_PER_CANDIDATE: Final = 5
"""If fewer rows than this compete for each place on the shortlist, an exact scan is about as fast."""
_SQUARES_RATIO_MAX: Final = 1.005
"""`IP` and `L2` rank by angle only if all vectors have the same length. This allows for numbers of 16 bits."""
_IGNORED_SHARE: Final = 0.4
"""The share of a query's numbers that are too close to the mean for their bits to count."""

Numbers = NDArray[np.floating[Any]]


def bytes_per_row(space: Space) -> int:
    """Return the memory of one vector's bits, or 0 if the field is always searched exactly."""
    return 8 * -(-space.dimensions // 64) if space.is_approximate and space.dimensions in DIMENSIONS else 0


def is_convincing(distances: NDArray[np.float64], differing: NDArray[np.uint16], hits: int) -> bool:
    """Return whether the nearest rows of a shortlist all lie in the quarter of it with the fewest differing bits.

    If they lie further back, the bits predict distances poorly, and other near rows have probably missed the list.
    """
    checked, quarter = max(hits, SHORTLIST_MIN // SHORTLIST_PER_HIT), len(differing) // 4
    nearest = distances.argpartition(checked)[:checked]
    return bool(differing[nearest].max() < np.partition(differing, quarter)[quarter])


class Signs:
    """The bits of the first `count` rows of a column."""

    __slots__ = ("_centre", "_greatest_square", "_is_cosine", "_least_square", "_words", "count")

    def __init__(self, space: Space) -> None:
        self._is_cosine = space.metric == "COSINE"
        self._words: NDArray[np.uint64] = np.zeros((bytes_per_row(space) // 8, 0), np.uint64)
        """Each vector is a column, so that a scan runs through contiguous memory. There is room beyond `count`."""
        self._centre: Numbers | None = None
        """The mean of the first vectors that were added together."""
        self._least_square, self._greatest_square = float("inf"), 0.0
        self.count = 0

    @property
    def ranks_by_angle(self) -> bool:
        """Whether the order of the distances is that of the angles, which is all that the bits can tell."""
        return self._is_cosine or self._greatest_square <= _SQUARES_RATIO_MAX * self._least_square

    def extend(self, vectors: Numbers, present: NDArray[np.bool_], *, room: int) -> None:
        """Add rows. `present` marks those with a vector, and `room` is the number of rows that the column has."""
        if room > self._words.shape[1]:
            grown = np.zeros((len(self._words), room), np.uint64)
            grown[:, : self.count] = self._words[:, : self.count]
            self._words = grown
        with np.errstate(all="ignore"):
            squares = np.vecdot(vectors, vectors)
            directions = vectors / np.sqrt(squares)[:, None]
        if present.any():
            self._least_square = min(self._least_square, float(squares[present].min()))
            self._greatest_square = max(self._greatest_square, float(squares[present].max()))
        if self._centre is None and (squares > 0).any():
            self._centre = directions[squares > 0].mean(axis=0)
        if self._centre is not None:
            self._words[:, self.count : self.count + len(vectors)] = self._packed(directions > self._centre).T
        self.count += len(vectors)

    def differing(self, target: Numbers, effort: Effort) -> Sliced[NDArray[np.uint16]]:
        """Count for each row the bits that differ from those of a query. All rows tie if the query has no direction."""
        words = self._words[:, : self.count]
        total = np.zeros(self.count, np.uint16)
        with np.errstate(all="ignore"):
            square = np.vecdot(target, target)
        if self._centre is None or not 0 < square < np.inf:
            return total
        offsets = target / np.sqrt(square) - self._centre
        sizes, ignored = np.abs(offsets), int(_IGNORED_SHARE * len(offsets))
        own, masks = self._packed(np.stack((offsets > 0, sizes >= np.partition(sizes, ignored)[ignored])))
        room = np.empty(len(total), np.uint64)
        for column, word, mask in zip(words, own, masks, strict=True):
            np.bitwise_xor(column, word, out=room)
            room &= mask
            total += np.bitwise_count(room)
            if effort.spend(5000 + 3 * len(total)):
                yield
        return total

    def _packed(self, bits: NDArray[np.bool_]) -> NDArray[np.uint64]:
        packed = np.zeros((len(bits), 8 * len(self._words)), np.uint8)
        packed[:, : -(-bits.shape[1] // 8)] = np.packbits(bits, axis=1)
        return packed.view(np.uint64)
