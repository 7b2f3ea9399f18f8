"""The systems of `tools/chaos.py --matrix`, with their settings, and what their clients send."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from tools import programs
from tools.cluster.etcd import Etcd
from tools.cluster.harness import wait_until
from tools.cluster.wire import errors_in
from tools.faults.probes import NUMBER, Target, numbered, read_revision, resp
from tools.faults.systems import DATABASE, Machine, RedisClusterSystem, Respkv, System, WithSentinel

QUICK_MS = 1000
"""When Redis takes a node for down. It equals the election timeout of etcd."""
ROUTER = "10.0.0.254"
CONNECT = f"""set -e
ip link set lo up
ip link add name eth0 type veth peer name "$0" netns $PPID
ip address add "$1" peer {ROUTER} dev eth0
ip link set eth0 up
ip route add default via {ROUTER}
nsenter --target $PPID --net sh -ec "ip link set $0 up; ip route add $1 dev $0"
shift
exec "$@"
"""
"""Links a new network namespace to that of its parent. The arguments are a name, an address and a command."""
PUT = b'{"key": "cHJvYmU=", "value": "MQ=="}'
PLAIN, COPIED, LED, LINEARIZABLE = "respkv: GET, SET", "respkv: HGET", "respkv: INCR", "respkv: linearizable"
IN_REGIONS, ON_DISK = "in two regions", "with more data than memory"
"""The variants of a system that some faults need."""
COLD_KEYS, COLD_BYTES = 3000, 1000


class EtcdSystem(System):
    """Three nodes. etcd cannot choose the address from which it dials, so each has a network namespace of its own."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self._etcd = Etcd(str(programs.find("etcd")), folder, hosts=[f"10.0.0.{number}" for number in (1, 2, 3)])
        for node in self._etcd.nodes:
            node.entry = ["unshare", "--net", "sh", "-c", CONNECT, node.name, node.host, *node.entry]
        self.machines = [[node] for node in self._etcd.nodes]

    def start(self) -> None:
        subprocess.run(["ip", "address", "add", ROUTER, "dev", "lo"], check=True)
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1", encoding="ascii")
        for node in self._etcd.nodes:
            node.start()
        for node in self._etcd.nodes:
            wait_until(f"{node.name} serves", partial(self._etcd.write, node, 5.0))

    def put_leader_first(self, key: str) -> None:
        leader = self._etcd.leader()
        self.machines.sort(key=lambda machine: machine[0] is not leader)

    def _first_leads(self, key: str) -> bool:
        return self._etcd.leader() is self.machines[0][0]

    def counter(self, key: str, machine: Machine) -> Target:
        request = b"POST /v3/kv/put HTTP/1.1\r\nHost: etcd\r\nContent-Length: %d\r\n\r\n%b" % (len(PUT), PUT)
        return Target(machine[0], request, read_revision, source=ROUTER)


class TwoDatabases(Respkv):
    """Database 0 is eventually consistent, and `DATABASE` is linearizable."""

    def __init__(self, folder: Path, directives: Sequence[str], *, count: int = 3) -> None:
        super().__init__(folder, [f"--db{DATABASE}-consistency", "linearizable", *directives], count=count)


class TwoRegions(TwoDatabases):
    """Three nodes in each of two regions, without a delay between them. The first three machines share a region."""

    def __init__(self, folder: Path, directives: Sequence[str]) -> None:
        super().__init__(folder, directives, count=6)
        for index, node in enumerate(self.cluster.nodes):
            node.region = "eu" if index < len(self.cluster.nodes) / 2 else "us"
            node.arguments += ["--region", node.region]

    def put_leader_first(self, key: str) -> None:
        """The ring decides, because a node that has just started can name another leader for a moment."""
        port = self.replica_ports(key)[0]
        leader = next(node for node in self.cluster.nodes if node.port == port)
        self.machines.sort(key=lambda machine: (machine[0] is not leader, machine[0].region != leader.region))

    def _first_leads(self, key: str) -> bool:
        """Each region has its own leader for a key of database 0."""
        (first,) = self.machines[0]
        near = {node.port for node in self.cluster.region(first.region)}
        ports = (each["port"] for each in first.whereabouts(key)["replicas"] if each["port"] in near)
        return bool(next(ports) == first.port)


class OnDisk(TwoDatabases):
    """Most keys are only on disk."""

    def __init__(self, folder: Path, directives: Sequence[str]) -> None:
        super().__init__(folder, ["--maxmemory", "2mb", "--memtable-size", "1mb", *directives])

    def prepare(self, tag: str) -> None:
        keys = [numbered(_cold_key(tag), number) for number in range(COLD_KEYS)]
        commands = [("SET", key, os.urandom(COLD_BYTES)) for key in keys]
        for database in (DATABASE, 0):
            with self.machines[0][0].connect() as wire:
                wire.ask("SELECT", database)
                wait_until("the keys are written", lambda wire=wire: not errors_in(wire.ask_all(commands)))  # type: ignore[misc]
        self.cluster.wait_settled()


def _cold_key(tag: str) -> bytes:
    return tag.encode() + NUMBER


Traffic = Callable[[System, str, Machine], list[Target]]
"""Returns the requests of a client on a machine, for the keys with a hash tag."""


def _counter(system: System, tag: str, machine: Machine) -> list[Target]:
    return [system.counter(f"counter{tag}", machine)]


def _plain(_: System, tag: str, machine: Machine) -> list[Target]:
    (node,) = machine
    return [resp(node, "GET", node.name + tag), resp(node, "SET", node.name + tag, "value")]


def _field(system: System, tag: str, machine: Machine) -> list[Target]:
    """The client of the harmed machine changes the hash, so that the copies differ if a link is dead."""
    if machine is system.machines[0]:
        return [resp(machine[0], "HINCRBY", f"hash{tag}", "field", 1)]
    return [resp(machine[0], "HGET", f"hash{tag}", "field")]


def _linearizable(_: System, tag: str, machine: Machine) -> list[Target]:
    return [resp(machine[0], "INCR", f"counter{tag}", database=DATABASE)]


def _with_cold_keys(traffic: Traffic, *, database: int) -> Traffic:
    """Add a request that makes the leader load another key each time."""
    return lambda system, tag, machine: [
        *traffic(system, tag, machine),
        resp(machine[0], "GETSET", _cold_key(tag), "value", database=database),
    ]


@dataclass(frozen=True)
class Contender:
    """A system, its columns in the tables, and the programs that it needs."""

    make: Callable[[Path, Sequence[str]], System]
    """Takes a folder, and the directives for respkv."""
    columns: dict[str, Traffic]
    programs: tuple[str, ...] = ()
    has_shiftable_clock: bool = True
    databases: dict[str, int] = field(default_factory=dict)
    """The database of each column in the tables of queues and of overwritten writes."""
    variants: dict[str, Contender] = field(default_factory=dict)


_COLUMNS: dict[str, Traffic] = {PLAIN: _plain, COPIED: _field, LED: _counter, LINEARIZABLE: _linearizable}
_COLD_COLUMNS = {
    **_COLUMNS,
    LED: _with_cold_keys(_counter, database=0),
    LINEARIZABLE: _with_cold_keys(_linearizable, database=DATABASE),
}
_DATABASES = {"respkv": 0, LINEARIZABLE: DATABASE}

CONTENDERS = {
    "respkv": Contender(
        TwoDatabases,
        _COLUMNS,
        databases=_DATABASES,
        variants={
            IN_REGIONS: Contender(TwoRegions, _COLUMNS, databases=_DATABASES),
            ON_DISK: Contender(OnDisk, _COLD_COLUMNS, databases=_DATABASES),
        },
    ),
    # Go reads the clock without the C library.
    "etcd": Contender(
        lambda folder, _: EtcdSystem(folder), {"etcd": _counter}, ("etcd", "nsenter"), has_shiftable_clock=False
    ),
    "sentinel": Contender(
        lambda folder, _: WithSentinel(folder, down_after_ms=QUICK_MS),
        {"Redis with Sentinel": _counter},
        ("redis-server",),
        databases={"Redis with Sentinel": 0},
    ),
    "cluster": Contender(
        lambda folder, _: RedisClusterSystem(folder, down_after_ms=QUICK_MS),
        {"Redis Cluster": _counter},
        ("redis-server", "redis-cli"),
        databases={"Redis Cluster": 0},
    ),
}
