"""The child process of a node that uploads its log and its tables to the archive.

`server.archiving` starts it. Standard input is a socket, on which the child sends reports and asks whether it may
write. When the node closes the socket or is killed, the child uploads the log that is synced, and exits. If its *chain*
(the node's log in the archive, without a gap) cannot be continued, it exits with the reason, and the node restarts it.
"""

from __future__ import annotations

import fcntl
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Final, NoReturn

import msgspec
from setproctitle import setproctitle
from xxhash import xxh3_64_hexdigest

from respkv.backup.archive.bases import add_base, is_base_due
from respkv.backup.archive.ownership import Ownership
from respkv.backup.archive.retention import NodeClocks, Retention
from respkv.backup.archive.shipping import Place, SecondWriterError, StateNoted, Uploader, give_up_chain, saved_progress
from respkv.backup.archive.storage import Storage, StorageFullError, StorageUnreachableError
from respkv.backup.archive.urls import open_storage
from respkv.engine.archiving import Report, Role
from respkv.errors import DamageError, StorageError
from respkv.server.allocator import map_large_blocks
from respkv.server.children.child import NICENESS
from respkv.server.kernel import lower_priority
from respkv.storage.disk.files import make_directory
from respkv.storage.disk.holds import ARCHIVE_MOUNT, HOLDS_NAME, hold_path

INTERVAL_S: Final = 3.0
"""The time between two pieces of the log. Syncing takes another second, so the archive is about five seconds behind."""
HURRIED_S: Final = 0.25
LAST_S: Final = 3.0
"""How long the child may keep running after its node has gone."""
CHECK_S: Final = 60.0
"""How often the child checks its stored index, and looks for a second writer."""
RETRY_MAX_S: Final = 30.0
"""The longest pause between two attempts to upload a base. Each attempt lists the whole chain."""
PROBLEM_LEN_MAX: Final = 400
DISK_MARGIN_BYTES: Final = 128 << 20
COMPACTION_BYTES_MAX: Final = 2 << 30
_CHOICES: Final = (
    "For a test copy or a restored cluster, stop the nodes and run `respkv adopt`. "
    "If the directories were only moved, send RESPKV CLAIM-ARCHIVE to one node"
)
IS_COPY: Final = f"this directory is a copy, and the archive belongs to its original. {_CHOICES}"
AMONG_COPIES: Final = f"most members run on copied directories, and the archive belongs to their originals. {_CHOICES}"
HAS_RIVAL: Final = (
    "this directory is a copy, and its original still writes to the archive. "
    "For a trial, restart with another archive-url, or with none. Otherwise stop the original"
)
AWAITS_SILENCE: Final = "this directory is a copy. It goes on in a few seconds, unless its original still writes"


class _Process:
    """One thread uploads the log, and another uploads bases (copies of the tables), which can take hours."""

    def __init__(self, directory: Path, place: Place, *, retention_s: int, may_ask_node: bool) -> None:
        self._directory = directory
        self._place = place
        self._retention_s = retention_s
        self._may_ask_node = may_ask_node
        self._node = socket.socket(fileno=sys.stdin.fileno())
        self._is_ending, self._is_answered = threading.Event(), threading.Event()
        self._may_write = self._is_hurried = False
        self._role = Role.UNKNOWN
        self._problems: dict[str, StorageUnreachableError | None] = {"log": None, "bases": None}
        self._uploader: Uploader | None = None
        threading.Thread(target=self._watch_node, daemon=True).start()

    def _watch_node(self) -> None:
        with suppress(OSError):
            while answer := self._node.recv(1):
                self._may_write = answer == b"1"
                self._is_answered.set()
        self._is_ending.set()
        self._is_answered.set()
        time.sleep(LAST_S)
        os._exit(1)

    def _report(self, *, wants_state: bool = False, asks: bool = False) -> None:
        uploader = self._uploader
        problem = str(self._problems["log"] or self._problems["bases"] or "")[:PROBLEM_LEN_MAX]
        progress = uploader.progress if uploader else saved_progress(self._directory, self._place)
        is_own = uploader is not None or (bool(problem) and self._role in {Role.UNKNOWN, Role.ORIGINAL})
        reaches_ms = progress.clocks.wall_ms if progress and progress.has_base and is_own else 0
        url_digest = xxh3_64_hexdigest(os.fsencode(self._place.url.rstrip("/")))
        bases = uploader.index.bases if uploader and reaches_ms and not uploader.was_index_missing else []
        starts_ms = bases[0].clocks.wall_ms if bases else 0
        report = Report(reaches_ms, problem, wants_state, self._role, url_digest, asks, starts_ms)
        with suppress(OSError):
            self._node.send(msgspec.json.encode(report))

    def _ask_node(self) -> bool:
        """Return whether the cluster may write to the archive. After the node has ended, its last answer counts."""
        self._is_answered.clear()
        if not self._may_ask_node:
            self._may_write = self._role is not Role.COPY
        elif not self._is_ending.is_set():
            self._report(asks=True)
            self._is_answered.wait()
        return self._may_write

    def _try(self, part: str, work: Callable[[], None]) -> None:
        """Run `work`, and report if the storage is unreachable. Any other error ends the process."""
        try:
            work()
            self._problems[part] = None
        except StorageUnreachableError as error:
            self._problems[part] = error.with_traceback(None)
        except SecondWriterError as error:
            _end(str(error))
        except DamageError as error:
            give_up_chain(self._directory)
            _end(f"{error}, so it begins a new chain with a new base")
        except (StorageError, OSError) as error:
            _end(str(error))
        self._report()

    def _retry(self, work: Callable[[], None]) -> None:
        self._try("log", work)
        while self._problems["log"]:
            if self._is_ending.wait(INTERVAL_S):
                os._exit(1)
            self._try("log", work)

    def run(self, connect: Callable[[], Storage]) -> NoReturn:
        @cache
        def parts() -> tuple[Ownership, Retention]:
            storage = connect()
            ownership = Ownership(storage, self._directory, self._place)
            return ownership, Retention(storage, self._place, retention_s=self._retention_s, clocks=_clocks)

        self._retry(lambda: self._start(*parts()))
        assert self._uploader is not None
        threading.Thread(target=self._keep_bases, args=[self._uploader, parts()[1]], daemon=True).start()
        while True:
            is_last, began = self._is_ending.is_set(), time.monotonic()
            self._try("log", partial(self._upload, self._uploader))
            if is_last:
                os._exit(0)
            while not self._is_ending.wait(HURRIED_S) and time.monotonic() < began + INTERVAL_S:
                if self._is_hurried and not self._problems["log"]:
                    break

    def _start(self, ownership: Ownership, retention: Retention) -> None:
        """Continue or begin a chain, if this directory may write to the archive."""
        self._role = ownership.look(time.monotonic())
        if self._role is Role.RIVAL:
            raise StorageUnreachableError(HAS_RIVAL)
        if not self._ask_node():
            raise StorageUnreachableError(IS_COPY if self._role is Role.COPY else AMONG_COPIES)
        if self._role is Role.COPY and not ownership.take_over():
            raise StorageUnreachableError(AWAITS_SILENCE)
        try:
            uploader = Uploader(ownership.storage, self._directory, self._place, retention_s=self._retention_s)
        except StorageFullError:
            retention.make_room(None)
            raise
        # An empty listing may have come from a proxy. The next one has to show the chain that was just begun.
        if self._role is Role.NEW and ownership.look(time.monotonic()) in {Role.COPY, Role.RIVAL}:
            raise StorageUnreachableError(IS_COPY)
        self._role, self._uploader = Role.ORIGINAL, uploader

    def _upload(self, uploader: Uploader) -> None:
        if not self._ask_node():
            raise StorageUnreachableError(AMONG_COPIES)
        uploader.upload(self._report)

    def _keep_bases(self, uploader: Uploader, retention: Retention) -> None:
        check_at, retry_s = 0.0, 0.0
        while not self._is_ending.is_set():
            progress = uploader.progress
            is_due = is_base_due(uploader.index, position=progress.position, wall_ms=progress.clocks.wall_ms)
            if self._may_write and (is_due or any(self._problems.values()) or time.monotonic() > check_at):
                check_at = time.monotonic() + CHECK_S
                self._try("bases", partial(self._look_after, uploader, retention, is_due=is_due))
            retry_s = min(retry_s + INTERVAL_S, RETRY_MAX_S) if any(self._problems.values()) else 0
            retry_at, is_uploaded = time.monotonic() + retry_s, not self._problems["log"]
            time.sleep(HURRIED_S * 4)
            while time.monotonic() < retry_at and (is_uploaded or self._problems["log"]):
                time.sleep(HURRIED_S * 4)

    def _look_after(self, uploader: Uploader, retention: Retention, *, is_due: bool) -> None:
        """Check the chain, add a base if one is due, and delete what is too old."""
        try:
            uploader.check()
            self._check_log()
            if is_due or uploader.was_index_missing:
                add_base(uploader, wait_for_state=partial(self._wait_for_state, uploader))
            elif not self._problems["bases"]:
                return
        except DamageError:
            raise
        except (StorageUnreachableError, StorageError, OSError) as error:
            # Not every storage says that it is full when it is.
            if self._may_write and isinstance(error, StorageFullError):
                retention.make_room(uploader)
            elif self._may_write:
                retention.delete_old(uploader)
            raise StorageUnreachableError(str(error)) from None
        retention.delete_old(uploader)

    def _check_log(self) -> None:
        """A base cannot be completed while the log is not uploaded."""
        if problem := self._problems["log"]:
            raise type(problem)(str(problem))

    def _wait_for_state(self, uploader: Uploader, position: int) -> StateNoted:
        self._is_hurried = True
        try:
            self._report(wants_state=True)
            while uploader.state_noted.start < position:
                self._check_log()
                time.sleep(HURRIED_S / 5)
        finally:
            self._is_hurried = False
        return uploader.state_noted


def _clocks() -> NodeClocks:
    return NodeClocks(time.monotonic(), time.time_ns() / 1e9)


def _end(reason: str) -> NoReturn:
    """Any thread may end the process."""
    print(reason, file=sys.stderr, flush=True)
    os._exit(1)


def _space_for_node(directory: Path, min_free_bytes: int, folder: Path) -> int:
    """Return how much of a folder's disk has to stay free, so that a node on the same disk takes writes."""
    if folder.stat().st_dev != directory.stat().st_dev:
        return 0
    used_bytes = 0
    for path in (*directory.glob("log/*"), *directory.glob("tables/*")):
        with suppress(FileNotFoundError):
            used_bytes += path.stat().st_size
    return min_free_bytes + DISK_MARGIN_BYTES + min(2 * used_bytes, COMPACTION_BYTES_MAX)


def main(*, may_ask_node: bool = True) -> None:
    """A node of 0.6.0 answers no questions. Without `may_ask_node`, the child writes unless the directory is a copy."""
    directory, place = Path(sys.argv[1]), Place(*sys.argv[2:5])
    retention_s, min_free_bytes = map(int, sys.argv[5:7])
    setproctitle(f"respkv archive {directory}")
    lower_priority(NICENESS)
    map_large_blocks()
    # systemd sends SIGTERM to all processes of a unit at once. The child has to upload the node's last writes.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    threading.excepthook = lambda failure: _end(f"a bug: {failure.exc_value!r}")
    process = _Process(directory, place, retention_s=retention_s, may_ask_node=may_ask_node)
    make_directory(directory / HOLDS_NAME)
    # The child of a node that was killed may still be running.
    fcntl.flock(os.open(directory / HOLDS_NAME, os.O_RDONLY), fcntl.LOCK_EX)
    space, mount_file = partial(_space_for_node, directory, min_free_bytes), hold_path(directory, ARCHIVE_MOUNT)
    process.run(partial(open_storage, place.url, free_bytes_min=space, mount_file=mount_file))
