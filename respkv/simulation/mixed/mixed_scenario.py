"""What a seed means with `--mixed`: a short run that draws each of its features independently of the others.

These seeds keep no siblings. In a few, a node loses its disk. Only those with indexes or large collections begin in an
older format.

18 % of the mixed seeds change the members, and 12 % change N. Such a seed has at least seven seconds of load, and asks
for its changes in the first two. A move counts in the table of pairs only if it happens during the load. Faults often
delay it until later, and the seed then checks it without clients.

No seed needs `respkv recover`. So a machine dies only if the voters of the ring and the replicas of linearizable
databases keep a majority, and no directory is replaced by a copy until the dead machine holds no partitions.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Collection
from dataclasses import replace
from typing import Final

from respkv import formats
from respkv.simulation.features import Feature
from respkv.simulation.linearizable.sharded_scenario import mixed_with_shards
from respkv.simulation.paging.paging_scenario import with_paging
from respkv.simulation.regions.region_scenario import KINDS, NAMES, WIDE
from respkv.simulation.scenario import BUSY_TURN_S, STOCKED, TURN_S, Scenario
from respkv.simulation.seeds import (
    QUORUMS,
    draw_cached_ratio,
    sometimes_before_ledgers,
    with_backups,
    with_gray_faults,
    with_startup_scans,
)

RATIOS: Final = {
    **dict.fromkeys(Feature, 0.35),
    Feature.DISTRIBUTED: 0.6,
    Feature.SINGLE_LEADER: 0.6,
    Feature.LARGE_COLLECTIONS: 0.5,
    Feature.LONG_SCRIPTS: 0.45,
    Feature.ABSENCE: 0.15,
    Feature.COPIES: 0.25,
    Feature.BACKUPS: 0.25,
    Feature.MEMBERS: 0.18,
    Feature.FACTOR: 0.12,
    Feature.GRAY: 0.25,
    Feature.SHARDS: 0.25,
    Feature.CHANGE_STREAMS: 0.25,
    Feature.OVERLOAD: 0.25,
}
"""How often each feature is drawn. A long absence makes a seed twice as expensive, and so does a change of members."""
LATER_FEATURES: Final = frozenset((Feature.CHANGE_STREAMS, Feature.OVERLOAD))
FIRST_FULL_SEED: Final = 350
"""Lower seeds have these features only if they are forced. Tests name those seeds for what they play without."""
NODES: Final = (1, 2, 2, *[3] * 14, 4, 4, 5)
REGION_SIZES: Final = (*[(1, 1)] * 4, *[(1, 2)] * 6, *[(1, 1, 1)] * 9, (1, 3), (1, 3), (2, 2), (1, 1, 2), (3, 3))
"""Most clusters are small, because each further node makes a seed half as expensive again. Many have three regions,
because a write can then arrive before one that it depends on."""
FAULTS: Final = ("kill", "kill", "term", "power", "full", "stop", "slow-disk", "clock")
NETWORK_FAULTS: Final = ("cut", "isolate", "reset", "slow-link")
MIXED_KINDS: Final = (*(kind for kind in KINDS if kind != "collected"), "scores", "scores", "groups", "groups")
"""The kind `collected` is left out, because scripts would round its large numbers."""
SINGLE_LEADER, CACHE, LINEARIZABLE, EMPTIED, FLUSHED = 1, 2, 3, 4, 5
SEARCHED: Final = 6
SLICED: Final = 8
"""The numbers of the databases."""
HARMFUL: Final = frozenset((Feature.ABSENCE, Feature.COPIES, Feature.EDITS))
"""The features that count as faults."""
RING_CHANGES: Final = frozenset((Feature.MEMBERS, Feature.FACTOR))
MOVING_LOAD_S: Final = 7.0
"""The shortest load of a seed with such a change. With faults, partitions begin to move seconds after it."""
ROOMY_BYTES: Final = 40_000
"""The `maxmemory` of seeds without that feature. The stock exceeds it, but what has to stay in memory fits, so no write
is refused. Indexes need four times as much."""
PACKETS: Final = 40
"""About this many packets of the usual workload are sent, unless faults hold the clients up."""
CLOSING_PERIOD: Final = 20
"""One of this many seeds has `close-on-timeout`."""


def draw_features(seed: int, *, forced: Collection[Feature] = ()) -> frozenset[Feature]:
    drawn = {each for each in Feature if each in forced or random.Random(f"{each} {seed}").random() < RATIOS[each]}
    if seed < FIRST_FULL_SEED:
        drawn -= LATER_FEATURES.difference(forced)
    # Database 0 is always either distributed or single-leader.
    return frozenset(drawn if Feature.DISTRIBUTED in drawn else drawn | {Feature.SINGLE_LEADER})


def draw_mixed(seed: int, *, forced: Collection[Feature] = (), without: Collection[Feature] = ()) -> Scenario:
    scenario = draw_without_stock(seed, forced=forced, without=without)
    scenario = _with_slices(scenario, random.Random(f"mixed slices {seed}"))
    scenario = mixed_with_shards(with_paging(_beyond_memory(scenario, random.Random(f"mixed memory {seed}"))))
    return sometimes_before_ledgers(scenario)


def draw_without_stock(seed: int, *, forced: Collection[Feature] = (), without: Collection[Feature] = ()) -> Scenario:
    """Draw the features of a mixed seed, but no shards and nothing of `_beyond_memory`. It is cheaper to play."""
    rng, features = random.Random(f"mixed scenario {seed}"), draw_features(seed, forced=forced).difference(without)
    if Feature.CHANGE_STREAMS in features:
        # The streams are in a linearizable database, so faults have to spare what such a database needs.
        features |= {Feature.LINEARIZABLE}
    is_long = Feature.ABSENCE in features
    scenario = Scenario(
        seed=seed,
        features=features,
        nodes=max(rng.choice(NODES), 3 * is_long),
        directives=_directives(rng, features) | ({} if (seed + 1) % CLOSING_PERIOD else {"close-on-timeout": "port"}),
        emptied=EMPTIED,
        flushed=FLUSHED if Feature.DOCUMENTS in features else None,
        skew_ms=rng.choice((0.0, 0.0, 5.0, 5.0, 100.0)),
        turn_s=rng.choice((TURN_S, BUSY_TURN_S, BUSY_TURN_S)),
        look_s=0.25 if is_long else rng.choice((0.1, 0.2, 0.2)),
        sync_s=(0.0005, rng.choice((0.005, 0.005, 0.05))),
        cached_ratio=draw_cached_ratio(seed),
        echoes=rng.random() < 0.3,
        fault_pause_s=rng.choice((3.0, 6.0) if is_long else (0.5, 1.0, 1.5)),
        fault_length_ratio=rng.choice((0.2, 0.3, 0.6)),
        load_s=rng.uniform(15.0, 30.0) if is_long else rng.choice((2.0, 2.0, 2.5, 3.0, 3.0, 7.0)),
        clients=4,
        keys=rng.choice((1, 2, 3)),
        kinds=tuple(sorted(set(rng.sample(MIXED_KINDS, rng.randint(1, 3))))),
        section_cells=rng.choice((2, 4)) if Feature.LARGE_COLLECTIONS in features else 256,
        memtable_bytes=rng.choice((1 << 26, 1 << 14, 1 << 12)),
        fields=Feature.FIELD_EXPIRY in features,
        narrow_lanes=Feature.OVERLOAD in features,
    )
    scenario = _with_databases(scenario, rng)
    if Feature.EDITS in features and random.Random(f"edit quorum {seed}").random() < 0.5:
        scenario = scenario.configured({"edit-quorum": "majority"})
    if Feature.REGIONS in features:
        scenario = _with_regions(scenario, rng)
    if Feature.BACKUPS in features:
        scenario = with_backups(scenario, random.Random(f"mixed backups {seed}"))
    scenario = _with_faults(scenario, rng)
    if Feature.INDEXES in features:
        scenario = _with_indexes(scenario, random.Random(f"mixed indexes {seed}"))
    if Feature.GRAY in features:
        scenario = with_gray_faults(scenario)
    if not features.isdisjoint(RING_CHANGES):
        # The longer load has as many packets and faults as the short one, so it costs little more.
        load_s = max(scenario.load_s, MOVING_LOAD_S)
        pause_s = scenario.fault_pause_s * load_s / scenario.load_s
        scenario = replace(scenario, spared="", load_s=load_s, fault_pause_s=pause_s)
    if Feature.FACTOR in features:
        scenario = _with_factors(scenario)
    if Feature.MEMBERS in features:
        scenario = _with_member_change(scenario, random.Random(f"mixed members {seed}"))
    return replace(scenario, think_s=scenario.load_s * scenario.clients / PACKETS)


def _directives(rng: random.Random, features: Collection[Feature]) -> dict[str, str]:
    read, write = rng.choice(QUORUMS) if rng.random() < 0.4 else QUORUMS[0]
    directives = {
        "replication-factor": str(rng.choice((2, 3, 3, 3, 3))),
        "read-quorum": read,
        "write-quorum": write,
        "sloppy-quorum": rng.choice(("yes", "no")),
        "appendfsync": rng.choice(("everysec", "always")),
        "anti-entropy-interval": "3",
        "tombstone-grace": rng.choice(("1", "1", "60")),
        "gossip-interval": rng.choice(("200", "500", "500", "500")),
    }
    if Feature.MAXMEMORY in features:
        directives["maxmemory"] = rng.choice(("2000", "4000", "8000"))
    if Feature.NOTIFICATIONS in features:
        # With these settings, the SETs that run on the leader are none, all, or those with an expiry.
        directives["notify-keyspace-events"] = rng.choice(("Elshztxe", "KEA", "Egx"))
    if Feature.ABSENCE in features:
        directives |= {"tombstone-grace": "1", "anti-entropy-interval": "8", "gossip-interval": "500"}
        directives |= rng.choice(({}, {"max-downtime": "10"}, *[{"min-downtime": "3", "max-dead-keys-size": "1"}] * 3))
    return directives


def _with_databases(scenario: Scenario, rng: random.Random) -> Scenario:
    features, databases = scenario.features, [0]
    if Feature.DISTRIBUTED not in features:
        scenario = scenario.configured({"cluster-enabled": "no"})
    elif Feature.SINGLE_LEADER in features:
        databases.append(SINGLE_LEADER)
    if Feature.EVICTION in features:
        databases.append(CACHE)
        scenario = replace(scenario, cache=rng.choice((0, CACHE, CACHE)))
    if Feature.LINEARIZABLE in features:
        scenario = replace(scenario, linearizable=LINEARIZABLE)
        if rng.random() < 0.7:
            scenario = scenario.configured({f"db{EMPTIED}-consistency": "linearizable"})
    return replace(scenario, databases=tuple(databases))


def _with_regions(scenario: Scenario, rng: random.Random) -> Scenario:
    sizes = list(rng.choice(REGION_SIZES))
    rng.shuffle(sizes)
    regions = tuple(name for name, size in zip(NAMES, sizes, strict=False) for _ in range(size))
    # A linearizable database needs a `request-timeout` of six round trips.
    round_trip_s = rng.choice((0.02, 0.04, 0.08))
    return replace(
        scenario,
        nodes=len(regions),
        regions=regions,
        round_trip_s=round_trip_s,
        jitter_s=round_trip_s * rng.choice((0.1, 0.5)),
        spared=rng.choice(regions) if rng.random() < 0.25 else "",
        clients=2 * len(sizes),
    )


def _with_faults(scenario: Scenario, rng: random.Random) -> Scenario:
    possible = FAULTS + NETWORK_FAULTS * (scenario.nodes > 1)
    faults = set(rng.sample(possible, rng.randint(1, 3))) | ({rng.choice(WIDE)} if scenario.regions else set())
    planned = {str(each) for each in HARMFUL & scenario.features}
    return replace(scenario, faults=tuple(sorted(planned | (faults if rng.random() < 0.85 else set()))))


def _with_indexes(scenario: Scenario, rng: random.Random) -> Scenario:
    """Add search indexes. Queries promise the most without faults, so many scenarios get only orderly changes."""
    features, scenario = scenario.features, replace(scenario, searched=SEARCHED)
    if rng.random() < 0.2:
        scenario = replace(scenario, first_format=formats.SEARCH.format - 1)
    if Feature.MAXMEMORY in features and rng.random() < 0.6:
        # One index takes about this much memory. Under the usual limits, its documents could only be deleted.
        scenario = scenario.configured({"maxmemory": rng.choice(("22000", "26000", "30000"))})
    if features.isdisjoint(HARMFUL) and rng.random() < 0.7:
        # With slower links, replicas lag behind the leader for longer than a query takes to reach them.
        scenario = replace(scenario, faults=(), delay_s=rng.choice((scenario.delay_s, (0.0001, 0.01))))
        if scenario.nodes > 1 and rng.random() < 0.4:
            return replace(scenario, faults=(str(Feature.INDEXES),), load_s=max(scenario.load_s, 3.0))
    return scenario


def _with_factors(scenario: Scenario) -> Scenario:
    """Let N change. It counts within each region, so one region needs enough nodes for two values of it."""
    regions = scenario.regions
    if not regions:
        nodes = max(scenario.nodes, 3)
        return replace(scenario, nodes=nodes, factors=(2, 3, 4)[: nodes - 1])
    if len(set(regions)) == len(regions):
        regions = regions[:1] + regions
    largest = max(Counter(regions).values())
    return replace(scenario, nodes=len(regions), regions=regions, factors=(largest - 1, largest))


def _with_member_change(scenario: Scenario, rng: random.Random) -> Scenario:
    """Add a node that joins, leaves, or replaces a dead one."""
    regions, nodes = scenario.regions, scenario.nodes
    match rng.choice(("join", "leave", *["replace"] * 2 * _survives_loss(scenario))):
        case "join":
            return replace(scenario, nodes=nodes + 1, regions=regions + regions[-1:], newcomers=1)
        case "leave":
            return replace(scenario, nodes=nodes + 1, regions=regions[:1] + regions, leavers=1)
        case _:
            dead = rng.randrange(nodes)
            scenario = replace(scenario, faults=(*scenario.faults, str(Feature.MEMBERS)), replaced=dead)
            return replace(scenario, nodes=nodes + 1, regions=regions + regions[dead : dead + 1], newcomers=1)


def _survives_loss(scenario: Scenario) -> bool:
    """Return whether `respkv replace` is enough after any node has died.

    The voters of the ring and the replicas of a linearizable database have to keep a majority, so each must be at least
    three. Otherwise the operator needs `respkv recover`, which gives up acknowledged writes.
    """
    factor = min((scenario.settings().replication_factor, *scenario.factors))
    copies = sum(min(factor, size) for size in Counter(scenario.regions or [""] * scenario.nodes).values())
    needs_majority = not scenario.features.isdisjoint((Feature.LINEARIZABLE, Feature.KIND_CHANGE, Feature.SHARDS))
    return copies >= 3 if needs_majority or scenario.regions else scenario.nodes >= 3


def _with_slices(scenario: Scenario, rng: random.Random) -> Scenario:
    """Remove ranges in slices. The low limit that this needs refuses other commands too, as a lack of memory does."""
    if {Feature.LARGE_COLLECTIONS, Feature.MAXMEMORY} <= scenario.features:
        return replace(scenario, sliced=SLICED, slice_members=rng.randint(1, 3))
    return scenario


def _beyond_memory(scenario: Scenario, rng: random.Random) -> Scenario:
    """Give the nodes more data than memory. Let nodes crash while they scan or move it."""
    features = scenario.features
    scenario = replace(
        with_startup_scans(scenario), stocked=STOCKED, memtable_bytes=min(scenario.memtable_bytes, 1 << 14)
    )
    if Feature.MAXMEMORY not in features:
        scenario = scenario.configured({"maxmemory": str(ROOMY_BYTES * (4 if Feature.INDEXES in features else 1))})
    # The stock must outlast the run, so a disk is lost only if nothing else takes or moves copies.
    if features.isdisjoint((Feature.ABSENCE, Feature.COPIES, Feature.INDEXES, *RING_CHANGES)):
        may_wipe = scenario.random_faults and not scenario.regions and scenario.quorums.n >= 3
        if rng.random() < 0.35 and may_wipe:
            scenario = replace(scenario, faults=(*scenario.faults, "wipe"))
    has_copies = scenario.moves or bool(scenario.factors) or "wipe" in scenario.faults
    if scenario.random_faults and rng.random() < (0.9 if has_copies else 0.6):
        return replace(scenario, faults=tuple(sorted({*scenario.faults, "kill"})), aims_crashes=True)
    return scenario
