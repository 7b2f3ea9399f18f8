"""The layers of a Bloom filter: their sizes, and the bits of an item. Both are the same as in Redis. Pure.

A filter is a chain of layers. An item is added to the last one. When that is full, the next one gets `expansion` times
its capacity and half its error rate, so the error rates of all layers add up to that of the filter.
"""

from __future__ import annotations

import math
import struct
from functools import lru_cache
from typing import Final, NamedTuple

from respkv.datatypes.types.hyperloglog import murmur_hash
from respkv.errors import ClientError, RefusalError

BYTES_MAX: Final = 128 << 20
"""A filter does not grow beyond this size."""
LAYERS_MAX: Final = 256
"""A filter does not grow beyond this number of layers. A lookup checks every layer."""
MERGED_FACTOR: Final = 4
"""A loaded filter may exceed both limits by this factor, because a merge keeps the layers of all copies."""
EXPANSION_MAX: Final = (1 << 32) - 1
TOO_LARGE: Final = f"a Bloom filter can take at most {BYTES_MAX >> 20} MB, in {LAYERS_MAX} layers"
LAYER: Final = b"l"
"""The prefix of the names of the cells that describe layers."""

_HASHES_MAX: Final = 1075
"""The number of hash functions that the smallest possible error rate needs."""
_SEED: Final = 0xC6A4A7935BD1E995
_LN_2: Final = 0.693147180559945
_LN_2_SQUARED: Final = 0.480453013918201
"""Both constants are rounded as in Redis. Exact values would change the size of some layers."""
_NAME: Final = struct.Struct(">cQHIddI")
_SHAPE: Final = struct.Struct(">HI")


class Layer(NamedTuple):
    """The parameters of a layer. The layers of a filter are sorted by these fields."""

    capacity: int
    hashes: int
    bits: int
    error_rate: float
    bits_per_item: float
    expansion: int
    """0 if the filter does not grow."""

    @property
    def size_bytes(self) -> int:
        return (self.bits + 63) // 64 * 8

    @property
    def name(self) -> bytes:
        return _NAME.pack(LAYER, *self)

    @property
    def shape(self) -> bytes:
        """The parameters that decide which bits an item sets. Layers of the same shape share their bits."""
        return _SHAPE.pack(self.hashes, self.bits)

    def is_valid(self) -> bool:
        return (
            0 < self.capacity < 1 << 63
            and 0 < self.hashes <= _HASHES_MAX
            and 0 < self.bits <= 8 * BYTES_MAX
            and 0 < self.error_rate < 1
            and 0 < self.bits_per_item < math.inf
            and 0 <= self.expansion <= EXPANSION_MAX
        )


@lru_cache(maxsize=4096)
def layer_named(name: bytes) -> Layer:
    return Layer(*_NAME.unpack(name)[1:])


def is_layer_name(name: bytes) -> bool:
    return len(name) == _NAME.size and name.startswith(LAYER) and layer_named(name).is_valid()


def _sized(capacity: int, error_rate: float, *, expansion: int) -> Layer:
    bits_per_item = -math.log(error_rate) / _LN_2_SQUARED
    bits = (max(int(capacity * bits_per_item), 1) + 63) // 64 * 64
    return Layer(capacity, math.ceil(_LN_2 * bits_per_item), bits, error_rate, bits_per_item, expansion)


def first_layer(capacity: int, error_rate: float, *, expansion: int) -> Layer:
    """Return the first layer of a new filter. Raises ClientError if the parameters allow no valid layer."""
    own_rate = error_rate / 2 if expansion else error_rate
    if not own_rate:
        raise ClientError("could not create filter")
    layer = _sized(capacity, own_rate, expansion=expansion)
    if not layer.is_valid():
        raise RefusalError(f"{TOO_LARGE}. Choose a lower capacity or a higher error rate, or use several keys")
    return layer


def next_layer(layers: list[Layer]) -> Layer | None:
    """Return the layer that follows the last one, or None if the filter has reached a limit."""
    last, shapes = layers[-1], {layer.shape for layer in layers}
    room_bytes = BYTES_MAX - sum(layer.size_bytes for layer in layers)
    error_rate = last.error_rate / 2
    while error_rate and len(layers) < LAYERS_MAX:
        layer = _sized(last.capacity * last.expansion, error_rate, expansion=last.expansion)
        if layer.size_bytes > room_bytes or not layer.is_valid():
            break
        # A merged filter may have this shape already.
        if layer > last and layer.shape not in shapes:
            return layer
        error_rate /= 2
    return None


def hashes_of(item: bytes) -> tuple[int, int]:
    """Return a start and a step. Bit number n of an item is (start + n * step) % 2**64 % bits, in each layer."""
    start = murmur_hash(item, _SEED)
    return start, murmur_hash(item, start)


DEFAULT_CAPACITY: Final = 100
DEFAULT_ERROR_RATE: Final = 0.01
DEFAULT_EXPANSION: Final = 2
DEFAULT_LAYER: Final = first_layer(DEFAULT_CAPACITY, DEFAULT_ERROR_RATE, expansion=DEFAULT_EXPANSION)
