"""The two parts of a collection that hold a document (see `cells`). Pure."""

from __future__ import annotations

from typing import Final

from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.elements.sections import Cells, size_of
from respkv.datatypes.json.tree import Tree

FOLLOWED_MAX: Final = 4096
"""If more cells than this change between two reads, the tree is rebuilt instead of updated."""
SEARCHED_AT_ONCE_MAX: Final = 256
SEARCH_SHARE: Final = 8
"""A document with more than SEARCHED_AT_ONCE_MAX cells is searched for dead cells less often.

The search waits until 1/SEARCH_SHARE of its cells or bytes have changed, which keeps the amortized cost constant.
"""


class Root(Part):
    """The part that holds the root link of a document."""

    __slots__ = ("_count", "_counted")

    def __init__(self, cells: Cells) -> None:
        super().__init__(cells)
        self._counted, self._count = b"", 0

    def new_text_id(self) -> bytes:
        """Return a new id for a text of the current write. It is greater than all ids that this copy has seen."""
        if self._counted != self.version:
            self._counted, self._count = self.version, 0
        self._count += 1
        return self.version + self._count.to_bytes(4, "big")


class Contents(Part):
    """All cells except the root link, and the tree that was decoded from them."""

    __slots__ = ("_changed_bytes", "_changed_count", "_pending", "_tree", "is_tidy", "tidy_root")

    def __init__(self, cells: Cells) -> None:
        super().__init__(cells)
        self._tree: Tree | None = None
        self._pending: dict[bytes, None] = {}
        """The cells that have changed since the tree was read."""
        self.is_tidy = not len(cells)
        """Whether only commands have changed cells since the last search. Unlike merges, they leave no dead cells."""
        self.tidy_root: Cell | None = None
        """The root links at the last search."""
        self._changed_count = self._changed_bytes = 0
        """The number and the size of the changes since the last search for dead cells."""

    def replace(self, name: bytes, cell: Cell | None) -> Cell | None:
        old = self.cells.remove(name) if cell is None else self.cells.put(name, cell)
        self.is_tidy = False
        self._changed_count += 1
        self._changed_bytes += size_of(cell) + size_of(old)
        if self._tree is not None:
            self._pending[name] = None
            if len(self._pending) > FOLLOWED_MAX:
                self.drop_cache()
        return old

    def change(self, name: bytes, cell: Cell | None) -> Cell | None:
        is_tidy = self.is_tidy
        old = super().change(name, cell)
        self.is_tidy = is_tidy
        return old

    def note_reset(self, name: bytes, totals: list[bytes]) -> None:
        """Do nothing: the totals of a document need no receipts (see `totals`)."""

    # --- dead cells

    def is_search_due(self, root: Cell | None) -> bool:
        """Return whether the next write should look for the cells that merges have left dead."""
        if root != self.tidy_root:
            return True
        return not self.is_tidy and (
            len(self.cells) <= max(SEARCHED_AT_ONCE_MAX, SEARCH_SHARE * self._changed_count)
            or self.cells.packed_bytes() <= SEARCH_SHARE * self._changed_bytes
        )

    def note_search(self, root: Cell | None) -> None:
        self.is_tidy, self.tidy_root = True, root
        self._changed_count = self._changed_bytes = 0

    # --- the tree

    def tree(self, root: Cell) -> Tree:
        """Return the tree for these root links and the present cells."""
        tree, self._tree = self._tree, None
        if tree is None or tree.root != root:
            tree = Tree(self.cells, root)
        elif self._pending:
            tree.follow(self._pending)
        self._pending.clear()
        self._tree = tree
        return tree

    def drop_cache(self) -> None:
        self._tree = None
        self._pending.clear()

    def cache_bytes(self) -> int:
        return 0 if self._tree is None else self._tree.memory_bytes()
