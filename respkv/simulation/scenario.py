"""A scenario: the cluster's size and settings, its clocks and network, the load, the faults, and what they promise."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from functools import cached_property

from respkv import formats
from respkv.config.directives import BY_NAME
from respkv.config.quorums import Quorums, configured_quorums
from respkv.config.settings import Settings
from respkv.databases import SHARDED, linearizable_prefix, prefix_for
from respkv.node.restore import ROWS_BEFORE_SERVING
from respkv.simulation.features import Feature

TURN_S = (20e-6, 200e-6)
BUSY_TURN_S = (0.0005, 0.004)
JUMP_MS = 50.0
"""The fault `clock` sets a clock up to this much fast or slow, or up to `skew_ms` if that is more."""
CACHE_BYTES = 4000
"""Room for about a dozen keys."""
CACHE_POLICIES = ("allkeys-lru", "allkeys-lfu", "allkeys-random")
HINT_LIMITS = frozenset(("max-hints-size", "max-hint-window", "max-downtime", "min-downtime"))
STOCKED = 7
"""The number of the database with the stock, in scenarios that have one."""
STREAMS, FOLLOWED = 9, 10
"""The database of the change streams, and the one in which `followers` writes."""
SIBLINGS_PREFIXES = "s siblings u siblings o siblings"
"""The families of keys that keep siblings, in scenarios that have any."""


@dataclass(frozen=True, kw_only=True)
class Paging:
    """How large collections are stored, leave memory and are repaired. `small_steps` sets the sizes."""

    section_bytes: int = 8 << 10
    page_units: int = 2
    reads_per_turn: int = 128
    held_bytes: int = 4 << 20
    run_row_bytes: int = 100
    runs_merged: int = 2
    entries_per_delta: int = 100
    removals: int = 20_000
    kept_s: float = 3.0
    freeze_ratio: float = 0.0
    """How often a turn that has changed a large collection is followed by a freeze."""
    unloads_units: bool = False
    unloads_keys: bool = False
    """Whether all sections and pages, and all large collections, leave memory after each turn if they can."""
    is_behind: bool = False
    """Whether requests for changed collections wait during each freeze, as they do when it is behind."""
    batch_rows: int = 16
    stall_ratio: float = 0.0
    """How often the tables take a batch of a freeze long after it was built."""
    read_s: float = 0.0
    failure_ratio: float = 0.0
    """How long the read of a section takes, and how often it fails."""
    crash_ratio: float = 0.0
    """How often a process dies after a batch with sections."""
    switch_s: float = 0.0
    """After this much of the load, a cluster in an old format switches to the one in which sections can leave."""


@dataclass(frozen=True, kw_only=True)
class Flood:
    """More commands than the cluster can run (see `floods`)."""

    database: int
    connections: int
    depth: int
    """How many commands each connection sends at once."""
    work_s: float
    """For how long one pipeline of each connection keeps the leaders busy."""
    is_spread: bool = False
    """Whether the keys have many leaders. Otherwise they have one hash tag."""
    fault: str = ""

    def __str__(self) -> str:
        spread = " spread" * self.is_spread
        return f"flood={self.connections}x{self.depth} in db{self.database}{spread} work={self.work_s}s"


@dataclass(frozen=True, kw_only=True)
class Scenario:
    """Everything that is decided before the first event."""

    seed: int
    features: frozenset[Feature] = frozenset()
    """What a mixed seed has drawn. Other seeds have none."""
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
    newest_format: int = formats.NEWEST
    """With a lower one, all nodes act like an earlier release for the whole run."""
    databases: tuple[int, ...] = (0,)
    """The databases that clients select. They use the same key names in each."""
    selects_from_s: float = 0.0
    """Until this time clients stay in database 0. The first SELECT of another one switches an old format."""
    cache: int | None = None
    """The database that evicts keys above its limit, if any."""
    linearizable: int | None = None
    """The linearizable database, if any. It has clients of its own."""
    shards: int = 0
    """`db0-shards`, if database 0 is distributed and is `linearizable` or `emptied`. It is then none of `databases`."""
    strands_shard: bool = False
    """Whether one shard loses its majority at the end, to check that another one goes on."""
    emptied: int | None = None
    """The database that is filled and emptied in rounds, and may change its kind. It has clients of its own, too."""
    flushed: int | None = None
    """A database that only the clients of JSON documents use, and sometimes flush."""
    searched: int | None = None
    """A database that only the clients of indexes use, and sometimes flush."""
    sliced: int | None = None
    """A database that only `range_removals` uses, and sometimes flushes."""
    slice_members: int = 0
    """If not 0, commands may gather only a few sections during the load, and a slice has this many members."""
    stocked: int | None = None
    """A database that is filled before the load, and only read then. Database 0 gets the same keys (see `stock`)."""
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
    cached_ratio: float = 0.0
    """How often the cache of the tables can answer for a key, so that a node need not wait for a read."""
    rows_before_serving: int = ROWS_BEFORE_SERVING
    """With more rows than this, a node that starts scans its tables while it serves."""
    startup_scan_rows: int = 0
    startup_scan_read_s: float = 0.02
    """If `startup_scan_rows` is not 0, a read of the scan returns only so many rows, and takes up to this time."""
    aims_crashes: bool = False
    """Whether nodes also crash just while they scan, copy or clean up (see `encounters`)."""
    echoes: bool = False
    faults: tuple[str, ...] = ()
    """The kinds of fault that may happen: those of `faults`, and features that harm nodes. An empty tuple means a
    healthy cluster."""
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
    paging: Paging | None = None
    zones: int = 0
    machines: tuple[str, ...] = ()
    """The `machine-name` of each node. Without one, it publishes none."""
    memtable_bytes: int = 1 << 26
    derives_limit: bool = False
    """Whether the nodes get their `maxmemory` as a limit that they have derived from a cgroup."""
    flushes: bool = False
    rules: tuple[tuple[int, int], ...] = ()
    """Pairs of R and W that clients choose from with CONFIG SET during the load."""
    reaps: bool = False
    """Whether the load lasts long enough for tombstones to be removed during it."""
    factors: tuple[int, ...] = ()
    """The values of N that clients choose from with CONFIG SET during the load. R and W are then given as words."""
    groups: bool = False
    fields: bool = False
    """Whether clients also use hashes whose fields expire."""
    reads_copies: bool = False
    """Whether most commands are reads of collections, which any replica answers (see `seeds.mostly_reads`)."""
    consumers_wait: bool = False
    """Whether the consumers of groups use BLOCK."""
    workers_wait: bool = False
    """Whether lists are queues, for which clients wait at several leaders."""
    bursts: bool = False
    """Whether pipelines often repeat a command on one key."""
    chains_transactions: bool = False
    """Whether pipelines often consist of several transactions."""
    undeclared: bool = False
    """Whether clients send their commands inside scripts that declare no keys. SET and MSET stay plain, so that a
    leader can miss them."""
    operates: bool = False
    """Whether clients send RESPKV REPAIR and RESPKV REBUILD, and everything is repaired once more at the end."""
    newcomers: int = 0
    """How many of the nodes are started during the load, and join the others."""
    leavers: int = 0
    """How many of the first nodes clients may tell to leave. They also rebalance the ring, and take changes back."""
    replaced: int | None = None
    """The index of a founder that dies for ever during the load. The newcomer replaces it (see `replacements`)."""
    forgets: bool = False
    """Whether an operator forgets a node that is away, which returns with its old directory (see `forgetting`)."""
    backups: int = 0
    """How many backups are begun during each load. One more is taken at rest (see `backups`)."""
    restores: int = 0
    """How many moments of each load are restored from an archive afterwards."""

    gap: str = ""
    """How a node loses touch for `load_s` in a seed with `--waking`, which has its own load (see `waking`)."""
    gray: str = ""
    """The one fault of a seed with `--gray`, which has its own load (see `gray_run`)."""
    has_earlier_release: bool = False
    """Whether one healthy node of such a seed acts like an earlier release."""
    has_pipelines: bool = False
    """Whether the load is that of a seed with `--pipelines` (see `pipelines`)."""
    flood: Flood | None = None
    """The load of a seed with `--overload`."""
    narrow_lanes: bool = False
    """Whether the lanes of all nodes stay engaged, and let few commands begin at once (see `small_steps`)."""
    actions: tuple[tuple[str, int], ...] = ()
    """What an operator does in place of a load, each with the seed of its details (see `operator_run`)."""

    def region_of(self, index: int) -> str:
        return self.regions[index] if self.regions else ""

    def settings(self, *, region: str = "", index: int = 0) -> Settings:
        settings = Settings()
        if index < len(self.machines):
            settings.machine_name = self.machines[index]
        if region:
            settings.assign(BY_NAME["region"], [region])
        for name, text in (self.directives | self._cache_directives() | self._stream_directives()).items():
            settings.assign(BY_NAME[name], text.split())
        if self.linearizable is not None:
            settings.assign(BY_NAME[f"db{self.linearizable}-consistency"], ["linearizable"])
        if self.shards:
            settings.assign(BY_NAME["db0-shards"], [str(self.shards)])
        # The directive does not allow a value this small, but a few seconds of load must fill several memtables.
        settings.memtable_size = self.memtable_bytes
        settings.ring_size = self.ring_size
        if self.derives_limit:
            settings.derived_maxmemory, settings.maxmemory = settings.maxmemory, 0
        return settings

    def _cache_directives(self) -> dict[str, str]:
        if self.cache is None:
            return {}
        policy = CACHE_POLICIES[self.seed % len(CACHE_POLICIES)]
        return {f"db{self.cache}-maxmemory": str(CACHE_BYTES), f"db{self.cache}-maxmemory-policy": policy}

    def _stream_directives(self) -> dict[str, str]:
        if not self.has_streams:
            return {}
        # This matches the keys of the workload. Those of the stock would only fill the backlogs.
        patterns = {f"db{database}-change-stream": "[a-z{]*" for database in {0, self.cache or 0}}
        home = {"change-stream-database": str(STREAMS), f"db{STREAMS}-consistency": "linearizable"}
        return home | patterns | {f"db{FOLLOWED}-change-stream": "*"}

    def configured(self, directives: dict[str, str], *, without: Collection[str] = ()) -> Scenario:
        """Return this scenario with more directives, and `without` some that it has."""
        kept = {name: text for name, text in self.directives.items() if name not in without}
        return replace(self, directives=kept | directives)

    def without_backups(self) -> Scenario:
        """Return the scenario of a seed that has drawn no backups. They change nothing else about it."""
        return replace(self, backups=0, restores=0)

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
        return prefix_for(database, is_distributed=self.directives.get("cluster-enabled") != "no")

    def stored_prefix(self, database: int) -> bytes:
        """Return the prefix of the stored keys of a database. It differs from `prefix` if that is linearizable."""
        if self.is_sharded(database):
            return SHARDED
        return linearizable_prefix(database) if database == self.linearizable else self.prefix(database)

    @property
    def members_expire(self) -> bool:
        return self.fields and formats.MEMBER_EXPIRY.is_in(min(self.first_format, self.newest_format))

    @property
    def has_streams(self) -> bool:
        return Feature.CHANGE_STREAMS in self.features and formats.CHANGE_STREAMS.is_in(
            min(self.first_format, self.newest_format)
        )

    def is_expiring_set(self, key: bytes) -> bool:
        """Return whether a key, as clients name it, is a set of the family `f`. The others of that are hashes."""
        return self.members_expire and key.startswith(b"f") and (self.seed + key[-1]) % 2 == 0

    def is_sharded(self, database: int) -> bool:
        """Return whether a database has shards for the whole run."""
        return bool(self.shards) and database == self.linearizable == 0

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
    def may_lack_memory(self) -> bool:
        """Whether `maxmemory` is so low that large collections or indexes fill it, and writes are refused."""
        is_low = Feature.MAXMEMORY in self.features if self.features else "maxmemory" in self.directives
        return is_low and not self.derives_limit

    @property
    def expects_no_errors(self) -> bool:
        """Whether every command on the linearizable database has to succeed, even while the ring changes."""
        is_patient = self.directives.get("request-timeout", "1000") == "1000" and not self.may_lack_memory
        # A long script holds the whole database.
        is_patient = is_patient and Feature.LONG_SCRIPTS not in self.features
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

    @cached_property
    def random_faults(self) -> tuple[str, ...]:
        """The faults that happen at random times."""
        return tuple(fault for fault in self.faults if fault not in self.features)

    @property
    def loses_disks(self) -> bool:
        """Whether a node can lose its directory, or what it has written since a copy was made."""
        return "wipe" in self.faults or Feature.COPIES in self.faults or self.replaced is not None

    @property
    def loses_data(self) -> bool:
        """Whether a node can lose writes that it has acknowledged."""
        return self.loses_disks or self.loses_power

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
            and (not self.loses_disks or self.least_w > 1)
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
            or self.loses_data
        )
        overlap = all(quorum.r + quorum.w > quorum.n for quorum in self.all_quorums)
        return fixed and overlap and HINT_LIMITS.isdisjoint(self.directives)

    @cached_property
    def reads_are_monotonic(self) -> bool:
        """Whether a read never returns an older value than an earlier read, not even for unacknowledged writes."""
        waits = self.directives.get("read-repair", "blocking") == "blocking"
        is_steady = not self.rules and not self.loses_power
        return waits and is_steady and self.is_strict and all(2 * quorum.r > quorum.n for quorum in self.all_quorums)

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
                "aims_crashes",
                "bursts",
                "chains_transactions",
                "consumers_wait",
                "cuts_link",
                "echoes",
                "factors",
                "flushes",
                "forgets",
                "fields",
                "groups",
                "has_earlier_release",
                "has_pipelines",
                "moves",
                "narrow_lanes",
                "operates",
                "paging",
                "reads_copies",
                "reaps",
                "rules",
                "strands_shard",
                "workers_wait",
            )
            if getattr(self, name)
        ]
        features += [f"+{name.replace(' ', '-')}" for name in sorted(self.features)]
        if self.regions:
            sizes = ",".join(f"{region}:{count}" for region, count in Counter(self.regions).items())
            features.append(f"regions={sizes} round-trip={self.round_trip_s * 1000:.0f}ms")
        for name in ("spared", "leaving", "lost", "backups", "restores", "shards", "slice_members"):
            features += [f"{name}={getattr(self, name)}"] if getattr(self, name) else []
        if self.flood is not None:
            features.append(str(self.flood))
        if self.replaced is not None:
            features.append(f"replaced=n{self.replaced}")
        if self.kinds:
            features.append(f"kinds={','.join(self.kinds)}")
        if self.databases != (0,):
            features.append(f"databases={','.join(map(str, self.databases))}")
        if self.cache is not None:
            features.append(f"cache={self.cache}")
        if self.linearizable is not None:
            features.append(f"linearizable={self.linearizable}")
        if self.emptied == 0:
            features.append("emptied=0")
        if self.newest_format != formats.NEWEST:
            features.append(f"newest-format={self.newest_format}")
        if self.first_format != formats.NEWEST:
            features.append(f"format={self.first_format}")
        directives = [f"{name}={text}" for name, text in self.directives.items()]
        faults = "+".join(dict.fromkeys(self.random_faults)) or ("no other faults" if self.faults else "healthy")
        faults = f"{len(self.actions)} actions" if self.actions else faults
        return f"{self.nodes} nodes, {faults}, skew={self.skew_ms:.0f}ms {' '.join(features + directives)}"
