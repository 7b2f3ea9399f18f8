"""The cells of a Bloom filter, and how items are looked up and added. Pure.

    name                                           value
    `Layer.name`, which has all its parameters     how many items were added to it, as a number with totals
    `PIECE`, `Layer.shape`, a number (4 bytes)     1 to `FILTER_PIECE_BYTES` bytes of its bits. What is missing is zero

Copies merge as those of a hash do. No item is lost in a merge, for these reasons:

Rule 1: A piece is the OR of its concurrent values. A write replaces the values that it has read by one that includes
them.
Rule 2: The name of a piece contains the shape of its layer, and a lookup checks all layers. So filters that were
created concurrently with different sizes coexist. Items are added to the last layer, which has the greatest capacity.
Rule 3: An addition writes the cell of its layer and all pieces of the item, even those in which the bit is already set.
So the item survives a concurrent deletion of the key, and depends on no other cell.
Rule 4: No cell contains a version in its name or value. So long scripts and restores write single cells, which merge
like additions.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from respkv.datatypes.elements.cells import TOTAL_HEADER_BYTES, Cell, entries_of
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.types.filter_layers import (
    DEFAULT_LAYER,
    LAYER,
    Layer,
    hashes_of,
    is_layer_name,
    layer_named,
    next_layer,
)
from respkv.errors import RefusalError
from respkv.pulse import PULSE
from respkv.versions.records import VERSION_BYTES

PIECE: Final = b"p"
FILTER_PIECE_BYTES: Final = 128
"""Pieces are short, because each bit of an item is usually in a different piece, and each is sent to the replicas."""
WORK_MAX: Final = 1_000_000
"""How many bits one command may test and set. Hashing 8 bytes of an item counts as one bit."""
COUNT_MAX: Final = (1 << 53) - 1
_PIECE_BITS: Final = 8 * FILTER_PIECE_BYTES
_NUMBER_AT: Final = 7
"""The offset of the number in the name of a piece. The 4 bytes before it are the number of bits in the layer."""
_MASK: Final = (1 << 64) - 1
_TOO_MUCH_WORK: Final = "too many or too long items for one command on a Bloom filter; send them in smaller batches"
_is_count: Final = re.compile(rb"[0-9]{1,18}").fullmatch
_is_increment: Final = re.compile(rb"-?[0-9]{1,18} ").match


class Filter(Part):
    """The part of a Bloom filter."""

    __slots__ = ()

    def get(self, name: bytes) -> bytes | None:
        cell = self.cells.get(name)
        if not isinstance(cell, list):
            return super().get(name)
        if name.startswith(PIECE):
            return _packed(_united(cell))
        count = super().get(name) or b""
        return count if _is_count(count) else b"0"

    def layers(self) -> dict[Layer, int]:
        """Return the layers in order, each with its number of items.

        Layers of the same shape are reported as the last of them, with the sum of their counts.

        If deltas arrive out of order around a deletion, pieces can remain without a layer. Such a key reads as a filter
        with the default parameters.
        """
        by_shape: dict[bytes, tuple[Layer, int]] = {}
        for names, _ in self.cells.walk(left=True, start=LAYER, end=PIECE):
            for name in names:
                layer, count = layer_named(name), self._count_of(name)
                shape = layer.shape
                if shape in by_shape:
                    count = min(count + by_shape.pop(shape)[1], COUNT_MAX)
                by_shape[shape] = (layer, count)
        return dict(by_shape.values()) or {DEFAULT_LAYER: 0}

    def _count_of(self, name: bytes) -> int:
        return min(int(self.get(name) or b"0"), COUNT_MAX)

    def count_items(self, layer: Layer, amount: int, *, is_merged: bool) -> None:
        """Add to the count of a layer, which is created if it is missing.

        Even a new layer gets a total, because a plain value would override the concurrent counts of other leaders.
        """
        name = layer.name
        result = b"%d" % (self._count_of(name) + amount)
        if is_merged:
            self.add(name, b"%d" % amount, result)
        else:
            self.put(name, result)

    def read_bits(self, layer: Layer, start: int, end: int) -> bytes:
        """Return the bytes of a layer from `start` up to `end`, which are within it."""
        prefix, first = PIECE + layer.shape, start // FILTER_PIECE_BYTES
        found = bytearray(end - first * FILTER_PIECE_BYTES + FILTER_PIECE_BYTES)
        after = _name_of(prefix, (end - 1) // FILTER_PIECE_BYTES + 1)
        for names, section in self.cells.walk(left=True, start=_name_of(prefix, first), end=after):
            for name in names:
                cell = section[name]
                bits = cell[VERSION_BYTES:] if isinstance(cell, bytes) else _packed(_united(cell))
                at = (int.from_bytes(name[_NUMBER_AT:], "big") - first) * FILTER_PIECE_BYTES
                found[at : at + len(bits)] = bits
        skipped = start % FILTER_PIECE_BYTES
        return bytes(memoryview(found)[skipped : skipped + end - start])

    def unite_bits(self, layer: Layer, start: int, bits: bytes) -> None:
        """OR `bits` into a layer, starting at the byte offset `start`."""
        for name, piece in pieces_of(layer, start, bits):
            cell = self.cells.get(name)
            self.put(name, piece if cell is None else _packed(_united(cell) | int.from_bytes(piece, "little")))


class Batch:
    """Looks up and adds the items of one command. The filter does not change before `write`.

    The methods raise RefusalError once the command would block the node for too long.
    """

    def __init__(self, part: Filter, layers: dict[Layer, int]) -> None:
        self._cells = part.cells
        self._layers = list(layers)
        self._shapes = [(PIECE + layer.shape, layer.hashes, layer.bits) for layer in reversed(self._layers)]
        """(name prefix, hashes, bits) for each layer. The last layer comes first, because it has the most items."""
        self._room = self._layers[-1].capacity - layers[self._layers[-1]]
        self._work = 0
        self._changed: dict[bytes, int] = {}
        """The bits to set, by the name of their piece."""
        self.added: dict[Layer, int] = {}
        """How many items were added to each layer."""

    @property
    def changed_bytes(self) -> int:
        return len(self._changed) * FILTER_PIECE_BYTES

    def has(self, item: bytes) -> bool:
        start, step = self._hashes_of(item)
        return self._has(start, step)

    def add(self, item: bytes) -> bool | None:
        """Add an item. Returns whether it is new, or None if it is new but the filter is full."""
        PULSE.step()
        start, step = self._hashes_of(item)
        if self._has(start, step):
            return False
        if self._room <= 0 and not self._grow():
            return None
        prefix, hashes, bits = self._shapes[0]
        for _ in range(hashes):
            place = start % bits
            name = _name_of(prefix, place // _PIECE_BITS)
            self._changed[name] = self._changed.get(name, 0) | 1 << place % _PIECE_BITS
            start = (start + step) & _MASK
        layer = self._layers[-1]
        self.added[layer] = self.added.get(layer, 0) + 1
        self._room -= 1
        self._work += hashes
        return True

    def write(self, part: Filter, *, is_merged: bool) -> None:
        for layer, count in self.added.items():
            part.count_items(layer, count, is_merged=is_merged)
        # In this order, each page and each section of a filter that is not in memory is read once.
        for name in sorted(self._changed):
            part.put(name, _packed(self._changed[name] | _united(part.cells.get(name))))

    def _hashes_of(self, item: bytes) -> tuple[int, int]:
        self._work += len(item) // 8
        if self._work > WORK_MAX:
            raise RefusalError(_TOO_MUCH_WORK)
        return hashes_of(item)

    def _has(self, start: int, step: int) -> bool:
        for prefix, hashes, bits in self._shapes:
            PULSE.step()
            hashed, left = start, hashes
            while left:
                place = hashed % bits
                self._work += 1
                if not self._piece(_name_of(prefix, place // _PIECE_BITS)) >> place % _PIECE_BITS & 1:
                    break
                hashed, left = (hashed + step) & _MASK, left - 1
            if not left:
                return True
        return False

    def _piece(self, name: bytes) -> int:
        return self._changed.get(name, 0) | _united(self._cells.get(name))

    def _grow(self) -> bool:
        layer = next_layer(self._layers) if self._layers[-1].expansion else None
        if layer is not None:
            self._layers.append(layer)
            self._shapes.insert(0, (PIECE + layer.shape, layer.hashes, layer.bits))
            self._room = layer.capacity
        return layer is not None


def _name_of(prefix: bytes, number: int) -> bytes:
    return prefix + number.to_bytes(4, "big")


def _united(cell: Cell | None) -> int:
    """Return the bits of a piece: the OR of its concurrent values."""
    if isinstance(cell, bytes):
        return int.from_bytes(cell[VERSION_BYTES:], "little")
    bits = 0
    for value in entries_of(cell)[0]:
        bits |= int.from_bytes(value[VERSION_BYTES:], "little")
    return bits


def _packed(bits: int) -> bytes:
    return bits.to_bytes((bits.bit_length() + 7) // 8 or 1, "little")


def pieces_of(layer: Layer, start: int, bits: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the cells for the bytes of a layer from `start` on. Pieces that are all zero are left out."""
    prefix, padded = PIECE + layer.shape, bytes(start % FILTER_PIECE_BYTES) + bits
    nothing = bytes(FILTER_PIECE_BYTES)
    for at in range(0, len(padded), FILTER_PIECE_BYTES):
        piece = padded[at : at + FILTER_PIECE_BYTES]
        if not nothing.startswith(piece):
            yield _name_of(prefix, (start + at) // FILTER_PIECE_BYTES), piece.rstrip(b"\0")


def is_of_filter(name: bytes, cell: Cell) -> bool:
    """Return whether a cell from another node is valid for a filter. The caller has checked its versions."""
    if len(name) != _NUMBER_AT + 4 or not name.startswith(PIECE):
        values, totals = entries_of(cell)
        return (
            is_layer_name(name)
            and all(_is_count(value, VERSION_BYTES) for value in values)
            and all(_is_increment(total, TOTAL_HEADER_BYTES) for total in totals)
        )
    size_bytes = (int.from_bytes(name[_NUMBER_AT - 4 : _NUMBER_AT], "big") + 63) // 64 * 8
    room = min(size_bytes - int.from_bytes(name[_NUMBER_AT:], "big") * FILTER_PIECE_BYTES, FILTER_PIECE_BYTES)
    if isinstance(cell, bytes):
        return 0 < len(cell) - VERSION_BYTES <= room
    values, totals = entries_of(cell)
    return not totals and all(0 < len(value) - VERSION_BYTES <= room for value in values)
