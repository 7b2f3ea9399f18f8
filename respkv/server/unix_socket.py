"""The Unix socket for clients, and its file."""

from __future__ import annotations

import contextlib
import errno
import grp
import os
import socket
import stat
from collections.abc import Iterator
from pathlib import Path

from respkv.config.settings import Settings
from respkv.errors import ConfigurationError


@contextlib.contextmanager
def unix_listeners(settings: Settings) -> Iterator[list[socket.socket]]:
    """Listen on `unixsocket` if it is set, and remove its file at the end. Raises ConfigurationError."""
    if not settings.unixsocket:
        yield []
        return
    path = Path(settings.dir, settings.unixsocket)
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.socket(socket.AF_UNIX))
        try:
            _remove_if_stale(path)
            listener.bind(str(path))
            stack.callback(_remove_if_same, path, path.lstat())
            # Nobody can connect before `listen`, so no client gets in under the permissions of the umask.
            if settings.unixsocketgroup:
                os.chown(path, -1, _group_id(settings.unixsocketgroup))
            if settings.unixsocketperm:
                path.chmod(settings.unixsocketperm)
            listener.listen(settings.tcp_backlog)
        except OSError as error:
            raise ConfigurationError(f"cannot listen on unixsocket {path}: {error.strerror or error}") from None
        yield [listener]


def _group_id(name: str) -> int:
    try:
        return grp.getgrnam(name).gr_gid
    except KeyError:
        raise ConfigurationError(f"unixsocketgroup: this machine has no group {name}") from None


def _remove_if_stale(path: Path) -> None:
    """Remove the socket of a process that was killed. Raises OSError if anything else has this path."""
    try:
        if not stat.S_ISSOCK(path.lstat().st_mode):
            raise OSError(errno.EEXIST, "the file exists and is not a socket")
    except FileNotFoundError:
        return
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            path.unlink()
            return
        except BlockingIOError:
            pass  # The server's backlog is full.
    raise OSError(errno.EADDRINUSE, "another server is listening on it")


def _remove_if_same(path: Path, bound: os.stat_result) -> None:
    """Leave the file alone if another server has replaced it, as redis-server does at its start."""
    with contextlib.suppress(OSError):
        if os.path.samestat(path.lstat(), bound):
            path.unlink()
