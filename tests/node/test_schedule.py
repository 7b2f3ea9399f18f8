"""Sessions with waiting commands go on without more work than necessary."""

from __future__ import annotations

import pytest

from respkv.node import turns
from respkv.node.clients.schedule import REPLIES_HELD_S
from respkv.node.clients.session import Session
from respkv.resp.writer import bulks
from tests.support.harness import World


@pytest.mark.slow
def test_replies_that_arrive_together_resume_their_client_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each reply to a long pipeline of INCRs used to resume it again, only to find that nothing can begin yet."""
    world = World(3)
    client = world.connect()
    client("PING")
    node, replies = client.process.node, client.output
    resumed: list[int] = []
    resume = Session.resume

    def counted(session: Session) -> None:
        resumed.append(node.context.turn.number)
        resume(session)

    monkeypatch.setattr(Session, "resume", counted)
    client.process.arrivals.append((turns.CLIENT_DATA, client.client_id, b"*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n" * 1000))
    while not replies.endswith(b":1000\r\n"):
        if not world.step():
            world.now = world.next_due()
    assert len(resumed) < 2 * len(set(resumed))


@pytest.mark.parametrize("is_one_packet", [True, False])
def test_replies_wait_for_each_other_only_if_their_commands_have_arrived_together(*, is_one_packet: bool) -> None:
    """A client that sends all the time must not wait at all, and no client for long."""
    world = World(3, delay_s=(0.0002, REPLIES_HELD_S / 10))
    client = world.connect()
    first, second = (
        next(key for key in (b"k%d" % number for number in range(99)) if world.leader_of(key) == index)
        for index in (1, 2)
    )
    world.processes[2].node.executor.reservations.reserve(second, b"token", seconds=0.5)
    packets = [bulks([b"INCR", key]) for key in (first, second)]
    for packet in [b"".join(packets)] if is_one_packet else packets:
        client.process.arrivals.append((turns.CLIENT_DATA, client.client_id, packet))
    world.run(REPLIES_HELD_S)
    assert bytes(client.output) == (b"" if is_one_packet else b":1\r\n")
    world.run(REPLIES_HELD_S)
    assert bytes(client.output) == b":1\r\n"
    world.run(0.5)
    assert bytes(client.output) == b":1\r\n:1\r\n"


def test_the_replies_to_a_pipelined_transaction_leave_together() -> None:
    world = World(3, delay_s=(0.001, 0.001))
    client = world.connect()
    client("PING")
    packet = b"".join(bulks(line.split()) for line in (b"MULTI", b"INCR k", b"EXEC"))
    client.process.arrivals.append((turns.CLIENT_DATA, client.client_id, packet))
    while not client.output:
        world.run(0.0005)
    assert bytes(client.output) == b"+OK\r\n+QUEUED\r\n*1\r\n:1\r\n"
