"""What a feature costs the commands that do not use it. Of two fresh clusters with the same keys, one has the feature.

Each feature checks that it is in effect, because a row would meet its goal without it.

The cost of `GET`, `SET`, `INCR` and `HSET` in pipelines of 16, on a cluster with a feature that they do not need, over
that on one without. The names are `notifications` (`Ex`), `tracking` (of another key), `unloaded` (one key that is only
on disk), `eviction` and `linearizable` (in another database, at rest), `blocked` (a `BLPOP` on each node) and `acl`
(the clients' user has key patterns). `none` compares two equal clusters, which shows the noise.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import NamedTuple

from tools.benchmarks.loads import mixes
from tools.benchmarks.loads.bench import DEPTH, Bench, System, processor_us, ratio
from tools.benchmarks.replay import Command
from tools.benchmarks.rows import Figure, Figures
from tools.cluster.harness import NodeProcess, wait_until
from tools.cluster.wire import Wire, errors_in, packed

COMMANDS = (mixes.GET, mixes.SET, mixes.INCR, mixes.HSET)
HEADS = ("cost with / without", *(mix.title for mix in COMMANDS))
MEGABYTE = 1 << 20
LOGIN = ("AUTH", "shop", "secret")


@contextlib.contextmanager
def _clients(system: System, *commands: Command) -> Iterator[list[Wire]]:
    """Keep a connection to each node open, which has run these commands."""
    with contextlib.ExitStack() as stack:
        wires = [stack.enter_context(node.connect()) for node in system.nodes]
        for wire in wires:
            errors = errors_in(wire.ask_all(commands))
            assert not errors, errors[0]
        yield wires


def _all_show(system: System, field: str, value: int) -> bool:
    return all(node.info()[field] == str(value) for node in system.nodes)


@contextlib.contextmanager
def _nothing(_: System) -> Iterator[None]:
    yield


@contextlib.contextmanager
def _notifications(system: System) -> Iterator[None]:
    with _clients(system, ("SUBSCRIBE", "__keyevent@0__:expired")) as wires:
        # The nodes learn of each other's subscriptions a little later.
        wait_until("all subscribers are known", lambda: system.nodes[0].ask("PUBSUB", "CHANNELS"))
        system.nodes[0].ask("SET", "brief", 1, "PX", 100)
        assert wires[0].reply()[-1] == b"brief"
        yield


@contextlib.contextmanager
def _tracking(system: System) -> Iterator[None]:
    with _clients(system, ("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("GET", "other")) as wires:
        yield
        system.nodes[0].ask("SET", "other", 1)
        assert wires[-1].reply() == [b"invalidate", [b"other"]]


@contextlib.contextmanager
def _unloaded_key(system: System) -> Iterator[None]:
    """The key does not fit. Afterwards the limit is raised, so that all other keys stay in memory."""
    assert system.nodes[0].ask("SET", "cold", bytes(2 * MEGABYTE)) == b"OK"
    with _clients(system, ("CONFIG", "SET", "maxmemory", MEGABYTE)):
        wait_until("the key has left memory", lambda: _all_show(system, "respkv_memory_complete", 0))
    with _clients(system, ("CONFIG", "SET", "maxmemory", "4gb")):
        yield
    assert _all_show(system, "respkv_memory_complete", 0), "the key is in memory again"


@contextlib.contextmanager
def _eviction(system: System) -> Iterator[None]:
    writes = [("SET", f"page:{number}", bytes(MEGABYTE // 100)) for number in range(150)]
    with _clients(system, ("SELECT", 1), *writes):
        wait_until("keys are evicted", lambda: not _all_show(system, "evicted_keys", 0))
        yield


def _writes_linearizably(node: NodeProcess) -> bool:
    with node.connect() as wire:
        return wire.ask_all([("SELECT", 2), ("SET", "lock", 1)]) == [b"OK", b"OK"]


@contextlib.contextmanager
def _linearizable(system: System) -> Iterator[None]:
    wait_until("the database has a leader", lambda: all(map(_writes_linearizably, system.nodes)))
    yield


@contextlib.contextmanager
def _blocked_clients(system: System) -> Iterator[None]:
    with _clients(system) as wires:
        for number, wire in enumerate(wires):
            wire.send(packed("BLPOP", f"jobs:{number}", 0))
        yield
        for number, wire in enumerate(wires):
            system.nodes[0].ask("RPUSH", f"jobs:{number}", "job")
            assert wire.reply()[-1] == b"job"


@contextlib.contextmanager
def _restricted_user(system: System) -> Iterator[None]:
    """The load itself logs in, with a pattern for each kind of its keys. Other users cost no more than that."""
    rules = ("on", f">{LOGIN[2]}", "~key:*", "~count:*", "~user:*", "+@all", "-@admin")
    assert system.nodes[0].ask("ACL", "SETUSER", LOGIN[1], *rules) == b"OK"
    wait_until("all nodes know the user", lambda: all(node.ask(*LOGIN) == b"OK" for node in system.nodes))
    system.greeting = [LOGIN]
    yield


class Feature(NamedTuple):
    """Something that could make other commands slower."""

    title: str
    in_use: Callable[[System], contextlib.AbstractContextManager[None]]
    directives: str = ""
    bound: float | None = 1.2


FEATURES = {
    # Two equal clusters show how much the others can differ by chance.
    "none": Feature("no feature", _nothing, bound=None),
    "notifications": Feature("notifications", _notifications, "--notify-keyspace-events Ex", bound=1.1),
    "tracking": Feature("tracking clients", _tracking, bound=1.1),
    "unloaded": Feature("an unloaded key", _unloaded_key),
    "eviction": Feature("an evicting database", _eviction, "--db1-maxmemory 1mb --db1-maxmemory-policy allkeys-lru"),
    "linearizable": Feature("a linearizable database", _linearizable, "--db2-consistency linearizable"),
    "blocked": Feature("blocked clients", _blocked_clients),
    "acl": Feature("ACL patterns", _restricted_user),
}


def cliff(bench: Bench, *, feature: Feature) -> Figures:
    """The processor time of pipelined commands with the feature, over that without it."""
    with bench.respkv(*feature.directives.split()) as featured, bench.respkv() as plain, feature.in_use(featured):
        found = [ratio(*map(processor_us, bench.costs(mix, [featured, plain], depth=DEPTH))) for mix in COMMANDS]
    figure = Figure(feature.title, tuple(map(str, found)))
    yield figure.at_most(feature.bound, max(each.median for each in found))
