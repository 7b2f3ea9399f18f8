"""When a frame leaves at once, and when it waits for the answer to the last one."""

from __future__ import annotations

import math
import tracemalloc

import pytest

from respkv.ids import NodeId
from respkv.node.peers.frame_handlers import FIRST_LINK_S, FRAME_HELD_S, Framing
from respkv.node.turns import Departures
from respkv.transport import frames
from respkv.transport.bounds import MESSAGE_BYTES_MAX
from respkv.transport.turn import Turn

PEER = NodeId("p" * 40)
HEADER = b"h" * frames.HEADER_BYTES


class Sender:
    """The turns of a node that has one peer."""

    def __init__(self, *, is_returning: bool = False) -> None:
        self.turn = Turn()
        self.links = {PEER}
        self.framing = Framing(self.turn, is_returning=is_returning)

    def sends(self, now: float) -> tuple[list[bytes], float]:
        """Return the bodies that are sent in a turn, and when the next turn is due."""
        self.turn.now = now
        out = Departures()
        self.framing.frame(out, HEADER, self.links)
        return [frame[len(HEADER) :] for _, frame in out.frames], self.framing.held_until

    def reads(self) -> bytes:
        """Add a read to the next frame, and return its message."""
        message = frames.pack_message(frames.READ, 1, b"key")
        self.turn.add(PEER, message)
        return message


def test_requests_wait_for_the_answer_to_the_last_ones_and_travel_together() -> None:
    sender = Sender()
    first = sender.reads()
    assert sender.sends(1.0) == ([first], math.inf)
    second = sender.reads()
    assert sender.sends(1.0001) == ([], 1.0 + FRAME_HELD_S)
    third = sender.reads()
    # As the node does when a frame of the peer arrives.
    sender.framing.unanswered.pop(PEER)
    assert sender.sends(1.0003) == ([second + third], math.inf)
    # Without an answer, they wait for FRAME_HELD_S.
    late = sender.reads()
    assert sender.sends(1.0003 + FRAME_HELD_S) == ([late], math.inf)


@pytest.mark.parametrize("kind", [frames.GOSSIP, frames.REQUEST, frames.RESULT, frames.WRITE_ACK])
def test_only_reads_and_writes_delay_later_frames(kind: int) -> None:
    sender = Sender()
    sender.turn.post(PEER, kind, 7, b"body")
    sender.sends(1.0)
    read = sender.reads()
    assert sender.sends(1.0001) == ([read], math.inf)


def test_urgent_message_is_sent_with_those_that_were_held() -> None:
    sender = Sender()
    sender.reads()
    sender.sends(1.0)
    held = sender.reads()
    assert sender.sends(1.0001)[0] == []
    sender.turn.post(PEER, frames.WRITE_ACK, 7, b"body")
    assert sender.sends(1.0002) == ([held + frames.pack_message(frames.WRITE_ACK, 7, b"body")], math.inf)


@pytest.mark.parametrize(("now", "is_kept"), [(0.1, True), (FIRST_LINK_S, False)])
def test_a_node_that_is_back_keeps_its_answers_until_it_has_a_link(now, is_kept):
    """Otherwise the peer waits for them until its timeout."""
    sender = Sender(is_returning=True)
    sender.links.clear()
    message = sender.reads()
    assert sender.sends(now) == ([], math.inf)
    sender.links.add(PEER)
    assert sender.sends(now + 0.1)[0] == [message] * is_kept


@pytest.mark.slow
def test_peers_with_the_same_long_message_share_one_copy() -> None:
    sender, body, out = Sender(), bytes(8 << 20), Departures()
    sequences = {NodeId(letter * 40): 2 if letter == "b" else 1 for letter in "abcde"}
    tracemalloc.start()
    try:
        for peer, sequence in sequences.items():
            sender.turn.post(peer, frames.WRITE, sequence, body)
        sender.framing.frame(out, HEADER, set(sequences))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 3 * len(body)
    assert [peer for peer, _ in out.frames] == list(sequences)
    assert all(frame == HEADER + frames.pack_message(frames.WRITE, sequences[peer], body) for peer, frame in out.frames)


@pytest.mark.slow
def test_a_long_body_stays_in_the_frame_of_its_header() -> None:
    sender = Sender()
    for size in (0, MESSAGE_BYTES_MAX, 0, 1 << 20, 3):
        sender.turn.post(PEER, frames.RESULT, 1, bytes(size))
    sizes = [[len(body) for _, _, body in frames.messages(HEADER + sent)] for sent in sender.sends(1.0)[0]]
    assert sizes == [[0], [MESSAGE_BYTES_MAX], [0, 1 << 20, 3]]
