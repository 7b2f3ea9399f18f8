"""Shrinks constants, so that a few documents, rows or elements take as many turns and pieces as millions do."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from respkv.background import pace
from respkv.backup import large_rows, range_merge
from respkv.commands.server import user_changes
from respkv.commands.sorted_sets import slices as range_slices
from respkv.datatypes import comparison
from respkv.datatypes.elements import directory, runs, sections
from respkv.node.clients import lanes, session, windows
from respkv.repair.anti_entropy import collection_sync, spilled_runs
from respkv.repair.rebalancing import partition_transfer
from respkv.search import effort, index, segments
from respkv.search.cluster import building, local_index, queries, slices
from respkv.simulation.features import Feature
from respkv.simulation.scenario import Scenario
from respkv.storage import load_queue, open_collections, section_cache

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
"""Small steps for moves. Most seeds with a stock use them."""
SMALL_BACKUPS: Final = ((large_rows, "WHOLE_BYTES_MAX", 100), (range_merge, "RANGE_BYTES", 60))
"""Small steps for backups. Seeds with paging use them."""
SMALL_READS: Final = ((load_queue, "PIECE_BYTES", 100), (collection_sync, "SCATTERED_BYTES", 100))
"""Small steps for background work on cold data. Some seeds with paging use them."""
NARROW_LANES: Final = (
    (lanes, "NODE_WINDOW_MIN", 0),
    (lanes, "LANE_WINDOW_MIN", 1),
    (windows, "MEMORY_S", 0.002),
    (windows, "MEMORY_MAX_S", 0.002),
    (windows, "MEMORY_WIDE_S", 0.002),
    (session, "PARSED_AT_ONCE_BYTES", 0),
)
"""With these, a few clients queue as thousands do, and their pipelines and transactions run in many grants."""
PAGING: Final = (
    (sections, "SECTION_BYTES_MAX", "section_bytes"),
    (directory, "UNITS_MAX", "page_units"),
    (section_cache, "READS_PER_TURN", "reads_per_turn"),
    (collection_sync, "HELD_BYTES_MAX", "held_bytes"),
    (collection_sync, "SCATTERED_ENTRIES_PER_DELTA", "entries_per_delta"),
    (collection_sync, "KEPT_S", "kept_s"),
    (comparison, "ENTRIES_PER_DELTA", "entries_per_delta"),
    (spilled_runs, "ROW_BYTES", "run_row_bytes"),
    (spilled_runs, "RUNS_MERGED_MAX", "runs_merged"),
    (open_collections, "REMOVALS_MIN", "removals"),
)
"""(module, name of a constant, the field of `Paging` that replaces it)."""


def purges_early(scenario: Scenario) -> bool:
    """Return whether two deleted users are enough for a purge."""
    return random.Random(f"deleted users {scenario.seed}").random() < 0.5


def has_small_reads(scenario: Scenario) -> bool:
    return scenario.paging is not None and random.Random(f"read sizes {scenario.seed}").random() < 0.25


@contextmanager
def drawn_sizes(scenario: Scenario) -> Iterator[None]:
    """Set the constants that a scenario has drawn."""
    rng = random.Random(f"search sizes {scenario.seed}")
    drawn: list[tuple[object, str, object]] = []
    drawn += [each for each in SMALL if Feature.INDEXES in scenario.features and rng.random() < 0.5]
    drawn += SMALL_MOVES if scenario.stocked and rng.random() < 0.8 else ()
    drawn += NARROW_LANES if scenario.narrow_lanes else ()
    drawn.append((sections, "CELLS_MAX", scenario.section_cells))
    if random.Random(f"long values {scenario.seed}").random() < 0.5:
        drawn.append((runs, "LONG_CELLS_MIN", scenario.section_cells + 1))
    if purges_early(scenario):
        drawn.append((user_changes, "DELETIONS_KEPT_MAX", 1))
    if scenario.slice_members:
        drawn.append((range_slices, "MEMBERS_MAX", scenario.slice_members))
    if scenario.paging is not None:
        drawn += [(module, name, getattr(scenario.paging, field)) for module, name, field in PAGING]
        # So `REMOVALS_MIN` is the limit, whatever `maxmemory` is.
        drawn.append((open_collections, "REMOVALS_SHARE", 1 << 30))
        drawn += SMALL_BACKUPS
        drawn += SMALL_READS if has_small_reads(scenario) else ()
    usual = [(module, name, getattr(module, name)) for module, name, _ in drawn]
    try:
        for module, name, value in drawn:
            setattr(module, name, value)
        yield
    finally:
        for module, name, value in usual:
            setattr(module, name, value)
