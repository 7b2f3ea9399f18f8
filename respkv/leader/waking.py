"""Serve the commands that wait for keys which another region or a repair has changed. Pure."""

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
"""The commands that wait for further keys look again when their nodes renew them."""


def _change_nothing(_: Keyspace, __: list[bytes]) -> bytes:
    return OK


class _Entered(Job):
    """Stands for the change in the order of the commands. As after every write, those that wait look again."""

    __slots__ = ("_on_failed",)

    def __init__(self, key: bytes, on_failed: Callable[[bytes], None]) -> None:
        super().__init__(_change_nothing, [ENTERED, key], [key], is_write=True, is_blind=False, resp=2, quorum=None)
        self._on_failed = on_failed

    def finish(self) -> None:
        if self.reply != OK:
            self._on_failed(self.keys[0])


class Waking:
    """Lets the commands that wait look at their keys again."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._quiet: set[bytes] = set()
        """Keys whose records, which are being merged, cannot end a wait."""
        self._postponed: dict[bytes, None] = {}
        """Keys that have changed while they had no quorum, as when a hint is the first thing to arrive after a cut."""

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
    """Return whether a record can end a wait. In a stream, only its entries and the positions of groups can.

    A consumer writes whenever it looks. So those of two regions would otherwise wake each other for ever.
    """
    if not is_collection(record) or keyspace.kind(key) != STREAM:
        return True
    parts, gone = take_body(record)
    names = [*parts.get(STREAM, ()), *[name for _, name, _ in gone]]
    return any(name >= FIRST_ID or name.startswith(GROUP) for name in names)
