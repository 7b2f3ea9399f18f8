"""The child process of a node that ships its log and its tables to the archive.

`server.archiving` starts it. Standard input is a socket, on which it sends reports. When the node closes that, or is
killed, it ships what is synced, and ends. If its chain cannot go on, it ends with the reason, and is started again.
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
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import msgspec
from setproctitle import setproctitle

from respkv.archive.bases import add_base, is_base_due
from respkv.archive.layout import INDEX
from respkv.archive.retention import delete_old
from respkv.archive.shipping import Place, Shipper, StateNoted, give_up_chain, saved_progress
from respkv.archive.storage import StorageAwayError
from respkv.archive.urls import open_storage
from respkv.cli.child import NICENESS
from respkv.engine.archiving import Report
from respkv.errors import DamageError, StorageError
from respkv.storage.files import make_directory
from respkv.storage.holds import ARCHIVE_MOUNT, HOLDS_NAME, hold_path

INTERVAL_S: Final = 3.0
"""Between two pieces. With a second until the log is synced, the archive is about five seconds behind."""
HURRIED_S: Final = 0.25
LAST_S: Final = 3.0
"""How long it may live without its node."""
CHECK_S: Final = 60.0
"""How often it looks whether the index is still there."""
RETRY_MAX_S: Final = 30.0
"""Between two tries of a base. Each lists the whole chain."""
PROBLEM_LEN_MAX: Final = 400
DISK_MARGIN_BYTES: Final = 128 << 20
COMPACTION_BYTES_MAX: Final = 2 << 30


class _Process:
    """One thread ships the log, and another one bases, which can take hours."""

    def __init__(self, directory: Path, place: Place) -> None:
        self._directory = directory
        self._place = place
        self._node = socket.socket(fileno=sys.stdin.fileno())
        self._is_ending = threading.Event()
        self._is_hurried = False
        self._problems = {"log": "", "bases": ""}
        self._shipper: Shipper | None = None
        threading.Thread(target=self._watch_node, daemon=True).start()

    def _watch_node(self) -> None:
        with suppress(OSError):
            self._node.recv(1)
        self._is_ending.set()
        time.sleep(LAST_S)
        os._exit(1)

    def _report(self, *, wants_state: bool = False) -> None:
        shipper = self._shipper
        progress = shipper.progress if shipper else saved_progress(self._directory, self._place)
        has_base = progress is not None and (bool(shipper.index.bases) if shipper else progress.has_base)
        problem = (self._problems["log"] or self._problems["bases"])[:PROBLEM_LEN_MAX]
        report = Report(progress.clocks.wall_ms if progress and has_base else 0, problem, wants_state)
        with suppress(OSError):
            self._node.send(msgspec.json.encode(report))

    def _try(self, part: str, work: Callable[[], None]) -> None:
        """Report a storage that is away. Any other error ends the process."""
        try:
            work()
            self._problems[part] = ""
        except StorageAwayError as error:
            self._problems[part] = str(error)
        except DamageError as error:
            give_up_chain(self._directory)
            _end(f"{error}, so it begins a new chain with a new base")
        except (StorageError, OSError) as error:
            _end(str(error))
        self._report()

    def run(self, begin: Callable[[], Shipper]) -> NoReturn:
        def start() -> None:
            self._shipper = begin()

        self._report()
        self._try("log", start)
        while self._shipper is None:
            if self._is_ending.wait(INTERVAL_S):
                os._exit(1)
            self._try("log", start)
        threading.Thread(target=self._keep_bases, args=[self._shipper], daemon=True).start()
        while True:
            is_last, began = self._is_ending.is_set(), time.monotonic()
            self._try("log", partial(self._shipper.ship, self._report))
            if is_last:
                os._exit(0)
            while not self._is_ending.wait(HURRIED_S) and time.monotonic() < began + INTERVAL_S:
                if self._is_hurried and not self._problems["log"]:
                    break

    def _keep_bases(self, shipper: Shipper) -> None:
        checked_at, retry_s = time.monotonic(), 0.0
        while not self._is_ending.is_set():
            progress = shipper.progress
            is_due = is_base_due(shipper.index, position=progress.position, wall_ms=progress.clocks.wall_ms)
            if is_due or self._problems["bases"]:
                self._try("bases", partial(self._add_base, shipper, is_due=is_due))
            elif time.monotonic() > checked_at + CHECK_S:
                checked_at = time.monotonic()
                self._try("bases", partial(_check_index, shipper))
            retry_s = min(retry_s + INTERVAL_S, RETRY_MAX_S) if self._problems["bases"] else 0
            time.sleep(retry_s or HURRIED_S * 4)

    def _add_base(self, shipper: Shipper, *, is_due: bool) -> None:
        try:
            if is_due:
                add_base(shipper, wait_for_state=partial(self._wait_for_state, shipper))
        except DamageError:
            raise
        except (StorageAwayError, StorageError, OSError) as error:
            # This makes room in a storage that is full. The log is still shipped, so the process goes on.
            delete_old(shipper, is_base_begun=True)
            raise StorageAwayError(str(error)) from None
        delete_old(shipper, is_base_begun=False)

    def _wait_for_state(self, shipper: Shipper, position: int) -> StateNoted:
        self._is_hurried = True
        self._report(wants_state=True)
        while shipper.state_noted.start < position:
            time.sleep(HURRIED_S / 5)
        self._is_hurried = False
        return shipper.state_noted


def _check_index(shipper: Shipper) -> None:
    """Raise DamageError if somebody has emptied the storage."""
    shipper.storage.get(f"{shipper.chain}/{INDEX}")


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


def main() -> None:
    directory, place = Path(sys.argv[1]), Place(*sys.argv[2:5])
    retention_s, min_free_bytes = map(int, sys.argv[5:7])
    setproctitle(f"respkv archive {directory}")
    os.nice(NICENESS)
    # systemd sends it to all processes of a unit at once.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    threading.excepthook = lambda failure: _end(f"a bug: {failure.exc_value!r}")
    process = _Process(directory, place)
    make_directory(directory / HOLDS_NAME)
    # The child of a node that was killed may still be running.
    fcntl.flock(os.open(directory / HOLDS_NAME, os.O_RDONLY), fcntl.LOCK_EX)

    def begin() -> Shipper:
        space = partial(_space_for_node, directory, min_free_bytes)
        storage = open_storage(place.url, free_bytes_min=space, mount_file=hold_path(directory, ARCHIVE_MOUNT))
        return Shipper(storage, directory, place, retention_s=retention_s)

    process.run(begin)
