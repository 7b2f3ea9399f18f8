"""The numbers of a document that were incremented. Pure.

The value of a number is the value in its text, plus the totals of all leaders (see `elements.cells`).

Rule 1: Clients expect the arithmetic of doubles, but totals add decimals exactly. So an increment stores the exact
difference between the result in the reply and the previous sum. The leader's own value then always equals its reply.
Rule 2: Once a fraction is involved, a number stays a double, as in Redis. The results in the totals record this.
Rule 3: Totals need no receipts. The id of a removed number is never used again, so later additions to it stay
invisible.
"""

from __future__ import annotations

import re
import sys
from decimal import Context, Decimal
from typing import Final

from respkv.datatypes.elements.cells import TOTAL_HEADER_BYTES, Cell, counting, is_sum
from respkv.datatypes.elements.numbers import Decimals
from respkv.datatypes.json.texts import INTEGER_MAX, INTEGER_MIN, Json

_EXACT: Final = Context(prec=1000)
_is_amount: Final = re.compile(rb"-?[0-9]{1,400}(?:\.[0-9]{1,400})?").fullmatch
_has_fraction: Final = re.compile(rb" .*[.e]").search


class DocumentNumbers(Decimals):
    """Decimals without exponents, which can hold any sum of doubles."""

    def need_receipts(self) -> bool:
        return False

    def is_amount(self, amount: bytes) -> bool:
        return _is_amount(amount) is not None

    def sum_for(self, cell: Cell, replaced: list[bytes], *, header: bytes, versions: bytes) -> bytes:
        # A sum has no result, so it cannot record that the number is a double. A remaining total has to record that.
        if _make_double(replaced) and not _make_double([total for total in cell[1] if total not in replaced]):
            return b""
        return super().sum_for(cell, replaced, header=header, versions=versions)


NUMBERS: Final = DocumentNumbers()


def _make_double(totals: list[bytes]) -> bool:
    return any(not is_sum(total) and _has_fraction(total, TOTAL_HEADER_BYTES) for total in totals)


def _exact_sum(written: Json, totals: list[bytes]) -> Decimal:
    exact = Decimal(repr(written))
    for total in totals:
        exact = _EXACT.add(exact, Decimal(NUMBERS.amount_in(total).decode()))
    return exact


def in_range(number: Json) -> Json:
    """Return the nearest number that a document can hold."""
    if isinstance(number, int) and INTEGER_MIN <= number <= INTEGER_MAX:
        return number
    return float(max(-sys.float_info.max, min(number, sys.float_info.max)))


def shown_number(written: Json, cell: Cell) -> Json:
    """Return the visible value of a number, given its value in the text and the cell with its totals."""
    totals = counting(cell)[1]
    exact = _exact_sum(written, totals)
    is_double = isinstance(written, float) or exact != exact.to_integral_value() or _make_double(totals)
    return in_range(float(exact) if is_double else int(exact))


def amount_for(written: Json, cell: Cell | None, *, result: Json) -> bytes:
    """Return the exact amount to add so that the number, with all its totals, equals `result`."""
    distance = _EXACT.subtract(Decimal(repr(result)), _exact_sum(written, counting(cell)[1]))
    return f"{distance:f}".encode()


def increment_between(old: Cell | None, new: Cell) -> tuple[bytes, bytes]:
    """Return the amount that one leader has added to a cell, and its last result."""
    before, after = counting(old)[1], counting(new)[1]
    amount = _EXACT.subtract(_exact_sum(0, after), _exact_sum(0, before))
    total = next(total for total in after if total not in before)
    return f"{amount:f}".encode(), NUMBERS.split(total[TOTAL_HEADER_BYTES:])[1]
