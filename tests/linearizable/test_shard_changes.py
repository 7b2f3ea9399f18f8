"""A cluster with shards is founded, switched, grown, shrunk and restarted, also under load."""

from __future__ import annotations

import random
from collections import Counter, defaultdict

import pytest

from respkv import formats
from respkv.config.conf_file import rewrite
from respkv.simulation.clients import Reader
from respkv.simulation.scenario import Scenario
from respkv.simulation.world import World
from tests.simulation.scene import Scene
from tests.simulation.sharded import replicas, sharded_scene, word

pytestmark = pytest.mark.slow
KEYS = [f"k{number}" for number in range(16)]
IN_FILES = {"db0-consistency": "linearizable", "db0-shards": "4"}


class Increments:
    """One client on each of some nodes, which increments keys of all shards."""

    def __init__(self, scene, *indexes, think_s=0.03):
        self._scene, self._rng, self._think_s = scene, random.Random(1), think_s
        self._readers = [Reader(scene.world, scene.process(index)) for index in indexes]
        self._is_over = False
        for reader in self._readers:
            reader.on_replies = lambda answered, reader=reader: answered and self._send_later(reader)
            self._send(reader)

    def _send_later(self, reader):
        self._scene.world.schedule.after(self._rng.uniform(0, self._think_s), self._send, reader)

    def _send(self, reader):
        if not self._is_over:
            reader.send([[b"INCR", self._rng.choice(KEYS).encode()]])

    def end(self):
        """Check that no increment was lost or doubled. Returns how many errors of each kind there were."""
        scene, self._is_over = self._scene, True
        scene.wait_until(lambda: not any(reader.waiting for reader in self._readers), step_s=0.05)
        replies = defaultdict(list)
        for request in (request for reader in self._readers for request in reader.history.requests):
            replies[request.words[1].decode()].append(word(request.reply))
        for key in KEYS:
            numbers = [reply for reply in replies[key] if isinstance(reply, int)]
            total = int(scene.ask(self._readers[0].process.index, f"GET {key}")[0])
            assert len(set(numbers)) == len(numbers) > 0
            assert max(numbers) <= total <= len(numbers) + replies[key].count("TIMEOUT")
        assert scene.world.trace.problems == []
        return Counter(reply for each in replies.values() for reply in each if not isinstance(reply, int))


def holders(scene):
    return {index for key in KEYS for index in replicas(scene, key)}


def wait_for_move(scene, is_wanted):
    def is_over():
        rings = [node.cluster.ring for _, node in scene.world.nodes()]
        return is_wanted(holders(scene)) and all(ring.epoch and not ring.stage and not ring.is_due for ring in rings)

    scene.wait_until(is_over, within_s=120, step_s=0.1)
    scene.run(1)


def shards_on(scene):
    return {node.cluster.ring.shards for _, node in scene.world.nodes()}


def test_a_node_joins_and_another_leaves_without_an_error():
    scene = sharded_scene(8, nodes=5, newcomers=1)
    load = Increments(scene, 0, 1, 2, 3, think_s=0.15)
    scene.process(4).start()
    wait_for_move(scene, lambda found: 4 in found)
    assert scene.ask(1, f"RESPKV LEAVE {scene.process(0).me}") == [b"OK"]
    wait_for_move(scene, lambda found: 0 not in found)
    assert load.end() == {}
    scene.wait_for_rest()
    assert scene.differences() + scene.strays() == []


def test_a_dead_node_is_replaced():
    scene = sharded_scene(4, nodes=5, newcomers=1)
    load = Increments(scene, 1, 2, 3, think_s=0.3)
    scene.run(1)
    scene.process(0).lose()
    scene.process(4).start()
    scene.run(8)
    assert scene.ask(1, f"RESPKV LEAVE {scene.process(0).me}") == [b"OK"]
    wait_for_move(scene, lambda found: found == {1, 2, 3, 4})
    assert load.end().keys() <= {"TIMEOUT", "NOQUORUM"}


def test_a_leader_of_shards_stops_and_returns_without_an_error():
    scene = sharded_scene(8, nodes=4)
    load = Increments(scene, 1, 2, 3, 1, 2, 3, think_s=0.02)
    scene.run(0.3)
    assert scene.node(0).linearizable.leaderships.led()
    scene.process(0).terminate(restart_after_s=1)
    scene.wait_until(lambda: scene.process(0).node is None, within_s=2, step_s=0.01)
    scene.wait_until(lambda: scene.process(0).node and scene.node(0).linearizable.leaderships.led(), step_s=0.1)
    scene.run(0.3)
    assert load.end() == {}


def test_a_third_region_is_added_and_then_each_shard_survives_the_loss_of_the_first():
    scene = sharded_scene(4, regions="ap ap eu eu us us", newcomers=2, directives={"replication-factor": "2"})
    load = Increments(scene, 2, 3)
    scene.start_region("us")
    wait_for_move(scene, lambda _: all(len(replicas(scene, key)) == 6 for key in KEYS))
    assert {node.coordinator.quorum.n for _, node in scene.world.nodes()} == {2}
    scene.kill_region("ap", power_lost=True)
    for key in KEYS:
        scene.wait_until(lambda key=key: not isinstance(scene.ask(4, f"GET {key}")[0], Exception), within_s=15)
    scene.run(2)
    assert load.end().keys() <= {"TIMEOUT", "NOQUORUM"}


@pytest.mark.parametrize("regions", ["", "ap eu us"])
def test_files_found_a_cluster_with_shards_and_do_not_change_it_later(regions):
    scene = Scene(regions=regions, directives=IN_FILES)
    assert shards_on(scene) == {4}
    assert scene.ask(1, "INCR k") == [1]
    scene.process(2).kill()
    scene.process(2).edits = {"db0-consistency": "available", "db0-shards": "8"}
    scene.process(2).start()
    scene.wait_for_rest()
    shown = scene.ask(2, "CONFIG GET db0-shards", "CONFIG GET db0-consistency", "INCR k")
    assert shown == [[b"db0-shards", b"4"], [b"db0-consistency", b"linearizable"], 2]
    rewritten = rewrite("db0-shards 8\n", scene.node(2).cluster.settings).splitlines()
    assert sorted(line for line in rewritten if "db0-" in line) == ["db0-consistency linearizable", "db0-shards 4"]


def test_a_region_serves_after_a_restart_although_all_databases_are_linearizable():
    directives = {f"db{number}-consistency": "linearizable" for number in range(16)}
    scene = Scene(regions="ap eu us", directives=directives | IN_FILES)
    scene.process(2).kill()
    scene.process(2).start()
    scene.wait_until(scene.node(2).topology.has_met_enough, within_s=10)


def test_founders_that_differ_in_the_number_of_shards_found_nothing():
    world = World(Scenario(seed=1, directives=IN_FILES), keep_trace=True)
    world.processes[1].edits = {"db0-shards": "8"}
    world.start()
    world.schedule.run_until(15)
    assert not any(node.cluster.is_bootstrapped for _, node in world.nodes())
    assert all("db0-shards" in node.context.why_outside() for _, node in world.nodes())


def test_a_single_leader_database_has_no_shards():
    scene = Scene(directives=IN_FILES | {"cluster-enabled": "no"})
    assert (shards_on(scene), scene.node(0).cluster.ring.linearizable) == ({0}, (0,))
    assert scene.ask(0, "MSET a 1 b 2") == [b"OK"]
    assert "cluster-enabled no" in str(scene.ask(0, "CONFIG SET db0-shards 8")[0])


def test_the_switch_needs_all_nodes_to_read_its_format():
    scene = Scene(first_format=7, newest_format=7)
    for process in scene.world.processes:
        assert "format 8" in str(scene.ask(0, "CONFIG SET db0-consistency linearizable")[0])
        assert shards_on(scene) == {0}
        process.kill()
        process.newest_format = formats.NEWEST
        process.start()
        scene.wait_for_rest()
    assert scene.ask(0, "CONFIG SET db0-consistency linearizable", "INCR k") == [b"OK", 1]
    assert shards_on(scene) == {16}


def test_a_refused_switch_keeps_the_way_back_to_the_former_release():
    scene = Scene(first_format=7)
    assert scene.ask(0, "SET k v") == [b"OK"]
    assert "has keys" in str(scene.ask(0, "CONFIG SET db0-shards 8 db0-consistency linearizable")[0])
    assert "ring-size" in str(scene.ask(0, "CONFIG SET db0-shards 64")[0])
    assert {node.cluster.ring.format for _, node in scene.world.nodes()} == {7}
    assert scene.ask(0, "FLUSHDB", "CONFIG SET db0-consistency linearizable") == [b"OK", b"OK"]


def test_the_switch_is_refused_only_until_the_ring_is_at_rest():
    scene = sharded_scene(2, nodes=5)
    back, again = scene.ask(0, "CONFIG SET db0-consistency available", "CONFIG SET db0-consistency linearizable")
    assert (back, "nothing was changed" in str(again)) == (b"OK", True)
    scene.wait_until(lambda: scene.ask(0, "CONFIG SET db0-consistency linearizable") == [b"OK"], within_s=20)


@pytest.mark.parametrize("has_accepted", [False, True])
def test_all_nodes_agree_and_take_writes_after_the_coordinator_of_a_switch_has_died(has_accepted):
    scene = Scene(nodes=5)
    assert not scene.node(1).ring_paxos.votes.ring
    scene.send(0, "CONFIG SET db0-shards 4 db0-consistency linearizable")
    if has_accepted:
        voters = [scene.node(index).ring_paxos for index in (1, 2, 3)]
        scene.wait_until(lambda: all(each.votes.ring for each in voters), within_s=2, step_s=0.0001)
    else:
        scene.run(0.015)
    scene.process(0).kill()
    scene.wait_until(lambda: scene.ask(1, "SET k v") == [b"OK"], within_s=30)
    scene.process(0).start()
    scene.wait_for_rest()
    assert shards_on(scene) == {4 if has_accepted else 0}
    assert scene.ask(0, "GET k") == [b"v"]
