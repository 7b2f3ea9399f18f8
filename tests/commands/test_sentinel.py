"""Every node answers as a Sentinel. `tests/libraries/test_sentinel.py` has real clients."""

import dataclasses
import subprocess

import pytest

from respkv.databases import DATABASES, prefix_for
from respkv.node import turns
from tests.simulation.scene import Scene
from tests.support.harness import Connection, World
from tests.support.stock import StockConnection, stock_server
from tools.cluster.harness import HOST, free_ports, wait_until

LOOPBACK = HOST.encode()


def address_of(world, index):
    return [LOOPBACK, b"%d" % world.addresses[index].port]


def leader_of(world, database, *, asked=0):
    node = world.nodes[asked]
    partition = node.store.layout.partitions_behind(
        prefix_for(database, is_distributed=node.cluster.is_distributed)
    ).start
    return world.processes.index(world.by_node[node.coordinator.table.first_live[partition]])


def named(client, name):
    return client("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)


def fields(entry):
    return dict(zip(entry[::2], entry[1::2], strict=True))


def connect_at(world, local_address, *, index=0):
    world.arrive(index, turns.ClientOpened(999, "127.0.0.1:50000", local_address))
    return Connection(world, index, 999)


def switches(listener):
    """Return the texts of the messages that have arrived."""
    return [line.decode() for line in listener.take().split(b"\r\n") if line.count(b" ") == 4]


@pytest.mark.slow
@pytest.mark.parametrize("cluster_enabled", ["yes", "no"])
def test_all_nodes_name_the_leader_of_each_database(cluster_enabled):
    world = World(5, cluster_enabled=cluster_enabled)
    # The empty key is in the first partition of a distributed database.
    leaders = [
        world.leader_of(prefix_for(number, is_distributed=cluster_enabled == "yes")) for number in range(DATABASES)
    ]
    expected = {b"db%d" % number: address_of(world, leader) for number, leader in enumerate(leaders)}
    expected[b"mymaster"] = expected[b"db0"]
    for client in map(world.connect, range(5)):
        assert {name: named(client, name) for name in expected} == expected
        entries = [fields(entry) for entry in client("SENTINEL", "MASTERS")]
        assert {entry[b"name"]: [entry[b"ip"], entry[b"port"]] for entry in entries} == expected
        assert {(entry[b"flags"], entry[b"num-other-sentinels"]) for entry in entries} == {(b"master", b"4")}
        assert [named(client, name) for name in ("db16", "db01", "DB1", "", b"\xff")] == [None] * 5


def test_names_are_configured():
    client = World(sentinel_names="cache queue", databases="2").connect()
    assert [entry[1] for entry in client("SENTINEL", "MASTERS")] == [b"cache", b"queue", b"db0", b"db1"]
    assert "dbN" in str(client("CONFIG", "SET", "sentinel-names", "db3"))
    assert client("CONFIG", "SET", "sentinel-names", "main") == b"OK"
    assert (named(client, "cache"), named(client, "main")) == (None, [LOOPBACK, b"7001"])


@pytest.mark.slow
@pytest.mark.parametrize("cluster_enabled", ["yes", "no"])
def test_each_subscriber_hears_once_of_each_new_leader(cluster_enabled):
    world = World(5, cluster_enabled=cluster_enabled)
    lost = leader_of(world, 0)
    others = [index for index in range(5) if index != lost]
    databases = {"mymaster": 0} | {f"db{each}": each for each in range(DATABASES) if leader_of(world, each) == lost}
    listeners = [world.connect(index) for index in others]
    for listener, line in zip(listeners, ["SUBSCRIBE +switch-master", "PSUBSCRIBE *"] * 2, strict=True):
        listener.ask(line)
    world.crash(lost)
    world.run(10)
    expected = [
        f"{name} {HOST} {7001 + lost} {HOST} {7001 + leader_of(world, database, asked=others[0])}"
        for name, database in databases.items()
    ]
    assert [switches(listener) for listener in listeners] == [expected] * 4
    client = world.connect(others[0])
    assert named(client, "mymaster")[1].decode() == expected[0].split()[-1] != str(7001 + lost)
    flags = {int(entry[5]) - 7001: entry[9] for entry in client("SENTINEL", "SENTINELS", "db1")}
    assert flags == dict.fromkeys(others[1:], b"sentinel") | {lost: b"s_down,sentinel,disconnected"}


def test_a_node_that_stops_names_its_successor_before_it_closes_its_clients():
    world = World(3)
    leader = leader_of(world, 1)
    listener = world.connect(leader)
    listener.ask("SUBSCRIBE +switch-master")
    world.arrive(leader, turns.Signalled("TERM"))
    assert world.run_until(lambda: listener.is_closed)
    successor = leader_of(world, 1, asked=leader)
    assert successor != leader
    assert f"db1 {HOST} {7001 + leader} {HOST} {7001 + successor}" in switches(listener)


@pytest.mark.slow
def test_a_node_without_a_quorum_names_nobody():
    world = World(3)
    client, listener = world.connect(), world.connect()
    world.crash(1)
    world.run(2)
    assert client("SENTINEL", "CKQUORUM", "db1").startswith(b"OK 2 usable")
    listener.ask("SUBSCRIBE +switch-master")
    world.crash(2)
    world.run(10)
    assert client("SENTINEL", "MASTERS") == switches(listener) == []
    assert str(named(client, "db1")).startswith("IDONTKNOW")
    assert str(client("SENTINEL", "MASTER", "mymaster")).startswith("IDONTKNOW")
    assert str(client("SENTINEL", "CKQUORUM", "db1")).startswith("NOQUORUM 1 usable")
    assert len(client("SENTINEL", "SENTINELS", "db1")) == 2


@pytest.mark.slow
def test_fallbacks_are_not_named():
    world = World(5)
    node = world.nodes[0]
    replicas = node.coordinator.table.primaries(node.store.layout.first(1))
    for index, address in enumerate(world.addresses):
        if address.node in replicas:
            world.crash(index)
    world.run(10)
    client = world.connect(next(index for index, each in enumerate(world.processes) if each.is_alive))
    assert str(named(client, "db1")).startswith("IDONTKNOW")
    assert client("SENTINEL", "MASTERS")


def test_a_node_outside_a_cluster_names_nobody():
    world = World(3)
    world.add()
    client = world.connect(3)
    assert client.ask("SENTINEL MASTERS") == b"*0\r\n"


def test_databases_have_masters_before_the_first_select_of_an_upgraded_cluster():
    scene = Scene(first_format=2)
    (before,) = scene.ask(0, "SENTINEL GET-MASTER-ADDR-BY-NAME db0")
    assert scene.ask(0, "SENTINEL GET-MASTER-ADDR-BY-NAME db2", "SELECT 2") == [before, b"OK"]
    assert len({tuple(scene.ask(0, f"SENTINEL GET-MASTER-ADDR-BY-NAME db{each}")[0]) for each in (1, 2, 3)}) == 3


@pytest.mark.slow
def test_clients_with_tls_get_the_ports_for_tls():
    world = World(3)
    for index, process in enumerate(world.processes):
        process.settings.tls_port = 8001 + index
        process.node._apply_changes()
    world.run(2)
    lost = leader_of(world, 1)
    asked = (lost + 1) % 3
    secure, plain = connect_at(world, f"{HOST}:{8001 + asked}", index=asked), world.connect(asked)
    assert (int(named(secure, "db1")[1]), int(named(plain, "db1")[1])) == (8001 + lost, 7001 + lost)
    assert {int(entry[5]) for entry in secure("SENTINEL", "SENTINELS", "db1")} == {8001, 8002, 8003} - {8001 + asked}
    for client in (secure, plain):
        client.ask("SUBSCRIBE +switch-master")
    world.crash(lost)
    world.run(2)
    for client, first in ((secure, 8001), (plain, 7001)):
        assert f"db1 {HOST} {first + lost} {HOST} {first + leader_of(world, 1, asked=asked)}" in switches(client)


@pytest.mark.parametrize(
    ("announced", "used", "expected"),
    [
        ("*", "10.0.0.5:7001", "10.0.0.5"),
        ("::*", "[fd00::5]:7001", "fd00::5"),
        ("0.0.0.0", "/run/respkv.sock:0", HOST),
        ("cache.example", "10.0.0.5:7001", "cache.example"),
    ],
)
def test_a_node_that_listens_on_all_addresses_names_the_one_that_the_client_uses(announced, used, expected):
    world = World()
    member = world.nodes[0].membership._members[world.addresses[0].node]
    member.address = dataclasses.replace(member.address, host=announced)
    assert named(connect_at(world, used), "mymaster") == [expected.encode(), b"7001"]


def test_it_needs_a_password_but_no_dangerous_rights():
    world = World(requirepass="secret")
    admin, client = world.connect(), world.connect()
    assert str(named(client, "db1")).startswith("NOAUTH")
    admin.ask("AUTH secret", "ACL SETUSER app on >pw +@all -@dangerous", "ACL SETUSER reader on >pw +@read")
    assert client("AUTH", "app", "pw") == b"OK"
    assert named(client, "db1") == [LOOPBACK, b"7001"]
    assert client("AUTH", "reader", "pw") == b"OK"
    assert str(named(client, "db1")).startswith("NOPERM")
    assert admin("ACL", "SETUSER", "reader", "+sentinel|get-master-addr-by-name") == b"OK"
    assert named(client, "db1") == [LOOPBACK, b"7001"]


def test_clients_cannot_send_others_to_another_master():
    world = World()
    client, listener = world.connect(), world.connect()
    listener.ask("SUBSCRIBE +switch-master")
    words = ["+switch-master", f"mymaster {HOST} 7001 {HOST} 7002"]
    assert "only nodes" in str(client("PUBLISH", *words))
    assert "only nodes" in str(client("EVAL", "return redis.call('publish', ARGV[1], ARGV[2])", 0, *words))
    assert switches(listener) == []


@pytest.mark.stock("redis-server")
def test_replies_are_those_of_sentinel(tmp_path):
    master_port, port = free_ports(2)
    conf = tmp_path / "sentinel.conf"
    conf.write_text(f"bind {HOST}\nport {port}\ndir {tmp_path}\nsentinel monitor mymaster {HOST} {master_port} 1\n")
    lines = [
        f"SENTINEL {subcommand} {name}"
        for subcommand in ("GET-MASTER-ADDR-BY-NAME", "MASTER", "REPLICAS", "SLAVES", "SENTINELS", "CKQUORUM")
        for name in ("mymaster", "unknown", "", "too many")
        if (subcommand, name) != ("MASTER", "mymaster")
    ]
    ours = World().connect()
    with (
        stock_server(tmp_path, "--port", str(master_port)),
        subprocess.Popen(["redis-server", conf, "--sentinel"], stdout=subprocess.DEVNULL) as process,
    ):
        try:
            with wait_until("Sentinel listens", lambda: StockConnection((HOST, port))) as theirs:
                wait_until("it is connected", lambda: b"disconnected" not in theirs.ask("SENTINEL MASTERS"))
                for hello in ("HELLO 2", "HELLO 3"):
                    for client in (ours, theirs):
                        client.ask(hello)
                    expected = theirs.ask(*lines).replace(b"$5\r\n%d" % master_port, b"$4\r\n7001")
                    assert ours.ask(*lines) == expected
                    our_entry, their_entry = (client.ask("SENTINEL MASTER mymaster") for client in (ours, theirs))
                    assert our_entry[:1] == their_entry[:1]
                    our_fields, their_fields = (entry.split(b"\r\n")[2::4] for entry in (our_entry, their_entry))
                    assert our_fields == their_fields
        finally:
            process.kill()
