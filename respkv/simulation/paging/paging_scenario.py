"""How a seed draws the `Paging` of its large collections, and what a seed means with `--paged`.

Half of the mixed seeds, and two thirds of those with regions or a linearizable database, divide collections into
sections of two or four cells. `--paged` does that in any seed, and concentrates its clients on one or two collections.
Such a seed may also draw the following:

- sizes: pages of two units, sections of 60 bytes, and one read in a turn.
- memory: a freeze after each change. All stored units, and whole keys, leave memory after each turn. Requests wait as
  if the freeze were behind.
- the disk: the tables take a batch long after it was built. Reads take time, until the checks at rest begin.
  `delete_flushed` finds flushed collections late.
- deaths: a read fails, so the process ends in the middle of its turn. Or it dies between two batches of a freeze.
- syncs: all differences go to scratch rows, and a delta has one entry. A copy refuses deltas once it remembers two
  removals.
- background work: cold records are loaded one or two at a time, and a sync tells removals in deltas of their own.
- the format: the cluster begins in format 7, and switches to 8 during the load.
"""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Final

from respkv import formats
from respkv.simulation.features import Feature
from respkv.simulation.scenario import Paging, Scenario
from respkv.simulation.workload import COLLECTION_KINDS

USUAL_CELLS: Final = 256
OTHER_KINDS: Final = ("numbers", "bitmaps")
ROOMY_BYTES: Final = 1_000_000
PACKETS: Final = 70
"""An ordinary seed sends at most about this many with `--paged`. Bursts make them long."""


def with_paging(scenario: Scenario) -> Scenario:
    """If the scenario has tiny sections, let them leave memory all the time, and let the disk stall and fail."""
    if scenario.section_cells == USUAL_CELLS:
        return scenario
    rng = random.Random(f"paging {scenario.seed}")
    has_faults = bool(scenario.random_faults)
    # A healthy region promises to answer within a few reads.
    may_delay = not scenario.regions or (has_faults and not scenario.spared)
    paging = Paging(
        section_bytes=rng.choice((60, 200, 8 << 10)),
        page_units=rng.choice((2, 2, 4, 64)),
        reads_per_turn=rng.choice((1, 4, 128)) if may_delay else 128,
        held_bytes=rng.choice((0, 0, 600, 4 << 20)),
        run_row_bytes=rng.choice((1, 100)),
        runs_merged=rng.choice((2, 3)),
        entries_per_delta=rng.choice((1, 3, 100)),
        removals=rng.choice((1, 1, 20_000)),
        kept_s=rng.choice((1.5, 3.0)),
        freeze_ratio=rng.choice((0.05, 0.3, 1.0)),
        unloads_units=rng.random() < 0.8,
        unloads_keys=rng.random() < 0.6,
        is_behind=has_faults and rng.random() < 0.3,
        batch_rows=rng.choice((3, 16)),
        stall_ratio=rng.choice((0.0, 0.1, 0.3)),
        read_s=rng.choice((0.0, 0.0005, 0.004)) if has_faults and may_delay else 0.0,
        failure_ratio=rng.choice((0.0, 0.01, 0.05)) if "kill" in scenario.faults else 0.0,
        crash_ratio=rng.choice((0.0, 0.03, 0.1)) if "kill" in scenario.faults else 0.0,
        switch_s=rng.uniform(0.0, scenario.load_s),
    )
    # The switch is a new ring, which even a healthy cluster may answer with errors.
    switches = formats.PAGES.is_in(scenario.first_format) and has_faults and not scenario.spared and rng.random() < 0.2
    # Earlier formats have no shards.
    begins_with_shards = scenario.shards and (scenario.linearizable == 0 or "db0-consistency" in scenario.directives)
    if switches and not begins_with_shards:
        scenario = replace(scenario, first_format=formats.PAGES.format - 1)
    # Only before that format do a few collections fill memory, so that writes are refused.
    if Feature.MAXMEMORY in scenario.features and rng.random() < 0.2 and not scenario.shards:
        scenario = replace(scenario, newest_format=formats.PAGES.format - 1)
    return replace(scenario, paging=paging)


def mostly_collections(scenario: Scenario) -> Scenario:
    """Return a scenario whose clients send little else than commands on a few large collections."""
    rng = random.Random(f"mostly collections {scenario.seed}")
    kinds = {*rng.sample(list(COLLECTION_KINDS), rng.randint(1, 2)), *rng.sample(OTHER_KINDS, rng.random() < 0.3)}
    if "maxmemory" not in scenario.directives:
        scenario = scenario.configured({"maxmemory": str(ROOMY_BYTES)})
    if scenario.kinds != ("collected",):
        scenario = replace(scenario, kinds=tuple(sorted(kinds)), keys=rng.choice((1, 2)), bursts=True)
    if scenario.compares_trees and not scenario.features and not scenario.forgets and rng.random() < 0.5:
        # Without hints, copies lack more, and for longer.
        scenario = scenario.configured({"max-hints-size": "1"})
    if scenario.clients and not scenario.features and not scenario.regions:
        scenario = replace(scenario, think_s=max(scenario.think_s, scenario.load_s * scenario.clients / PACKETS))
    return with_paging(replace(scenario, section_cells=rng.choice((2, 4))))
