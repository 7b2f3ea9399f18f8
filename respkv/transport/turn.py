"""What all parts of a node share during a turn: the time, and what they want to send, log and save. Pure."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Final

from respkv.config.settings import Settings
from respkv.ids import NodeId
from respkv.transport import bounds
from respkv.transport.frames import message_header, pack_message
from respkv.transport.saved_file import SavedFile

SEQUENCE_MODULUS: Final = 1 << 32
GAP_S: Final = 0.4
"""A *gap* is this long without a turn, or without a frame from a peer. It is just too short for a failover.

Whatever has crossed a gap is stale, unless its sender is known to be still waiting. `node.clients.gaps` applies that to
clients, `node.peers.late_calls` to the commands of peers, and `leader.executor` to version checks."""


class Turn:
    """The current turn. Every turn uses the same object."""

    __slots__ = (
        "_saved_files",
        "backlog",
        "control",
        "events",
        "frame_bytes_max",
        "gap_s",
        "held",
        "hides_user_data",
        "is_background",
        "late_s",
        "log",
        "long_bytes_max",
        "messages",
        "now",
        "number",
        "queued",
        "record_bytes_max",
        "saves",
        "sequence",
        "sync_each_turn",
        "urgent",
        "wall_ms",
        "woke_at",
    )

    def __init__(self) -> None:
        """Create the state before the first turn."""
        self.now = 0.0
        self.woke_at = -math.inf
        self.gap_s = 0.0
        """When the last gap between two turns ended, and how long it was."""
        self.late_s = 0.0
        """How long arrived data may have waited for this turn."""
        self.is_background = False
        """Whether this turn belongs to the guaranteed share of background work (see `background.loop_share`)."""
        self.wall_ms = 0
        self.number = 0
        self.log: list[tuple[int, bytes]] = []
        self.messages: dict[NodeId, list[bytes]] = {}
        """The packed messages of this turn's frame to each peer. One from `add_long` takes two items."""
        self.control: list[tuple[NodeId, bytes]] = []
        """(peer, payload) of the gossip that overtakes the data which waits for that peer."""
        self.backlog: dict[NodeId, int] = {}
        """Unsent bytes of links that have many. The links report them."""
        self.queued: dict[NodeId, int] = {}
        """Bytes of the long messages among `messages`."""
        self.frame_bytes_max = self.long_bytes_max = self.record_bytes_max = 0
        """The last one is the maximum length of a record that can always be sent in the end."""
        self.urgent: set[NodeId] = set()
        """Peers whose frame is sent at once, without waiting for the answer to the last one, because a client waits for
        it."""
        self.events: list[tuple[str, str]] = []
        """(level, text) for the log file, or with the level "audit" for the audit log."""
        self.saves: list[tuple[str, bytes]] = []
        """(name, content) of the small files that this turn writes."""
        self._saved_files: dict[str, SavedFile] = {}
        self.hides_user_data = False
        """`hide-user-data-from-log`: events must not quote keys or values."""
        self.sequence = 0
        self.sync_each_turn = False
        """`appendfsync always`: nothing of a turn is acknowledged before its log is durable."""
        self.held: deque[tuple[int, Callable[[], None]]] = deque()
        """(turn number, action). The action runs when the log of that turn is durable."""
        self.apply_settings(Settings())

    def came_at(self) -> float:
        """Return when the requests of this turn may have arrived."""
        return self.now - self.late_s

    def next_sequence(self) -> int:
        self.sequence = (self.sequence + 1) % SEQUENCE_MODULUS
        return self.sequence

    def post(self, peer: NodeId, kind: int, sequence: int, body: bytes) -> None:
        """Add a message to this turn's frame to a peer. The frame does not wait for the answer to the last one."""
        self.urgent.add(peer)
        if len(body) > bounds.LONG_BYTES:
            self.add_long(peer, kind, sequence, body)
        else:
            self.add(peer, pack_message(kind, sequence, body))

    def add(self, peer: NodeId, message: bytes) -> None:
        """Add a packed message to the next frame to a peer."""
        self.messages.setdefault(peer, []).append(message)

    def add_long(self, peer: NodeId, kind: int, sequence: int, body: bytes) -> None:
        """Like `add`, but the body is not copied until the frame is built."""
        self.add(peer, message_header(kind, sequence, body))
        self.add(peer, body)

    def drop(self, peer: NodeId) -> None:
        """Forget what was to be sent to a peer, because the link is closed."""
        self.messages.pop(peer, None)
        self.queued.pop(peer, None)
        self.backlog.pop(peer, None)

    def framed(self, *, held: list[NodeId]) -> None:
        """Forget what this turn's frames carry. What is for the peers in `held` waits for the next turn."""
        self.urgent.clear()
        waiting = [(peer, self.messages[peer], self.queued.get(peer, 0)) for peer in held]
        self.messages.clear()
        self.queued.clear()
        for peer, messages, size in waiting:
            self.messages[peer], self.queued[peer] = messages, size

    def apply_settings(self, settings: Settings) -> None:
        self.sync_each_turn = settings.appendfsync == "always"
        self.hides_user_data = settings.hide_user_data_from_log
        self.frame_bytes_max = bounds.frame_bytes_max(settings.proto_max_bulk_len)
        self.long_bytes_max = bounds.long_bytes_max(settings.peer_queue_limit, settings.proto_max_bulk_len)
        self.record_bytes_max = min(self.frame_bytes_max, self.long_bytes_max) - 2 * bounds.LONG_BYTES

    def queue_is(self, peer: NodeId, size: int) -> None:
        """Note how many unsent bytes a link has. 0 stands for few."""
        if size:
            self.backlog[peer] = size
        else:
            self.backlog.pop(peer, None)

    def make_room(self, peer: NodeId, size: int) -> bool:
        """Reserve room for a long message to a peer. Return False if its queue is full (`peer-queue-limit`)."""
        queued = self.queued.get(peer, 0)
        if self.backlog.get(peer, 0) + queued + size > self.long_bytes_max:
            return False
        self.queued[peer] = queued + size
        return True

    def fits(self, peer: NodeId, body: bytes) -> bool:
        """Return whether a message that cannot be split may be sent to a peer now, and reserve room for it."""
        size = len(body)
        return size <= bounds.LONG_BYTES or (
            size < self.frame_bytes_max - bounds.LONG_BYTES and self.make_room(peer, size)
        )

    def save(self, name: str, content: bytes) -> None:
        """Replace a small file in the node's directory, atomically, after this turn. Saves end in their order."""
        self.saves.append((name, content))

    def saved_file(self, name: str) -> SavedFile:
        """Return a small file whose saves can be waited for. Write it only through the result, never with `save`."""
        if name not in self._saved_files:
            self._saved_files[name] = SavedFile(name, self.save)
        return self._saved_files[name]

    def on_saved(self, name: str) -> None:
        """Run what has waited for the oldest unfinished save of a small file."""
        if name in self._saved_files:
            self._saved_files[name].saved()

    def when_logged(self, action: Callable[[], None]) -> None:
        """Run an action when this turn's records are in the log, or durable with `appendfsync always`."""
        if self.sync_each_turn:
            self.held.append((self.number, action))
        else:
            action()

    def when_durable(self, action: Callable[[], None]) -> None:
        """Run an action when everything that was logged so far is durable."""
        self.held.append((self.number, action))

    def is_awaited(self) -> bool:
        """Return whether an action waits for this turn's log to be durable."""
        return bool(self.held) and self.held[-1][0] == self.number

    def durable(self, number: int) -> None:
        """Run what has waited for the log of all turns up to `number`."""
        while self.held and self.held[0][0] <= number:
            self.held.popleft()[1]()
