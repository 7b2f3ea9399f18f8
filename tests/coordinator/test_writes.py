"""What transcripts do not show of writes."""

from __future__ import annotations

from itertools import pairwise

import pytest

from respkv.coordinator.batches import WriteBatch
from respkv.errors import PeerProtocolError
from tests.coordinator.lab import Gathering, Lab, version, wire_key


def test_the_log_is_kept_until_a_fallback_has_the_oldest_write() -> None:
    lab = Lab()
    lab.run("c1 set k v")
    began = lab.coordinator.writes.oldest_turn()
    lab.run("b closes")
    lab.run("c ack 1")
    lab.run("c1 set k2 v")
    assert began is not None
    assert lab.coordinator.writes.oldest_turn() == began
    lab.run("d ack 2")
    assert (lab.coordinator.writes.oldest_turn() or 0) > began


def test_a_peer_that_acknowledges_records_that_were_not_sent_breaks_the_protocol() -> None:
    lab = Lab()
    lab.run("c1 set k v")
    with pytest.raises(PeerProtocolError):
        lab.run("b newer 1 7")


def test_a_quick_write_is_sent_again_even_if_speculation_is_off() -> None:
    """Otherwise it loses to an earlier write whose clock is ahead by less than the write takes."""
    lab = Lab()
    lab.coordinator.deadlines.speculative_retry_s = 0.0
    lab.run("c1 set k v")
    lab.run("wait 3")
    lab.run("b newer 1 0")
    assert lab.out[-1] == "-> bc #2 write k=v@112"


def test_a_write_of_a_leader_that_has_lost_and_the_next_one_do_not_wait_for_each_other() -> None:
    """The first needs the quorum of the second, which replaces its record. The second is answered after the first."""
    lab, batches = Lab(), []
    for stamp in 101, 102:
        operation = Gathering(lab, [])
        operation.left = 1
        pairs = [wire_key("k"), version(f"v@{stamp}")]
        batches.append(lab.coordinator.writes.lead(operation, pairs, None, after=batches[-1:]))
        lab.run("wait 1")
    lab.run("b newer 1 0+50")
    lab.run("b newer 2 0+50")
    assert "op written" not in lab.out
    lab.run("b ack 3")
    assert lab.out.count("op written") == 2


@pytest.mark.parametrize("wait", [WriteBatch.wait_for, WriteBatch.follow])
def test_thousands_of_writes_may_wait_for_each_other(wait) -> None:
    """While too few replicas answer, each turn adds a write that waits for the last one.

    Answering them took a stack frame for each.
    """
    writes = Lab("abc").coordinator.writes
    route = writes.routes[0]
    batches = [WriteBatch(route, route.quorum) for _ in range(5000)]
    for before, batch in pairwise(batches):
        wait(batch, before)
        batch.tally.acks = 3
    writes.finish(batches[0])
    assert not any(batch.open for batch in batches)
