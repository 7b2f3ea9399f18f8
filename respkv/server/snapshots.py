"""Runs the child process that writes the file of SAVE and BGSAVE (`cli.snapshot`).

The standard input of the child is a socket. For each connection that it needs, it makes a pair of sockets and sends one
of them there. No other process can get such a connection, so it needs no password and no TLS.
"""

from __future__ import annotations

import contextlib
import socket
import sys
from pathlib import Path
from typing import Final

import trio

import respkv
from respkv.engine.snapshots import BEGIN
from respkv.errors import StorageError
from respkv.node import turns
from respkv.server.clients import Clients
from respkv.storage.directory import state_path
from respkv.storage.files import temporary_path, write_atomic

SNAPSHOT_FILE: Final = "snapshot"
"""A small file with the fingerprint of the last snapshot."""
ERROR_CHARACTERS_MAX: Final = 2000
_PROGRAM: Final = """
import sys
if (home := sys.argv.pop(1)) not in sys.path:
    sys.path.insert(0, home)
from respkv.cli.snapshot import main
main()
"""
"""The first argument says where respkv is, in case this process has found it in its working directory."""


def fingerprint_of(path: Path) -> bytes:
    """Return what changes when a file is replaced, even by a copy of itself with the same times. Raises OSError."""
    status = path.stat()
    return b"%d %d %d" % (status.st_ino, status.st_size, status.st_ctime_ns)


class SnapshotProcess:
    """Carries out the orders of `engine.snapshots`."""

    def __init__(self, clients: Clients, path: Path) -> None:
        self._clients = clients
        self._path = path.absolute()
        self._wanted = trio.Event()
        self._scope = trio.CancelScope()

    def obey(self, order: str) -> None:
        if order == BEGIN:
            self._scope = trio.CancelScope()
            self._wanted.set()
        else:
            self._scope.cancel()

    async def run(self) -> None:
        """Run until the node stops, which kills the child."""
        # A node that was killed may have left one.
        await self._remove_unfinished()
        while True:
            await self._wanted.wait()
            self._wanted = trio.Event()
            is_saved, text = False, "its process was killed"
            try:
                with self._scope:
                    is_saved, text = await self._run_child()
            except* OSError as errors:
                text = f"cannot run its process: {errors.exceptions[0]}"
            finally:
                await self._remove_unfinished()
            if is_saved:
                await trio.to_thread.run_sync(self._remember)
            self._clients.sockets.post((turns.SNAPSHOT_ENDED, is_saved, text))

    def _remember(self) -> None:
        # Without it, the next start only mentions the file.
        with contextlib.suppress(OSError, StorageError):
            write_atomic(state_path(self._path.parent, SNAPSHOT_FILE), fingerprint_of(self._path))

    async def _run_child(self) -> tuple[bool, str]:
        """Return whether the file was replaced, and what the child has said."""
        home, node = str(Path(respkv.__file__).parents[1]), self._clients.sockets.node.me
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with ours, theirs:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._accept_connections, ours)
                ended = await trio.run_process(
                    [sys.executable, "-P", "-c", _PROGRAM, home, str(self._path), node],
                    stdin=theirs,
                    capture_stdout=True,
                    capture_stderr=True,
                    check=False,
                    deliver_cancel=_kill,
                    # Ctrl-C in a terminal is meant for the node.
                    process_group=0,
                )
                nursery.cancel_scope.cancel()
        if ended.returncode == 0:
            return True, ended.stdout.decode(errors="replace").strip()
        said = " ".join(ended.stderr.decode(errors="replace").split())[-ERROR_CHARACTERS_MAX:]
        return False, said or f"its process has ended with the status {ended.returncode}"

    async def _accept_connections(self, control: socket.socket) -> None:
        while True:
            await trio.lowlevel.wait_readable(control)
            for descriptor in socket.recv_fds(control, 1, 1)[1]:
                connection = socket.socket(fileno=descriptor)
                connection.setblocking(False)
                connection.set_inheritable(False)
                self._clients.accept_internal(connection)

    async def _remove_unfinished(self) -> None:
        with trio.CancelScope(shield=True), contextlib.suppress(OSError):
            await trio.Path(temporary_path(self._path)).unlink()


async def _kill(process: trio.Process) -> None:
    process.kill()
    await trio.lowlevel.checkpoint()
