"""The servers on both sides of an import or an export, and their fixtures."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.sample_data import contents
from tests.support.stock import stock_server
from tools.cluster.harness import HOST, Cluster, free_ports, wait_until


class Server:
    """A Redis or a node. `server[3]` is a client of a database."""

    def __init__(self, port: int) -> None:
        self.port, self.url = port, f"redis://{HOST}:{port}"

    def __getitem__(self, database: int) -> Any:
        return redis.Redis(HOST, self.port, db=database, protocol=2, retry=Retry(NoBackoff(), 0))

    def run(self, *lines: str) -> Any:
        with self[0] as client:
            client.response_callbacks.clear()
            return [client.execute_command(*line.split()) for line in lines][-1]

    def data(self, *databases: int) -> list[dict[bytes, Any]]:
        """Return the values, and whether each key expires."""
        return [
            {key: (expiry > 0, value) for key, (expiry, value) in contents(self[number]).items()}
            for number in databases or [0]
        ]


@pytest.fixture
def ours(cluster: Cluster) -> Iterator[Server]:
    """Yield a node of a cluster without keys and functions, which is patient with large keys."""
    server = Server(cluster[0].port)

    def prepare(timeout_ms: int) -> None:
        for line in ("FLUSHALL", "FUNCTION FLUSH", f"CONFIG SET request-timeout {timeout_ms}"):
            wait_until(f"all nodes have run {line}", lambda line=line: cluster[0].ask(*line.split()) == b"OK")

    prepare(10_000)
    yield server
    prepare(1000)


@pytest.fixture
def program() -> str:
    """The server of `theirs` and `shards`, unless a test has this parameter."""
    return "redis-server"


@pytest.fixture
def theirs(program: str, tmp_path: Path) -> Iterator[Server]:
    (port,) = free_ports(1)
    with stock_server(tmp_path, "--port", str(port), "--enable-debug-command", "yes", program=program):
        yield Server(port)


@pytest.fixture
def shards(program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Server]]:
    """Yield two masters, and a replica of the first."""
    ports = free_ports(6)
    with ExitStack() as stack:
        for port, bus in zip(ports[:3], ports[3:], strict=True):
            options = ["--port", str(port), "--cluster-enabled", "yes", "--cluster-port", str(bus)]
            options += ["--repl-diskless-sync-delay", "0", "--cluster-node-timeout", "3000"]
            stack.enter_context(stock_server(tmp_path_factory.mktemp("redis"), *options, program=program))
        first, second, replica = servers = [Server(port) for port in ports[:3]]
        first.run("CLUSTER SET-CONFIG-EPOCH 1", "CLUSTER ADDSLOTSRANGE 0 8191")
        second.run("CLUSTER SET-CONFIG-EPOCH 2", "CLUSTER ADDSLOTSRANGE 8192 16383")
        for port, bus in zip(ports[1:3], ports[4:], strict=True):
            first.run(f"CLUSTER MEET {HOST} {port} {bus}")
        wait_until("all know all slots", lambda: all(b"state:ok" in each.run("CLUSTER INFO") for each in servers))
        replica.run(f"CLUSTER REPLICATE {id_of(first)}")
        wait_until("the replica has synced", lambda: b"master_link_status:up" in replica.run("INFO replication"))
        wait_until("all know the replica", lambda: all(b"slave" in each.run("CLUSTER NODES") for each in servers))
        yield servers


def id_of(server: Server) -> str:
    return str(server.run("CLUSTER MYID").decode())


@contextmanager
def repeated(write: Callable[[int], object]) -> Iterator[None]:
    """Write in a thread, again and again."""
    is_over = threading.Event()

    def repeat() -> None:
        for number in count():
            write(number)
            if is_over.wait(0.02):
                return

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


def groups_of(client: Any, key: str) -> list[Any]:
    return [
        (
            group["name"],
            group["last-delivered-id"],
            [(each["message_id"], each["consumer"]) for each in client.xpending_range(key, group["name"], "-", "+", 9)],
        )
        for group in client.xinfo_groups(key)
    ]
