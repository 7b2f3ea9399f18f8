"""Replicas that differ without any hint become equal again."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from typing import Any

import pytest

from respkv.background import local_node
from respkv.background.pace import Background
from respkv.node.node import Node
from respkv.repair.anti_entropy import exchange
from respkv.repair.anti_entropy import schedule as anti_entropy
from respkv.simulation.checks.copies import check_trees, held_record
from respkv.transport.steps import Rest
from respkv.versions import records
from tests.simulation.scene import Scene, both_ways

NO_HINTS = {"max-hints-size": "1", "speculative-retry": "0", "sloppy-quorum": "no"}
RARELY = {"anti-entropy-interval": "600", "read-repair": "off"}
NEVER = {"anti-entropy-interval": "0", "read-repair": "off"}
ON_DISK = {"maxmemory": "2000"}
PADDING = "." * 40


def differ(scene: Scene, count: int = 40) -> None:
    """Cut node 2 off while keys are written, overwritten and deleted."""
    fill(scene, count, f"old{PADDING}")
    scene.cut(*both_ways(2, 0, 1))
    scene.run(8.0)
    for number in range(0, count, 2):
        assert scene.ask(0, f"SET k{number} new{PADDING}") == [b"OK"]
    for number in range(0, count, 5):
        assert scene.ask(1, f"DEL k{number}") == [1]
    for number in range(count, count + 5):
        assert scene.ask(1, f"SET k{number} fresh") == [b"OK"]
    scene.run(2.0)
    assert scene.differences() != []


def mend(scene: Scene) -> None:
    scene.mend(*both_ways(2, 0, 1))
    scene.wait_for_rest()


def fill(scene: Scene, count: int, value: str = "v") -> None:
    for number in range(count):
        assert scene.ask(0, f"SET k{number} {value}") == [b"OK"]
    scene.run(1.0)


def lose(node: Node, *keys: str) -> None:
    """Remove the copies of some keys from one node."""
    for key in keys:
        node.store.forget(node.store.partition(key.encode()), key.encode())


def total(scene: Scene, name: str) -> int:
    """Add up a counter of all nodes."""
    return sum(getattr(node.anti_entropy.figures, name) for _, node in scene.world.nodes())


def repair(scene: Scene, index: int = 0, words: str = "") -> Any:
    """Run RESPKV REPAIR and return its answer."""
    (answer,) = scene.ask(index, f"RESPKV REPAIR {words}")
    assert isinstance(answer, bytes)
    return json.loads(answer)


def working(scene: Scene) -> int:
    """Return the index of the node that has started an exchange."""
    return next(process.index for process, node in scene.world.nodes() if node.anti_entropy._exchange)


# --- when replicas are compared


@pytest.mark.slow
@pytest.mark.parametrize("directives", [{}, ON_DISK], ids=["in memory", "on disk"])
def test_a_replica_that_missed_writes_without_hints_is_repaired_when_it_returns(directives: dict[str, str]) -> None:
    scene = Scene(
        nodes=3, directives={**NO_HINTS, **directives, "anti-entropy-interval": "600"}, memtable_bytes=1 << 12
    )
    differ(scene, 120 if directives else 40)
    assert scene.node(0).store.residency.resident == (not directives)
    mend(scene)
    scene.run(4.0)
    assert scene.differences() == []
    assert total(scene, "keys_repaired") > 0
    assert [node.store.trees.corrected_total for _, node in scene.world.nodes()] == [0, 0, 0]


@pytest.mark.slow
def test_writes_missed_during_an_exchange_cause_another_one(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = Scene(nodes=2, directives=RARELY)
    make_exchanges_last(monkeypatch, seconds=20)
    fill(scene, 30)
    lose(scene.node(1), "k1")
    repair(scene)
    scene.run(1.0)
    asking = working(scene)
    # Only the node that asks notices the cut.
    scene.cut((1 - asking, asking))
    lose(scene.node(1), "k2")
    scene.run(4.0)
    scene.mend((1 - asking, asking))
    scene.run(20.0)
    assert held_record(scene.process(1), b"k1")
    scene.run(22.0)
    assert scene.differences() == []


@pytest.mark.slow
def test_only_keys_that_hints_did_not_repair_are_exchanged() -> None:
    scene = Scene(nodes=3, directives={"sloppy-quorum": "no", "anti-entropy-interval": "5"})
    differ(scene)
    mend(scene)
    scene.run(12.0)
    assert scene.differences() == []
    assert total(scene, "exchanges") > 0
    assert total(scene, "keys_repaired") == 0
    before = total(scene, "keys_compared")
    lose(scene.node(1), "k7")
    scene.run(7.0)
    assert held_record(scene.process(1), b"k7")
    assert total(scene, "keys_compared") - before <= 4


def make_exchanges_last(monkeypatch: pytest.MonkeyPatch, *, seconds: int) -> None:
    """Let an exchange wait for so long before it compares new keys again."""
    monkeypatch.setattr(exchange, "YOUNG_MS", 1000 * seconds)
    monkeypatch.setattr("respkv.repair.anti_entropy.differences.YOUNG_MS", 1000 * seconds)


@pytest.mark.slow
def test_a_process_that_was_stopped_waits_for_its_links_before_it_compares() -> None:
    scene = Scene(nodes=3, directives={**NO_HINTS, "anti-entropy-interval": "600"})
    scene.run(3.0)
    stopped = scene.node(2).anti_entropy
    for pair in stopped._pairs.values():
        pair.due, pair.is_urgent = scene.world.schedule.now + 1.0, True
    scene.process(2).stop(6.0)
    scene.run(5.0)
    assert scene.ask(0, "SET k v") == [b"OK"]
    scene.run(3.5)
    assert scene.differences() == []
    assert stopped.figures.exchanges_failed == 0


@pytest.mark.slow
def test_an_overdue_exchange_waits_for_gossip_about_hints() -> None:
    """It began as soon as the other node had returned, and sent what the hints were about to deliver."""
    scene = Scene(nodes=2, directives={"anti-entropy-interval": "5"})
    # The node with the higher id starts no regular exchanges, so its pair becomes overdue.
    peer, starter = sorted(range(2), key=lambda index: scene.process(index).me)
    scene.run(10.0)
    figures = scene.node(starter).anti_entropy.figures
    before = figures.exchanges
    scene.world.network.reset(scene.process(starter), scene.process(peer))
    scene.run(0.45)
    assert figures.exchanges == before
    scene.run(2.0)
    assert figures.exchanges == before + 1


@pytest.mark.slow
@pytest.mark.parametrize("flapping_s", [0.3, 1.5])
def test_an_exchange_waits_for_hints_but_not_for_ever(flapping_s: float, monkeypatch: pytest.MonkeyPatch) -> None:
    """A pair that was long overdue did not wait for hints, and each return of a flapping node restarted the wait."""
    monkeypatch.setattr(anti_entropy, "HINTS_PATIENCE_S", 3.0)
    scene = Scene(nodes=3, directives={**RARELY, "anti-entropy-interval": "5", "sloppy-quorum": "no"})
    holder, peer, starter = sorted(range(3), key=lambda index: scene.process(index).me)
    # The hint of this write is never delivered.
    scene.cut(*both_ways(holder, peer))
    assert scene.ask(holder, "SET k v") == [b"OK"]
    scene.run(10.0)
    # It may be refused, because the peer wants an exchange at the same moment, and goes first.
    comparing, started = scene.node(starter).anti_entropy, []
    start = comparing._start
    monkeypatch.setattr(comparing, "_start", lambda node, *rest, **named: started.append(start(node, *rest, **named)))
    for is_expected in (False, True):
        for _ in range(round(3.0 / flapping_s)):
            scene.world.network.reset(scene.process(starter), scene.process(peer))
            scene.run(flapping_s)
        assert bool(started) == is_expected


# --- requests of operators


@pytest.mark.slow
def test_an_operator_can_compare_a_partition_a_node_or_everything() -> None:
    scene = Scene(nodes=5, directives={**NEVER, "sloppy-quorum": "no"})
    fill(scene, 60)
    for process, node in scene.world.nodes():
        lose(node, *(f"k{number}" for number in range(60) if number % 5 == process.index))
    scene.run(30.0)
    holders = [process for process in scene.world.primaries(b"k1") if process.index != 1]
    missing = len(scene.differences())
    partition = scene.node(0).store.partition(b"k1")
    repair(scene, 0, f"PARTITION {partition}")
    scene.run(3.0)
    assert all(held_record(process, b"k1") for process in holders)
    repair(scene, 0, f"NODE {scene.process(2).me[:8]}")
    scene.run(3.0)
    assert 0 < len(scene.differences()) < missing
    assert not repair(scene, 3)["is_done"]
    scene.run(10.0)
    found = repair(scene, 3, "STATUS")
    assert found["is_done"]
    assert found["unreached"] == found["total"]["failures"] == []
    assert found["total"]["pairs"] == found["total"]["pairs_done"] > 0
    assert 0 < found["total"]["keys_repaired"] <= total(scene, "keys_repaired")
    assert scene.differences() == []
    assert "no node" in str(scene.ask(0, "RESPKV REPAIR NODE nobody")[0])


@pytest.mark.slow
def test_replicas_that_are_away_are_reported() -> None:
    scene = Scene(nodes=4)
    key = scene.key_of(primary=0, without=3)
    gone, partition = scene.process(3), scene.node(0).store.partition(key.encode())
    gone.kill()
    scene.run(5.0)
    for words, unreached in (
        ("", [gone.me]),
        (f"NODE {gone.me}", [gone.me]),
        (f"PARTITION {partition}", []),
        ("STATUS", []),
    ):
        assert repair(scene, 0, words)["unreached"] == unreached, words


# --- what is compared


@pytest.mark.slow
def test_writes_on_their_way_are_not_repaired() -> None:
    scene = Scene(nodes=3, directives={**NEVER, "sloppy-quorum": "no"}, delay_s=(0.001, 0.02))
    writers = [scene.send(index, *(f"SET hot{number % 7} {number}" for number in range(400))) for index in range(3)]
    for _ in range(4):
        repair(scene)
        scene.run(0.5)
    scene.wait_for_rest()
    assert all(reply == b"OK" for writer in writers for reply in writer.replies)
    assert scene.differences() == []
    assert total(scene, "keys_repaired") == 0


@pytest.mark.slow
@pytest.mark.parametrize("begins", [True, False])
def test_a_collection_is_repaired_while_it_is_written(*, begins: bool) -> None:
    """It was skipped like a busy string, but its deltas lack the older elements.

    Earlier tests repaired only after the writes had ended.
    """
    scene = Scene(nodes=2, directives={**NEVER, "replication-factor": "2", "read-quorum": "one", "write-quorum": "one"})
    key = scene.key_of(primary=0)
    assert scene.ask(0, f"SADD {key} old") == [1]
    scene.run(2.0)
    lose(scene.node(1), key)
    writer = scene.send(0, "PING")
    for number in range(600):
        writer.send([[b"SADD", key.encode(), b"%d" % (number % 3)], [b"SREM", key.encode(), b"%d" % (number % 3)]])
        scene.run(0.005)
        if number == 10:
            repair(scene, int(begins))
    assert repair(scene, int(begins), "STATUS")["is_done"]
    assert b"old" in held_record(scene.process(1), key.encode())


def test_all_lost_keys_are_repaired_even_if_many_are_new(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exchange, "YOUNG_KEYS_MAX", 5)
    scene = Scene(nodes=2, directives=NEVER)
    scene.ask(0, *(f"SET k{number} v" for number in range(60)))
    scene.run(0.1)
    lose(scene.node(1), *(f"k{number}" for number in range(40)))
    repair(scene)
    scene.wait_until(lambda: scene.differences() == [])


@pytest.mark.slow
def test_a_write_whose_coordinator_died_reaches_all_replicas() -> None:
    scene = Scene(nodes=4, directives={"write-quorum": "one", "anti-entropy-interval": "5"})
    key = scene.key_of(primary=0, without=3)
    scene.cut((3, 1))
    assert scene.ask(3, f"SET {key} v") == [b"OK"]
    # It has no copy, and dies before it could store a hint for node 1.
    scene.process(3).kill()
    scene.mend((3, 1))
    scene.run(0.1)
    assert scene.differences() != []
    scene.process(3).start()
    scene.wait_for_rest()
    scene.run(6.0)
    assert scene.differences() == []


@pytest.mark.slow
def test_hashes_that_look_like_an_error_are_not_taken_for_one() -> None:
    scene = Scene(nodes=3, directives=NEVER)
    node, partition = scene.node(1), 0
    for number in range(5000):
        assert scene.ask(0, f"SET k{number} v") == [b"OK"]
        partition = node.store.partition(b"k%d" % number)
        scene.run(0.1)
        node.store.update_trees(node.store.tree_changes.count())
        if node.local.packed_roots([partition]).startswith(b"-"):
            break
    keys = list(node.store.partitions[partition])
    first = min((0, 1, 2), key=lambda index: scene.process(index).me)
    lose(scene.node(first), *map(bytes.decode, keys))
    repair(scene, 0, f"PARTITION {partition}")
    scene.run(3.0)
    assert all(held_record(scene.process(first), key) for key in keys)


# --- broken links and slow disks


@pytest.mark.slow
def test_an_exchange_ends_when_its_link_breaks_or_the_other_node_dies(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = Scene(nodes=2, directives=NEVER, delay_s=(0.2, 0.3))
    fill(scene, 1)
    repair(scene)
    asking = working(scene)
    exchanges = scene.node(asking).anti_entropy
    scene.world.network.reset(scene.process(asking), scene.process(1 - asking))
    scene.run(3.0)
    assert exchanges.figures.exchanges_failed == 1
    # This is no reason to wait longer for answers.
    assert [pair.backoff.factor for pair in exchanges._pairs.values()] == [1]
    make_exchanges_last(monkeypatch, seconds=10)
    lose(scene.node(1), "k0")
    repair(scene)
    scene.run(3.0)
    assert exchanges._exchange is not None
    scene.process(1 - asking).kill()
    scene.run(10.0)
    assert exchanges._exchange is None


@pytest.mark.slow
@pytest.mark.parametrize(("slowness", "count"), [(100.0, 120), (1000.0, 30)], ids=["many reads", "long reads"])
def test_an_exchange_waits_for_a_slow_disk(slowness: float, count: int) -> None:
    scene = Scene(
        nodes=3, directives={**NO_HINTS, "anti-entropy-interval": "600", "maxmemory": "500"}, memtable_bytes=1 << 10
    )
    differ(scene, count)
    for process, node in scene.world.nodes():
        assert not node.store.residency.resident
        process.disk.slowness, process.disk.sync_s = slowness, (0.0, 0.0)
    scene.mend(*both_ways(2, 0, 1))
    scene.wait_until(lambda: scene.differences() == [], within_s=500.0, step_s=5.0)


# --- the hash trees


@pytest.mark.slow
def test_the_trees_are_rebuilt_after_flushall() -> None:
    scene = Scene(
        nodes=3, directives={**ON_DISK, "anti-entropy-interval": "2", "sloppy-quorum": "no"}, memtable_bytes=1 << 12
    )
    fill(scene, 60, f"old{PADDING}")
    scene.cut(*both_ways(2, 0, 1))
    scene.run(8.0)
    scene.ask(0, "FLUSHALL")
    for number in range(0, 60, 2):
        assert scene.ask(0, f"SET k{number} new{PADDING}") == [b"OK"]
    # Node 2 learns of FLUSHALL together with the later writes.
    mend(scene)
    scene.run(15.0)
    assert [node.anti_entropy.info()["tree_partitions_unread"] for _, node in scene.world.nodes()] == [0, 0, 0]
    assert list(check_trees(scene.world)) == []
    assert scene.differences() == []
    assert scene.ask(2, "DBSIZE") == [30]


def write_all(node: Node, keys: list[bytes]) -> None:
    """Have the trees take in a change of each of these keys."""
    for key in keys:
        if record := node.store.get(key):
            node.store.replace(node.store.partition(key), key, record)


@pytest.mark.slow
def test_nodes_under_full_load_do_not_keep_each_other_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    def step(self: Background) -> Iterator[Rest]:
        yield Rest(self._turn.now + 0.01)

    monkeypatch.setattr(Background, "step", step)
    monkeypatch.setattr(local_node, "CHANGES_PER_STEP", 1)
    monkeypatch.setattr(anti_entropy.AntiEntropy, "follow", lambda self: setattr(self, "follow_at", math.inf))
    scene = Scene(nodes=3, directives=RARELY)
    keys = [b"k%d" % number for number in range(300)]
    for key in keys:
        assert scene.ask(0, f"SET {key.decode()} v") == [b"OK"]
    scene.run(10.0)
    for _, node in scene.world.nodes():
        node.topology.returns.update({peer: count + 1 for peer, count in node.topology.returns.items()})
    # The trees need three seconds to take in these changes.
    for _ in range(1200):
        for _, node in scene.world.nodes():
            write_all(node, keys)
        scene.run(0.05)
    assert [node.anti_entropy.figures.exchanges for _, node in scene.world.nodes()] == [4, 4, 4]


@pytest.mark.slow
def test_a_node_asks_again_while_the_trees_of_the_other_one_are_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(anti_entropy.AntiEntropy, "follow", lambda self: setattr(self, "follow_at", math.inf))
    monkeypatch.setattr(local_node, "CHANGES_PER_STEP", 5)
    monkeypatch.setattr(exchange, "FOLLOW_S", 0.0)
    scene = Scene(nodes=3, directives=NEVER)
    fill(scene, 60)
    fill(scene, 60)
    assert min(node.store.tree_changes.count() for _, node in scene.world.nodes()) == 60
    lose(scene.node(1), "k1", "k2")
    repair(scene)
    scene.run(3.0)
    assert scene.differences() == []
    assert repair(scene, 0, "STATUS")["total"]["failures"] == []


@pytest.mark.slow
def test_the_changes_that_wait_for_the_trees_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(anti_entropy, "CHANGES_MAX", 1000)
    node = Scene(nodes=1, directives=NEVER).node(0)
    for turn in range(300):
        keys = [b"%d:%d" % (turn, number) for number in range(600)]
        for stamp in (2 * turn + 1, 2 * turn + 2):
            record = records.string(b"v", stamp=stamp, actor=bytes(8))
            node.store.merge_pairs([word for key in keys for word in (key, record)])
        node.anti_entropy.follow()
    assert node.store.tree_changes.count() < 20_000
