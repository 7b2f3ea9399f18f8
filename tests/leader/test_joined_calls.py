"""Calls of one command on one key in a pipeline, which are one job (see `leader.jobs`)."""

from __future__ import annotations

import pytest

from respkv.leader.jobs import JOINED_MAX
from respkv.leader.runner import RUN_BYTES_MAX
from tests.support.harness import World, split_replies


@pytest.mark.slow_cases
@pytest.mark.parametrize("node", [0, 1, 2])
def test_each_call_has_its_reply(node: int) -> None:
    world = World(3)
    client = world.connect(node)
    client.ask("CONFIG RESETSTAT")
    calls = [f"HINCRBY h f{number % 3} {'x' if number % 10 == 9 else 1}" for number in range(JOINED_MAX + 6)]
    replies = split_replies(client.ask(*calls, "HGET h f0", "HLEN h"))
    assert [each[:1] for each in replies] == [b"-" if call.endswith("x") else b":" for call in calls] + [b"$", b":"]
    assert replies[-1] == b":3\r\n"
    (statistics,) = [
        line for line in client.ask("INFO commandstats").splitlines() if line.startswith(b"cmdstat_hincrby:")
    ]
    assert statistics.startswith(b"cmdstat_hincrby:calls=70,")
    assert statistics.endswith(b"failed_calls=7")


def test_a_waiting_client_gets_the_first_element() -> None:
    """It would get the last one if the calls were run as one."""
    world = World(3)
    waiting, pusher = world.connect(1), world.connect(2)
    waiting.post("BLPOP q 0")
    world.run(0.05)
    assert pusher.ask("LPUSH q a", "LPUSH q b", "LPUSH q c") == b":1\r\n:1\r\n:2\r\n"
    assert waiting.replies(1) == b"*2\r\n$1\r\nq\r\n$1\r\na\r\n"


def test_each_call_fails_if_there_is_no_quorum() -> None:
    world = World(3, sloppy_quorum="no")
    for index in range(3):
        if index != world.leader_of(b"k"):
            world.crash(index)
    replies = split_replies(world.connect(world.leader_of(b"k")).ask("SADD k 1", "SADD k 2", "SADD k 3"))
    assert [each[:1] for each in replies] == [b"-"] * 3


@pytest.mark.slow
def test_each_call_fails_if_the_leader_is_gone() -> None:
    world = World(3, sloppy_quorum="no")
    leader = world.leader_of(b"k")
    client = world.connect((leader + 1) % 3)
    client.ask("CONFIG RESETSTAT")
    client.post("SADD k 1", "SADD k 2", "SADD k 3")
    for index in range(3):
        if index != client.index:
            world.crash(index)
    replies = split_replies(client.replies(3))
    assert [each[:1] for each in replies] == [b"-"] * 3
    assert b"cmdstat_sadd:calls=3," in client.ask("INFO commandstats")


def test_all_calls_are_in_the_slow_log() -> None:
    world = World(3, slowlog_log_slower_than="0")
    client = world.connect((world.leader_of(b"k") + 1) % 3)
    client.ask("SADD k 1", "SADD k 2", "SADD k 3")
    assert all(b"$1\r\n%d\r\n" % number in client.ask("SLOWLOG GET") for number in (1, 2, 3))


def test_commands_of_a_transaction_do_not_join() -> None:
    """EXEC counted joined replies once, so the client took the last one for that of its next command."""
    client = World(3).connect(1)
    assert client.ask("MULTI", "SADD a 1", "SADD a 2", "INCR b", "EXEC").endswith(b"*3\r\n:1\r\n:1\r\n:1\r\n")


@pytest.mark.slow
def test_long_replies_take_several_turns() -> None:
    world = World(3)
    for node in range(3):
        client = world.connect(node)
        elements = [b"%d" % number * (RUN_BYTES_MAX // 3) for number in range(1, 8)]
        client.ask([b"RPUSH", b"q", *elements])
        assert (
            client.ask(*["LPOP q"] * 8)
            == b"".join(b"$%d\r\n%b\r\n" % (len(each), each) for each in elements) + b"$-1\r\n"
        )
        assert client.ask("RPUSH q a", "LPOP q") == b":1\r\n$1\r\na\r\n"
