"""What a seed means with `--linearizable`: a short run in which a linearizable database often changes its leader.

These seeds have one linearizable database, N from 1 to 5, and a few seconds of load with all types, locks,
compare-and-set, transactions, `WATCH`, scripts, blocking pops and expiry. Most faults hit the leader. A fifth of the
seeds change the ring. Disks are wiped or damaged only while a majority keeps its data. `--with linearizable` adds such
a database to ordinary seeds; one in twenty has it anyway.
"""

from __future__ import annotations

import random
from dataclasses import replace

from respkv.simulation.linearizable.sharded_scenario import linearizable_with_shards
from respkv.simulation.paging.paging_scenario import with_paging
from respkv.simulation.scenario import BUSY_TURN_S, TURN_S, Scenario
from respkv.simulation.seeds import (
    FAULTS,
    HALF_AN_HOUR_MS,
    draw,
    draw_cached_ratio,
    sometimes_before_ledgers,
    sometimes_with_backups,
    sometimes_with_gray_faults,
    with_startup_scans,
)

ORDINARY_RATIO = 0.01
"""The share of seeds that are ordinary ones, with all their workloads beside the linearizable database."""
SHARDS_RATIO = 1 / 3
DEPOSING = ("kill", "power", "isolate", "isolate", "cut")
"""Faults that change the leader. Every scenario with faults has one of them."""
NETWORK = frozenset(("isolate", "cut", "reset", "slow-link"))
EXTREMES = ("one", "quorum", "all")


def draw_linearizable(seed: int, *, nodes: int | None = None, has_shards: bool = False) -> Scenario:
    """`has_shards` gives the seed shards even if it has not drawn them. An ordinary seed never has any."""
    scenario = with_paging(sometimes_with_gray_faults(_draw(seed, nodes=nodes)))
    is_sharded = has_shards or random.Random(f"shards {seed}").random() < SHARDS_RATIO
    if is_sharded and not scenario.clients:
        scenario = linearizable_with_shards(scenario, adds_node=nodes is None)
    return sometimes_before_ledgers(scenario)


def _draw(seed: int, *, nodes: int | None) -> Scenario:
    rng = random.Random(f"linearizable scenario {seed}")
    if rng.random() < ORDINARY_RATIO:
        return draw(seed, nodes=nodes, forced=["linearizable"])
    factor = rng.choice((1, 2, 3, 3, 3, 3, 3, 3, 3, 3, 4, 5))
    count = nodes or max(factor, rng.choice((1, 2, 3, 3, 3, 3, 3, 4)))
    database = rng.choice((0, 1, 2, 15))
    faults = sorted({rng.choice(DEPOSING), *rng.sample((*FAULTS, "isolate", "damage"), rng.randint(0, 4))})
    pause_s = rng.choice((0.25, 0.4, 0.6))
    scenario = Scenario(
        seed=seed,
        nodes=count,
        directives=_directives(rng, factor=min(factor, count), database=database),
        linearizable=database,
        cached_ratio=draw_cached_ratio(seed),
        skew_ms=rng.choice((0.0, 0.0, 5.0, 5.0, 100.0, 1500.0)),
        turn_s=rng.choice((TURN_S, BUSY_TURN_S, BUSY_TURN_S)),
        delay_s=(0.001, rng.choice((0.002, 0.01, 0.03))),
        sync_s=(0.0005, rng.choice((0.005, 0.05))),
        echoes=rng.random() < 0.3,
        faults=tuple(fault for fault in faults if count > 1 or fault not in NETWORK) or ("power",),
        fault_pause_s=pause_s,
        fault_length_ratio=pause_s * rng.choice((0.3, 0.3, 0.6, 1.5)),
        think_s=0.06,
        load_s=rng.uniform(2.0, 4.5),
        clients=0,
        section_cells=rng.choice((2, 4, 256)),
        memtable_bytes=rng.choice((1 << 26, 1 << 15, 1 << 13)),
    )
    scenario, kind = with_startup_scans(sometimes_with_backups(scenario)), rng.random()
    if "maxmemory" in scenario.directives and scenario.startup_scan_rows:
        # A start reads the whole database if it seems to fit into memory, and then no startup scan follows.
        scenario = replace(scenario.configured({"maxmemory": "500"}), memtable_bytes=1 << 9)
    if kind < 0.2:
        return _with_ring_changes(scenario, rng)
    if kind < 0.23:
        reaping = scenario.configured({"tombstone-grace": "1", "anti-entropy-interval": "3"})
        return replace(reaping, reaps=True, load_s=12.0, fault_pause_s=5.0, fault_length_ratio=0.5, think_s=0.5)
    if kind < 0.28 and scenario.quorums.n >= 3:
        return replace(scenario, cuts_link=True, load_s=1.0)
    if 0.32 <= kind < 0.42 and scenario.quorums.n >= 3:
        return replace(scenario, faults=("empty", "isolate", rng.choice(("power", "cut", "stop"))))
    if 0.42 <= kind < 0.44 and scenario.quorums.n >= 3:
        # A node without its directory is replaced after ten seconds, and a damaged one is rebuilt after three.
        faults = ["isolate", "power", rng.choice(("wipe", "damage"))]
        return replace(scenario, faults=tuple(faults), load_s=16.0, fault_pause_s=1.5, think_s=0.4)
    if 0.28 <= kind < 0.32:
        return replace(scenario.configured({"max-clock-skew": str(4 * HALF_AN_HOUR_MS)}), skew_ms=HALF_AN_HOUR_MS)
    return scenario


def _directives(rng: random.Random, *, factor: int, database: int) -> dict[str, str]:
    """Most of these settings must make no difference."""
    directives = {
        "replication-factor": str(factor),
        "read-quorum": rng.choice(EXTREMES),
        "write-quorum": rng.choice(EXTREMES),
        "sloppy-quorum": rng.choice(("yes", "no")),
        "appendfsync": rng.choice(("no", "no", "everysec", "always")),
        "request-timeout": rng.choice(("300", "300", "1000")),
        "anti-entropy-interval": rng.choice(("0", "1", "1", "60")),
        "read-repair": rng.choice(("blocking", "blocking", "async", "off")),
        "membership-protocol": rng.choice(("gossip", "gossip", "broadcast")),
    }
    if rng.random() < 0.25:
        directives["maxmemory"] = rng.choice(("500", "2000", "8000"))
    if rng.random() < 0.15:
        directives["conflict-resolution"] = "siblings"
    if not database:
        directives["cluster-enabled"] = "no"
    return directives


def _with_ring_changes(scenario: Scenario, rng: random.Random) -> Scenario:
    """Let nodes join and leave, or change N. A third of these scenarios have no faults, and so no errors."""
    scenario = replace(scenario, load_s=4.0, think_s=0.15, fault_pause_s=2 * scenario.fault_pause_s)
    if rng.random() < 0.3:
        scenario = replace(scenario.configured({"request-timeout": "1000"}), faults=(), skew_ms=5.0)
    factor = scenario.quorums.n
    if rng.random() < 0.3:
        nodes = max(scenario.nodes, 3)
        return replace(scenario, nodes=nodes, factors=tuple(sorted(rng.sample(range(1, nodes + 1), 2))))
    spare = rng.choice((1, 1, 2))
    newcomers = rng.randint(0, spare)
    leavers = rng.randint(0 if newcomers else 1, spare)
    return replace(scenario, nodes=factor + spare, newcomers=newcomers, leavers=leavers)
