"""What a seed means: the cluster's size and settings, its clocks and network, the load and the faults."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field, replace
from functools import cached_property

from respkv import formats
from respkv.config.directives import BY_NAME
from respkv.config.quorums import Quorums, configured_quorums
from respkv.config.settings import Settings
from respkv.databases import DATABASES, prefix_for

TURN_S = (20e-6, 200e-6)
BUSY_TURN_S = (0.0005, 0.004)
JUMP_MS = 50.0
"""The fault `clock` sets a clock up to this much fast or slow, or up to `skew_ms` if that is more."""
CACHE_BYTES = 4000
"""Room for about a dozen keys."""
CACHE_POLICIES = ("allkeys-lru", "allkeys-lfu", "allkeys-random")
HINT_LIMITS = frozenset(("max-hints-size", "max-hint-window", "max-downtime"))


@dataclass(frozen=True, kw_only=True)
class Scenario:
    """Everything that is decided before the first event."""

    seed: int
    nodes: int = 3
    regions: tuple[str, ...] = ()
    """The region of each node, if there are regions."""
    round_trip_s: float = 0.08
    jitter_s: float = 0.01
    """A round trip between two regions takes `round_trip_s`, and up to `jitter_s` more."""
    spared: str = ""
    """A region in which nothing fails or moves. Faults still hit its links to other regions."""
    leaving: str = ""
    """A region that an operator tells to leave during the load."""
    lost: str = ""
    """A region that is lost for ever during the load. An operator then recovers without it."""
    ring_size: int = 16
    first_format: int = formats.NEWEST
    """The cluster is founded as by a release that reads no newer format."""
    databases: tuple[int, ...] = (0,)
    """Those that clients select. They use the same names of keys in each."""
    selects_from_s: float = 0.0
    """Until this time clients stay in database 0. The first SELECT of another one switches an old format."""
    cache: int | None = None
    """The database that evicts keys above its limit, if any."""
    linearizable: int | None = None
    """The linearizable database, if any. It has clients of its own."""
    cuts_link: bool = False
    """Whether one link between replicas of that database is cut at the end, to check that it goes on."""
    directives: dict[str, str] = field(default_factory=dict)
    skew_ms: float = 0.0
    """Wall clocks start up to this much fast or slow."""
    drift: float = 1e-4
    """Wall clocks gain or lose up to this many seconds per second."""
    turn_s: tuple[float, float] = TURN_S
    """How long a turn of a node takes. What arrives meanwhile waits for the next one."""
    look_s: float = 0.05
    """A process reads gossip and notices its timers this often, unless something else arrives. So one turn has all of
    them."""
    delay_s: tuple[float, float] = (0.0001, 0.001)
    sync_s: tuple[float, float] = (0.0005, 0.01)
    read_s: tuple[float, float] = (0.0001, 0.005)
    """The shortest and longest time that a message, a sync and a read from the disk take."""
    echoes: bool = False
    faults: tuple[str, ...] = ()
    """The kinds of fault that may happen (see `faults`). An empty tuple means a healthy cluster."""
    fault_pause_s: float = 2.0
    """Mean time between two faults."""
    fault_length_ratio: float = 1.0
    """Faults last this part of their usual time."""
    load_s: float = 10.0
    clients: int = 6
    """The clients of `databases`."""
    think_s: float = 0.08
    """Mean pause of a client between two packets."""
    keys: int = 8
    """Number of keys in each family."""
    kinds: tuple[str, ...] = ()
    """The kinds of commands that clients send (see `workload`). An empty tuple means the usual mix."""
    section_cells: int = 256
    """Collections with more elements are stored and repaired as large ones."""
    zones: int = 0
    memtable_bytes: int = 1 << 26
    flushes: bool = False
    rules: tuple[tuple[int, int], ...] = ()
    """Pairs of R and W that clients choose from with CONFIG SET during the load."""
    reaps: bool = False
    """Whether the load lasts long enough for tombstones to be removed during it."""
    factors: tuple[int, ...] = ()
    """The values of N that clients choose from with CONFIG SET during the load. R and W are then given as words."""
    groups: bool = False
    bursts: bool = False
    """Whether pipelines often repeat a command on one key."""
    operates: bool = False
    """Whether clients send RESPKV REPAIR and RESPKV REBUILD, and everything is repaired once more at the end."""
    newcomers: int = 0
    """How many of the nodes are started during the load, and join the others."""
    leavers: int = 0
    """How many of the first nodes clients may tell to leave. They also rebalance the ring, and take changes back."""
    forgets: bool = False
    """Whether an operator forgets a node that is away, which returns with its old directory (see `forgetting`)."""

    def region_of(self, index: int) -> str:
        return self.regions[index] if self.regions else ""

    def settings(self, *, region: str = "") -> Settings:
        settings = Settings()
        if region:
            settings.assign(BY_NAME["region"], [region])
        for name, text in (self.directives | self._cache_directives()).items():
            settings.assign(BY_NAME[name], text.split())
        if self.linearizable is not None:
            settings.assign(BY_NAME[f"db{self.linearizable}-consistency"], ["linearizable"])
        # The directive does not allow a value this small, but a few seconds of load must fill several memtables.
        settings.memtable_size = self.memtable_bytes
        settings.ring_size = self.ring_size
        return settings

    def _cache_directives(self) -> dict[str, str]:
        if self.cache is None:
            return {}
        policy = CACHE_POLICIES[self.seed % len(CACHE_POLICIES)]
        return {f"db{self.cache}-maxmemory": str(CACHE_BYTES), f"db{self.cache}-maxmemory-policy": policy}

    def configured(self, directives: dict[str, str], *, without: Collection[str] = ()) -> Scenario:
        """Return this scenario with more directives, and `without` some that it has."""
        kept = {name: text for name, text in self.directives.items() if name not in without}
        return replace(self, directives=kept | directives)

    def within(self, region: str) -> Scenario:
        """Return a scenario without regions that promises what this one promises to the clients of one region."""
        return self._by_region.get(region, self)

    @cached_property
    def _by_region(self) -> dict[str, Scenario]:
        found = {}
        for region, count in Counter(self.regions).items():
            alone = replace(self, regions=(), nodes=count)
            if region == self.spared:
                alone = replace(alone, faults=(), newcomers=0, leavers=0, leaving="", lost="")
            # A region has no more copies than nodes, and a new one begins with one.
            found[region] = replace(alone, factors=tuple(range(1, count + 1))) if alone.moves else alone
        return found

    @cached_property
    def quorums(self) -> Quorums:
        return configured_quorums(self.settings(), members=self.nodes)

    @cached_property
    def all_quorums(self) -> list[Quorums]:
        """The quorums for every N and every pair of R and W that the load may configure, in every database."""
        if self.regions:
            return [quorum for alone in self._by_region.values() for quorum in alone.all_quorums]
        base = self.settings()
        found = [self.quorums, *(self.quorums._replace(r=read, w=write) for read, write in self.rules)]
        for factor in (base.replication_factor, *self.factors):
            base.replication_factor = factor
            found += [configured_quorums(base, members=self.nodes, database=number) for number in self.databases]
        return found

    def prefix(self, database: int) -> bytes:
        """Return what precedes the stored names of the keys of a database."""
        return prefix_for(database, is_spread=self.directives.get("cluster-enabled") != "no")

    @property
    def is_strict(self) -> bool:
        """Whether only primaries count towards a quorum."""
        return self.directives.get("sloppy-quorum") == "no"

    @property
    def keeps_siblings(self) -> bool:
        """Whether some families of keys keep concurrent values."""
        return SIBLINGS_PREFIXES in self.directives.values() or self.keeps_all_siblings

    @property
    def keeps_all_siblings(self) -> bool:
        return self.directives.get("conflict-resolution") == "siblings"

    @property
    def compares_trees(self) -> bool:
        """Whether anti-entropy is on, so that replicas become equal without hints and reads."""
        return self.directives.get("anti-entropy-interval") != "0"

    @property
    def is_healthy(self) -> bool:
        """Whether nothing fails except clocks and delays. RESPKV REBUILD restarts a node, so it counts as a fault.

        Regions are like the sides of a cut to each other.
        """
        return not self.faults and not self.operates and not self.moves and not self.regions

    @property
    def expects_no_errors(self) -> bool:
        """Whether every command on the linearizable database has to succeed, even while the ring changes."""
        is_patient = self.directives.get("request-timeout", "1000") == "1000" and "maxmemory" not in self.directives
        return not self.faults and not self.operates and is_patient and self.skew_ms <= 100 and self.sync_s[1] < 0.1

    @property
    def moves(self) -> bool:
        """Whether partitions move during the load."""
        return bool(self.newcomers or self.leavers or self.forgets or self.leaving or self.lost)

    @cached_property
    def may_speculate(self) -> bool:
        """Whether a slow answer can make a healthy cluster ask a fallback."""
        retry_s = self.settings().speculative_retry / 1000
        slowest_s = (
            4 * (self.delay_s[1] + self.turn_s[1])
            + (2 * self.sync_s[1] if self.directives.get("appendfsync") == "always" else 0.0)
            + 2 * self.read_s[1]
        )
        return 0 < retry_s < slowest_s

    @property
    def loses_power(self) -> bool:
        """Whether a power cut can lose acknowledged writes."""
        return "power" in self.faults and self.directives.get("appendfsync") != "always"

    @cached_property
    def writes_overlap(self) -> bool:
        """Whether the quorums of any two acknowledged writes of a key share a replica that remembers the first."""
        return (
            (self.is_strict or (self.is_healthy and not self.may_speculate))
            and all(2 * quorum.w > quorum.n for quorum in self.all_quorums)
            and not self.loses_power
            and ("wipe" not in self.faults or self.least_w > 1)
        )

    @cached_property
    def reads_overlap(self) -> bool:
        """Whether the quorum of every read shares a replica with that of every acknowledged write."""
        if self.rules and not self.is_healthy:
            # A node that is cut off goes on with the quorums that it knows.
            return False
        return self.writes_overlap and all(quorum.r + quorum.w > quorum.n for quorum in self.all_quorums)

    @cached_property
    def hints_are_found(self) -> bool:
        """Whether INCR and APPEND see every acknowledged write once all nodes are back, even while hints are held."""
        fixed = not (
            self.rules
            or self.factors
            or self.moves
            or self.flushes
            or self.cache is not None
            or self.operates
            or self.loses_power
            or "wipe" in self.faults
        )
        overlap = all(quorum.r + quorum.w > quorum.n for quorum in self.all_quorums)
        return fixed and overlap and HINT_LIMITS.isdisjoint(self.directives)

    @cached_property
    def reads_are_monotonic(self) -> bool:
        """Whether a read never returns an older value than an earlier read, not even for unacknowledged writes."""
        waits = self.directives.get("read-repair", "blocking") == "blocking"
        settled = not self.rules and not self.loses_power
        return waits and settled and self.is_strict and all(2 * quorum.r > quorum.n for quorum in self.all_quorums)

    @cached_property
    def least_w(self) -> int:
        """The smallest W that may be configured during the load."""
        return min(quorum.w for quorum in self.all_quorums)

    @property
    def may_differ(self) -> bool:
        """Whether replicas may differ at the end, because a coordinator lost its hints or died before writing them."""
        if self.compares_trees:
            return False
        # A node that sets its data aside loses the hints in it.
        if not {"max-hint-window", "max-downtime"}.isdisjoint(self.directives) or not {"power", "wipe"}.isdisjoint(
            self.faults
        ):
            return True
        # If every node holds every key, a killed coordinator finds the writes in its own log and sends them again.
        kills = not {"kill", "term", "away", "returns"}.isdisjoint(self.faults)
        return kills and self.nodes > min(quorum.n for quorum in self.all_quorums)

    @cached_property
    def counts_exactly(self) -> bool:
        """Whether only one node at a time works on a key, so that no increment is lost or counted twice."""
        return self.is_healthy and self.reads_overlap and not self.flushes and self.cache is None

    def title(self) -> str:
        features = [
            name
            for name in (
                "bursts",
                "cuts_link",
                "echoes",
                "factors",
                "flushes",
                "forgets",
                "groups",
                "moves",
                "operates",
                "reaps",
                "rules",
            )
            if getattr(self, name)
        ]
        if self.regions:
            sizes = ",".join(f"{region}:{count}" for region, count in Counter(self.regions).items())
            features.append(f"regions={sizes} round-trip={self.round_trip_s * 1000:.0f}ms")
        features += [f"{name}={getattr(self, name)}" for name in ("spared", "leaving", "lost") if getattr(self, name)]
        if self.kinds:
            features.append(f"kinds={','.join(self.kinds)}")
        if self.databases != (0,):
            features.append(f"databases={','.join(map(str, self.databases))}")
        if self.cache is not None:
            features.append(f"cache={self.cache}")
        if self.linearizable is not None:
            features.append(f"linearizable={self.linearizable}")
        if self.first_format != formats.NEWEST:
            features.append(f"format={self.first_format}")
        directives = [f"{name}={text}" for name, text in self.directives.items()]
        faults = "+".join(self.faults) or "healthy"
        return f"{self.nodes} nodes, {faults}, skew={self.skew_ms:.0f}ms {' '.join(features + directives)}"


SIBLINGS_PREFIXES = "s siblings u siblings o siblings"
"""The families of keys that keep siblings, in scenarios that have any."""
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
    return _with_features(scenario, forced)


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
    scenario = _with_databases(scenario, random.Random(f"databases {seed}"))
    for name, (ratio, change) in RARE.items():
        own = random.Random(f"{name} {seed}")
        is_excluded = "old format" in forced and name in NEED_DATABASES
        if (own.random() < ratio and not is_excluded) or name in forced:
            scenario = change(scenario, own)
    return scenario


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
        first_format=rng.randrange(formats.BASE, formats.DATABASES),
        selects_from_s=rng.uniform(0.0, scenario.load_s),
    )


def _with_no_cluster(scenario: Scenario, rng: random.Random) -> Scenario:
    """Keep the keys of database 0 together as well."""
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
    database = rng.choice([number for number in range(1, DATABASES) if number not in scenario.databases])
    return replace(scenario, linearizable=database, first_format=formats.NEWEST, selects_from_s=0.0, flushes=False)


def _with_collectors(scenario: Scenario, rng: random.Random) -> Scenario:
    """Collect counters while both sides of cuts increment them. Only format 5 promises that none of it returns."""
    if scenario.first_format < formats.REGIONS or scenario.keeps_all_siblings or scenario.forgets:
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


def _with_second_database(scenario: Scenario) -> Scenario:
    """Return a scenario that has several databases from its start."""
    databases = scenario.databases if len(scenario.databases) > 1 else (0, 1)
    return replace(scenario, databases=databases, first_format=formats.NEWEST, selects_from_s=0.0)


NEED_DATABASES = frozenset(("no cluster", "own quorums", "cache", "linearizable"))
"""Features that take the place of an old format."""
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
}
"""Rare features: how often each occurs, and how it changes a scenario.

Each one draws from its own random numbers, so it does not change anything else about a seed.
"""
