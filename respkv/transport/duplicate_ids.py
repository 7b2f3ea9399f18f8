"""Notices that two running processes have the same node id. Pure.

Somebody has copied the directory of a node, and started both.
"""

from __future__ import annotations

from typing import NamedTuple

from respkv.ids import NodeId


class Process(NamedTuple):
    """A process that uses the id of a node. If two run at the same time, the greater one has to give way."""

    is_new: bool
    """Whether it does not have its data yet."""
    started_ms: int
    """The wall clock at its start."""


class DuplicateIds:
    """The last two processes that were met under each id.

    Usually the second one is the first one after a restart. But if the first one is met again, both are running.
    """

    def __init__(self) -> None:
        self._met: dict[NodeId, tuple[Process | None, Process]] = {}

    def must_yield(self, node: NodeId, process: Process) -> bool:
        """Return whether another process with this id is running, and precedes this one."""
        former, last = self._met.get(node, (None, process))
        return former is not None and former.started_ms == process.started_ms and last < process

    def meet(self, node: NodeId, process: Process) -> None:
        """Record that a process has opened a link."""
        former, last = self._met.get(node, (None, process))
        self._met[node] = (former if last.started_ms == process.started_ms else last, process)
