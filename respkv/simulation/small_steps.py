"""Shrinks constants, so that a few documents or rows take as many turns and pieces as a large index or move."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from respkv.background import pace
from respkv.indexing import building, local_index, queries, slices
from respkv.repair import partition_transfer
from respkv.search import effort, index, segments
from respkv.simulation.features import Feature
from respkv.simulation.scenario import Scenario

SMALL: Final = (
    (local_index, "SLICE_US", 1),
    (building, "ROWS_PER_TURN", 4),
    (slices, "TURN_COST_MAX", 1),
    (effort, "SLICE_NS", 200_000),
    (queries, "CHECKED_FIRST", 1),
    (queries, "SPARES", (0, 1, *queries.SPARES[1:])),
    (segments, "ROWS_MAX", 6),
    (index, "DEAD_ROWS_MIN", 1),
)
"""(module, name of a constant, small value that a seed may draw). The constants must not be `Final`, because mypyc
inlines those."""
SMALL_MOVES: Final = ((pace, "MOVE_ROWS", 4), (pace, "SPARING_MOVE_ROWS", 2), (partition_transfer, "NEAR_ROWS", 6))
"""Those of most seeds with a stock."""


@contextmanager
def drawn_sizes(scenario: Scenario) -> Iterator[None]:
    rng = random.Random(f"search sizes {scenario.seed}")
    drawn = [each for each in SMALL if Feature.INDEXES in scenario.features and rng.random() < 0.5]
    drawn += SMALL_MOVES if scenario.stocked and rng.random() < 0.8 else ()
    usual = [(module, name, getattr(module, name)) for module, name, _ in drawn]
    try:
        for module, name, value in drawn:
            setattr(module, name, value)
        yield
    finally:
        for module, name, value in usual:
            setattr(module, name, value)
