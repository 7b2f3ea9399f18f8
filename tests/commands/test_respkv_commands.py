from __future__ import annotations

import msgspec
import pytest

from respkv.commands.cluster.reports import Status
from tests.support.harness import World
from tests.support.replies import pairs, whereabouts


@pytest.mark.slow
def test_status() -> None:
    world = World(5)
    client = world.connect(2)
    for number in range(100):
        client("SET", f"key:{number}", "value")
    world.run(3.0)
    status = msgspec.json.decode(client("RESPKV", "STATUS"), type=Status)
    assert (status.cluster.n, status.cluster.r, status.cluster.w, status.cluster.agreed) == (3, 2, 2, "5/5")
    assert [node.port for node in status.nodes] == [7001, 7002, 7003, 7004, 7005]
    assert {node.state for node in status.nodes} == {"up"}
    assert sum(node.owns_ratio or 0 for node in status.nodes) == pytest.approx(1.0)
    assert sum(node.keys or 0 for node in status.nodes) == 300
    assert all(10 * (node.keys or 0) < (node.bytes or 0) < 20 * (node.keys or 0) for node in status.nodes)


@pytest.mark.slow
def test_status_and_hints_while_a_node_is_down() -> None:
    world = World(5)
    world.crash(1)
    world.run(2.0)
    client = world.connect(0)
    for number in range(200):
        client("SET", f"key:{number}", "value")
    world.run(3.0)
    status = msgspec.json.decode(client("RESPKV", "STATUS"), type=Status)
    assert [node.state for node in status.nodes] == ["up", "down", "up", "up", "up"]
    # Each node is a replica of three fifths of all partitions.
    assert 0.55 < status.cluster.short_ratio < 0.65
    assert status.nodes[1].keys is None
    held = status.nodes[1].hints_held_for or 0
    assert 80 < held < 160
    assert [node.hints_held_for for node in status.nodes if node.state == "up"] == [0] * 4


@pytest.mark.slow
def test_key() -> None:
    world = World(5)
    client = world.connect()
    client("SET", "{user}1", "0123456789", "PX", "5000")
    found = whereabouts(client, "{user}1")
    assert (found.slot, found.partition) == (5474, 5474 // 256)
    assert len(found.preference_list) == 5
    assert [replica.id for replica in found.replicas] == found.preference_list[:3]
    assert {(replica.state, replica.type, replica.size) for replica in found.replicas} == {("in step", "string", 10)}
    assert all(0 < (replica.ttl_ms or 0) <= 5000 for replica in found.replicas)


@pytest.mark.slow
def test_key_shows_stale_and_missing_replicas() -> None:
    world = World(5)
    client = world.connect()
    client("SET", "a", "1")
    preference = whereabouts(client, "a").preference_list
    by_id = {process.address.node: process for process in world.processes}
    records = by_id[preference[1]].node.store.partitions[whereabouts(client, "a").partition]
    older = (int.from_bytes(records[b"a"][:8]) - 1).to_bytes(8) + records[b"a"][8:]
    records[b"a"] = older
    states = [replica.state for replica in whereabouts(client, "a").replicas]
    assert states == ["in step", "stale", "in step"]
    del records[b"a"]
    assert [replica.state for replica in whereabouts(client, "a").replicas] == ["in step", "missing", "in step"]
    nowhere = whereabouts(client, "nosuch")
    assert [(replica.state, replica.version) for replica in nowhere.replicas] == [("in step", None)] * 3


@pytest.mark.slow
def test_key_shows_what_a_copy_of_a_collection_lacks() -> None:
    world = World(5)
    client = world.connect()
    client("SADD", "s", "a", "b")
    preference = whereabouts(client, "s").preference_list
    victim = next(index for index, address in enumerate(world.addresses) if address.node == preference[0])
    store, partition = world.processes[victim].node.store, whereabouts(client, "s").partition
    before = store.get_whole(b"s")
    world.run(60.0)
    client("SADD", "s", "c")
    found = whereabouts(client, "s").replicas
    assert [(replica.state, replica.type, replica.size, replica.lacks_ms) for replica in found] == [
        ("in step", "set", 3, None)
    ] * 3
    client("INCRBY", "n", 100)
    assert {(replica.state, replica.type, replica.size) for replica in whereabouts(client, "n").replicas} == {
        ("in step", "string", 3)
    }
    store.forget(partition, b"s")
    store.merge(partition, b"s", before)
    stale, whole, _ = whereabouts(client, "s").replicas
    assert (stale.state, stale.size) == ("stale", 2)
    assert stale.lacks_ms is not None
    first_ms, last_ms = stale.lacks_ms
    assert (first_ms, last_ms) == tuple(
        int(replica.version.partition(".")[0]) for replica in (stale, whole) if replica.version
    )
    # This node leads the key, and asks the others before it answers.
    assert client("SCARD", "s") == 3
    counted = dict(
        line.split(":", 1) for line in world.connect(victim)("INFO", "respkv").decode().splitlines() if ":" in line
    )
    assert counted["respkv_leader_caught_up"] == "1"
    assert int(counted["respkv_collection_merges"]) > 0


@pytest.mark.slow
def test_key_shows_fallbacks_with_a_copy() -> None:
    world = World(5)
    client = world.connect()
    preference = whereabouts(client, "a").preference_list
    victim = next(index for index, address in enumerate(world.addresses) if address.node == preference[2])
    asker = next(index for index, address in enumerate(world.addresses) if address.node == preference[0])
    world.crash(victim)
    world.run(2.0)
    world.connect(asker)("SET", "a", "1")
    found = whereabouts(world.connect(asker), "a")
    assert [(replica.role, replica.state) for replica in found.replicas] == [
        ("primary", "in step"),
        ("primary", "in step"),
        ("primary", "unreachable"),
        ("fallback", "in step"),
    ]


def test_last() -> None:
    world = World(3)
    client = world.connect()
    kinds = set()
    for number in range(8):
        client("INCR", f"counter:{number}")
        kinds.add(pairs(client("RESPKV", "LAST"))["kind"])
    assert kinds == {b"write", b"passed on"}


def test_wait() -> None:
    world = World(3)
    client = world.connect()
    client("SET", "a", "1")
    assert client("WAIT", "2", "1000") == 2
    world.crash(2)
    world.run(2.0)
    client("SET", "a", "2")
    before = world.now
    assert client("WAIT", "2", "100") == 1
    assert 0.1 <= world.now - before < 0.2
    assert client("WAIT", "1", "0") == 1
    assert str(client("WAIT", "1", "-1")) == "ERR timeout is negative"


def test_wait_after_a_command_that_was_split() -> None:
    """It told how many replicas had the write before it."""
    world = World(3)
    client, stopped = world.connect(), world.processes[2]
    names = [f"k{number}" for number in range(20)]
    keys = [name for name in names if client.process.node.executor.leader_of(name.encode()) != stopped.node.me]
    client("MSET", *(word for key in keys for word in (key, "v")))
    assert client("WAIT", "2", "100") == 2
    stopped.is_alive = False
    assert client("DEL", *keys) == len(keys)
    assert client("WAIT", "2", "0") == 1


def test_wait_after_a_command_with_keys_in_several_partitions() -> None:
    """It told how many replicas had the write before it."""
    world = World(3)
    client = world.connect()
    node = client.process.node
    names = [b"k%d" % number for number in range(100) if node.executor.leader_of(b"k%d" % number) == node.me]
    source, destination = list({node.store.partition(name): name for name in names}.values())[:2]
    client("SET", source, "v")
    assert client("WAIT", "2", "100") == 2
    world.processes[2].is_alive = False
    assert client("RENAME", source, destination) == b"OK"
    assert client("WAIT", "2", "0") == 1


@pytest.mark.slow
def test_wait_after_a_command_that_found_only_some_of_its_keys() -> None:
    """The part that had nothing to delete was the last one, so WAIT was about the write before."""
    world = World(5, read_quorum="1", write_quorum="1")
    client = world.connect()
    node = client.process.node
    names = [b"k%d" % number for number in range(100) if node.executor.leader_of(b"k%d" % number) == node.me]
    assert client("SET", names[0], "v") == b"OK"
    assert client("WAIT", "2", "100") == 2
    for process in world.processes[1:]:
        process.is_alive = False
    assert client("DEL", *names) == 1
    assert client("WAIT", "2", "0") == 0
