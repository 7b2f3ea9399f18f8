"""Commands wait while the leader of their key is silent."""

from __future__ import annotations

import itertools
import math
import sys

import pytest

from respkv.databases import prefix_for, stored
from tests.simulation.scene import Scene, both_ways


@pytest.mark.slow
@pytest.mark.sources
def test_commands_that_wait_for_their_leader_are_not_looked_at_one_by_one() -> None:
    # Each new command looked at all that waited. With 100,000 of them the node hung for minutes. Other tests let few
    # commands wait.
    scene = Scene(nodes=3)
    key, forwarding = scene.key_of(primary=1), scene.node(0).forwarding
    # Node 2 is stopped too, so that nobody confirms the complaint about the leader.
    scene.process(2).stop(1.5)
    scene.cut(*both_ways(1, 0, 2))
    scene.wait_until(lambda: scene.process(1).me in scene.node(0).coordinator.table.suspects, step_s=0.05)
    waiting = scene.send(0, *[f"INCR {key}"] * 1000)
    scene.run(0.01)
    assert forwarding.next_due() < math.inf
    calls: list[str] = []
    sys.setprofile(lambda frame, event, _: calls.append(event) if event == "call" else None)
    try:
        forwarding.next_due()
    finally:
        sys.setprofile(None)
    assert len(calls) < 10
    scene.run(6.0)
    assert waiting.replies == list(range(1, 1001))


@pytest.mark.slow
def test_another_replica_leads_while_the_disk_of_the_leader_is_full() -> None:
    """It refused all commands on its keys but SET.

    Other tests of full disks only write plain strings, or to the keys of other leaders.
    """
    scene = Scene()
    key = scene.key_of(primary=0)
    assert scene.ask(1, f"INCR {key}") == [1]
    for free_bytes, leader, counts in ((1000, 1, [2, 3, 4]), (1 << 40, 0, [5, 6, 7])):
        scene.process(0).press(free_bytes=free_bytes)
        scene.run(3.0)
        assert {node.executor.leader_of(key.encode()) for _, node in scene.world.nodes()} == {
            scene.world.primaries(key.encode())[leader].me
        }
        assert [scene.ask(index, f"INCR {key}")[0] for index in range(3)] == counts


@pytest.mark.slow
@pytest.mark.parametrize("consistency", ["linearizable", "available"])
def test_all_nodes_change_the_leader_at_once_when_its_disk_is_full_or_has_room_again(consistency: str) -> None:
    """Each node used to follow the news up to a second after it had got it by gossip.

    Meanwhile two replicas passed commands to each other. A linearizable database refused these commands, and an
    available one ran them on two leaders.
    """
    scene = Scene(nodes=3, directives={"db2-consistency": consistency})
    for index in range(3):
        # A node updates its routes once a second from the last change of a link. These moments must differ.
        scene.world.network.reset(scene.process(index), scene.process((index + 1) % 3))
        scene.run(0.3)
    scene.wait_for_rest()
    home = scene.node(0).store.layout.first(2)
    first, counts = scene.world.primaries_of(home)[0], itertools.count(1)
    for free_bytes in (1000, 1 << 40):
        first.press(free_bytes=free_bytes)
        disputed_count = 0
        for step in range(120):
            scene.run(0.02)
            leaders = {node.coordinator.table.first_live[home] for _, node in scene.world.nodes()}
            disputed_count += len(leaders) > 1
            if free_bytes > 1000 or leaders != {first.me}:
                assert scene.ask(step % 3, "SELECT 2", "INCR n") == [b"OK", next(counts)]
        assert disputed_count <= 1
        assert (leaders == {first.me}) == (free_bytes > 1000)


def test_a_command_is_answered_within_three_timeouts_if_the_next_leader_is_silent_too() -> None:
    """The time that it has waited for the first leader counts."""
    # Nodes of an earlier release wait until the leader is down.
    scene = Scene(nodes=3, directives={"request-timeout": "1000"}, newest_format=7, first_format=7)
    first, second, last = scene.replicas("n", scene.process(0).region)
    node, schedule = scene.node(last), scene.world.schedule
    scene.process(first).stop(60.0)
    scene.wait_until(lambda: node.coordinator.table.suspects, step_s=0.01)
    client, sent_at = scene.send(last, "INCR n"), schedule.now
    scene.wait_until(lambda: node.executor.leader_of(b"n") == scene.process(second).me, step_s=0.0002)
    scene.process(second).stop(60.0)
    assert client.waiting
    assert schedule.now - sent_at > 1.5
    scene.wait_until(lambda: not client.waiting, step_s=0.01)
    assert str(client.replies[0]).startswith("TIMEOUT")
    assert schedule.now - sent_at < 3.5


@pytest.mark.slow
def test_a_pipelined_mget_of_a_single_leader_database_is_answered_within_five_timeouts() -> None:
    """To keep the order of the pipeline, it runs on the leader."""
    scene = Scene(nodes=3, directives={"request-timeout": "300"})
    key = stored(prefix_for(1, is_distributed=True), b"k")
    leader = next(each for each in scene.world.processes if each.me == scene.node(0).executor.leader_of(key))
    other = (leader.index + 1) % 3
    assert scene.ask(other, "SELECT 1", "SET k v") == [b"OK", b"OK"]
    leader.stop(60.0)
    replies, seconds = scene.timed(other, "MGET k j", "INCR n")
    assert replies[0] == [b"v", None]
    assert 0.3 < seconds < 1.5
