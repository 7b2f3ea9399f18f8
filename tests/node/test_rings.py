"""Nodes that know different rings: the newer epoch is learnt, and requests by an older ring are repeated."""

from __future__ import annotations

import pytest

from respkv.node import turns
from respkv.placement import next_ring
from respkv.placement.ring import BOTH, Member, Ring
from respkv.transport import frames
from tests.support.harness import World


def use(world: World, ring: Ring) -> None:
    """Let node 0 tell the others of a ring."""
    world.nodes[0].cluster.use_chosen(ring)
    world.arrive(0)
    world.run(0.01)


def turned(ring: Ring) -> Ring:
    """The next ring, in which each partition has the replicas of its neighbour."""
    return next_ring.at_stage(next_ring.moving_to(ring, (*ring.sets[1:], ring.sets[0])), 3)


@pytest.mark.slow
def test_a_newer_epoch_is_adopted_and_an_older_one_ignored() -> None:
    world = World(5)
    older = world.nodes[0].cluster.ring
    newer = turned(older)
    world.nodes[0].cluster.use_chosen(newer)
    # The other nodes have not heard of it yet.
    assert world.connect(1).ask(*(f"SET key:{number} v" for number in range(50))) == b"+OK\r\n" * 50
    assert world.connect(2).ask(*(f"GET key:{number}" for number in range(50))) == b"$1\r\nv\r\n" * 50
    world.run(2.0)
    assert all(node.cluster.ring == newer for node in world.nodes)
    world.nodes[0].cluster.on_ring(world.nodes[2].me, 0, older.encoded)
    assert world.nodes[0].cluster.ring == newer


def test_a_node_is_asked_to_be_a_fallback_for_a_new_member_in_the_turn_in_which_it_hears_of_it() -> None:
    """It took the request for malformed, and closed the link.

    In other tests, its routes had followed the ring by then.
    """
    world = World(3)
    sender, node = world.nodes[:2]
    ring = next_ring.with_members(node.cluster.ring, [*node.cluster.ring.members, Member("f" * 40)])
    header = frames.pack_header(sender.clock.last, ring.epoch, sender.cluster.config_hash)
    messages = [(frames.RING, ring.encoded), (frames.FALLBACK_WRITE, frames.pack_owners(("f" * 40,)) + b"\x90")]
    arrivals = [(turns.PEER_FRAME, sender.me, header + frames.pack_message(kind, 1, body)) for kind, body in messages]
    assert node.turn(world.now, world.wall_ms, arrivals).peer_closes == []


@pytest.mark.slow
def test_replicas_refuse_writes_by_an_older_ring() -> None:
    """Otherwise such a write would have no quorum of the next replicas, although these were compared already."""
    world = World(6)
    for node in world.nodes:
        # Only this test changes the ring, and tells others of it.
        vars(node.ring_changes)["_next"] = vars(node.cluster)["_may_send"] = lambda *_: None
    first = world.nodes[0].cluster.ring
    moving = next_ring.moving_to(
        first, [tuple(place for place in range(6) if place not in replicas) for replicas in first.sets]
    )
    use(world, moving)
    # Node 1 hears late of the next stage. Until then, what it sends to the next replicas of the key is lost.
    world.slow_s[0, 1] = 0.05
    use(world, next_ring.at_stage(moving, BOTH))
    present = moving.placements[world.nodes[0].store.partition(b"k3")].present
    assert world.nodes[1].me in present
    deliver, coordinator = world.deliver, world.nodes[1]

    def deliver_some(source: str, target: str, frame: bytes) -> None:
        if coordinator.cluster.ring.stage == BOTH or source != coordinator.me or target in present:
            deliver(source, target, frame)

    vars(world)["deliver"] = deliver_some
    assert world.connect(1).ask("SET k3 v") == b"+OK\r\n"
    use(world, next_ring.at_stage(next_ring.at_stage(moving, BOTH), BOTH + 1))
    assert world.connect(0).ask("GET k3") == b"$1\r\nv\r\n"
