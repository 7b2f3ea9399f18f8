"""Bloom filters. `types.filters` describes their cells. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from respkv import formats
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.numbers import DECIMALS
from respkv.datatypes.elements.parts import Part, Parts
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.kinds.base import Kind
from respkv.datatypes.rdb.encoding import STEP_BYTES, FileReader, aligned
from respkv.datatypes.rdb.filters import MODULE_NAME, SavedLayer, packed_filter, read_chunks, read_filter, read_header
from respkv.datatypes.types.filter_layers import Layer
from respkv.datatypes.types.filters import COUNT_MAX, FILTER_PIECE_BYTES, Filter, is_of_filter, pieces_of
from respkv.errors import MalformedDumpError


class FilterKind(Kind[Filter, list[SavedLayer]]):
    """Bloom filters. They have no hidden cells, so long scripts and restores write their cells one by one."""

    def __init__(self) -> None:
        super().__init__(
            code=ord("B"),
            name=MODULE_NAME,
            is_ordered=True,
            numbers=DECIMALS,
            feature=formats.FILTERS,
            is_patched_whole=False,
            readers={MODULE_NAME: read_filter},
            pieces=None,
        )

    def new_part(self, cells: Cells) -> Part:
        return Filter(cells)

    def are_valid(self, cells: dict[bytes, Cell]) -> bool:
        return all(is_of_filter(name, cell) for name, cell in cells.items())

    def encoding(self, part: Filter) -> bytes:
        return b"raw"

    def dump(self, part: Filter, seen: CausalContext) -> bytes:
        return b"".join(_packed(part))

    def bits_bytes(self, parts: Parts) -> int:
        return sum([layer.size_bytes for layer in self.part_in(parts).layers()])

    def dump_in_steps(self, parts: Parts, now_ms: int) -> Iterator[bytes]:
        yield from _packed(self.part_in(parts))

    def read_in_steps(self, number: int, reader: FileReader) -> Iterator[tuple[bytes, ...]] | None:
        layers = read_chunks(reader)
        # Layers of the same shape have to be merged, which only `cells_of` does.
        return _cells_in(layers) if len({layer.shape for layer, _, _ in layers}) == len(layers) else None

    def cells_in_chunks(self, key: bytes, ask: Callable[..., Any]) -> Iterator[tuple[bytes, bytes]] | None:
        return _scanned_cells(key, ask)

    def restore(self, value: list[SavedLayer], part: Filter) -> None:
        for name, cell in self.cells_of(value):
            part.put(name, cell)

    def restore_cost(self, value: list[SavedLayer]) -> int:
        return sum([1 + len(saved.bitmap) // FILTER_PIECE_BYTES for saved in value])

    def cells_of(self, value: list[SavedLayer]) -> Iterable[tuple[bytes, bytes]]:
        by_shape: dict[bytes, SavedLayer] = {}
        for saved in value:
            other = by_shape.get(saved.layer.shape)
            by_shape[saved.layer.shape] = saved if other is None else _united(saved, other)
        for saved in by_shape.values():
            yield saved.layer.name, b"%d" % saved.items_count
        for shape in sorted(by_shape):
            yield from pieces_of(by_shape[shape].layer, 0, by_shape[shape].bitmap)

    def copy(self, source: Parts, target: Parts, now_ms: int) -> None:
        self.part_in(target).copy_from(self.part_in(source))


def _packed(part: Filter) -> Iterator[bytes]:
    layers = part.layers()
    return packed_filter(layers, [_bits_of(part, layer) for layer in layers])


def _bits_of(part: Filter, layer: Layer) -> Iterator[bytes]:
    for start in range(0, layer.size_bytes, STEP_BYTES):
        yield part.read_bits(layer, start, min(start + STEP_BYTES, layer.size_bytes))


def _cells_in(layers: list[tuple[Layer, int, Iterator[bytes]]]) -> Iterator[tuple[bytes, bytes]]:
    for layer, count, _ in layers:
        yield layer.name, b"%d" % count
    for layer, _, chunks in layers:
        for offset, chunk in aligned(chunks, FILTER_PIECE_BYTES):
            yield from pieces_of(layer, offset, chunk)


def _scanned_cells(key: bytes, ask: Callable[..., Any]) -> Iterator[tuple[bytes, bytes]]:
    """Read a filter with BF.SCANDUMP.

    Bits are never cleared, so the chunks contain at least the items that the filter had when its header was read.
    """
    cursor, header = ask(b"BF.SCANDUMP", key, 0)
    layers = read_header(header)
    scans: list[tuple[Layer, int, Iterator[bytes]]] = []
    for layer, count in layers.items():
        scans.append((layer, count, _scanned_chunks(key, ask, cursor=cursor, end=cursor + layer.size_bytes)))
        cursor += layer.size_bytes
    yield from _cells_in(scans)
    # A merge can insert a layer between the others, which shifts the offsets of the chunks.
    if list(read_header(ask(b"BF.SCANDUMP", key, 0)[1]))[: len(layers)] != list(layers):
        raise MalformedDumpError


def _scanned_chunks(key: bytes, ask: Callable[..., Any], *, cursor: int, end: int) -> Iterator[bytes]:
    while 0 < cursor < end:
        cursor, chunk = ask(b"BF.SCANDUMP", key, cursor)
        yield chunk
    if cursor != end:
        raise MalformedDumpError


def _united(one: SavedLayer, other: SavedLayer) -> SavedLayer:
    """Return one layer with the items of two that have the same shape."""
    bits = int.from_bytes(one.bitmap, "little") | int.from_bytes(other.bitmap, "little")
    count = min(one.items_count + other.items_count, COUNT_MAX)
    return SavedLayer(max(one.layer, other.layer), count, bits.to_bytes(one.layer.size_bytes, "little"))


FILTER_KIND: Final = FilterKind()
