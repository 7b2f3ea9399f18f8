"""Serve the commands that wait for keys which another region has written. Pure."""

from __future__ import annotations

import contextlib
from typing import Final

from respkv.errors import ClientError
from respkv.leader.executor import Executor
from respkv.leader.jobs import Job
from respkv.leader.keyspace import Keyspace
from respkv.resp.writer import OK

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


def wake(executor: Executor, keys: list[bytes]) -> None:
    waits = executor.waits
    if len(waits):
        for key in dict.fromkeys(keys):
            if waits.concern(key):
                # Without a quorum they could not be served anyway, and they look again by themselves.
                with contextlib.suppress(ClientError):
                    executor.submit(_Entered(key))
