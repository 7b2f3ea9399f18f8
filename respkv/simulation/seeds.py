"""What a seed means: how its scenario is drawn.

In half of the seeds, clients select two or three databases and use the same names of keys in each. Every promise is
checked in each database, and FLUSHDB must leave the others alone. `--with` forces a rare feature, such as these:

- `"no cluster"`: The cluster is founded with `cluster-enabled no`.
- `"old format"`: The cluster is founded in format 2 or 3. If the seed has databases, a `SELECT` switches it during the
  load.
- `"own quorums"`: The cluster has a database with its own R and W.
- `cache`: The cluster has a database that evicts keys. It must end below its limit, no evicted value may return, and
  the other databases lose nothing.

With `--with collectors`, clients collect a counter with `GETDEL` while both sides of network partitions increment it.
Each increment is another power of two, so a number shows which ones it has.

With `--with "transaction pipelines"`, clients often send several transactions in one packet. With `--with "waiting
consumers"`, the consumers of groups use `BLOCK`.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection
from dataclasses import replace

from respkv import formats
from respkv.databases import DATABASES
from respkv.simulation.scenario import BUSY_TURN_S, HINT_LIMITS, SIBLINGS_PREFIXES, TURN_S, Scenario

FAULTS = ("kill", "term", "power", "wipe", "full", "stop", "cut", "reset", "slow-link", "slow-disk", "clock")
QUORUMS = (
    ("quorum", "quorum"),
    ("quorum", "quorum"),
    ("quorum", "quorum"),
    ("one", "all"),
    ("all", "one"),
    ("one", "one"),
    ("one", "quorum"),
    ("quorum", "all"),
)
RULES = ((2, 2), (1, 3), (2, 3), (3, 2), (3, 3))
"""Pairs of R and W that overlap when three nodes hold a key."""
AWAY_FAULTS = ("clock", "cut", "reset", "slow-disk", "slow-link", "stop", "term")
HALF_AN_HOUR_MS = 1_800_000
BACKUPS_RATIO = 1 / 6
GRAY_RATIO = 0.3
BEFORE_LEDGERS_RATIO = 0.2
MAJORITIES = {"replication-factor": "3", "read-quorum": "quorum", "write-quorum": "quorum"}


def draw(seed: int, *, nodes: int | None = None, forced: Collection[str] = ()) -> Scenario:
    """Derive the scenario of a seed. `forced` names rare features to add."""
    rng = random.Random(f"scenario {seed}")
    count = nodes or rng.choice((3, 3, 3, 4, 5, 5, 6, 7))
    read, write = rng.choice(QUORUMS)
    strict = rng.random() < 0.4
    directives = {
        "replication-factor": str(min(rng.choice((1, 2, 3, 3, 3, 3, 3, 5)), count)),
        "read-quorum": read,
        "write-quorum": write,
        "sloppy-quorum": "no" if strict else "yes",
        "appendfsync": rng.choice(("everysec", "everysec", "always", "no")),
        "request-timeout": str(rng.choice((300, 1000, 1000))),
        "speculative-retry": str(rng.choice((0, 20, 50, 50))),
        "membership-protocol": rng.choice(("gossip", "gossip", "gossip", "broadcast")),
    }
    if rng.random() < 0.15:
        directives["primary-read-quorum"] = "1"
    if rng.random() < 0.15:
        directives["primary-write-quorum"] = "1"
    if random.Random(f"read repair {seed}").random() < 0.15:
        directives["read-repair"] = "async"
    if rng.random() < 0.3:
        directives["maxmemory"] = str(rng.choice((2000, 8000)))
    faults = () if rng.random() < 0.2 else tuple(sorted(rng.sample(FAULTS, rng.randint(1, 5))))
    fast = rng.random() < 0.7
    scenario = Scenario(
        seed=seed,
        nodes=count,
        ring_size=rng.choice((16, 16, 32, 16)),
        directives=directives,
        skew_ms=rng.choice((0.0, 5.0, 100.0, 100.0, 1500.0)),
        turn_s=random.Random(f"turns {seed}").choice((TURN_S, BUSY_TURN_S, BUSY_TURN_S)),
        delay_s=(0.0001, 0.001) if fast else (0.001, rng.choice((0.01, 0.04))),
        sync_s=(0.0005, rng.choice((0.005, 0.05))),
        echoes=rng.random() < 0.3,
        faults=faults,
        fault_pause_s=rng.choice((0.4, 1.0, 2.0)),
        # Most loads are short. In some, nodes are silent for so long that the others take them for down.
        load_s=3.0 + 7.0 * rng.random() ** 3,
        clients=rng.randint(3, 9),
        think_s=rng.choice((0.04, 0.08, 0.15)),
        keys=rng.choice((2, 5, 10)),
        zones=rng.choice((0, 0, 0, 2, 3)),
        flushes=rng.random() < 0.15,
        rules=RULES if rng.random() < 0.15 else (),
        memtable_bytes=rng.choice((1 << 26, 1 << 15, 1 << 13)),
    )
    return sometimes_before_ledgers(_with_features(scenario, forced))


def _with_features(scenario: Scenario, forced: Collection[str]) -> Scenario:
    """Add what only some scenarios have. Each feature draws from its own random numbers."""
    seed = scenario.seed
    scenario = _with_trees(scenario, random.Random(f"trees {seed}"))
    scenario = _with_siblings(scenario, random.Random(f"siblings {seed}"))
    scenario = _with_clocks(scenario, random.Random(f"clocks {seed}"))
    scenario = scenario if scenario.quorums.n == 3 else replace(scenario, rules=())
    scenario = _with_factors(scenario, random.Random(f"factors {seed}"))
    if random.Random(f"sections {seed}").random() < 0.5:
        scenario = replace(scenario, section_cells=4)
    scenario = with_startup_scans(replace(scenario, cached_ratio=draw_cached_ratio(seed)))
    scenario = _with_databases(scenario, random.Random(f"databases {seed}"))
    for name, (ratio, change) in RARE.items():
        own = random.Random(f"{name} {seed}")
        is_excluded = "old format" in forced and name in NEED_DATABASES
        is_excluded = is_excluded or ("fields" in forced and name == "old format")
        if (own.random() < ratio and not is_excluded) or name in forced:
            scenario = change(scenario, own)
    return scenario


def draw_cached_ratio(seed: int) -> float:
    return random.Random(f"cached rows {seed}").choice((0.0, 0.3, 0.9))


def with_startup_scans(scenario: Scenario) -> Scenario:
    """Let most clusters serve before they have read their tables, and make those scans last up to seconds."""
    rng = random.Random(f"surveys {scenario.seed}")
    if rng.random() < 0.15:
        return scenario
    return replace(
        scenario,
        rows_before_serving=0,
        startup_scan_rows=rng.choice((1, 2, 4)),
        startup_scan_read_s=rng.choice((0.01, 0.05, 0.1)),
    )


def _with_databases(scenario: Scenario, rng: random.Random) -> Scenario:
    """Use two or three databases in half of the clusters."""
    if rng.random() < 0.5:
        return scenario
    others = sorted(rng.sample(range(1, DATABASES), rng.choice((1, 1, 2))))
    # With as many keys in each database, clients would collide less often.
    keys = max(2, scenario.keys // 2)
    return replace(scenario, databases=(0, *others), keys=keys, flushes=scenario.flushes or rng.random() < 0.15)


def _with_factors(scenario: Scenario, rng: random.Random) -> Scenario:
    if rng.random() >= 0.12 or scenario.rules:
        return scenario
    return replace(
        scenario, factors=tuple(sorted({min(factor, scenario.nodes) for factor in rng.sample((1, 2, 3, 4, 5), 3)}))
    )


def _with_trees(scenario: Scenario, rng: random.Random) -> Scenario:
    """Turn anti-entropy on in most clusters, where hints may then be dropped and read repair may be off."""
    own = {
        "anti-entropy-interval": rng.choice(("0", "0", "1", "1", "3")),
        "tombstone-grace": rng.choice(("1", "60", "60", "60")),
    }
    if own["anti-entropy-interval"] != "0":
        if rng.random() < 0.3:
            own["max-hints-size"] = rng.choice(("1", "1000"))
        if rng.random() < 0.2:
            own["read-repair"] = "off"
    if rng.random() < 0.08:
        # Tombstones are removed in calm periods, so these runs are long and have few faults.
        scenario = replace(scenario, load_s=20.0, fault_pause_s=6.0, clients=3, reaps=True)
        own["tombstone-grace"] = "1"
        if rng.random() < 0.5:
            # A node that is away longer than max-downtime is rebuilt, and tombstones do not wait for it.
            scenario = replace(scenario, faults=("away", *rng.sample(AWAY_FAULTS, rng.randint(0, 2))))
            own["max-downtime"] = "2"
    return scenario.configured(own)


def _with_siblings(scenario: Scenario, rng: random.Random) -> Scenario:
    """Let some keys keep concurrent values in half of the clusters."""
    if rng.random() < 0.5:
        return scenario
    limits = {"max-siblings": "4"} if rng.random() < 0.2 else {}
    return scenario.configured({"conflict-resolution-prefix": SIBLINGS_PREFIXES, **limits})


def _with_clocks(scenario: Scenario, rng: random.Random) -> Scenario:
    """Set clocks an hour apart in some clusters, and let most of these accept writes nevertheless."""
    kind = rng.random()
    if kind >= 0.2:
        return replace(scenario, drift=rng.choice((1e-4, 1e-4, 1e-2)))
    own = {} if kind < 0.05 else {"max-clock-skew": str(4 * HALF_AN_HOUR_MS)}
    return replace(scenario.configured(own), skew_ms=HALF_AN_HOUR_MS)


def _with_operator(scenario: Scenario, rng: random.Random) -> Scenario:
    """Let an operator repair and rebuild nodes. An operator must not do that while another directory is deleted."""
    return replace(scenario, operates=True, faults=tuple(fault for fault in scenario.faults if fault != "wipe"))


def _with_flapping(scenario: Scenario, rng: random.Random) -> Scenario:
    """Stop and continue nodes repeatedly, in some clusters for long enough that hints expire or a node is rebuilt."""
    own = {}
    if rng.random() < 0.5:
        own["max-hint-window"] = rng.choice(("1", "3"))
    if rng.random() < 0.3:
        own["max-downtime"] = rng.choice(("2", "4"))
    faults = ("flap", *(fault for fault in scenario.faults if fault != "wipe" or "max-downtime" not in own))
    return replace(scenario.configured(own), faults=faults)


def _with_returns(scenario: Scenario, rng: random.Random) -> Scenario:
    """Let nodes return in pairs, with so many keys that delivering their hints takes seconds."""
    own = {
        **MAJORITIES,
        "sloppy-quorum": "yes",
        "handoff-rate-min": "1024",
        "handoff-rate-max": "1024",
        # Comparing hash trees would take minutes at this rate.
        "anti-entropy-interval": "0",
    }
    return replace(
        scenario.configured(own, without={*HINT_LIMITS, "maxmemory"}),
        nodes=5,
        faults=("returns",),
        fault_pause_s=1.0,
        load_s=6.0,
        keys=60,
        clients=9,
        think_s=0.03,
        rules=(),
        factors=(),
        flushes=False,
        reaps=False,
        operates=False,
    )


def _with_outages(scenario: Scenario, rng: random.Random) -> Scenario:
    """Cut the power of single nodes repeatedly: they forget acknowledged writes, and only reads repair them."""
    own = {
        **MAJORITIES,
        "sloppy-quorum": "no",
        "appendfsync": "everysec",
        "anti-entropy-interval": "0",
        "conflict-resolution-prefix": SIBLINGS_PREFIXES,
    }
    return replace(
        scenario.configured(own, without={"max-hints-size", "read-repair"}),
        nodes=3,
        faults=("power",),
        fault_pause_s=2.5,
        load_s=10.0,
        sync_s=(0.3, 1.0),
        skew_ms=5.0,
        keys=5,
        clients=9,
        think_s=0.03,
        factors=(),
    )


def _with_moves(scenario: Scenario, rng: random.Random) -> Scenario:
    """Let nodes join and leave during the load. Enough of them stay for all replicas."""
    if "returns" in scenario.faults:
        # Its low handoff rate would make moving partitions last for minutes.
        return scenario
    nodes = scenario.quorums.n + rng.randint(1, 4)
    newcomers = rng.randint(0, nodes - scenario.quorums.n)
    leavers = rng.randint(0 if newcomers else 1, nodes - scenario.quorums.n)
    return replace(
        scenario, nodes=nodes, newcomers=newcomers, leavers=leavers, load_s=7.0, fault_pause_s=2.0, factors=()
    )


def _with_forgetting(scenario: Scenario, rng: random.Random) -> Scenario:
    """Let a forgotten node return. Tombstones are removed while it is away, so other faults are few and mild."""
    if "returns" in scenario.faults:
        return scenario
    return replace(
        scenario.configured({**MAJORITIES, "tombstone-grace": "1", "anti-entropy-interval": "3"}, without=HINT_LIMITS),
        nodes=rng.randint(3, 5),
        forgets=True,
        skew_ms=min(scenario.skew_ms, 1500.0),
        reaps=True,
        faults=tuple(rng.sample(("reset", "slow-disk", "stop", "term"), rng.randint(0, 2))),
        fault_pause_s=12.0,
        clients=3,
        think_s=0.3,
        rules=(),
        factors=(),
        flushes=False,
        operates=False,
        newcomers=0,
        leavers=0,
    )


def _with_all_siblings(scenario: Scenario, rng: random.Random) -> Scenario:
    """Let all keys keep concurrent values, including keys whose clients use plain SET."""
    return scenario.configured({"conflict-resolution": "siblings"}, without={"conflict-resolution-prefix"})


def _with_old_format(scenario: Scenario, rng: random.Random) -> Scenario:
    """Found the cluster in an old format. Clients that select another database switch it during the load."""
    return replace(
        scenario.configured({}, without={"cluster-enabled"}),
        first_format=rng.randrange(formats.BASE, formats.DATABASES.format),
        selects_from_s=rng.uniform(0.0, scenario.load_s),
    )


def _with_no_cluster(scenario: Scenario, rng: random.Random) -> Scenario:
    """Make database 0 a single-leader database as well."""
    return replace(scenario.configured({"cluster-enabled": "no"}), first_format=formats.NEWEST, selects_from_s=0.0)


def _with_own_quorums(scenario: Scenario, rng: random.Random) -> Scenario:
    """Give a database quorums that overlap, but would not if one of them were taken from the cluster."""
    scenario = _with_second_database(scenario)
    read, write = ("one", "all") if scenario.directives["read-quorum"] != "one" else ("quorum", "quorum")
    database = rng.choice(scenario.databases)
    return scenario.configured({f"db{database}-read-quorum": read, f"db{database}-write-quorum": write})


def _with_cache(scenario: Scenario, rng: random.Random) -> Scenario:
    """Let one database evict keys all the time. The others must lose none."""
    if scenario.forgets:
        return scenario
    scenario = _with_second_database(scenario)
    return replace(scenario, cache=rng.choice(scenario.databases))


def _with_linearizable(scenario: Scenario, rng: random.Random) -> Scenario:
    """Add a linearizable database. It promises nothing if a majority of its replicas are rebuilt at once."""
    if scenario.forgets or scenario.operates or "max-downtime" in scenario.directives:
        return scenario
    if 2 * scenario.sync_s[1] >= scenario.settings().request_timeout / 1000:
        return scenario  # Nor does it promise progress on such slow disks.
    database = rng.choice([number for number in range(1, DATABASES) if number not in scenario.databases])
    return replace(scenario, linearizable=database, first_format=formats.NEWEST, selects_from_s=0.0, flushes=False)


def _with_collectors(scenario: Scenario, rng: random.Random) -> Scenario:
    """Collect counters while both sides of cuts increment them. Only format 5 promises that none of it returns."""
    if not formats.REGIONS.is_in(scenario.first_format) or scenario.keeps_all_siblings or scenario.forgets:
        return scenario
    return replace(
        scenario.configured({"read-quorum": "one", "write-quorum": "one"}),
        kinds=("collected",),
        keys=1,
        faults=("cut", *[fault for fault in scenario.faults if fault != "cut"][: rng.randint(0, 1)]),
        fault_pause_s=1.0,
        fault_length_ratio=2.0,
        load_s=max(scenario.load_s, 10.0),
        think_s=max(scenario.think_s, 0.2 * scenario.clients),
        rules=(),
        flushes=False,
    )


def _with_fields(scenario: Scenario, rng: random.Random) -> Scenario:
    """Let fields of hashes and members of sets expire, unless the format is too old for that."""
    return replace(scenario, fields=formats.FIELD_EXPIRY.is_in(scenario.first_format))


def with_backups(scenario: Scenario, rng: random.Random) -> Scenario:
    """Take backups. In most of these scenarios the nodes also log notes all the time, and past moments are restored."""
    backups, restores = rng.choice(((3, 0), (1, 4), (1, 4)))
    return replace(scenario, backups=backups, restores=restores)


def sometimes_with_backups(scenario: Scenario) -> Scenario:
    rng = random.Random(f"backups {scenario.seed}")
    return with_backups(scenario, rng) if rng.random() < BACKUPS_RATIO else scenario


def with_gray_faults(scenario: Scenario) -> Scenario:
    """Make about half of the faults gray ones."""
    return replace(scenario, faults=(*scenario.faults, *["gray"] * max(len(scenario.random_faults), 1)))


def sometimes_with_gray_faults(scenario: Scenario) -> Scenario:
    is_drawn = random.Random(f"gray faults {scenario.seed}").random() < GRAY_RATIO
    return with_gray_faults(scenario) if is_drawn and scenario.faults else scenario


def sometimes_before_ledgers(scenario: Scenario) -> Scenario:
    """Create some clusters in format 8. Either their nodes read no newer one, or a linearizable command switches it."""
    rng, earlier = random.Random(f"before ledgers {scenario.seed}"), formats.LEDGERS.format - 1
    has_ledgers = all(map(formats.LEDGERS.is_in, (scenario.first_format, scenario.newest_format)))
    if not has_ledgers or rng.random() >= BEFORE_LEDGERS_RATIO:
        return scenario
    # The switch is a new ring, which even a healthy cluster may answer with errors.
    if scenario.random_faults and not scenario.spared and rng.random() < 0.5:
        return replace(scenario, first_format=earlier)
    return replace(scenario, first_format=earlier, newest_format=earlier)


def _with_second_database(scenario: Scenario) -> Scenario:
    """Return a scenario that has several databases from its start."""
    databases = scenario.databases if len(scenario.databases) > 1 else (0, 1)
    return replace(scenario, databases=databases, first_format=formats.NEWEST, selects_from_s=0.0)


NEED_DATABASES = frozenset(("no cluster", "own quorums", "cache", "linearizable"))
"""Features that take the place of an old format."""


def _with_machines(scenario: Scenario, rng: random.Random) -> Scenario:
    """Put the nodes on a few machines. Sometimes the last node publishes none, like one of an earlier release."""
    names = "abcd"[: rng.choice((2, 3, 3, 4))]
    return replace(scenario, machines=tuple(rng.choice(names) for _ in range(scenario.nodes - (rng.random() < 0.15))))


def _with_transaction_pipelines(scenario: Scenario, rng: random.Random) -> Scenario:
    directives = {"transactions-in-any-order": rng.choice(("yes", "yes", "no"))}
    return replace(scenario, chains_transactions=True).configured(directives)


def mostly_reads(scenario: Scenario) -> Scenario:
    """Let clients mostly read a few collections, with settings that let replicas answer from their own copies."""
    if scenario.kinds == ("collected",) or scenario.rules:
        return scenario  # These need their own quorums.
    directives = {"read-quorum": "quorum", "write-quorum": "quorum"}
    if not scenario.regions and not scenario.features and not scenario.moves:
        directives["replication-factor"] = "3"
    if scenario.directives.get("appendfsync") == "always" and scenario.linearizable is None:
        directives["appendfsync"] = "everysec"
    return replace(scenario.configured(directives), reads_copies=True, keys=min(scenario.keys, 2))


RARE: dict[str, tuple[float, Callable[[Scenario, random.Random], Scenario]]] = {
    "operators": (0.03, _with_operator),
    "flapping": (0.03, _with_flapping),
    "all siblings": (0.03, _with_all_siblings),
    "returns": (0.02, _with_returns),
    "outages": (0.02, _with_outages),
    "moves": (0.1, _with_moves),
    "groups": (0.2, lambda scenario, _: replace(scenario, groups=True)),
    "bursts": (0.1, lambda scenario, _: replace(scenario, bursts=True)),
    "forgetting": (0.02, _with_forgetting),
    "old format": (0.3, _with_old_format),
    "no cluster": (0.12, _with_no_cluster),
    "own quorums": (0.08, _with_own_quorums),
    "cache": (0.08, _with_cache),
    "linearizable": (0.05, _with_linearizable),
    "collectors": (0.05, _with_collectors),
    "fields": (0.2, _with_fields),
    "backups": (BACKUPS_RATIO, with_backups),
    "machines": (0.1, _with_machines),
    "transaction pipelines": (0.02, _with_transaction_pipelines),
    "waiting consumers": (0.01, lambda scenario, _: replace(scenario, groups=True, consumers_wait=True)),
    "work queues": (0.01, lambda scenario, _: replace(scenario, workers_wait=True)),
    "reads": (0.04, lambda scenario, _: mostly_reads(scenario)),
}
"""Rare features: how often each occurs, and how it changes a scenario.

Each one draws from its own random numbers, so it does not change anything else about a seed.
"""
