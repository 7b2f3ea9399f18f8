"""Nodes start again with edited files, while others change the shared config."""

from __future__ import annotations

from collections import Counter

import pytest

from respkv.config.origins import CHANGED
from tests.simulation.scene import Scene, both_ways


def restart(scene: Scene, index: int, directives: dict[str, str]) -> None:
    process = scene.process(index)
    if process.node is not None:
        process.kill()
    process.edits |= directives
    process.start()


def assert_everywhere(scene: Scene, expected: dict[str, str]) -> None:
    scene.wait_for_rest()
    scene.run(1.0)  # The members poll each other in the background.
    scene.wait_until(lambda: not any(node.cluster.config.transition for _, node in scene.world.nodes()))
    scene.wait_for_one_config()
    for _, node in scene.world.nodes():
        assert {name: node.settings.show(name) for name in expected} == expected


@pytest.mark.slow
def test_a_rolling_restart_gives_the_cluster_a_stricter_quorum() -> None:
    scene = Scene(nodes=3)
    for index in range(3):
        restart(scene, index, {"write-quorum": "all", "sloppy-quorum": "no"})
        assert_everywhere(scene, {"write-quorum": "all", "sloppy-quorum": "no"})
    scene.process(2).kill()
    scene.run(5.0)
    assert str(scene.ask(0, "SET k v")[0]).startswith("NOQUORUM")


@pytest.mark.slow
def test_edits_of_two_nodes_and_a_change_that_both_have_missed_all_stay() -> None:
    scene = Scene(nodes=3)
    scene.process(1).kill()
    scene.process(2).kill()
    scene.run(5.0)
    assert scene.ask(0, "CONFIG SET read-repair async") == [b"OK"]
    restart(scene, 1, {"max-siblings": "7"})
    restart(scene, 2, {"read-quorum": "one"})
    assert_everywhere(scene, {"read-repair": "async", "max-siblings": "7", "read-quorum": "one"})


@pytest.mark.slow
def test_an_edit_loses_against_a_command_that_its_node_has_missed() -> None:
    scene = Scene(nodes=3)
    scene.process(2).kill()
    scene.run(5.0)
    assert scene.ask(0, "CONFIG SET max-siblings 5") == [b"OK"]
    scene.run(1.0)
    for _ in range(2):
        restart(scene, 2, {"max-siblings": "7"})
        assert_everywhere(scene, {"max-siblings": "5"})
    assert len([line for _, line in scene.world.trace.lines if "but the cluster has a newer change" in line]) == 2
    restart(scene, 2, {"max-siblings": "8"})
    assert_everywhere(scene, {"max-siblings": "8"})


@pytest.mark.slow
@pytest.mark.parametrize(("missed", "outdated"), [("5", "7"), ("7", "5")])
def test_an_edit_loses_against_an_edit_that_its_node_has_missed(missed: str, outdated: str) -> None:
    scene = Scene(nodes=3)
    scene.process(2).kill()
    for index in (0, 1):
        restart(scene, index, {"max-siblings": missed})
        scene.run(2.0)
    restart(scene, 2, {"max-siblings": outdated})
    assert_everywhere(scene, {"max-siblings": missed})


@pytest.mark.slow
def test_every_node_logs_each_change_with_its_origin_and_without_secrets() -> None:
    scene = Scene(nodes=3)
    scene.process(2).kill()
    scene.run(5.0)
    assert scene.ask(0, "ACL SETUSER app on >secret", "CONFIG SET read-repair async") == [b"OK", b"OK"]
    restart(scene, 2, {"max-siblings": "7"})
    assert_everywhere(scene, {"max-siblings": "7", "read-repair": "async"})
    assert scene.ask(1, "ACL DELUSER app") == [1]
    lines = [line for _, line in scene.world.trace.lines if CHANGED in line]
    first, second, third = (f"node {scene.node(index).me[:8]}" for index in range(3))
    assert Counter(line.partition(f"{CHANGED}: ")[2] for line in lines) == {
        "user app is defined, by ACL SETUSER on this node": 1,
        f"user app is defined, by ACL SETUSER on {first}": 2,
        "read-repair is now async (was blocking), by CONFIG SET on this node": 1,
        f"read-repair is now async (was blocking), by CONFIG SET on {first}": 2,
        "max-siblings is now 7 (was 100), by an edit of the files on this node": 1,
        f"max-siblings is now 7 (was 100), by an edit of the files on {third}": 2,
        "user app is deleted, by ACL DELUSER on this node": 1,
        f"user app is deleted, by ACL DELUSER on {second}": 2,
    }


@pytest.mark.slow
def test_a_founder_without_users_gets_those_of_the_other_founders() -> None:
    scene = Scene(nodes=3)
    for process in scene.world.processes:
        process.kill(wiped=True)
    for process in scene.world.processes:
        process.start()
    _, last = max(scene.world.nodes(), key=lambda pair: pair[1].me)
    last.cluster.offer_users({"default": b"off"})
    scene.wait_until(lambda: not any(node.context.users.is_open for _, node in scene.world.nodes()))


@pytest.mark.slow
def test_an_edit_of_a_node_that_is_cut_off_waits_until_it_reaches_a_member() -> None:
    scene = Scene(nodes=3)
    scene.cut(*both_ways(2, 0, 1))
    restart(scene, 2, {"write-quorum": "one"})
    scene.run(10.0)
    assert scene.ask(0, "CONFIG SET read-repair async", "FLUSHALL") == [b"OK", b"OK"]
    assert scene.ask(2, "CONFIG GET write-quorum") == [[b"write-quorum", b"quorum"]]
    assert any("That edit waits until another member answers" in line for _, line in scene.world.trace.lines)
    scene.mend(*both_ways(2, 0, 1))
    assert_everywhere(scene, {"read-repair": "async", "write-quorum": "one"})


@pytest.mark.slow
def test_an_edit_that_a_missed_change_has_made_impossible_waits() -> None:
    scene = Scene(nodes=3)
    scene.process(2).kill()
    scene.run(5.0)
    assert scene.ask(0, "CONFIG SET primary-read-quorum 2") == [b"OK"]
    restart(scene, 2, {"read-quorum": "one"})
    assert_everywhere(scene, {"primary-read-quorum": "2", "read-quorum": "quorum"})
    assert any(
        "read-quorum has to wait: primary-read-quorum 2 is more than" in line for _, line in scene.world.trace.lines
    )


@pytest.mark.slow
def test_the_file_of_a_node_that_joins_changes_nothing() -> None:
    scene = Scene(nodes=3)
    scene.process(2).kill(wiped=True)
    for _ in range(2):
        restart(scene, 2, {"write-quorum": "3", "tombstone-grace": "99"})
        scene.wait_until(lambda: scene.node(2).cluster.is_bootstrapped)
        scene.run(2.0)
        assert {node.settings.tombstone_grace for _, node in scene.world.nodes()} == {
            scene.world.settings.tombstone_grace
        }


@pytest.mark.slow
def test_a_member_warns_when_another_node_lowers_the_quorum_below_its_min_replicas_to_write() -> None:
    scene = Scene(nodes=3)
    restart(scene, 2, {"min-replicas-to-write": "1"})
    scene.wait_for_rest()
    assert scene.ask(0, "CONFIG SET write-quorum one") == [b"OK"]
    assert len([line for _, line in scene.world.trace.lines if "asks for 2 copies" in line]) == 1


def test_the_quorum_of_a_connection_does_not_get_round_min_replicas_to_write() -> None:
    scene = Scene(nodes=3)
    assert scene.ask(0, "RESPKV QUORUM W 1", "CONFIG SET min-replicas-to-write 1") == [b"OK", b"OK"]
    scene.process(1).kill()
    scene.process(2).kill()
    scene.run(5.0)
    for line in ("SET k v", "INCR n"):
        assert str(scene.ask(0, line)[0]).startswith("NOQUORUM")
    assert "because min-replicas-to-write is 1" in str(scene.ask(0, "RESPKV QUORUM W one")[0])
    assert scene.ask(0, "RESPKV QUORUM R 1", "GET k") == [b"OK", None]
    assert scene.ask(0, "CONFIG SET min-replicas-to-write 0", "SET k v") == [b"OK", b"OK"]


@pytest.mark.slow
def test_config_set_can_be_the_first_command_of_a_new_cluster() -> None:
    scene = Scene(nodes=3)
    for process in scene.world.processes:
        process.kill(wiped=True)
    for process in scene.world.processes:
        process.start()
    assert scene.ask(0, "CONFIG SET db1-maxmemory 1gb write-quorum 3") == [b"OK"]
    assert_everywhere(scene, {"db1-maxmemory": str(1 << 30), "write-quorum": "3"})
