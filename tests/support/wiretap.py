"""A cluster in one process whose messages between nodes are recorded, and can be changed."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from respkv.transport import frames
from tests.support.harness import World


class TappedWorld(World):
    def __init__(self, count: int, **options: Any) -> None:
        self.messages: list[tuple[int, int, int, bytes]] = []
        """(sender, receiver, kind, body), with the indexes of the nodes."""
        self.change: Callable[[int, int, int, bytes], bytes | None] = lambda *message: message[-1]
        """Returns the body that is delivered, or None to drop the message."""
        super().__init__(count, **options)

    def deliver(self, source: str, target: str, frame: bytes) -> None:
        sender, receiver = (self.processes.index(self.by_node[node]) for node in (source, target))
        messages = list(frames.messages(frame))
        parts = [frame[: len(frame) - sum(len(frames.pack_message(*message)) for message in messages)]]
        for kind, sequence, body in messages:
            self.messages.append((sender, receiver, kind, body))
            if (changed := self.change(sender, receiver, kind, body)) is not None:
                parts.append(frames.pack_message(kind, sequence, changed))
        super().deliver(source, target, b"".join(parts))

    def bodies(self, kind: int) -> list[bytes]:
        return [body for _, _, its_kind, body in self.messages if its_kind == kind]


class Counting(World):
    """Counts the bytes between its nodes."""

    sent_bytes = 0

    def deliver(self, source: str, target: str, frame: bytes) -> None:
        self.sent_bytes += len(frame)
        super().deliver(source, target, frame)
