"""The members of a sorted set, and their scores, which several leaders may write and increment. Pure.

A value is a double. One that `ZADD GT` or `LT` has written is a *bound*, and ends with a byte that says which (format
7). Bounds merge like all entries of a cell. Only reading differs:

Rule 1: Concurrent values count as if they had been written in the order of their versions. So a plain value replaces
all earlier values, while a bound replaces only a lower score (GT) or a higher score (LT).
Rule 2: Only a plain value overrides totals. The leader that wrote a bound has removed the increments that it had seen,
and concurrent increments add to the bound.
Rule 3: An increment keeps all values from the latest plain one on, not just the winner. The winner depends on what a
leader has seen, so two leaders could otherwise remove each other's winner.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from math import isfinite, isinf, isnan
from typing import Final

import msgspec
from librt.strings import read_f64_be

from respkv.datatypes.elements.cells import (
    AT_LEAST,
    NO_RESULT,
    TOTAL_BEGAN_AT,
    TOTAL_HEADER_BYTES,
    Cell,
    counting,
    entries_of,
    is_result_current,
    is_sum,
    joined,
    next_total,
)
from respkv.datatypes.elements.directory import Directory
from respkv.datatypes.elements.numbers import Numbers
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.elements.receipts import NAME_AT
from respkv.datatypes.elements.sections import Cells, as_section
from respkv.datatypes.types.ranking import SORTED_AT_ONCE, Ranking, name_in, ranked_as
from respkv.pulse import PULSE
from respkv.versions.records import STAMP_BYTES, VERSION_BYTES, stamp_at

_SCORE: Final = struct.Struct(">d")
SCORE_END: Final = VERSION_BYTES + 8
"""Where the score ends in a value."""
SCORE_TOTAL: Final = struct.Struct(">dd")
"""The numbers in a total: the sum of the increments, and the score after the last one."""
SCORE_TOTAL_BYTES: Final = TOTAL_HEADER_BYTES + 16
_RESULT_AT: Final = TOTAL_HEADER_BYTES + 8
_ROUNDINGS_MAX: Final = 3
_encode: Final = msgspec.msgpack.Encoder().encode
_decode_reduced: Final = msgspec.msgpack.Decoder(dict[bytes, bytes] | None).decode


class SortedSet(Part):
    """Members and their scores. The sorted index (`Ranking`) is built on first use."""

    __slots__ = ("_ranking", "_reduced")

    def __init__(self, cells: Cells) -> None:
        super().__init__(cells)
        self._ranking: Ranking | None = None
        self._reduced: dict[bytes, bytes] | None = None
        """For each member whose score is changed by a receipt: the score under which it is ranked.

        Such a member cannot be found in the ranking by its cell alone.
        """

    def replace(self, name: bytes, cell: Cell | None) -> Cell | None:
        old, ranking = super().replace(name, cell), self._ranking
        if ranking is not None:
            self._move(ranking, name, old, cell)
        elif self.cells.is_divided:
            # Build the ranking now. Once the set has grown further, that would take too long.
            self.ranking()
        return old

    def can_load(self) -> bool:
        return not self.cells.count and not self.is_divided()

    def load(self, chunks: Iterable[dict[bytes, Cell]]) -> None:
        self.cells.load(chunks)
        if self._ranking is not None or self.cells.is_divided:
            ranking = self._ranking = Ranking([])
            ranking.load([ranked_as(self._score_to_rank(name, cell), name) for name, cell in self.cells.items()])

    def load_sections(self, cells: Cells) -> None:
        super().load_sections(cells)
        if self._ranking is not None or self.cells.is_divided:
            ranking = self._ranking = Ranking([])
            ranking.load_packed(self._ranked_batches(), count=cells.count)

    def _ranked_batches(self) -> Iterator[list[bytes]]:
        """Yield the ranked members of cells with single entries. Sections are ranges of hashes, so random samples."""
        batch: list[bytes] = []
        for _, section in self.cells.sections():
            if len(batch) >= SORTED_AT_ONCE:
                yield batch
                batch = []
            cells: dict[bytes, bytes] = section.view()
            batch += [ranked_as(cell[VERSION_BYTES:SCORE_END], name) for name, cell in cells.items()]
        yield batch

    def elements(self) -> Iterator[tuple[bytes, bytes]]:
        for _, _, unit in self.cells.spans():
            for name, cell in as_section(unit).view().items():
                yield name, cell[VERSION_BYTES:SCORE_END] if isinstance(cell, bytes) else self.get(name) or b""

    def _move(self, ranking: Ranking, name: bytes, old: Cell | None, cell: Cell | None) -> None:
        before = None if old is None else _packed_score_of(old)
        if self._reduced is not None and name in self._reduced:
            before = self._reduced.pop(name)
        score = None if cell is None else self._score_to_rank(name, cell)
        if before is None:
            if score is not None:
                ranking.add(ranked_as(score, name))
        elif score is None:
            ranking.remove(ranked_as(before, name))
        elif score != before:
            ranking.move(old=ranked_as(before, name), new=ranked_as(score, name))

    def _score_to_rank(self, name: bytes, cell: Cell) -> bytes:
        if isinstance(cell, bytes):
            return cell[VERSION_BYTES:SCORE_END]
        counted = self.counted(name, cell)
        score = _packed_score_of(counted)
        if counted is not cell:
            if self._reduced is None:
                self._reduced = {}
            self._reduced[name] = score
        return score

    def follow_receipt(self, name: bytes) -> None:
        cell = None if self._ranking is None else self.cells.get(name)
        if self._ranking is not None and isinstance(cell, list):
            self._move(self._ranking, name, cell, cell)

    def use_receipts(self, kind: int, numbers: Numbers, cells: Cells | None) -> None:
        is_other = cells is not self.receipts
        super().use_receipts(kind, numbers, cells)
        if is_other and self._ranking is not None:
            for name in [*(self._reduced or ()), *([] if cells is None else [each[NAME_AT:] for each in cells])]:
                self.follow_receipt(name)

    def directories(self) -> list[Directory]:
        return [self.cells] if self._ranking is None else [self.cells, self._ranking]

    def pack_order_state(self) -> bytes:
        return b"" if self._ranking is None else _encode(self._reduced)

    def restore_orders(self, state: bytes) -> None:
        self._ranking, self._reduced = Ranking([]), _decode_reduced(state)

    def forget_orders(self) -> None:
        super().forget_orders()
        self._ranking = self._reduced = None

    def get(self, name: bytes) -> bytes | None:
        score = self.score(name)
        return None if score is None else _SCORE.pack(score)

    def score(self, name: bytes) -> float | None:
        cell = self.cells.get(name)
        return None if cell is None else score_of(cell if self.receipts is None else self.counted(name, cell))

    def put_score(self, name: bytes, score: float) -> bool:
        """Write a member. Returns whether it is new."""
        return self.put(name, pack_score(score))

    def put_bound(self, name: bytes, score: float, bound: bytes) -> None:
        """Write a member. With AT_LEAST as `bound` a concurrent higher score wins, and with AT_MOST a lower one."""
        self.put(name, pack_score(score) + bound)

    def add(self, name: bytes, amount: bytes, result: bytes) -> None:
        self.increase(name, unpack_score(amount), unpack_score(result))

    def increase(self, name: bytes, amount: float, result: float | None = None) -> float:
        """Add to a score, and return the new score. The caller has checked that the result is not NaN.

        If `amount` combines several increments, the caller passes their `result`, which may be rounded differently.
        """
        old = self.cells.get(name)
        counted = old if old is None or self.receipts is None else self.counted(name, old)
        score = amount + (0.0 if counted is None else score_of(counted)) if result is None else result
        values, totals = scoring(old)
        if isinstance(old, list) and values and len(values[0]) == SCORE_END:
            self._note_overridden(name, values[:1], old[1])
        others, header, before = next_total(winner_of(values), totals, self.version)
        if before:
            total: float = SCORE_TOTAL.unpack(before)[0]
            if counted is not old and amount and (isinf(total) or total + amount == total):
                # The removed amount is so large that this increment would be lost in rounding. So start a new total
                # with only the amount that was not removed.
                total = SCORE_TOTAL.unpack(next_total(None, scoring(counted)[1], self.version)[2])[0]
                header = self.version + self.version[:STAMP_BYTES] + NO_RESULT
            amount += total
        self.change(name, joined(values, [*others, header + SCORE_TOTAL.pack(amount, score)]))
        return score

    def pop(self, count: int, *, is_last: bool) -> list[tuple[float, bytes]]:
        """Remove the first or the last members, and return them."""
        found = self.ranking().pop(count, is_last=is_last)
        for _, name in found:
            self._remove_unranked(name)
        return found

    def remove_ranks(self, start: int, stop: int) -> None:
        """Remove the members from the rank `start` up to `stop`, which is not included."""
        for member in self.ranking().remove_ranks(start, stop):
            self._remove_unranked(name_in(member))

    def cells_in_ranks(self, start: int, stop: int) -> dict[bytes, Cell]:
        found: dict[bytes, Cell] = {}
        for _, name in self.ranking().slice(start, stop) if start < stop else []:
            PULSE.step()
            cell = self.cells.get(name)
            assert cell is not None
            found[name] = cell
        return found

    def _remove_unranked(self, name: bytes) -> None:
        """Remove the cell of a member that was removed from the ranking."""
        old = self.cells.remove(name)
        self.touched.note(name, old, None)
        if isinstance(old, list):
            self.note_reset(name, old[1])
            if self._reduced is not None:
                self._reduced.pop(name, None)

    def remove_listed(self, gone: list[tuple[int, bytes, bytes]], at: int) -> int:
        ranking, first_kind = self._ranking, gone[at][0]
        if ranking is None:
            return at
        removed: list[bytes] = []
        while at < len(gone):
            kind, name, version = gone[at]
            cell = self.cells.remove_written(name, version) if kind == first_kind else None
            if cell is None:
                break
            removed.append(ranked_as(cell[VERSION_BYTES:SCORE_END], name))
            at += 1
        ranking.remove_all(removed)
        return at

    def scores(self) -> dict[bytes, float]:
        return {name: score_of(self.counted(name, cell)) for name, cell in self.cells.items()}

    def walk_scores(self) -> Iterator[tuple[bytes, float]]:
        """Yield the items of `scores` without gathering them."""
        for name, cell in self.cells.items():
            yield name, score_of(self.counted(name, cell))

    def build_order(self) -> None:
        self.ranking()

    def build_order_gradually(self) -> Iterator[None]:
        """Build the order section by section. A single sort would keep other threads from running until its end."""
        ranking = self._ranking = Ranking([])
        for _, section in self.cells.sections():
            for name, cell in section.view().items():
                ranking.add(ranked_as(self._score_to_rank(name, cell), name))
            yield None

    def ranking(self) -> Ranking:
        if self._ranking is None:
            self._ranking = Ranking(
                [ranked_as(self._score_to_rank(name, cell), name) for name, cell in self.cells.items()]
            )
        return self._ranking


class Doubles(Numbers):
    """The number encoding of sorted sets: the amount and the result as doubles. Only `SortedSet` uses it."""

    def amount_in(self, total: bytes) -> bytes:
        return total[TOTAL_HEADER_BYTES : TOTAL_HEADER_BYTES + _SCORE.size]

    def replaced_at(self, total: bytes) -> int:
        return SCORE_TOTAL_BYTES

    def is_amount(self, amount: bytes) -> bool:
        return len(amount) == _SCORE.size and is_score_at(amount, 0)

    def has_increment(self, total: bytes) -> bool:
        is_whole = len(total) == SCORE_TOTAL_BYTES or (len(total) > SCORE_TOTAL_BYTES and is_sum(total))
        return is_whole and is_score_at(total, TOTAL_HEADER_BYTES) and is_score_at(total, _RESULT_AT)

    def beyond(self, total: bytes, amount: bytes) -> bytes:
        left = unpack_score(self.amount_in(total)) - unpack_score(amount)
        # Infinity minus infinity is NaN: the remainder of an infinite total is unknown, and counts as 0.
        return self.nothing() if isnan(left) else SCORE_TOTAL.pack(left, 0.0)

    def nothing(self) -> bytes:
        return SCORE_TOTAL.pack(0.0, 0.0)

    def counting_totals(self, cell: Cell) -> list[bytes]:
        return scoring(cell)[1]

    def sum_for(self, cell: Cell, replaced: list[bytes], *, header: bytes, versions: bytes) -> bytes:
        kept = [total for total in cell[1] if total not in replaced]
        amount = 0.0
        for total in replaced:
            amount += unpack_score(self.amount_in(total))
        # Adding doubles in a different order may round differently. Adjust the sum until the score is unchanged.
        for _ in range(_ROUNDINGS_MAX):
            if isnan(amount):
                break
            made = header + SCORE_TOTAL.pack(amount, 0.0) + versions
            score = score_of(joined(cell[0], [*kept, made]))
            if score == score_of(cell):
                return made
            amount += score_of(cell) - score
        return b""

    def increment_between(self, old: bytes | None, new: bytes | None) -> bytes | None:
        score = 0.0 if new is None else unpack_score(new) + 0.0
        amount = score - (0.0 if old is None else unpack_score(old))
        return SCORE_TOTAL.pack(amount, score) if isfinite(amount) else None

    def split(self, increment: bytes) -> tuple[bytes, bytes]:
        return increment[: _SCORE.size], increment[_SCORE.size :]

    def bound_in(self, entry: bytes) -> bytes:
        return entry[SCORE_END:]


DOUBLES: Final = Doubles()


def is_score_at(packed: bytes, at: int) -> bool:
    """Return whether the double at offset `at` is not NaN."""
    # The first byte alone rules out NaN for most numbers.
    return packed[at] & 127 != 127 or not isnan(_SCORE.unpack_from(packed, at)[0])


def unpack_score(value: bytes) -> float:
    return float(_SCORE.unpack(value)[0])


def pack_score(score: float) -> bytes:
    """Return the value of a member. -0.0 becomes 0.0."""
    return _SCORE.pack(score + 0.0)


def _packed_score_of(cell: Cell) -> bytes:
    return cell[VERSION_BYTES:SCORE_END] if isinstance(cell, bytes) else pack_score(score_of(cell))


def scoring(cell: Cell) -> tuple[list[bytes], list[bytes]]:
    """Return the values that count, from the latest one without GT or LT on, and the totals that add to them."""
    values, totals = entries_of(cell)
    if len(values) <= 1 and len(totals) <= 1 and not (values and totals and _overrides(values[0], totals[0])):
        return values, totals
    first = len(values) - 1
    while first >= 0 and len(values[first]) > SCORE_END:
        first -= 1
    if first < 0:
        return values, counting([[], totals])[1]
    return values[first:], counting([[values[first]], totals])[1]


def _overrides(value: bytes, total: bytes) -> bool:
    return len(value) == SCORE_END and stamp_at(total, TOTAL_BEGAN_AT) <= stamp_at(value, 0)


def winner_of(values: list[bytes]) -> bytes | None:
    """Return the winning value among those from `scoring`: in the order of versions, GT raises and LT lowers it."""
    if not values:
        return None
    winner = values[0]
    for value in values[1:]:
        score, held = score_of(value), score_of(winner)
        if score > held if value.endswith(AT_LEAST) else score < held:
            winner = value
    return winner


def score_of(cell: Cell) -> float:
    if isinstance(cell, bytes):
        return read_f64_be(cell, VERSION_BYTES)
    values, totals = scoring(cell)
    winner = winner_of(values)
    if is_result_current(winner, totals):
        return read_f64_be(totals[0], _RESULT_AT)
    score = read_f64_be(winner, VERSION_BYTES) if winner is not None else 0.0
    total = float(score + sum([read_f64_be(total, TOTAL_HEADER_BYTES) for total in totals]))
    return total if total == total else 0.0  # noqa: PLR0124 - infinities of two leaders may give NaN
