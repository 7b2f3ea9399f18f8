"""Nodes that were away for too long are rebuilt, and N changes while nodes fail."""

from __future__ import annotations

import pytest

from respkv.cluster.published import MOVES
from respkv.config.shared_config import marked_nodes
from respkv.ids import NodeId
from respkv.placement.ring import BOTH, COPY
from respkv.repair.rebalancing.moving import is_done
from respkv.simulation.checks.copies import held_record
from respkv.versions import records
from tests.simulation.scene import Scene, both_ways

FIVE = {"replication-factor": "3", "sloppy-quorum": "no", "max-downtime": "10"}
TOO_LONG_S = 22.0
"""After this time, a node that is away has been marked, if it may be."""
KEYS = [f"k{number}" for number in range(60)]


def fill(scene: Scene) -> None:
    assert scene.ask(0, *(f"SET {key} v" for key in KEYS)) == [b"OK"] * len(KEYS)
    scene.wait_for_rest()


def settle(scene: Scene) -> None:
    scene.run(3.0)
    scene.wait_for_rest()
    scene.run(5.0)


def ask_all(scene: Scene, *lines: str) -> list[list[object]]:
    """Ask every node. Return the different answers."""
    answers = [scene.ask(process.index, *lines) for process in scene.world.processes]
    return [answer for number, answer in enumerate(answers) if answer not in answers[:number]]


def marked(scene: Scene) -> set[NodeId]:
    """Return the nodes that any live node knows to be marked."""
    return {each for _, node in scene.world.nodes() for each in marked_nodes(node.cluster.config)}


def incarnations(scene: Scene) -> list[int]:
    return [process.incarnation for process in scene.world.processes]


@pytest.mark.slow
def test_node_that_was_away_for_too_long_is_rebuilt_and_brings_nothing_back() -> None:
    scene = Scene(nodes=5, directives={**FIVE, "max-downtime": "30", "tombstone-grace": "5"})
    key, kept = scene.key_of(primary=4), scene.key_of(primary=0)
    assert scene.ask(0, f"SET {key} old", f"SET {kept} kept") == [b"OK", b"OK"]
    scene.wait_for_rest()
    scene.process(4).kill()
    scene.run(5.0)
    assert scene.ask(0, f"DEL {key}") == [1]
    scene.run(20.0)
    # The tombstone stays as long as the node may return with its data.
    others = scene.world.processes[:4]
    assert any(held_record(process, key.encode()) for process in others)
    scene.wait_until(lambda: not any(held_record(process, key.encode()) for process in others))
    assert all(marked_nodes(node.cluster.config) == {scene.process(4).me} for _, node in scene.world.nodes())
    assert not any(node.hints.rows for _, node in scene.world.nodes())
    scene.process(4).start()
    settle(scene)
    assert ask_all(scene, f"GET {key}", f"GET {kept}") == [[None, b"kept"]]
    assert not marked(scene)
    assert scene.process(4).incarnation == 3
    assert not any(held_record(process, key.encode()) for process in scene.world.processes)
    assert scene.differences() == []


@pytest.mark.slow
@pytest.mark.parametrize("max_downtime_s", [10, 600])
def test_nobody_copies_from_a_node_that_has_to_set_aside_its_data(max_downtime_s: int) -> None:
    scene = Scene(
        nodes=5, directives={**FIVE, "max-downtime": str(max_downtime_s), "tombstone-grace": "5"}, sync_s=(0.3, 0.5)
    )
    key = scene.key_of(primary=4)
    _, lost, other = [process.index for process in scene.world.primaries(key.encode())]
    assert scene.ask(0, f"SET {key} old") == [b"OK"]
    scene.wait_for_rest()
    scene.process(4).kill()
    scene.run(5.0)
    is_marked_by_operator = max_downtime_s > 60
    if is_marked_by_operator:
        assert scene.ask(other, f"RESPKV REBUILD {scene.process(4).me}") == [b"OK"]
    assert scene.ask(other, f"DEL {key}") == [1]
    scene.wait_until(lambda: not any(held_record(scene.process(index), key.encode()) for index in range(4)))
    assert marked(scene) == {scene.process(4).me}
    scene.process(lost).kill(emptied=True)
    scene.process(lost).start()
    scene.run(3.0)
    assert scene.node(lost).rebuild.needed
    scene.process(4).start()
    if is_marked_by_operator:
        # The other node asks for data before this one hears of its mark.
        cluster = scene.node(4).cluster
        adopt, cluster.adopt = cluster.adopt, lambda value: False
        scene.run(1.0)
        cluster.adopt = adopt
    settle(scene)
    assert ask_all(scene, f"GET {key}") == [[None]]
    assert scene.process(4).incarnation == 3
    assert scene.differences() == []


@pytest.mark.slow
def test_cluster_that_slept_as_a_whole_keeps_its_data() -> None:
    scene = Scene(nodes=5, directives=FIVE)
    assert scene.ask(0, "SET k v") == [b"OK"]
    scene.run(2.0)
    for process in scene.world.processes:
        process.kill(power_lost=True)
    scene.run(100.0)
    for process in scene.world.processes:
        process.start()
    settle(scene)
    assert not marked(scene)
    assert ask_all(scene, "GET k") == [[b"v"]]
    assert incarnations(scene) == [2] * 5


@pytest.mark.slow
def test_minority_marks_nobody() -> None:
    scene = Scene(nodes=5, directives=FIVE)
    scene.cut(*both_ways(0, 2, 3, 4), *both_ways(1, 2, 3, 4))
    scene.run(TOO_LONG_S)
    assert not any(marked_nodes(scene.node(index).cluster.config) for index in (0, 1))
    # The majority marks at most one of the two, because they share partitions.
    assert len(marked(scene)) <= 1
    assert marked(scene) <= {scene.process(0).me, scene.process(1).me}


@pytest.mark.slow
def test_operator_has_a_node_rebuilt_once() -> None:
    scene = Scene(nodes=5, directives=FIVE)
    fill(scene)
    command = f"RESPKV REBUILD {scene.process(3).me}"
    assert scene.ask(0, command) == [b"OK"]
    # A second mark would set aside what was just copied.
    assert str(scene.ask(0, command)[0]).startswith("ERR it is marked already")
    settle(scene)
    assert scene.process(3).incarnation == 2
    assert not marked(scene)
    assert scene.ask(3, *(f"GET {key}" for key in KEYS)) == [b"v"] * len(KEYS)
    assert scene.differences() == []
    assert scene.ask(0, command) == [b"OK"]


@pytest.mark.slow
def test_n_rises_and_falls_while_nodes_are_away_and_restart() -> None:
    scene = Scene(nodes=5, directives={"replication-factor": "1", "sloppy-quorum": "no"})
    written: dict[str, bytes] = {}

    def write(text: str) -> None:
        for index, key in enumerate(KEYS):
            asked = next(number for number in (index % 5, 0, 1, 2, 3, 4) if scene.process(number).node is not None)
            if scene.ask(asked, f"SET {key} {text}") == [b"OK"]:
                written[key] = text.encode()

    write("first")
    for n, victim in ((3, 1), (5, 2), (2, 4)):
        assert scene.ask(0, f"CONFIG SET replication-factor {n}") == [b"OK"]
        scene.run(0.15)
        scene.process(victim).kill()
        write(f"{n}-away")
        scene.run(4.0)
        scene.process(0).kill()
        scene.run(1.0)
        scene.process(0).start()
        scene.process(victim).start()
        scene.run(1.0)
        write(f"{n}-back")
        settle(scene)
        assert [node.coordinator.quorum.n for _, node in scene.world.nodes()] == [n] * 5
        assert ask_all(scene, "DBSIZE", *(f"GET {key}" for key in written)) == [[len(written), *written.values()]]
        assert scene.differences() + scene.strays() == []
    assert set(written) == set(KEYS)


@pytest.mark.slow
def test_added_replica_that_loses_its_data_copies_it_again_before_it_counts() -> None:
    scene = Scene(nodes=5, directives={**FIVE, "write-quorum": "all", "read-quorum": "one"})
    fill(scene)
    assert scene.ask(0, "CONFIG SET replication-factor 4") == [b"OK"]
    scene.process(4).stop(20.0)
    scene.run(8.0)
    node = scene.node(1)
    assert node.cluster.ring.stage == COPY
    assert is_done(node.membership.application_value(node.me, MOVES), node.cluster.ring.epoch)
    # The small files are still there, as after a start that found damage.
    for partition, in_memory in enumerate(node.store.partitions):
        for key in list(in_memory):
            node.store.forget(partition, key)
    node.rebuild.begin("the test deleted its data")
    scene.run(5.0)
    assert node.coordinator.quorum.n == 3
    while node.coordinator.quorum.n == 3 or node.rebuild.needed:
        scene.run(0.01)
    held = [key for key in KEYS if node.me in node.coordinator.table.primaries(node.store.partition(key.encode()))]
    assert len(held) > 0.7 * len(KEYS)
    assert [key for key in held if not node.store.get(key.encode())] == []


@pytest.mark.slow
@pytest.mark.parametrize("stage", [COPY, BOTH])
def test_node_that_loses_all_data_while_n_falls_is_rebuilt(stage: int) -> None:
    scene = Scene(nodes=5, directives=FIVE)
    fill(scene)
    assert scene.ask(0, "CONFIG SET replication-factor 2") == [b"OK"]
    while scene.node(0).cluster.ring.stage != stage:
        scene.run(0.01)
    scene.process(4).stop(5.0)
    scene.process(1).kill(emptied=True)
    scene.process(1).start()
    scene.run(10.0)
    settle(scene)
    assert [node.coordinator.quorum.n for _, node in scene.world.nodes()] == [2] * 5
    assert scene.ask(1, *(f"GET {key}" for key in KEYS)) == [b"v"] * len(KEYS)
    assert scene.differences() + scene.strays() == []


@pytest.mark.slow
def test_node_that_was_cut_off_for_too_long_restarts_by_itself() -> None:
    scene = Scene(nodes=5, directives=FIVE)
    key = scene.key_of(primary=4)
    assert scene.ask(0, f"SET {key} old") == [b"OK"]
    scene.wait_for_rest()
    cut = both_ways(4, 0, 1, 2, 3)
    scene.cut(*cut)
    scene.run(8.0)
    assert scene.ask(0, f"DEL {key}") == [1]
    scene.run(TOO_LONG_S)
    for index in range(4):
        store = scene.node(index).store
        store.forget(store.partition(key.encode()), key.encode())
        scene.node(index).hints.forget_all()
    assert held_record(scene.process(4), key.encode())
    scene.mend(*cut)
    settle(scene)
    assert scene.process(4).incarnation == 2
    assert ask_all(scene, f"GET {key}") == [[None]]
    assert not any(held_record(process, key.encode()) for process in scene.world.processes)


@pytest.mark.slow
def test_node_whose_writes_may_be_nowhere_else_is_not_marked() -> None:
    scene = Scene(nodes=5, directives={**FIVE, "write-quorum": "one"})
    scene.process(4).kill()
    scene.run(TOO_LONG_S)
    assert not marked(scene)
    (refused,) = scene.ask(0, f"RESPKV REBUILD {scene.process(4).me}")
    assert str(refused).startswith("ERR some keys have only 2 other complete replicas, and 3 are needed")


def find_damage(scene: Scene, index: int, key: str) -> None:
    """A node finds damage in its log.

    Its old data has a value that was deleted, and whose tombstone was deleted everywhere.
    """
    node = scene.node(index)
    old = records.string(b"old", stamp=(node.context.turn.wall_ms - 60_000) << 16, actor=b"long ago")
    node.store.merge(node.store.partition(key.encode()), key.encode(), old)
    node.rebuild.begin("the log is damaged", is_damaged=True)


@pytest.mark.slow
@pytest.mark.parametrize("is_copied", [False, True])
def test_damaged_node_brings_nothing_back(*, is_copied: bool) -> None:
    """Neither by itself, nor through another node that is rebuilt at the same time."""
    scene = Scene(nodes=5, directives={**FIVE, "write-quorum": "all", "read-quorum": "one"} if is_copied else FIVE)
    key, kept = scene.key_of(primary=4), scene.key_of(primary=0)
    lost = scene.world.primaries(key.encode())[1]
    assert scene.ask(0, f"SET {kept} kept") == [b"OK"]
    scene.wait_for_rest()
    if is_copied:
        lost.kill(emptied=True)
    find_damage(scene, 4, key)
    if is_copied:
        lost.start()
    settle(scene)
    scene.run(TOO_LONG_S)
    assert ask_all(scene, f"GET {key}", f"GET {kept}") == [[None, b"kept"]]
    assert not marked(scene)
    assert scene.differences() == []


@pytest.mark.slow
@pytest.mark.parametrize("more", [{}, {"write-quorum": "one"}])
def test_damaged_node_keeps_what_may_be_the_last_copy(more: dict[str, str]) -> None:
    """All nodes are damaged at once, or a write quorum of one allows that other replicas lack a write."""
    scene = Scene(nodes=3, directives={**FIVE, **more})
    for index in [1] if more else range(3):
        find_damage(scene, index, "k")
    settle(scene)
    scene.run(TOO_LONG_S)
    assert not marked(scene)
    assert incarnations(scene) == [1] * 3
    assert ask_all(scene, "GET k") == [[b"old"]]


@pytest.mark.slow
def test_nobody_is_marked_while_another_replica_lacks_data() -> None:
    """A write that both have acknowledged may only be on the disk of the node that is away."""
    scene = Scene(nodes=3, directives=FIVE)
    scene.cut(*both_ways(0, 2))
    assert scene.ask(1, "SET k v") == [b"OK"]
    scene.run(0.1)
    store = scene.node(2).store
    store.forget(store.partition(b"k"), b"k")
    scene.process(1).kill()
    scene.process(0).kill(emptied=True)
    scene.mend(*both_ways(0, 2))
    scene.process(0).start()
    scene.run(TOO_LONG_S)
    assert not marked(scene)
    (refused,) = scene.ask(2, f"RESPKV REBUILD {scene.process(1).me}")
    assert str(refused).startswith("ERR some keys have only 1 other complete replicas, and 2 are needed")
    scene.process(1).start()
    settle(scene)
    assert ask_all(scene, "GET k") == [[b"v"]]


@pytest.mark.slow
def test_two_sides_of_a_cut_cannot_have_each_other_rebuilt() -> None:
    """Both replicas that had acknowledged a write set it aside, and the third one had missed it."""
    scene = Scene(nodes=3, directives=FIVE)
    scene.process(2).kill()
    scene.run(5.0)
    assert scene.ask(0, "SET k v") == [b"OK"]
    cut = [*both_ways(0, 1, 2), *both_ways(1, 2)]
    scene.cut(*cut)
    scene.process(2).start()
    scene.run(10.0)
    refused = scene.ask(0, f"RESPKV REBUILD {scene.process(1).me}") + scene.ask(
        1, f"RESPKV REBUILD {scene.process(0).me}"
    )
    assert all(str(reply).startswith("ERR this node cannot reach more than half of the members") for reply in refused)
    scene.mend(*cut)
    settle(scene)
    assert ask_all(scene, "GET k") == [[b"v"]]


@pytest.mark.slow
def test_only_one_of_two_nodes_that_operators_name_at_the_same_time_is_rebuilt() -> None:
    """Two nodes that had not heard of each other's mark both set aside what they had acknowledged."""
    scene = Scene(nodes=3, directives=FIVE)
    replies: list[bytes] = []
    for asked, other in ((0, 1), (1, 0)):
        node = scene.node(asked)
        node.operations.start(node.downtime.mark(scene.process(other).me), on_done=replies.append)
    settle(scene)
    assert sorted(reply[:4] for reply in replies) == [b"+OK\r", b"-ERR"], replies
    assert sorted(incarnations(scene)) == [1, 1, 2]


@pytest.mark.slow
def test_no_live_node_is_rebuilt_while_there_are_hints() -> None:
    """Two fallbacks set aside what they had acknowledged, and then so did the only replica with the write."""
    scene = Scene(nodes=5, directives={**FIVE, "sloppy-quorum": "yes", "anti-entropy-interval": "0"})
    first, *full = scene.world.primaries(b"k")
    for process in full:
        process.press(free_bytes=1000)
    scene.run(1.5)
    assert scene.ask(first.index, "SET k v") == [b"OK"]
    scene.run(3.0)
    fallbacks = [process for process in scene.world.processes if process not in {first, *full}]
    replies = []
    for process in (*fallbacks, first):
        replies += scene.ask(full[0].index, f"RESPKV REBUILD {process.me}")
        scene.run(10.0)
    assert all("are not delivered yet; nothing was done" in str(reply) for reply in replies)
    for process in full:
        process.press(free_bytes=1 << 40)
    settle(scene)
    assert ask_all(scene, "GET k") == [[b"v"]]
    assert scene.ask(full[0].index, f"RESPKV REBUILD {fallbacks[0].me}") == [b"OK"]


@pytest.mark.slow
def test_count_of_downtime_survives_restarts() -> None:
    # The count is saved once a minute.
    scene = Scene(nodes=5, directives={**FIVE, "max-downtime": "100"})
    scene.process(4).kill()
    scene.run(70.0)
    for index in range(4):
        scene.process(index).kill()
        scene.process(index).start()
        scene.run(5.0)
    scene.run(40.0)
    assert marked(scene) == {scene.process(4).me}


@pytest.mark.slow
def test_node_that_is_marked_during_a_rebuild_begins_anew() -> None:
    # It asked for one turn after another until the mark was on its disk, and used all of its processor.
    scene = Scene(nodes=5, directives=FIVE, sync_s=(0.3, 0.5))
    fill(scene)
    scene.process(3).kill(emptied=True)
    scene.run(0.1)
    scene.process(3).start()
    cut = [(3, other) for other in (1, 2, 4)]
    scene.cut(*cut)
    scene.run(2.0)
    assert scene.node(3).rebuild.needed
    scene.send(0, f"RESPKV REBUILD {scene.process(3).me}")
    scene.run(2.0)
    scene.mend(*cut)
    settle(scene)
    assert scene.process(3).incarnation == 3
    assert not marked(scene)
    assert scene.ask(3, *(f"GET {key}" for key in KEYS)) == [b"v"] * len(KEYS)


def test_held_node_counts_again_when_max_downtime_is_turned_off() -> None:
    scene = Scene(nodes=2, directives={"max-downtime": "30"})
    assert scene.ask(0, "SET k v") == [b"OK"]
    scene.run(2.0)
    for index in range(2):
        scene.process(index).kill()
    scene.run(100.0)
    scene.process(0).start()
    scene.run(10.0)
    assert scene.node(0).rebuild.is_held
    scene.send(0, "CONFIG SET max-downtime 0")
    scene.run(10.0)
    assert not scene.node(0).rebuild.is_held


@pytest.mark.slow
def test_one_broken_path_marks_nobody() -> None:
    # The node that marks could not reach one that all others reached. That one set aside its data again and again.
    scene = Scene(nodes=3, directives={"max-downtime": "10"})
    leader, other, third = sorted(range(3), key=lambda index: scene.process(index).me)
    assert scene.ask(third, "SET k v") == [b"OK"]
    scene.cut(*both_ways(leader, other))
    scene.run(TOO_LONG_S)
    assert scene.ask(other, "GET k", "SET k w") == [b"v", b"OK"]
    assert not marked(scene)
    # Only the time in which nobody reaches it counts.
    scene.process(other).kill()
    scene.run(8.0)
    assert not marked(scene)
    scene.wait_until(lambda: marked(scene) == {scene.process(other).me})


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_copies_of_an_overruled_change_of_n_are_deleted(*, restarts: bool) -> None:
    """They stayed for ever, and so did every tombstone of their keys."""
    scene = Scene(nodes=5, directives={"replication-factor": "3", "tombstone-grace": "5"})
    cut = [pair for left in (0, 1, 2) for pair in both_ways(left, 3, 4)]
    scene.cut(*cut)
    scene.run(10.0)
    assert scene.ask(0, "CONFIG SET replication-factor 4") == [b"OK"]
    assert scene.ask(0, *(f"SET {key} v" for key in KEYS)) == [b"OK"] * len(KEYS)
    scene.mend(*cut)
    scene.wait_until(lambda: scene.world.is_connected() and scene.node(3).cluster.ring.stage, step_s=0.05)
    assert scene.ask(3, "CONFIG SET replication-factor 3") == [b"OK"]
    scene.wait_until(lambda: scene.node(0).coordinator.quorum.n == 4, step_s=0.05)
    assert sum(bool(held_record(process, KEYS[0].encode())) for process in scene.world.processes) >= 4
    for process in scene.world.processes[: 3 if restarts else 0]:
        process.kill()
        process.start()
        scene.run(3.0)
    settle(scene)
    assert [node.coordinator.quorum.n for _, node in scene.world.nodes()] == [3] * 5
    scene.wait_until(lambda: scene.differences() + scene.strays() == [])
    assert scene.ask(4, *(f"DEL {key}" for key in KEYS)) == [1] * len(KEYS)
    scene.wait_until(lambda: not any(any(node.store.key_counts.reapable) for _, node in scene.world.nodes()))


@pytest.mark.slow
def test_fallback_copy_without_room_for_a_hint_is_not_logged_again() -> None:
    scene = Scene(nodes=4, directives={"max-hints-size": "1", "write-quorum": "all", "anti-entropy-interval": "0"})
    key = scene.key_of(primary=0, without=3)
    scene.process(1).kill()
    scene.run(3.0)
    # One replica does not answer, so the write is still in flight when a freeze deletes the log.
    scene.cut((3, 2))
    scene.send(3, f"SET {key} v")
    scene.run(0.1)
    assert not held_record(scene.process(3), key.encode())
    scene.node(3).freeze_soon()
    scene.run(0.3)
    assert len(scene.node(3).coordinator.writes) == 1
    assert not any(key.encode() in body for _, body in scene.process(3).disk.log)
