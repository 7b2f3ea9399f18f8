"""What subscribers and publishers get as replies: the same as from redis-server."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support.harness import Connection, World, packed, split_replies
from tests.support.stock import Command, StockConnection, is_same, stock_server
from tests.support.transcripts import sections_of

END = b"$3\r\nend\r\n"


def replies_to(client: Connection | StockConnection, section: Sequence[str | Command]) -> list[bytes]:
    """Send commands, and return everything that comes back, which is more than one reply for each."""
    data = b"".join(map(packed, [*section, [b"RESET"], [b"ECHO", b"end"]]))
    received = b""
    if isinstance(client, Connection):
        client.send(data)
        assert client.world.run_until(lambda: client.output.endswith(END))
        received = client.take()
    else:
        client.socket.sendall(data)
        while not received.endswith(END):
            received += client.socket.recv(1 << 20)
    return split_replies(received)


def is_message(reply: bytes) -> bool:
    return b"message\r\n" in reply[:20]


@pytest.mark.slow_cases
@pytest.mark.stock("redis-server")
@pytest.mark.parametrize("nodes", [1, 3])
def test_replies_are_those_of_redis(tmp_path: Path, nodes: int) -> None:
    world = World(nodes)
    with stock_server(tmp_path) as path:
        for number, section in enumerate(sections_of("pubsub")):
            for hello in (b"2", b"3"):
                commands = [[b"HELLO", hello], *section]
                with StockConnection(path) as theirs:
                    ours = world.connect(number % nodes)
                    # Redis 7.2 sends a client its own messages after the reply of PUBLISH.
                    received = [sorted(replies_to(each, commands)[1:], key=is_message) for each in (ours, theirs)]
                    for our, their in zip(*received, strict=True):
                        assert is_same(our, their) or b"server" in our, section


PUBLISHING_SCRIPT = b"redis.call('set', 'a', 1) redis.call('publish', 'c', 'x') return 7"
OWN_MESSAGES: list[list[str | Command]] = [
    ["PUBLISH c x"],
    ["SSUBSCRIBE s", "SPUBLISH s x"],
    ["MULTI", "PING", "PUBLISH c x", "PUBLISH c y", "PING", "EXEC"],
    ["MULTI", "SET a 1", "PUBLISH c x", "EXEC"],
    ["MULTI", "SET a 1", "PUBLISH c x", "SET b 1", "EXEC"],
    ["MULTI", "PUBLISH c x", "UNSUBSCRIBE c", "EXEC"],
    ["UNSUBSCRIBE c", "HELLO 2", "MULTI", "SUBSCRIBE c", "PUBLISH c x", "PING", "EXEC"],
    [[b"EVAL", b"redis.call('publish', 'c', 'x') return 7", b"0"]],
    [[b"EVAL", PUBLISHING_SCRIPT, b"1", b"a"]],
]


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_subscriber_gets_its_own_message_after_the_reply(stock_newer: Path, nodes: int) -> None:
    world = World(nodes)
    for index, (*first, last) in itertools.product(range(nodes), OWN_MESSAGES):
        ours = world.connect(index)
        with StockConnection(stock_newer) as theirs:
            for words in ["HELLO 3", "SUBSCRIBE c", *first]:
                ours.ask(words)
                theirs.ask(words)
            ours.post(last)
            world.run(0.1)
            assert replies_to(ours, []) == replies_to(theirs, [last]), last


@pytest.mark.parametrize("blocking", ["BLPOP list 0", "XREAD BLOCK 0 STREAMS stream $"])
def test_a_blocked_subscriber_gets_messages_in_order(blocking: str) -> None:
    world = World(3)
    subscriber, publisher = world.connect(), world.connect()
    subscriber.ask("HELLO 3", "SUBSCRIBE c")
    subscriber.post("INCR n", blocking)
    for number in range(3):
        publisher.ask(f"PUBLISH c {number}")
        world.run(0.1 * number)
    messages = [b">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\n%d\r\n" % number for number in range(3)]
    assert split_replies(subscriber.take()) == [b":1\r\n", *messages]


@pytest.mark.parametrize("nodes", [1, 3])
def test_subscribing_again_is_confirmed(nodes: int) -> None:
    """The confirmation waited for an announcement that was never sent."""
    client = World(nodes).connect()
    assert client.ask("SUBSCRIBE a") == client.ask("SUBSCRIBE a") == b"*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n"


def events_in(data: bytes) -> list[tuple[bytes, bytes]]:
    """Return the event and the key of each message of a pattern."""
    lines = [reply.split(b"\r\n") for reply in split_replies(data)]
    return [(line[6].removeprefix(b"__keyevent@0__:"), line[8]) for line in lines if line[2] == b"pmessage"]


@pytest.mark.slow_cases
@pytest.mark.stock("redis-8")
@pytest.mark.parametrize(("nodes", "database"), [(1, 0), (3, 0), (3, 1)])
def test_events_of_keys_are_those_of_redis(tmp_path: Path, nodes: int, database: int) -> None:
    """Their order differs for a few commands whose keys have several leaders."""
    unordered = set() if database else {b"DEL", b"SMOVE"}
    world = World(nodes, notify_keyspace_events="EAn")
    ours, our_listener = world.connect(0), world.connect(nodes - 1)
    with (
        stock_server(tmp_path, "--notify-keyspace-events", "EAn", program="redis-8") as path,
        StockConnection(path) as theirs,
        StockConnection(path) as their_listener,
    ):
        our_listener.ask("PSUBSCRIBE __key*")
        their_listener.ask("PSUBSCRIBE __key*")
        for words in itertools.chain([[b"SELECT", b"%d" % database]], *sections_of("events")):
            assert is_same(ours.ask(words), theirs.ask(words)) or words[0] == b"SPOP", words
            world.run(0.01)
            their_listener.socket.sendall(packed("PING end"))
            data = b""
            while not data.endswith(b"end\r\n"):
                data += their_listener.socket.recv(1 << 20)
            arranged = sorted if words[0] in unordered else list
            assert arranged(events_in(our_listener.take())) == arranged(events_in(data)), words


@pytest.mark.slow
def test_msetex_with_a_time_that_has_passed_has_the_events_of_set() -> None:
    world = World(3, notify_keyspace_events="EAn")
    client, listener = world.connect(0), world.connect(1)
    client.ask("MSET {a}1 1 b 1")
    listener.ask("PSUBSCRIBE __key*")
    for command, key in [("MSETEX 3 {a}1 1 {a}2 1 {a}1 2 PXAT 1", b"{a}1"), ("MSETEX 2 a 1 b 1 PXAT 1", b"b")]:
        client.ask(command)
        world.run(0.5)
        assert events_in(listener.take()) == [(b"del", key)]


@pytest.mark.slow_cases
@pytest.mark.parametrize("command", ["SET k 2", "RPUSH k 1", "INCR k", "PEXPIRE k 1"])
@pytest.mark.parametrize("value", ["SET k 1", "SADD k 1"])
def test_a_value_that_has_expired_has_one_event_even_if_it_is_replaced_first(command: str, value: str) -> None:
    world = World(3, notify_keyspace_events="Ex")
    client, listener = world.connect(0), world.connect(1)
    listener.ask("PSUBSCRIBE __key*")
    client.ask(value, "PEXPIRE k 5")
    # The nodes look for expired keys every 100 ms.
    world.run(0.01)
    client.ask(command)
    world.run(0.5)
    assert events_in(listener.take()) == [(b"expired", b"k")]
