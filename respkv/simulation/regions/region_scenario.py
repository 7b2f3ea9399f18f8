"""What a seed means with `--regions`: a short run of two or three small regions.

To be cheap, a seed sends few commands. They are of few kinds and on few keys, so that regions collide all the same.

The regions are 20 to 500 ms apart, with clients in each. All faults of other seeds happen, and whole regions are cut
off, slowed down or killed. A fifth of the seeds lose a disk or change the ring: a node or a region joins or leaves, N
changes, or a region is lost permanently. Four in ten also reap tombstones (see `short_run`).
"""

from __future__ import annotations

import random
from dataclasses import replace

from respkv.simulation.paging.paging_scenario import with_paging
from respkv.simulation.scenario import BUSY_TURN_S, SIBLINGS_PREFIXES, STOCKED, TURN_S, Scenario
from respkv.simulation.seeds import (
    HALF_AN_HOUR_MS,
    QUORUMS,
    draw_cached_ratio,
    sometimes_with_backups,
    sometimes_with_gray_faults,
    with_startup_scans,
)
from respkv.simulation.workload import COLLECTION_KINDS, REMOVABLE, STRINGS_OF_ELEMENTS

NAMES = ("eu", "us", "asia")
SIZES = (
    *((1, 1), (1, 1), (1, 2), (1, 2), (1, 2), (1, 3), (1, 3), (1, 3), (2, 2), (2, 2), (2, 3)),
    *((1, 1, 1), (1, 1, 1), (1, 1, 1), (1, 1, 2)),
)
LARGE_SIZES = ((3, 3), (3, 3), (1, 4), (2, 4), (1, 1, 3), (1, 1, 3), (1, 2, 2), (2, 2, 2), (1, 2, 3), (3, 3, 3))
LARGE_RATIO = 0.08
"""Each further node makes a seed a third more expensive."""
ROUND_TRIPS_S = (0.02, 0.04, 0.08, 0.08, 0.15, 0.3, 0.5)
PACKETS = 40
"""About this many packets are sent in the first load, unless faults hold the clients up."""
DETECTION_S = 7.0
"""Only in a load of this length are silent nodes taken for down. Shorter ones can do with less gossip."""
KINDS = (
    "strings",
    "strings",
    "locks",
    "counters",
    "appends",
    "expiries",
    "numbers",
    "transfers",
    *COLLECTION_KINDS,
    *STRINGS_OF_ELEMENTS,
)
WIDE = ("wide-cut", "wide-cut", "wide-jam", "outage")
"""Every scenario with faults has one of them."""
FAULTS = ("kill", "kill", "term", "power", "full", "stop", "cut", "isolate", "reset", "slow-link", "slow-disk", "clock")
DEADLY = frozenset(("kill", "term", "power", "outage"))


def draw_regions(seed: int) -> Scenario:
    rng = random.Random(f"region scenario {seed}")
    sizes = list(rng.choice(LARGE_SIZES if rng.random() < LARGE_RATIO else SIZES))
    rng.shuffle(sizes)
    regions = tuple(name for name, size in zip(NAMES, sizes, strict=False) for _ in range(size))
    round_trip_s = rng.choice(ROUND_TRIPS_S)
    faults = () if rng.random() < 0.1 else tuple(sorted({rng.choice(WIDE), *rng.sample(FAULTS, rng.randint(0, 4))}))
    scenario = Scenario(
        seed=seed,
        nodes=len(regions),
        regions=regions,
        cached_ratio=draw_cached_ratio(seed),
        round_trip_s=round_trip_s,
        jitter_s=round_trip_s * rng.choice((0.1, 0.5)) if round_trip_s < max(ROUND_TRIPS_S) else 0.01,
        spared=rng.choice(regions) if rng.random() < 0.4 else "",
        directives=_directives(rng, is_deadly=not DEADLY.isdisjoint(faults)),
        skew_ms=rng.choice((0.0, 0.0, 5.0, 5.0, 100.0, 100.0, 1500.0)),
        turn_s=rng.choice((TURN_S, BUSY_TURN_S)),
        look_s=rng.choice((0.05, 0.1, 0.2, 0.2)),
        sync_s=(0.0005, 0.005),
        echoes=rng.random() < 0.3,
        faults=faults,
        fault_pause_s=rng.choice((0.3, 0.5, 1.0)),
        fault_length_ratio=rng.choice((0.3, 0.6, 1.0)),
        load_s=rng.choice((1.5, 1.5, 2.0, 2.0, 3.0, DETECTION_S)),
        clients=len(sizes) * rng.choice((1, 2)),
        keys=rng.choice((1, 2, 3)),
        kinds=tuple(sorted(set(rng.sample(KINDS, rng.randint(1, 3))))),
        section_cells=rng.choice((2, 4, 256)),
        memtable_bytes=rng.choice((1 << 26, 1 << 26, 1 << 12)),
        reaps=rng.random() < 0.45,
        groups=rng.random() < 0.1,
        fields=random.Random(f"fields {seed}").random() < 0.15,
    )
    scenario = _with_linearizable(_with_change(_with_features(scenario, rng), rng), rng)
    if scenario.reaps:
        # A replica that was written between two steps of the reaper keeps what the others delete.
        scenario = scenario.configured({"anti-entropy-interval": "3"})
    if scenario.reaps and set(scenario.kinds).isdisjoint(REMOVABLE):
        scenario = replace(scenario, kinds=(*scenario.kinds[1:], rng.choice(list(REMOVABLE))))
    scenario = _with_stock(with_startup_scans(sometimes_with_backups(scenario)), random.Random(f"region stock {seed}"))
    scenario = sometimes_with_gray_faults(scenario)
    return with_paging(replace(scenario, think_s=scenario.load_s * scenario.clients / PACKETS))


def _directives(rng: random.Random, *, is_deadly: bool) -> dict[str, str]:
    """Unless processes die or tombstones are reaped, hints alone have to make copies equal in half of the seeds."""
    read, write = rng.choice((*QUORUMS, *QUORUMS[:3]))
    directives = {
        "replication-factor": str(rng.choice((1, 2, 2, 3, 3, 3))),
        "read-quorum": read,
        "write-quorum": write,
        "sloppy-quorum": rng.choice(("yes", "no")),
        "appendfsync": rng.choice(("everysec", "everysec", "always", "no")),
        "speculative-retry": str(rng.choice((0, 20, 50, 50))),
        "membership-protocol": rng.choice(("gossip", "gossip", "gossip", "broadcast")),
        "anti-entropy-interval": rng.choice(("3",) if is_deadly else ("0", "3")),
        "tombstone-grace": "1",
    }
    if rng.random() < 0.15:
        directives["write-regions"] = rng.choice(("2", "quorum", "all"))
    if rng.random() < 0.15:
        directives["maxmemory"] = rng.choice(("2000", "8000"))
    if rng.random() < 0.1 and directives["anti-entropy-interval"] != "0":
        directives["max-hints-size"] = rng.choice(("1", "1000"))
    return directives


def _with_features(scenario: Scenario, rng: random.Random) -> Scenario:
    if scenario.load_s < DETECTION_S and rng.random() < 0.7:
        scenario = scenario.configured({"gossip-interval": "500"})
    if rng.random() < 0.1:
        scenario = scenario.configured({"conflict-resolution-prefix": SIBLINGS_PREFIXES})
    if rng.random() < 0.15:
        scenario = replace(scenario, databases=(0, rng.randint(1, 15)))
    if rng.random() < 0.03:
        scenario = replace(scenario, flushes=True)
    if rng.random() < 0.03:
        skewed = scenario.configured({"max-clock-skew": str(4 * HALF_AN_HOUR_MS)})
        scenario = replace(skewed, skew_ms=HALF_AN_HOUR_MS, reaps=False)
    return scenario


def _with_stock(scenario: Scenario, rng: random.Random) -> Scenario:
    """Give some scenarios with restarts enough rows for a scan. The few keys of the clients are read at the start."""
    keeps_keys = not (scenario.flushes or scenario.moves or scenario.factors or {"wipe", "empty"} & {*scenario.faults})
    keeps_keys = keeps_keys and scenario.directives["appendfsync"] != "no"
    if rng.random() >= 0.3 or not keeps_keys or DEADLY.isdisjoint(scenario.faults) or STOCKED in scenario.databases:
        return scenario
    return replace(scenario, stocked=STOCKED, memtable_bytes=1 << 9)


def _with_linearizable(scenario: Scenario, rng: random.Random) -> Scenario:
    """Add a linearizable database to a few scenarios, in which its majority is near enough and keeps its data."""
    is_safe = not scenario.lost and {"wipe", "empty"}.isdisjoint(scenario.faults) and scenario.skew_ms <= 100
    if rng.random() >= 0.06 or not is_safe or scenario.round_trip_s > 0.1:
        return scenario
    database = min({1, 2} - set(scenario.databases))
    return replace(scenario, linearizable=database, flushes=False, reaps=False)


def _with_change(scenario: Scenario, rng: random.Random) -> Scenario:
    """Let a fifth of the scenarios change the ring or lose disks. These need anti-entropy."""
    regions = scenario.regions
    if rng.random() >= 0.2:
        return scenario
    scenario = scenario.configured({"anti-entropy-interval": "3"}, without={"gossip-interval"})
    scenario = replace(scenario, reaps=scenario.reaps and rng.random() < 0.5)
    first, last = regions[0], regions[-1]
    match rng.choice(("add", "add", "leave", "lose", "lose", "join", "shrink", "resize", "wipe", "empty")):
        case "add":
            scenario = replace(scenario, newcomers=regions.count(last), load_s=7.0)
        case "leave":
            scenario = replace(scenario, leaving=last, load_s=4.0)
        case "lose":
            scenario = replace(scenario, lost=last)
        case "join":
            scenario = replace(scenario, regions=(*regions, last), nodes=len(regions) + 1, newcomers=1, load_s=5.0)
        case "shrink":
            return replace(scenario, leavers=1, load_s=4.0, spared=last if scenario.spared else "")
        case "resize":
            return replace(scenario, factors=(1, 2, 3), load_s=4.0, spared="")
        case fault:
            return replace(scenario, faults=(fault, *scenario.faults[:2]))
    return replace(scenario, spared=first if scenario.spared else "")
