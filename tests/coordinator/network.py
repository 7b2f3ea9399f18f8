"""A few nodes that have only a coordinator, a replica and hint delivery, and links that keep the order of messages."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

import msgspec

from respkv.config.quorums import Quorums
from respkv.coordinator.batches import ReplyQueue
from respkv.coordinator.route_table import RouteTable
from respkv.coordinator.routes import View
from respkv.errors import ClientError
from respkv.repair.hints.handoff import Handoff
from respkv.transport import frames
from tests.coordinator.lab import PARTITIONS, Bench, walked_ring
from tests.support.addresses import node_id_at


@dataclass(eq=False)
class Set:
    """A SET with its times and its reply."""

    connection: Connection
    number: int
    key: bytes
    said_at: int
    reply: bytes | None = None
    replied_at: int = 0

    @property
    def value(self) -> bytes:
        return b"%d:%d" % (self.connection.number, self.number)


@dataclass(eq=False)
class Get:
    """A read of one key, as operations make it."""

    network: Network
    key: bytes
    said_at: int
    record: bytes | None = None
    """None until it is answered, and after an error."""
    replied_at: int = 0

    def receive(self, index: int, record: bytes) -> None:
        self.record, self.replied_at = record, self.network.tick()

    def failed(self, error: ClientError) -> None:
        self.replied_at = self.network.tick()

    def written(self) -> None:
        """It writes nothing."""


class Connection(ReplyQueue):
    """A client of one machine, which sends without waiting."""

    def __init__(self, machine: Machine, number: int) -> None:
        super().__init__(b"$-1\r\n")
        self.machine = machine
        self.number = number
        self.said: list[Set] = []
        self.answered = 0

    def set(self, key: bytes) -> None:
        network = self.machine.network
        command = Set(self, len(self.said), key, network.tick())
        self.said.append(command)
        try:
            reply = self.machine.coordinator.writes.set_plain(self, key, command.value)
        except ClientError as error:
            reply = error.reply()
        if reply is not None:
            self.pending.append([reply])
        self.drain()

    def drain(self) -> None:
        while self.pending and self.pending[0][0] is not None:
            command = self.said[self.answered]
            command.reply = self.pending.popleft()[0]
            command.replied_at = self.machine.network.tick()
            self.answered += 1


class Machine(Bench):
    """One node."""

    def __init__(self, network: Network, name: str, *, clock: int) -> None:
        super().__init__(name, actor=bytes.fromhex(name[:16]), clock=clock)
        self.network = network
        self.name = name
        self.handoff = Handoff(
            me=name,
            turn=self.turn,
            store=self.store,
            hints=self.hints,
            load_queue=self.load_queue,
            replicas=self.coordinator.replicas,
            pause_s=lambda _size, _since: 0.0,
            sync_collection=lambda _owner, _key, then: then(False),
        )
        self.cut: set[str] = set()
        """Peers that this node has no link to."""

    def draw(self) -> None:
        """Recompute the routes."""
        usable = frozenset(self.network.machines) - self.cut
        view = View(me=self.name, usable=usable, stale=frozenset(self.hints.rows), sloppy=self.network.sloppy)
        table = RouteTable(self.network.ring, view=view, quorums=lambda *_: self.network.quorum)
        self.use_routes(table)
        self.handoff.usable = usable - {self.name}

    def link_closed(self, peer: str) -> None:
        self.cut.add(peer)
        self.draw()
        self.coordinator.on_peer_closed(peer)
        self.handoff.on_peer_closed(peer)
        self.end()

    def link_opened(self, peer: str) -> None:
        self.cut.discard(peer)
        self.draw()
        self.end()

    def take(self, peer: str, frame: bytes) -> None:
        """A frame of a peer."""
        self.clock.absorb(frames.unpack_header(frame)[0])
        coordinator, replica = self.coordinator, self.replica
        for kind, sequence, body in frames.messages(frame):
            match kind:
                case frames.WRITE:
                    replica.write(peer, sequence, body)
                case frames.FALLBACK_WRITE:
                    replica.write_as_fallback(peer, sequence, body)
                case frames.READ | frames.FALLBACK_READ:
                    replica.read(peer, sequence, body, as_fallback=kind == frames.FALLBACK_READ)
                case frames.COMPARE | frames.FALLBACK_COMPARE:
                    replica.read(peer, sequence, body, as_fallback=kind == frames.FALLBACK_COMPARE, compares=True)
                case frames.REPAIR:
                    replica.repair(peer, sequence, body)
                case frames.WRITE_ACK:
                    numbers = msgspec.msgpack.decode(body, type=list[int])
                    coordinator.writes.on_ack(peer, numbers)
                    coordinator.repairs.on_ack(peer, numbers)
                    self.handoff.on_ack(peer, numbers)
                case frames.WRITE_ACK_NEWER:
                    coordinator.writes.on_newer(peer, sequence, msgspec.msgpack.decode(body, type=list[int]))
                case frames.RECORDS:
                    coordinator.reads.on_records(peer, sequence, body)
                case frames.REFUSED:
                    coordinator.on_refused(peer, sequence)
                    self.handoff.on_refused(peer, sequence)
                case _:
                    raise AssertionError(kind)

    def end(self) -> None:
        """The end of a turn."""
        self.expire()
        self.handoff.tick()
        self.seal()
        self.replica.send_acks()
        self.turn.number += 1
        header = frames.pack_header(self.clock.last, 1, 0)
        for peer, messages in self.turn.messages.items():
            if peer not in self.cut:
                self.network.links[self.name, peer].append(header + b"".join(messages))
        self.turn.messages.clear()
        self.turn.log.clear()


class Network:
    """Machines and the links between them. Nothing arrives unless it is delivered."""

    def __init__(self, count: int, quorum: Quorums, *, sloppy: bool = True, skew: list[int] | None = None) -> None:
        names = sorted(node_id_at("127.0.0.1", 17001 + number) for number in range(count))
        self.ring = walked_ring(names, [partition % count for partition in range(PARTITIONS)], n=quorum.n)
        self.quorum = quorum
        self.sloppy = sloppy
        self.links: dict[tuple[str, str], deque[bytes]] = {
            (left, right): deque() for left in names for right in names if left != right
        }
        self.machines = {
            name: Machine(self, name, clock=(skew or [0])[place % len(skew or [0])]) for place, name in enumerate(names)
        }
        self._ticks = 0
        for machine in self.machines.values():
            machine.draw()

    def tick(self) -> int:
        """Return a new point in time, to order what clients send and receive."""
        self._ticks += 1
        return self._ticks

    def deliver(self, left: str, right: str) -> bool:
        """Deliver one frame. Returns whether there was one."""
        if not self.links[left, right]:
            return False
        frame = self.links[left, right].popleft()
        machine = self.machines[right]
        machine.take(left, frame)
        machine.end()
        return True

    def exchange(self, name: str, *, late: tuple[str, str] | None = None) -> bool:
        """Deliver all frames from a node, then all to it, except those on the `late` link.

        Returns whether there were any.
        """
        self.machines[name].end()
        any_arrived = False
        for outwards in (True, False):
            for left, right in self.links:
                while (left if outwards else right) == name and (left, right) != late and self.deliver(left, right):
                    any_arrived = True
        return any_arrived

    def cut(self, left: str, right: str) -> None:
        """Break the links between two nodes. Messages on them are lost."""
        for source, target in ((left, right), (right, left)):
            self.links[source, target].clear()
            if target not in self.machines[source].cut:
                self.machines[source].link_closed(target)

    def heal(self, left: str, right: str) -> None:
        """Open the links between two nodes again."""
        for source, target in ((left, right), (right, left)):
            if target in self.machines[source].cut:
                self.machines[source].link_opened(target)

    def pass_time(self, seconds: float) -> None:
        """Let time pass on all machines."""
        for machine in self.machines.values():
            machine.turn.now += seconds
            machine.end()

    def settle(self) -> None:
        """Open all links, and deliver messages until nothing happens any more."""
        for left, right in list(self.links):
            self.heal(left, right)
        for _ in range(60):
            while waiting := [link for link, mail in self.links.items() if mail]:
                for left, right in waiting:
                    self.deliver(left, right)
            self.pass_time(0.5)
