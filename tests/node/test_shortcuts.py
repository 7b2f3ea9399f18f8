"""The plain and the quick way: they equal the general path, and no feature closes them for those who do not use it."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from respkv.engine.table import COMMANDS
from respkv.leader.notifications import CLASS_OF, Notifications
from respkv.leader.runner import CommandRunner
from respkv.node.clients import session
from respkv.node.clients.session import Session
from respkv.pubsub.tracking import Tracking
from tests.support.harness import Connection, World, split_replies

USUAL = ("SET k v", "GET k", "INCR n", "HSET h f v", "MGET k n h", "SET e v ex 100", "SETEX e 100 v", "PSETEX e 9000 v")


def count_calls(monkeypatch: pytest.MonkeyPatch, owner: type, name: str) -> list[tuple[Any, ...]]:
    """Return a list that gets the arguments of each call of a method."""
    calls: list[tuple[Any, ...]] = []
    method = getattr(owner, name)

    def counted(self: object, *arguments: Any, **named: Any) -> Any:
        calls.append(arguments)
        return method(self, *arguments, **named)

    monkeypatch.setattr(owner, name, counted)
    return calls


def events_of(listener: Connection) -> list[tuple[str, str]]:
    lines = [reply.decode().split("\r\n") for reply in split_replies(listener.take())]
    return [(line[6].partition(":")[2], line[8]) for line in lines]


def listen(world: World) -> Connection:
    listener = world.connect(0)
    listener.ask("PSUBSCRIBE __keyevent*")
    return listener


# --- no cliffs


@pytest.mark.slow
@pytest.mark.parametrize(
    ("directives", "of_another_client", "of_this_client"),
    [
        ({"notify_keyspace_events": "KExelszt"}, "PSUBSCRIBE *", "PING"),
        ({}, "HELLO 3; CLIENT TRACKING ON; GET k", "PING"),
        ({"db1_maxmemory": "1mb", "db1_maxmemory_policy": "allkeys-lru"}, "SELECT 1; SET k v", "PING"),
        ({"db1_consistency": "linearizable"}, "SELECT 1; SET k v", "PING"),
        ({}, "BLPOP queue 0", "PING"),
        ({}, "ACL SETUSER app on nopass ~k* ~n* ~e* ~? +@all -@dangerous", "AUTH app any"),
        ({"conflict_resolution_prefix": "cart: siblings"}, "SET cart:1 v", "PING"),
        ({"cluster_redirect": "yes"}, "PING", "PING"),
        ({}, "HELLO 3; CLIENT TRACKING ON BCAST PREFIX cart:", "PING"),
        ({}, "WATCH k n; MULTI; INCR n", "WATCH other"),
        ({}, "SUBSCRIBE news", "HELLO 3"),
        ({"requirepass": "secret"}, "AUTH secret", "AUTH secret"),
        ({"latency_monitor_threshold": "100", "slowlog_log_slower_than": "1000"}, "PING", "PING"),
        ({}, "FLUSHALL", "PING"),
    ],
    ids=[
        *("notifications", "tracking", "eviction", "linearizable", "blocked", "rights", "siblings", "redirects"),
        *("broadcast", "watch", "subscriber", "password", "latencies", "flushed"),
    ],
)
def test_a_feature_leaves_the_shortcuts_open_for_commands_that_do_not_use_it(
    monkeypatch: pytest.MonkeyPatch, directives: dict[str, Any], of_another_client: str, of_this_client: str
) -> None:
    world = World(3, **directives)
    other, client = world.connect(0), world.connect(0)
    other.post(*of_another_client.split("; "))
    world.run(1.0)
    assert b"\r\n-" not in b"\r\n" + other.take() + client.ask(of_this_client)
    general, compared = count_calls(monkeypatch, Session, "_begin"), count_calls(monkeypatch, Notifications, "_compare")
    alone = count_calls(monkeypatch, CommandRunner, "_run_job")
    for line in USUAL:
        assert not client.ask(line).startswith(b"-")
    assert (general, compared) == ([], [])
    assert client.ask("SET k2 v NX PX 9000", "SET k v px 9000 xx", "SET k v KEEPTTL") == 3 * b"+OK\r\n"
    assert general == []
    alone.clear()
    assert client.ask("INCR n", "INCR n") == b":2\r\n:3\r\n"
    assert alone == [], "calls on one key still run as one job"


@pytest.mark.slow
def test_writes_of_other_keys_do_not_visit_the_tracking_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(3)
    writer = world.connect(1)
    world.connect(0).ask("HELLO 3", "CLIENT TRACKING ON", "GET cached")
    world.connect(0).ask("HELLO 3", "CLIENT TRACKING ON BCAST PREFIX cart:")
    visits = count_calls(monkeypatch, Tracking, "_invalidate")
    writer.ask(*USUAL)
    world.run(0.1)
    assert visits == []
    writer.ask("SET cached v", "SET cart:1 v", "SET other v")
    world.run(0.1)
    assert {key for (keys,) in visits for key in keys} == {b"cached", b"cart:1"}


@pytest.mark.slow
def test_a_pause_of_writes_leaves_the_shortcuts_open_for_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(3)
    client = world.connect(0)
    client.ask("CLIENT PAUSE 1000 WRITE")
    general = count_calls(monkeypatch, Session, "_begin")
    assert client.ask("GET k", "HGET h f", "MGET k") == b"$-1\r\n$-1\r\n*1\r\n$-1\r\n"
    assert general == []
    writers = [world.connect(0) for _ in range(4)]
    for writer, line in zip(writers, ("SET k v", "SETEX e 10 v", "INCR n", "SET lock v NX"), strict=True):
        writer.post(line)
    world.run(0.5)
    assert [writer.take() for writer in writers] == [b""] * 4
    world.run(1.0)
    assert [writer.take() for writer in writers] == [b"+OK\r\n", b"+OK\r\n", b":1\r\n", b"+OK\r\n"]


@pytest.mark.slow_cases
@pytest.mark.parametrize("line", USUAL)
def test_client_reply_skip_ends_before_a_shortcut(line: str) -> None:
    client = World(3).connect(0)
    client.post("CLIENT REPLY SKIP", "PING", line)
    assert len(split_replies(client.replies(1))) == 1


# --- the same as the general path

KEYS = ("a", "b", "{a}c", "cart:1", "secret")
LINES = (
    *("SET K 1", "SET K v EX 1000", "SET K 2 px 50", "SETEX K 2000 3", "PSETEX K 50 v", "SET K v PXAT 1", "GET K"),
    *("SET K v EXAT 2000000000", "SET K v EX 0", "SETEX K x v", "SET K v EX 9223372036854775", "SET K v NX GET"),
    *("SET K v NX PX 50", "SET K 1 ex 1000 xx", "SET K v NX XX", "SET K 2 KEEPTTL", "SET K v IFEQ 1", "SET K v EX NX"),
    *("MGET K", "MGET K K", "MGET K K K", "MGET", "INCR K", "INCR K", "HSET K f v", "HGET K f", "HDEL K f", "DEL K"),
    *("SADD K m", "SREM K m", "RPUSH K v", "LPOP K", "ZADD K 1 m", "ZREM K m", "PEXPIRE K 50", "EXPIRETIME K"),
    *("HPEXPIRE K 50 FIELDS 1 f", "MSET K 1 K 2", "GETDEL K", "SETBIT K 1 1", "APPEND K 1", "XADD K * f v"),
)
SETUPS: list[tuple[int, dict[str, Any], str]] = [
    (1, {"notify_keyspace_events": "Eghx"}, "HELLO 3"),
    (3, {}, "SELECT 1"),
    (5, {"conflict_resolution_prefix": "cart: siblings"}, "PING"),
    (3, {"notify_keyspace_events": "El"}, "ACL SETUSER u on nopass ~a* %R~b* ~*c %W~cart* +@all -hget; AUTH u any"),
    (3, {"read_quorum": "one", "write_quorum": "all", "maxmemory_policy": "allkeys-lfu"}, "PING"),
]


def play(seed: int, nodes: int, directives: dict[str, Any], greeting: str) -> tuple[list[object], list[object]]:
    """Send random pipelines. Return the replies and counts, and the events of each key in their order."""
    rng, world = random.Random(seed), World(nodes, delay_s=(0.0002, 0.0002), **directives)
    listener, client = listen(world), world.connect(0)
    for line in greeting.split("; "):
        client.ask(line)

    def counts() -> Counter[object]:
        found = Counter[object]()
        for process in world.processes:
            info = process.node.statistics, process.node.coordinator.statistics.keys
            found["hits"] += info[1].hits_total
            found["misses"] += info[1].misses_total
            found["errors"] += info[0].error_replies_total
        for name, entry in COMMANDS.items():
            each = entry.statistics
            found.update({(name, 0): each.calls, (name, 1): each.failed, (name, 2): each.rejected})
        return found

    before = counts()
    seen: list[object] = []
    for step in range(1, 40):
        lines = [rng.choice(LINES).replace("* f", f"{step} f").split() for _ in range(rng.randint(1, 8))]
        texts = [" ".join(rng.choice(KEYS) if word == "K" else word for word in line) for line in lines]
        # Start at the same time whichever way the commands have taken, and not while a key expires.
        world.run(1002 + step * 0.04 - world.now)
        seen += zip(texts, split_replies(client.ask(*texts)), strict=True)
    world.run(1.0)
    events = sorted(events_of(listener), key=lambda event: event[1])
    return [*seen, *sorted((counts() - before).items(), key=str)], [*events]


@pytest.mark.slow_cases
@pytest.mark.parametrize("seed", range(2 * len(SETUPS)))
def test_shortcuts_give_what_the_general_path_gives(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    setup = SETUPS[seed % len(SETUPS)]
    taken = play(seed, *setup)
    monkeypatch.setattr(session, "is_usual", lambda client: False)
    for one, other in zip(taken, play(seed, *setup), strict=True):
        assert one == other


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "classes"), list(enumerate(("x", "g", "gx", "h", "hx", "ls", "zt", "$", "n"))))
def test_some_classes_give_their_share_of_all_events(seed: int, classes: str) -> None:
    _, everything = play(seed, 3, {"notify_keyspace_events": "EAn"}, "PING")
    _, some = play(seed, 3, {"notify_keyspace_events": "E" + classes}, "PING")
    assert some
    assert some == [event for event in everything if isinstance(event, tuple) and CLASS_OF[event[0]] in classes]


# --- a blind write over an expired key


@pytest.mark.slow
@pytest.mark.parametrize("write", ["SET k 2", "SET k 2 EX 100", "MSET k 2"])
@pytest.mark.parametrize(
    ("value", "events"),
    [
        ("SET k 1 PX 20", ["expired"]),
        ("SADD k 1; PEXPIRE k 20", ["expired"]),
        ("HSET k f 1; HPEXPIRE k 20 FIELDS 1 f", ["hset", "hexpire", "hexpired"]),
    ],
)
def test_a_blind_write_over_an_expired_key_ends_it_once(write: str, value: str, events: list[str]) -> None:
    """It comes through replicas and other nodes, both before and after the leader has removed the value."""
    world = World(5, notify_keyspace_events="Exh")
    listener, clients = listen(world), [world.connect(index) for index in range(5)]
    for step in range(20):
        client = clients[step % 5]
        client.ask("DEL k", *value.split("; "))
        world.run(0.021 + 0.005 * step)
        assert client.ask(write) == b"+OK\r\n"
        world.run(0.2)
        assert events_of(listener) == [(event, "k") for event in events]


def test_a_blind_write_before_the_expiry_has_no_event_even_if_its_clock_is_ahead() -> None:
    world = World(3, notify_keyspace_events="Ex")
    listener, writer = listen(world), world.connect(follower_of(world, b"k"))
    writer.ask("SET k 1 PX 300")
    writer.process.skew_ms = 400
    writer.ask("SET k 2")
    world.run(1.0)
    assert events_of(listener) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("nodes", "read", "directives"),
    [
        (3, "GET k", {}),
        (5, "MGET k other", {}),
        (3, "LLEN k", {}),
        (3, "GET k", {"conflict_resolution_prefix": "k siblings"}),
    ],
)
def test_reads_of_an_expired_key_do_not_end_it_again(nodes: int, read: str, directives: dict[str, Any]) -> None:
    """Replicas remove the value at different times. Read repairs and version checks used to bring it back."""
    world = World(nodes, notify_keyspace_events="Ex", **directives)
    world.processes[follower_of(world, b"k")].skew_ms = -150
    world.run(2.0)
    listener, clients = listen(world), [world.connect(index) for index in range(nodes)]
    clients[0].ask("SET k v PX 300")
    world.run(0.3)
    for step in range(40):
        clients[step % nodes].ask(read)
        world.run(0.005)
    world.run(0.5)
    assert events_of(listener) == [("expired", "k")]
    assert max(process.node.statistics.expired_keys for process in world.processes) == 1


def follower_of(world: World, key: bytes) -> int:
    leader = world.processes[0].node.executor.leader_of(key)
    return next(index for index, process in enumerate(world.processes) if process.address.node != leader)


def suspect(world: World, index: int, monkeypatch: pytest.MonkeyPatch) -> None:
    node = world.processes[index].node
    monkeypatch.setattr(node.coordinator.table, "suspects", frozenset([node.executor.leader_of(b"k")]))


def downgrade(world: World, index: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(world.processes[index].node.upgrades, "is_read_by", lambda node, feature: False)


@pytest.mark.slow
@pytest.mark.parametrize("doubt", [suspect, downgrade])
@pytest.mark.parametrize("write", ["SET k 2", "SETEX k 100 2", "MSET k 2"])
def test_a_write_goes_to_a_leader_that_might_misjudge_the_expiry(
    monkeypatch: pytest.MonkeyPatch, doubt: Callable[[World, int, pytest.MonkeyPatch], None], write: str
) -> None:
    world = World(3, notify_keyspace_events="Ex")
    index = follower_of(world, b"k")
    client = world.connect(index)
    doubt(world, index, monkeypatch)
    led = count_calls(monkeypatch, type(client.process.node.dispatcher), "lead")
    client.post(write)
    world.run(0.01)
    assert len(led) == 1
