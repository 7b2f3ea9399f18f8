"""`cluster-redirect`: when a node replies MOVED or CLUSTERDOWN, and when it runs the command itself."""

from __future__ import annotations

from itertools import count

import pytest

from respkv.placement.slots import key_slot
from tests.support.harness import World

DOWN = b"-CLUSTERDOWN The cluster is down for this node, which reaches no other node\r\n"
ABORTED = b"-EXECABORT Transaction discarded because of previous errors.\r\n"
COMMANDS = [
    "GET {key}",
    "SET {key} v",
    "SET {key} v NX",
    "INCR {key}",
    "MGET {key} {{{key}}}2",
    "MSET {key} 1 {{{key}}}2 2",
    "EVAL return(redis.call('incr',KEYS[1])) 1 {key}",
    "BLPOP {key} 0",
    "XREAD BLOCK 0 STREAMS {key} $",
    "WATCH {key}",
]


def key_at(world: World, index: int, *, is_held: bool) -> str:
    """Return a key of which a node has a copy, or has none."""
    node = world.nodes[index]
    return next(
        key
        for number in count()
        if node.coordinator.table.holds[node.store.partition((key := f"k{number}").encode())] == is_held
    )


def moved(world: World, key: str) -> bytes:
    return b"-MOVED %d 127.0.0.1:%d\r\n" % (key_slot(key.encode()), 7001 + world.leader_of(key.encode()))


@pytest.mark.slow
def test_keys_without_a_copy_are_redirected_to_their_leader() -> None:
    world = World(5, cluster_redirect="yes")
    client, key = world.connect(), key_at(world, 0, is_held=False)
    assert [client.ask(line.format(key=key)) for line in COMMANDS] == [moved(world, key)] * len(COMMANDS)
    assert world.connect(world.leader_of(key.encode())).ask(f"EXISTS {key}", f"INCR {key}") == b":0\r\n:1\r\n"
    assert b"errorstat_MOVED:count=%d" % len(COMMANDS) in client.ask("INFO errorstats")


@pytest.mark.slow
def test_replicas_and_commands_without_a_single_slot_are_not_redirected() -> None:
    world = World(5, cluster_redirect="yes")
    mine, other = key_at(world, 0, is_held=True), key_at(world, 0, is_held=False)
    replies = [world.connect(index).ask(f"INCR {mine}") for index in range(5)]
    assert [reply for reply in replies if reply != moved(world, mine)] == [b":1\r\n", b":2\r\n", b":3\r\n"]
    client = world.connect()
    assert client.ask(f"MSET {other} 1 {mine} 2", f"SPUBLISH {other} m", "DBSIZE") == b"+OK\r\n:0\r\n:2\r\n"


@pytest.mark.slow
def test_each_node_and_each_connection_chooses() -> None:
    world = World(5)
    client, key = world.connect(), key_at(world, 0, is_held=False)
    assert client.ask(f"SET {key} 1", "CONFIG SET cluster-redirect yes") == b"+OK\r\n+OK\r\n"
    assert client.ask(f"GET {key}") == moved(world, key)
    assert world.connect(1)("CONFIG", "GET", "cluster-redirect") == [b"cluster-redirect", b"no"]
    assert client.ask("RESPKV REDIRECT NO", f"GET {key}", f"INCR {key}") == b"+OK\r\n$1\r\n1\r\n:2\r\n"
    assert client.ask("RESPKV REDIRECT maybe", "RESET", f"GET {key}") == b"-ERR syntax error\r\n+RESET\r\n" + moved(
        world, key
    )


@pytest.mark.slow
def test_first_keys_of_a_transaction_decide() -> None:
    """If later keys were redirected too, no node might accept a transaction on several slots."""
    world = World(5, cluster_redirect="yes")
    client, mine, other = world.connect(), key_at(world, 0, is_held=True), key_at(world, 0, is_held=False)
    replies = client.ask("MULTI", f"INCR {other}", f"INCR {other}", "EXEC")
    assert replies == b"+OK\r\n" + moved(world, other) * 2 + ABORTED
    assert client.ask("MULTI", f"INCR {mine}", f"INCR {other}", "EXEC").endswith(b"*2\r\n:1\r\n:1\r\n")
    assert client.ask(f"WATCH {mine}", "MULTI", f"INCR {other}", "EXEC").endswith(b"*1\r\n:2\r\n")


@pytest.mark.slow
def test_nobody_is_sent_to_a_dead_node_or_to_a_fallback() -> None:
    world = World(5, cluster_redirect="yes")
    client, key = world.connect(), key_at(world, 0, is_held=False)
    table, partition = world.nodes[0].coordinator.table, world.nodes[0].store.partition(key.encode())
    replicas = [world.processes.index(world.by_node[node]) for node in table.primaries(partition)]
    replies = []
    for index in replicas:
        world.crash(index)
        world.run(2.0)
        replies.append(client.ask(f"SET {key} v"))
    assert replies == [
        *(b"-MOVED %d 127.0.0.1:%d\r\n" % (key_slot(key.encode()), 7001 + index) for index in replicas[1:]),
        b"+OK\r\n",
    ]


@pytest.mark.slow
def test_redirects_end_while_the_data_moves_to_another_node() -> None:
    """Frames to the new node are slow, so the old one has each ring first."""
    world = World(1, cluster_redirect="yes")
    new = world.add(cluster_redirect="yes")
    assert world.run_until(
        lambda: len(new.node.cluster.ring.holders) == 2 and not new.node.cluster.ring.stage, within_s=60
    )
    world.slow_s[0, 1] = 0.2
    clients, keys = [world.connect(0), world.connect(1)], [key_at(world, index, is_held=True) for index in (0, 1)]
    assert clients[0].ask(f"RESPKV LEAVE {world.nodes[0].me}") == b"+OK\r\n"
    for _ in range(300):
        places = [[client.ask(f"EXISTS {key}").startswith(b"-MOVED") for client in clients] for key in keys]
        assert [True, True] not in places
        if places == [[True, False]] * 2:
            return
        world.run(0.05)
    pytest.fail("the node that has left does not redirect")


def cut_off(world: World) -> None:
    for index in range(1, len(world.processes)):
        world.crash(index)
    world.run(2.0)


def test_node_that_is_cut_off_replies_clusterdown() -> None:
    world = World(3, cluster_redirect="yes")
    client, queuing = world.connect(), world.connect()
    assert queuing.ask("MULTI", "INCR a") == b"+OK\r\n+QUEUED\r\n"
    cut_off(world)
    lines = [*(line.format(key="k") for line in COMMANDS), "CLUSTER SLOTS", "CLUSTER SHARDS"]
    assert {line: client.ask(line) for line in lines} == dict.fromkeys(lines, DOWN)
    assert queuing.ask("EXEC", "PING") == DOWN + b"+PONG\r\n"
    assert client.ask("MULTI", "SET a 1", "SET b 1", "EXEC").endswith(DOWN)
    assert client.ask("RESPKV QUORUM R 1 W 1", "SET k v", "RESPKV QUORUM DEFAULT") == b"+OK\r\n" * 3
    assert client.ask("RESPKV REDIRECT NO", "GET k").startswith(b"+OK\r\n-NOQUORUM")


@pytest.mark.slow
def test_blocked_clients_learn_that_their_node_is_cut_off() -> None:
    world = World(3, cluster_redirect="yes")
    keys = {world.leader_of(b"k%d" % number): f"k{number}" for number in range(20)}
    clients = [world.connect(), world.connect()]
    for index, client in enumerate(clients):
        client.post(f"BLPOP {keys[index]} 0")
    world.run(0.1)
    cut_off(world)
    world.run(10.0)
    assert [client.take() for client in clients] == [DOWN, DOWN]


@pytest.mark.slow
def test_clusterdown_needs_the_directive_and_a_missing_quorum() -> None:
    default, lenient = World(3), World(3, cluster_redirect="yes", read_quorum="one", write_quorum="one")
    for world in (default, lenient):
        cut_off(world)
        assert world.connect().ask("CLUSTER SLOTS").startswith(b"*")
    assert default.connect().ask("SET k v").startswith(b"-NOQUORUM")
    assert lenient.connect().ask("SET k v") == b"+OK\r\n"
