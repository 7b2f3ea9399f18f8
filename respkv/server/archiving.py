"""Runs the child process that uploads the archive of a node (`children.shipper`), and limits what is kept for it.

The archive is the continuous backup for point-in-time restores. Uploading runs in its own process. Until a file is
uploaded, a hard link keeps it on disk, even if the node has deleted it.

Rule 1: Nothing that happens to the archive ends the node or holds up a client.
Rule 2: Links keep the segments and tables that are not uploaded yet. They are given up before the node would refuse
writes because of them. The archive then has a gap, and begins a new chain.
"""

from __future__ import annotations

import importlib.util
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO, Final

import msgspec
import trio

from respkv.config.archive_url import is_bucket
from respkv.config.settings import Settings
from respkv.engine.archiving import Report
from respkv.errors import ConfigurationError
from respkv.node.turns import ThreadEnded
from respkv.server.children.launch import command_of
from respkv.server.sockets import Sockets
from respkv.storage.disk.directory import state_path
from respkv.storage.disk.files import read_checked, write_atomic
from respkv.storage.disk.holds import (
    ARCHIVE_BASE_HOLD,
    ARCHIVE_CLAIMS,
    ARCHIVE_HOLD,
    ARCHIVE_MOUNT,
    held_bytes,
    hold_path,
)
from respkv.storage.small_files import COPIED_NAME

LOOK_S: Final = 0.5
PAUSE_S: Final = 1.0
PAUSE_MAX_S: Final = 30.0
"""Before a child that has ended is started again. The pause doubles while children end sooner than this."""
LAST_S: Final = 3.0
"""How long a stop of the node waits until the rest is uploaded."""
LINE_BYTES_MAX: Final = 4096
GIVEN_UP: Final = "what waited for it took half of the free disk space, and was given up"


def check_libraries(settings: Settings) -> None:
    if is_bucket(settings.archive_url) and importlib.util.find_spec("obstore") is None:
        raise ConfigurationError("an archive-url in S3 needs the library obstore, which the extra `s3` installs")


def _note_copy(directory: Path) -> None:
    """Let a copied directory forget its claims: the archive belongs to the original, which may still run.

    Call this before the node's first turn, in which the node may note that it trusts the copy.
    """
    if read_checked(state_path(directory, COPIED_NAME)):
        write_atomic(directory / ARCHIVE_CLAIMS, b"")


class ArchiveProcess:
    """Keeps one child running while the node belongs to a cluster."""

    def __init__(self, sockets: Sockets, *, room_bytes: Callable[[], int]) -> None:
        """`room_bytes` returns the free space that counts for `min-free-disk`."""
        self._sockets = sockets
        self._settings = sockets.settings
        self._directory = Path(sockets.settings.dir).absolute()
        self._holds = [hold_path(self._directory, name) for name in (ARCHIVE_HOLD, ARCHIVE_BASE_HOLD)]
        self._room_bytes = room_bytes
        self._child: subprocess.Popen[bytes] | None = None
        self._channel: socket.socket | None = None
        _note_copy(self._directory)

    async def run(self) -> None:
        """Run until the node stops. Call `close` afterwards."""
        if not self._settings.archive_url:
            # The node would go on adding segments to them.
            await trio.to_thread.run_sync(self._remove_holds)
            with suppress(OSError):
                await trio.Path(hold_path(self._directory, ARCHIVE_MOUNT)).unlink()
            return
        pause_s = PAUSE_S
        while True:
            if not (cluster := self._cluster()):
                await trio.sleep(LOOK_S / 5)
                continue
            began = trio.current_time()
            try:
                problem = await self._run_child(cluster)
            except* OSError as errors:
                problem = f"cannot run its process: {errors.exceptions[0]}"
            if problem:
                self._report(Report(problem=problem))
            pause_s = min(2 * pause_s, PAUSE_MAX_S) if trio.current_time() < began + PAUSE_MAX_S else PAUSE_S
            with trio.move_on_after(pause_s):
                await self._wait_for_reason(cluster)

    def close(self) -> None:
        """Let the child upload what is left, once the log is synced and the sockets are closed."""
        if self._child is not None and self._channel is not None:
            self._channel.close()
            with suppress(subprocess.TimeoutExpired):
                self._child.wait(LAST_S)
            self._child.kill()
            self._child.wait()

    def _cluster(self) -> str:
        ring = self._sockets.node.cluster.ring
        return ring.cluster.hex() if ring.epoch else ""

    def _report(self, report: Report) -> None:
        self._sockets.post(ThreadEnded(partial(self._sockets.node.context.archiving.on_report, report)))

    def _answer(self, report: Report, channel: socket.socket) -> None:
        archiving = self._sockets.node.context.archiving
        archiving.on_report(report)
        if report.asks:
            with suppress(OSError):
                channel.send(b"%d" % archiving.may_write(), socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)

    async def _run_child(self, cluster: str) -> str:
        """Return why it has ended, unless that is no problem."""
        with tempfile.TemporaryFile() as errors:
            child, channel = await trio.to_thread.run_sync(self._start_child, cluster, errors)
            has_ended, problem = True, ""
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._read_reports, channel, nursery.cancel_scope)
                    problem = await self._wait_for_reason(cluster)
                    has_ended = False
                    nursery.cancel_scope.cancel()
            except* OSError as failures:
                # The child must not live on, because the next one would wait for its lock for ever.
                has_ended, problem = False, f"cannot watch its process: {failures.exceptions[0]}"
            child.kill()
            await trio.to_thread.run_sync(child.wait)
            channel.close()
            if problem == GIVEN_UP:
                # The child may have made new ones before it was killed.
                await trio.to_thread.run_sync(self._remove_holds)
            errors.seek(max(errors.seek(0, 2) - LINE_BYTES_MAX, 0))
            said = errors.read().decode(errors="replace").strip().rpartition("\n")[2]
        return (said or f"its process has ended with the status {child.returncode}") if has_ended else problem

    def _start_child(self, cluster: str, errors: IO[bytes]) -> tuple[subprocess.Popen[bytes], socket.socket]:
        settings = self._settings
        place = settings.archive_url, cluster, self._sockets.node.me
        limits = str(settings.archive_retention), str(settings.min_free_disk)
        self._channel, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            command = command_of("shipper", str(self._directory), *place, *limits)
            self._child = subprocess.Popen(
                command, stdin=theirs.fileno(), stdout=errors, stderr=errors, process_group=0
            )
        return self._child, self._channel

    async def _read_reports(self, channel: socket.socket, scope: trio.CancelScope) -> None:
        """Cancel a scope when the child has ended."""
        with suppress(ConnectionError):
            while True:
                await trio.lowlevel.wait_readable(channel)
                if not (line := channel.recv(LINE_BYTES_MAX)):
                    break
                report = msgspec.json.decode(line, type=Report)
                self._sockets.post(ThreadEnded(partial(self._answer, report, channel)))
        scope.cancel()

    async def _wait_for_reason(self, cluster: str) -> str:
        """Return when the chain cannot go on: with the problem, or with none if the node is in another cluster."""
        while self._cluster() == cluster:
            await trio.sleep(LOOK_S)
            held = await trio.to_thread.run_sync(held_bytes, self._holds)
            if held and held > self._room_bytes() - self._settings.min_free_disk:
                await trio.to_thread.run_sync(self._remove_holds)
                return GIVEN_UP
        return ""

    def _remove_holds(self) -> None:
        # The node may link another segment meanwhile, so this tries twice.
        for hold in 2 * self._holds:
            shutil.rmtree(hold, ignore_errors=True)
