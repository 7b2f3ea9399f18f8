"""Garbage detection for JSON documents: finds the *dead* cells, which can never become visible again. Pure.

Deleting or replacing a value, perhaps on another leader, can leave the cells inside that value unreachable. This module
finds them by following names and links (see `cells`). It decodes no JSON.

Rule 1: A cell is dead only if this copy has seen the write of its text, and of every text above it. Deltas can arrive
out of order, so any other cell is *early*: it belongs to a value that has yet to arrive.
Rule 2: Deleting or replacing the whole document also keeps early cells. They belong to a concurrent document that
survives the deletion.
Rule 3: The cells below a concurrent link that has lost stay alive. That link becomes visible if only the winner is
deleted.
"""

from __future__ import annotations

from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.json.cells import (
    ID_BYTES,
    LINK,
    MASK_BITS,
    bits_in,
    links_in,
    mask_name,
    names_below,
    split,
    step_at,
    target_of,
    written_slot,
)
from respkv.versions.records import VERSION_BYTES


def early_cells(cells: Cells, seen: CausalContext) -> dict[bytes, Cell]:
    """Return the cells that survive a deletion of the document, because their texts are not `seen` yet."""
    if all(map(seen.has_seen, {name[:VERSION_BYTES] for name in cells})):
        return {}
    dead = set(dead_names(cells, seen, root=None))
    return {name: cell for name, cell in cells.items() if name not in dead}


def dead_names(cells: Cells, seen: CausalContext, *, root: Cell | None) -> list[bytes]:
    """Return the names of all dead cells, given the cell with the root links."""
    by_text: dict[bytes, list[bytes]] = {}
    for name in cells:
        by_text.setdefault(name[:ID_BYTES], []).append(name)
    living = texts_kept_by(root) + early_texts(list(by_text), seen)
    dead: list[bytes] = []
    covered: dict[bytes, bool] = {}
    while living:
        for name in by_text.pop(living.pop(), ()):
            owner, tag, _ = split(name)
            if owner not in covered:
                covered[owner] = is_covered(cells, name)
            if covered[owner]:
                dead.append(name)
            elif tag == LINK:
                living += texts_kept_by(cells[name])
    return dead + [name for names in by_text.values() for name in names]


def early_texts(text_ids: list[bytes], seen: CausalContext) -> list[bytes]:
    """Return the ids of the texts whose write this copy has not seen. Their cells must be kept."""
    return [text_id for text_id in text_ids if not seen.has_seen(text_id[:VERSION_BYTES])]


def texts_kept_by(cell: Cell | None) -> list[bytes]:
    """Return the ids of the texts of all links in a cell. A link that has lost counts too, as it may reappear."""
    return [target_of(link) for link in links_in(cell)]


def is_covered(cells: Cells, name: bytes) -> bool:
    """Return whether the owner of a cell, or a container around it in the same text, was deleted or replaced."""
    at = ID_BYTES
    while True:
        position, end = step_at(name, at)
        if position < 0:
            return False
        container = name[:at]
        is_masked = bits_in(cells.get(mask_name(container, position // MASK_BITS))) >> position % MASK_BITS & 1
        if is_masked or container + LINK + written_slot(position) in cells:
            return True
        at = end


def names_inside(cells: Cells, value_ids: list[bytes]) -> list[bytes]:
    """Return the names of all cells of some values, and of everything inside them. Empties `value_ids`."""
    found: list[bytes] = []
    while value_ids:
        for name in names_below(cells, value_ids.pop()):
            found.append(name)
            if split(name)[1] == LINK:
                value_ids += [target_of(link) for link in links_in(cells[name])]
    return found
