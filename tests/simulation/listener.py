"""A simulated client that also gets messages for which it has not asked."""

from __future__ import annotations

from typing import Any

import hiredis

from respkv.simulation.clients import Reader
from tests.simulation.scene import Scene

PUSHED = (b"message", b"pmessage", b"smessage", b"invalidate")


class Listener(Reader):
    """Keeps messages and invalidations apart from the replies."""

    def __init__(self, scene: Scene, index: int) -> None:
        super().__init__(scene.world, scene.process(index))
        self.pushed: list[list[Any]] = []
        self._parser = hiredis.Reader()

    def call(self, *lines: str) -> list[object]:
        return self.ask(*[line.encode().split() for line in lines])

    def texts(self) -> list[Any]:
        """Return the texts of the messages since the last call, or the keys of the invalidations."""
        pushed, self.pushed = self.pushed, []
        return [each[-1] for each in pushed]

    def _arrived(self, data: bytes) -> None:
        self._parser.feed(data)
        while (reply := self._parser.gets()) is not False:
            if isinstance(reply, list) and reply and reply[0] in PUSHED:
                self.pushed.append(list(reply))
            else:
                self._answer(self.waiting.popleft(), reply)
