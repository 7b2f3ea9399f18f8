"""Long scripts always work on copies of keys, are logged, and end soon after their clients have gone."""

from __future__ import annotations

from dataclasses import replace

import pytest

from respkv.leader.script_cache import ABANDONED_S, LOG_LINE_BYTES_MAX, LOG_LINES_MAX
from respkv.node import turns
from respkv.scripting.interpreter import sha1_of
from respkv.transport import frames
from tests.support.harness import Connection, World
from tests.support.replies import decoded
from tests.support.slow_scripts import ENDLESS, with_slow_scripts

SLOW = b"for _ = 1, 200 do redis.call('PING') end "
WRITES = ["SET {k}s 1", "INCR {k}n", "HSET {k}h f 1", "RPUSH {k}l a", "XADD {k}x 1-1 f v"]


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("is_written_again", [False, True])
def test_a_long_script_writes_after_flushdb(nodes: int, is_written_again: bool) -> None:  # noqa: FBT001
    """A key that was missing counted as changed, because the flush was later than its empty version."""
    client = with_slow_scripts(nodes).connect()
    client.ask(*WRITES, "FLUSHDB", *(WRITES if is_written_again else []))
    source = SLOW + (
        b"return {redis.call('APPEND', KEYS[1], 'x'), redis.call('INCR', KEYS[2]), "
        b"redis.call('HINCRBY', KEYS[3], 'f', 1), "
        b"redis.call('RPUSH', KEYS[4], 'b'), redis.call('DEL', KEYS[5]) + 1, redis.call('INCR', '{k}undeclared')}"
    )
    count = 1 + is_written_again
    assert client("EVAL", source, 6, "{k}s", "{k}n", "{k}h", "{k}l", "{k}x", "{k}never") == [count] * 5 + [1]
    assert decoded(client.ask("STRLEN {k}s", "GET {k}n", "LLEN {k}l", "EXISTS {k}x")) == [
        count,
        b"%d" % count,
        count,
        0,
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("meanwhile", "expected"), [("FLUSHDB", b"0"), ("SET {k}missing 10", b"15")])
def test_a_long_script_starts_again_if_a_key_is_flushed_or_created(meanwhile: str, expected: bytes) -> None:
    world = with_slow_scripts(3)
    world.thread_s = 1.0
    client = world.connect()
    client.ask("FLUSHDB", "SET {k}present 5")
    source = SLOW + b"redis.call('SET', KEYS[3], (redis.call('GET', KEYS[1]) or 0) + (redis.call('GET', KEYS[2]) or 0))"
    client.post([b"EVAL", source, b"3", b"{k}present", b"{k}missing", b"{k}sum"], "GET {k}sum")
    world.run(0.5)
    assert world.connect(1).ask(meanwhile) == b"+OK\r\n"
    assert decoded(client.replies(2)) == [None, expected]


@pytest.mark.slow
def test_a_flush_makes_no_difference_to_other_commands_on_copies() -> None:
    lines = [
        *(
            "SET s 1",
            "INCR n",
            "RPUSH l 2 1",
            "SADD set 1 2",
            "ZADD z 1 1",
            "HSET w1 f 7",
            "XADD x 1-1 f v",
            "XGROUP CREATE x g 0",
        ),
        *(
            "XREADGROUP GROUP g c STREAMS x >",
            "XADD x 2-1 f v",
            "RENAME x x2",
            "XREADGROUP GROUP g c STREAMS x2 >",
            "XPENDING x2 g",
        ),
        *(
            "RENAMENX n n2",
            "INCR n2",
            "COPY l l2",
            "LMOVE l2 l3 LEFT LEFT",
            "SMOVE set set2 2",
            "SUNIONSTORE u set set2 none",
        ),
        *(
            "ZUNIONSTORE z2 2 z u",
            "SINTERSTORE u set none",
            "SORT l GET w*->f STORE l4",
            "BITOP OR b s none",
            "PFMERGE p none",
        ),
        *(
            "MSETNX m1 1 m2 2",
            "WATCH none s",
            "MULTI",
            "INCR m1",
            "INCR m2",
            "EXEC",
            "WATCH none",
            "MULTI",
            "INCR none",
            "EXEC",
        ),
        *("EXISTS x n u", "LRANGE l4 0 -1", "ZRANGE z2 0 -1 WITHSCORES", "MGET b n2 m1 m2 none"),
    ]
    client = World(3).connect()
    before = client.ask(*lines)
    assert b"\r\n-" not in before
    assert client.ask("FLUSHDB", *lines) == b"+OK\r\n" + before


MOVE_DUE = b"""
    local jobs = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', 1e9)
    for _, job in ipairs(jobs) do
        redis.call('RPUSH', KEYS[1] .. 'ready', job)
        redis.call('ZREM', KEYS[1], job)
    end
    return #jobs
"""
JOBS = [b"%0200d" % number for number in range(1000)]


def with_backlog(world: World, *, database: int = 0) -> Connection:
    """Return a client whose node does not lead the jobs, if there is one."""
    client = world.connect((world.leader_of(b"{q}") + 1) % len(world.nodes))
    client("SELECT", database)
    client("ZADD", "{q}", 1e12, "later", *[word for job in JOBS for word in (int(job), job)])
    client("RPUSH", "{q}ready", *range(300))
    return client


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_long_script_moves_a_backlog_between_large_collections(nodes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """It was ended after half a second at each try."""
    monkeypatch.setattr("respkv.commands.internal.SECTIONS_BYTES_MAX", 50_000)
    world = with_slow_scripts(nodes)
    client, other = with_backlog(world), world.connect()
    client.begin("EVAL", MOVE_DUE, 1, "{q}")
    seen = set()
    while not client.output:
        seen.add(tuple(decoded(other.ask("MULTI", "ZCARD {q}", "LLEN {q}ready", "EXEC"))[-1]))
    assert client.receive() == 1000
    assert seen <= {(1001, 300), (1, 1300)}
    assert other("LRANGE", "{q}ready", 299, -1) == [b"299", *JOBS]
    world.run(1.0)
    held = {node.store.get(b"{q}ready") for node in world.nodes}
    assert len(held) == 1


@pytest.mark.slow
@pytest.mark.parametrize("database", [0, 1])
def test_replicas_get_more_time_for_what_a_script_has_changed_in_many_elements(database: int) -> None:
    world = with_slow_scripts(3, db1_consistency="linearizable")
    world.thread_s = 0.5
    client = with_backlog(world, database=database)
    client.begin("EVAL", MOVE_DUE, 2, "{q}", "{q}ready")
    assert world.run_until(lambda: any(node.scripts.running for node in world.nodes))
    world.run(0.4)
    # Long frames take longer than `request-timeout` from now on. Gossip overtakes them, as on a real link.
    deliver = world.deliver

    def deliver_slowly(source: str, target: str, frame: bytes) -> None:
        if all(kind == frames.GOSSIP for kind, _, _ in frames.messages(frame)):
            world._post(world.now + 0.001, world.by_node[target], (turns.PEER_FRAME, source, frame))
            return
        world.delay_s = (1.2, 1.2) if len(frame) > 100_000 else (0.001, 0.001)
        deliver(source, target, frame)

    world.deliver = deliver_slowly
    assert client.receive() == 1000
    world.run(5.0)
    assert client("ZCARD", "{q}") == 1


@pytest.mark.slow
@pytest.mark.parametrize("meanwhile", ["SET {q}ready x", "FLUSHALL"])
def test_a_long_script_starts_again_if_a_large_collection_is_replaced(meanwhile: str) -> None:
    world = with_slow_scripts(3)
    world.thread_s = 1.0
    client = with_backlog(world)
    client.begin("EVAL", MOVE_DUE, 2, "{q}", "{q}ready")
    world.run(0.5)
    assert world.connect().ask(meanwhile) == b"+OK\r\n"
    assert str(client.receive()).startswith("WRONGTYPE" if "SET" in meanwhile else "0")
    assert client("ZCARD", "{q}") == (1001 if "SET" in meanwhile else 0)


def test_a_long_script_is_ended_if_its_collections_cannot_be_copied(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("respkv.engine.plans.script.COPIED_BYTES_MAX", 100_000)
    client = with_backlog(with_slow_scripts(1))
    error = str(client("EVAL", MOVE_DUE, 1, "{q}"))
    assert "longer than 500 ms, and its collections have more than" in error
    assert (client("ZCARD", "{q}"), client("LLEN", "{q}ready")) == (1001, 300)


@pytest.mark.slow
def test_before_format_6_a_long_script_writes_whole_keys_and_has_no_large_ones() -> None:
    world = with_slow_scripts(3)
    for node in world.nodes:
        node.scripts.node = replace(node.scripts.node, want_patches=lambda: False)
    client = with_backlog(world)
    assert "on a large collection more time needs format 6" in str(client("EVAL", MOVE_DUE, 1, "{q}"))
    client.ask("SET {k}old 1", "HSET {k}h a 1")
    source = SLOW + b"redis.call('DEL', KEYS[1]) return redis.call('HINCRBY', KEYS[2], 'b', 2)"
    assert client("EVAL", source, 2, "{k}old", "{k}h") == 2
    assert decoded(client.ask("EXISTS {k}old", "HMGET {k}h a b")) == [0, [b"1", b"2"]]


@pytest.mark.slow
@pytest.mark.sources
def test_a_long_script_adds_nothing_to_large_collections_that_fill_the_memory() -> None:
    world = with_slow_scripts(1)
    client = with_backlog(world)
    client.begin("EVAL", MOVE_DUE, 2, "{q}", "{q}ready")
    assert world.run_until(lambda: bool(world.nodes[0].scripts.running))
    world.nodes[0].store.elements.limit_large = lambda _: None
    world.nodes[0].store.elements.is_full = True
    assert str(client.receive()).startswith("OOM")
    assert (client("ZCARD", "{q}"), client("LLEN", "{q}ready")) == (1001, 300)


SOURCE = b"(%b)(KEYS)" % ENDLESS
EVAL = [b"EVAL", SOURCE, b"1", b"a"]
NAME = f"script {sha1_of(SOURCE).decode()}"
ENDLESS_CALLS: dict[str, tuple[list[str | list[bytes]], str]] = {
    "EVAL": ([EVAL], NAME),
    "FCALL": (["FCALL f 1 a"], "function f"),
    "EXEC": (["MULTI", "INCR b", EVAL, "EXEC"], NAME),
}


def lines_about(world: World, name: str) -> list[str]:
    return [text for _, text in world.events if text.startswith(name)]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ENDLESS_CALLS)
@pytest.mark.parametrize("leaving", [turns.ClientClosed, turns.ClientEnded, turns.ClientLost])
def test_a_script_whose_client_has_left_is_ended_after_a_minute(kind: str, leaving: type) -> None:
    world = with_slow_scripts(2)
    world.thread_s = 1000.0
    commands, name = ENDLESS_CALLS[kind]
    client, other = world.connect(1 - world.leader_of(b"a")), world.connect()
    client.ask("SET a 1", [b"FUNCTION", b"LOAD", b"#!lua name=lib\nredis.register_function('f', %b)" % ENDLESS])
    client.post(*commands)
    world.run(1.0)
    world.arrive(client.index, leaving(client.client_id))
    world.run(ABANDONED_S - 2.0)
    assert other.ask("INCR a").startswith(b"-BUSY")
    world.run(2.5)
    assert other("INCR", "a") == 2
    first, *_, last = lines_about(world, name)
    assert first.startswith(f"{name} of client 127.0.0.1:50000 has run for 0.5 s")
    assert "has failed after 60." in last
    assert "its client has left" in last


@pytest.mark.slow
def test_the_pipeline_of_a_lost_client_ends_with_its_endless_script() -> None:
    world = with_slow_scripts(1)
    world.thread_s = 1000.0
    client = world.connect()
    client.post(EVAL, EVAL, EVAL)
    world.run(1.0)
    world.arrive(0, turns.ClientLost(client.client_id))
    world.run(ABANDONED_S + 1.0)
    assert not world.nodes[0].clients
    assert world.connect()("INCR", "a") == 1


@pytest.mark.slow
def test_a_script_runs_for_as_long_as_its_client_waits() -> None:
    world = with_slow_scripts(1)
    world.thread_s = 2.5 * ABANDONED_S
    client = world.connect()
    client.post([b"EVAL", SLOW + b"return redis.call('INCR', KEYS[1])", b"1", b"a"])
    world.run(world.thread_s + 1.0)
    assert client.take() == b":1\r\n"
    assert [line.partition("50000 ")[2].partition(" s")[0] for line in lines_about(world, "script")] == [
        "has run for 0.5",
        "has run for 60.5",
        "has run for 120.5",
        "has ended after 150.0",
    ]


def test_the_scripts_of_a_transaction_have_a_minute_together() -> None:
    """Each may stop its node for half a second."""
    world = World(1)
    ticks = iter(range(10**9))
    world.nodes[0].scripts.clock = lambda: next(ticks) / 10
    client, short = world.connect(), [b"EVAL", b"return 1", b"1", b"a"]
    reply = decoded(client.ask("MULTI", "INCR a", EVAL, "EXEC"))[-1]
    assert "it took longer than 500 ms" in str(reply)
    assert "stopped this node for" in lines_about(world, NAME)[0]
    reply = decoded(client.ask("MULTI", "INCR a", *[short] * 400, "EXEC"))[-1]
    assert "the scripts of this transaction have run for 60 s" in str(reply)
    assert client("GET", "a") is None


def test_what_a_script_logs_has_a_limit() -> None:
    world = World(1)
    world.connect()("EVAL", "local text = ('x'):rep(1e5) for _ = 1, 3000 do redis.log(redis.LOG_WARNING, text) end", 0)
    lengths = [len(line) for line in lines_about(world, "x")]
    assert lengths == [LOG_LINE_BYTES_MAX] * LOG_LINES_MAX
