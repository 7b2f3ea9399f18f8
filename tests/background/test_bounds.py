"""No background task makes a long turn or fills memory, although its data is cold and larger than `maxmemory`.

Each case is a generator. It fills a cluster, calls `measure`, starts the work, and yields a condition that tells when
the work is done. After that it may check the result.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

import pytest

from respkv.config.memory import hold_margin_bytes
from respkv.datatypes.folding import TOTALS_MAX
from respkv.node import turns
from respkv.simulation.clients import Reader
from respkv.simulation.feed_copy import FeedCopy
from respkv.simulation.process import Process
from respkv.storage import store_unloading
from respkv.storage.freeze import UNITS_PARTITION
from respkv.storage.load_queue import WINDOW_BYTES
from respkv.storage.section_cache import BYTES_PER_READ, READS_PER_TURN
from respkv.versions.records import INTERVALS_KEPT
from tests.simulation.restarts import restart
from tests.simulation.scene import Scene
from tests.support.harness import World

MAXMEMORY = 2 << 20
ROWS_MAX = 2 * READS_PER_TURN
"""The sections and pages that one turn may read: its budget, and a step that begins just before that is spent."""
READ_BYTES_MAX = WINDOW_BYTES + READS_PER_TURN * BYTES_PER_READ
MEMORY_BYTES_MAX = MAXMEMORY + hold_margin_bytes(MAXMEMORY) + 3 * WINDOW_BYTES
"""One window of records may be in a freeze, and another may wait for the next freeze, while a third is loaded."""

LONG = b"x" * (512 << 10)
LONG_KEYS = [b"{k}%d" % number for number in range(64)]
"""Together they exceed `MEMORY_BYTES_MAX`."""
NAMES = [b"f%d" % number for number in range(2400)]
FIELD = b"v" * 2000
"""A section holds two or three such fields, so nearly each of `NAMES` needs a read of its own."""
LATER_S = 20
"""Nothing expires before a case has been prepared."""
NO_HINTS = {"max-hints-size": "1", "anti-entropy-interval": "2"}
ONLY_HINTS = {"anti-entropy-interval": "0"}
LINEARIZABLE = {"linearizable": 1}
REGIONS = {"regions": "eu us"}

Work = Iterator[Callable[[], object]]


class Cluster(Scene):
    """A scene with little memory. Its client uses the linearizable database, if there is one."""

    def __init__(self, *, directives: dict[str, str] | None = None, nodes: int = 2, **scenario: Any) -> None:
        usual = {"maxmemory": str(MAXMEMORY), "tombstone-grace": "3600", "request-timeout": "10000"}
        quorums = {} if "regions" in scenario else {"read-quorum": "1", "write-quorum": "1"}
        super().__init__(directives=usual | quorums | (directives or {}), nodes=nodes, **scenario)
        self.peaks = Peaks()
        self._database = scenario.get("linearizable", 0)

    def do(self, *commands: list[Any], index: int = 0) -> Any:
        """Run commands one by one, and return the last reply."""
        client = Reader(self.world, self.process(index))
        client.select(self._database)
        for words in commands:
            (reply,) = client.ask([word if isinstance(word, bytes) else str(word).encode() for word in words])
            assert isinstance(reply, int | bytes | list), reply
        return reply

    def total(self, figure: Callable[[Any], int]) -> int:
        return sum(figure(node) for _, node in self.world.nodes())

    def are_equal(self) -> bool:
        """Return whether all nodes have the same keys. Unlike `differences`, this reads no data."""
        stores = [node.store for _, node in self.world.nodes()]
        are_counted = all(store.update_trees(10_000) and not store.trees.spoilt for store in stores)
        return are_counted and all(store.trees.roots == stores[0].trees.roots for store in stores)

    def cool(self) -> None:
        """Move all records and sections from memory to the tables."""
        for _, node in self.world.nodes():
            self.wait_until(lambda node=node: node.store.frozen is None, step_s=0.01)
            node.freeze_soon()
        self.run(0.3)
        self.wait_until(lambda: not self.total(lambda node: node.store.frozen is not None), step_s=0.01)
        for _, node in self.world.nodes():
            store = node.store
            while store_unloading.unload(store, 0, keep=node.load_queue.keys, partitions_max=len(store.partitions)):
                pass
            store.elements.cache.unload(1 << 40)

    def measure(self) -> None:
        """Make all data cold, and measure all turns from now on."""
        self.cool()
        for process in self.world.processes:
            self.peaks.watch(process)


@dataclass
class Peaks:
    """The most that any turn of any node has read, and the most memory after a turn."""

    rows_count: int = 0
    read_bytes: int = 0
    memory_bytes: int = 0

    def watch(self, process: Process) -> None:
        process.on_start = partial(self.watch, process)
        if process.node is None:
            return
        store, cache = process.node.store, process.node.store.elements.cache
        rows_seen, bytes_seen = cache.reads_total, cache.read_bytes_total

        def measure(out: turns.Departures) -> None:
            nonlocal rows_seen, bytes_seen
            loading = sum(len(process.disk.row(*place) or b"") for _, places in out.loads for place in places)
            self.rows_count = max(self.rows_count, cache.reads_total - rows_seen)
            self.read_bytes = max(self.read_bytes, cache.read_bytes_total - bytes_seen + loading)
            self.memory_bytes = max(self.memory_bytes, store.used_bytes + loading)
            rows_seen, bytes_seen = cache.reads_total, cache.read_bytes_total

        process.on_turn = measure


# --- data


def in_commands(words: Callable[[list[bytes]], list[Any]], names: list[bytes], count: int = 50) -> list[list[Any]]:
    return [words(names[start : start + count]) for start in range(0, len(names), count)]


def large_hash(names: list[bytes] = NAMES, value: bytes = FIELD, key: bytes = b"{k}") -> list[list[Any]]:
    count = max(50 * len(FIELD) // len(value), 1)
    return in_commands(lambda some: ["HSET", key, *(word for name in some for word in (name, value))], names, count)


def long_strings(*options: Any) -> list[list[Any]]:
    return [["SET", key, LONG, *options] for key in LONG_KEYS]


def long_hashes() -> list[list[Any]]:
    return [["HSET", key, "long", LONG] for key in LONG_KEYS]


def later_ms(cluster: Cluster) -> int:
    return cluster.world.last_wall_ms() + 1000 * LATER_S


def write_in_lives(cluster: Cluster, commands: list[list[Any]], *, lives: int) -> int:
    """Restart the leader of the keys several times, and run the commands after each start. Returns its index."""
    leader = cluster.replicas("{k}", "")[0]
    for _ in range(lives):
        cluster.cool()
        restart(cluster, leader)
        cluster.wait_for_rest()
        cluster.do(*commands, index=leader)
    return leader


def keys_count(cluster: Cluster) -> int:
    return cluster.total(lambda node: node.store.keys_count())


def has_no_sections(cluster: Cluster) -> bool:
    return not any(any(each.disk.rows(UNITS_PARTITION, UNITS_PARTITION + 1)) for each in cluster.world.processes)


# --- work


def fields_expire(cluster: Cluster, *, names: list[bytes] = NAMES, value: bytes = FIELD, keys_count: int = 1) -> Work:
    keys = [b"{k}%d" % number for number in range(keys_count)]
    for key in keys:
        cluster.do(*large_hash(names, value, key), ["HSET", key, "stays", 1])
    at_ms = later_ms(cluster)
    for key in keys:
        cluster.do(*in_commands(lambda some, key=key: ["HPEXPIREAT", key, at_ms, "FIELDS", len(some), *some], names))
    cluster.measure()
    count = len(names) * keys_count
    yield (
        lambda: (
            cluster.total(lambda node: node.coordinator.statistics.keys.expired_fields_total) >= count
            and cluster.are_equal()
        )
    )
    assert cluster.do(["HGETALL", keys[-1]]) == [b"stays", b"1"]


def keys_expire(cluster: Cluster) -> Work:
    cluster.do(*large_hash(), *long_hashes()[::2], *long_strings()[1::2])
    cluster.do(*(["PEXPIREAT", key, later_ms(cluster)] for key in [b"{k}", *LONG_KEYS]))
    cluster.measure()
    yield lambda: not keys_count(cluster)


def keys_are_evicted(cluster: Cluster) -> Work:
    cluster.do(*large_hash(), *long_strings())
    cluster.measure()
    cluster.do(["CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory-samples", 1, "db0-maxmemory", 1000])
    yield lambda: not keys_count(cluster)


def keys_are_flushed(cluster: Cluster) -> Work:
    cluster.do(*large_hash(), *long_hashes())
    cluster.measure()
    cluster.do(["FLUSHALL"])
    yield lambda: has_no_sections(cluster)


def tables_are_surveyed(cluster: Cluster) -> Work:
    cluster.do(*large_hash(), *long_strings())
    cluster.measure()
    cluster.process(0).kill()
    cluster.process(0).start()
    yield lambda: not cluster.node(0).store.residency.unread
    assert keys_count(cluster) == len(LONG_KEYS) + 1


def keys_are_settled(cluster: Cluster) -> Work:
    """Each process of the leader leaves an interval in the context of each key."""
    cluster.do(*large_hash(NAMES[:300]), *long_hashes(), ["SET", "gone", 1], ["DEL", "gone"])
    write_in_lives(cluster, [["HSET", key, "short", 1] for key in [b"{k}", *LONG_KEYS]], lives=INTERVALS_KEPT)
    cluster.measure()
    cluster.do(["CONFIG", "SET", "tombstone-grace", 5])
    yield lambda: all(
        node.reaper.settled_total > len(LONG_KEYS) and node.reaper.reaped_total for _, node in cluster.world.nodes()
    )


def totals_are_folded(cluster: Cluster, *, is_long: bool) -> Work:
    """Each process of the leader leaves a total in each counter."""
    counters = [(key, b"n") for key in LONG_KEYS] if is_long else [(b"{k}%d" % (n % 2), b"n%d" % n) for n in range(300)]
    cluster.do(*(long_hashes() if is_long else large_hash(key=b"{k}0") + large_hash(key=b"{k}1")))
    leader = write_in_lives(cluster, [["HINCRBY", key, name, 1] for key, name in counters], lives=TOTALS_MAX + 1)
    candidates = cluster.node(leader).shortening._fold_candidates
    assert sum(map(len, candidates.places.values())) == len(counters)
    cluster.measure()
    cluster.do(["CONFIG", "SET", "tombstone-grace", 5])
    yield lambda: not candidates.places and not cluster.world.unrest()
    assert {cluster.do(["HGET", key, name]) for key, name in counters[::20]} == {b"4"}


def receipts_are_dropped(cluster: Cluster) -> Work:
    """The removal of a counter of an earlier process leaves a receipt."""
    names = [b"n%d" % number for number in range(600)]
    cluster.do(*large_hash(), *(["HINCRBY", "{k}", name, 1] for name in names))
    cluster.cool()
    restart(cluster)
    cluster.do(*in_commands(lambda some: ["HDEL", "{k}", *some], names))
    candidates = cluster.node(0).shortening._fold_candidates
    assert candidates.with_receipts
    cluster.measure()
    cluster.do(["CONFIG", "SET", "tombstone-grace", 5])
    yield lambda: not candidates.with_receipts and not cluster.world.unrest()
    store = cluster.node(0).store
    assert cluster.do(["HLEN", "{k}"]) == store.open(store.partition(b"{k}"), b"{k}").count() == len(NAMES)


def replica_catches_up(cluster: Cluster, *, has: list[list[Any]], misses: list[list[Any]]) -> Work:
    cluster.do(["SET", "first", 1], *has)
    cluster.wait_for_rest()
    cluster.cool()
    unreachable = cluster.world.processes[-1]
    unreachable.kill()
    cluster.run(5)
    cluster.do(*misses)
    cluster.measure()
    unreachable.start()
    yield lambda: not cluster.world.unrest() and cluster.are_equal()


def node_is_rebuilt(cluster: Cluster) -> Work:
    cluster.do(*large_hash(), *long_strings())
    cluster.wait_for_rest()
    cluster.process(1).kill(emptied=True)
    cluster.measure()
    cluster.process(1).start()
    yield lambda: not cluster.world.unrest() and cluster.are_equal()


def node_joins(cluster: Cluster) -> Work:
    """Each partition has data, so some of it moves."""
    tags = {cluster.node(0).store.partition(b"%d" % number): b"{%d}" % number for number in range(50)}.values()
    for tag in tags:
        cluster.do(*large_hash(NAMES[:800], key=tag), *(["SET", tag + key, LONG] for key in LONG_KEYS[:28]))
    count = keys_count(cluster)
    cluster.measure()
    cluster.process(1).start()
    yield lambda: cluster.node(1).store.keys_count() and not cluster.world.unrest() and keys_count(cluster) == count


def dead_keys_leave_memory(cluster: Cluster) -> Work:
    cluster.do(*long_hashes(), *(["SET", name, 1] for name in NAMES[:200]))
    cluster.process(1).kill()
    cluster.run(5)
    cluster.do(*(["HSET", key, "short", 1] for key in LONG_KEYS), ["DEL", *NAMES[:200]])
    cluster.measure()
    cluster.node(0).settings.max_dead_keys_size, cluster.node(0).settings.min_downtime = 1000, 2
    yield lambda: len(cluster.node(0).hints.rows[cluster.process(1).me]) <= len(LONG_KEYS)


def index_is_built(cluster: Cluster) -> Work:
    indexed = NAMES[:300:10]
    cluster.do(*long_hashes())
    for number in range(20):
        cluster.do(*large_hash(NAMES[:300], FIELD[:1000], b"{k}large%d" % number))
    cluster.measure()
    cluster.do(["FT.CREATE", "index", "SCHEMA", *(word for name in indexed for word in (name, "TAG"))])
    yield lambda: not cluster.world.unrest()
    assert cluster.do(["FT.SEARCH", "index", "*", "LIMIT", 0, 0]) == [len(LONG_KEYS) + 20]


def catching_up(has: list[list[Any]], misses: list[list[Any]]) -> Callable[[Cluster], Work]:
    return partial(replica_catches_up, has=has, misses=misses)


NEW_VALUES = catching_up([], large_hash() + long_strings())
DELETED_VALUES = catching_up(long_strings(), [["DEL", key] for key in LONG_KEYS])
CHANGED_FIELDS = catching_up(large_hash(), in_commands(lambda some: ["HSET", "{k}", *some], NAMES))
REMOVED_FIELDS = catching_up(large_hash(), in_commands(lambda some: ["HDEL", "{k}", *some], NAMES[::2]))
REMOVED_LONG_FIELDS = catching_up(large_hash(LONG_KEYS, LONG), [["HDEL", "{k}", name] for name in LONG_KEYS[::2]])
ALONE: dict[str, Any] = {"nodes": 1}

CASES: dict[str, tuple[str, Callable[[Cluster], Work], dict[str, Any]]] = {
    "fields expire": ("Expiry", fields_expire, {}),
    "fields expire, linearizable": ("Expiry Leaderships", fields_expire, LINEARIZABLE),
    "fields expire, regions": ("Expiry FarArrivals", fields_expire, REGIONS),
    "long fields expire": ("Expiry", partial(fields_expire, names=LONG_KEYS, value=LONG), ALONE),
    "fields of many hashes expire": (
        "Expiry",
        partial(fields_expire, names=NAMES[:260], value=b"v" * 100, keys_count=60),
        ALONE,
    ),
    "keys expire": ("Expiry Persistence", keys_expire, ALONE),
    "keys expire, linearizable": ("Expiry Leaderships", keys_expire, ALONE | LINEARIZABLE),
    "eviction": ("Caches", keys_are_evicted, ALONE | {"directives": {"cluster-enabled": "no"}}),
    "flush": ("Flush Persistence", keys_are_flushed, ALONE),
    "startup scan": ("StartupScan RowReader", tables_are_surveyed, ALONE | {"rows_before_serving": 0}),
    "settling": ("Reaper", keys_are_settled, {}),
    "folding in large hashes": ("Shortening", partial(totals_are_folded, is_long=False), ALONE),
    "folding beside long values": ("Shortening", partial(totals_are_folded, is_long=True), {}),
    "receipts": ("Shortening", receipts_are_dropped, ALONE),
    "dead keys": ("DeadKeys", dead_keys_leave_memory, {}),
    "index": ("Indexing", index_is_built, ALONE),
    "hints of new values": ("Handoff", NEW_VALUES, {"directives": ONLY_HINTS}),
    "hints of deletions": ("Handoff", DELETED_VALUES, {"directives": ONLY_HINTS}),
    "hints of deletions, regions": ("Handoff", DELETED_VALUES, REGIONS | {"directives": ONLY_HINTS}),
    "repair of new values": ("AntiEntropy", NEW_VALUES, {"directives": NO_HINTS}),
    "repair of deletions": ("AntiEntropy", DELETED_VALUES, {"directives": NO_HINTS}),
    "repair of deletions, linearizable": ("AntiEntropy", DELETED_VALUES, LINEARIZABLE | {"nodes": 3}),
    "repair of new values, regions": ("FarComparisons", NEW_VALUES, REGIONS | {"directives": NO_HINTS}),
    "repair of deletions, regions": ("FarComparisons", DELETED_VALUES, REGIONS | {"directives": NO_HINTS}),
    "sync of changed fields": ("CollectionSyncServer", CHANGED_FIELDS, {}),
    "sync of removed fields": ("CollectionSyncServer", REMOVED_FIELDS, {}),
    "sync of removed long fields": ("CollectionSyncServer", REMOVED_LONG_FIELDS, {}),
    "rebuild": ("Rebuild", node_is_rebuilt, {}),
    "join": ("Moving Cleanup", node_joins, {"newcomers": 1, "directives": {"replication-factor": "1"}}),
}
"""For each case: the classes of the tasks that it covers, their work, and the options of the cluster."""

WITHOUT_CASE = {
    "HintHolders": "publishes for which nodes this one has hints",
    "Cron": "updates statistics and closes idle connections",
    "OverdueElements": "reads no values; test_expiry_in_outages.py checks the memory that it frees",
    "Joining": "exchanges membership; Moving copies the data",
    "RegionJoining": "changes the ring; Moving and FarComparisons copy the data",
    "RingChanges": "agrees on the next ring",
    "Polling": "compares configuration files",
    "Upgrades": "agrees on the format",
    "LowestQuorums": "keeps the history of the quorums in the shared config",
    "Positions": "exchanges the positions of the nodes",
    "Downtime": "marks absent nodes for a rebuild",
    "Texts": "fetches the texts of scripts, which are always in memory",
    "Recorder": "adds notes to the log",
    "Shares": "starts a child process, which reads the files",
}
"""The tasks that read no keys, with what they do instead."""


def test_every_task_has_a_case_or_a_reason() -> None:
    node = World().nodes[0]
    tasks = {type(task).__name__ for task in (*node.tasks, node.expiry, node.handoff, node.persistence)}
    covered = {name for names, _, _ in CASES.values() for name in names.split()}
    assert tasks - covered == WITHOUT_CASE.keys()
    assert covered <= tasks


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_turns_are_short_and_memory_is_bounded(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    # The simulator's check of the change feed reads the whole collection after each change.
    monkeypatch.setattr(FeedCopy, "on_changes", lambda *_: None)
    monkeypatch.setattr(FeedCopy, "check", lambda _: None)
    _, prepare, options = CASES[name]
    cluster = Cluster(**options)
    work, peaks = prepare(cluster), cluster.peaks
    is_done = next(work)
    cluster.wait_until(is_done, within_s=120)
    assert peaks.rows_count <= ROWS_MAX
    assert peaks.read_bytes <= READ_BYTES_MAX
    assert peaks.memory_bytes <= MEMORY_BYTES_MAX
    next(work, None)
    assert cluster.world.trace.problems == []
