"""The systems that tools/chaos.py compares: respkv, redis-server with a replica and Sentinel, and a Redis Cluster.

Each machine of a system has its own loopback address, so that the network can be cut between them.
"""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
import time
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.retry import Retry
from redis.sentinel import Sentinel

from respkv.placement.slots import key_slot
from tools.cluster.harness import Cluster, NodeProcess, free_ports, wait_until
from tools.cluster.wire import Wire, Word, is_error
from tools.faults.ledger import Client
from tools.faults.probes import Address, Lookup, Target, resp

DOWN_AFTER_MS = 5000
"""When Redis takes a node for down. The defaults are 30 and 15 seconds."""
REPLY_S = 5
OPTIONS: dict[str, Any] = {"decode_responses": True, "socket_timeout": REPLY_S, "retry": Retry(NoBackoff(), 0)}
"""By default redis-py repeats commands that may have been executed, so increments would count twice."""
SYNC_AT_ONCE = ("--repl-diskless-sync-delay", "0")
ASK_FOR_MASTER = ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main")
AVOIDED_S = 5.0
LOOKUP_S = 0.5
TAGS_TRIED = 1000
NODES = 5
SHARDED_NODES = 6
DATABASE = 2
"""The database of respkv in which histories are recorded."""

Machine = list[NodeProcess]


def addresses(count: int) -> list[str]:
    """Return loopback addresses that no other cluster uses."""
    network = f"127.{SystemRandom().randrange(2, 250)}.{SystemRandom().randrange(1, 250)}"
    return [f"{network}.{index + 1}" for index in range(count)]


def look_up(node: NodeProcess, *words: Word) -> Any:
    """Ask where keys are. Raises OSError unless the node tells it soon."""
    with node.connect(timeout_s=LOOKUP_S) as wire:
        reply = wire.ask(*words)
    if not reply or is_error(reply):
        raise ConnectionError(f"{node.name} says {reply}")
    return reply


class System:
    """A running system: its machines, and clients for it."""

    machines: list[Machine]
    minority = 1
    """How many of the first machines are cut off from the others together."""

    def __init__(self) -> None:
        self.stopped = contextlib.ExitStack()
        """What to do after the processes have been stopped."""

    def start(self) -> None:
        """Start everything, and wait until it serves."""
        raise NotImplementedError

    def client(self, index: int) -> Client:
        """Return a client that first asks the machine with this index."""
        raise NotImplementedError

    def put_leader_first(self, key: str) -> None:
        """Order the machines: the leader of a key is the first, and its successor is the first after the minority."""

    def server_of(self, key: str, *, asking: int) -> tuple[str, int]:
        """Return where to send the commands for a key, according to the machine with an index. Raises OSError."""
        raise NotImplementedError

    def tag_led_by_first(self) -> str:
        """Return a hash tag whose keys in database 0 the first machine leads."""
        return next(tag for number in range(TAGS_TRIED) if self._first_leads(tag := f"{{{number}}}"))

    def prepare(self, tag: str) -> None:
        """Write the data that the probes for a hash tag expect."""

    def wait_first_leads(self, tag: str) -> None:
        wait_until("the first machine leads", partial(self._first_leads, tag))

    def _first_leads(self, key: str) -> bool:
        return self.server_of(key, asking=0)[0] == self.machines[0][0].host

    def counter(self, key: str, machine: Machine) -> Target:
        """Return how a client on a machine increments a key."""
        return self.command(machine, "INCR", key)

    def command(self, machine: Machine, name: str, key: str, *words: Word, database: int = 0) -> Target:
        """Return how a client on a machine sends a command."""
        raise NotImplementedError

    def peer_ports(self, machine: Machine) -> list[int]:
        """Return the ports of a machine to which the other machines connect."""
        return [process.cluster_port for process in machine]

    def greet(self, wire: Wire) -> bool:
        """Prepare a new connection to that server, and return whether it may be used."""
        return bool(wire.ask("ROLE")[:1] == [b"master"])

    def wipe(self, machine: Machine) -> None:
        """Delete the data of a machine that is down. Redis keeps its configuration, or it would not find the others."""
        shutil.rmtree(machine[0].folder / "appendonlydir")

    def wait_replaced(self, machine: Machine) -> None:
        """Wait until a machine that was wiped has its data again."""
        self.wait_healed()

    def wait_healed(self) -> None:
        """Wait until all machines are up and replicate each other."""
        raise NotImplementedError

    def wait_equal(self, keys: Iterable[str]) -> None:
        """Wait until all replicas of these keys are equal."""

    def add(self) -> None:
        """Start another machine, to which data moves."""
        raise NotImplementedError

    def wait_moved(self) -> None:
        """Wait until the new machine has its share of the data."""
        raise NotImplementedError

    def remove(self, machine: Machine) -> None:
        """Move the data of a machine to the others, then stop it."""
        raise NotImplementedError

    def stop(self) -> None:
        for machine in self.machines:
            for process in machine:
                process.kill()
        self.stopped.close()


class AnyNode:
    """A plain client that asks another node each time, and avoids those that have just failed."""

    def __init__(self, nodes: Sequence[NodeProcess], index: int) -> None:
        clients = [redis.Redis(host=node.host, port=node.port, **OPTIONS) for node in nodes]
        self._clients = deque(clients[index % len(clients) :] + clients[: index % len(clients)])
        self._failed: dict[redis.Redis, float] = {}
        """When a node last failed."""

    def execute_command(self, *words: Any) -> Any:
        for _ in range(len(self._clients)):
            self._clients.rotate(-1)
            if time.monotonic() - self._failed.get(self._clients[0], -AVOIDED_S) >= AVOIDED_S:
                break
        try:
            return self._clients[0].execute_command(*words)  # type: ignore[no-untyped-call]
        except redis.ConnectionError, redis.TimeoutError:
            self._failed[self._clients[0]] = time.monotonic()
            raise


class Respkv(System):
    """Nodes with default settings."""

    database = DATABASE

    def __init__(self, folder: Path, directives: Sequence[str] = (), *, count: int = NODES) -> None:
        super().__init__()
        self.minority = (count - 1) // 2
        self._hosts = addresses(10)
        self.cluster = Cluster(folder, count=count, hosts=self._hosts[:count], directives=directives)
        self.machines = [[node] for node in self.cluster.nodes]

    def start(self) -> None:
        self.cluster.start()

    def stop(self) -> None:
        super().stop()
        assert not self.cluster.signs_of_bugs(), self.cluster.signs_of_bugs()

    def client(self, index: int) -> Client:
        return AnyNode(self.cluster.nodes, index)

    def put_leader_first(self, key: str) -> None:
        """The rest of the minority are no replicas, so they can be the fallbacks of the leader."""
        by_port = {machine[0].port: machine for machine in self.machines}
        leader, *followers = [by_port.pop(port) for port in self.replica_ports(key)]
        others = list(by_port.values())
        self.machines = [leader, *others[: self.minority - 1], *followers, *others[self.minority - 1 :]]

    def replica_ports(self, key: str) -> list[int]:
        """Return the ports of the replicas of a key, beginning with its leader."""
        with self.cluster[0].connect() as wire:
            assert self.greet(wire)
            told = json.loads(wire.ask("RESPKV", "KEY", key))["replicas"]
        return [each["port"] for each in told if each["role"] == "primary"]

    def server_of(self, key: str, *, asking: int) -> tuple[str, int]:
        machines = list(self.machines)
        (node,) = machines[asking % len(machines)]
        return node.host, node.port

    def wait_first_leads(self, tag: str) -> None:
        """The ring decides who leads the tag, but the leader of a linearizable database can be another replica."""
        (node,), name = self.machines[0], f"db{self.database}"
        wait_until(
            f"{node.name} leads {name}",
            lambda: _master_in(look_up(self.machines[1][0], *ASK_FOR_MASTER[:2], name)) == (node.host, node.port),
        )

    def _first_leads(self, key: str) -> bool:
        told = self.machines[0][0].whereabouts(key)["replicas"]
        return bool(next(each["port"] for each in told if each["role"] == "primary") == self.machines[0][0].port)

    def command(self, machine: Machine, name: str, key: str, *words: Word, database: int = 0) -> Target:
        return resp(machine[0], name, key, *words, database=database)

    def greet(self, wire: Wire) -> bool:
        return bool(wire.ask("SELECT", self.database) == b"OK")

    def wipe(self, machine: Machine) -> None:
        shutil.rmtree(machine[0].folder)

    def wait_replaced(self, machine: Machine) -> None:
        """The node has a new id. Once it has taken the place of its former self, that one is forgotten."""
        (node,) = machine
        wait_until(f"{node.name} has its share", lambda: self._standing(node) == "member")
        asked, ids = self.cluster[0], {each.id for each in self.cluster.nodes}
        for former in {each["id"] for each in asked.status()["nodes"]} - ids:
            wait_until("it is forgotten", lambda former=former: asked.ask("RESPKV", "FORGET", former) == b"OK")  # type: ignore[misc]

    def wait_healed(self) -> None:
        self.cluster.wait_ready()
        self.cluster.wait_replicated()

    def wait_equal(self, keys: Iterable[str]) -> None:
        for key in keys:
            wait_until(f"the replicas of {key} are equal", lambda key=key: self._is_equal(key))  # type: ignore[misc]

    def _is_equal(self, key: str) -> bool:
        return {replica["state"] for replica in self.cluster[0].whereabouts(key)["replicas"]} <= {"in step"}

    def add(self) -> None:
        self.machines.append([self.cluster.add(host=self._hosts[len(self.cluster.nodes)])])

    def wait_moved(self) -> None:
        nodes = self.cluster.nodes
        wait_until("all have their shares", lambda: all(self._standing(node) == "member" for node in nodes[::-1]))

    def remove(self, machine: Machine) -> None:
        """Let a node leave, and forget it."""
        (node,) = machine
        self.cluster.nodes.remove(node)
        asked = self.cluster[0]
        wait_until("it may leave", lambda: asked.ask("RESPKV", "LEAVE", node.id) == b"OK")
        wait_until(f"{node.name} has left", lambda: self._standing(node) == "left")
        node.kill()
        self.machines.remove(machine)
        wait_until("it is forgotten", lambda: asked.ask("RESPKV", "FORGET", node.id) == b"OK")

    def _standing(self, node: NodeProcess) -> str:
        """Return whether a node is a member or has left, or nothing while data moves."""
        told = self.cluster[0].status()
        is_moving = told["cluster"]["change"] or told["cluster"]["waits"]
        return "" if is_moving else next((each["standing"] for each in told["nodes"] if each["id"] == node.id), "")


class Sharded(Respkv):
    """Nodes whose database 0 is linearizable, in shards. Clients use `shard-port`."""

    database = 0

    def __init__(self, folder: Path, directives: Sequence[str] = (), *, count: int = SHARDED_NODES) -> None:
        # Each node has an address of its own, so all can use the same port.
        (self._shard_port,) = free_ports(1)
        own = ["--db0-consistency", "linearizable", "--shard-port", str(self._shard_port)]
        super().__init__(folder, [*own, *directives], count=count)

    def server_of(self, key: str, *, asking: int) -> tuple[str, int]:
        """Return the node at which a cluster client starts."""
        host, _ = super().server_of(key, asking=asking)
        return host, self._shard_port


def redis_server(folder: Path, name: str, host: str, *options: str) -> NodeProcess:
    """Return a redis-server with the same durability as respkv."""
    node = NodeProcess(name, folder=folder / name, host=host)
    node.folder.mkdir(parents=True)
    node.entry = ["redis-server"]
    node.arguments = [
        "--port",
        str(node.port),
        "--bind",
        host,
        "--bind-source-addr",
        host,
        "--protected-mode",
        "no",
        "--dir",
        str(node.folder),
    ]
    node.arguments += ["--save", "", "--appendonly", "yes", *options]
    return node


def _master_in(reply: Any) -> Address:
    host, port = reply
    return host.decode(), int(port)


class WithSentinel(System):
    """A master, a replica, and three Sentinels. The third one has a machine of its own."""

    def __init__(self, folder: Path, *, down_after_ms: int = DOWN_AFTER_MS) -> None:
        super().__init__()
        self._down_after_ms = down_after_ms
        self._hosts = addresses(5)
        hosts = self._hosts[:3]
        master = redis_server(folder, "redis1", hosts[0], *SYNC_AT_ONCE)
        replica = redis_server(folder, "redis2", hosts[1], "--replicaof", f"{hosts[0]} {master.port}")
        self.servers = [master, replica]
        self.sentinels = [self._sentinel(folder, index, host) for index, host in enumerate(hosts)]
        self.machines = [[master, self.sentinels[0]], [replica, self.sentinels[1]], [self.sentinels[2]]]

    def _sentinel(self, folder: Path, index: int, host: str) -> NodeProcess:
        node = redis_server(folder, f"sentinel{index + 1}", host)
        master = self.servers[0]
        lines = [
            f"port {node.port}",
            f"bind {host}",
            f"bind-source-addr {host}",
            "protected-mode no",
            f"dir {node.folder}",
            f"sentinel monitor main {master.host} {master.port} 2",
            f"sentinel down-after-milliseconds main {self._down_after_ms}",
            # After a split vote, Sentinels wait twice this long. The default is three minutes.
            f"sentinel failover-timeout main {2 * self._down_after_ms}",
        ]
        configuration = node.folder / "sentinel.conf"
        configuration.write_text("\n".join(lines) + "\n")
        node.arguments = [str(configuration), "--sentinel"]
        return node

    def start(self) -> None:
        # A Sentinel asks the master for its replicas at once, and then only every ten seconds.
        for server in self.servers:
            server.start()
            wait_until(f"{server.name} serves", partial(server.ask, "PING"))
        self.wait_healed()
        for each in self.sentinels:
            each.start()
        for each in self.sentinels:
            wait_until(
                f"{each.name} knows the others",
                lambda each=each: "slaves=1,sentinels=3" in each.info("sentinel")["master0"],  # type: ignore[misc]
            )

    def client(self, index: int) -> Client:
        first = index % 3
        nodes = [(node.host, node.port) for node in [*self.sentinels[first:], *self.sentinels[:first]]]
        client: Client = Sentinel(nodes, sentinel_kwargs=OPTIONS).master_for("main", **OPTIONS)
        return client

    def server_of(self, key: str, *, asking: int) -> tuple[str, int]:
        sentinel = self.sentinels[asking % len(self.sentinels)]
        return _master_in(look_up(sentinel, *ASK_FOR_MASTER))

    def command(self, machine: Machine, name: str, key: str, *words: Word, database: int = 0) -> Target:
        return resp(machine[-1], name, key, *words, database=database, lookup=Lookup(ASK_FOR_MASTER, _master_in))

    def peer_ports(self, machine: Machine) -> list[int]:
        """Replicas and Sentinels use the same ports as clients."""
        return [process.port for process in machine]

    def wait_healed(self) -> None:
        wait_until("there is a master with a replica", self._is_whole)

    def add(self) -> None:
        """Add a replica of the present master."""
        master = next(server for server in self.servers if server.info("replication")["role"] == "master")
        name, host = f"redis{len(self.machines)}", self._hosts[len(self.machines)]
        new = redis_server(master.folder.parent, name, host, "--replicaof", f"{master.host} {master.port}")
        new.start()
        self.servers.append(new)
        self.machines.append([new])

    def wait_moved(self) -> None:
        wait_until("it has a copy", lambda: self.servers[-1].info("replication").get("master_link_status") == "up")

    def remove(self, machine: Machine) -> None:
        """Let another server be the master, then stop this one, but not its Sentinel."""
        server = machine.pop(0)
        if server.info("replication")["role"] == "master":
            wait_until("a failover begins", lambda: self.sentinels[0].ask("SENTINEL", "FAILOVER", "main") == b"OK")
            wait_until("another one is the master", lambda: server.info("replication")["role"] == "slave")
        self.servers.remove(server)
        server.kill()

    def _is_whole(self) -> bool:
        told = [server.info("replication") for server in self.servers]
        return sorted((each["role"], each.get("master_link_status", "up")) for each in told) == [
            ("master", "up"),
            ("slave", "up"),
        ]


def client_address(node: NodeProcess) -> str:
    return f"{node.host}:{node.port}"


def _servers_in(slots: Any, key: str) -> list[Address]:
    """Return the master of a key and its replicas, from a reply to CLUSTER SLOTS."""
    slot = key_slot(key.encode())
    for first, last, *servers in slots:
        if first <= slot <= last:
            return [(host.decode(), port) for host, port, *_ in servers]
    raise ConnectionError(f"{key} has no master")


class RedisClusterSystem(System):
    """Three masters with a replica each."""

    def __init__(self, folder: Path, *, down_after_ms: int = DOWN_AFTER_MS) -> None:
        super().__init__()
        options = ["--cluster-enabled", "yes", "--cluster-node-timeout", str(down_after_ms), *SYNC_AT_ONCE]
        # A replica is only listed in CLUSTER SLOTS once it has received something.
        options += ["--repl-ping-replica-period", "1"]
        self.nodes = [
            redis_server(folder, f"redis{index + 1}", host, *options) for index, host in enumerate(addresses(8))
        ]
        for node in self.nodes:
            node.arguments += ["--cluster-port", str(node.cluster_port)]
        self._spares = [self.nodes.pop(), self.nodes.pop()]
        self.machines = [[node] for node in self.nodes]

    def start(self) -> None:
        for node in self.nodes:
            node.start()
            wait_until(f"{node.name} serves", lambda node=node: node.ask("PING"))  # type: ignore[misc]
        self._manage("create", *map(client_address, self.nodes), "--cluster-replicas", "1", "--cluster-yes")
        self.wait_healed()
        # A master refuses its vote to a node that it does not know as a replica yet.
        for node in self.nodes:
            wait_until(
                f"{node.name} knows the replicas",
                lambda node=node: node.ask("CLUSTER", "NODES").count(b"slave") == len(self.nodes) // 2,  # type: ignore[misc]
            )

    def _manage(self, *words: str) -> bool:
        """Run `redis-cli --cluster`, and return whether it succeeded."""
        return (
            subprocess.run(["redis-cli", "--cluster", *words], check=False, capture_output=True, timeout=120).returncode
            == 0
        )

    def client(self, index: int) -> Client:
        node = self.nodes[index % len(self.nodes)]
        client: Client = RedisCluster(startup_nodes=[ClusterNode(node.host, node.port)], **OPTIONS)  # type: ignore[no-untyped-call]
        return client

    def put_leader_first(self, key: str) -> None:
        wait_until("the replica is known", lambda: len(self._servers(key, self.nodes[0])) > 1)
        ports = [port for _, port in self._servers(key, self.nodes[0])]
        self.machines.sort(key=lambda machine: [*ports, machine[0].port].index(machine[0].port))

    def server_of(self, key: str, *, asking: int) -> tuple[str, int]:
        machines = list(self.machines)
        return self._servers(key, machines[asking % len(machines)][0])[0]

    def command(self, machine: Machine, name: str, key: str, *words: Word, database: int = 0) -> Target:
        lookup = Lookup(("CLUSTER", "SLOTS"), lambda slots: _servers_in(slots, key)[0])
        return resp(machine[0], name, key, *words, database=database, lookup=lookup)

    def _servers(self, key: str, asked: NodeProcess) -> list[Address]:
        return _servers_in(look_up(asked, "CLUSTER", "SLOTS"), key)

    def wait_healed(self) -> None:
        for node in self.nodes:
            wait_until(f"{node.name} is whole", lambda node=node: self._is_whole(node))  # type: ignore[misc]

    def add(self) -> None:
        """Add a master without slots."""
        new = self._spares.pop()
        new.start()
        wait_until(f"{new.name} serves", lambda: new.ask("PING"))
        self._manage("add-node", client_address(new), client_address(self.nodes[0]))
        self.nodes.append(new)
        self.machines.append([new])

    def wait_moved(self) -> None:
        self._rebalance("--cluster-use-empty-masters")

    def remove(self, machine: Machine) -> None:
        """Move the slots of a node to the others, then remove it."""
        (node,) = machine
        name = node.ask("CLUSTER", "MYID").decode()
        if node.info("replication")["role"] == "master":
            self._rebalance("--cluster-weight", f"{name}=0")
        self.nodes.remove(node)
        self.machines.remove(machine)
        self._manage("del-node", client_address(self.nodes[0]), name)
        node.kill()

    def _rebalance(self, *words: str) -> None:
        """Divide the slots. redis-cli refuses that until all nodes are up and agree."""
        asked = client_address(self.nodes[-1])
        wait_until("slots have moved", lambda: self._manage("fix", asked) and self._manage("rebalance", asked, *words))

    def _is_whole(self, node: NodeProcess) -> bool:
        told = node.info("replication")
        is_ok = b"cluster_state:ok" in node.ask("CLUSTER", "INFO") and b"fail" not in node.ask("CLUSTER", "NODES")
        return is_ok and told.get("master_link_status", "up") == "up"


SYSTEMS: dict[str, type[System]] = {"respkv": Respkv, "sentinel": WithSentinel, "cluster": RedisClusterSystem}
SHARDS = "shards"
"""The name of `Sharded`, which only records histories."""


@contextlib.contextmanager
def running(name: str, folder: Path, directives: Sequence[str], *, count: int = NODES) -> Iterator[System]:
    """Run a system. The directives and the number of nodes are for respkv."""
    ours = {"respkv": Respkv, SHARDS: Sharded}.get(name)
    system = ours(folder, directives, count=count) if ours else SYSTEMS[name](folder)  # type: ignore[call-arg]
    try:
        system.start()
        yield system
    finally:
        system.stop()
