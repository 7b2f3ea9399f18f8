"""INFO and RESPKV STATUS give the right numbers of keys, blocked clients and uptime, also during faults."""

import json

import pytest

from tests.simulation.scene import Scene
from tests.support.harness import World

STANDALONE = 7101


def world_of(count, **directives):
    return World(count, of_node=lambda index: {"standalone-port": str(STANDALONE + index)}, **directives)


def info(client, *sections):
    return dict(line.split(":", 1) for line in client("INFO", *sections).decode().split("\r\n") if ":" in line)


def listed(client, *sections):
    """Return `keys` and `expires` of each database."""
    lines = {name[2:]: text.split(",") for name, text in info(client, *sections).items() if name[:2] == "db"}
    return {int(number): (int(parts[0][5:]), int(parts[1][8:])) for number, parts in lines.items()}


def status(client):
    return json.loads(client("RESPKV", "STATUS"))


def fill(client):
    client.ask(*[f"SET key{number} v" for number in range(100)])
    for database in range(1, 16):
        assert client.ask(f"SELECT {database}", "SET greeting hello") == b"+OK\r\n" * 2
    return {0: (100, 0)} | dict.fromkeys(range(1, 16), (1, 0))


@pytest.mark.slow
@pytest.mark.parametrize("down", [(), (4,)])
def test_the_standalone_port_lists_every_database_right_after_the_write(down):
    world = world_of(5, db7_consistency="linearizable", db8_consistency="linearizable")
    for index in down:
        world.crash(index)
    world.run(3)
    expected = fill(world.connect(1))
    client = world.connect(0, port=STANDALONE)
    assert listed(client, "keyspace") == expected
    assert len(listed(world.connect(0), "keyspace")) < len(expected), "`port` counts the copies of one node"
    assert client.ask("MULTI", "INFO keyspace", "EXEC").count(b":keys=") == len(expected)
    assert client("FLUSHALL") == b"OK"
    assert listed(client, "keyspace") == {}


@pytest.mark.slow
def test_a_plain_info_lists_every_database_without_waiting_for_another_node():
    world = world_of(5)
    writer, client = world.connect(1), world.connect(0, port=STANDALONE)
    expected = fill(writer)
    for database in range(1, 16):
        writer.ask(f"SELECT {database}", "SET session v EX 1000")
        expected[database] = (2, 1)
    world.run(4)
    before = world.now
    assert listed(client) == listed(client, "all") == expected
    assert world.now == before


@pytest.mark.slow
def test_a_database_whose_replicas_are_all_down_stays_listed():
    world = world_of(5)
    expected = fill(world.connect(0))
    world.run(4)
    for index in (1, 2, 3, 4):
        world.crash(index)
    client = world.connect(0, port=STANDALONE)
    for _ in range(2):
        assert listed(client, "keyspace").keys() == expected.keys()
        world.run(10)


@pytest.mark.slow
def test_status_does_not_count_the_copies_of_fallbacks():
    world, whole = World(5), World(5)
    world.crash(3)
    world.crash(4)
    found = []
    for each in (world, whole):
        each.run(3)
        client = each.connect(0)
        client.ask(*[f"SET user:{number} online" for number in range(500)])
        each.run(4)
        found += status(client)["databases"]
    assert [database["keys"] for database in found] == [500, 500]
    assert found[0]["bytes"] == pytest.approx(found[1]["bytes"], rel=0.1)


def test_paused_clients_count_as_blocked():
    world = World(1)
    admin, reader, writer = world.connect(), world.connect(), world.connect()
    for _ in range(2):
        admin("CLIENT", "PAUSE", 60_000, "WRITE")
        assert info(admin, "clients")["blocked_clients"] == "0"
        writer.post("SET k v", "SET k w")
        reader("GET", "k")
        fields = info(admin, "clients")
        assert (fields["blocked_clients"], fields["clients_in_timeout_table"]) == ("1", "0")
        assert b"flags=b " in admin("CLIENT", "LIST", "ID", writer.client_id)
        assert admin("CLIENT", "UNBLOCK", writer.client_id) == 0
        admin("CLIENT", "UNPAUSE")
        assert writer.replies(2) == b"+OK\r\n" * 2
        assert info(admin, "clients")["blocked_clients"] == "0"


@pytest.mark.slow
@pytest.mark.parametrize("skew_ms", [-86_400_000, 86_400_000])
def test_the_uptime_of_a_node_that_started_with_a_wrong_clock(skew_ms):
    scene = Scene(nodes=3)
    scene.process(2).kill(power_lost=False)
    scene.skew(2, skew_ms)
    scene.run(20)
    scene.process(2).start()
    context = scene.node(2).context
    context.facts.rss_bytes, context.facts.code = 1, "compiled"
    scene.run(30)
    for index in (0, 2):
        nodes = json.loads(scene.ask(index, "RESPKV STATUS")[0])["nodes"]
        (node,) = [each for each in nodes if each["id"] == context.me]
        assert node["uptime_s"] == pytest.approx(30, abs=2)
        assert node["code"] == "compiled"
