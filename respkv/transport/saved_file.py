"""A small file that is replaced as a whole, and who waits until its present content is on the disk. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable


class SavedFile:
    """One small file. Its saves end in the order in which they began."""

    def __init__(self, name: str, save: Callable[[str, bytes], None]) -> None:
        """Only `Turn.saved_file` creates these, because the turn calls `saved` whenever a save has ended."""
        self.name = name
        self._save = save
        self._begun = self._ended = 0
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()
        """Actions that wait until this many saves have ended."""

    @property
    def is_saved(self) -> bool:
        return self._ended == self._begun

    def write(self, content: bytes) -> None:
        self._save(self.name, content)
        self._begun += 1

    def saved(self) -> None:
        self._ended += 1
        while self._waiting and self._waiting[0][0] <= self._ended:
            self._waiting.popleft()[1]()

    def when_saved(self, action: Callable[[], None]) -> None:
        """Run an action when the present content is on the disk."""
        if self.is_saved:
            action()
        else:
            self._waiting.append((self._begun, action))
