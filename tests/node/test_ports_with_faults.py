"""The ports with one mode while nodes restart and the network is cut. `tests/node/test_ports.py` has the replies."""

import random

import pytest

from respkv.config.ports import SENTINEL, SHARD, STANDALONE
from respkv.simulation.clients import Reader
from tests.simulation.scene import Scene, both_ways

PORTS = {"standalone-port": "7100", "sentinel-port": "7200", "shard-port": "7300"}
KEYS_COUNT = 40


def ask(scene, index, kind, line):
    reader = Reader(scene.world, scene.process(index), kind=kind)
    (reply,) = reader.ask(line.encode().split())
    reader.close()
    return reply


def index_of(scene, node_id):
    return next(process.index for process in scene.world.processes if process.me.encode() == node_id)


def sums(scene, asked):
    """Return the masters that a cluster client finds, and the keys and subscribers that it counts on them."""
    masters = {index_of(scene, entry[2][2]) for entry in ask(scene, asked, SHARD, "CLUSTER SLOTS")}
    keys = sum(ask(scene, index, SHARD, "DBSIZE") for index in masters)
    return masters, keys, sum(ask(scene, index, SHARD, "PUBSUB NUMSUB c")[1] for index in masters)


def fill(scene):
    assert scene.ask(0, *(f"SET k{number} 1" for number in range(KEYS_COUNT))) == [b"OK"] * KEYS_COUNT


def subscribe(scene, index):
    """The reader would take a message for a stray reply, so nothing is published."""
    Reader(scene.world, scene.process(index)).ask([b"SUBSCRIBE", b"c"])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_shares_add_up_while_nodes_restart_with_and_without_the_ports(seed):
    scene, rng = Scene(seed=seed, nodes=5, directives=PORTS), random.Random(seed)
    fill(scene)
    for index in range(5):
        subscribe(scene, index)
    having = set(range(5))
    for _ in range(4):
        index = rng.randrange(1, 5)
        process = scene.process(index)
        process.kill()
        scene.run(3.0)
        assert sums(scene, 0) == (having - {index}, KEYS_COUNT, 4)
        having ^= {index}
        process.edits = {} if index in having else dict.fromkeys(PORTS, "0")
        process.start()
        scene.wait_for_rest()
        subscribe(scene, index)
        scene.run(2.0)
        assert sums(scene, rng.choice(sorted(having))) == (having, KEYS_COUNT, 5)
        assert {index_of(scene, entry[7]) for entry in ask(scene, 0, SENTINEL, "SENTINEL MASTERS")} <= having
        assert ask(scene, 0, STANDALONE, "DBSIZE") == KEYS_COUNT


@pytest.mark.slow
def test_each_region_counts_all_keys_and_subscribers_on_its_own_nodes():
    scene = Scene(regions="eu eu eu us us", directives=PORTS)
    fill(scene)
    for index in range(5):
        subscribe(scene, index)
    scene.wait_for_rest()
    scene.run(2.0)
    for asked, near in ((0, {0, 1, 2}), (4, {3, 4})):
        assert sums(scene, asked) == (near, KEYS_COUNT, 5)
        entries = [
            entry
            for line in ("MASTERS", "REPLICAS db1", "SENTINELS db1")
            for entry in ask(scene, asked, SENTINEL, f"SENTINEL {line}")
        ]
        assert {index_of(scene, entry[7]) for entry in entries} == near
    assert {ask(scene, index, SHARD, "FLUSHALL") for index in (0, 1, 2)} == {b"OK"}
    scene.wait_for_rest()
    assert ask(scene, 4, STANDALONE, "DBSIZE") == 0


@pytest.mark.slow
def test_sentinel_in_a_minority_sends_clients_across_the_cut():
    scene = Scene(nodes=5, linearizable=1, directives=PORTS)
    others = [entry[7] for entry in ask(scene, 0, SENTINEL, "SENTINEL REPLICAS db1")]
    replicas = {index_of(scene, node) for node in (*others, ask(scene, 0, SENTINEL, "SENTINEL MASTER db1")[7])}
    minority = [min(replicas), min(set(range(5)) - replicas)]
    majority = set(range(5)) - set(minority)
    scene.cut(*(pair for index in minority for pair in both_ways(index, *majority)))
    scene.run(10.0)
    for index in minority:
        named = index_of(scene, ask(scene, index, SENTINEL, "SENTINEL MASTER db1")[7])
        assert named in majority
        assert (
            Reader(scene.world, scene.process(named), kind=STANDALONE).ask([b"SELECT", b"1"], [b"SET", b"k", b"v"])
            == [b"OK"] * 2
        )
