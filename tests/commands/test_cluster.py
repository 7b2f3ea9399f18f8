from __future__ import annotations

import dataclasses
from itertools import pairwise

import pytest

from respkv.resp.writer import encode
from tests.support.harness import Connection, World


def lines(client: Connection) -> list[list[str]]:
    text = client("CLUSTER", "NODES").decode()
    assert text.endswith("\n")
    return [line.split(" ") for line in text.splitlines()]


def slots_of(words: list[str]) -> set[int]:
    ranges = [word.partition("-") for word in words[8:]]
    return {slot for first, _, last in ranges for slot in range(int(first), int(last or first) + 1)}


@pytest.mark.slow_cases
@pytest.mark.parametrize("count", [1, 3, 5])
def test_every_slot_has_one_master(count: int) -> None:
    world = World(count, ring_size=256)
    nodes = lines(world.connect())
    assert len(nodes) == count
    covered = [slot for words in nodes for slot in slots_of(words)]
    assert sorted(covered) == list(range(16384))
    # Neighbouring slots of the same master are one range.
    ranges = sorted((*map(int, word.split("-")), words[0]) for words in nodes for word in words[8:])
    assert all(left[2] != right[2] for left, right in pairwise(ranges))
    assert all(words[2].endswith("master") and words[7] == "connected" for words in nodes)


@pytest.mark.slow
def test_all_nodes_return_the_same_map() -> None:
    world = World(5)
    told = [world.connect(index)("CLUSTER", "NODES") for index in range(5)]
    assert len({text.replace(b"myself,", b"") for text in told}) == 1
    assert [text.count(b"myself,") for text in told] == [1] * 5
    assert len({world.connect(index)("CLUSTER", "MYID") for index in range(5)}) == 5
    assert len({repr(world.connect(index)("CLUSTER", "SLOTS")) for index in range(5)}) == 1


@pytest.mark.slow
def test_slots_list_each_node_as_a_master_first() -> None:
    entries = World(5).connect()("CLUSTER", "SLOTS")
    roles: dict[bytes, str] = {}
    for first, last, master, *replicas in entries:
        assert 0 <= first <= last < 16384
        assert master[3] == []
        roles.setdefault(master[2], "master")
        for replica in replicas:
            roles.setdefault(replica[2], "replica")
    assert list(roles.values()) == ["master"] * 5
    assert sum(last - first + 1 for first, last, *_ in entries) == 16384
    assert sum(len(entry) == 5 for entry in entries) > len(entries) // 2


@pytest.mark.slow
@pytest.mark.parametrize("count", [3, 6, 9])
def test_the_map_of_a_new_cluster_is_short_and_names_the_replicas(count: int) -> None:
    entries = World(count, ring_size=1024).connect()("CLUSTER", "SLOTS")
    assert len(encode(entries, 2)) < 10_000
    assert sorted(slot for first, last, *_ in entries for slot in range(first, last + 1)) == list(range(16384))
    # Only the partition that introduces a master lacks them.
    assert [last - first + 1 for first, last, *nodes in entries if len(nodes) < 3] == [16] * count


@pytest.mark.slow
def test_shards() -> None:
    world = World(3)
    world.crash(1)
    world.run(2.0)
    client = world.connect(0)
    client("HELLO", "3")
    shards = client("CLUSTER", "SHARDS")
    listed = [[(node[b"port"], node[b"health"]) for node in shard[b"nodes"]] for shard in shards]
    assert listed == [[(7001, b"online"), (7002, b"fail")], [(7003, b"online")]], (
        "go-redis needs a live master in every shard"
    )
    assert {tuple(node) for shard in shards for node in shard[b"nodes"]} == {
        (b"id", b"port", b"ip", b"endpoint", b"role", b"replication-offset", b"health")
    }
    pairs = [shard[b"slots"][place : place + 2] for shard in shards for place in range(0, len(shard[b"slots"]), 2)]
    assert sum(last - first + 1 for first, last in pairs) == 16384


def test_a_node_that_listens_on_all_addresses_names_none() -> None:
    """Clients then use the one that they know. They found no server named `*`."""
    world = World(1)
    me = world.processes[0].node.membership._me
    me.address = dataclasses.replace(me.address, host="*")
    client = world.connect()
    assert client("CLUSTER", "SLOTS")[0][2][:2] == [b"", 7001]
    assert lines(client)[0][1] == ":7001@17001"


@pytest.mark.slow
def test_other_replicas_replace_a_dead_master() -> None:
    world = World(5)
    world.crash(4)
    world.run(2.0)
    nodes = lines(world.connect(0))
    dead = next(words for words in nodes if words[1].startswith("127.0.0.1:7005@"))
    assert dead[2:8] == ["master,fail", "-", "0", "0", "1", "disconnected"]
    assert len(dead) == 8
    assert sorted(slot for words in nodes for slot in slots_of(words)) == list(range(16384))
    assert b"cluster_state:ok" in world.connect(0)("CLUSTER", "INFO")


def test_the_state_is_fail_if_some_slots_have_no_live_node() -> None:
    world = World(2, replication_factor="1", sloppy_quorum="no")
    world.crash(1)
    world.run(2.0)
    told = dict(line.split(":") for line in world.connect(0)("CLUSTER", "INFO").decode().split("\r\n") if line)
    assert int(told["cluster_slots_ok"]) < 16384
    assert int(told["cluster_slots_ok"]) + int(told["cluster_slots_pfail"]) + int(told["cluster_slots_fail"]) == 16384
