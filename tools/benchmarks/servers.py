"""The servers that tools/benchmark.py compares with: Valkey, redis-server and etcd. Also the time of a server."""

from __future__ import annotations

import contextlib
import ctypes
import http.client
import json
import os
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

from tools import programs
from tools.cluster.harness import HOST, NodeProcess, free_ports, wait_until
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


class Etcd:
    """Three nodes of etcd with default settings. Its methods use the JSON gateway, which is too slow for loads."""

    def __init__(self, program: str, folder: Path) -> None:
        ports = free_ports(6)
        self.nodes = [NodeProcess(f"e{at}", folder=folder / f"e{at}", ports=ports[at::3]) for at in range(3)]
        members = ",".join(f"{node.name}=http://{HOST}:{node.cluster_port}" for node in self.nodes)
        for node in self.nodes:
            clients, peers = f"http://{HOST}:{node.port}", f"http://{HOST}:{node.cluster_port}"
            node.entry = [program]
            node.arguments = ["--name", node.name, "--data-dir", str(node.folder), "--initial-cluster", members]
            node.arguments += ["--listen-client-urls", clients, "--advertise-client-urls", clients]
            node.arguments += ["--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers]

    @staticmethod
    def _post(node: NodeProcess, path: str, body: dict[str, str], timeout_s: float) -> Any:
        """Return the reply, or None after an error."""
        with contextlib.closing(http.client.HTTPConnection(HOST, node.port, timeout=timeout_s)) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(body))
            response = connection.getresponse()
            return json.load(response) if response.status == http.client.OK else None

    def _leads(self, node: NodeProcess) -> bool:
        status = self._post(node, "maintenance/status", {}, 5.0)
        return bool(status) and status.get("leader") == status["header"]["member_id"]

    def leader(self) -> NodeProcess:
        """Wait until there is a leader, and return it."""
        leader: NodeProcess = wait_until("etcd has a leader", lambda: next(filter(self._leads, self.nodes), None))
        return leader

    def write(self, node: NodeProcess, timeout_s: float) -> bool:
        """Write a key through a node, and return whether that succeeded."""
        return self._post(node, "kv/put", {"key": "cHJvYmU=", "value": "MQ=="}, timeout_s) is not None


@contextlib.contextmanager
def etcd_cluster(program: str, folder: Path) -> Iterator[Etcd]:
    """Run three nodes of etcd."""
    folder.mkdir()
    etcd = Etcd(program, folder)
    with contextlib.ExitStack() as stack:
        for node in etcd.nodes:
            node.start()
            stack.callback(node.kill)
        for node in etcd.nodes:
            wait_until(f"{node.name} of etcd serves", partial(etcd.write, node, 5.0))
        yield etcd
