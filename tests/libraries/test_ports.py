"""Real clients on the standalone port, the Sentinel port and the shard port, while the node that they use is killed.

Each client has a program in `programs`. All clients of a mode run at once, against one cluster and one kill.

A program reads these variables:

    MODE         `standalone`, `sentinel` or `shard`
    ADDRESSES    `host:port` of that port on every node, separated by commas. The first node will be killed
    DATABASE     the number to select; 0 for `shard`
    MASTER_NAME  the name to ask a Sentinel for
    CLIENT       its name in `CLIENTS`. Its keys and its channel contain that name, because clients share the database

It connects, subscribes to the channel CLIENT, and prints `ready`. Then it answers each line of its input with one line.
After an error that line is `failed: REASON`, and the program goes on with the same client object.

    usual           sets and gets values, and runs MGET, a transaction and a script over two keys. Prints `ok`
    count           prints DBSIZE and the number of keys that a whole SCAN returns, duplicates included: `57 57`
    push KEY VALUE  runs RPUSH. Prints `ok` when that is acknowledged
    echo TEXT       publishes to its channel. Prints `ok` if its subscriber receives the text within two seconds
"""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import pytest

from tests.support.client_programs import PATIENT, Program, running_program
from tools.cluster.harness import HOST, Cluster, NodeProcess, free_ports, running_cluster, wait_until
from tools.programs import find

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

MODES = ("standalone", "sentinel", "shard")
DATABASES = {"standalone": 1, "sentinel": 2, "shard": 0}
PUSHES = 10
"""So many are acknowledged before the kill, and again after it."""
RECOVERY_S = 90
"""Clients can fail in different steps, and pytest ends the whole run if a test takes 300 s."""


@dataclass(frozen=True)
class Client:
    name: str
    program: str
    needs: tuple[str, ...] = ()
    """Names for `tools.programs.find`."""
    modes: tuple[str, ...] = MODES


SOCKET_IO = ("node", "socket.io", "socket.io-client", "@socket.io/redis-adapter", "@socket.io/redis-streams-adapter")
CLIENTS = [
    Client("redis-py", "ports_redis_py.py"),
    Client("glide", "ports_glide.py", modes=("standalone", "shard")),
    Client("glide-all-addresses", "ports_glide.py", modes=("standalone",)),
    Client("ioredis", "ports_ioredis.cjs", ("node", "ioredis")),
    Client("node-redis", "ports_node_redis.cjs", ("node", "redis")),
    Client("go-redis", "ports_go_redis.go", ("go-redis",)),
    Client("redigo", "ports_redigo.go", ("go", "redigo", "redigo-sentinel", "redisc")),
    Client("jedis", "ports_jedis.java", ("jedis",)),
    Client("phpredis", "ports_phpredis.php", ("php", "phpredis")),
    Client("predis", "ports_predis.php", ("php", "predis")),
    Client("redis-rb", "ports_redis_rb.rb", ("ruby", "redis-rb")),
    # With the Sentinel client of node-redis, the adapters also fail on Redis.
    Client("socket.io", "ports_socket_io.cjs", SOCKET_IO, modes=("standalone", "shard")),
    Client("socket.io-ioredis", "ports_socket_io.cjs", SOCKET_IO),
    Client("socket.io-sharded", "ports_socket_io.cjs", SOCKET_IO, modes=("standalone", "shard")),
    Client("socket.io-streams", "ports_socket_io.cjs", SOCKET_IO, modes=("standalone", "shard")),
    Client("socket.io-sharded-ioredis", "ports_socket_io.cjs", SOCKET_IO, modes=("standalone", "sentinel")),
    Client("socket.io-streams-ioredis", "ports_socket_io.cjs", SOCKET_IO),
]


@dataclass
class Run:
    """One program in one mode, and what it has done."""

    name: str
    program: Program
    key: str
    acknowledged: list[str] = field(default_factory=list)
    last_reply: str = ""
    failure: str = ""

    def ask(self, line: str) -> str:
        self.program.write(line)
        self.last_reply = self.program.read()
        return self.last_reply

    def expect(self, line: str, expected: str) -> None:
        reply = self.ask(line)
        assert reply == expected, f"`{line}` gives `{reply}` instead of `{expected}`"

    def wait_ready(self) -> None:
        assert (line := self.program.read()) == "ready", line

    def wait_echo(self, text: str) -> None:
        wait_until(f"the subscriber gets `{text}`", lambda: self.ask(f"echo {text}") == "ok", within_s=RECOVERY_S)

    def push_across(self, *, has_begun: threading.Barrier, is_killed: threading.Event) -> None:
        """Push numbers without a pause for the kill, until `PUSHES` were sent and acknowledged after it."""
        numbers = map(str, itertools.count())
        try:
            for number in itertools.islice(numbers, PUSHES):
                self.expect(f"push {self.key} {number}", "ok")
                self.acknowledged.append(number)
        finally:
            has_begun.wait()

        def push() -> bool:
            number, is_afterwards = next(numbers), is_killed.is_set()
            if self.ask(f"push {self.key} {number}") == "ok":
                self.acknowledged.append(number)
                return is_afterwards
            return False

        for _ in range(PUSHES):
            wait_until("it goes on after the kill", push, within_s=RECOVERY_S)


def for_all(runs: list[Run], step: Callable[[Run], object], *, meanwhile: Callable[[], object] = lambda: None) -> None:
    """Do a step with all programs at once. One that fails keeps the reason, and takes no further steps."""

    def attempt(run: Run) -> None:
        try:
            step(run)
        except (AssertionError, OSError) as error:
            run.failure = f"{error}; its last reply: {run.last_reply}"

    with ThreadPoolExecutor(len(runs)) as threads:
        attempts = [threads.submit(attempt, run) for run in runs if not run.failure]
        meanwhile()
    for each in attempts:
        each.result()


def push_while(runs: list[Run], kill: Callable[[], object]) -> None:
    has_begun, is_killed = threading.Barrier(1 + sum(not run.failure for run in runs)), threading.Event()

    def kill_in_time() -> None:
        has_begun.wait()
        try:
            kill()
        finally:
            is_killed.set()

    for_all(runs, lambda run: run.push_across(has_begun=has_begun, is_killed=is_killed), meanwhile=kill_in_time)


@dataclass
class Nodes:
    cluster: Cluster
    ports: dict[NodeProcess, dict[str, int]]

    def leader(self, database: int) -> NodeProcess:
        """Wait until all nodes name the same leader of a database."""

        def is_named(node: NodeProcess, asked: NodeProcess) -> bool:
            return asked.ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", f"db{database}") == [
                HOST.encode(),
                b"%d" % node.port,
            ]

        nodes = self.cluster.nodes
        return wait_until(
            "all nodes name one leader", lambda: [node for node in nodes if all(is_named(node, each) for each in nodes)]
        )[0]

    def key_at(self, node: NodeProcess, name: str) -> str:
        """Return a key that cluster clients send to this node."""
        keys = (f"{name}:list:{number}" for number in itertools.count())
        return next(key for key in keys if self.cluster.preference_list(key.encode())[0] is node)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory) -> Iterator[Nodes]:
    with running_cluster(tmp_path_factory.mktemp("ports"), count=3, directives=PATIENT, start=False) as cluster:
        taken = {port for node in cluster.nodes for port in (node.port, node.cluster_port)}
        free = (port for port in free_ports(3 * len(MODES) + len(taken)) if port not in taken)
        ports = {node: {mode: next(free) for mode in MODES} for node in cluster.nodes}
        for node in cluster.nodes:
            for mode, port in ports[node].items():
                node.arguments += [f"--{mode}-port", str(port)]
        yield Nodes(cluster, ports)


def play(nodes: Nodes, mode: str, folder) -> dict[str, Run]:
    """Take all installed clients of a mode through all steps."""
    cluster, database = nodes.cluster, DATABASES[mode]
    cluster.start()
    cluster.wait_settled()
    victim = nodes.leader(database)
    others = [node for node in cluster.nodes if node is not victim]
    variables = {
        "MODE": mode,
        "ADDRESSES": ",".join(f"{HOST}:{nodes.ports[node][mode]}" for node in [victim, *others]),
        "DATABASE": str(database),
        "MASTER_NAME": f"db{database}",
    }

    def kill() -> None:
        victim.kill()
        if mode == "standalone":
            # These clients know no other node.
            victim.start()

    with contextlib.ExitStack() as stack:
        runs = [
            Run(
                client.name,
                stack.enter_context(running_program(client.program, folder, CLIENT=client.name, **variables)),
                nodes.key_at(victim, client.name),
            )
            for client in CLIENTS
            if mode in client.modes and all(map(find, client.needs))
        ]
        for_all(runs, Run.wait_ready)
        for_all(runs, lambda run: run.wait_echo("before"))
        for_all(runs, lambda run: run.expect("usual", "ok"))
        cluster.wait_settled()
        with others[0].client(db=database) as reader:
            count = len(reader.keys())
        for_all(runs, lambda run: run.expect("count", f"{count} {count}"))
        push_while(runs, kill)
        for_all(runs, lambda run: run.wait_echo("after"))
    return {run.name: run for run in runs}


@pytest.fixture(scope="module")
def runs_of(nodes, tmp_path_factory) -> Callable[[str], dict[str, Run]]:
    played = {}

    def runs_of(mode: str) -> dict[str, Run]:
        if mode not in played:
            # If the cluster fails, the tests of the other clients do not try again.
            played[mode] = {}
            played[mode] = play(nodes, mode, tmp_path_factory.mktemp(mode))
        assert played[mode], "see the first test of this mode"
        return played[mode]

    return runs_of


@pytest.mark.parametrize(
    ("mode", "name"),
    [
        pytest.param(mode, client.name, marks=pytest.mark.stock(*client.needs))
        for mode in MODES
        for client in CLIENTS
        if mode in client.modes
    ],
)
def test_a_client_works_and_goes_on_after_a_kill(nodes, runs_of, mode, name):
    run = runs_of(mode)[name]
    assert run.failure == ""
    with nodes.cluster.running[0].client(db=DATABASES[mode], decode_responses=True) as reader:
        stored = reader.lrange(run.key, 0, -1)
    # A push that was under way during the kill may be there without an acknowledgement, or twice after a retry.
    assert [number for number in run.acknowledged if number not in stored] == []
