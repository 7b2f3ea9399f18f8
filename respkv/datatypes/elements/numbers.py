"""How a type encodes the numbers in its totals, sums and receipts (see `cells`). Pure.

Each type that can be incremented names one of these classes. `Doubles` is in `types.sorted_sets`.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from typing import Final

from respkv.datatypes.elements.cells import (
    TOTAL_HEADER_BYTES,
    Cell,
    counting,
    difference,
    is_sum,
    joined,
    sum_of,
    value_of,
)
from respkv.versions.records import VERSION_BYTES

_is_decimal: Final = re.compile(rb"[+-]?(?:[0-9.]+(?:[eE][+-]?[0-9]{1,5})?|[0.]+[eE][+-]?[0-9]+)").fullmatch
"""The exponent is limited to five digits. Otherwise a few bytes of input could produce a huge sum."""


class Numbers(ABC):
    """The encoding of one type's numbers. An *increment* follows the header of a total: the amount, and the result."""

    @abstractmethod
    def amount_in(self, total: bytes) -> bytes:
        """Return the sum of the increments in a total."""

    @abstractmethod
    def replaced_at(self, total: bytes) -> int:
        """Return the offset in a sum of the list of versions that it has replaced."""

    def replaced_by(self, total: bytes) -> list[bytes]:
        """Return the versions of the totals that a sum has replaced. It lists them while a replica may hold them."""
        if not is_sum(total):
            return []
        return [total[at : at + VERSION_BYTES] for at in range(self.replaced_at(total), len(total), VERSION_BYTES)]

    # --- validating cells from other nodes

    @abstractmethod
    def is_amount(self, amount: bytes) -> bool:
        """Return whether a receipt can have this amount."""

    @abstractmethod
    def has_increment(self, total: bytes) -> bool:
        """Return whether a total or a sum has well-formed numbers after its header."""

    # --- receipts

    def need_receipts(self) -> bool:
        """Return whether a removed number's name can be reused. Without receipts, its old totals would count again."""
        return True

    @abstractmethod
    def beyond(self, total: bytes, amount: bytes) -> bytes:
        """Return the increment of a total minus an amount that was removed. The increment has no result."""

    @abstractmethod
    def nothing(self) -> bytes:
        """Return the increment of a total whose whole amount was removed: zero."""

    # --- folds

    @abstractmethod
    def counting_totals(self, cell: Cell) -> list[bytes]:
        """Return the totals that add to the value of a cell."""

    @abstractmethod
    def sum_for(self, cell: Cell, replaced: list[bytes], *, header: bytes, versions: bytes) -> bytes:
        """Return the sum that replaces some totals of a cell, or empty bytes if no sum preserves the cell's value."""

    # --- patches

    @abstractmethod
    def increment_between(self, old: bytes | None, new: bytes | None) -> bytes | None:
        """Return the increment that turns `old` into `new` (results of `Part.get`), or None if no increment can."""

    @abstractmethod
    def split(self, increment: bytes) -> tuple[bytes, bytes]:
        """Split an increment into the amount and the result, as `Part.add` takes them."""

    @abstractmethod
    def bound_in(self, entry: bytes) -> bytes:
        """Return the byte that marks a value as a bound (see `types.sorted_sets`), or empty bytes."""


class Decimals(Numbers):
    """Two decimal numbers separated by a space. They add up exactly. A plain `Part` reads and writes them."""

    def amount_in(self, total: bytes) -> bytes:
        return total[TOTAL_HEADER_BYTES : total.index(b" ", TOTAL_HEADER_BYTES)]

    def replaced_at(self, total: bytes) -> int:
        return total.index(b" ", TOTAL_HEADER_BYTES) + 1

    def is_amount(self, amount: bytes) -> bool:
        return _is_decimal(amount) is not None

    def has_increment(self, total: bytes) -> bool:
        amount, blank, _ = total[TOTAL_HEADER_BYTES:].partition(b" ")
        return bool(blank) and self.is_amount(amount)

    def beyond(self, total: bytes, amount: bytes) -> bytes:
        return difference(self.amount_in(total), amount) + b" "

    def nothing(self) -> bytes:
        return b"0 "

    def counting_totals(self, cell: Cell) -> list[bytes]:
        return counting(cell)[1]

    def sum_for(self, cell: Cell, replaced: list[bytes], *, header: bytes, versions: bytes) -> bytes:
        kept = [total for total in cell[1] if total not in replaced]
        made = b"%b%b %b" % (header, sum_of([self.amount_in(total) for total in replaced]), versions)
        return made if value_of(joined(cell[0], [*kept, made])) == value_of(cell) else b""

    def increment_between(self, old: bytes | None, new: bytes | None) -> bytes | None:
        result = new or b"0"
        amount = difference(result, old or b"0")
        return b"%b %b" % (amount, result) if self.is_amount(amount) else None

    def split(self, increment: bytes) -> tuple[bytes, bytes]:
        amount, _, result = increment.partition(b" ")
        return amount, result

    def bound_in(self, entry: bytes) -> bytes:
        return b""


DECIMALS: Final = Decimals()
