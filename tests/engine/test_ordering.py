"""The order of the commands of one connection, and of all commands on one key."""

from __future__ import annotations

import gc
import random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from respkv.node import turns
from tests.support.harness import World, split_replies
from tests.support.slow_scripts import with_slow_scripts

RELAXED = settings(max_examples=40, deadline=None, suppress_health_check=[HealthCheck.too_slow])


@pytest.mark.slow
@RELAXED
@given(data=st.data(), nodes=st.sampled_from([2, 3, 5]), seed=st.integers(0, 2**32))
def test_replies_are_those_of_a_model(data: st.DataObject, nodes: int, seed: int) -> None:
    """Only one client writes, so each reply is known."""
    world = World(nodes, seed=seed, delay_s=(0.0001, 0.02))
    client = world.connect(data.draw(st.integers(0, nodes - 1)))
    state: dict[str, int] = {}
    sent: list[str] = []
    expected = b""
    for _ in range(data.draw(st.integers(1, 40))):
        key, number = data.draw(st.sampled_from("abcd")), data.draw(st.integers(0, 99))
        match data.draw(st.sampled_from(["SET", "GET", "INCR", "DEL", "SETNX", "SETEX", "GETSET"])):
            case "SET":
                sent.append(f"SET {key} {number}")
                state[key] = number
                expected += b"+OK\r\n"
            case "GET":
                sent.append(f"GET {key}")
                expected += bulk(state.get(key))
            case "INCR":
                sent.append(f"INCR {key}")
                state[key] = state.get(key, 0) + 1
                expected += b":%d\r\n" % state[key]
            case "DEL":
                sent.append(f"DEL {key} {key}x")
                expected += b":%d\r\n" % (state.pop(key, None) is not None)
            case "SETNX":
                sent.append(f"SETNX {key} {number}")
                expected += b":%d\r\n" % (key not in state)
                state.setdefault(key, number)
            case "SETEX":
                sent.append(f"SETEX {key} 1000 {number}")
                state[key] = number
                expected += b"+OK\r\n"
            case _:
                sent.append(f"GETSET {key} {number}")
                expected += bulk(state.get(key))
                state[key] = number
    client.post(*sent)
    assert client.replies(len(sent)) == expected


def bulk(number: int | None) -> bytes:
    return b"$-1\r\n" if number is None else b"$%d\r\n%d\r\n" % (len(str(number)), number)


@pytest.mark.slow
def test_no_increment_is_lost_or_counted_twice() -> None:
    nodes = 3
    world = World(nodes, seed=nodes)
    rng = random.Random(7)
    clients = [world.connect(index) for index in range(nodes) for _ in range(4)]
    total = 0
    for _ in range(20):
        for client in clients:
            steps = [rng.randrange(1, 9) for _ in range(rng.randrange(8))]
            total += sum(steps)
            client.post(*[f"INCRBY counter {step}" for step in steps])
        world.run(rng.uniform(0, 0.01))
    world.run(15.0)
    replies = [reply for client in clients for reply in split_replies(client.take())]
    assert clients[0].ask("GET counter") == bulk(total)
    assert len(set(replies)) == len(replies)
    assert max(int(reply[1:]) for reply in replies) == total


EXCLUSIVE = [
    ["SETNX {n} {c}", "SET {n} {c} NX"],
    ["MSETNX {{{n}}}a {c} {{{n}}}b {c}"],
    ["MSETNX a{n} {c} b{n} {c} c{n} {c}", "MSETNX b{n} {c} c{n} {c} a{n} {c}", "MSETNX c{n} {c} b{n} {c} a{n} {c}"],
]


@pytest.mark.slow
@pytest.mark.parametrize("lines", EXCLUSIVE)
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.release) for seed in (1, 2, 3))])
def test_only_one_of_several_writes_if_absent_succeeds(lines: list[str], seed: int) -> None:
    world = World(5, seed=seed)
    clients = [world.connect(index) for index in range(5)]
    for number in range(20):
        for index, client in enumerate(clients):
            client.post(lines[index % len(lines)].format(n=number, c=index))
        world.run(0.2)
        wins = [client.take() in {b"+OK\r\n", b":1\r\n"} for client in clients]
        assert wins.count(True) == 1
        first_key = lines[0].format(n=number, c=0).split()[1]
        assert clients[0].ask(f"GET {first_key}") == bulk(wins.index(True))


@pytest.mark.slow
def test_thousands_of_commands_may_wait_for_one_key() -> None:
    """Each of them starts the next one when it ends. That must not be a recursion."""
    world = World(3, read_quorum="1", write_quorum="3")
    clients = [world.connect(index % 3) for index in range(3000)]
    for client in clients:
        client.post("SETNX k v")
    world.run(2.0)
    replies = [client.take() for client in clients]
    assert replies.count(b":1\r\n") == 1
    assert replies.count(b":0\r\n") == 2999


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_acknowledged_increments_survive_the_death_of_the_leader(seed: int) -> None:
    world = World(5, seed=seed)
    leader = world.leader_of(b"counter")
    clients = [world.connect(index) for index in range(5) if index != leader]
    sent = 0
    for round_number in range(40):
        if round_number == 20:
            world.crash(leader)
        for client in clients:
            client.post("INCR counter")
            sent += 1
        world.run(0.05)
    world.run(5.0)
    replies = [reply for client in clients for reply in split_replies(client.take())]
    numbers = [int(reply[1:]) for reply in replies if reply.startswith(b":")]
    assert len(replies) == sent
    assert len(set(numbers)) == len(numbers)
    assert len(numbers) > sent - 10
    told = clients[0].ask("GET counter")
    assert len(numbers) <= int(told.split(b"\r\n")[1]) <= sent


def test_a_command_that_has_waited_for_a_leader_does_not_get_its_whole_time_again() -> None:
    """That was only tested for commands that are passed on, and not for those of the next leader's own clients."""
    world = World(3)
    coordinator = world.nodes[0].coordinator
    replicas = coordinator.table.primaries(coordinator.store.partition(b"n"))
    silent, leader, other = (world.processes.index(world.by_node[node]) for node in replicas)
    world.slow_s = {pair: 100.0 for index in (leader, other) for pair in ((silent, index), (index, silent))} | {
        (other, leader): 0.9
    }
    world.connect(leader).post("INCR n")
    clients = [world.connect(leader) for _ in range(30)]
    for step in range(80):
        if step < len(clients):
            clients[step].post("INCR n")
        if 0 <= step - 36 < len(clients):
            assert clients[step - 36].take(), step
        world.run(0.1)


@pytest.mark.slow
@pytest.mark.usefixtures("earlier_objects")
def test_clients_and_their_commands_leave_no_reference_cycles() -> None:
    """A node never frees cycles of frozen objects (see `server.collector`).

    Closed connections and failed commands were such cycles.
    """
    world = with_slow_scripts(3)
    lines = [
        "MGET a b c",
        "DEL a b",
        "INCR n",
        "SET q 1 NX",
        "MSET a 1 b 2",
        "MULTI",
        "GET a",
        "SADD s 1",
        "EXEC",
        "RENAME s t",
    ]
    lines += ["LPUSH a 1", "SUBSCRIBE c", "UNSUBSCRIBE", "INCR n", "INCR n"]
    script = [b"EVAL", b"for _ = 1, 200 do redis.call('PING') end return redis.call('INCR', 'n')", b"0"]
    waiting = world.connect()
    waiting.ask(*lines, script)
    # While a client waits, the leader splits joined calls.
    waiting.post("BLPOP {n}l 0")
    try:
        for delay_s in (0.001, 30.0):
            world.slow_s = {(1, 0): delay_s, (2, 0): delay_s}
            client = world.connect()
            client.post(*lines, script, "BLPOP p l 0")
            for step in range(100):
                world.run(step / 5000 if delay_s < 1 else 0.1)
                gc.collect()
                gc.freeze()
            world.arrive(0, turns.ClientClosed(client.client_id))
        world.run(15)
        gc.collect()
        gc.unfreeze()
        gc.set_debug(gc.DEBUG_SAVEALL)
        gc.collect()
        assert {type(found) for found in gc.garbage if type(found).__module__.startswith("respkv")} == set()
    finally:
        gc.unfreeze()
        gc.set_debug(0)
        gc.garbage.clear()
