"""Holds the vectors of one field in one segment, and measures distances exactly.

In an approximate field, `signs` first narrows down the rows that a KNN query measures.

Rule: A distance must depend only on the two vectors, so that replicas agree. `numpy.vecdot` satisfies this. A matrix
product does not: its rounding depends on the position of the row.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from respkv.search import signs
from respkv.search.definitions import NUMBER_BYTES, Space
from respkv.search.effort import Effort, Sliced

Vector = NDArray[np.floating[Any]]
"""One vector, or a matrix with several in its rows."""
Floats = NDArray[np.float64]
Rows = NDArray[np.intp]

BLOCK_ROWS = 4096
_BLOCK_BYTES_MAX: Final = 8 << 20
_CACHED_BYTES: Final = 96 << 10
_SIGNS_BYTES_AT_ONCE: Final = 2 << 20
_SQUARES: Final = (1e-18, 1e18)
"""The range of squared lengths in which no step of a cosine overflows or underflows in 32 bits."""
_SENT_AS: Final = {"FLOAT32": "<f4", "FLOAT64": "<f8", "FLOAT16": "<f2", "INT8": "i1", "UINT8": "u1"}


def held_as(space: Space) -> type[np.floating[Any]]:
    """Return the type in memory. numpy has no fast products for the types below 32 bits."""
    return np.float64 if space.number_type == "FLOAT64" else np.float32


def vector_from_bytes(space: Space, blob: bytes) -> Vector:
    """Decode a vector from a blob. Raises ValueError if the size is wrong."""
    size = space.dimensions * NUMBER_BYTES[space.number_type]
    if len(blob) != size:
        raise ValueError(f"vector blob size ({len(blob)}) does not match index's expected size ({size})")
    if space.number_type == "BFLOAT16":
        return (np.frombuffer(blob, "<u2").astype(np.uint32) << 16).view(np.float32)
    sent = np.frombuffer(blob, _SENT_AS[space.number_type])
    if space.number_type in {"FLOAT32", "FLOAT64"}:
        return sent
    with np.errstate(all="ignore"):
        return sent.astype(np.float32)


def vector_from_numbers(space: Space, numbers: list[Any]) -> Vector:
    """Convert a list of numbers, or a list of such lists. Raises ValueError unless each has the right count."""
    is_nested = bool(numbers) and type(numbers[0]) is list
    for each in numbers if is_nested else (numbers,):
        if type(each) is not list or len(each) != space.dimensions or not set(map(type, each)) <= {float, int}:
            raise ValueError(f"expected an array of {space.dimensions} numbers")
    with np.errstate(all="ignore"):
        return _rounded(space, np.array(numbers[0] if is_nested and len(numbers) == 1 else numbers, np.float64))


def _rounded(space: Space, exact: Floats) -> Vector:
    """Round as a client does when it packs the same vector for a query. A number too large for 16 bits keeps 32."""
    held = exact.astype(held_as(space))
    if space.number_type == "FLOAT16":
        narrow = exact.astype(np.float16).astype(np.float32)
    elif space.number_type == "BFLOAT16":
        bits = held.view(np.uint32)
        narrow = ((bits + 0x7FFF + (bits >> 16 & 1)) >> 16 << 16).view(np.float32)
    else:
        return held
    return np.where(np.isfinite(narrow), narrow, held)


def is_finite(vector: Vector) -> bool:
    return bool(np.isfinite(vector).all())


def _rescaled(vectors: Vector) -> Vector:
    """Scale each vector by the power of two that brings its largest component near 1. Cosines stay the same."""
    _, exponents = np.frexp(np.abs(vectors).max(axis=-1, keepdims=True))
    scaled: Vector = np.ldexp(vectors, -exponents)
    return scaled


class VectorColumn:
    """The vectors of each row. A row with several has the distance of its nearest one, as in Redis."""

    __slots__ = ("_breadth", "_first", "_further", "_further_ends", "_several", "_sign_bytes", "_signs", "present")

    def __init__(self, space: Space) -> None:
        self._first = _Blocks(space)
        self._further = _Blocks(space)
        self._several = array("q")
        """The rows that have more than one vector."""
        self._further_ends = array("q", [0])
        """The further vectors of `_several[i]` lie between the entries i and i + 1."""
        self._breadth = space.breadth
        self._sign_bytes = signs.bytes_per_row(space)
        self._signs = signs.Signs(space) if self._sign_bytes else None
        """A query computes the bits that are missing, many at a time."""
        self.present = bytearray()

    def add(self, vector: Vector | None) -> int:
        """Append a row, and return the bytes that it takes."""
        self.present.append(vector is not None)
        if vector is None or vector.ndim == 1:
            return self._first.add(vector) + self._sign_bytes
        size = self._first.add(vector[0]) + sum([self._further.add(each) for each in vector[1:]])
        self._several.append(len(self.present) - 1)
        self._further_ends.append(self._further.count)
        return size + 16 + self._sign_bytes

    def get(self, row: int) -> Vector | None:
        if not self.present[row]:
            return None
        place = bisect_left(self._several, row)
        if place == len(self._several) or self._several[place] != row:
            return self._first.get(row)
        further = range(self._further_ends[place], self._further_ends[place + 1])
        return np.array([self._first.get(row), *map(self._further.get, further)])

    def release(self) -> bool:
        """Free one block. Returns whether there was one."""
        return self._first.release() or self._further.release()

    def distances(self, target: Vector, rows: Rows, effort: Effort) -> Sliced[Floats]:
        """Return the distances of some rows, which are in ascending order and have vectors."""
        distances = yield from self._first.distances(target, rows, effort)
        if not self._several:
            return distances
        _, places, entries = np.intersect1d(rows, np.array(self._several), assume_unique=True, return_indices=True)
        if len(places):
            ends = np.array(self._further_ends)
            counts = ends[entries + 1] - ends[entries]
            starts = counts.cumsum() - counts
            further_rows = np.arange(counts.sum()) + (ends[entries] - starts).repeat(counts)
            further = yield from self._further.distances(target, further_rows, effort)
            distances[places] = np.fmin(distances[places], np.fmin.reduceat(further, starts))
        if effort.spend(30_000 + 50 * (len(rows) + len(self._several))):
            yield
        return distances

    def candidates(
        self, target: Vector, rows: Rows, effort: Effort, *, hits: int, breadth: float
    ) -> Sliced[tuple[Rows, Floats]]:
        """Return the rows that may be among the `hits` nearest, and their exact distances.

        These are all of `rows`, unless the field is approximate. `breadth`, unless it is 0, replaces `Space.breadth`.
        """
        size = max(signs.SHORTLIST_MIN, signs.SHORTLIST_PER_HIT * hits, breadth or self._breadth)
        if self._signs and not self._several and len(rows) >= signs.ROWS_PER_CANDIDATE * size:
            yield from self._learn_signs(self._signs, int(rows[-1]) + 1, effort)
            if self._signs.ranks_by_angle:
                differing = yield from self._signs.differing(target, effort)
                if len(rows) < len(differing):
                    differing = differing[rows]
                places = (differing <= np.partition(differing, int(size))[int(size)]).nonzero()[0]
                distances = yield from self._first.distances(target, rows[places], effort)
                if len(places) == len(rows) or signs.is_convincing(distances, differing[places], hits):
                    return rows[places], distances
        return rows, (yield from self.distances(target, rows, effort))

    def _learn_signs(self, bits: signs.Signs, count: int, effort: Effort) -> Sliced[None]:
        yield from self._first.rescale_extremes(count, effort)
        while bits.count < count and bits.ranks_by_angle:
            vectors = self._first.run(bits.count, count)
            present = np.frombuffer(self.present[bits.count : bits.count + len(vectors)], np.bool_)
            bits.extend(vectors, present, room=self._first.count)
            if effort.spend(50_000 + vectors.nbytes):
                yield


class _Blocks:
    """A list of vectors, stored in blocks. Only the first block grows by copying, so a small index stays small."""

    __slots__ = ("_block_rows", "_blocks", "_metric", "_row_bytes", "_squares", "_squares_known", "count")

    def __init__(self, space: Space) -> None:
        self._metric = space.metric
        self._blocks: list[Vector] = [np.zeros((0, space.dimensions), held_as(space))]
        self._row_bytes = space.dimensions * self._blocks[0].itemsize
        self._block_rows = min(BLOCK_ROWS, _BLOCK_BYTES_MAX // self._row_bytes)
        self._squares: Vector = np.zeros(0, held_as(space))
        """The squared length of each vector. A query computes those that are missing, many at a time."""
        self._squares_known = 0
        self.count = 0

    def add(self, vector: Vector | None) -> int:
        """Append a row, and return the bytes that it takes."""
        number, place = divmod(self.count, self._block_rows)
        blocks = self._blocks
        if number == len(blocks):
            blocks.append(np.zeros((self._block_rows, blocks[0].shape[1]), blocks[0].dtype))
        elif place == len(blocks[number]):
            grown = np.zeros((min(2 * place + 1, self._block_rows), blocks[0].shape[1]), blocks[0].dtype)
            grown[:place] = blocks[0]
            blocks[0] = grown
        if vector is not None:
            blocks[number][place] = vector
        self.count += 1
        return self._row_bytes + 5

    def get(self, row: int) -> Vector:
        number, place = divmod(row, self._block_rows)
        vector: Vector = self._blocks[number][place]
        return vector

    def run(self, start: int, stop: int) -> Vector:
        """Return the first vectors between two rows: as many as lie in one block and can be handled in one slice."""
        number, place = divmod(start, self._block_rows)
        return self._blocks[number][place : place + min(stop - start, _SIGNS_BYTES_AT_ONCE // self._row_bytes)]

    def rescale_extremes(self, count: int, effort: Effort) -> Sliced[None]:
        """Make sure that the first `count` vectors can be normalised, if only their directions matter."""
        if self._metric == "COSINE":
            yield from self._learn_squares(count, effort)

    def release(self) -> bool:
        """Free one block. Returns whether there was one."""
        return bool(self._blocks) and self._blocks.pop() is not None

    def distances(self, target: Vector, rows: Rows, effort: Effort) -> Sliced[Floats]:
        """Return the distances of some rows, which are in ascending order."""
        if self._metric == "COSINE" and len(rows):
            yield from self._learn_squares(int(rows[-1]) + 1, effort)
            with np.errstate(all="ignore"):
                if not _SQUARES[0] < np.vecdot(target, target) < _SQUARES[1]:
                    target = _rescaled(target)
        sums = np.empty(len(rows), self._squares.dtype)
        size = self._block_rows
        ends = rows.searchsorted(np.arange(size, size * len(self._blocks) + 1, size)).tolist()
        start = 0
        for number, end in enumerate(ends):
            if end == start:
                continue
            block, first = self._blocks[number], number * size
            span = int(rows[end - 1]) - first + 1
            if end - start == span:
                sums[start:end] = self._sums(block[:span], target)
            elif 3 * (end - start) > span:
                sums[start:end] = self._sums(block[:span], target)[rows[start:end] - first]
            else:
                sums[start:end] = self._sums(block[rows[start:end] - first], target)
            cost = min(span, 3 * (end - start)) * (self._row_bytes // (4 if self._metric == "L2" else 8) + 20)
            start = end
            if effort.spend(10_000 + cost):
                yield
        with np.errstate(all="ignore"):
            if self._metric == "COSINE":
                sums /= np.sqrt(self._squares[rows]) * np.sqrt(np.vecdot(target, target))
                # Rounding can give a cosine just beyond 1 or -1.
                sums = np.maximum(np.minimum(sums, 1), -1)
            return (sums if self._metric == "L2" else 1 - sums).astype(np.float64)

    def _sums(self, vectors: Vector, target: Vector) -> Vector:
        """Return the inner products, or for L2 the squared distances."""
        with np.errstate(all="ignore"):
            if self._metric != "L2":
                products: Vector = np.vecdot(vectors, target)
                return products
            # Computing L2 from the lengths and one product would be faster, but would lose small distances to rounding.
            sums = np.empty(len(vectors), vectors.dtype)
            step = max(1, _CACHED_BYTES // self._row_bytes)
            # numpy subtracts arrays of equal shape faster than it broadcasts a row.
            targets = np.tile(target, (min(step, len(vectors)), 1))
            room = np.empty_like(targets)
            for start in range(0, len(vectors), step):
                some = vectors[start : start + step]
                differences = np.subtract(some, targets[: len(some)], out=room[: len(some)])
                np.vecdot(differences, differences, out=sums[start : start + step])
            return sums

    def _learn_squares(self, count: int, effort: Effort) -> Sliced[None]:
        """Compute the missing squared lengths of the first `count` vectors.

        Vectors whose squared length is outside `_SQUARES` are rescaled in place.
        """
        while self._squares_known < count:
            number, place = divmod(self._squares_known, self._block_rows)
            vectors = self._blocks[number][place : self.count - number * self._block_rows]
            with np.errstate(all="ignore"):
                squares = np.vecdot(vectors, vectors)
                extreme = ((squares <= _SQUARES[0]) | (squares >= _SQUARES[1])).nonzero()[0]
                if len(extreme):
                    vectors[extreme] = scaled = _rescaled(vectors[extreme])
                    squares[extreme] = np.vecdot(scaled, scaled)
            self._squares = np.concatenate((self._squares, squares))
            self._squares_known = len(self._squares)
            if effort.spend(10_000 + vectors.nbytes // 8 + len(extreme) * self._row_bytes):
                yield
