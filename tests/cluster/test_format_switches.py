"""The switch to a newer format, with nodes of an earlier release, crashes and changes of the members."""

from __future__ import annotations

import random
import re

import pytest

from respkv import formats
from respkv.cluster.state import RING_FILE
from respkv.errors import ConfigurationError
from respkv.placement.decoding import format_of_file
from respkv.storage.small_files import FORMAT_NAME
from tests.simulation.scene import Scene, both_ways

SLOW_DISKS = {"sync_s": (0.02, 0.03)}
STEP_S = 0.002


def marks(scene):
    """Return the format of each directory, as an earlier release would find it."""
    return [format_of_file(process.disk.files[RING_FILE]) for process in scene.world.processes if process.disk.files]


def in_use(scene):
    return [node.upgrades.in_use for _, node in scene.world.nodes()]


def restart(scene, index, *, newest_format):
    process = scene.process(index)
    if process.node is not None:
        process.kill()
    process.newest_format = newest_format
    process.start()


@pytest.mark.slow
def test_a_cluster_stays_in_format_2_until_a_feature_wants_more_and_then_keeps_format_3():
    scene = Scene(first_format=2)
    scene.ask(0, "SET k v")
    scene.run(20.0)
    assert in_use(scene) == marks(scene) == [2, 2, 2]
    assert [node.upgrades.want(formats.FOLDS) for _, node in scene.world.nodes()] == [False] * 3
    scene.wait_until(lambda: in_use(scene) == [3, 3, 3])
    scene.wait_for_rest()
    for process in scene.world.processes:
        process.kill(power_lost=True)
    scene.process(0).start()
    assert scene.node(0).upgrades.want(formats.FOLDS)
    with pytest.raises(ConfigurationError, match=r"has format 3, and respkv \S+ reads formats up to 2"):
        restart(scene, 1, newest_format=2)
    assert [process.disk.files[FORMAT_NAME] for process in scene.world.processes] == [b"3"] * 3
    assert "cannot go back" in str(scene.ask(0, "RESPKV FORMAT 2"))


@pytest.mark.slow
def test_a_node_of_an_earlier_release_that_has_left_is_to_be_forgotten_and_not_upgraded():
    scene = Scene(first_format=2, nodes=4)
    restart(scene, 3, newest_format=2)
    scene.wait_for_rest()
    old = scene.process(3).me
    assert scene.ask(0, f"RESPKV LEAVE {old}") == [b"OK"]
    scene.wait_until(lambda: old not in scene.node(0).cluster.ring.active)
    scene.process(3).kill()
    assert f"have left and must be forgotten (respkv forget): {old[:8]} at " in str(scene.ask(0, "RESPKV FORMAT 3"))


@pytest.mark.slow
def test_a_command_names_the_nodes_that_are_behind_or_away_and_nothing_is_marked():
    scene = Scene(first_format=2, nodes=4)
    restart(scene, 1, newest_format=2)
    scene.process(2).kill()
    scene.run(6.0)
    unreachable = scene.process(2).me[:8]
    (address,) = (each for each in scene.node(0).membership.addresses() if each.node == scene.process(1).me)
    (reply,) = scene.ask(0, "RESPKV FORMAT 3")
    assert (
        f"behind and must be upgraded: {address.node[:8]} at {address.host}:{address.port} (respkv 0.1.0, format 2);"
        in str(reply)
    )
    assert f"away and must be started, or removed from the cluster: {unreachable} at " in str(reply)
    assert not scene.node(0).upgrades.want(formats.FOLDS)
    scene.run(1.0)
    assert (marks(scene), scene.node(0).cluster.ring.epoch) == ([2] * 4, 1)
    restart(scene, 1, newest_format=3)
    scene.process(2).start()
    scene.wait_for_rest()
    scene.run(2.0)
    readers = [scene.send(index, "RESPKV FORMAT 3") for index in (0, 0, 3)]
    scene.run(5.0)
    assert [reader.replies for reader in readers] == [[b"OK"]] * 3


@pytest.mark.slow
def test_a_node_that_has_gone_back_stops_the_switch_although_gossip_does_not_know_it(monkeypatch):
    scene = Scene(first_format=2)
    restart(scene, 2, newest_format=2)
    scene.wait_for_rest()
    monkeypatch.setattr(scene.node(0).upgrades, "_obstacle", lambda _: "")
    (reply,) = scene.ask(0, "RESPKV FORMAT 3")
    assert f"did not confirm that they read it: {scene.process(2).me[:8]}" in str(reply)
    assert marks(scene) == [3, 3, 2]
    scene.wait_until(lambda: marks(scene) == [2, 2, 2], within_s=2.0)
    restart(scene, 1, newest_format=2)
    scene.wait_for_rest()
    assert scene.ask(1, "RESPKV QUORUM W 3", "SET k v") == [b"OK", b"OK"]
    assert in_use(scene) == [2, 2, 2]


@pytest.mark.slow
def test_marks_are_removed_if_the_node_that_began_the_switch_dies():
    scene = Scene(first_format=2, **SLOW_DISKS)
    scene.send(0, "RESPKV FORMAT 3")
    scene.wait_until(lambda: scene.node(1).cluster.directory_format == 3, step_s=STEP_S)
    scene.process(0).kill()
    scene.wait_until(lambda: marks(scene)[1:] == [3, 3], step_s=STEP_S)
    restart(scene, 1, newest_format=3)
    scene.wait_until(lambda: marks(scene)[1:] == [2, 2], within_s=15.0)
    assert in_use(scene) == [2, 2]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_no_node_uses_format_3_unless_all_directories_are_marked(seed):
    """A node crashes at some point of the switch, and goes back if its directory allows that."""
    scene, rng = Scene(first_format=2, seed=seed, **SLOW_DISKS), random.Random(seed)

    def run(seconds, *, step_s):
        for _ in range(round(seconds / step_s)):
            scene.run(step_s)
            assert 3 not in in_use(scene) or marks(scene) == [3, 3, 3]

    scene.send(0, "RESPKV FORMAT 3")
    run(0.004 + 0.014 * seed, step_s=STEP_S)
    victim = rng.randrange(3)
    scene.process(victim).kill(power_lost=True)
    run(rng.choice((0.01, 0.5)), step_s=STEP_S)
    restart(scene, victim, newest_format=marks(scene)[victim])
    run(25.0, step_s=0.05)
    assert in_use(scene) == marks(scene) == [marks(scene)[0]] * 3
    assert scene.ask(victim, "RESPKV QUORUM W 3", "SET k v") == [b"OK", b"OK"]
    assert scene.world.trace.problems == []


@pytest.mark.slow
def test_a_node_that_misses_the_new_ring_learns_it_later():
    scene = Scene(first_format=2, **SLOW_DISKS)
    reader = scene.send(0, "RESPKV FORMAT 3")
    scene.wait_until(lambda: scene.node(0).ring_paxos.votes.epoch == 2, step_s=STEP_S)
    scene.cut(*both_ways(2, 0, 1), breaks=True)
    scene.run(30.0)
    assert reader.replies == [b"OK"]
    assert (in_use(scene), marks(scene)) == ([3, 3, 2], [3, 3, 3])
    scene.mend(*both_ways(2, 0, 1), breaks=True)
    scene.wait_until(lambda: in_use(scene) == [3, 3, 3])


@pytest.mark.slow
def test_a_fresh_node_is_marked_before_it_uses_the_ring_and_is_free_again_after_it_has_left():
    scene = Scene(first_format=2, nodes=4, newcomers=1, **SLOW_DISKS)
    assert scene.ask(0, "SET k v", "RESPKV FORMAT 3") == [b"OK", b"OK"]
    newcomer = scene.process(3)
    newcomer.start()
    assert marks(scene)[3] == 2
    scene.wait_until(lambda: scene.node(3).cluster.is_bootstrapped, step_s=STEP_S)
    assert marks(scene)[3] == 3
    scene.wait_until(lambda: newcomer.me in scene.node(0).cluster.ring.voters)
    node = newcomer.me
    assert scene.ask(0, f"RESPKV LEAVE {node}") == [b"OK"]
    scene.wait_until(lambda: scene.ask(0, f"RESPKV FORGET {node}") == [b"OK"], within_s=200.0)
    scene.wait_until(lambda: newcomer.wipes)
    assert (marks(scene), newcomer.disk.files[FORMAT_NAME]) == ([3, 3, 3, 2], b"2")


@pytest.mark.slow
def test_a_forgotten_node_is_marked_before_it_is_a_member_again():
    scene = Scene(first_format=2, **SLOW_DISKS)
    old = scene.process(2)
    old.kill()
    scene.run(6.0)
    assert scene.ask(0, f"RESPKV LEAVE {old.me}") == [b"OK"]
    scene.wait_until(lambda: scene.ask(0, f"RESPKV FORGET {old.me}") == [b"OK"], within_s=200.0)
    assert scene.ask(0, "RESPKV FORMAT 3") == [b"OK"]
    old.start()
    scene.wait_until(lambda: old.me in scene.node(0).cluster.members, step_s=STEP_S)
    scene.wait_until(lambda: scene.node(2).upgrades.in_use == 3, step_s=STEP_S)
    assert marks(scene) == [3, 3, 3]


@pytest.mark.slow
def test_a_node_of_an_earlier_release_that_asks_to_join_during_the_switch_is_not_added():
    scene = Scene(first_format=2, nodes=4, newcomers=1)
    restart(scene, 3, newest_format=2)
    scene.wait_until(lambda: any(node.joining._newcomers._waiting() for _, node in scene.world.nodes()), step_s=STEP_S)
    assert scene.ask(0, "RESPKV FORMAT 3") == [b"OK"]
    scene.run(15.0)
    assert scene.node(0).cluster.members_count == 3
    assert marks(scene) == [3, 3, 3, 2]


@pytest.mark.slow
def test_flushall_does_not_skip_databases_on_a_node_that_has_missed_the_switch() -> None:
    scene = Scene(first_format=formats.BASE)
    scene.send(0, "SELECT 1")
    scene.wait_until(lambda: scene.node(2).cluster.directory_format == formats.DATABASES.format, step_s=0.0001)
    scene.cut((0, 2), (1, 2))
    scene.run(1.0)
    scene.cut((2, 0), (2, 1))
    scene.run(8.0)
    assert scene.ask(0, "SELECT 1", "SET key value") == [b"OK", b"OK"]
    assert scene.node(2).cluster.ring.format == formats.BASE
    (refusal,) = scene.ask(2, "FLUSHALL")
    assert "may have switched to format 4" in str(refusal)
    scene.mend(*both_ways(2, 0, 1))
    scene.wait_for_rest()
    assert scene.ask(2, "FLUSHALL") == [b"OK"]
    assert scene.ask(0, "GET key") == [None]


@pytest.mark.slow
def test_flushall_that_waits_for_its_node_to_join_removes_all_databases() -> None:
    scene = Scene(nodes=4, newcomers=1, directives={"request-timeout": "8000"})
    assert scene.ask(0, "SELECT 1", "SET key value") == [b"OK", b"OK"]
    scene.cut(*both_ways(3, 0, 1, 2))
    scene.process(3).start()
    client = scene.send(3, "FLUSHALL")
    # A node that starts keeps the command for one `request-timeout` before it begins it.
    scene.run(8.5)
    scene.mend(*both_ways(3, 0, 1, 2))
    scene.wait_until(lambda: not client.waiting)
    assert client.replies == [b"OK"]
    scene.wait_for_rest()
    assert scene.ask(0, "GET key") == [None]


@pytest.mark.slow
def test_write_regions_stays_out_of_the_shared_config_of_earlier_formats():
    """Nodes of earlier releases refuse a config with a directive that they do not know."""
    scene = Scene(first_format=4, directives={"write-regions": "all"})
    restart(scene, 1, newest_format=4)
    scene.wait_for_rest()
    assert scene.ask(0, "CONFIG SET write-regions 1", "CONFIG SET write-regions one") == [b"OK"] * 2
    assert "write-regions needs format 5" in str(scene.ask(0, "CONFIG SET write-regions 2"))
    assert not any("write-regions" in node.cluster.config.settings for _, node in scene.world.nodes())
    restart(scene, 1, newest_format=formats.REGIONS.format)
    scene.wait_for_rest()
    scene.wait_until(lambda: scene.ask(0, "CONFIG SET write-regions 2") == [b"OK"])
    assert scene.ask(2, "CONFIG GET write-regions") == [[b"write-regions", b"2"]]
    scene.wait_until(lambda: in_use(scene) == [formats.REGIONS.format] * 3)


def test_write_regions_in_the_file_is_ignored_in_earlier_formats():
    scene = Scene(first_format=4, directives={"write-regions": "all"})
    assert scene.ask(0, "CONFIG GET write-regions") == [[b"write-regions", b"1"]]


def versions(scene, index):
    hello, info = scene.ask(index, "HELLO 2", "INFO server")
    return hello[3].decode(), info.partition(b"redis_version:")[2].split()[0].decode()


def modules(scene, index):
    listed, hello, info = scene.ask(index, "MODULE LIST", "HELLO 2", "INFO modules")
    assert hello[-1] == listed
    assert re.findall(rb"module:name=(\w+),ver=(\d+),", info) == [(each[1], b"%d" % each[3]) for each in listed]
    return {each[1]: each[3] for each in listed}


@pytest.mark.slow
def test_modules_are_named_only_while_all_members_have_their_commands():
    scene = Scene(first_format=6)
    restart(scene, 1, newest_format=6)
    scene.wait_for_rest()
    assert modules(scene, 0) == {}
    restart(scene, 1, newest_format=7)
    scene.wait_for_rest()
    assert modules(scene, 0) == {b"bf": 80400, b"search": 80400, b"ReJSON": 80400}
    assert in_use(scene) == [6, 6, 6]


@pytest.mark.slow
def test_the_higher_version_of_redis_is_named_only_while_all_members_have_its_commands():
    scene = Scene(first_format=5)
    restart(scene, 1, newest_format=5)
    scene.wait_for_rest()
    assert versions(scene, 0) == ("7.4.0", "7.2.4")
    restart(scene, 1, newest_format=6)
    scene.wait_for_rest()
    assert [versions(scene, index) for index in range(3)] == [("8.4.0", "8.4.0")] * 3
    assert in_use(scene) == [5, 5, 5]
    scene.process(2).kill()
    scene.run(10.0)
    assert versions(scene, 0) == ("8.4.0", "8.4.0")


@pytest.mark.slow
def test_a_hold_refuses_commands_and_marks_nothing_until_it_is_lifted(monkeypatch):
    scene = Scene(first_format=4)
    assert scene.ask(2, "CONFIG SET hold-format yes") == [b"OK"]
    scene.run(0.1)
    held = f"but the switch is held by hold-format on {scene.process(2).me[:8]} at "
    for index in range(3):
        *replies, refusal = scene.ask(index, f"SETBIT b {index} 1", f"PFADD p {index}", "JSON.SET d $ 1")
        assert replies == [0, 1]
        assert f"needs format 7, {held}" in str(refusal)
    scene.run(3.0)
    assert (marks(scene), scene.node(0).cluster.ring.epoch) == ([4] * 3, 1)
    with monkeypatch.context() as stale_gossip:
        stale_gossip.setattr(scene.node(0).upgrades, "_obstacle", lambda _: "")
        assert held in str(scene.ask(0, "RESPKV FORMAT 5"))
    scene.wait_until(lambda: marks(scene) == [4] * 3)
    assert scene.ask(2, "CONFIG SET hold-format no") == [b"OK"]
    scene.run(0.1)
    assert scene.ask(0, "JSON.SET d $ 1") == [b"OK"]


@pytest.mark.slow
def test_a_select_before_the_ring_is_known_writes_nothing_into_an_old_format():
    scene = Scene(first_format=3, nodes=4, newcomers=1, directives={"hold-format": "yes"})
    scene.cut(*both_ways(3, 0, 1, 2))
    scene.process(3).start()
    scene.run(1.0)
    staying, returning = scene.send(3, "SELECT 8", "SET k v"), scene.send(3, "SELECT 8", "SELECT 0")
    scene.run(0.1)
    assert (staying.replies[0], returning.replies) == (b"OK", [b"OK", b"OK"])
    scene.mend(*both_ways(3, 0, 1, 2))
    scene.wait_until(lambda: scene.node(3).cluster.is_bootstrapped)
    scene.run(1.0)
    assert not staying.is_open
    assert b"OK" not in staying.replies[1:]
    assert "needs format 4" in str(returning.ask([b"SELECT", b"8"]))
