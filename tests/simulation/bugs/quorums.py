"""Planted bugs in quorums, clocks and the order of replies."""

from __future__ import annotations

from typing import Any

from respkv.commands.keys.partition_walk import Walk
from respkv.coordinator.read_repairs import ReadRepairs
from respkv.coordinator.reads import Reads
from respkv.coordinator.tallies import ReadTally, WriteTally
from respkv.coordinator.writes import Writes
from respkv.engine.forwarding import Forwarding
from respkv.errors import NoQuorumError
from respkv.leader.jobs import Job
from respkv.node.clients.session import Session
from respkv.node.membership import topology
from respkv.node.peers.frame_handlers import FrameHandlers
from respkv.versions import records
from tests.simulation.bug import STRICT, Patch, bug


@bug("stale read counted", directives=STRICT)
def stale_read_counted() -> list[Patch]:
    """A read waits for one answer less than its quorum."""
    return [(ReadTally, "is_reached", lambda self: self.need <= 1)]


@bug(
    "read repair left to hints",
    faults=("cut", "stop", "slow-link"),
    directives={**STRICT, "read-repair": "blocking", "request-timeout": "300"},
    keys=2,
    clients=9,
    think_s=0.03,
    fault_pause_s=0.4,
    load_s=10.0,
    skew_ms=5.0,
    factors=(),
)
def read_repair_left_to_hints() -> list[Patch]:
    """A read answers before its value is on enough replicas, so the next read may not find it."""
    return [
        (ReadRepairs, "begin", lambda self, batch: 0),
        (ReadRepairs, "on_late_answer", lambda self, batch, peer, records: None),
    ]


@bug("write answered early", directives=STRICT)
def write_answered_early() -> list[Patch]:
    """A write waits for one acknowledgement less than its quorum."""
    return [(WriteTally, "is_reached", lambda self: self.acks + 1 >= self.quorum.w)]


@bug("clock not absorbed", directives=STRICT, skew_ms=1500.0)
def clock_not_absorbed() -> list[Patch]:
    """A node does not advance its clock to the timestamps of its peers."""
    receive = FrameHandlers.receive

    def deaf(self: FrameHandlers, peer: str, frame: bytes) -> None:
        receive(self, peer, self._clock.last.to_bytes(8, "big") + frame[8:])

    return [(FrameHandlers, "receive", deaf)]


@bug("newer version ignored", directives=STRICT, skew_ms=1500.0)
def newer_version_ignored() -> list[Patch]:
    """A coordinator takes "I have a newer version" for an acknowledgement, and does not write again."""

    def plain(self: Writes, peer: str, sequence: int, numbers: list[int]) -> None:
        self.on_ack(peer, [sequence])

    return [(Writes, "on_newer", plain)]


@bug("fallbacks count (strict)", faults=("cut", "kill"), directives=STRICT, nodes=5)
def fallbacks_count() -> list[Patch]:
    """Fallbacks count although the quorum is strict."""
    return [(topology, "effective_sloppy", lambda value: True)]


@bug("refused yet done", faults=("cut", "kill"), directives=STRICT)
def refused_yet_done() -> list[Patch]:
    """A write that is refused with NOQUORUM is stored on the coordinator nevertheless."""
    set_plain = Writes.set_plain

    def eager(self: Writes, conn: Any, key: bytes, value: bytes) -> bytes | None:
        try:
            return set_plain(self, conn, key, value)
        except NoQuorumError:
            partition = self._store.partition(key)
            if self.routes[partition].local_write:
                self._store.merge(
                    partition, key, records.pack_stamp(self._clock.next()) + self._local_actor.string_tail + value
                )
            raise

    return [(Writes, "set_plain", eager)]


@bug("replies overtake")
def replies_overtake() -> list[Patch]:
    """Replies leave as soon as they are ready, not in the order of their commands."""
    drain = Session.drain

    def overtake(self: Session) -> None:
        finished = [slot for slot in self.pending if slot[0] is not None]
        rest = [slot for slot in self.pending if slot[0] is None]
        self.pending.clear()
        self.pending.extend(finished + rest)
        drain(self)

    return [(Session, "drain", overtake)]


@bug("hints not consulted", rare="returns")
def hints_not_consulted() -> list[Patch]:
    """Leaders ask only R replicas, even if these lack hinted writes."""
    compare = Reads.compare

    def careless(self: Reads, operation: Any, keys: list[bytes], partitions: list[int], quorum: Any) -> None:
        route = self.routes[partitions[0]]
        consulted, route.consulted = route.consulted, ()
        compare(self, operation, keys, partitions, quorum)
        route.consulted = consulted

    return [(Reads, "compare", careless)]


@bug("command done twice", faults=("cut", "stop"))
def command_done_twice() -> list[Patch]:
    """A command that timed out at the key's leader is sent there again."""
    answered = Forwarding._answered

    def insist(self: Forwarding, waiting: list[Job | None], node: str, answer: Any) -> None:
        if answer is None and (again := [job for job in waiting if job is not None and not job.hops_count]):
            for job in again:
                job.hops_count = 1
            self._send(node, again, wait_s=0.0)
        else:
            answered(self, waiting, node, answer)

    return [(Forwarding, "_answered", insist)]


@bug("listing believes one replica", directives=STRICT)
def listing_believes_one_replica() -> list[Patch]:
    """SCAN, KEYS, DBSIZE and RANDOMKEY ask only the first node of a read quorum."""
    choose = Walk._choose
    return [(Walk, "_choose", lambda self, route, *, behind: choose(self, route, behind=behind)[:1])]
