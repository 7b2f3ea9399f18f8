"""Pipelined transactions share their rounds, and are a barrier for all other commands of their connection."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import pytest

from respkv.engine.plans import transaction
from respkv.engine.table import COMMANDS
from respkv.node.clients import session
from tests.support.database_clients import connect
from tests.support.harness import Connection, World, split_replies
from tests.support.replies import decoded
from tests.support.slow_scripts import with_slow_scripts

pytestmark = pytest.mark.slow_cases

HOP_S = 0.001


def multi(*lines: str) -> list[str]:
    return ["MULTI", *lines, "EXEC"]


def each_alone(*lines: str) -> list[str]:
    """Return a pipeline with a transaction for each command."""
    return [part for line in lines for part in multi(line)]


def outcomes(replies: bytes) -> list[bytes]:
    """Return the first word of the reply to each transaction of `each_alone`, or of its command."""
    return [reply.removeprefix(b"*1\r\n").split()[0] for reply in split_replies(replies)[2::3]]


def cluster(count: int = 3, **directives: Any) -> World:
    return World(count, delay_s=(HOP_S, HOP_S), **({"transactions_in_any_order": "yes"} | directives))


def key_led_by(world: World, index: int) -> str:
    return next(f"k{number}" for number in range(1000) if world.leader_of(b"k%d" % number) == index)


def under_way(client: Connection) -> int:
    """Return how many commands of a client have begun and have no reply."""
    return sum(slot[0] is None for slot in client.process.node.context.clients[client.client_id].pending)


@pytest.mark.slow
@pytest.mark.parametrize("greeting", ["PING", "SELECT 1", "HELLO 3", "AUTH app any"])
def test_sixteen_transactions_take_the_rounds_of_one_and_get_one_packet(greeting: str) -> None:
    world = cluster()
    client = world.connect(0)
    client.ask("ACL SETUSER app on nopass ~k* +@all -@dangerous", greeting)
    pipeline = [line for number in range(16) for line in multi(f"INCR k{number}", f"EXPIRE k{number} 60")]
    for _ in range(2):
        client.ask(*pipeline)  # The window of the connection grows.
    began = world.now
    client.post(*pipeline)
    assert under_way(client) == 16
    assert world.run_until(lambda: bool(client.output))
    assert decoded(client.take()) == [b"OK", b"QUEUED", b"QUEUED", [3, 1]] * 16
    assert world.now - began < 7 * HOP_S


@pytest.mark.parametrize(("database", "tag", "overlap_count"), [(0, "", 1), (0, "{t}", 4), (1, "", 4)])
def test_by_default_only_transactions_overlap_that_keep_their_order(database, tag, overlap_count) -> None:
    world = World(3, delay_s=(HOP_S, HOP_S))
    client = connect(world, database)
    pipeline = each_alone(*[f"INCR {tag}k{number}" for number in range(4)])
    client.ask(*pipeline)
    client.post(*pipeline)
    assert under_way(client) == overlap_count
    world.run(0.1)
    assert outcomes(client.take()) == [b":2"] * 4


def test_by_default_a_job_is_not_queued_before_the_transaction_with_its_data() -> None:
    world = World(3, delay_s=(HOP_S, HOP_S))
    data, queue = key_led_by(world, 1), key_led_by(world, 0)
    client = world.connect(0)
    client.post(*each_alone(f"SET {data} 1", f"LPUSH {queue} job"))
    store = world.nodes[0].store

    def has(key: str) -> bool:
        return bool(store.held(store.layout.partition(key.encode()), key.encode()))

    assert world.run_until(lambda: has(queue))
    assert has(data)


@pytest.mark.parametrize(
    "lines",
    [
        ["GET b"],
        ["SET other 1"],
        ["INCR b"],
        ["PUBLISH news b"],
        ["SELECT 1", *multi("INCR b")],
        ["WATCH b", *multi("INCR b")],
        ["EVAL return(1) 1 other"],
        multi("INCR b", "PUBLISH news b"),
        multi("INCR b", "PING"),
        multi("SELECT 1", "INCR b"),
        multi("EVAL return(1) 1 b"),
        multi("INCR a", "INCR b"),
        multi("INCR b", "INCR"),
        ["MULTI", "INCR b", "DISCARD"],
        multi(),
    ],
    ids=", ".join,
)
def test_all_else_waits_for_transactions(lines: list[str]) -> None:
    world = cluster()
    client, statistics = world.connect(0), world.nodes[0].statistics
    before = statistics.commands_total
    client.post(*each_alone("INCR a", "INCR b"), *lines)
    assert under_way(client) == 2
    assert statistics.commands_total - before == 4 + (lines[0] == "MULTI")
    assert len(split_replies(client.replies(6 + len(lines)))) == 6 + len(lines)


@pytest.mark.slow
@pytest.mark.parametrize("line", ["SET other 1", "GET b", "INCR other", "WATCH other", "BLPOP other 0.05"])
def test_transactions_wait_for_all_else(line: str) -> None:
    client = cluster().connect(0)
    client.post(line, *each_alone("INCR a", "INCR b"))
    assert under_way(client) == 1
    assert decoded(client.replies(7))[3::3] == [[1], [1]]


@pytest.mark.parametrize(
    "greeting",
    ["SELECT 2", "HELLO 3; CLIENT TRACKING ON", "WATCH a", "RESPKV QUORUM R 3", "CONFIG SET slowlog-log-slower-than 0"],
)
def test_transactions_of_special_connections_run_one_by_one(greeting: str) -> None:
    client = cluster(db2_consistency="linearizable").connect(0)
    assert not any(reply.startswith(b"-") for reply in split_replies(client.ask(*greeting.split("; "))))
    client.post(*each_alone("INCR a", "INCR a"))
    assert under_way(client) == 1
    assert outcomes(client.replies(6)) == [b":1", b":2"]


def test_monitor_shows_each_transaction_whole() -> None:
    world = cluster()
    monitor = world.connect(0)
    monitor.ask("MONITOR")
    world.connect(0).ask(*each_alone("INCR a", "INCR b"))
    shown = [line.split(b'"')[1] for line in split_replies(monitor.take())]
    assert shown == [b"MULTI", b"INCR", b"EXEC"] * 2


@pytest.mark.slow
def test_a_pause_in_the_same_packet_holds_a_transaction() -> None:
    world = cluster()
    client = world.connect(0)
    client.post("CLIENT PAUSE 500 WRITE", *multi("INCR a"))
    world.run(0.3)
    assert world.connect(1)("GET", "a") is None
    assert decoded(client.replies(4))[-1] == [1]


def test_a_transaction_of_a_later_turn_waits() -> None:
    client = cluster().connect(0)
    client.post(*multi("INCR a"))
    client.post(*each_alone("INCR a", "INCR a"))
    assert under_way(client) == 1
    assert outcomes(client.replies(9)) == [b":1", b":2", b":3"]


@pytest.mark.parametrize("hops", range(5))
def test_transactions_on_a_key_keep_their_order_when_its_leader_dies(hops: int) -> None:
    world = cluster()
    client, key = world.connect(0), key_led_by(world, 1)
    client.post(*each_alone(*[f"RPUSH {key} {number}" for number in range(20)]))
    world.run((hops + 0.5) * HOP_S)
    world.crash(1)
    found = outcomes(client.replies(60))
    pushed = [int(value) for value in client("LRANGE", key, 0, -1)]
    assert pushed == sorted(set(pushed))
    assert all(number in pushed if each.startswith(b":") else each == b"-TIMEOUT" for number, each in enumerate(found))
    assert pushed[-1] == 19


def test_a_silent_leader_fails_only_its_own_transactions() -> None:
    world = cluster()
    client, silent, near = world.connect(0), key_led_by(world, 1), key_led_by(world, 0)
    world.slow_s[0, 1] = 60.0
    replies = client.ask(*each_alone(f"INCR {near}", f"INCR {silent}", f"INCR {near}", f"INCR {silent}"))
    assert outcomes(replies) == [b":1", b"-TIMEOUT", b":2", b"-TIMEOUT"]


def test_close_on_timeout_ends_the_replies_at_the_failure_and_begins_nothing_more() -> None:
    world = cluster(close_on_timeout="port")
    client, silent, near = world.connect(0), key_led_by(world, 1), key_led_by(world, 0)
    world.slow_s[0, 1] = 60.0
    replies = client.ask(*each_alone(f"INCR {near}", f"INCR {silent}", f"INCR {near}"), f"DEL {near}")
    assert (decoded(replies), client.is_closed) == ([b"OK", b"QUEUED", [1], b"OK", b"QUEUED"], True)
    assert world.connect(0)("GET", near) == b"2"


def test_transactions_without_a_quorum_are_refused_one_by_one() -> None:
    world = cluster()
    world.crash(1)
    world.crash(2)
    world.run(5.0)
    assert outcomes(world.connect(0).ask(*each_alone("INCR a", "INCR b"))) == [b"-NOQUORUM"] * 2


def test_transactions_keep_their_order_behind_a_long_script() -> None:
    world = with_slow_scripts(3)
    world.thread_s = 0.5
    script = b"for _ = 1, 200 do redis.call('PING') end return redis.call('RPUSH', KEYS[1], 's')"
    connect(world, 1).post([b"EVAL", script, b"1", b"a"])
    world.run(0.1)
    replies = connect(world, 1).ask(*multi("RPUSH a 1", "RPUSH b 1"), *multi("RPUSH b 2"))
    assert [reply for reply in decoded(replies) if isinstance(reply, list)] == [[2, 1], [2]]


@pytest.mark.slow
@pytest.mark.parametrize(("database", "tag"), [(1, ""), (0, "{t}")])
@pytest.mark.parametrize("write", ["SET {} 1", "INCR {}"])
@pytest.mark.parametrize("node", range(3))
def test_no_transaction_overtakes_one_that_waits_for_a_long_script(
    database: int, tag: str, write: str, node: int
) -> None:
    world = with_slow_scripts(3)
    world.thread_s = 0.5
    first, reserved, last = (tag + name for name in "abc")
    scripter, client, reader = (world.connect(index) for index in (0, node, 1))
    for each in (scripter, client, reader):
        each("SELECT", database)
    script = b"for _ = 1, 200 do redis.call('PING') end return redis.call('INCR', KEYS[1])"
    scripter.post([b"EVAL", script, b"1", reserved.encode()])
    world.run(0.1)
    client.post(*each_alone(*[write.format(key) for key in (first, reserved, last)]))
    world.run(0.1)
    assert reader("MGET", first, reserved, last) == [b"1", None, None]
    assert not any(outcome.startswith(b"-") for outcome in outcomes(client.replies(9)))
    assert reader("GET", last) == b"1"


@pytest.mark.slow
def test_a_full_database_refuses_only_the_transactions_that_add() -> None:
    world = cluster(db1_maxmemory="1mb", db1_maxmemory_policy="noeviction")
    client = connect(world, 1)
    client("SET", "long", b"x" * (2 << 20))
    world.run(1.0)
    replies = client.ask(*each_alone("STRLEN a", "INCR a", "DEL long"))
    assert outcomes(replies) == [b":0", b"-EXECABORT", b":1"]
    assert b"OOM" in replies


@pytest.mark.slow
def test_wait_is_about_the_transaction_that_was_sent_last() -> None:
    world = cluster()
    client, far, near = world.connect(0), key_led_by(world, 1), key_led_by(world, 0)
    world.slow_s[1, 0] = 0.02
    client.ask(*each_alone(f"INCR {far}", f"INCR {near}"))
    node = world.nodes[0]
    assert node.context.clients[client.client_id].last_led == node.executor.partition(near.encode())


def test_a_leader_that_returns_too_few_replies_causes_an_error() -> None:
    world = World(1)
    context, client = world.nodes[0].context, world.connect(0)
    queued = [(COMMANDS["GET"], [b"GET", b"a"])]
    reply = transaction.reply_to_exec(context, context.clients[client.client_id], queued, b"*0\r\n", started=0.0)
    assert reply.startswith(b"-ERR")


# --- the same as the general path

KEYS = ("a", "b", "{a}c", "cart:1", "secret")
LINES = (
    *("SET K 1", "SET K v EX 1000", "GET K", "INCR K", "INCR K", "EXPIRE K 1000", "DEL K", "MGET K K", "MSET K 1 K 2"),
    *("RPUSH K v", "LPOP K", "BLPOP K 0.001", "LMPOP 1 K LEFT", "RENAME K K", "HSET K f v", "HGETALL K", "TYPE K"),
    *("PFCOUNT K", "SORT K", "OBJECT ENCODING K", "INCR", "NOSUCH", "PING", "WATCH K", "UNWATCH", "MULTI", "DISCARD"),
)
SETUPS: list[tuple[int, dict[str, Any], str]] = [
    (1, {}, "HELLO 3"),
    (3, {}, "SELECT 1"),
    (5, {"conflict_resolution_prefix": "cart: siblings"}, "PING"),
    (5, {"cluster_redirect": "yes"}, "PING"),
    (3, {}, "ACL SETUSER u on nopass ~a* %R~b* ~*c %W~cart* +@all -type; AUTH u any"),
    (3, {"maxmemory_policy": "allkeys-lfu"}, "PING"),
]


def play(seed: int, nodes: int, directives: dict[str, Any], greeting: str) -> list[object]:
    """Send random pipelines of transactions. Return the replies, the counts, and the events of each key."""
    directives = directives | {"transactions_in_any_order": "yes" if seed % 3 else "no"}
    rng, world = random.Random(seed), World(nodes, delay_s=(0.0002, 0.0002), notify_keyspace_events="KA", **directives)
    listener, client = world.connect(0), world.connect(0)
    listener.ask("PSUBSCRIBE __keyspace*")
    client.ask(*greeting.split("; "))

    def counts() -> Counter[object]:
        statistics = world.nodes[0].statistics
        found = Counter[object](all=statistics.commands_total, errors=statistics.error_replies_total)
        for name, entry in COMMANDS.items():
            each = entry.statistics
            found.update({(name, 0): each.calls, (name, 1): each.failed, (name, 2): each.rejected})
        return found

    def draw() -> str:
        return " ".join(rng.choice(KEYS) if word == "K" else word for word in rng.choice(LINES).split())

    before = counts()
    seen: list[object] = []
    for _ in range(20):
        lines = []
        for _ in range(rng.randint(1, 6)):
            lines += multi(*[draw() for _ in range(rng.choice((1, 1, 2, 3)))]) if rng.random() < 0.8 else [draw()]
        seen += zip(lines, split_replies(client.ask(*lines)), strict=True)
    world.run(0.1)
    events = sorted(decoded(listener.take()), key=lambda message: message[2])
    return [*seen, *events, *sorted((counts() - before).items(), key=str)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(len(SETUPS)))
def test_the_quick_way_gives_what_the_general_path_gives(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    taken = play(seed, *SETUPS[seed])
    monkeypatch.setattr(session, "is_usual", lambda client: False)
    assert taken == play(seed, *SETUPS[seed])
