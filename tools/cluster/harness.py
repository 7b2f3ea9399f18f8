"""Real nodes, on free ports of the loopback interface.

Rule 1: a test waits for a condition, with a deadline. It never relies on a pause being long enough.
Rule 2: every process is ended by its own process id, or by the kernel if pytest is killed.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import time
import warnings
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from respkv.cli.processes import dying_with
from respkv.cli.slow_link import SlowLink
from respkv.cluster.state import NODE_FILE, RING_FILE
from respkv.compilation import SWITCH
from respkv.ids import NodeId
from respkv.placement.decoding import decode_ring
from respkv.placement.ring import Ring
from respkv.placement.slots import key_slot
from respkv.storage.disk.directory import state_path
from respkv.storage.disk.files import read_checked
from tools.cluster.forks import Fork
from tools.cluster.wire import Wire, Word, wire_to

ROOT = Path(__file__).parents[2]
HOST = "127.0.0.1"
CLUSTER_PORT_OFFSET = 10_000
_SHARES, _BLOCK = 5, 500
_WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_SHARE = (int(os.environ.get("FIRST_PORT_SHARE", "0")) + _WORKER) % _SHARES
PORTS = [port for port in range(20000, 32500) if port // _BLOCK % _SHARES == _SHARE]
"""Below the ports that the kernel uses for outgoing connections. Each worker of pytest has its own share, so that it
never takes the port of another worker's node while that node restarts. A second run of pytest at the same time sets
`FIRST_PORT_SHARE` to the number of workers in the first."""
TAKEN_PORTS_MAX = 200
_GIVEN_PORTS: deque[int] = deque(maxlen=500)
"""A node that was just started may not listen on its ports yet."""
PATIENCE_S = 180.0
POLL_S = 0.03
LOG_LINES_SHOWN = 15
RING_SIZE = 1024
ROUND_TRIP_MS = 80
PROGRAM = (sys.executable, "-m", "respkv", "server")
SIGNS_OF_BUGS = ("internal error", "Traceback (most recent call last)")


def wait_until(
    what: str, condition: Callable[[], Any], *, within_s: float = PATIENCE_S, every_s: float = POLL_S
) -> Any:
    """Wait for a condition and return its result. An unreachable node does not meet it yet."""
    started = time.monotonic()
    while True:
        seen: object
        try:
            seen = condition()
        except (OSError, redis.ConnectionError, redis.TimeoutError) as error:
            seen, found = error, False
        else:
            found = bool(seen)
        if found:
            return seen
        waited_s = time.monotonic() - started
        assert waited_s < within_s, f"{what}: not within {within_s:g} s; last seen: {seen!r}"
        # Each poll takes time from the nodes that are waited for.
        time.sleep(max(every_s, waited_s / 20))


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        ports: list[int] = []
        for port in SystemRandom().sample(PORTS, count + TAKEN_PORTS_MAX):
            if port in _GIVEN_PORTS:
                continue
            probe = stack.enter_context(socket.socket())
            try:
                probe.bind((HOST, port))
            except OSError:
                continue
            ports.append(port)
            _GIVEN_PORTS.append(port)
            if len(ports) == count:
                return ports
    raise AssertionError("no free ports")


def free_run(count: int) -> int:
    """Return the first of several consecutive ports that are free, and whose default cluster ports are free too."""
    own = set(PORTS)
    firsts = [port for port in PORTS if {port + count - 1, port + CLUSTER_PORT_OFFSET} <= own]
    for first in SystemRandom().sample(firsts, TAKEN_PORTS_MAX):
        ports = [port + offset for port in range(first, first + count) for offset in (0, CLUSTER_PORT_OFFSET)]
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            for port in ports:
                stack.enter_context(socket.socket()).bind((HOST, port))
            _GIVEN_PORTS.extend(ports)
            return first
    raise AssertionError("no free ports")


class NodeProcess:
    """One node: its ports, folder and command line, and its process while it runs."""

    def __init__(
        self, name: str, *, folder: Path, ports: Sequence[int] = (), host: str = HOST, directives: Sequence[str] = ()
    ) -> None:
        """Without `ports` for clients and for nodes, it gets free ones."""
        port, cluster_port = ports or free_ports(2)
        self.name = name
        self.host = host
        self.port = port
        self.cluster_port = cluster_port
        self.region = ""
        """Empty unless it is behind a slow link."""
        self.folder = folder
        self.log_path = folder.with_suffix(".log")
        self.address = f"{host}:{port}@{cluster_port}"
        own = ["--bind", host, "--port", str(port), "--cluster-port", str(cluster_port), "--dir", str(folder)]
        self.arguments = [*own, *directives]
        self.entry: Sequence[str] = () if SWITCH in os.environ else PROGRAM
        """How to start it as a program. If this is empty, it is forked, which is faster. Tests set the variable;
        benchmarks do not, because they measure starts and memory."""
        self.process: subprocess.Popen[bytes] | Fork | None = None

    def _saved(self, name: str) -> bytes:
        kept = read_checked(state_path(self.folder, name))
        if kept is None:
            raise FileNotFoundError(f"{self.name} has no {name} yet")
        return kept

    @property
    def id(self) -> NodeId:
        """The id that belongs to its directory."""
        return self._saved(NODE_FILE).decode()

    def ring(self) -> Ring:
        """Return the ring that it has saved."""
        return decode_ring(self._saved(RING_FILE))

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def start(self, *directives: str) -> None:
        """Start the node, with additional directives for this time."""
        assert not self.is_running
        if not self.entry:
            self.process = Fork(["server", *self.arguments, *directives], log_path=self.log_path)
            return
        command = [*self.entry, *self.arguments, *directives]
        with self.log_path.open("ab") as log, warnings.catch_warnings():
            # `preexec_fn` causes a warning if there are other threads. This one takes no lock.
            warnings.simplefilter("ignore", DeprecationWarning)
            self.process = subprocess.Popen(
                command,
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
                preexec_fn=dying_with(os.getpid()),  # noqa: PLW1509
            )

    def signal(self, number: signal.Signals) -> None:
        if self.is_running:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.signal(signal.SIGKILL)
        self.wait_ended()

    def wait_ended(self, within_s: float = PATIENCE_S) -> int:
        """Wait until the process has ended, and return its exit code."""
        assert self.process is not None
        try:
            return self.process.wait(within_s)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"{self.name} has not ended after {within_s:g} s\n{self.log_tail()}") from None

    def log(self) -> str:
        """Return the log of all its processes."""
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    def log_tail(self) -> str:
        return "\n".join(f"    {self.name}: {line}" for line in self.log().splitlines()[-LOG_LINES_SHOWN:])

    def connect(self, *, timeout_s: float = 20.0) -> Wire:
        return wire_to(self.port, host=self.host, timeout_s=timeout_s)

    def ask(self, *words: Word) -> Any:
        """Run a command on a new connection. Errors are returned, not raised."""
        with self.connect() as wire:
            return wire.ask(*words)

    def client(self, *, protocol: int = 2, **options: Any) -> Any:
        """Return a redis-py client that does not retry. Its types differ between versions."""
        return redis.Redis(
            host=self.host, port=self.port, socket_timeout=20, retry=Retry(NoBackoff(), 0), protocol=protocol, **options
        )

    def info(self, *sections: str) -> dict[str, str]:
        """Return the fields of some sections of INFO, or of all."""
        reply = self.ask("INFO", *(sections or ["everything"]))
        assert isinstance(reply, bytes), reply
        return dict(line.split(":", 1) for line in reply.decode().splitlines() if ":" in line)

    def whereabouts(self, key: Word) -> dict[str, Any]:
        """Return the reply to RESPKV KEY."""
        reply = self.ask("RESPKV", "KEY", key)
        assert isinstance(reply, bytes), reply
        found = json.loads(reply)
        assert isinstance(found, dict)
        return found

    def status(self) -> dict[str, Any]:
        """Return the reply to RESPKV STATUS."""
        reply = self.ask("RESPKV", "STATUS")
        assert isinstance(reply, bytes), reply
        found = json.loads(reply)
        assert isinstance(found, dict)
        return found

    def rss_bytes(self) -> int:
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith("VmRSS:"):
                return int(line.split()[1]) * 1024
        raise AssertionError(f"{self.name} has no memory")


def _sees_up(node: NodeProcess, count: str) -> bool:
    return node.info("respkv")["respkv_nodes_up"] == count


def _has_replicated(node: NodeProcess) -> bool:
    info = node.info("respkv", "hints")
    return info["respkv_batches_in_flight"] == "0" and info["respkv_hints_held"] == "0"


def _sees_all_fit(node: NodeProcess) -> bool:
    """Earlier releases lack the field."""
    return node.info("respkv").get("respkv_nodes_unfit", "0") == "0"


class Cluster:
    """Nodes that were started with the same `cluster-nodes`."""

    def __init__(
        self,
        folder: Path,
        *,
        count: int,
        directives: Sequence[str] = (),
        hosts: Sequence[str] = (),
        regions: Sequence[str] = (),
    ) -> None:
        """`hosts` gives each node its own address.

        The nodes are divided evenly among `regions`, in their order, with `link` between these.
        """
        ports = free_ports(2 * count)
        self.nodes = [
            NodeProcess(f"n{number}", folder=folder / f"n{number}", ports=ports[2 * number - 2 : 2 * number], host=host)
            for number, host in enumerate(hosts or [HOST] * count, 1)
        ]
        folder.mkdir(parents=True, exist_ok=True)
        self._folder = folder
        self._directives = ["--cluster-nodes", *(node.address for node in self.nodes), *directives]
        self.link = SlowLink(first_port=ports[0], round_trip_ms=ROUND_TRIP_MS)
        for index, node in enumerate(self.nodes):
            node.arguments += self._directives
            if regions:
                self._place(node, regions[index * len(regions) // count])

    def _place(self, node: NodeProcess, region: str) -> None:
        self.link.add(region, host=node.host, cluster_port=node.cluster_port)
        node.region = region
        node.arguments += ["--cluster-gateway", self.link.gateway(region)]
        if region != "default":
            node.arguments += ["--region", region]

    def region(self, name: str) -> list[NodeProcess]:
        return [node for node in self.nodes if node.region == name]

    def __getitem__(self, index: int) -> NodeProcess:
        return self.nodes[index]

    def add(self, *directives: str, host: str = HOST, region: str = "", entry: Sequence[str] = ()) -> NodeProcess:
        """Start a node that joins the others, with additional directives for its first start.

        `entry` starts another program than the usual one.
        """
        name = f"n{len(self.nodes) + 1}"
        node = NodeProcess(name, folder=self._folder / name, host=host, directives=self._directives)
        node.entry = entry or node.entry
        if region:
            self._place(node, region)
        node.start(*directives)
        self.nodes.append(node)
        return node

    @property
    def running(self) -> list[NodeProcess]:
        return [node for node in self.nodes if node.is_running]

    def start(self) -> None:
        """Start all nodes that do not run, and wait until they serve."""
        for node in self.nodes:
            if not node.is_running:
                node.start()
        self.wait_ready()

    def wait_ready(self) -> None:
        """Wait until every running node sees all others, and all of them count towards quorums."""
        for node in self.running:
            wait_until(f"{node.name} is ready", lambda node=node: self._is_ready(node))  # type: ignore[misc]

    def _is_ready(self, node: NodeProcess) -> bool:
        assert node.is_running, f"{node.name} has ended\n{node.log_tail()}"
        info = node.info("respkv")
        up = str(len(self.running))
        return info["respkv_nodes_up"] == up == info["respkv_nodes_counting"]

    def wait_seen_down(self, *gone: NodeProcess) -> None:
        """Wait until every running node has noticed which nodes are down."""
        for node in self.running:
            if node not in gone:
                up = str(len(self.nodes) - len(gone))
                wait_until(f"{node.name} sees {up} up", partial(_sees_up, node, up))

    def wait_replicated(self) -> None:
        """Wait until no write is under way and no node holds hints."""
        for node in self.running:
            wait_until(f"{node.name} holds no hint, and waits for no replica", partial(_has_replicated, node))

    def wait_settled(self) -> None:
        """Wait until all writes are replicated and no running node is unfit, so that the first replicas lead.

        After a pause or a partition, this takes a probation of 5 s or more. If only the data matters, use
        `wait_replicated`.
        """
        for node in self.running:
            wait_until(f"{node.name} sees no unfit node", partial(_sees_all_fit, node))
        self.wait_replicated()

    def restart_unfit(self) -> None:
        """Restart the nodes that are unfit to lead. A new process is fit at once, and a probation can take minutes."""
        for node in self.running:
            if node.info("respkv").get("respkv_unfit") == "1":
                node.kill()
                node.start()
                self.wait_ready()

    def preference_list(self, key: bytes) -> list[NodeProcess]:
        by_id = {node.id: node for node in self.nodes}
        return [by_id[each] for each in self[0].ring().preference_list(key_slot(key) * RING_SIZE // 16384)]

    def holdings(self, keys: Sequence[bytes], *, n: int = 3) -> dict[bytes, list[Any]]:
        """Return what each primary of each key holds, read from the node itself with R=1."""
        found: dict[bytes, list[Any]] = {key: [] for key in keys}
        for node in self.nodes:
            own = [key for key in keys if node in self.preference_list(key)[:n]]
            with node.connect() as wire:
                assert wire.ask("RESPKV", "QUORUM", "R", 1, "PR", 0) == b"OK"
                for key, reply in zip(own, wire.ask_all([("GET", key) for key in own]), strict=True):
                    found[key].append(reply)
        return found

    def kill_all(self) -> None:
        """Kill all nodes at the same time, as a power failure does."""
        for node in self.running:
            os.kill(node.pid, signal.SIGKILL)
        for node in self.nodes:
            if node.process is not None:
                node.wait_ended()

    def signs_of_bugs(self) -> str:
        """Return log lines that no node may write."""
        lines = [
            f"{node.name}: {line}"
            for node in self.nodes
            for line in node.log().splitlines()
            if any(sign in line for sign in SIGNS_OF_BUGS)
        ]
        return "\n".join(lines[:5])


@contextlib.contextmanager
def running_cluster(
    folder: Path,
    *,
    count: int,
    directives: Sequence[str] = (),
    hosts: Sequence[str] = (),
    regions: Sequence[str] = (),
    start: bool = True,
) -> Iterator[Cluster]:
    """Run a cluster, and check at the end that its logs show no bug."""
    cluster = Cluster(folder, count=count, directives=directives, hosts=hosts, regions=regions)
    try:
        if start:
            cluster.start()
        yield cluster
    finally:
        cluster.kill_all()
        cluster.link.close()
    assert cluster.signs_of_bugs() == ""
