"""The hidden part of a collection that holds its receipts (see `elements.receipts`). Pure."""

from __future__ import annotations

from respkv.datatypes.elements import receipts
from respkv.datatypes.elements.cells import Cell, is_sum
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.elements.receipts import NAME_AT, applies_to, latest_in, name_of, receipt_for
from respkv.datatypes.elements.sections import Cells


class Receipts(Part):
    """The amounts that resets have removed from the totals in the other parts."""

    __slots__ = ("counting",)

    def __init__(self, cells: Cells) -> None:
        super().__init__(cells)
        self.counting: dict[int, Part] = {}
        """The parts of the key that can have totals, by type."""

    def replace(self, name: bytes, cell: Cell | None) -> Cell | None:
        old = super().replace(name, cell)
        part = self.counting.get(name[0])
        if part is not None:
            part.follow_receipt(name[NAME_AT:])
        return old

    def write(self, kind: int, name: bytes, total: bytes, *, may_continue: bool) -> bool:
        """Write the receipt for a removed total. Returns False if one is needed, but the key has too many.

        `may_continue` says that the total's actor may still add to it. If not, only an existing receipt is renewed.
        """
        place = name_of(kind, name, total)
        old = latest_in(self.cells.get(place))
        if old and not may_continue:
            is_needed = applies_to(old, total)
        else:
            is_needed = bool(old) or (may_continue and not is_sum(total))
        if is_needed:
            if not old and len(self.cells) >= receipts.RECEIPTS_MAX:
                return False
            self.put(place, max(old, receipt_for(self.counting[kind].numbers, total)))
        return True
