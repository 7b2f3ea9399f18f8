"""Delays the numbered commands that reach one node, or loses its replies to them, while all other messages arrive.

No link does that. But a command can wait at a node that passes it on, and a reply can be lost there. Both make the
client's node close its series (see `engine.retries`) at a leader that is still running, which other faults rarely do.

Only the first series that is seen of each origin is harmed, and its commands keep their order.
"""

from __future__ import annotations

import msgspec

from respkv.engine.forwarded import COMMANDS
from respkv.ids import NodeId
from respkv.simulation.network import Link, Machine, Network
from respkv.transport import frames


class LateCommands:
    """Filters the frames of one node until `end` is called."""

    def __init__(self, network: Network, victim: Machine, *, loses_replies: bool) -> None:
        self._network = network
        self._victim = victim
        self._loses_replies = loses_replies
        self._series: dict[NodeId, int] = {}
        """The harmed series of each origin, whichever node passes it on."""
        self._unanswered: set[tuple[int, int, int]] = set()
        """The RPCs whose replies are lost: the index and the incarnation of the caller, and the sequence."""
        self._delayed: list[tuple[Link, bytes]] = []
        network.filters.append(self._filter)

    def end(self) -> None:
        """Let the delayed commands arrive, if their links still exist."""
        self._network.filters.remove(self._filter)
        for link, frame in self._delayed:
            if link.source.links.get(link.target.me) is link:
                self._network.send(link, frame)

    def _filter(self, link: Link, frame: bytes) -> bytes:
        if self._victim not in (link.source, link.target):
            return frame
        source, target, header = link.source, link.target, frame[: frames.HEADER_BYTES]
        passing = [header]
        for kind, sequence, body in frames.messages(frame):
            message = frames.pack_message(kind, sequence, body)
            if kind == frames.RESULT and (target.index, target.incarnation, sequence) in self._unanswered:
                continue
            if kind == frames.REQUEST and target is self._victim and self._is_harmed(body):
                if not self._loses_replies:
                    self._delayed.append((link, header + message))
                    continue
                self._unanswered.add((source.index, source.incarnation, sequence))
            passing.append(message)
        return b"".join(passing)

    def _is_harmed(self, body: bytes) -> bool:
        name, argument = msgspec.msgpack.decode(body)[:2]
        if name != COMMANDS.name.encode():
            return False
        return any(
            self._series.setdefault(ticket.origin, ticket.series) == ticket.series
            for ticket, _ in COMMANDS.decode_argument(argument).tickets
        )
