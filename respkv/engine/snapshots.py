"""The state of SAVE and BGSAVE: when a snapshot begins, when it is given up, and how the last one ended. Pure.

A child process writes the file (`server.snapshots`). It reads a moment as a client of this node, so no turn gets long.

Rule 1: There is one child at a time. A snapshot is in progress until its child has ended, even after it was cancelled.
Rule 2: LASTSAVE changes with every complete snapshot, because scripts poll it until it does.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from respkv.config.settings import Settings
from respkv.coordinator.operations import Operations
from respkv.errors import ClientError, NoQuorumError
from respkv.moments.taking import DISK_MARGIN_BYTES, DISK_SHORT
from respkv.resp.writer import OK
from respkv.transport.steps import Pause, Result, Steps, Until

BEGIN: Final = "begin"
KILL: Final = "kill"
"""The orders for the process around the node."""
CANCELLED: Final = "it was cancelled"


class Snapshots:
    """The snapshots of one node."""

    def __init__(
        self,
        operations: Operations,
        settings: Settings,
        *,
        order: Callable[[str], None],
        is_stopping: Callable[[], bool],
    ) -> None:
        """`order` sends BEGIN or KILL. Each BEGIN is answered by one call of `on_ended`."""
        self._operations = operations
        self._coordinator = operations.coordinator
        self._turn = operations.coordinator.turn
        self._settings = settings
        self._order = order
        self._is_stopping = is_stopping
        self._free_bytes = math.inf
        self._began: float | None = None
        self._is_cancelled = False
        self._child: Result[tuple[bool, str]] = Result()
        self._count = 0
        self._has_failed = False
        self._last_duration_s = -1
        self.saved_at_s = self._turn.wall_ms // 1000
        """The unix time of the last complete snapshot, or of the start of the node."""

    @property
    def is_in_progress(self) -> bool:
        return self._began is not None

    def begin(self) -> Result[bytes]:
        """Begin a snapshot, and return its future reply. Raises ClientError if it cannot begin."""
        if self.is_in_progress:
            raise ClientError("Background save already in progress")
        self._is_cancelled = False
        try:
            if obstacle := self.obstacle():
                raise ClientError(f"cannot save: {obstacle}")
            self.check_quorums()
        except ClientError as error:
            self._has_failed = True
            self._turn.events.append(("warning", f"{self._settings.dbfilename} was not saved: {error}"))
            raise
        self._began, self._child = self._turn.now, Result()
        self._count += 1
        self._turn.events.append(("notice", f"saving the keys of the cluster to {self._settings.dbfilename}"))
        self._order(BEGIN)
        reply: Result[bytes] = Result()
        self._operations.start(self._supervise(self._began), on_done=reply.set)
        return reply

    def check_quorums(self) -> None:
        """Raise ClientError unless all keys can be read."""
        ring, routes = self._coordinator.table.ring, self._coordinator.table.routes
        for partition in ring.partitions:
            try:
                self._coordinator.reads.check_partition(partition, None)
            except NoQuorumError as error:
                problem = str(error)
            else:
                problem = "" if routes[partition].primaries_up else "some keys have no replica that is up"
            if problem:
                raise NoQuorumError(f"database {ring.layout.database(partition)} cannot be read: {problem}")

    def cancel(self) -> None:
        """Give up the snapshot that is in progress, if there is one."""
        self._is_cancelled = True

    def on_free_disk(self, free_bytes: int) -> None:
        self._free_bytes = float(free_bytes)

    def on_ended(self, text: str, *, is_saved: bool) -> None:
        """The child has ended. `text` says what it has saved, or why it has not."""
        self._child.set((is_saved, text))

    def info(self) -> dict[str, int | str]:
        """Return the fields of INFO persistence."""
        return {
            "rdb_bgsave_in_progress": int(self.is_in_progress),
            "rdb_last_save_time": self.saved_at_s,
            "rdb_last_bgsave_status": "err" if self._has_failed else "ok",
            "rdb_last_bgsave_time_sec": self._last_duration_s,
            "rdb_current_bgsave_time_sec": -1 if self._began is None else int(self._turn.now - self._began),
            "rdb_saves": self._count,
        }

    def obstacle(self) -> str:
        """Return why no snapshot may be written, or an empty string."""
        if self._is_stopping():
            return "this node is stopping"
        limit = self._settings.min_free_disk
        if limit and self._free_bytes < limit + DISK_MARGIN_BYTES:
            return DISK_SHORT
        return ""

    def _why_ended(self) -> str:
        return self.obstacle() or (CANCELLED if self._is_cancelled else "")

    def _supervise(self, began: float) -> Steps:
        child, turn = self._child, self._turn
        yield Until(lambda: child.is_set or bool(self._why_ended()), math.inf)
        obstacle = "" if child.is_set else self._why_ended()
        if obstacle:
            self._order(KILL)
            yield child
        is_saved, text = child.value
        if is_saved and turn.wall_ms // 1000 == self.saved_at_s:
            yield Pause(turn.now + (1001 - turn.wall_ms % 1000) / 1000)
        self._began, self._last_duration_s = None, int(turn.now - began)
        if is_saved:
            self._has_failed, self.saved_at_s = False, turn.wall_ms // 1000
            summary, *warnings = text.split("\n")
            turn.events += [("notice", summary), *[("warning", each) for each in warnings]]
            return OK
        self._has_failed |= obstacle != CANCELLED
        problem = f"{self._settings.dbfilename} was not saved: {obstacle or text}"
        turn.events.append(("warning", problem))
        return ClientError(problem).reply()
