"""How long it takes until all nodes of a large cluster know a new ring.

The proposer sends it to 32 nodes. The others learn of it from the epoch in each frame: a node that receives an older
one answers with its ring. So the number of nodes that know the ring multiplies with each round of gossip.

With 1,000 nodes and 16,384 partitions, all knew it after 0.32 s, and each node got it 1.4 times on average. Playing
that takes a minute.
"""

from __future__ import annotations

import msgspec
import pytest

from respkv.cluster.state import ClusterState
from respkv.config.quorums import Quorums
from respkv.config.settings import Settings
from respkv.config.shared_config import founding_config
from respkv.coordinator.route_table import RouteTable
from respkv.coordinator.routes import View
from respkv.placement.ring import Member, Ring
from respkv.transport import frames
from respkv.transport.turn import Turn
from respkv.versions.clock import HybridClock
from tests.cluster.world import EPOCH_MS, GOSSIP, Process, World


class RingWorld(World):
    """Nodes that send each other gossip and rings, in frames."""

    def __init__(self, count: int, *, ring_size: int) -> None:
        super().__init__(count)
        members = tuple(Member(address.node) for address in self.addresses)
        sets = tuple(tuple((partition + step) % count for step in range(3)) for partition in range(ring_size))
        self.ring = Ring(1, bytes(16), members, sets)
        self.clusters = [self._cluster(process) for process in self.processes]
        self.rings_sent = 0

    def _cluster(self, process: Process) -> ClusterState:
        settings = Settings()
        cluster: ClusterState = ClusterState(
            me=process.address.node,
            actor=bytes(8),
            settings=settings,
            turn=Turn(),
            clock=HybridClock(),
            ring=self.ring,
            config=founding_config(settings, {}),
            live_peers=lambda: [address.node for address in self.addresses],
            on_change=lambda: process.machine.publish("ring_epoch", cluster.ring.epoch),
            on_removed=lambda: None,
            start_again=lambda: None,
        )
        return cluster

    def _begin(self, process: Process, *, delay_s: float) -> None:
        """Start with open links and without greetings. These would take longer than everything else."""

        def start() -> None:
            machine = process.machine
            for index, address in enumerate(self.addresses):
                if index != process.index:
                    process.links.add(index)
                    machine.link_opened(address.node, self.now)
                    machine.heard(address.node, self.now)
            machine.tick(self.now, EPOCH_MS + round(self.now * 1000))
            self._at(machine.next_due, lambda: self._serve(process))

        self._at(self.now + delay_s, start)

    def choose(self, ring: Ring) -> None:
        """Let node 0 use a ring that a majority has chosen."""
        self.clusters[0].use_chosen(ring)
        self._flush(self.processes[0])

    def _flush(self, process: Process) -> None:
        """Send what the turn of a node has for others."""
        sections = self.clusters[process.index].turn.messages
        posted = [(node, b"".join(parts)) for node, parts in sections.items()]
        sections.clear()
        self.rings_sent += len(posted)
        self._send_frames(process, posted)

    def _send_all(self, process: Process, messages: list[tuple[str, bytes]]) -> None:
        self._send_frames(
            process, [(node, frames.pack_message(frames.GOSSIP, 0, payload)) for node, payload in messages]
        )

    def _send_frames(self, process: Process, messages: list[tuple[str, bytes]]) -> None:
        header = frames.pack_header(0, self.clusters[process.index].ring.epoch, 0)
        super()._send_all(process, [(node, header + sections) for node, sections in messages])

    def _receive(self, receiver: Process, sender: Process, payload: bytes) -> None:
        cluster, peer = self.clusters[receiver.index], sender.address.node
        cluster.turn.now = self.now
        _, epoch, _ = frames.unpack_header(payload)
        cluster.on_other_epoch(peer, epoch)
        for kind, _, body in frames.messages(payload):
            if kind == frames.RING:
                cluster.on_ring(peer, 0, body)
            else:
                super()._receive(receiver, sender, body)
        self._flush(receiver)


def spread(count: int) -> tuple[float, float]:
    """Return how long it takes until all nodes know a new ring, and how often it is sent for each node."""
    world = RingWorld(count, ring_size=1024)
    world.run(1.0)
    world.choose(msgspec.structs.replace(world.ring, epoch=2))
    seconds = world.run_until(lambda: all(cluster.ring.epoch == 2 for cluster in world.clusters), within_s=3.0)
    return seconds, world.rings_sent / count


@pytest.mark.slow
def test_a_new_ring_reaches_all_nodes_of_a_large_cluster_within_a_few_rounds_of_gossip() -> None:
    small, large = spread(10), spread(100)
    assert large[0] - small[0] <= 2 * GOSSIP.gossip_interval / 1000
    assert large[1] < 2


def test_with_a_thousand_nodes_the_ring_is_small_and_requests_go_to_no_more_nodes() -> None:
    members = tuple(
        Member(f"{number:040x}", zone=f"zone-{number % 3}", disk=f"{number:016x}", since=number)
        for number in range(1000)
    )
    ring = Ring(
        1000,
        bytes(16),
        members,
        tuple(tuple((partition + step) % 1000 for step in range(3)) for partition in range(16384)),
    )
    assert len(ring.encoded) < 200_000
    view = View(me=members[0].node, usable=frozenset(ring.places))
    routes = RouteTable(ring, view=view, quorums=lambda n, _: Quorums(n, 2, 2, 0, 0)).placed_routes
    assert {
        (len(route.write_peers) + route.local_write, len(route.read_peers) + route.local_read) for route in routes
    } == {(3, 3)}
