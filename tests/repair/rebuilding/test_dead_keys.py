"""Dead keys do not pile up while nodes are away, and yet no write is lost and no deleted key returns."""

from __future__ import annotations

from typing import Any

import pytest

from respkv.cluster import published
from respkv.config.shared_config import marked_nodes
from respkv.placement.ring import BOTH
from respkv.simulation.checks.copies import held_record
from tests.simulation.scene import Scene, both_ways

LOW = {"min-downtime": "6", "max-dead-keys-size": "20kb", "tombstone-grace": "1", "ring-size": "16"}
"""The limit is about 60 dead keys."""
RATE = 20
LONG_S = 30


def start(directives: dict[str, str] | None = None, **scenario: Any) -> Scene:
    scene = Scene(directives=LOW | (directives or {}), **({"nodes": 3} | scenario))
    assert scene.ask(0, "SET kept v", "SET deleted v", "SADD members old") == [b"OK", b"OK", 1]
    scene.wait_for_rest()
    scene.run(2.0)
    return scene


def churn(scene: Scene, seconds: int) -> list[object]:
    """Write strings and counters that live for half a second, through the first node. Returns the replies."""
    replies: list[object] = []
    for _ in range(seconds):
        names = [f"{scene.world.schedule.now:.3f}:{number}" for number in range(RATE // 2)]
        lines = [(f"SET s{name} v PX 500", f"INCR c{name}", f"PEXPIRE c{name} 500") for name in names]
        replies += scene.ask(0, *(line for three in lines for line in three))
        scene.run(1.0)
    return replies


def marked(scene: Scene) -> set[int]:
    return {scene.world.index_of[each] for _, node in scene.world.nodes() for each in marked_nodes(node.cluster.config)}


def figure(scene: Scene, name: str, index: int = 0) -> Any:
    return scene.node(index).dead_keys.figures()[f"dead_keys{name}"]


def in_memory(scene: Scene, index: int) -> int:
    """Return how many records and hints a node has in memory."""
    node = scene.node(index)
    return sum(bool(record) for records in node.store.partitions for record in records.values()) + node.hints.count()


def settle(scene: Scene) -> None:
    scene.run(5.0)
    scene.wait_for_rest()
    scene.run(5.0)


def assert_on_all(scene: Scene, expected: dict[str, object]) -> None:
    for process in scene.world.processes:
        assert dict(zip(expected, scene.ask(process.index, *expected), strict=True)) == expected


@pytest.mark.slow
@pytest.mark.parametrize("scenario", [{}, {"nodes": 5}, {"regions": "eu eu eu us"}], ids=str)
def test_dead_keys_level_off_while_one_node_is_down(scenario: dict[str, Any]) -> None:
    scene = start({"db1-consistency": "linearizable"}, **scenario)
    assert scene.ask(1, "SELECT 1", "SET lock a", "SET token 7", "SELECT 0") == [b"OK"] * 4
    scene.run(1.0)
    scene.process(2).kill()
    scene.run(3.0)
    assert scene.ask(1, "DEL deleted members", "SELECT 1", "DEL lock", "SELECT 0") == [2, b"OK", 1, b"OK"]
    for _ in range(5):
        assert set(churn(scene, 12)) == {b"OK", 1}
        assert scene.ask(0, "DBSIZE") == [1]
    assert marked(scene) == {2}
    for process, _ in scene.world.nodes():
        assert figure(scene, "", process.index) < 20 * RATE
        assert not any(held_record(process, key) for key in (b"deleted", b"members"))
    scene.process(2).start()
    settle(scene)
    assert_on_all(scene, {"GET kept": b"v", "EXISTS deleted members": 0, "DBSIZE": 1})
    assert scene.ask(2, "SELECT 1", "MGET lock token") == [b"OK", [None, b"7"]]


@pytest.mark.slow
def test_evicted_keys_level_off_while_one_node_is_down() -> None:
    scene = start({"db1-maxmemory": "4kb", "db1-maxmemory-policy": "allkeys-lru"})
    scene.process(2).kill()
    scene.ask(0, "SELECT 1")
    for second in range(60):
        scene.ask(0, *(f"SET {second}:{number} v" for number in range(RATE)))
        scene.run(1.0)
    assert marked(scene) == {2}
    assert in_memory(scene, 0) < 25 * RATE


@pytest.mark.slow
@pytest.mark.parametrize("why", ["short restarts", "more data than dead keys", "max-downtime 0"])
def test_node_is_not_rebuilt_without_need(why: str) -> None:
    scene = start({"max-downtime": "0"} if why == "max-downtime 0" else {"tombstone-grace": "30"})
    if why == "more data than dead keys":
        scene.ask(0, *(f"SET large{number} {'v' * 50_000}" for number in range(10)))
        scene.run(3.0)
    for _ in range(3 if why == "short restarts" else 1):
        churn(scene, 5)
        scene.process(2).kill()
        churn(scene, 5 if why == "short restarts" else 20)
        scene.process(2).start()
    churn(scene, 5)
    assert not scene.node(2).rebuild.set_aside
    assert not marked(scene)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["cluster", "database", "connection", "raised since", "raised, and all restart"])
def test_node_that_may_acknowledge_alone_is_not_marked(how: str) -> None:
    scene = start()
    lowering = {"database": "CONFIG SET db1-write-quorum one", "connection": "RESPKV QUORUM W one"}
    assert scene.ask(2, lowering.get(how, "CONFIG SET write-quorum one"), "SELECT 1") == [b"OK", b"OK"]
    scene.run(12.0)
    scene.cut(*both_ways(2, 0, 1))
    assert scene.ask(2, "SET alone v") == [b"OK"]
    scene.run(3.0)
    if how.startswith("raised"):
        assert scene.ask(0, "CONFIG SET write-quorum quorum") == [b"OK"]
    for _ in range(2 * how.endswith("restart")):
        for process, _node in scene.world.nodes():
            process.kill()
        for index in range(2):
            scene.process(index).start()
        scene.run(3.0)
    churn(scene, LONG_S)
    assert not marked(scene)
    assert figure(scene, "_kept_because").endswith("by themselves, with W=1")
    scene.mend(*both_ways(2, 0, 1))
    if how.endswith("restart"):
        scene.process(2).start()
    settle(scene)
    assert scene.ask(0, "SELECT 1", "GET alone") == [b"OK", b"v"]


@pytest.mark.slow
def test_former_low_quorum_counts_only_until_the_replicas_are_compared() -> None:
    scene = start({"write-quorum": "one"})
    assert scene.ask(0, "CONFIG SET write-quorum quorum") == [b"OK"]
    scene.run(25.0)
    scene.process(2).kill()
    churn(scene, 15)
    assert marked(scene) == {2}


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("lowering", ["CONFIG SET write-quorum one read-quorum one", "RESPKV QUORUM W one R one"])
def test_marked_node_hands_over_what_it_acknowledged_with_a_quorum_that_nobody_knew(
    lowering: str, *, restarts: bool
) -> None:
    scene = start()
    assert scene.ask(0, "SET removed v") == [b"OK"]
    cut = both_ways(2, 0, 1)
    scene.cut(*cut)
    scene.run(5.0)
    large = "SADD large " + " ".join(map(str, range(2000)))
    assert scene.ask(2, lowering, "SET alone v", "DEL removed", large) == [b"OK", b"OK", 1, 2000]
    assert scene.ask(0, "DEL deleted") == [1]
    churn(scene, LONG_S)
    assert marked(scene) == {2}
    assert not held_record(scene.process(0), b"deleted")
    scene.mend(*cut)
    if restarts:
        scene.wait_until(
            lambda: marked_nodes(scene.node(2).cluster.config) and scene.node(2).cluster.is_saved(), step_s=0.01
        )
        scene.process(2).kill()
        scene.process(2).start()
    settle(scene)
    assert scene.node(2).rebuild.set_aside
    assert_on_all(scene, {"MGET alone kept deleted removed": [b"v", b"v", None, None], "SCARD large": 2000})


@pytest.mark.slow
@pytest.mark.parametrize("loses_disk", [False, True])
def test_second_node_that_fails_after_the_mark_loses_nothing(*, loses_disk: bool) -> None:
    """Only the marked node and the one that fails had acknowledged the write, and no hint was kept."""
    scene = start({"max-hints-size": "1", "anti-entropy-interval": "0", "read-repair": "off"})
    scene.cut(*both_ways(1, 0, 2))
    scene.run(4.0)
    assert scene.ask(0, "SET rare v") == [b"OK"]
    scene.process(2).kill()
    scene.mend(*both_ways(1, 0, 2))
    scene.run(3.0)
    assert not held_record(scene.process(1), b"rare")
    while not marked(scene):
        churn(scene, 1)
        assert scene.world.schedule.now < 60
    scene.run(1.0)
    scene.process(0).kill(emptied=loses_disk)
    scene.process(2).start()
    scene.run(15.0)
    assert scene.node(2).rebuild.set_aside
    assert scene.ask(2, "GET rare", "SET later v") == [b"v", b"OK"]
    scene.process(0).start()
    settle(scene)
    assert_on_all(scene, {"MGET rare later": [b"v", b"v"]})


@pytest.mark.slow
def test_member_of_an_earlier_release_is_not_marked() -> None:
    scene = start()
    node = scene.node(2)
    node.lowest_quorums.next_due = lambda: float("inf")
    node.membership.publish(published.LOWEST_W, "")
    scene.run(3.0)
    scene.process(2).kill()
    churn(scene, 15)
    assert not marked(scene)
    assert "runs an earlier release" in figure(scene, "_kept_because")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scenario", "far"),
    [({"nodes": 5}, [3, 4]), ({"regions": "eu eu us us"}, [2, 3])],
    ids=["sloppy", "region"],
)
def test_dead_keys_move_to_the_disk_in_a_larger_cut(scenario: dict[str, Any], far: list[int]) -> None:
    scene = start(**scenario)
    near = [process.index for process in scene.world.processes if process.index not in far]
    key = scene.key_of(primary=far[0])
    assert scene.ask(0, f"INCR {key}", f"EXPIRE {key} 15") == [1, 1]
    scene.run(1.0)
    cut = [pair for index in far for pair in both_ways(index, *near)]
    scene.cut(*cut)
    scene.run(5.0)
    assert scene.ask(far[0], "SET beyond v", f"PERSIST {key}") == [b"OK", 1]
    assert scene.ask(0, "DEL deleted") == [1]
    scene.process(0).press(free_bytes=1 << 30)
    churn(scene, 2 * LONG_S)
    assert not marked(scene)
    assert figure(scene, "") > LONG_S * RATE
    assert 86_400 < figure(scene, "_disk_left_s") < 30 * 86_400
    assert scene.ask(0, "DBSIZE")[0] <= 3
    assert max(in_memory(scene, index) for index in near) < 15 * RATE
    scene.process(1).kill()
    scene.process(1).start()
    scene.run(5.0)
    assert in_memory(scene, 1) < 15 * RATE
    assert scene.node(1).store.key_counts.size_of(range(16)) <= 3
    scene.mend(*cut)
    settle(scene)
    assert_on_all(scene, {f"MGET kept beyond deleted {key}": [b"v", b"v", None, b"1"], "DBSIZE": 4})
    nodes = [node for _, node in scene.world.nodes()]
    scene.wait_until(
        lambda: all(not node.store.residency.bounded and node.store.keys_count() <= 4 for node in nodes), within_s=200
    )
    scene.wait_until(lambda: max(sum(map(len, node.store.partitions)) for node in nodes) <= 4)
    assert scene.differences() + scene.strays() == []


@pytest.mark.slow
@pytest.mark.parametrize("maxmemory", ["0", "30kb"])
def test_expired_counters_that_have_to_stay_are_not_counted(maxmemory: str) -> None:
    scene = start({"write-quorum": "one", "maxmemory": maxmemory})
    assert scene.ask(1, "SELECT 1", "SET listed v") == [b"OK", b"OK"]
    scene.process(2).kill()
    churn(scene, 20)
    scene.node(0).freeze_soon()
    churn(scene, 20)
    assert not scene.node(0).store.residency.resident
    assert scene.node(0).store.keys_count() > 15 * RATE
    size, info = scene.ask(0, "DBSIZE", "INFO keyspace")
    assert size == 3
    assert b"db0:keys=3,expires=0," in info
    assert scene.node(1).membership.application_value(scene.process(0).me, published.KEYS) < 2 * RATE
    if maxmemory == "0":
        scene.run(1.0)
        assert scene.ask(1, "EVAL return(redis.call('keys','*')) 0") == [[b"listed"]]
    scene.process(2).start()
    scene.wait_until(lambda: all(node.store.keys_count() == 4 for _, node in scene.world.nodes()), within_s=30)
    assert_on_all(scene, {"SELECT 0": b"OK", "DBSIZE": 3})


@pytest.mark.slow
@pytest.mark.parametrize("w", ["quorum", "one"])
def test_hashes_whose_fields_have_all_expired_are_dead_keys(w: str) -> None:
    scene = start({"write-quorum": w})
    assert scene.ask(0, "HSET partly a 1 b 2", "HPEXPIRE partly 500 FIELDS 1 a", "EXPIRE kept 999") == [2, [1], 1]
    scene.process(2).kill()
    for second in range(LONG_S):
        for name in (f"{second}:{number}" for number in range(RATE // 2)):
            lines = (f"HPEXPIRE {name} 300 FIELDS 1 a", f"HPEXPIRE {name} 900 FIELDS 1 b")
            scene.send(0, f"HSET {name} a 1 b 2", *lines)
        scene.run(1.0)
    scene.run(2.0)
    assert marked(scene) == ({2} if w == "quorum" else set())
    assert w == "quorum" or in_memory(scene, 0) < 10 * RATE
    size, info = scene.ask(0, "DBSIZE", "INFO keyspace")
    assert size == 4
    assert b"db0:keys=4,expires=1," in info
    assert scene.ask(0, "HSET 0:0 c 3", f"HSET {name} c 3", "DBSIZE") == [1, 1, 6]
    scene.process(2).start()
    scene.wait_until(lambda: all(node.store.keys_count() == 6 for _, node in scene.world.nodes()))
    assert_on_all(scene, {"DBSIZE": 6, "HKEYS 0:0": [b"c"], "HKEYS partly": [b"b"]})


@pytest.mark.slow
def test_hints_are_left_alone_while_few_keys_are_dead() -> None:
    """Going through them loads values from the disk, and the hint of a deletion is worth keeping."""
    scene = start({"maxmemory": "20kb"})
    scene.process(2).kill()
    scene.run(3.0)
    scene.ask(0, "DEL deleted", *(f"SET {number} v" for number in range(300)))
    scene.run(5.0)
    node = scene.node(0)
    unloaded_total = node.statistics.unloaded_records_total
    scene.run(10.0)
    assert any(each.hints.is_held(b"deleted") for _, each in scene.world.nodes())
    assert node.statistics.unloaded_records_total == unloaded_total


@pytest.mark.slow
def test_marked_node_hands_over_its_first_writes_although_it_keeps_no_hints_any_more() -> None:
    scene = start({"max-hint-window": "12"})
    cut = both_ways(2, 0, 1)
    scene.cut(*cut)
    scene.run(3.0)
    assert scene.ask(0, "DEL deleted") == [1]
    churn(scene, 20)
    assert marked(scene) == {2}
    assert scene.ask(2, "RESPKV QUORUM W one R one", "SET alone v") == [b"OK", b"OK"]
    scene.run(3.0)
    scene.mend(*cut)
    settle(scene)
    assert scene.node(2).rebuild.set_aside
    assert_on_all(scene, {"MGET alone deleted": [b"v", None]})


@pytest.mark.slow
def test_marked_node_restarts_only_when_its_disk_says_that_it_has_handed_over() -> None:
    """Otherwise the start keeps the data, and the node restarts again and again."""
    scene = start()
    cut, process = both_ways(2, 0, 1), scene.process(2)
    scene.cut(*cut)
    scene.run(5.0)
    assert scene.ask(2, "RESPKV QUORUM W one R one", "SET alone v") == [b"OK", b"OK"]
    assert scene.ask(0, f"RESPKV REBUILD {process.me}") == [b"OK"]
    process.disk.sync_s = (2.0, 2.0)
    incarnation = process.incarnation
    scene.mend(*cut)
    scene.wait_until(lambda: process.incarnation != incarnation and process.node is not None, step_s=0.05)
    assert scene.node(2).rebuild.set_aside


@pytest.mark.slow
def test_marked_node_hands_over_to_another_region_if_it_has_become_the_only_replica_in_its_own() -> None:
    """It waited for ever for another replica in its region."""
    scene = Scene(regions="eu eu eu us", directives={"ring-size": "16"})
    keys = [f"k{number}" for number in range(20)]
    assert scene.ask(0, "CONFIG SET replication-factor 1") == [b"OK"]
    # A marked node holds up a move, so it is marked only when the last ring of the move has been proposed.
    others = [scene.node(index) for index in (0, 1, 3)]
    scene.wait_until(lambda: all(node.cluster.ring.stage == BOTH for node in others), step_s=0.01)
    scene.wait_until(lambda: not any(node.ring_changes._is_proposing for node in others), step_s=0.01)
    scene.wait_until(lambda: any(node.ring_changes._is_proposing for node in others), step_s=0.001)
    cut = both_ways(2, 0, 1, 3)
    scene.cut(*cut)
    scene.ask(0, f"RESPKV REBUILD {scene.process(2).me}")
    scene.run(5.0)
    assert marked(scene) == {2}
    assert scene.ask(2, "RESPKV QUORUM W one R one", *(f"SET {key} v" for key in keys)) == [b"OK"] * (1 + len(keys))
    assert not scene.node(0).cluster.ring.stage
    assert [2] in [scene.replicas(key, "eu") for key in keys]
    scene.mend(*cut)
    scene.wait_until(lambda: scene.process(2).wipes, within_s=20.0)
    scene.wait_for_rest()
    assert scene.ask(0, f"EXISTS {' '.join(keys)}") == [len(keys)]
