"""What a seed means with `--waking`: one node loses touch for about as long as the limits of `node.clients.gaps`."""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Final

from respkv.simulation.scenario import BUSY_TURN_S, TURN_S, Scenario

PAUSES: Final = ("pause", "pause-after-reading", "pause-before-sending")
"""The process stops, while its kernel still receives."""
OUTAGES: Final = ("machine-pause", "dropped-packets")
"""No packet reaches the machine. Those of its clients arrive afterwards."""
HARMLESS: Final = ("long-turn", "dead-peers", "idleness")
"""No client that still waits may be closed, however long these last."""
GAPS: Final = PAUSES + OUTAGES + HARMLESS
LENGTHS_S: Final = (0.4, 0.6, 0.9, 1.5, 2.5, 3.0, 6.0)
LINEARIZABLE: Final = 2


def waking_scenario(gap: str, seconds: float, *, seed: int = 1, nodes: int = 3) -> Scenario:
    """Return a scenario with a distributed, a single-leader and a linearizable database."""
    return Scenario(
        seed=seed,
        nodes=nodes,
        gap=gap,
        faults=(gap,),
        load_s=seconds,
        databases=(0, 1),
        linearizable=LINEARIZABLE,
        directives={"sloppy-quorum": "no"},
        look_s=0.02,
    )


def draw_waking(seed: int, *, nodes: int | None = None) -> Scenario:
    rng = random.Random(f"waking scenario {seed}")
    gap, drawn = rng.choice(GAPS + PAUSES), rng.choice((1, 2, *[3] * 8, 4, 5))
    seconds = rng.choice(LENGTHS_S if gap in PAUSES else LENGTHS_S[3:]) + rng.uniform(-0.1, 0.1)
    scenario = replace(
        waking_scenario(gap, seconds, seed=seed, nodes=nodes or drawn),
        turn_s=rng.choice((TURN_S, BUSY_TURN_S)),
        delay_s=(0.0001, rng.choice((0.001, 0.005))),
    )
    if gap == "idleness" or (gap not in OUTAGES and rng.random() < 0.1):
        scenario = scenario.configured({"gossip-interval": rng.choice(("1000", "3000"))})
    if rng.random() < 0.2:
        scenario = replace(scenario.configured({"maxmemory": "2000"}), memtable_bytes=500)
    if rng.random() < 0.1 and nodes is None:
        return replace(scenario, regions=("eu", "eu", "eu", "us"), nodes=4, round_trip_s=0.04)
    return scenario
