"""Serve the commands that wait for keys which another region has written. Pure."""

from __future__ import annotations

import contextlib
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


def _change_nothing(_: Keyspace, __: list[bytes]) -> bytes:
    return OK


class _Entered(Job):
    """Stands for the far write in the order of the commands. As after every write, those that wait look again."""

    __slots__ = ()

    def __init__(self, key: bytes) -> None:
        super().__init__(_change_nothing, [ENTERED, key], [key], is_write=True, is_blind=False, resp=2, quorum=None)

    def finish(self) -> None:
        """Nobody waits for its reply."""


class Waking:
    """Lets the commands that wait look at their keys again."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._quiet: set[bytes] = set()
        """Keys whose records, which are being merged, cannot end a wait."""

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
                    # Without a quorum they could not be served anyway, and they look again by themselves.
                    with contextlib.suppress(ClientError):
                        self._executor.submit(_Entered(key))
        self._quiet.clear()


def _is_news(keyspace: Keyspace, key: bytes, record: bytes) -> bool:
    """Return whether a record can end a wait. In a stream, only its entries and the positions of groups can.

    A consumer writes whenever it looks. So those of two regions would otherwise wake each other for ever.
    """
    if not is_collection(record) or keyspace.kind(key) != STREAM:
        return True
    parts, gone = take_body(record)
    names = [*parts.get(STREAM, ()), *[name for _, name, _ in gone]]
    return any(name >= FIRST_ID or name.startswith(GROUP) for name in names)
