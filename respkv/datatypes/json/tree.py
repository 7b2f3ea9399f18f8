"""The decoded value of a JSON document, cached in memory and updated as its cells change. Pure.

A document is stored as JSON texts plus cells that override parts of them (see `cells`). A `Tree` combines these into
the Python value that commands read, so that a small change does not decode the whole document again.

Rule 1: The tree is updated only from the cells. Commands, merges and undos all report the cells that they have changed,
and `follow` reads those again. So the tree always equals one that is newly built from the same cells.
Rule 2: A value that `value` has returned never changes. A later write copies the containers on its path, once
(copy-on-write).
Rule 3: A visible object or array has a `Container` if any cell or blank lies inside it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.json.cells import (
    BODY,
    ID_BYTES,
    LINK,
    MASK,
    MASK_BITS,
    TOTALS,
    bits_in,
    blanks_of,
    body_of,
    key_in,
    links_in,
    mask_name,
    member_id,
    names_below,
    position_in,
    rank_of,
    scalar_of,
    split,
    step_at,
    target_of,
    text_of,
    written_slot,
)
from respkv.datatypes.json.containers import Container, Elements, Members, Text
from respkv.datatypes.json.selectors import is_number
from respkv.datatypes.json.texts import Json, decode_stored, encode
from respkv.datatypes.json.totals import shown_number

TOP_SLOT: Final = b"root"
NUMBER_BYTES_MAX: Final = 24
TREE_BYTES_PER_BYTE: Final = 8
LINK_BYTES: Final = 600
"""The approximate memory of a tree: for each byte of JSON, and for each link."""


def shown_link(cells: Cells, cell: Cell | None) -> tuple[bytes, bytes]:
    """Return the latest link in a cell, and its body if it has one. Both are empty if there is nothing to show.

    A link without its body is dead: the removal of the body has arrived before the removal of the link.
    """
    for link in reversed(links_in(cell)):
        if scalar_of(link):
            return link, b""
        if body := body_of(cells, target_of(link)):
            return link, body
    return b"", b""


class Tree:
    """The visible value of a document, decoded from its root links and the cells of CONTENTS."""

    __slots__ = ("_cells", "_containers", "_epoch", "_homes", "_texts_bytes", "_unsorted", "root", "size", "top")

    def __init__(self, cells: Cells, root: Cell) -> None:
        self._cells, self.root = cells, root
        self._epoch = 0
        self._containers: dict[bytes, Container] = {}
        self._homes: dict[bytes, tuple[Container, bytes]] = {}
        """For each text that a visible container links to: that container, and the slot of the link."""
        self._unsorted: list[Members] = []
        self._texts_bytes = 0
        self.size = 0
        """An upper bound on the length of the value's JSON."""
        self.top: Container = Elements(b"", [], text=Text(b"", [], rank=b"", size=0, blanks={}), parent=None, slot=b"")
        """An array whose only element is the document."""
        self._show(self.top, TOP_SLOT)
        self._sort()

    def value(self) -> Json:
        self._epoch += 1
        return self.top.value[0] if self.top.value else None

    def memory_bytes(self) -> int:
        return TREE_BYTES_PER_BYTE * self._texts_bytes + LINK_BYTES * (len(self._homes) + len(self._containers))

    def changed(self, value_id: bytes) -> Container | None:
        """Return the container with an id, or None if nothing inside it has changed."""
        return self._containers.get(value_id)

    def inner(self, parent: Container, slot: bytes) -> Container | None:
        """Return the `Container` of the member in a slot, or None if the member is not an object or an array."""
        if slot not in parent.inner:
            value_id, text, written = self.source_of(parent, slot)
            if not isinstance(written, (dict, list)):
                return None
            self._open(parent, slot, value_id, text=text, written=written)
        return self._containers[parent.inner[slot]]

    def source_of(self, container: Container, slot: bytes) -> tuple[bytes, Text, Json]:
        """Return a member's id, the text that holds it, and its value in that text. The id is empty if it is absent."""
        text = container.linked.get(slot)
        if text is not None:
            return text.id, text, text.written
        position = position_in(slot)
        if container.shows_written(position):
            return member_id(container.id, position), container.text, container.written_at(position)
        return b"", container.text, None

    # --- applying changed cells

    def follow(self, names: Iterable[bytes]) -> None:
        """Update the tree for the cells that have changed."""
        for name in names:
            home = self._homes.get(name[:ID_BYTES])
            if home is not None:
                self._follow(name, home[0], home[1])
        self._sort()

    def _follow(self, name: bytes, parent: Container, slot: bytes) -> None:
        owner, tag, rest = split(name)
        if tag == BODY:
            self._show(parent, slot)
            return
        at = ID_BYTES
        while self.source_of(parent, slot)[0] == name[:at]:
            if at == len(owner) and tag == TOTALS:
                self._show(parent, slot)
                return
            container = self.inner(parent, slot)
            if container is None:
                return
            if at == len(owner):
                if tag == LINK:
                    self._show(container, rest)
                else:
                    self._follow_mask(container, int.from_bytes(rest, "big"))
                return
            position, at = step_at(name, at)
            parent, slot = container, written_slot(position)

    def _follow_mask(self, container: Container, number: int) -> None:
        """Apply a changed mask. Unchanged members are dropped in one batch, because each drop shifts an array."""
        before = container.masks.get(number, 0)
        after = container.masks[number] = self._mask(container, number)
        dropped: list[int] = []
        for position in _positions(container, number, before ^ after):
            slot = written_slot(position)
            if slot in container.targets:
                continue
            if container.is_masked(position) and slot not in container.inner and slot not in container.incremented:
                dropped.append(position)
            else:
                self._show(container, slot)
        if dropped:
            self._own(container)
            container.drop_written(dropped)
            for position in dropped:
                self._count_dead(container, position)

    def _mask(self, container: Container, number: int) -> int:
        return bits_in(self._cells.get(mask_name(container.id, number))) | _blanks(container, number)

    def _sort(self) -> None:
        for members in self._unsorted:
            if not members.is_sorted:
                members.sort()
        self._unsorted.clear()

    # --- rebuilding members

    def _show(self, container: Container, slot: bytes, names: list[bytes] | None = None) -> None:
        """Rebuild a member from the cells.

        If the caller already knows them, `names` are the cells and blanks inside the slot's value in the stored text.
        """
        self._forget(container, slot)
        self._read_links(container, slot)
        value_id, text, written = self.source_of(container, slot)
        self._count_dead(container, position_in(slot))
        self._own(container)
        if not value_id:
            container.drop(slot)
            return
        totals = self._cells.get(value_id + TOTALS) if is_number(written) else None
        container.put(slot, written if totals is None else shown_number(written, totals))
        if totals is not None:
            container.incremented.add(slot)
            self.size += NUMBER_BYTES_MAX
        if isinstance(container, Members) and not container.is_sorted:
            self._unsorted.append(container)
        if isinstance(written, (dict, list)):
            if names is None or slot in container.linked:
                names = [name for name in names_below(self._cells, value_id) if name != value_id + BODY]
                names += [name for name in text.blanks if name.startswith(value_id)]
            if names:
                self._fill(self._open(container, slot, value_id, text=text, written=written), names)

    def _read_links(self, container: Container, slot: bytes) -> None:
        cell = self.root if container is self.top else self._cells.get(container.id + LINK + slot)
        if cell is None:
            return
        container.targets[slot] = [target_of(link) for link in links_in(cell)]
        for text_id in container.targets[slot]:
            self._homes[text_id] = container, slot
        link, body = shown_link(self._cells, cell)
        if link:
            source, blanks = (text_of(body), blanks_of(body)) if body else (scalar_of(link), {})
            text = Text(target_of(link), decode_stored(source), rank=rank_of(link), size=len(source), blanks=blanks)
            container.linked[slot] = text
            self._texts_bytes += text.size
            self.size += text.size + _framing_bytes(container, slot)

    def _open(self, parent: Container, slot: bytes, value_id: bytes, *, text: Text, written: Json) -> Container:
        container: Container
        if isinstance(written, dict):
            container = Members(value_id, written, text=text, parent=parent, slot=slot)
        else:
            container = Elements(value_id, written, text=text, parent=parent, slot=slot)
        self._containers[value_id], parent.inner[slot] = container, value_id
        return container

    def _fill(self, container: Container, names: list[bytes]) -> None:
        """Apply the cells and blanks inside a container that was just opened."""
        at = len(container.id)
        slots: list[bytes] = []
        deeper: dict[int, list[bytes]] = {}
        for name in names:
            position = step_at(name, at)[0]
            if position >= 0:
                deeper.setdefault(position, []).append(name)
            elif name.startswith(LINK, at):
                slots.append(name[at + 1 :])
            elif name.startswith(MASK, at):
                number = int.from_bytes(name[at + 1 :], "big")
                container.masks[number] = self._mask(container, number)
        masked = [each for number, bits in container.masks.items() for each in _positions(container, number, bits)]
        if masked:
            self._own(container)
            container.drop_written(masked)
            for number, bits in container.masks.items():
                for position in _positions(container, number, bits & ~_blanks(container, number)):
                    self._count_dead(container, position)
        for slot in slots:
            self._show(container, slot)
        for position, inside in deeper.items():
            if container.shows_written(position):
                self._show(container, written_slot(position), inside)

    def _forget(self, container: Container, slot: bytes) -> None:
        """Drop the cached state of a member, and of everything inside it."""
        for text_id in container.targets.pop(slot, ()):
            self._homes.pop(text_id, None)
        if slot in container.incremented:
            container.incremented.remove(slot)
            self.size -= NUMBER_BYTES_MAX
        text = container.linked.pop(slot, None)
        if text is not None:
            self._texts_bytes -= text.size
            self.size -= text.size + _framing_bytes(container, slot)
        inner = self._containers.pop(container.inner.pop(slot), None) if slot in container.inner else None
        if inner is not None:
            self._add_dead(inner.text, -sum(inner.dead.values()))
            for each in [*inner.targets, *inner.inner, *inner.incremented]:
                self._forget(inner, each)

    def _count_dead(self, container: Container, position: int) -> None:
        """Update the count of dead bytes for one position: a member that is still in the text, but not visible."""
        if not 0 <= position < len(container.written):
            return
        if container.shows_written(position):
            self._add_dead(container.text, -container.dead.pop(position, 0))
        elif position not in container.dead and not _is_blank(container, position):
            container.dead[position] = len(encode(container.written_at(position)))
            self._add_dead(container.text, container.dead[position])

    def _add_dead(self, text: Text, size: int) -> None:
        text.dead_bytes += size
        self.size -= size

    def _own(self, container: Container) -> None:
        """Copy the value of a container before a change, if a reader may still hold it (copy-on-write)."""
        if container.epoch != self._epoch:
            container.value, container.epoch = container.value.copy(), self._epoch
            if container.parent is not None:
                self._own(container.parent)
                container.parent.put(container.slot, container.value)


def _blanks(container: Container, number: int) -> int:
    return int.from_bytes(container.text.blanks.get(mask_name(container.id, number), b""), "little")


def _is_blank(container: Container, position: int) -> bool:
    return bool(_blanks(container, position // MASK_BITS) >> position % MASK_BITS & 1)


def _positions(container: Container, number: int, bits: int) -> list[int]:
    """Return the positions for the bits of a mask."""
    found: list[int] = []
    while bits:
        lowest = bits & -bits
        found.append(number * MASK_BITS + lowest.bit_length() - 1)
        bits ^= lowest
    return [position for position in found if position < len(container.written)]


def _framing_bytes(container: Container, slot: bytes) -> int:
    """Return the bytes that a link adds to the JSON besides its value: a comma, and a key with quotes and colon."""
    if position_in(slot) >= 0 or container.parent is None:
        return 0
    return len(encode(key_in(slot))) + 2 if isinstance(container, Members) else 1
