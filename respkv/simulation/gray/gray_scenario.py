"""What a seed means with `--gray`: one fault of one node at default timeouts, and what is promised while it lasts.

These seeds have three to seven nodes with default timeouts, an available and a linearizable database, and one fault of
a node that leads keys. Some have shards, regions, or a node of an earlier release. Clients use that node and two
others.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass, replace
from typing import Any, Final

from respkv import formats
from respkv.simulation.scenario import BUSY_TURN_S, TURN_S, Scenario

FAILOVER_S: Final = 1.2
SLOW_FAILOVER_S: Final = 5.0
HUNG_DISK_S: Final = 4.0
EARLIER_FORMAT: Final = formats.FAILOVERS.format - 1


@dataclass(frozen=True, kw_only=True)
class Promise:
    """How long a kind of fault lasts in a seed, and what must hold meanwhile."""

    seconds: float = 2.0
    pause_s: float = FAILOVER_S
    """The longest time for which the healthy nodes may fail to serve a key."""
    suspects: int | None = 1
    """Who may become unfit: 0 for nobody, 1 for the victim, 2 for its peer as well, and None for any of its peers."""
    is_named: bool = True
    """Whether all healthy nodes must name a problem of the victim before the fault ends."""
    moves_keys: bool = True
    """Whether the victim must stop leading by then."""


_HARMLESS: Final = Promise(suspects=0, is_named=False, moves_keys=False)
_OF_A_LINK: Final = Promise(seconds=4.0, suspects=2)
_OF_A_SERIES: Final = replace(_HARMLESS, seconds=3.5, pause_s=2.0 + FAILOVER_S)
"""A node waits two seconds for a reply before it asks for the ledger."""
_OF_A_CLOCK: Final = Promise(seconds=13.0, moves_keys=False)
"""It lasts until a node would accept a jump that its peers confirm."""
PROMISES: Final = {
    "none": _HARMLESS,
    "crash": Promise(),
    "silent-death": Promise(),
    "hang": Promise(),
    "mute-turn": Promise(),
    "flapping": Promise(seconds=7.0),
    "relapses": Promise(seconds=9.0),
    "pauses": Promise(seconds=4.0, is_named=False, moves_keys=False),
    "crawling": Promise(seconds=SLOW_FAILOVER_S, pause_s=SLOW_FAILOVER_S),
    "stuttering": Promise(is_named=False, moves_keys=False),
    "long-turn": replace(_HARMLESS, seconds=3.0, pause_s=3.0 + FAILOVER_S),
    "stalled-sync": replace(_HARMLESS, seconds=4.0, is_named=True),
    "hung-disk": Promise(seconds=6.0, pause_s=HUNG_DISK_S),
    "slow-reads": replace(_HARMLESS, seconds=6.0, pause_s=math.inf),
    "dead-link-in": _OF_A_LINK,
    "dead-link-out": _OF_A_LINK,
    "blocked-link-in": _OF_A_LINK,
    "blocked-link-out": _OF_A_LINK,
    "refused-link": _OF_A_LINK,
    "split-pair": _OF_A_LINK,
    "dropping-port": Promise(seconds=4.0),
    "refusing-port": Promise(),
    "no-dialling": Promise(),
    "isolation": Promise(),
    # Each link of the victim may stall alone, which makes both its ends unfit.
    "packet-loss": Promise(seconds=SLOW_FAILOVER_S, suspects=None),
    "late-commands": _OF_A_SERIES,
    "lost-replies": _OF_A_SERIES,
    "clock-ahead": _OF_A_CLOCK,
    "clock-behind": _OF_A_CLOCK,
    # Nodes move their times in different rounds. After a jump of days, the last one closes its links.
    "all-clocks": replace(_HARMLESS, seconds=_OF_A_CLOCK.seconds, suspects=None),
    "split-regions": replace(_HARMLESS, seconds=4.0, pause_s=math.inf),
    # It stays fit, and gives up only the linearizable database.
    "lost-regions": replace(_HARMLESS, seconds=6.0, pause_s=3.0),
}
"""By the name of the fault in `GrayFault`."""
OF_READS: Final = ("hung-disk", "slow-reads")
"""The faults that need more data than memory."""
MEMORY_BYTES: Final = 100_000
NODES: Final = (*[3] * 12, 4, 4, 4, 5, 5, 6, 7)
REGIONS: Final = ("eu eu eu us", "eu eu eu us us", "eu eu eu us asia")
SPLIT_REGIONS: Final = ("eu eu eu us us", "eu eu eu us us", "eu eu eu us us us")
"""The victim is in the first region. A node that is alone in its region cannot be told from the link to it."""
OF_REGIONS: Final = {"split-regions": SPLIT_REGIONS, "lost-regions": ("eu eu eu us us us",)}
"""The regions for the faults that need several."""


def gray_scenario(fault: str, *, is_strict: bool = True, **fields: Any) -> Scenario:
    """Return a scenario with an available and a linearizable database. `fields` replace those of the scenario."""
    directives = {"sloppy-quorum": "no" if is_strict else "yes"}
    if fault in {"silent-death", "stalled-sync"}:
        directives["appendfsync"] = "always"
    scenario = Scenario(seed=1, gray=fault, faults=(fault,), directives=directives, linearizable=1, look_s=0.02)
    if fault in OF_READS:
        scenario = replace(scenario.configured({"maxmemory": str(MEMORY_BYTES)}), memtable_bytes=MEMORY_BYTES // 4)
    return replace(scenario, **fields)


def draw_gray(seed: int, *, nodes: int | None = None, fault: str = "") -> Scenario:
    rng = random.Random(f"gray scenario {seed}")
    drawn = rng.choice(list(PROMISES))
    scenario = gray_scenario(
        fault or drawn,
        is_strict=rng.random() < 0.7,
        seed=seed,
        nodes=rng.choice(NODES),
        skew_ms=rng.choice((0.0, 5.0, 100.0)),
        turn_s=rng.choice((TURN_S, TURN_S, BUSY_TURN_S)),
        delay_s=(0.0001, rng.choice((0.001, 0.001, 0.005))),
        echoes=rng.random() < 0.2,
    )
    if rng.random() < 0.15:
        scenario = scenario.configured({"membership-protocol": "broadcast"})
    if scenario.gray == "none":
        # A busy machine slows all nodes down.
        scenario = replace(scenario, turn_s=rng.choice((TURN_S, BUSY_TURN_S, (0.002, 0.02))))
    if scenario.gray in OF_REGIONS or (rng.random() < 0.1 and nodes is None):
        regions = tuple(rng.choice(OF_REGIONS.get(scenario.gray, REGIONS)).split())
        scenario = replace(scenario, regions=regions, nodes=len(regions), round_trip_s=rng.choice((0.02, 0.04, 0.08)))
    elif nodes is not None:
        scenario = replace(scenario, nodes=nodes)
    kind = rng.random()
    if kind < 0.25:
        return replace(scenario, shards=rng.choice((2, 4, 16)), linearizable=0, databases=(1,))
    if kind < 0.32 and not scenario.regions:
        return replace(scenario, first_format=EARLIER_FORMAT, has_earlier_release=True)
    return scenario
