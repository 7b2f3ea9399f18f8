"""Eviction while nodes fail."""

from __future__ import annotations

import msgspec
import pytest

from respkv import formats
from respkv.coordinator.rpc import RpcClient
from respkv.databases import prefix_for
from respkv.node.upkeep.caches import SHORTAGE, SHRINK, USES
from tests.simulation.scene import Scene, both_ways

VALUE = "v" * 800
CACHE = {"db1-maxmemory": "30000", "db1-maxmemory-policy": "allkeys-lru", "tombstone-grace": "1"}
PREFIX = prefix_for(1, is_distributed=True)


def ask(scene, index, *lines):
    return scene.ask(index, "SELECT 1", *lines)[1:]


def fill(scene, index, name, count):
    assert ask(scene, index, *(f"SET {name}{number} {VALUE}" for number in range(count))) == [b"OK"] * count


def present(scene, index, name, count):
    found = ask(scene, index, *(f"EXISTS {name}{number}" for number in range(count)))
    assert set(found) <= {0, 1}
    return {number for number in range(count) if found[number]}


def live_bytes(scene, index):
    store = scene.node(index).store
    return store.live_bytes(store.layout.single_leader_partitions(1))


def replicas(scene):
    return [process.index for process in scene.world.primaries(PREFIX + b"k")]


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "cut"])
def test_an_evicted_key_does_not_return_with_a_replica_that_was_away(fault):
    scene = Scene(nodes=3, directives=CACHE)
    leader, second, unreachable = replicas(scene)
    fill(scene, leader, "old", 25)
    scene.run(1)
    if fault == "kill":
        scene.process(unreachable).kill()
    else:
        scene.cut(*both_ways(unreachable, leader, second), breaks=True)
    scene.run(5)
    fill(scene, second, "new", 25)
    scene.run(2)
    assert ask(scene, leader, "CONFIG SET db1-maxmemory 0") == [b"OK"]
    evicted_count = scene.node(leader).statistics.evicted_keys
    assert evicted_count >= 20
    if fault == "kill":
        scene.process(unreachable).start()
    else:
        scene.mend(*both_ways(unreachable, leader, second), breaks=True)
    for _ in range(2):
        scene.wait_for_rest()
        assert (
            len(present(scene, unreachable, "old", 25)) + len(present(scene, unreachable, "new", 25))
            == 50 - evicted_count
        )
        assert scene.differences() == []
        scene.run(25)
    assert not any(any(scene.node(index).store.key_counts.reapable) for index in range(3))


@pytest.mark.slow
def test_the_next_leader_goes_on_evicting_and_a_restart_counts_the_same_bytes():
    scene = Scene(nodes=3, directives={**CACHE, "maxmemory": "10000"}, memtable_bytes=1 << 13)
    leader, second, third = replicas(scene)
    assert scene.ask(third, "SELECT 2", *(f"RPUSH jobs {number}" for number in range(20)))[-1] == 20
    fill(scene, third, "old", 60)
    scene.process(leader).kill()
    scene.run(5)
    fill(scene, third, "new", 60)
    scene.run(3)
    assert 25_000 < live_bytes(scene, second) <= 30_000
    scene.process(leader).start()
    scene.wait_for_rest()
    scene.process(third).kill()
    scene.process(third).start()
    scene.wait_for_rest()
    assert not scene.node(third).store.residency.resident
    assert 0 < live_bytes(scene, leader) == live_bytes(scene, second) == live_bytes(scene, third) <= 30_000
    assert scene.ask(second, "SELECT 2", "LLEN jobs")[1] == 20


def test_the_next_leader_decides_whether_a_database_is_full():
    scene = Scene(nodes=3, directives={"db1-maxmemory": "4000"})
    leader, second, third = replicas(scene)
    fill(scene, third, "k", 5)
    scene.run(1)
    assert str(ask(scene, third, "SET a 1")[0]).startswith("OOM")
    scene.process(leader).kill()
    scene.run(5)
    assert str(ask(scene, third, "SET a 1")[0]).startswith("OOM")
    assert ask(scene, second, "DEL k0 k1") == [2]
    scene.run(0.5)
    assert ask(scene, third, "SET a 1") == [b"OK"]


@pytest.mark.slow
def test_in_an_earlier_format_leaders_evict_without_telling_each_other(monkeypatch):
    names = set()
    serve = RpcClient.on_request

    def note(self, peer, sequence, body):
        names.add(msgspec.msgpack.decode(body)[0].decode())
        serve(self, peer, sequence, body)

    monkeypatch.setattr(RpcClient, "on_request", note)
    scene = Scene(nodes=3, first_format=2, directives={"maxmemory": "30000", "maxmemory-policy": "allkeys-lru"})
    assert scene.ask(0, *(f"SET k{number} {VALUE}" for number in range(100))) == [b"OK"] * 100
    scene.run(3)
    assert 20 <= scene.ask(1, "DBSIZE")[0] <= 30
    assert scene.node(0).cluster.ring.format < formats.DATABASES.format
    assert names
    assert names.isdisjoint((USES.name, SHRINK.name, SHORTAGE.name))


@pytest.mark.slow
def test_a_database_whose_leader_is_of_an_earlier_release_displaces_no_other_one():
    scene = Scene(nodes=3, first_format=6, directives={"db1-maxmemory-policy": "allkeys-lru"})
    old = scene.process(replicas(scene)[0])
    old.kill()
    old.newest_format = 6
    old.start()
    scene.wait_for_rest()
    new = replicas(scene)[1]
    fill(scene, new, "k", 100)
    assert scene.ask(new, "SELECT 0", *(f"SET k{number} {VALUE}" for number in range(20))) == [b"OK"] * 21
    assert scene.ask(new, "CONFIG SET maxmemory 50000 maxmemory-policy allkeys-lru") == [b"OK"]
    scene.run(3)
    assert scene.ask(new, "DBSIZE", "SELECT 1", "DBSIZE") == [20, b"OK", 100]
