"""Links between nodes. Each is a stream like a TCP connection: it may stall or end, but never reorders or skips bytes.

A link carries frames one way, from the node that dialled it, so two nodes need two links to talk. A cut either stalls a
link (the sender's kernel sends again after the cut) or breaks it: bytes vanish from then on, and some time later the
sender's connection is reset. Frames that are in flight when a link ends may be lost, but only the last ones.

A cut also stops the handshakes and resets of the opposite link. A *block* harms only the connections that one node
dials to another, as a firewall does. Packet loss shows as in TCP: the link stalls until a retransmission arrives.

With `echoes`, a new link delivers some of the last frames of the link before it once more, if these frames must be
idempotent. TCP never does that. It tests that they are.

Links between machines of different regions are *wide*: they have a delay of their own, and their bytes are counted.
"""

from __future__ import annotations

import random
from collections import Counter, deque
from collections.abc import Callable
from typing import Final

from respkv.ids import NO_CLUSTER, NodeId
from respkv.node import turns
from respkv.node.node import Node
from respkv.simulation.schedule import TINY_S, Schedule
from respkv.transport import frames

REDIAL_MIN_S: Final = 0.05
REDIAL_MAX_S: Final = 1.0
HANDSHAKE_DELAYS: Final = 3
SYN_AGAIN_S: Final = (0.3, 1.2)
"""How long it takes until a dial is repeated that met a cut or a stopped process."""
RESEND_S: Final = (0.05, 1.5)
"""How long it takes until TCP notices that a cut has ended."""
TIMEOUT_S: Final = 8.0
SLOW_MAX_S: Final = 1.5
RETRANSMISSION_S: Final = 0.2
RETRANSMISSIONS_MAX: Final = 5
"""TCP sends a lost segment again after `RETRANSMISSION_S`, and doubles that time with each further loss."""
ECHO_LEN: Final = 6
ECHOED_KINDS: Final = frozenset(
    (
        frames.WRITE,
        frames.WRITE_ACK,
        frames.WRITE_ACK_NEWER,
        frames.FALLBACK_WRITE,
        frames.RECORDS,
        frames.REPAIR,
        frames.REFUSED,
        frames.GOSSIP,
    )
)
Pairs = list[tuple[int, int]]
"""Directions between two machines, given by their indexes."""


class Machine:
    """What the network knows of a machine. Its subclass `Process` runs the node."""

    def __init__(self, index: int, me: NodeId, *, region: str) -> None:
        self.index = index
        self.me = me
        self.region = region
        """Where it stands. Empty if its node is told of no region."""
        self.node: Node | None = None
        self.incarnation = 0
        """How many processes have been started on it."""
        self.is_off = False
        """Whether it has no power, so that connections to it time out."""
        self.stopped_until = 0.0
        self.links: dict[NodeId, Link] = {}
        self.incoming: dict[NodeId, Link] = {}

    def is_running(self, incarnation: int) -> bool:
        """Return whether the same process is still running."""
        return self.node is not None and self.incarnation == incarnation

    def knows_address_of(self, other: Machine) -> bool:
        """Return whether the running node would dial another machine."""
        raise NotImplementedError

    def can_link_to(self, other: Machine) -> bool:
        """Return whether two running nodes agree on a version of the handshake, and on their cluster."""
        assert self.node is not None
        assert other.node is not None
        if len({self.node.cluster.id, other.node.cluster.id} - {NO_CLUSTER}) > 1 or self.me == other.me:
            return False
        mine, theirs = self.node.upgrades, other.node.upgrades
        return max(mine.in_use, theirs.in_use) <= min(mine.newest, theirs.newest)

    def deliver(self, arrival: turns.Arrival, *, can_wait: bool = False) -> None:
        raise NotImplementedError


class Link:
    """One connection from a node to another node."""

    __slots__ = (
        "_last_arrival",
        "broken",
        "control_arrival",
        "ends_at",
        "held",
        "recent",
        "source",
        "stalled_until",
        "target",
    )

    def __init__(self, source: Machine, target: Machine) -> None:
        self.source = source
        self.target = target
        self.broken = False
        """Whether bytes vanish from now on."""
        self.ends_at = float("inf")
        """Frames that would arrive later are lost, because the dialler's process died."""
        self.held: list[bytes] = []
        self.stalled_until = 0.0
        """When a lost segment is sent again with success. All later frames wait for it."""
        self._last_arrival = 0.0
        self.control_arrival = 0.0
        self.recent: deque[bytes] = deque(maxlen=ECHO_LEN)

    def next_arrival(self, earliest: float, *, control: bool) -> float:
        """Return when a frame arrives that is sent now: after all earlier frames of its channel."""
        if control:
            self.control_arrival = max(earliest, self.control_arrival + TINY_S)
            return self.control_arrival
        is_first = not self._last_arrival
        self._last_arrival = max(earliest, self._last_arrival + TINY_S)
        if is_first:
            # As on a real link, a control frame does not overtake the frame at the head of the queue.
            self.control_arrival = max(self.control_arrival, self._last_arrival)
        return self._last_arrival


class Network:
    """All links and cuts."""

    def __init__(
        self,
        schedule: Schedule,
        rng: random.Random,
        *,
        delay_s: tuple[float, float],
        wide_delay_s: tuple[float, float],
        echoes: bool,
    ) -> None:
        self._schedule = schedule
        self._rng = rng
        self._delay_s = delay_s
        self._wide_delay_s = wide_delay_s
        self._echoes = echoes
        self.wide_bytes: Counter[tuple[str, str]] = Counter()
        """The bytes of the frames that one region has sent to another."""
        self.on_wide_frame: Callable[[Link, bytes], None] = lambda link, frame: None
        """Lets a check look at each frame that is sent to another region."""
        self.on_near_frame: Callable[[Link, bytes], None] = lambda link, frame: None
        """Lets a check look at each frame that stays in its region."""
        self.filters: list[Callable[[Link, bytes], bytes | None]] = []
        """Each returns a frame without the messages that a fault holds back, or None to drop it."""
        self.machines: list[Machine] = []
        self.follows_addresses = False
        """Whether a node dials only the addresses that it knows, as a real one does. Otherwise it dials all."""
        self.slowness: dict[tuple[int, int], float] = {}
        """Factors by which delays between two nodes are multiplied."""
        self.loss: dict[tuple[int, int], float] = {}
        """The share of the packets from one node to another that are lost."""
        self._cuts: dict[tuple[int, int], list[bool]] = {}
        self._blocks: dict[tuple[int, int], list[bool]] = {}

    def wide_pairs(self, *, source: str | None = None, target: str | None = None) -> Pairs:
        """Return the directions from one region to another. None stands for all other regions."""
        return [
            (one.index, other.index)
            for one in self.machines
            for other in self.machines
            if one.region != other.region and source in {None, one.region} and target in {None, other.region}
        ]

    def cut(self, pairs: Pairs, *, breaks: bool) -> None:
        """Cut these directions between nodes. Several cuts of the same direction add up."""
        for pair in pairs:
            self._cuts.setdefault(pair, []).append(breaks)

    def mend(self, pairs: Pairs, *, breaks: bool) -> None:
        for pair in pairs:
            cuts = self._cuts[pair]
            cuts.remove(breaks)
            if not cuts:
                del self._cuts[pair]
                self._resume(self.machines[pair[0]], self.machines[pair[1]])

    def black_hole(self, pair: tuple[int, int]) -> None:
        """Let the bytes of the present connection from one node to another vanish. A new connection works."""
        if link := self._link_of(pair):
            link.broken = True

    def block(self, pairs: Pairs, *, refuses: bool) -> None:
        """Drop or refuse the present and all new connections in these directions. Several blocks add up."""
        for pair in pairs:
            self._blocks.setdefault(pair, []).append(refuses)
            if refuses:
                self.reset(self.machines[pair[0]], self.machines[pair[1]])
            else:
                self.black_hole(pair)

    def unblock(self, pairs: Pairs, *, refuses: bool) -> None:
        for pair in pairs:
            self._blocks[pair].remove(refuses)
            if not self._blocks[pair]:
                del self._blocks[pair]
                self.end_black_hole(pair)

    def end_black_hole(self, pair: tuple[int, int]) -> None:
        """Reset a connection whose bytes vanish, unless its node has dialled again."""
        link = self._link_of(pair)
        if link is not None and link.broken and not link.target.is_off:
            self._reset_after(self._rng.uniform(*RESEND_S), link)

    def _link_of(self, pair: tuple[int, int]) -> Link | None:
        return self.machines[pair[0]].links.get(self.machines[pair[1]].me)

    def _resume(self, source: Machine, target: Machine) -> None:
        back = target.links.get(source.me)
        if back is not None and back.broken:
            self._reset_after(self._rng.uniform(0.0, 2.0), back)
        link = source.links.get(target.me)
        if link is None:
            return
        if link.broken:
            self._reset_after(self._rng.uniform(0.0, 2.0), link)
            return
        held, link.held = link.held, []
        start = self._schedule.now + self._rng.uniform(*RESEND_S)
        for frame in held:
            self._schedule.at(link.next_arrival(start, control=False), self._arrive, link, frame)
        link.control_arrival = max(link.control_arrival, start)

    def reset(self, source: Machine, target: Machine) -> None:
        link = source.links.get(target.me)
        if link is not None:
            link.ends_at = self._schedule.now + self._rng.choice((0.0, self._delay(source.index, target.index)))
            self._reset_after(self._delay(target.index, source.index), link)

    def _reset_after(self, delay_s: float, link: Link) -> None:
        self._schedule.after(delay_s, self.close, link, "reset by peer")

    def _delay(self, source: int, target: int) -> float:
        is_wide = self.machines[source].region != self.machines[target].region
        low, high = self._wide_delay_s if is_wide else self._delay_s
        delay = low + (high - low) * self._rng.random() ** 3
        slowness = self.slowness.get((source, target)) if self.slowness else None
        return delay if slowness is None else min(delay * slowness, SLOW_MAX_S)

    def send(self, link: Link, frame: bytes, *, control: bool = False) -> None:
        """Send a frame over a link. A control frame may overtake the others."""
        for without_held in self.filters:
            passing = without_held(link, frame)
            if passing is None:
                return
            frame = passing
        if link.source.region != link.target.region:
            self.wide_bytes[link.source.region, link.target.region] += len(frame)
            self.on_wide_frame(link, frame)
        else:
            self.on_near_frame(link, frame)
        if link.broken or self._is_caught(link, frame):
            return
        now, pair = self._schedule.now, (link.source.index, link.target.index)
        if pair in self.loss and now >= link.stalled_until:
            link.stalled_until = now + self._retransmissions_s(pair)
        when = link.next_arrival(max(now, link.stalled_until) + self._delay(*pair), control=control)
        self._schedule.at(when, self._arrive, link, frame)

    def _retransmissions_s(self, pair: tuple[int, int]) -> float:
        """Return by how much packet loss delays a segment."""
        losses = 0
        while losses < RETRANSMISSIONS_MAX and self._is_lost(pair):
            losses += 1
        return RETRANSMISSION_S * ((1 << losses) - 1)

    def _is_lost(self, pair: tuple[int, int]) -> bool:
        return pair in self.loss and self._rng.random() < self.loss[pair]

    def _is_caught(self, link: Link, frame: bytes) -> bool:
        """Return whether a cut stops a frame. If the cut stalls the link, the frame is kept."""
        cuts = self._cuts.get((link.source.index, link.target.index))
        if cuts is None:
            return False
        if any(cuts):
            link.broken = True
        else:
            link.held.append(frame)
        return True

    def _arrive(self, link: Link, frame: bytes) -> None:
        target, source = link.target, link.source
        if (
            self._schedule.now > link.ends_at
            or target.incoming.get(source.me) is not link
            or self._is_caught(link, frame)
        ):
            return
        if self._echoes:
            link.recent.append(frame)
        # Clients measure their latency, so no request may wait behind gossip.
        can_wait = all(kind == frames.GOSSIP for kind, _, _ in frames.messages(frame))
        target.deliver((turns.PEER_FRAME, source.me, frame), can_wait=can_wait)

    def _echo(self, link: Link) -> None:
        """Deliver some of the last frames of a link again, which has been replaced."""
        for frame in link.recent:
            again = echo_of(frame)
            if again and self._rng.random() < 0.5:
                link.target.deliver((turns.PEER_FRAME, link.source.me, again))

    def dial(self, source: Machine, target: Machine) -> None:
        """Connect a process to another node, and reconnect whenever the link fails or ends."""
        self._schedule.after(0.0, self._dial, source, source.incarnation, target)

    def _dial(self, source: Machine, incarnation: int, target: Machine, pause_s: float = REDIAL_MIN_S) -> None:
        schedule, rng = self._schedule, self._rng
        if not source.is_running(incarnation):
            return
        if source.stopped_until > schedule.now:
            schedule.at(source.stopped_until, self._dial, source, incarnation, target, pause_s)
            return
        if self.follows_addresses and not source.knows_address_of(target):
            schedule.after(REDIAL_MIN_S, self._dial, source, incarnation, target)
            return
        there, back = (source.index, target.index), (target.index, source.index)
        is_dropped = there in self._cuts or back in self._cuts or not all(self._blocks.get(there, ()))
        is_dropped = is_dropped or self._is_lost(there) or self._is_lost(back)
        if is_dropped or target.is_off or target.stopped_until > schedule.now:
            schedule.after(rng.uniform(*SYN_AGAIN_S), self._dial, source, incarnation, target)
        elif target.node is None or there in self._blocks:
            schedule.after(2 * self._delay(*there), self._refuse, source, incarnation, target, pause_s)
        else:
            delay = HANDSHAKE_DELAYS * self._delay(*there)
            schedule.after(delay, self._open, source, incarnation, target, target.incarnation)

    def _refuse(self, source: Machine, incarnation: int, target: Machine, pause_s: float) -> None:
        if source.is_running(incarnation):
            source.deliver(turns.PeerClosed(target.me, "refused"))
            self._schedule.after(pause_s, self._dial, source, incarnation, target, min(2 * pause_s, REDIAL_MAX_S))

    def _open(self, source: Machine, incarnation: int, target: Machine, target_incarnation: int) -> None:
        if not source.is_running(incarnation):
            return
        pair = (source.index, target.index)
        is_barred = pair in self._cuts or pair in self._blocks
        if not target.is_running(target_incarnation) or is_barred or target.stopped_until > self._schedule.now:
            self._schedule.after(REDIAL_MIN_S, self._dial, source, incarnation, target)
            return
        if not source.can_link_to(target):
            self._schedule.after(REDIAL_MAX_S, self._dial, source, incarnation, target)
            return
        link = Link(source, target)
        source.links[target.me] = link
        # A new link replaces the old one from the same peer. Unread frames of the old one are lost.
        older = target.incoming.get(source.me)
        target.incoming[source.me] = link
        if older is not None:
            self._echo(older)
        source.deliver(turns.PeerOpened(target.me))

    def close(self, link: Link, reason: str) -> None:
        """End a link at the dialler, which then dials again."""
        source, target = link.source, link.target
        if source.links.get(target.me) is not link:
            return
        if (target.index, source.index) in self._cuts and reason != "mute":
            # The reset is lost as well, so the dialler keeps sending to nobody.
            link.broken = True
            return
        del source.links[target.me]
        if reason == "mute":
            link.ends_at = min(link.ends_at, self._schedule.now + self._delay(source.index, target.index))
        source.deliver(turns.PeerClosed(target.me, reason))
        self._schedule.after(REDIAL_MIN_S, self._dial, source, source.incarnation, target)

    def process_died(self, machine: Machine, *, silently: bool) -> None:
        """End the streams of a process that died. If its machine lost power, its peers are not told."""
        now = self._schedule.now
        for link in machine.links.values():
            link.ends_at = now if silently else now + self._rng.choice((0.0, 0.0002, 0.002, 1.0))
        for link in self._links_to(machine):
            link.ends_at = now
            if silently:
                link.broken = True
            else:
                self._schedule.after(
                    self._delay(machine.index, link.source.index), self.close, link, "closed by the peer"
                )

    def change_id(self, machine: Machine, new_id: NodeId) -> None:
        """End the links to a machine that starts with an empty disk, and is another node from now on."""
        for link in self._links_to(machine):
            source = link.source
            del source.links[machine.me]
            source.deliver(turns.PeerClosed(machine.me, "closed by the peer"))
            self._schedule.after(REDIAL_MIN_S, self._dial, source, source.incarnation, machine)
        machine.me = new_id

    def _links_to(self, machine: Machine) -> list[Link]:
        # A test copy has the ids of its original.
        links = (source.links.get(machine.me) for source in self.machines)
        return [link for link in links if link is not None and link.target is machine]

    def machine_is_lost(self, machine: Machine) -> None:
        """Let the connections to a machine time out that never gets its power back."""
        for link in self._links_to(machine):
            self._schedule.after(TIMEOUT_S, self.close, link, "mute")

    def machine_is_back(self, machine: Machine) -> None:
        """Reset old connections to a machine that has its power back."""
        for link in self._links_to(machine):
            if link.broken:
                self._reset_after(self._rng.uniform(0.01, 1.0), link)


def echo_of(frame: bytes) -> bytes:
    """Return the messages of a frame that may arrive twice. Requests may not, because each one has an effect."""
    kept = [
        frames.pack_message(kind, sequence, body)
        for kind, sequence, body in frames.messages(frame)
        if kind in ECHOED_KINDS
    ]
    return frame[: frames.HEADER_BYTES] + b"".join(kept) if kept else b""
