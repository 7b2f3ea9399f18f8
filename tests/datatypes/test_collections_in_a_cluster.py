"""Hashes, sets, sorted sets, lists and counters reach every replica, whatever happens to some of them."""

from __future__ import annotations

from typing import Any

import pytest

from respkv.versions.records import is_collection
from tests.simulation.scene import Scene, both_ways
from tests.support.equal_replicas import check_equal

KINDS = ("hash", "set", "sorted", "list", "counter", "gone")
FIRST = (
    "HSET hash{%s} a 1 b 2 c 3",
    "HINCRBY hash{%s} n 5",
    "SADD set{%s} a b c",
    "ZADD sorted{%s} 1 a 2 b 3 c",
    "RPUSH list{%s} a b c d",
    "INCRBY counter{%s} 5",
    "SADD gone{%s} a",
)
LATER = (
    "HDEL hash{%s} a",
    "HSET hash{%s} b 9 d 4",
    "HINCRBY hash{%s} n 2",
    "SREM set{%s} a",
    "SADD set{%s} d",
    "ZINCRBY sorted{%s} 5 a",
    "ZREM sorted{%s} b",
    "LPOP list{%s}",
    "LPUSH list{%s} z",
    "INCR counter{%s}",
    "DEL gone{%s}",
)
READS = (
    "HGETALL hash{%s}",
    "SMEMBERS set{%s}",
    "ZRANGE sorted{%s} 0 -1 WITHSCORES",
    "LRANGE list{%s} 0 -1",
    "GET counter{%s}",
    "EXISTS gone{%s}",
)
FOUND = [
    [b"b", b"9", b"c", b"3", b"d", b"4", b"n", b"7"],
    [b"b", b"c", b"d"],
    [b"c", b"3", b"a", b"6"],
    [b"z", b"b", b"c", b"d"],
    b"6",
    0,
]
TAGS = [str(number) for number in range(12)]


def play(scene: Scene, index: int, commands: tuple[str, ...]) -> None:
    for tag in TAGS:
        replies = scene.ask(index, *(command % tag for command in commands))
        assert not any(isinstance(reply, Exception) for reply in replies), replies


def check(scene: Scene) -> None:
    """All replicas are equal, and clients find what was written."""
    check_equal(scene)
    for index in range(len(scene.world.processes)):
        for tag in TAGS:
            replies: list[Any] = scene.ask(index, *(read % tag for read in READS))
            fields, members, *others = replies
            pairs = sorted(zip(fields[::2], fields[1::2], strict=True))
            assert [[word for pair in pairs for word in pair], sorted(members), *others] == FOUND


def freeze(scene: Scene) -> None:
    """Move everything to the tables, and delete the log."""
    for _, node in scene.world.nodes():
        node.freeze_soon()
    scene.run(3.0)


@pytest.mark.slow
@pytest.mark.parametrize("from_tables", [False, True])
def test_restart_of_all_nodes(*, from_tables: bool) -> None:
    scene = Scene()
    play(scene, 0, FIRST)
    if from_tables:
        freeze(scene)
    play(scene, 1, LATER)
    for process in scene.world.processes:
        process.kill()
    for process in scene.world.processes:
        process.start()
    scene.run(3.0)
    scene.wait_for_rest()
    check(scene)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 5])
def test_hints_for_a_node_that_was_away(nodes: int) -> None:
    scene = Scene(nodes=nodes, directives={"anti-entropy-interval": "0"})
    play(scene, 0, FIRST)
    scene.process(2).kill()
    scene.run(3.0)
    play(scene, 1, LATER)
    scene.process(2).start()
    scene.run(5.0)
    scene.wait_for_rest()
    check(scene)
    assert scene.strays() == []


@pytest.mark.slow
def test_writes_of_a_node_that_dies_before_it_can_send_them() -> None:
    scene = Scene(directives={"anti-entropy-interval": "0", "write-quorum": "one", "read-quorum": "all"})
    play(scene, 0, FIRST)
    scene.cut((0, 1), (0, 2))
    keys = [tag for tag in TAGS if scene.world.primaries(tag.encode())[0].index == 0]
    for tag in keys:
        scene.send(0, f"SADD set{{{tag}}} last")
    scene.run(0.01)
    scene.process(0).kill()
    scene.mend((0, 1), (0, 2))
    scene.process(0).start()
    scene.run(5.0)
    scene.wait_for_rest()
    check_equal(scene)


@pytest.mark.slow
def test_node_that_lost_its_data() -> None:
    scene = Scene(nodes=5)
    play(scene, 0, FIRST)
    freeze(scene)
    play(scene, 1, LATER)
    scene.process(2).kill(emptied=True)
    scene.process(2).start()
    scene.run(10.0)
    scene.wait_for_rest()
    check(scene)


@pytest.mark.slow
def test_anti_entropy_finds_what_hints_have_lost() -> None:
    directives = {"anti-entropy-interval": "1", "max-hints-size": "1", "sloppy-quorum": "no", "read-repair": "off"}
    scene = Scene(directives=directives)
    play(scene, 0, FIRST)
    scene.cut(*both_ways(2, 0, 1), breaks=True)
    scene.run(3.0)
    play(scene, 1, LATER)
    scene.mend(*both_ways(2, 0, 1), breaks=True)
    scene.run(20.0)
    scene.wait_for_rest()
    check(scene)


@pytest.mark.slow
def test_change_of_the_replication_factor() -> None:
    scene = Scene(nodes=5, directives={"replication-factor": "2"})
    play(scene, 0, FIRST)
    assert scene.ask(0, "CONFIG SET replication-factor 4") == [b"OK"]
    play(scene, 1, LATER)
    scene.run(10.0)
    scene.wait_for_rest()
    check(scene)
    assert scene.ask(0, "CONFIG SET replication-factor 2") == [b"OK"]
    scene.run(10.0)
    scene.wait_for_rest()
    check(scene)
    assert scene.strays() == []


def collections_count(scene: Scene) -> int:
    return sum(
        is_collection(record)
        for _, node in scene.world.nodes()
        for records in node.store.partitions
        for record in records.values()
    )


@pytest.mark.slow
@pytest.mark.parametrize("from_tables", [False, True])
def test_expired_collections_are_deleted_by_their_leaders(*, from_tables: bool) -> None:
    scene = Scene(
        directives={"sloppy-quorum": "no", "tombstone-grace": "1000", **({"maxmemory": "2000"} if from_tables else {})}
    )
    play(scene, 0, ("SADD set{%s} a b", "PEXPIRE set{%s} 6000", "SADD stays{%s} a"))
    if from_tables:
        freeze(scene)
    scene.process(1).kill()
    scene.process(2).kill()
    scene.run(10.0)
    # A replica that is alone removes nothing. Another node may have changed the expiry.
    store = scene.node(0).store
    assert store.keys_count() == 2 * len(TAGS)
    scene.process(1).start()
    scene.process(2).start()
    scene.run(30.0)
    scene.wait_for_rest()
    assert [node.store.keys_count() for _, node in scene.world.nodes()] == [len(TAGS)] * 3
    assert sum(node.statistics.expired_keys for _, node in scene.world.nodes()) == len(TAGS)
    check_equal(scene)


@pytest.mark.slow
def test_flushall_removes_all_elements() -> None:
    scene = Scene()
    play(scene, 0, FIRST)
    assert scene.ask(1, "FLUSHALL") == [b"OK"]
    scene.run(1.0)
    assert collections_count(scene) == 0
    play(scene, 0, ("SADD set{%s} new",))
    freeze(scene)
    for process in scene.world.processes:
        process.kill()
        process.start()
    scene.run(3.0)
    scene.wait_for_rest()
    assert [scene.ask(2, f"SMEMBERS set{{{tag}}}", f"EXISTS hash{{{tag}}}") for tag in TAGS] == [[[b"new"], 0]] * len(
        TAGS
    )
    check_equal(scene)


@pytest.mark.slow
def test_little_memory() -> None:
    scene = Scene(directives={"maxmemory": "2000"}, memtable_bytes=1 << 13)
    play(scene, 0, FIRST)
    freeze(scene)
    play(scene, 1, LATER)
    freeze(scene)
    assert not any(node.store.residency.resident for _, node in scene.world.nodes())
    check(scene)


@pytest.mark.slow
def test_reads_repair_collections_that_leave_memory_meanwhile() -> None:
    quorums = {"read-quorum": "one", "write-quorum": "one", "sloppy-quorum": "no", "max-hint-window": "0"}
    scene = Scene(
        directives={**quorums, "anti-entropy-interval": "0", "maxmemory": "2000"},
        memtable_bytes=1 << 13,
        delay_s=(0.01, 0.02),
    )
    scene.process(1).kill()
    scene.process(2).kill()
    scene.run(10.0)
    play(scene, 0, ("SADD set{%s} a b",))
    freeze(scene)
    scene.process(1).start()
    scene.process(2).start()
    scene.run(5.0)
    scene.wait_for_rest()
    assert scene.differences()
    assert scene.ask(0, "CONFIG SET read-quorum all") == [b"OK"]
    scene.run(1.0)
    for tag in TAGS:
        scene.send(1, f"SCARD set{{{tag}}}")
        scene.run(0.003)
    scene.run(1.0)
    check_equal(scene)


@pytest.mark.slow
def test_a_fallback_without_the_collection_is_not_synced_with() -> None:
    """Two of three replicas are down.

    Comparing their fallbacks with the last one, element by element, made each command time out.
    """
    scene = Scene(
        nodes=5,
        directives={"replication-factor": "3", "read-quorum": "2", "write-quorum": "2", "anti-entropy-interval": "0"},
    )
    words = " ".join(f"f{number} {number}" for number in range(600))
    assert scene.ask(0, f"HSET large {words}") == [600]
    first, *others = scene.world.primaries(b"large")
    for process in others:
        process.kill()
    scene.run(5.0)
    executor = scene.node(first.index).executor
    synced: list[object] = []
    executor.others.hold = lambda _, unequal: synced.append(unequal)
    assert scene.ask(first.index, "HGET large f5", "HSET large new 1", "HLEN large") == [b"5", 1, 601]
    assert scene.ask(first.index, "HDEL large new", "HLEN large") == [1, 600]
    assert synced == []
    for process in others:
        process.start()
    scene.wait_for_rest()
    assert scene.differences() == scene.strays() == []


@pytest.mark.slow
def test_a_longer_expiry_on_one_side_of_a_cut_keeps_a_collection() -> None:
    """The other side deleted it at the old time.

    Earlier tests had a strict quorum, and random seeds excuse keys that had an expiry.
    """
    scene = Scene(nodes=5)
    keys = [tag for tag in TAGS if any(process.index < 2 for process in scene.world.primaries(tag.encode()))]
    for key in keys:
        assert scene.ask(0, f"HSET {key} a 1", f"EXPIRE {key} 10") == [1, 1]
    cut = both_ways(0, 2, 3, 4) + both_ways(1, 2, 3, 4)
    scene.cut(*cut)
    scene.run(6.0)
    assert scene.ask(0, *(f"EXPIRE {key} 999" for key in keys)) == [1] * len(keys)
    scene.run(7.0)
    scene.mend(*cut)
    scene.wait_for_rest()
    assert scene.ask(4, *(f"HGET {key} a" for key in keys)) == [b"1"] * len(keys)
