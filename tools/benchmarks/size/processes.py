"""Starts the servers of `--size`, and measures processes from outside: memory, processor time and readiness."""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from respkv.client.replies import why_not_ready
from respkv.config.memory import resident_bytes_max
from respkv.server.compactions import DELAY_S
from respkv.storage.dead_space import WAIT_BYTES_PER_S, WAIT_S_MIN
from tools.benchmarks.servers import processor_s
from tools.benchmarks.size.keys import SHORT_BYTES, Keys
from tools.cluster.harness import HOST, Cluster, NodeProcess, running_cluster, wait_until

MB = 1 << 20
STEP_S_MAX = 2400.0
"""Twice the time that a move may take."""
IDLE_SHARE = 0.05
IDLE_S = 1.0
REST_S_MAX = 600.0


class Setup(NamedTuple):
    """What the command line has chosen."""

    keys: int
    maxmemory_mb: int
    directives: Sequence[str] = ()
    kvrocks: str | None = None
    """The path of the program."""
    baseline: Path | None = None
    elements: int = 0
    """The size of a large collection."""

    def all_directives(self) -> list[str]:
        return ["--maxmemory", f"{self.maxmemory_mb}mb", *self.directives]

    def baseline_entry(self) -> list[str]:
        """Return what starts a node of the baseline. Compiled code belongs to an environment, so it runs in its own."""
        return ["env", "-C", str(self.baseline), ".venv/bin/python", "-m", "respkv", "server"]


def allowed_mb(node: NodeProcess, *, keys: int) -> float:
    """Return the resident memory that the formula of the manual allows a node with its settings and this many keys."""
    maxmemory, cache = (int(node.ask("CONFIG", "GET", name)[1]) for name in ("maxmemory", "table-cache-size"))
    return resident_bytes_max(maxmemory=maxmemory, table_cache_size=cache, rows_count=keys) / MB


def rows_count(node: NodeProcess) -> int:
    """Return about how many rows the tables of a node have. A large collection has one for each section."""
    return int(node.info()["respkv_disk_tables_rows_estimate"])


def peak_mb(node: NodeProcess) -> float:
    """Return the highest resident memory since the start of the process, or since `forget_peak`."""
    lines = Path(f"/proc/{node.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) * 1024 / MB


def written_bytes(node: NodeProcess) -> int:
    """Return how much a process has written to files, including its log and its compactions."""
    lines = Path(f"/proc/{node.pid}/io").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("write_bytes:"))


def forget_peak(node: NodeProcess) -> None:
    Path(f"/proc/{node.pid}/clear_refs").write_text("5")


def wait_idle(*nodes: NodeProcess) -> None:
    """Wait until the work that follows a load has ended, such as compactions."""

    def is_idle() -> bool:
        before = [processor_s(node.pid) for node in nodes]
        time.sleep(IDLE_S)
        return all(processor_s(node.pid) - old < IDLE_SHARE * IDLE_S for node, old in zip(nodes, before, strict=True))

    wait_until("the servers are idle", is_idle, within_s=REST_S_MAX)


def tables_bytes(node: NodeProcess) -> int:
    return int(node.info()["respkv_disk_tables_bytes_on_disk"])


def wait_freed(node: NodeProcess, *, bytes_before: int) -> None:
    """Wait until the tables have shrunk to a tenth, or to a megabyte."""
    bytes_max = max(bytes_before // 10, MB)
    wait_until("the disk space returns", lambda: tables_bytes(node) <= bytes_max, within_s=REST_S_MAX, every_s=0.5)


def wait_compacted(*nodes: NodeProcess) -> None:
    """Wait for the compaction that follows the last deletions after a while, so that its cost is counted too."""
    time.sleep(max(map(tables_bytes, nodes)) / WAIT_BYTES_PER_S + WAIT_S_MIN + DELAY_S)
    wait_idle(*nodes)


def is_ready(node: NodeProcess) -> bool:
    """Return what `respkv ready` would say, without the cost of starting it."""
    service = node.ask("CLUSTER", "INFO")
    if not isinstance(service, bytes):
        return False
    return not why_not_ready(node.info() | dict(line.split(":", 1) for line in service.decode().split()))


def held_keys(info: dict[str, str]) -> int:
    """Return of how many keys a node has a copy, according to its INFO."""
    return int(info.get("db0", "keys=0").partition(",")[0].removeprefix("keys="))


class Server:
    """A single respkv or Kvrocks, with its keys."""

    def __init__(self, node: NodeProcess, *, value_bytes: int = SHORT_BYTES) -> None:
        self.node = node
        self.keys = Keys(node, value_bytes=value_bytes)
        self._ended_peak_mb = 0.0
        self._writing_s, self._written = 0.0, 0

    def processor_s(self) -> float:
        return processor_s(self.node.pid)

    def peak_mb(self) -> float:
        """Return the highest resident memory of all its processes so far."""
        return max(self._ended_peak_mb, peak_mb(self.node))

    def grow(self, count: int) -> float:
        """Write keys until there are `count`. Return the mean processor time in μs for a key, over all calls."""
        before_s = self.processor_s()
        self._written += self.keys.grow(count)
        wait_idle(self.node)
        self._writing_s += self.processor_s() - before_s
        return self._writing_s / self._written * 1e6

    def stop(self, number: signal.Signals) -> None:
        self._ended_peak_mb = self.peak_mb()
        self.node.signal(number)
        code = self.node.wait_ended()
        if number != signal.SIGKILL and code:
            raise RuntimeError(f"{self.node.name} has stopped with exit code {code}")


@contextlib.contextmanager
def respkv_cluster(folder: Path, setup: Setup, *, count: int = 1, entry: Sequence[str] = ()) -> Iterator[Cluster]:
    """Run nodes of this checkout, or those that `entry` starts."""
    with running_cluster(folder, count=count, directives=setup.all_directives(), start=False) as cluster:
        for node in cluster.nodes:
            node.entry = entry or node.entry
        cluster.start()
        yield cluster


@contextlib.contextmanager
def single_servers(folder: Path, setup: Setup, *, value_bytes: int = SHORT_BYTES) -> Iterator[list[Server]]:
    """Run one node of respkv, which is the first of the list, and Kvrocks if it is installed."""
    with respkv_cluster(folder, setup) as cluster, contextlib.ExitStack() as stack:
        nodes = [cluster[0]]
        if setup.kvrocks:
            peer = NodeProcess("kvrocks", folder=folder / "kvrocks")
            peer.entry = [setup.kvrocks]
            peer.arguments = ["--bind", HOST, "--port", str(peer.port), "--dir", str(peer.folder)]
            # Its default is 4 GB.
            peer.arguments += ["--rocksdb.block_cache_size", str(setup.maxmemory_mb)]
            peer.start()
            stack.callback(peer.kill)
            wait_until("Kvrocks answers", lambda: peer.ask("PING") == b"PONG")
            nodes.append(peer)
        yield [Server(node, value_bytes=value_bytes) for node in nodes]
