"""The servers that tools/benchmark.py compares with: Valkey and redis-server. Also the time of a server."""

from __future__ import annotations

import contextlib
import ctypes
import os
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from tools import programs
from tools.cluster.harness import HOST, NodeProcess, wait_until
from tools.faults import systems

VALKEY = "valkey-9"
LIBC = ctypes.CDLL(None)


def processor_s(pid: int) -> float:
    """Return how long all threads of a process have run, and its children that have ended, such as Valkey's forks."""
    clock = ctypes.c_int()
    if error := LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, f"process {pid} has no clock")
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()
    return time.clock_gettime(clock.value) + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


@contextlib.contextmanager
def redis_server(directory: Path, *options: str) -> Iterator[int]:
    """Run redis-server with the same durability as respkv, and return its port."""
    node = systems.redis_server(directory.parent, directory.name, HOST, *options)
    node.start()
    try:
        wait_until("redis-server answers", lambda: node.ask("PING") == b"PONG")
        yield node.port
    finally:
        node.kill()


def find_valkey() -> str:
    program = programs.find(VALKEY)
    if program is None:
        raise SystemExit(programs.advice([VALKEY]))
    return program


@contextlib.contextmanager
def valkey_servers(directory: Path, *, count: int) -> Iterator[list[NodeProcess]]:
    """Run a primary of Valkey, which is the first of the list, and its replicas. All have respkv's `appendfsync`."""
    nodes: list[NodeProcess] = []
    with contextlib.ExitStack() as stack:
        for number in range(count):
            options = ["--replicaof", f"{HOST} {nodes[0].port}"] if nodes else ["--repl-diskless-sync-delay", "0"]
            node = systems.redis_server(directory, f"valkey{number}", HOST, *options)
            node.entry = [find_valkey()]
            node.start()
            stack.callback(node.kill)
            wait_until(f"{node.name} serves", partial(_is_in_sync, node))
            nodes.append(node)
        yield nodes


def _is_in_sync(node: NodeProcess) -> bool:
    return node.info("replication").get("master_link_status", "up") == "up"


@contextlib.contextmanager
def valkey_sentinel(primary: NodeProcess, *, name: str) -> Iterator[NodeProcess]:
    """Run a Sentinel that knows a primary of Valkey under a name."""
    node = systems.redis_server(primary.folder.parent, "sentinel", HOST)
    configuration = node.folder / "sentinel.conf"
    lines = [
        f"port {node.port}",
        f"bind {HOST}",
        f"dir {node.folder}",
        f"sentinel monitor {name} {HOST} {primary.port} 1",
    ]
    configuration.write_text("\n".join(lines) + "\n")
    node.entry, node.arguments = [find_valkey()], [str(configuration), "--sentinel"]
    node.start()
    try:
        wait_until("the Sentinel reaches the primary", lambda: b"master" in node.ask("SENTINEL", "MASTER", name))
        yield node
    finally:
        node.kill()
