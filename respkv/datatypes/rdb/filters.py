"""Bloom filters in the format of the Redis module, and the header that BF.SCANDUMP sends. Pure.

Redis saves the parameters with each layer, and a lookup checks all layers. So Redis can also load the layers of a
merged filter, although it would never create such a chain itself. Only the expansion is saved once for the whole
filter. respkv saves the expansion of the last layer, because the filter grows only from that layer.

Filters of RedisBloom before 2.2, and those with hashes of 32 bits, are refused as malformed.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from respkv.datatypes.rdb.encoding import FileReader, Reader, length
from respkv.datatypes.rdb.layouts import MODULE_VALUE
from respkv.datatypes.types.filter_layers import BYTES_MAX, DEFAULT_EXPANSION, LAYERS_MAX, MERGED_FACTOR, Layer
from respkv.datatypes.types.filters import COUNT_MAX
from respkv.errors import MalformedDumpError, RefusalError

MODULE_NAME: Final = "MBbloom--"
_MODULE_ID: Final = 0x3016E5A289BEF804
"""Encodes the name of the module, and version 4."""
_END, _UNSIGNED, _DOUBLE, _STRING = 0, 2, 4, 5
"""The type tags that precede each field that a module saves."""
_NOT_ROUNDED, _HASHES_OF_64_BITS, _NOT_SCALING = 1, 4, 8
_HEADER: Final = struct.Struct("<QIII")
_HEADER_OF_LAYER: Final = struct.Struct("<QQQddIQB")
_TOO_LARGE: Final = (
    f"the Bloom filter is too large: it may have {MERGED_FACTOR * LAYERS_MAX} layers of {BYTES_MAX >> 20} MB each, "
    f"and {MERGED_FACTOR * BYTES_MAX >> 20} MB in all"
)


class SavedLayer(NamedTuple):
    """A layer with the number of its items, and its bytes."""

    layer: Layer
    items_count: int
    bitmap: bytes


def _chain_fields(layers: dict[Layer, int]) -> tuple[int, int, int, int]:
    expansion = next(reversed(layers)).expansion
    options = _NOT_ROUNDED | _HASHES_OF_64_BITS | (0 if expansion else _NOT_SCALING)
    return sum(layers.values()), len(layers), options, expansion or DEFAULT_EXPANSION


def _expansion_in(options: int, growth: int) -> int:
    if not options & _HASHES_OF_64_BITS:
        raise MalformedDumpError
    return 0 if options & _NOT_SCALING else growth


def _check_layer(layer: Layer, *, items_count: int, size_bytes: int, power: int) -> None:
    """Raise if a saved layer is malformed or too large. A nonzero `power` means that it has 2 ** power bits."""
    if size_bytes > BYTES_MAX:
        raise RefusalError(_TOO_LARGE)
    has_size = (layer.bits + 7) // 8 <= size_bytes <= layer.size_bytes
    if not (layer.is_valid() and has_size and items_count <= COUNT_MAX) or (
        power and layer.bits != 1 << min(power, 64)
    ):
        raise MalformedDumpError


def _check_chain(layers: list[Layer]) -> None:
    if not layers:
        raise MalformedDumpError
    size_bytes = sum(layer.size_bytes for layer in layers)
    if len(layers) > MERGED_FACTOR * LAYERS_MAX or size_bytes > MERGED_FACTOR * BYTES_MAX:
        raise RefusalError(_TOO_LARGE)


# --- DUMP and RESTORE


def _fields(*values: float) -> bytes:
    return b"".join(
        length(_UNSIGNED) + length(value) if isinstance(value, int) else length(_DOUBLE) + struct.pack("<d", value)
        for value in values
    )


def packed_filter(layers: dict[Layer, int], bitmaps: Iterable[Iterable[bytes]]) -> Iterator[bytes]:
    """Yield a payload without its footer, given the layers with their counts, and the bytes of each in chunks."""
    yield bytes((MODULE_VALUE,)) + length(_MODULE_ID) + _fields(*_chain_fields(layers))
    for (layer, count), chunks in zip(layers.items(), bitmaps, strict=True):
        yield _fields(layer.capacity, layer.error_rate, layer.hashes, layer.bits_per_item, layer.bits, 0)
        yield length(_STRING) + length(layer.size_bytes)
        yield from chunks
        yield _fields(count)
    yield length(_END)


def _at(reader: Reader, tag: int) -> Reader:
    if reader.length() != tag:
        raise MalformedDumpError
    return reader


def read_filter(reader: Reader) -> list[SavedLayer]:
    def read_bits() -> tuple[int, bytes]:
        bitmap = reader.string()
        return len(bitmap), bitmap

    return [SavedLayer(*each) for each in _read_layers(reader, read_bits)]


def read_chunks(reader: FileReader) -> list[tuple[Layer, int, Iterator[bytes]]]:
    """Return the layers, each with the number of its items and with its bytes, which are read when they are needed."""
    return _read_layers(reader, reader.chunks)


def _read_layers[B](reader: Reader, read_bits: Callable[[], tuple[int, B]]) -> list[tuple[Layer, int, B]]:
    if reader.length() != _MODULE_ID:
        raise MalformedDumpError
    _, layers_count, options, growth = (_at(reader, _UNSIGNED).length() for _ in range(4))
    expansion = _expansion_in(options, growth)
    saved: list[tuple[Layer, int, B]] = []
    for _ in range(min(layers_count, MERGED_FACTOR * LAYERS_MAX + 1)):
        capacity, error_rate = _at(reader, _UNSIGNED).length(), _at(reader, _DOUBLE).double()
        hashes, bits_per_item = _at(reader, _UNSIGNED).length(), _at(reader, _DOUBLE).double()
        bits, power = _at(reader, _UNSIGNED).length(), _at(reader, _UNSIGNED).length()
        _at(reader, _STRING)
        (size_bytes, bitmap), count = read_bits(), _at(reader, _UNSIGNED).length()
        layer = Layer(capacity, hashes, bits, error_rate, bits_per_item, expansion)
        _check_layer(layer, items_count=count, size_bytes=size_bytes, power=power)
        saved.append((layer, count, bitmap))
    _check_chain([layer for layer, _, _ in saved])
    _at(reader, _END)
    return saved


# --- BF.SCANDUMP and BF.LOADCHUNK


def packed_header(layers: dict[Layer, int]) -> bytes:
    return _HEADER.pack(*_chain_fields(layers)) + b"".join(
        _HEADER_OF_LAYER.pack(
            layer.size_bytes, layer.bits, count, layer.error_rate, layer.bits_per_item, layer.hashes, layer.capacity, 0
        )
        for layer, count in layers.items()
    )


def read_header(header: bytes) -> dict[Layer, int]:
    """Return the layers with their counts. Raises MalformedDumpError, or RefusalError if they are too large.

    Chunks are addressed by their offset in the bytes of all layers. So the header must list the layers in the filter's
    own order.
    """
    if len(header) < _HEADER.size:
        raise MalformedDumpError
    _, layers_count, options, growth = _HEADER.unpack_from(header)
    if len(header) != _HEADER.size + layers_count * _HEADER_OF_LAYER.size:
        raise MalformedDumpError
    if layers_count > MERGED_FACTOR * LAYERS_MAX:
        raise RefusalError(_TOO_LARGE)
    layers: dict[Layer, int] = {}
    for fields in _HEADER_OF_LAYER.iter_unpack(header[_HEADER.size :]):
        size_bytes, bits, count, error_rate, bits_per_item, hashes, capacity, power = fields
        layer = Layer(capacity, hashes, bits, error_rate, bits_per_item, _expansion_in(options, growth))
        _check_layer(layer, items_count=count, size_bytes=size_bytes, power=power)
        if size_bytes != layer.size_bytes:
            raise MalformedDumpError
        layers[layer] = count
    _check_chain(list(layers))
    if len({layer.shape for layer in layers}) != layers_count or list(layers) != sorted(layers):
        raise MalformedDumpError
    return layers
