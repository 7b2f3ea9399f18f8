"""The changes that a long script has made to its copy of a document, and how the leader applies them. Pure.

The ids of the script's texts contain the script's own versions, which no replica will ever see. So the leader gives
these texts new ids, in the same order. Everything else keeps its id, so the changes merge like those of ordinary
commands.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import NO_VERSION, Cell
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.json.cells import (
    BODY,
    ID_BYTES,
    LINK,
    TOTALS,
    blanks_of,
    body_value,
    is_content,
    link_value,
    rank_of,
    scalar_of,
    split,
    target_of,
    text_of,
)
from respkv.datatypes.json.totals import NUMBERS, increment_between
from respkv.versions.records import VERSION_BYTES


class Edits(msgspec.Struct, array_like=True):
    """A script's changes to the hidden cells of a document."""

    text_ids: list[bytes]
    """The ids of the texts that the script has created, sorted."""
    removed: list[bytes]
    written: dict[bytes, bytes]
    increments: dict[bytes, tuple[bytes, bytes]]
    """For each incremented number, the amount and the result."""


_decode: Final = msgspec.msgpack.Decoder(Edits).decode


def packed_edits(differences: Iterable[tuple[bytes, Cell | None]], *, old: Cells, seen: CausalContext) -> bytes:
    """Serialize the edits, given the changed cells, and the cells and the causal context that the script began with."""
    edits = Edits([], [], {}, {})
    text_ids: set[bytes] = set()
    for name, cell in differences:
        if cell is None:
            edits.removed.append(name)
        elif not isinstance(cell, bytes):
            edits.increments[name] = increment_between(old.get(name), cell)
        else:
            edits.written[name] = cell[VERSION_BYTES:]
            if split(name)[1] == LINK:
                text_ids.add(target_of(cell))
                if (rank := rank_of(cell)) and not seen.has_seen(rank[:VERSION_BYTES]):
                    text_ids.add(rank)
    edits.text_ids = sorted(text_ids)
    return msgspec.msgpack.encode(edits)


def unpacked_edits(packed: bytes) -> Edits | None:
    """Decode the edits of a script. Returns None if they are malformed."""
    try:
        edits = _decode(packed)
    except msgspec.MsgspecError:
        return None
    text_ids = set(edits.text_ids)
    for name, value in edits.written.items():
        entry = NO_VERSION + value
        if not is_content(name, entry) or (split(name)[1] == LINK and target_of(entry) not in text_ids):
            return None
    for name, (amount, _) in edits.increments.items():
        if split(name)[1:] != (TOTALS, b"") or not NUMBERS.is_amount(amount):
            return None
    return edits if edits.text_ids == sorted(text_ids) else None


def repeat(edits: Edits, contents: Part, new_ids: dict[bytes, bytes]) -> None:
    """Apply the edits. `new_ids` maps each of `Edits.text_ids` to its new id."""

    def renamed(name: bytes) -> bytes:
        return new_ids.get(name[:ID_BYTES], name[:ID_BYTES]) + name[ID_BYTES:]

    for name in edits.removed:
        contents.remove(name)
    for name, value in edits.written.items():
        entry, tag = NO_VERSION + value, split(name)[1]
        if tag == LINK:
            link = link_value(renamed(target_of(entry)), rank=renamed(rank_of(entry)), scalar=scalar_of(entry))
            contents.put(renamed(name), link)
        elif tag == BODY:
            blanks = {renamed(mask): bits for mask, bits in blanks_of(entry).items()}
            contents.put(renamed(name), body_value(text_of(entry), blanks))
        else:
            contents.put(renamed(name), value)
    for name, (amount, result) in edits.increments.items():
        contents.add(renamed(name), amount, result)
