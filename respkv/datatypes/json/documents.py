"""A document as commands read and change it. Pure.

Every change is an ordinary write or removal of `cells`. The leader also frees dead data, in two ways that clients
cannot see. It *collects* the cells inside a value that is gone (see `orphans` for rules 1 to 3). And it *trims* a body:
it rewrites the body with blanks in place of dead members.

Rule 4: A trim writes the body, never the link. Writing the link would undo a concurrent deletion.
Rule 5: A body lists its own blanks, and a deletion sets the mask even on a blank. The reason is that another leader's
trim, with different blanks, may win.
"""

from __future__ import annotations

from typing import Final

from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.parts import Parts
from respkv.datatypes.elements.sections import Cells, size_of
from respkv.datatypes.json import orphans
from respkv.datatypes.json.cells import (
    BODY,
    CONTENTS,
    DOCUMENT,
    LINK,
    MASK_BITS,
    MIDDLE,
    ROOT,
    TOTALS,
    bits_in,
    body_value,
    has_blanks,
    link_value,
    links_in,
    mask_name,
    mask_value,
    member_id,
    position_in,
    scalar_of,
    target_of,
    text_of,
)
from respkv.datatypes.json.containers import Container, Members, Text
from respkv.datatypes.json.edits import Edits, repeat
from respkv.datatypes.json.parts import Contents, Root
from respkv.datatypes.json.paths import Location
from respkv.datatypes.json.texts import Json, encode
from respkv.datatypes.json.totals import amount_for, in_range
from respkv.datatypes.json.tree import NUMBER_BYTES_MAX, TOP_SLOT, Tree, shown_link
from respkv.datatypes.types.lists import between
from respkv.versions.records import stamp_at

TRIMMED_AT_ONCE_BYTES_MAX: Final = 4096
"""A body up to this size is trimmed after each deletion. A longer one is trimmed when half of it is dead."""
TRIMMED_AT_ONCE_CELLS_MAX: Final = 256
"""A long document with more cells than this trims even its short bodies only when they are half dead.

The reason is that after each trim the tree has to read the cells that override the body again.
"""
_NO_CELLS: Final = Cells(is_ordered=True)


class Document:
    """A view of the two parts of a key. Locations and indexes must exist, unless a method says otherwise."""

    __slots__ = ("_parts",)

    def __init__(self, parts: Parts) -> None:
        self._parts = parts

    # --- reading

    def _links(self) -> Cell | None:
        root = self._parts.parts.get(DOCUMENT)
        return None if root is None else root.cells.get(ROOT)

    def _contents(self) -> Cells:
        contents = self._parts.parts.get(CONTENTS)
        return _NO_CELLS if contents is None else contents.cells

    def _tree(self) -> Tree:
        contents, root = self._parts.parts.get(CONTENTS), self._links()
        return contents.tree(root) if isinstance(contents, Contents) else Tree(_NO_CELLS, root)

    def exists(self) -> bool:
        """Return whether the document has a value. It has none if the body's removal arrived before the link's."""
        return bool(shown_link(self._contents(), self._links())[0])

    def _unchanged_text(self) -> bytes:
        """Return the stored text of the document, or empty bytes if any change may override it."""
        cells = self._contents()
        if len(cells) > 1:
            return b""
        link, body = shown_link(cells, self._links())
        if body:
            return b"" if has_blanks(body) else text_of(body)
        return scalar_of(link) if link and not len(cells) else b""

    def text(self) -> bytes:
        """Return the compact JSON."""
        return self._unchanged_text() or encode(self.value())

    def value(self) -> Json:
        """Return the value that clients see. The caller must not modify it. Later writes leave it unchanged."""
        return self._tree().value()

    @property
    def size_max(self) -> int:
        """An upper bound on `len(self.text())`, without encoding it. The keys of deleted members still count."""
        cells = self._contents()
        return self._tree().size if len(cells) > 1 else cells.packed_bytes() + size_of(self._links()) + NUMBER_BYTES_MAX

    def _find(self, location: Location) -> tuple[Container, bytes]:
        """Return the parent container of the value at a location, and the value's slot in it."""
        tree = self._tree()
        container, slot = tree.top, TOP_SLOT
        for step in location:
            inner = tree.inner(container, slot)
            assert inner is not None
            container, slot = inner, inner.slot_of(step)
        return container, slot

    def _container_at(self, location: Location) -> Container:
        parent, slot = self._find(location)
        container = self._tree().inner(parent, slot)
        assert container is not None
        return container

    # --- changes

    def replace(self, text: bytes) -> None:
        """Replace the document, or create it. The text is what `encode` has returned."""
        root, is_container = self._root(), text.startswith((b"[", b"{"))
        text_id = root.new_text_id()
        root.put(ROOT, link_value(text_id, rank=b"", scalar=b"" if is_container else text))
        if is_container or CONTENTS in self._parts.parts:
            contents = self._changing()
            self._collect(contents, root=None)
            contents.note_search(root.cells.get(ROOT))
            if is_container:
                contents.put(text_id + BODY, body_value(text, {}))

    def set(self, location: Location, value: Json) -> None:
        """Replace a value, or add a member to an object."""
        if not location:
            self.replace(encode(value))
            return
        contents = self._begin()
        container, slot = self._find(location)
        text_id = self._root().new_text_id()
        rank = container.rank_for(slot, text_id=text_id) if isinstance(container, Members) else b""
        self._remove_inside(contents, container, [slot])
        _write(contents, container.id + LINK + slot, value, text_id=text_id, rank=rank)
        self._trim_if_due(contents, [container.text], has_deleted=False)

    def insert(self, location: Location, index: int, values: list[Json]) -> None:
        """Insert elements into an array before `index`. An index equal to the length appends them."""
        contents, root = self._begin(), self._root()
        container = self._container_at(location)
        start = b""
        for value in values:
            text_id = root.new_text_id()
            start = start or _free_place(container, index, text_id)
            _write(contents, container.id + LINK + start + text_id, value, text_id=text_id, rank=b"")

    def delete(self, locations: list[Location]) -> None:
        """Delete values other than the root. All locations refer to the document as it was before the call."""
        contents, wanted = self._begin(), dict.fromkeys(locations)
        steps: dict[Location, list[str | int]] = {}
        for location in wanted:
            steps.setdefault(location[:-1], []).append(location[-1])
        slots: dict[Container, list[bytes]] = {}
        for parent, inside in steps.items():
            if not any(parent[: length + 1] in wanted for length in range(len(parent))):
                container = self._container_at(parent)
                slots[container] = [container.slot_of(step) for step in inside]
        for container, deleted in slots.items():
            self._delete(contents, container, deleted)
        self._trim_if_due(contents, [container.text for container in slots], has_deleted=True)

    def clear(self, location: Location) -> None:
        """Delete the members of an object or an array. Members that another leader adds concurrently survive."""
        contents = self._begin()
        container = self._container_at(location)
        self._delete(contents, container, container.slots())
        self._trim_if_due(contents, [container.text], has_deleted=True)

    def add(self, location: Location, amount: Json) -> Json:
        """Increment a number so that concurrent increments of other leaders add up. Returns the result."""
        contents = self._begin()
        container, slot = self._find(location)
        value_id, _, written = self._tree().source_of(container, slot)
        result, name = in_range(container.member(slot) + amount), value_id + TOTALS
        contents.add(name, amount_for(written, contents.cells.get(name), result=result), encode(result))
        return result

    def edit(self, edits: Edits) -> None:
        """Apply the changes that a long script has made to its copy of this document."""
        root = self._root()
        repeat(edits, self._changing(), {text_id: root.new_text_id() for text_id in edits.text_ids})

    def _root(self) -> Root:
        root = self._parts.changing(DOCUMENT)
        assert isinstance(root, Root)
        return root

    def _changing(self) -> Contents:
        contents = self._parts.changing(CONTENTS)
        assert isinstance(contents, Contents)
        return contents

    def _begin(self) -> Contents:
        """Return the contents for a write. If a search is due, first remove the cells that merges have left dead."""
        contents, root = self._changing(), self._links()
        if contents.is_search_due(root):
            self._collect(contents, root=root)
            contents.note_search(root)
        return contents

    def _delete(self, contents: Contents, container: Container, slots: list[bytes]) -> None:
        self._remove_inside(contents, container, slots)
        masks: dict[int, int] = {}
        for slot in slots:
            if slot in container.targets:
                contents.remove(container.id + LINK + slot)
            if must_mask(container, slot):
                number, bit = divmod(position_in(slot), MASK_BITS)
                masks[number] = masks.get(number, 0) | 1 << bit
        for number, bits in masks.items():
            name = mask_name(container.id, number)
            contents.put(name, mask_value(bits_in(contents.cells.get(name)) | bits))

    # --- freeing dead data

    def _collect(self, contents: Contents, *, root: Cell | None) -> None:
        if len(contents.cells):
            for name in orphans.dead_names(contents.cells, self._parts.context, root=root):
                contents.remove(name)

    def _remove_inside(self, contents: Contents, container: Container, slots: list[bytes]) -> None:
        """Remove the cells inside the values in these slots, including the values of concurrent links that lost."""
        value_ids: list[bytes] = []
        for slot in slots:
            if slot in container.targets:
                value_ids += [target_of(link) for link in links_in(contents.cells.get(container.id + LINK + slot))]
            elif slot in container.inner or slot in container.incremented:
                value_ids.append(member_id(container.id, position_in(slot)))
        for name in orphans.names_inside(contents.cells, value_ids):
            contents.remove(name)

    def _trim_if_due(self, contents: Contents, texts: list[Text], *, has_deleted: bool) -> None:
        tree = self._tree()
        is_cheap = tree.size <= TRIMMED_AT_ONCE_BYTES_MAX or len(contents.cells) <= TRIMMED_AT_ONCE_CELLS_MAX
        for text in dict.fromkeys(texts):
            is_short = has_deleted and is_cheap and text.size <= TRIMMED_AT_ONCE_BYTES_MAX
            if text.dead_bytes and (is_short or 2 * text.dead_bytes >= text.size):
                self.trim(contents, tree, text)

    def trim(self, contents: Contents, tree: Tree, text: Text) -> None:
        """Write a body again without its dead members. No id changes."""
        blanks: dict[bytes, int] = {}
        trimmed = encode(_trimmed(tree, text.id, text.written, blanks))
        contents.put(text.id + BODY, body_value(trimmed, {name: mask_value(bits) for name, bits in blanks.items()}))


def must_mask(container: Container, slot: bytes) -> bool:
    """Return whether deleting a member must set a mask: always if the stored text has a position for it.

    That includes a position that is blank here, because another leader's trim may win and still have the member.
    """
    return 0 <= position_in(slot) < len(container.written)


def _write(contents: Contents, name: bytes, value: Json, *, text_id: bytes, rank: bytes) -> None:
    """Write a link and its text."""
    text, is_container = encode(value), isinstance(value, (dict, list))
    if is_container:
        contents.put(text_id + BODY, body_value(text, {}))
    contents.put(name, link_value(text_id, rank=rank, scalar=b"" if is_container else text))


def _free_place(array: Container, index: int, version: bytes) -> bytes:
    """Return the prefix for the places of new elements. Concurrent inserts at either end sort by their time."""
    count = len(array.value)
    before, after = array.slot_of(index - 1) if index else b"", array.slot_of(index) if index < count else b""
    if not after:
        start = (MIDDLE + stamp_at(version, 0)).to_bytes(8, "big")
        if start + version > before:
            return start
    elif not before:
        start = (MIDDLE - stamp_at(version, 0)).to_bytes(8, "big")
        if start < after[:8]:
            return start
    return between(before, after)


def _trimmed(tree: Tree, value_id: bytes, written: Json, blanks: dict[bytes, int]) -> Json:
    """Return a value of a text with blanks for its dead members, and record those positions in `blanks`."""
    container = tree.changed(value_id)
    if container is None:
        return written
    members: list[Json] = []
    for position in range(len(written)):
        if container.shows_written(position):
            members.append(_trimmed(tree, member_id(value_id, position), container.written_at(position), blanks))
        else:
            name = mask_name(value_id, position // MASK_BITS)
            blanks[name] = blanks.get(name, 0) | 1 << position % MASK_BITS
            members.append(0)
    return dict(zip(written, members, strict=True)) if isinstance(written, dict) else members
