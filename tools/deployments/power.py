"""Cuts the power of real file systems under running nodes, and checks what they had promised to be durable.

Each node has a file system of its own on a loop device, mounted in a private namespace. A cut shuts the file systems
down without flushing their journals, so all that was not synced is gone, as after a power failure.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import random
import secrets
import signal
import struct
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tools.cluster.harness import Cluster, running_cluster
from tools.deployments.checks import SkippedError, Workspace, expect, need, probe, run, wait_for

CLONE_NEWNS = 0x20000
SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, 2
"""The ioctl that ext4 and XFS share, and its flag."""
DISK_BYTES = 4 << 30
FILE_SYSTEMS = {"ext4": ("e2fsprogs", "noauto_da_alloc,commit=600"), "xfs": ("xfsprogs", "defaults")}
"""The Debian package, and options with which nothing is written earlier than it must be."""
CUTS_COUNT = 5
COPIED_COUNT = 5000
LINEARIZABLE = 1
EVERY_SECOND_S = 1.5
"""With `appendfsync everysec`, a write is durable after this time."""
RESPKV = sys.executable, "-m", "respkv"


class Disk:
    """A file system in a file, mounted at a folder."""

    def __init__(self, folder: Path, kind: str) -> None:
        package, self._options = FILE_SYSTEMS[kind]
        self._folder, self._image = folder, folder.with_suffix(".img")
        folder.mkdir()
        with self._image.open("wb") as file:
            file.truncate(DISK_BYTES)
        run(need(f"mkfs.{kind}", debian=package), "-q", self._image)
        self.mount()

    def mount(self) -> None:
        """The kernel releases the loop device when the file system is unmounted, or its namespace ends."""
        probe("a loop device", "mount", "-o", f"loop,{self._options}", self._image, self._folder)

    def unmount(self) -> None:
        wait = "for _ in $(seq 100); do umount $0 && exit; sleep 0.1; done; exit 1"
        run("sh", "-c", wait, self._folder)

    def cut(self) -> None:
        descriptor = os.open(self._folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            device = os.fstat(descriptor).st_dev
            backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
            assert backing.read_text().strip() == str(self._image), "only our own file system may be shut down"
            fcntl.ioctl(descriptor, SHUTDOWN, struct.pack("I", WITHOUT_FLUSH))
        finally:
            os.close(descriptor)


def check_power(workspace: Workspace) -> None:
    """Synced writes, restores and imports survive a power failure of all nodes, on ext4 and XFS."""
    if os.geteuid() or ctypes.CDLL(None).unshare(CLONE_NEWNS):
        raise SkippedError("mounting file systems in a namespace needs root")
    run("mount", "--make-rprivate", "/")
    with running_cluster(workspace.subfolder("source"), count=1) as source:
        with source[0].connect() as wire:
            wire.ask_all([["SET", f"copied:{number}", number] for number in range(COPIED_COUNT)])
        run(*RESPKV, "backup", workspace.folder / "backup.rdb", "-p", str(source[0].port))
        copies = {"restore": f"{workspace.folder}/backup.rdb", "import": f"redis://127.0.0.1:{source[0].port}/0"}
        for kind in FILE_SYSTEMS:
            with _cluster_on_disks(workspace.subfolder(kind), kind) as (cluster, cut):
                for number in range(CUTS_COUNT):
                    _cut_under_load(cluster, cut, f"{kind}, cut {number + 1}")
                for node in cluster.nodes:
                    node.arguments += ["--appendfsync", "no"]
                cut()
                for database, (command, origin) in enumerate(copies.items(), start=2):
                    run(*RESPKV, command, origin, "--into", str(database), "-p", str(cluster[0].port))
                    cut()
                    with cluster[0].connect() as wire:
                        wire.ask("SELECT", database)
                        wait_for(
                            f"{kind}: a cut after `{command}` loses no key", lambda: wire.ask("DBSIZE"), COPIED_COUNT
                        )


@contextmanager
def _cluster_on_disks(folder: Path, kind: str) -> Iterator[tuple[Cluster, Callable[[], None]]]:
    """Also yields a function that cuts the power of all nodes, and starts them again."""
    directives = [f"--db{LINEARIZABLE}-consistency", "linearizable", "--maxmemory", "16mb", "--memtable-size", "1mb"]
    with ExitStack() as unmounting, running_cluster(folder, count=3, directives=directives, start=False) as cluster:
        disks = []
        for node in cluster.nodes:
            # Forks of an earlier process would be in another namespace.
            node.entry = [*RESPKV, "server"]
            disks.append(Disk(node.folder, kind))
            unmounting.callback(disks[-1].unmount)

        def cut() -> None:
            for node in cluster.nodes:
                node.signal(signal.SIGSTOP)
            for disk in disks:
                disk.cut()
            cluster.kill_all()
            for disk in disks:
                disk.unmount()
                disk.mount()
            cluster.start()

        cluster.start()
        yield cluster, cut


def _cut_under_load(cluster: Cluster, cut: Callable[[], None], what: str) -> None:
    written: dict[int, dict[str, float]] = {0: {}, LINEARIZABLE: {}}

    def write(database: int) -> None:
        with suppress(OSError), cluster[database].connect() as wire:
            wire.ask("SELECT", database)
            while True:
                if wire.ask("SET", key := secrets.token_hex(8), key * 100) == b"OK":
                    written[database][key] = time.monotonic()

    writers = [threading.Thread(target=write, args=[database]) for database in written]
    for writer in writers:
        writer.start()
    time.sleep(random.SystemRandom().uniform(3.0, 6.0))
    cut_at = time.monotonic()
    cut()
    for writer in writers:
        writer.join()
    for database, times in written.items():
        keys = [key for key, at in times.items() if database == LINEARIZABLE or at < cut_at - EVERY_SECOND_S]
        with cluster[0].connect() as wire:
            wire.ask("SELECT", database)
            expect(f"{what}: database {database} has taken writes", len(keys) > 0)
            wanted = [key.encode() * 100 for key in keys]
            wait_for(f"  all {len(keys)} that were due are there", lambda: wire.ask("MGET", *keys) == wanted)  # noqa: B023
    expect("  no node has found damage", not any("missing or damaged" in node.log() for node in cluster.nodes))
