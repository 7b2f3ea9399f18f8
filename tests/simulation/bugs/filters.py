"""Bugs in the merge of Bloom filters."""

from __future__ import annotations

from respkv.datatypes.elements.cells import Cell, entries_of
from respkv.datatypes.types import filters
from respkv.datatypes.types.filter_layers import Layer
from respkv.datatypes.types.filters import Filter
from respkv.simulation.features import Feature
from tests.simulation.bug import Patch, bug


@bug("later piece of a filter wins", features={Feature.FILTERS, Feature.REGIONS})
def later_piece_of_a_filter_wins() -> list[Patch]:
    """The concurrent values of a piece are read like those of a field."""
    united = filters._united

    def latest(cell: Cell | None) -> int:
        return united(max(entries_of(cell)[0], default=None))

    return [(filters, "_united", latest)]


@bug("filter has the layers of one side", features={Feature.FILTERS, Feature.REGIONS})
def filter_has_the_layers_of_one_side() -> list[Patch]:
    """Of two filters that were created with different sizes, only the chain of the larger one is asked."""
    layers = Filter.layers

    def of_last_chain(self: Filter) -> dict[Layer, int]:
        found = layers(self)
        last = next(reversed(found))
        product = last.capacity * last.error_rate  # It is the same for all layers of a chain with expansion 2.
        return {layer: count for layer, count in found.items() if layer.capacity * layer.error_rate == product}

    return [(Filter, "layers", of_last_chain)]
