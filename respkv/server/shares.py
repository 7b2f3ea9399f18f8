"""Carries out the orders of `moments.taking`: makes bases, has a child process build shares, and reads from them.

The files of a backup are in a hold of its own. No error here ends the node: it only leaves this node out of the backup.
"""

from __future__ import annotations

import shutil
import socket
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import trio

from respkv.errors import ClientError, StorageError
from respkv.moments.taking import Build, Drop, MakeBase, OnResult, Order, Range, Read
from respkv.node.turns import Arrival, ThreadEnded
from respkv.server.children.launch import run_child
from respkv.server.crashes import first_of
from respkv.storage.disk.holds import HOLDS_NAME, hold_path, link_log, make_base

_PREFIX: Final = "backup-"
_SHARE_NAME: Final = "share"


class ShareFiles:
    """The holds of the backups in which a node takes part."""

    def __init__(self, directory: Path, *, post: Callable[[Arrival], None]) -> None:
        self._directory = directory.absolute()
        self._post = post
        self._nursery: trio.Nursery | None = None
        self._files = trio.CapacityLimiter(1)
        """Files are linked and deleted by one thread at a time."""
        self._backups: set[int] = set()
        self._child = trio.Lock()
        """One child at a time bounds the memory and the processor time that backups take."""
        self._builds: dict[int, trio.CancelScope] = {}

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until the node stops, which kills the child."""
        try:
            async with trio.open_nursery() as self._nursery:
                # A node that was killed may have left some.
                await trio.to_thread.run_sync(self._remove_all)
                task_status.started()
                await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(self._remove_all)

    def obey(self, order: Order, on_result: OnResult) -> None:
        assert self._nursery is not None
        if isinstance(order, MakeBase):
            self._backups.add(order.backup)
        elif isinstance(order, Build):
            self._builds[order.backup] = trio.CancelScope()
        elif isinstance(order, Drop):
            self._backups.discard(order.backup)
            if order.backup in self._builds:
                self._builds[order.backup].cancel()
        self._nursery.start_soon(self._answer, order, on_result)

    async def _answer(self, order: Order, on_result: OnResult) -> None:
        result: object
        try:
            result = await self._carry_out(order, hold_path(self._directory, f"{_PREFIX}{order.backup}"))
        except* (OSError, StorageError) as errors:
            result = ClientError(str(first_of(errors)))
        self._post(ThreadEnded(partial(on_result, result)))

    async def _carry_out(self, order: Order, hold: Path) -> object:
        match order:
            case MakeBase():
                await trio.to_thread.run_sync(self._make_base, order.backup, hold, limiter=self._files)
            case Build(backup, moment):
                try:
                    with self._builds[backup]:
                        return await self._build(hold, moment)
                    return ClientError("the backup has ended")
                finally:
                    del self._builds[backup]
            case Read(_, ranges):
                return await trio.to_thread.run_sync(_read, hold / _SHARE_NAME, ranges)
            case Drop():
                await trio.to_thread.run_sync(_remove, hold, limiter=self._files)
        return None

    def _make_base(self, backup: int, hold: Path) -> None:
        # trio may have begun the task of a later Drop first.
        if backup in self._backups:
            make_base(self._directory, hold)

    async def _build(self, hold: Path, moment: int) -> int | ClientError:
        await trio.to_thread.run_sync(link_log, self._directory, hold, limiter=self._files)
        ours, theirs = socket.socketpair()
        with ours, theirs:
            async with self._child:
                is_built, text = await run_child("share", str(hold), str(hold / _SHARE_NAME), str(moment), stdin=theirs)
        if not is_built:
            return ClientError(text)
        for name in ("log", "tables"):
            await trio.to_thread.run_sync(_remove, hold / name, limiter=self._files)
        return (await trio.Path(hold / _SHARE_NAME).stat()).st_size

    def _remove_all(self) -> None:
        for hold in (self._directory / HOLDS_NAME).glob(f"{_PREFIX}*"):
            _remove(hold)


def _read(path: Path, ranges: list[Range]) -> list[bytes]:
    with path.open("rb") as file:
        return [file.read(size) for offset, size in ranges if file.seek(offset) == offset]


def _remove(path: Path) -> None:
    """The node may link another segment into it meanwhile, so this tries twice."""
    for _ in range(2):
        shutil.rmtree(path, ignore_errors=True)
