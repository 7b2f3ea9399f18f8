"""SENTINEL FAILOVER moves the leader of a database."""

import pytest

from respkv.cluster import published
from respkv.node import turns
from tests.simulation.scene import Scene
from tests.support.harness import World

pytestmark = pytest.mark.slow


def masters(client):
    """Return the index of the master of each name."""
    return {entry[1].decode(): int(entry[5]) - 7001 for entry in client("SENTINEL", "MASTERS")}


def numbers(client):
    replies = client.take().split()
    assert all(reply.startswith(b":") for reply in replies), replies
    return [int(reply[1:]) for reply in replies]


@pytest.mark.parametrize(
    ("database", "directives"),
    [(1, {}), (1, {"db1_consistency": "linearizable"}), (0, {}), (0, {"cluster_enabled": "no"})],
)
def test_replicas_take_turns_while_no_increment_fails_or_repeats(database, directives):
    world, name = World(4, **directives), f"db{database}"
    store = world.nodes[0].store
    key = next(key for n in range(999) if store.partition(key := b"k%d" % n) == 0) if not directives else b"k"
    clients, listeners = ([world.connect(index) for index in range(4)] for _ in range(2))
    for client, listener in zip(clients, listeners, strict=True):
        client("SELECT", database)
        listener.ask("SUBSCRIBE +switch-master")
    operator, waiting = world.connect(3), world.connect(2)
    waiting("SELECT", database)
    waiting.begin("BLPOP", b"{%b}jobs" % key, 0)
    before = masters(operator)
    leaders, counted = [before[name]], []
    for _ in range(4):
        for step in range(30):
            if step == 5:
                operator.begin("SENTINEL", "FAILOVER", name)
            for client in clients:
                client.post([b"INCR", key])
            world.run(0.001)
        assert operator.receive() == b"OK"
        (leader,) = {masters(world.connect(index))[name] for index in range(4)}
        world.run(0.5)
        message = b"%b 127.0.0.1 %d 127.0.0.1 %d" % (name.encode(), 7001 + leaders[-1], 7001 + leader)
        assert [listener.take().count(message) for listener in listeners] == [1] * 4
        leaders.append(leader)
        for got in map(numbers, clients):
            assert got == sorted(got)
            counted += got
    assert sorted(counted) == list(range(1, 481))
    assert (len(set(leaders)), leaders[3:]) == (3, leaders[:2])
    assert {each for each, index in masters(operator).items() if index != before[each]} - {"mymaster"} == {name}
    clients[0]("RPUSH", b"{%b}jobs" % key, "job")
    assert waiting.receive()[1] == b"job"


def test_a_node_that_is_down_is_passed_over():
    world = World(3)
    first = masters(world.connect())["db1"]
    client = world.connect(first)
    assert client("SENTINEL", "FAILOVER", "db1") == b"OK"
    second = masters(client)["db1"]
    world.crash(second)
    world.run(2.0)
    third = 3 - first - second
    assert masters(client)["db1"] == third
    assert (client("SENTINEL", "FAILOVER", "db1"), masters(client)["db1"]) == (b"OK", first)
    world.crash(third)
    world.run(2.0)
    assert str(client("SENTINEL", "FAILOVER", "db1")).startswith("NOGOODSLAVE")


def test_failover_is_refused_without_a_successor_the_right_or_a_known_name():
    client = World(1).connect()
    assert str(client("SENTINEL", "FAILOVER", "db1")).startswith("NOGOODSLAVE")
    assert "No such master" in str(client("SENTINEL", "FAILOVER", "other"))
    client.ask("ACL SETUSER app on >pw +@all -@dangerous", "AUTH app pw")
    assert str(client("SENTINEL", "FAILOVER", "db1")).startswith("NOPERM")


def test_two_failovers_at_once_move_the_leader_once():
    world = World(3)
    clients = [world.connect(index) for index in range(3) if index != masters(world.connect())["db1"]]
    for client in clients:
        client.post("SENTINEL FAILOVER db1")
    world.run(1.0)
    assert sorted(client.take().split()[0] for client in clients) == [b"+OK", b"-INPROG"]


def test_the_new_leader_can_stop_in_order():
    world = World(3)
    client = world.connect(first := masters(world.connect())["db1"])
    assert client.ask("SELECT 1", "SENTINEL FAILOVER db1", "INCR k") == b"+OK\r\n+OK\r\n:1\r\n"
    second = masters(client)["db1"]
    world.arrive(second, turns.Signalled("TERM"))
    assert [client("INCR", "k") for _ in range(20)] == list(range(2, 22))
    assert masters(client)["db1"] == 3 - first - second


def test_ranks_do_not_count_while_a_node_cannot_read_them():
    world = World(3)
    client = world.connect()
    before = masters(client)
    assert client("SENTINEL", "FAILOVER", "db1") == b"OK"
    world.nodes[1].membership.publish(published.FORMAT, 7)
    world.run(3.0)
    assert masters(client) == before


def leader(scene, index, database):
    node = scene.node(index)
    found = node.coordinator.table.first_live[node.store.layout.first(database)]
    return next(process.index for process in scene.world.processes if process.me == found)


def test_a_restart_gives_the_lead_back():
    scene = Scene()
    first = leader(scene, 0, 1)
    assert scene.ask(0, "SELECT 1", "INCR k", "SENTINEL FAILOVER db1", "INCR k") == [b"OK", 1, b"OK", 2]
    scene.run(30.0)
    assert leader(scene, 0, 1) != first
    scene.process(first).kill()
    scene.process(first).start()
    scene.wait_for_rest()
    assert {leader(scene, index, 1) for index in range(3)} == {first}
    assert scene.ask(0, "SELECT 1", "INCR k") == [b"OK", 3]


def test_regions_move_their_own_leader_or_the_common_one():
    scene = Scene(regions="eu eu eu us us us")
    assert scene.ask(0, "CONFIG SET db2-consistency linearizable") == [b"OK"]
    scene.wait_for_rest()
    near, far = leader(scene, 0, 1), leader(scene, 3, 1)
    assert scene.ask(0, "SENTINEL FAILOVER db1") == [b"OK"]
    scene.run(2.0)
    assert (leader(scene, 0, 1) != near, leader(scene, 3, 1)) == (True, far)
    entrances = scene.node(3).coordinator.table.far_leaders[scene.node(3).store.layout.first(1)]
    assert entrances == (scene.process(leader(scene, 0, 1)).me,)
    for count in range(1, 4):
        former = leader(scene, 0, 2)
        assert scene.ask(count + 1, "SELECT 2", "SENTINEL FAILOVER db2", "INCR k") == [b"OK", b"OK", count]
        (common,) = {leader(scene, index, 2) for index in range(6)}
        assert common != former
