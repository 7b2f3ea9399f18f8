"""The systems of `tools/chaos.py --matrix`, with their settings, and what their clients send."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tools import programs
from tools.cluster.etcd import Etcd
from tools.cluster.harness import wait_until
from tools.faults.probes import Target, read_revision, resp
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
PLAIN = "respkv: GET, SET"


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


Traffic = Callable[[System, str, Machine], list[Target]]
"""Returns the requests of a client on a machine, for the keys with a hash tag."""


def _counter(system: System, tag: str, machine: Machine) -> list[Target]:
    return [system.counter(f"counter{tag}", machine)]


def _plain(_: System, tag: str, machine: Machine) -> list[Target]:
    (node,) = machine
    return [resp(node, "GET", node.name + tag), resp(node, "SET", node.name + tag, "value")]


def _linearizable(_: System, tag: str, machine: Machine) -> list[Target]:
    return [resp(machine[0], "INCR", f"counter{tag}", database=DATABASE)]


@dataclass(frozen=True)
class Contender:
    """A system, its columns in the tables, and the programs that it needs."""

    make: Callable[[Path, Sequence[str]], System]
    """Takes a folder, and the directives for respkv."""
    columns: dict[str, Traffic]
    programs: tuple[str, ...] = ()
    has_shiftable_clock: bool = True


CONTENDERS = {
    "respkv": Contender(
        lambda folder, more: Respkv(folder, [f"--db{DATABASE}-consistency", "linearizable", *more], count=3),
        {PLAIN: _plain, "respkv: INCR": _counter, "respkv: linearizable": _linearizable},
    ),
    # Go reads the clock without the C library.
    "etcd": Contender(
        lambda folder, _: EtcdSystem(folder), {"etcd": _counter}, ("etcd", "nsenter"), has_shiftable_clock=False
    ),
    "sentinel": Contender(
        lambda folder, _: WithSentinel(folder, down_after_ms=QUICK_MS),
        {"Redis with Sentinel": _counter},
        ("redis-server",),
    ),
    "cluster": Contender(
        lambda folder, _: RedisClusterSystem(folder, down_after_ms=QUICK_MS),
        {"Redis Cluster": _counter},
        ("redis-server", "redis-cli"),
    ),
}
