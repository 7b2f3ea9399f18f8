"""Serves the snapshots that `engine.syncs` orders: a child process writes an RDB file, which is then sent to a client.

The file is complete before its first byte is sent. So a failure reaches the client as an error, and a slow client ties
up neither the child process nor the nodes' shares of the snapshot. The file is unlinked when the child has ended, and
stays open until it is sent.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

import trio

from respkv.engine.syncs import Abort, Send, head_of
from respkv.node.turns import ThreadEnded
from respkv.server.clients import ClientChannel, Clients
from respkv.server.crashes import first_of
from respkv.server.snapshots import write_snapshot
from respkv.storage.disk.holds import HOLDS_NAME, hold_path

KEEP_ALIVE_S: Final = 1.0
"""As in Redis, the client gets newlines until the file is complete. They also show whether it is still there."""
STALL_S: Final = 60
READ_BYTES: Final = 1 << 20
SEND_BYTES: Final = 64 << 10
"""At most this much of the file counts towards the limits on unread replies."""
_PREFIX: Final = "sync-"


class SyncSender:
    """Sends snapshots to clients."""

    def __init__(self, clients: Clients, directory: Path) -> None:
        self._clients = clients
        self._directory = directory.absolute()
        self._nursery: trio.Nursery | None = None
        self._scopes: dict[int, trio.CancelScope] = {}

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until the node stops, which kills the children."""
        async with trio.open_nursery() as self._nursery:
            # A node that was killed may have left folders of unsent snapshots.
            for folder in await trio.Path(self._directory / HOLDS_NAME).glob(f"{_PREFIX}*"):
                await _remove(Path(folder))
            task_status.started()
            await trio.sleep_forever()

    def obey(self, order: Send | Abort) -> None:
        assert self._nursery is not None
        if isinstance(order, Send):
            self._scopes[order.client_id] = trio.CancelScope()
            self._nursery.start_soon(self._answer, order)
        elif order.client_id in self._scopes:
            self._scopes[order.client_id].cancel()

    async def _answer(self, order: Send) -> None:
        ended = False, "the client has closed the connection"
        channel = self._clients.by_id.get(order.client_id)
        with self._scopes[order.client_id] as scope:
            if channel is not None:
                try:
                    async with trio.open_nursery() as nursery:
                        is_written = trio.Event()
                        nursery.start_soon(self._watch, channel, is_written, scope)
                        ended = await self._write_and_send(channel, order.mark, is_written)
                        nursery.cancel_scope.cancel()
                except* OSError as errors:
                    ended = False, str(first_of(errors))
        del self._scopes[order.client_id]
        self._clients.sockets.post(ThreadEnded(partial(order.on_ended, ended)))

    async def _watch(self, channel: ClientChannel, is_written: trio.Event, scope: trio.CancelScope) -> None:
        """Send newlines until the file is written, and cancel the scope when the connection is closed."""
        await trio.sleep(KEEP_ALIVE_S)
        while not channel.is_broken:
            if not is_written.is_set():
                channel.send([b"\n"])
            await trio.sleep(KEEP_ALIVE_S)
        scope.cancel()

    async def _write_and_send(self, channel: ClientChannel, mark: bytes, is_written: trio.Event) -> tuple[bool, str]:
        folder = hold_path(self._directory, f"{_PREFIX}{channel.client_id}")
        try:
            for each in (folder.parent, folder):
                await trio.Path(each).mkdir(mode=0o700, exist_ok=True)
            is_saved, text = await write_snapshot(self._clients, folder / "dump.rdb")
            if not is_saved:
                return False, text
            file = await trio.Path(folder / "dump.rdb").open("rb")
        finally:
            await _remove(folder)
        is_written.set()
        # `async with` closes the file in a thread. That frees its blocks, which takes long for a large file.
        async with file:
            try:
                await self._send_file(channel, file.wrapped, mark)
            except BaseException:
                # Send no error reply, because the client would read it as a part of the file.
                self._clients.close(channel)
                raise
        return True, text

    async def _send_file(self, channel: ClientChannel, file: BinaryIO, mark: bytes) -> None:
        await self._send(channel, head_of(os.fstat(file.fileno()).st_size, mark))
        while data := await trio.to_thread.run_sync(file.read, READ_BYTES):
            for start in range(0, len(data), SEND_BYTES):
                await self._send(channel, data[start : start + SEND_BYTES])
        await self._send(channel, mark)

    async def _send(self, channel: ClientChannel, data: bytes) -> None:
        """Return when the socket has taken the data. Raises OSError."""
        if not channel.is_broken:
            is_sent = trio.Event()
            channel.send_and_tell(data, is_sent.set)
            if not is_sent.is_set():
                with trio.move_on_after(STALL_S):
                    await is_sent.wait()
            if not is_sent.is_set():
                raise TimeoutError(f"the client has stopped reading for {STALL_S} s")
        if channel.is_broken:
            raise ConnectionResetError("the client has closed the connection")


async def _remove(folder: Path) -> None:
    with trio.CancelScope(shield=True), suppress(OSError):
        await trio.to_thread.run_sync(shutil.rmtree, folder)
