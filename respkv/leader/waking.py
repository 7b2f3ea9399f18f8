"""Wakes the blocked commands whose keys another region or a repair has changed. Pure.

Such changes are merged without running a command, so the leader would not notice them. A write command that changes
nothing is queued for each key instead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from respkv.datatypes.elements.cells import take_body
from respkv.datatypes.types.entry_ids import FIRST_ID
from respkv.datatypes.types.streams import GROUP
from respkv.errors import ClientError
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.executor import Executor
from respkv.leader.jobs import Job
from respkv.resp.writer import OK
from respkv.versions.records import STREAM, is_collection

ENTERED: Final = b"@entered"
POSTPONED_MAX: Final = 10_000
"""The limit of `Waking._postponed`. Commands that wait for further keys check again when their nodes retry them."""


def _change_nothing(_: Keyspace, __: list[bytes]) -> bytes:
    return OK


class _Entered(Job):
    """A no-op write that stands for an outside change. As after every write, the blocked commands check their key."""

    __slots__ = ("_on_failed",)

    def __init__(self, key: bytes, on_failed: Callable[[bytes], None]) -> None:
        super().__init__(_change_nothing, [ENTERED, key], [key], is_write=True, is_blind=False, resp=2, quorum=None)
        self._on_failed = on_failed

    def finish(self) -> None:
        if self.reply != OK:
            self._on_failed(self.keys[0])


class Waking:
    """Makes blocked commands check their keys again."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._quiet: set[bytes] = set()
        """Keys whose incoming records cannot unblock any command."""
        self._postponed: dict[bytes, None] = {}
        """Keys to wake later, because they changed while no quorum was reachable. That happens when a hint is the first
        thing to arrive after a network partition."""

    def before_entering(self, pairs: list[bytes]) -> None:
        waits, keyspace = self._executor.waits, self._executor.keyspace
        if len(waits):
            awaited = [pair for pair in zip(pairs[::2], pairs[1::2], strict=True) if waits.concern(pair[0])]
            self._quiet = {key for key, _ in awaited} - {
                key for key, record in awaited if _is_news(keyspace, key, record)
            }

    def wake(self, keys: list[bytes]) -> None:
        waits = self._executor.waits
        if len(waits):
            for key in dict.fromkeys(keys):
                if waits.concern(key) and key not in self._quiet:
                    try:
                        self._executor.submit(_Entered(key, self._postpone))
                    except ClientError:
                        self._postpone(key)
        self._quiet.clear()

    def _postpone(self, key: bytes) -> None:
        if len(self._postponed) < POSTPONED_MAX:
            self._postponed[key] = None

    def try_again(self) -> None:
        keys, self._postponed = list(self._postponed), {}
        self.wake(keys)


def _is_news(keyspace: Keyspace, key: bytes, record: bytes) -> bool:
    """Return whether a record can unblock a command. In a stream, only entries and the positions of groups can.

    A consumer writes whenever it polls. So the consumers of two regions would otherwise wake each other forever.
    """
    if not is_collection(record) or keyspace.kind(key) != STREAM:
        return True
    parts, gone = take_body(record)
    names = [*parts.get(STREAM, ()), *[name for _, name, _ in gone]]
    return any(name >= FIRST_ID or name.startswith(GROUP) for name in names)
