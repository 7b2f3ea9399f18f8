"""Receipts record how much of each counter total a reset has removed (format 5). Pure.

A *reset* removes or overwrites a number: DEL, GETDEL, HDEL, HSET, ZPOPMIN and so on. Another leader that has not seen
the reset keeps adding to its running total (see `cells`), which still includes the removed increments. So the reset
leaves a *receipt* with the removed amount, and readers subtract that amount from the total.

Receipts are the cells of a hidden type, `RECEIPTS`. They are merged, repaired and stored like all other cells.

- Name: the type of the number (1 byte), the actor of the total (8 bytes), the name of the number.
- Value: the stamp of the removed total, the stamp at which it began (8 bytes each), and its amount (see `numbers`).

Rule 1: A leader's own total needs no receipt, because that leader begins a new total after its reset.
Rule 2: An actor has one running total in a cell, and begins another only after that one was removed. So the latest
receipt for an actor includes the earlier ones, and two leaders that reset a number concurrently subtract nothing twice.
Rule 3: A receipt is needed as long as any copy has its total, or the total's actor may not have seen the reset. It is
purged with the tombstone of its key, or removed by a fold (see `folding`). Each reset of the total rewrites the
receipt, so the receipt's version is the earliest time since which it can have been unused.
"""

from __future__ import annotations

from typing import Final

from respkv.datatypes.elements.cells import (
    NO_RESULT,
    TOTAL_BASE_AT,
    TOTAL_BEGAN_AT,
    Cell,
    entries_of,
    is_sum,
)
from respkv.datatypes.elements.numbers import Numbers
from respkv.datatypes.elements.sections import Cells
from respkv.versions.records import ACTOR_AT, STAMP_BYTES, VERSION_BYTES, have_same, stamp_at

RECEIPTS: Final = ord("r")
"""The code of the hidden type. It is never the type of a record: a key with only receipts is a tombstone."""
RECEIPTS_MAX = 100_000
"""With this many receipts in a key, resets add no further ones. It is not `Final`, because tests change it."""
NAME_AT: Final = 9
"""Where the name of the number begins in the name of a receipt."""
AMOUNT_AT: Final = 16
"""The offset of the amount in the value of a receipt."""


def name_of(kind: int, name: bytes, total: bytes) -> bytes:
    """Return the name of the receipt for a total."""
    return b"%c%b%b" % (kind, total[ACTOR_AT:VERSION_BYTES], name)


def latest_in(cell: Cell | None) -> bytes:
    """Return the value of the latest receipt in a cell, which includes the others. It is empty if `cell` is None."""
    if cell is None:
        return b""
    if isinstance(cell, bytes):
        return cell[VERSION_BYTES:]
    values: list[bytes] = [entry[VERSION_BYTES:] for entry in cell[0]]
    return max(values)


def receipt_for(numbers: Numbers, total: bytes) -> bytes:
    """Return the value of the receipt for a total."""
    return total[:STAMP_BYTES] + total[TOTAL_BEGAN_AT:TOTAL_BASE_AT] + numbers.amount_in(total)


def applies_to(receipt: bytes, total: bytes) -> bool:
    """Return whether a receipt covers any part of `total`. Both must belong to the same actor."""
    return len(receipt) > 0 and stamp_at(total, TOTAL_BEGAN_AT) <= stamp_at(receipt, 0)


def remainder(kind: int, numbers: Numbers, name: bytes, cell: Cell, *, receipts: Cells | dict[bytes, Cell]) -> Cell:
    """Return a cell for reading, with the receipts subtracted from its totals. If none applies, that is `cell`."""
    if isinstance(cell, bytes):
        return cell
    totals: list[bytes] = cell[1]
    left = totals
    for place, total in enumerate(totals):
        receipt = latest_in(receipts.get(name_of(kind, name, total)))
        if applies_to(receipt, total):
            left = totals.copy() if left is totals else left
            left[place] = total[:TOTAL_BASE_AT] + NO_RESULT + _numbers_beyond(numbers, total, receipt)
    return cell if left is totals else [cell[0], left]


def _numbers_beyond(numbers: Numbers, total: bytes, receipt: bytes) -> bytes:
    """Return the numbers of a total without the amount of its receipt."""
    # A copy that lacks some deltas may hold an earlier total than the removed one.
    is_later = stamp_at(total, 0) > stamp_at(receipt, 0) and have_same(total, TOTAL_BEGAN_AT, receipt, STAMP_BYTES)
    return numbers.beyond(total, receipt[AMOUNT_AT:]) if is_later else numbers.nothing()


def has_other_totals(cells: Cells, actor: bytes) -> bool:
    """Return whether this actor would have to leave receipts if it removed all these cells."""
    for _, section in cells.sections():
        for cell in section.view().values():
            if isinstance(cell, list):
                for total in cell[1]:
                    if not have_same(total, ACTOR_AT, actor, 0) and not is_sum(total):
                        return True
    return False


def is_in_use(name: bytes, cell: Cell, numbers: Cells | None) -> bool:
    """Return whether the receipt with this name and cell applies to any total in `numbers`, the cells of its type."""
    totals = entries_of(None if numbers is None else numbers.get(name[NAME_AT:]))[1]
    receipt = latest_in(cell)
    return any(have_same(total, ACTOR_AT, name, 1) and applies_to(receipt, total) for total in totals)
