"""Commands that wait until a key holds something."""

from __future__ import annotations

from collections import Counter
from string import ascii_lowercase

import pytest

from respkv.errors import ClientError, WrongTypeError
from respkv.leader.blocked import COLLECT_S, WAIT_MAX_S, BlockedCommands
from respkv.node import turns
from tests.support.harness import Connection, World, packed, split_replies


def bulks(*words: str) -> bytes:
    return packed(" ".join(words))


NEW_ENTRY = b"*1\r\n*2\r\n$1\r\nq\r\n*1\r\n*2\r\n$3\r\n5-1\r\n" + bulks("f", "v")
"""What XREAD replies after XADD q 5-1 f v."""


def blocked(world: World, *commands: str, node: int = 1) -> list[Connection]:
    """Return clients that wait, the first command first."""
    clients = []
    for command in commands:
        client = world.connect(node)
        client.post(command)
        world.run(0.05)
        assert client.take() == b""
        clients.append(client)
    return clients


@pytest.mark.slow_cases
@pytest.mark.parametrize(("nodes_count", "node"), [(1, 0), (3, 0), (3, 1), (3, 2)])
def test_a_push_serves_those_who_have_waited_longest(nodes_count: int, node: int) -> None:
    world = World(nodes_count)
    first, second, third = blocked(world, "BLPOP q 0", "BRPOP q 0", "BLMPOP 0 1 q LEFT COUNT 5", node=node)
    pusher = world.connect(0)
    assert pusher.ask("RPUSH q 1 2 3 4", "LLEN q", "RPUSH q 5", "LLEN q") == b":4\r\n:0\r\n:1\r\n:1\r\n"
    assert first.replies(1) == bulks("q", "1")
    assert second.replies(1) == bulks("q", "4")
    assert third.replies(1) == b"*2\r\n$1\r\nq\r\n" + bulks("2", "3")


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("command", "push", "reply"),
    [
        ("BLPOP p q 0", "RPUSH q 1", bulks("q", "1")),
        ("BZPOPMIN p q 0", "ZADD q 2 b 1 a", bulks("q", "a", "1")),
        ("BZMPOP 0 2 p q MAX", "ZADD q 2 b 1 a", b"*2\r\n$1\r\nq\r\n*1\r\n" + bulks("b", "2")),
        ("BLMOVE q p LEFT LEFT 0", "RPUSH q 1", b"$1\r\n1\r\n"),
        ("BRPOPLPUSH q {q} 0", "RPUSH q 1", b"$1\r\n1\r\n"),
        ("XREAD BLOCK 0 STREAMS q 0", "XADD q 5-1 f v", NEW_ENTRY),
        ("XREAD COUNT 1 BLOCK 0 STREAMS p q $ $", "XADD q 5-1 f v", NEW_ENTRY),
        ("XREAD BLOCK 0 STREAMS q q 0 9", "XADD q 5-1 f v", NEW_ENTRY),
        ("BLPOP q 0", "RENAME other q", bulks("q", "1")),
        ("BLPOP p q 0", "LMOVE other q LEFT LEFT", bulks("q", "1")),
        ("BLPOP q 0", "SORT other STORE q", bulks("q", "1")),
    ],
)
def test_everything_that_fills_a_key_ends_a_wait(command: str, push: str, reply: bytes) -> None:
    world = World(3)
    other = world.connect(2)
    other.ask("RPUSH other 1")
    (client,) = blocked(world, command)
    assert not other.ask("SET q x", "DEL q", push).startswith(b"-")
    assert client.replies(1) == reply


@pytest.mark.parametrize("command", ["BLPOP {q}p q 0", "XREAD BLOCK 0 STREAMS {q}p q $ $"])
def test_a_key_of_another_type_ends_a_wait_as_soon_as_there_is_something(command: str) -> None:
    world = World(3)
    other = world.connect(2)
    (client,) = blocked(world, command)
    other.ask("SADD {q}p 1")
    world.run(0.1)
    assert client.take() == b""
    other.ask("RPUSH q 1" if command.startswith("BLPOP") else "XADD q 5-1 f v")
    assert client.replies(1) == WrongTypeError().reply()


def test_all_readers_of_a_stream_get_a_new_entry() -> None:
    world = World(3)
    writer = world.connect(0)
    writer.ask("XADD q 4-1 f v")
    readers = blocked(
        world, "XREAD BLOCK 0 STREAMS q $", "XREAD BLOCK 0 STREAMS p q $ $", "XREAD BLOCK 0 STREAMS q 4-1"
    )
    assert writer.ask("XADD q 5-1 f v", "XLEN q") == b"$3\r\n5-1\r\n:2\r\n"
    assert [reader.replies(1) for reader in readers] == [NEW_ENTRY] * 3


def read_by(consumer: str, keys: str = "q") -> str:
    return f"XREADGROUP GROUP g {consumer} BLOCK 0 STREAMS {keys}{' >' * len(keys.split())}"


@pytest.mark.slow
def test_an_entry_goes_to_the_consumer_that_has_waited_longest() -> None:
    world = World(3)
    writer = world.connect(0)
    assert writer.ask("XGROUP CREATE q g $ MKSTREAM", "XGROUP CREATE p g $ MKSTREAM") == b"+OK\r\n" * 2
    for reader in blocked(world, read_by("a"), read_by("b", "p q"), read_by("c")):
        assert writer.ask("XADD q 5-* f v").startswith(b"$3\r\n5-")
        assert reader.replies(1).endswith(bulks("f", "v"))
    assert writer.ask("XPENDING q g").startswith(b"*4\r\n:3\r\n")


def test_nothing_is_delivered_if_one_of_several_streams_cannot_be_read() -> None:
    client = World(3).connect()
    client.ask("XGROUP CREATE q g $ MKSTREAM", "XADD q 5-1 f v", "SET p x", "XGROUP CREATE o g $ MKSTREAM")
    for keys, starts in (("q p", "> >"), ("q none", "> >"), ("q o", "> x")):
        assert client.ask(f"XREADGROUP GROUP g c STREAMS {keys} {starts}").startswith(b"-")
        assert client.ask("XPENDING q g").startswith(b"*4\r\n:0\r\n")
    assert client.ask("XREADGROUP GROUP g c STREAMS q o > >") == NEW_ENTRY


@pytest.mark.slow
@pytest.mark.parametrize(
    "ending", ["XGROUP DESTROY q g", "DEL q", "FLUSHALL", "PEXPIRE q 5", "SET q 1", "RENAME other q"]
)
def test_a_consumer_gets_an_error_when_its_stream_is_gone(ending: str) -> None:
    world = World(3)
    for node in range(3):
        writer = world.connect(node)
        writer.ask("SET other 1", "DEL q", "XGROUP CREATE q g $ MKSTREAM", "XGROUP CREATE p g $ MKSTREAM")
        readers = blocked(world, "XREAD BLOCK 0 STREAMS q $", read_by("a"), read_by("a", "q p"))
        assert not writer.ask(ending).startswith(b"-")
        is_other = ending.startswith(("SET", "RENAME"))
        error = "No such key 'q' or consumer group 'g' in XREADGROUP with GROUP option"
        expected = WrongTypeError().reply() if is_other else ClientError(error, code="NOGROUP").reply()
        assert [reader.replies(1) for reader in readers[1:]] == [expected] * 2
        assert readers[0].take() == b""


def test_consumers_that_begin_to_wait_do_not_make_all_others_look_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """With 400 consumers, that took seconds."""
    served: list[bytes] = []
    monkeypatch.setattr(BlockedCommands, "_serve", lambda _self, _waiting, key: served.append(key))
    world = World(1)
    world.connect().ask("XGROUP CREATE q g $ MKSTREAM")
    blocked(world, *[read_by("c")] * 5, node=0)
    assert world.connect().ask("XLEN q", "XACK q g 5-1") == b":0\r\n" * 2
    assert served == []


@pytest.mark.slow
def test_a_group_goes_on_when_its_leader_dies() -> None:
    world = World(4)
    index = world.leader_of(b"q")
    client = world.connect((index + 1) % 4)
    client.ask("XGROUP CREATE q g $ MKSTREAM", "XADD q 4-1 f v", read_by("c"))
    (waiting,) = blocked(world, read_by("d"), node=(index + 2) % 4)
    world.crash(index)
    world.run(15)
    assert client.ask("XADD q 5-1 f v") == b"$3\r\n5-1\r\n"
    assert waiting.replies(1) == NEW_ENTRY
    assert client.ask("XPENDING q g").startswith(b"*4\r\n:2\r\n$3\r\n4-1\r\n$3\r\n5-1\r\n")
    assert client.ask("XACK q g 4-1 5-1", "XREADGROUP GROUP g c STREAMS q >") == b":2\r\n*-1\r\n"


@pytest.mark.slow
def test_timeouts() -> None:
    world = World(3)
    client = world.connect(1)
    for command in (
        "BLPOP q 0.5",
        "BLPOP p q 0.5",
        "BLMOVE q p LEFT LEFT 0.5",
        "BZMPOP 0.5 1 q MIN",
        "XREAD BLOCK 500 STREAMS q p 0 0",
    ):
        began = world.now
        assert client.ask(command) == b"*-1\r\n"
        assert 0.5 <= world.now - began < 0.6
    (client,) = blocked(world, "BLPOP p q 45")
    world.run(44)
    assert client.take() == b""
    assert client.replies(1) == b"*-1\r\n"
    assert (
        client.ask("BLPOP q -1", "BLPOP q x")
        == b"-ERR timeout is negative\r\n-ERR timeout is not a float or out of range\r\n"
    )


@pytest.mark.slow
def test_clients_that_leave_or_are_unblocked_take_nothing() -> None:
    world = World(3)
    admin, pusher = world.connect(1), world.connect(0)
    for command in ("BLPOP q 0", "BLPOP p q 0", "BLMOVE q p LEFT LEFT 0"):
        left, killed, unblocked, failed, last = blocked(world, *[command] * 5)
        assert b" flags=b " in admin.ask("CLIENT LIST")
        assert b"blocked_clients:5" in admin.ask("INFO clients")
        world.arrive(1, turns.ClientEnded(left.client_id))
        assert admin.ask(f"CLIENT KILL ID {killed.client_id}") == b":1\r\n"
        assert admin.ask(f"CLIENT UNBLOCK {unblocked.client_id}") == b":1\r\n"
        assert admin.ask(f"CLIENT UNBLOCK {failed.client_id} ERROR") == b":1\r\n"
        assert unblocked.replies(1) == b"*-1\r\n"
        assert failed.replies(1) == b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"
        assert admin.ask(f"CLIENT UNBLOCK {failed.client_id}") == b":0\r\n"
        assert pusher.ask("RPUSH q 1 2") == b":2\r\n"
        assert last.replies(1).endswith(b"$1\r\n1\r\n")
        assert pusher.ask("LRANGE q 0 -1", "DEL q p").startswith(bulks("2"))


@pytest.mark.slow_cases
@pytest.mark.parametrize("command", ["BLPOP q 0", "BLPOP p q 0", "BLMOVE q p LEFT LEFT 0"])
def test_a_client_that_leaves_before_its_wait_begins_takes_nothing(command: str) -> None:
    """It waited for ever, and an element was lost. In earlier tests, clients only left while they waited."""
    world = World(3)
    other = world.connect(1)
    for has_element in (False, True):
        other.ask("RPUSH q 1" if has_element else "PING", "CLIENT PAUSE 200 WRITE")
        (client,) = blocked(world, command)
        world.arrive(1, turns.ClientEnded(client.client_id))
        world.run(0.5)
        assert client.is_closed
        assert other.ask("RPUSH q 2", "LLEN q", "DEL q") == b":%d\r\n" % (1 + has_element) * 2 + b":1\r\n"


@pytest.mark.slow_cases
@pytest.mark.parametrize("command", ["BLPOP q 0", "BLMOVE q p LEFT LEFT 0", "BLMOVE q {q}p LEFT LEFT 0"])
@pytest.mark.parametrize("has_element", [False, True])
def test_a_client_that_stops_sending_with_its_command_gets_one_reply(command: str, *, has_element: bool) -> None:
    """Its release overtook its wait. An element was both returned and put back, and BLMOVE had no reply."""
    world = World(3)
    index = (world.leader_of(b"q") + 1) % 3
    client, other = world.connect(index), world.connect(index)
    other.ask("RPUSH q x" if has_element else "PING")
    world.arrive(
        index,
        (turns.CLIENT_DATA, client.client_id, packed(command) + packed("PING")),
        turns.ClientEnded(client.client_id),
    )
    world.run(0.5)
    reply, pong = split_replies(client.take())
    assert (pong, client.is_closed) == (b"+PONG\r\n", True)
    taken = reply.count(b"x") if command.startswith("BLPOP") else 0
    assert taken + other.ask("LRANGE q 0 -1", "LRANGE p 0 -1", "LRANGE {q}p 0 -1").count(b"x") == has_element


@pytest.mark.slow
def test_a_wait_goes_to_the_next_leader_if_the_link_breaks_before_it_is_sent() -> None:
    """It was sent to the dead node, and repeated only 12 s later.

    Here the release of an older wait sends it before the end of the turn.
    """
    world = World(4)
    index = world.leader_of(b"q")
    other = next(key for key in "abcdefgh" if world.leader_of(key.encode()) == (index + 2) % 4)
    blocked(world, f"BLPOP q {other} 0", node=(index + 1) % 4)
    client, leader = world.connect((index + 1) % 4), world.processes[index]
    leader.is_alive = False
    world.arrive(
        client.index,
        (turns.CLIENT_DATA, client.client_id, packed("BLPOP q 0")),
        turns.PeerClosed(leader.address.node, "reset"),
    )
    world.crash(index)
    world.run(1)
    assert world.connect(client.index).ask("RPUSH q 1 1") == b":2\r\n"
    world.run(0.5)
    assert client.take() == bulks("q", "1")


@pytest.mark.slow
@pytest.mark.parametrize("apart_s", [0.0, 0.05])
def test_a_wait_keeps_its_place_while_it_is_renewed(apart_s: float) -> None:
    """An element that arrived during the round trip went to a later client. Earlier tests pushed at other moments."""
    for step in range(8):
        world = World(3, seed=step)
        index = world.leader_of(b"q")
        began, clients = world.now, [world.connect((index + number) % 3) for number in (1, 0, 2)]
        for client in clients:
            client.post("BLPOP q 0")
            world.run(apart_s or 0.0001)
            world.set_wall_clock(world.wall_ms + 1)
        world.run(began + WAIT_MAX_S + 0.001 * step - world.now)
        assert world.connect(index).ask("RPUSH q 0 1 2") == b":3\r\n"
        world.run(0.05)
        assert [client.take() for client in clients] == [bulks("q", str(number)) for number in range(3)]


@pytest.mark.slow
def test_the_place_of_a_wait_that_does_not_come_back_is_given_up() -> None:
    world = World(3)
    index = world.leader_of(b"q")
    blocked(world, "BLPOP q 0", node=(index + 1) % 3)
    (second,) = blocked(world, "BLPOP q 0", node=index)
    world.run(WAIT_MAX_S - 0.2)
    world.slow_s[(index + 1) % 3, index] = 5.0
    world.run(0.2)
    assert world.connect(index).ask("RPUSH q 1") == b":1\r\n"
    # A timeout does not end while there may be an element for it.
    late = world.connect(index)
    late.post("BLPOP q 0.01")
    assert world.connect(index).ask("RPUSH q 2") == b":2\r\n"
    assert second.take() == b""
    world.run(COLLECT_S)
    assert [second.take(), late.take()] == [bulks("q", "1"), bulks("q", "2")]


@pytest.mark.slow
@pytest.mark.parametrize("command", ["BLMPOP 0 1 q RIGHT COUNT 2", "BLMPOP 0 2 p q RIGHT COUNT 2"])
def test_an_element_that_was_taken_for_a_client_that_is_gone_returns(command: str) -> None:
    for seed in range(20):
        world = World(3, seed=seed)
        pusher = world.connect(0)
        (client,) = blocked(world, command)
        pusher.post("RPUSH q 1 2 3")
        world.run(world.rng.uniform(0, 0.008))
        # A reply that has left already is lost with its client, as in Redis.
        has_reply = bool(client.take())
        world.arrive(1, turns.ClientClosed(client.client_id))
        world.run(1)
        assert pusher.take() == b":3\r\n"
        assert pusher.ask("LRANGE q 0 -1") == (bulks("1") if has_reply else bulks("1", "2", "3"))
        assert not any(node.statistics.internal_errors_total for node in world.nodes)


@pytest.mark.slow
def test_waits_go_on_when_another_node_leads() -> None:
    for command in ("BLPOP q 0", "BLPOP p q 0"):
        world = World(4)
        index = world.leader_of(b"q")
        first, second = blocked(world, command, command, node=(index + 1) % 4)
        world.crash(index)
        world.run(15)
        pusher = world.connect((index + 2) % 4)
        assert pusher.ask("RPUSH q 1", "RPUSH q 2") == b":1\r\n:1\r\n"
        assert first.replies(1) == bulks("q", "1")
        assert second.replies(1) == bulks("q", "2")


@pytest.mark.slow
def test_the_next_client_is_served_when_a_reservation_times_out() -> None:
    """It was served only when its wait was renewed, up to 10 s later."""
    world = World(3)
    index = world.leader_of(b"q")
    blocked(world, "BLPOP p q 0", node=(index + 1) % 3)
    (second,) = blocked(world, "BLPOP q 0", node=index)
    world.connect(index).post("RPUSH q 1")
    world.run_until(lambda: bool(world.nodes[index].executor.reservations.reserved))
    world.crash((index + 1) % 3)
    world.run(WAIT_MAX_S - 1)
    assert second.take() == bulks("q", "1")


class Reserved:
    """The list q has the elements 0 and 1. The nodes `mover` and `far` are not among its replicas."""

    def __init__(self) -> None:
        world = self.world = World(5, request_timeout="3000")
        node = world.nodes[0]
        replicas = node.coordinator.replicas(node.store.partition(b"q"))
        self.leader, self.successor, _ = (world.processes.index(world.by_node[each]) for each in replicas)
        self.mover, self.far = (index for index, each in enumerate(world.nodes) if each.me not in replicas)
        world.connect(self.far).ask("RPUSH q 0 1")

    def reserve_at(self, leader: int, *, seconds: float) -> None:
        """Let a COPY reserve q, and stall for this long while it writes to a key that `far` leads."""
        world = self.world
        leader_of = world.nodes[leader].executor.leader_of
        target = next(key for key in ascii_lowercase if leader_of(key.encode()) == world.nodes[self.far].me)
        world.connect(self.mover).post(f"COPY q {target}")
        assert world.run_until(lambda: bool(world.nodes[leader].executor.reservations.reserved))
        world.slow_s[self.mover, self.far] = seconds


@pytest.mark.slow
def test_waits_that_were_held_by_a_reservation_are_served_by_age() -> None:
    scene = Reserved()
    world = scene.world
    scene.reserve_at(scene.leader, seconds=0.3)
    world.slow_s[scene.far, scene.leader] = 0.15
    (older,) = blocked(world, "BLPOP q 0", node=scene.far)
    (younger,) = blocked(world, "BLPOP q 0", node=scene.leader)
    assert [older.replies(1), younger.replies(1)] == [bulks("q", "0"), bulks("q", "1")]


@pytest.mark.slow
def test_a_wait_that_is_held_by_a_reservation_keeps_its_place_when_another_node_leads() -> None:
    """The release goes to the new leader, so the former one must not hold the wait until its reservation ends."""
    scene = Reserved()
    world, returning = scene.world, scene.world.processes[scene.leader]
    world.crash(scene.leader)
    world.run(3)
    scene.reserve_at(scene.successor, seconds=1.0)
    (older,) = blocked(world, "BLPOP q 0", node=scene.far)
    returning.is_alive = True
    for process in world.processes:
        if process is not returning:
            process.arrivals.append(turns.PeerOpened(returning.address.node))
    assert world.run_until(lambda: {node.executor.leader_of(b"q") for node in world.nodes} == {returning.address.node})
    (younger,) = blocked(world, "BLPOP q 0", node=scene.far)
    assert [older.replies(1), younger.replies(1)] == [bulks("q", "0"), bulks("q", "1")]


@pytest.mark.slow
def test_a_wait_for_several_leaders_leaves_no_wait_or_reservation_at_the_others() -> None:
    world = World(3)
    (client,) = blocked(world, "BLPOP p q 0")
    assert sum(len(node.executor.waits) for node in world.nodes) == 2
    world.connect(0).ask("RPUSH q 1")
    assert client.replies(1) == bulks("q", "1")
    world.run(0.1)
    assert not any(len(node.executor.waits) or node.executor.reservations.reserved for node in world.nodes)


@pytest.mark.slow
def test_a_wait_for_several_leaders_releases_a_reservation_whose_reply_was_lost() -> None:
    """Otherwise the repeated wait is held by its own reservation, like all other commands, until that times out."""
    world = World(3)
    index = world.leader_of(b"q")
    leader = world.nodes[index]
    (client,) = blocked(world, "BLPOP p q 0", node=(index + 1) % 3)
    world.slow_s[index, client.index] = 0.1
    world.connect(index).post("RPUSH q 1")
    assert world.run_until(lambda: bool(leader.executor.reservations.reserved))
    world.arrive(client.index, turns.PeerClosed(leader.me, "reset"), turns.PeerOpened(leader.me))
    world.run(1.5)
    assert client.take() == bulks("q", "1")


@pytest.mark.slow
def test_consumers_of_several_lists_get_each_element_once() -> None:
    world = World(3, seed=5)
    consumers = [world.connect(index % 3) for index in range(9)]
    commands = ("BLPOP a b c 0", "BLPOP b a 0", "BRPOP a 0")
    for number, consumer in enumerate(consumers):
        consumer.post(*[commands[number % 3]] * 40)
    producers = [world.connect(index) for index in range(3)]
    for number in range(100):
        producers[number % 3].post(f"RPUSH {'abc'[number % 3]} {number}")
        if number % 7 == 0:
            world.run(0.003)
    world.run(2)
    got = [reply.split(b"\r\n")[4] for consumer in consumers for reply in split_replies(consumer.take())]
    assert Counter(got) == Counter(b"%d" % number for number in range(100))


@pytest.mark.slow
def test_a_wait_that_ends_in_its_own_batch_has_one_reply() -> None:
    """The leader sent the reply twice. The other node took that for damage, and closed the link between them."""
    world = World(3)
    index = world.leader_of(b"q")
    first, consumer, pusher = (world.connect((index + step) % 3) for step in range(3))
    for number in range(20):
        # The other two arrive while the leader asks the replicas about this one.
        first.post("LLEN q")
        consumer.post("BLPOP q 0")
        world.run(0.0002)
        pusher.post(f"RPUSH q {number}")
        assert consumer.replies(1) == bulks("q", str(number))
    assert [text for _, text in world.events if text.startswith("closing the link")] == []


def test_commands_behind_one_that_waits_are_run_after_it() -> None:
    world = World(3)
    client, other = world.connect(1), world.connect(2)
    client.post("BLPOP q 0", "SET after 1", "MULTI", "BLPOP q 0", "BLPOP p q 0", "BLMOVE p q LEFT LEFT 0", "EXEC")
    world.run(0.1)
    assert other.ask("GET after") == b"$-1\r\n"
    other.ask("RPUSH q 1")
    assert client.replies(7).endswith(b"*3\r\n*-1\r\n*-1\r\n$-1\r\n")


def test_the_destination_may_have_left_memory() -> None:
    world = World()
    client = world.connect()
    client.ask("RPUSH {q}to 1")
    (mover,) = blocked(world, "BLMOVE q {q}to LEFT RIGHT 0", node=0)
    world.run(9)
    world.processes[0].flush_to_tables()
    assert client.ask("RPUSH q 2") == b":1\r\n"
    assert mover.replies(1) == b"$1\r\n2\r\n"
    assert client.ask("LRANGE {q}to 0 -1") == bulks("1", "2")
