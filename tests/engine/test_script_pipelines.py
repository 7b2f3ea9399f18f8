"""The pipelined scripts of one connection share rounds, and keep their order whatever happens to one of them."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.engine.table import INTERNAL
from respkv.errors import NoScriptError
from respkv.leader.internal_names import SCRIPTS, SCRIPTS_READING
from respkv.resp.writer import array
from respkv.scripting.interpreter import sha1_of
from tests.support.database_clients import connect
from tests.support.harness import Connection, World, split_replies
from tests.support.replies import decoded
from tests.support.slow_scripts import with_slow_scripts

HOP_S = 0.001
DATABASES = {"distributed": 0, "single-leader": 1, "linearizable": 2}
PUSH = b"return redis.call('RPUSH', KEYS[1], ARGV[1])"
LENGTH = b"return redis.call('LLEN', KEYS[1])"
SLOW = b"for _ = 1, 200 do redis.call('PING') end "
KEYLESS = b"return redis.call('RPUSH', '{l}', ARGV[#ARGV])"
KNOWN_ELSEWHERE = b"-- Only another node has this text.\n" + PUSH
KINDS = {
    "short": [b"EVAL", PUSH],
    "reading": [b"EVAL_RO", LENGTH],
    "long": [b"EVAL", SLOW + PUSH],
    "undeclared": [b"EVAL", b"redis.call('INCR', KEYS[1] .. redis.call('LLEN', KEYS[1])) " + PUSH],
    "failing": [b"EVAL", b"redis.call('RPUSH', KEYS[1], ARGV[1]) error('late')"],
    "undone": [b"EVAL", b"redis.call('RPUSH', KEYS[1], 'undone') redis.call('SELECT', 9)"],
    "fetched": [b"EVALSHA", sha1_of(KNOWN_ELSEWHERE)],
    "unknown": [b"EVALSHA", b"0" * 40],
    "keyless": [b"EVAL", KEYLESS, b"0"],
    "long and keyless": [b"EVAL", SLOW + KEYLESS, b"0"],
}


def client_of(world: World, database: int, *, is_at_leader: bool) -> Connection:
    world.run(0.5)
    leader = world.leader_of(world.nodes[0].context.prefix_for(database) + b"{l}")
    return connect(world, database, leader if is_at_leader else (leader + 1) % 3)


def hops_for(world: World, client: Connection, commands: list[list[bytes]]) -> tuple[list[object], int]:
    began = world.now
    return decoded(client.ask(*commands)), round((world.now - began) / HOP_S)


@pytest.mark.slow
@pytest.mark.parametrize("database", DATABASES.values(), ids=DATABASES)
@pytest.mark.parametrize("is_at_leader", [True, False], ids=["at the leader", "forwarded"])
def test_pipelined_scripts_need_no_more_rounds_than_other_commands(database: int, *, is_at_leader: bool) -> None:
    world = World(3, delay_s=(HOP_S, HOP_S), db2_consistency="linearizable")
    client = client_of(world, database, is_at_leader=is_at_leader)
    assert client("RPUSH", "{l}", "first") == 1
    world.run(0.5)
    _, pushes_hops = hops_for(world, client, [[b"RPUSH", b"{l}", b"x"], [b"LLEN", b"{l}"]] * 25)
    world.run(0.5)
    scripts = [[b"EVAL", PUSH, b"1", b"{l}", b"x"], [b"EVAL_RO", LENGTH, b"2", b"{l}", b"{l}other"]] * 25
    replies, scripts_hops = hops_for(world, client, scripts)
    assert replies == [length for length in range(27, 52) for _ in range(2)]
    # A command on one key can save its version check.
    assert scripts_hops <= pushes_hops + 6 < 30


@pytest.mark.parametrize("database", [1, 2], ids=["single-leader", "linearizable"])
def test_scripts_without_keys_share_rounds_too(database: int) -> None:
    world = World(3, delay_s=(HOP_S, HOP_S), db2_consistency="linearizable")
    client = client_of(world, database, is_at_leader=False)
    replies, hops = hops_for(world, client, [[b"EVAL", KEYLESS, b"0", b"x"]] * 50)
    assert replies == list(range(1, 51))
    assert hops < 30


@settings(max_examples=30, deadline=None)
@given(
    database=st.sampled_from(list(DATABASES.values())),
    is_at_leader=st.booleans(),
    kinds=st.lists(st.sampled_from([*KINDS, "short", "no script"]), min_size=2, max_size=12),
)
@pytest.mark.slow
def test_scripts_take_effect_in_the_order_of_their_pipeline(
    database: int, kinds: list[str], *, is_at_leader: bool
) -> None:
    world = with_slow_scripts(3, db2_consistency="linearizable")
    client = client_of(world, database, is_at_leader=is_at_leader)
    world.nodes[(client.index + 1) % 3].scripts.compile(KNOWN_ELSEWHERE)
    commands, expected, pushed = [], [], []
    for number, kind in enumerate(kinds):
        value = b"%d" % number
        commands.append([*KINDS[kind], b"1", b"{l}", value] if kind in KINDS else [b"RPUSH", b"{l}", value])
        pushed += [] if kind in {"reading", "undone", "unknown"} else [value]
        errors = {"failing": b"-ERR", "undone": b"-ERR", "unknown": b"-NOSCRIPT"}
        expected.append(errors.get(kind, b":%d" % len(pushed)))
    assert [reply.split()[0] for reply in split_replies(client.ask(*commands))] == expected
    assert client("LRANGE", "{l}", 0, -1) == pushed


@pytest.mark.slow
def test_a_long_script_does_not_reserve_the_keys_of_those_behind_it() -> None:
    world = with_slow_scripts(3)
    world.thread_s = 1.0
    client = client_of(world, 1, is_at_leader=False)
    client.post([b"EVAL", SLOW + PUSH, b"1", b"a", b"x"], [b"EVAL", PUSH, b"1", b"b", b"x"])
    world.run(0.1)
    assert connect(world, 1)("RPUSH", "b", "y") == 1
    assert client.take() == b""
    assert decoded(client.replies(2)) == [1, 2]


@pytest.mark.slow
def test_scripts_that_wait_behind_a_long_one_end_with_their_client() -> None:
    world = with_slow_scripts(3)
    world.thread_s = 1.0
    client, other = client_of(world, 1, is_at_leader=False), connect(world, 1)
    client.post([b"EVAL", SLOW + PUSH, b"1", b"a", b"1"], [b"EVAL", PUSH, b"1", b"a", b"2"])
    world.run(0.1)
    assert world.connect(client.index)("CLIENT", "KILL", "ID", client.client_id) == 1
    world.run(3.0)
    assert other("LRANGE", "a", 0, -1) == [b"1"]
    assert not world.nodes[client.index].dispatcher.client_writes.running


@pytest.mark.slow_cases
@pytest.mark.parametrize("first", ["EVAL", "SCRIPT LOAD"])
@pytest.mark.parametrize("is_one_packet", [True, False])
def test_evalsha_finds_the_text_of_the_command_before_it(first: str, *, is_one_packet: bool) -> None:
    """The leader of the EVALSHA asks for the text before the EVAL has reached its own leader."""
    world = World(3, delay_s=(HOP_S, HOP_S))
    world.run(0.5)
    key_at = {world.leader_of(key): key for key in (b"%d" % number for number in range(50))}
    client = world.connect(0)
    for index in (0, 2):
        source = b"return %d" % index
        world.slow_s[0, 1] = 0.05
        commands = [
            [b"EVAL", source, b"1", key_at[1]] if first == "EVAL" else [b"SCRIPT", b"LOAD", source],
            [b"EVALSHA", sha1_of(source), b"1", key_at[index]],
        ]
        for packet in [commands] if is_one_packet else [commands[:1], commands[1:]]:
            client.post(*packet)
            world.run(HOP_S)
        assert decoded(client.replies(2))[1] == index
    wrong = [b"EVAL", b"(", b"1", key_at[1]], [b"EVALSHA", sha1_of(b"("), b"1", key_at[2]]
    assert [reply.split()[0] for reply in split_replies(client.ask(*wrong))] == [b"-ERR", b"-NOSCRIPT"]


@pytest.mark.slow
@pytest.mark.parametrize("database", DATABASES.values(), ids=DATABASES)
@pytest.mark.parametrize("is_at_leader", [True, False], ids=["at the leader", "forwarded"])
def test_an_unknown_script_fails_alone_in_its_transaction(database: int, *, is_at_leader: bool) -> None:
    world = World(3, db2_consistency="linearizable")
    client = client_of(world, database, is_at_leader=is_at_leader)
    world.nodes[(client.index + 1) % 3].scripts.compile(KNOWN_ELSEWHERE)
    calls = [
        [b"EVALSHA", b"0" * 40],
        KINDS["fetched"],
        [b"EVALSHA", b"F" * 40],
        [b"EVALSHA", sha1_of(PUSH)],
        [b"EVAL", PUSH],
        [b"EVALSHA", sha1_of(PUSH)],
    ]
    client.ask("MULTI", "RPUSH {l} first", *([*call, b"1", b"{l}", b"x"] for call in calls))
    unknown = NoScriptError().reply()
    assert client.ask("EXEC") == array([b":1\r\n", unknown, b":2\r\n", unknown, unknown, b":3\r\n", b":4\r\n"])
    assert client("LLEN", "{l}") == 4


def test_a_leader_of_an_earlier_release_gets_the_scripts_one_by_one() -> None:
    world = World(3)
    client = client_of(world, 0, is_at_leader=False)
    client.post(*([b"EVAL", PUSH, b"1", b"{l}", b"x"] for _ in range(5)))
    with pytest.MonkeyPatch.context() as patch:
        patch.delitem(INTERNAL, SCRIPTS)
        patch.delitem(INTERNAL, SCRIPTS_READING)
        assert decoded(client.replies(5)) == [1, 2, 3, 4, 5]


@pytest.mark.slow
def test_scripts_that_may_have_run_are_not_sent_again() -> None:
    world = World(3, read_quorum="one", write_quorum="one")
    client = client_of(world, 0, is_at_leader=False)
    assert client("RPUSH", "{l}", "first") == 1
    world.slow_s[world.leader_of(b"{l}"), client.index] = 2.5
    replies = split_replies(client.ask(*([b"EVAL", PUSH, b"1", b"{l}", b"x"] for _ in range(3))))
    assert [reply.split()[0] for reply in replies] == [b"-TIMEOUT"] * 3
    world.slow_s.clear()
    world.run(6.0)
    assert client("LLEN", "{l}") == 4


@pytest.mark.slow
def test_a_long_pipeline_without_a_quorum_is_refused_script_by_script() -> None:
    world = World(3)
    world.crash(1)
    world.crash(2)
    world.run(5.0)
    client = world.connect()
    script = [b"EVAL", PUSH, b"1", b"l", b"x"]
    # In the short one, the last command waits for a script that is refused in the same turn.
    for commands in ([script] * 1000, [script, [b"EVAL", KEYLESS, b"0", b"x"]]):
        assert [reply.split()[0] for reply in split_replies(client.ask(*commands))] == [b"-NOQUORUM"] * len(commands)


@pytest.mark.slow
def test_scripts_of_a_transaction_go_on_without_their_client() -> None:
    world = with_slow_scripts(3)
    world.thread_s = 1.0
    client, other = client_of(world, 0, is_at_leader=False), world.connect()
    scripts = [b"EVAL", SLOW + PUSH, b"1", b"{l}", b"1"], [b"EVAL", PUSH, b"1", b"{l}", b"2"]
    client.post("MULTI", "SET elsewhere x", *scripts, "EXEC")
    world.run(0.1)
    assert world.connect(client.index)("CLIENT", "KILL", "ID", client.client_id) == 1
    world.run(3.0)
    assert other("LRANGE", "{l}", 0, -1) == [b"1", b"2"]


@pytest.mark.slow
@pytest.mark.parametrize("database", DATABASES.values(), ids=DATABASES)
def test_the_events_of_scripts_keep_their_order(database: int) -> None:
    world = World(3, db2_consistency="linearizable", notify_keyspace_events="KA")
    client, listener = client_of(world, database, is_at_leader=False), world.connect()
    listener("SUBSCRIBE", f"__keyspace@{database}__:{{l}}")
    world.run(0.1)
    names = [b"rpush", b"lpush"] * 3
    client.ask(*([b"EVAL", b"return redis.call(ARGV[1], KEYS[1], 'x')", b"1", b"{l}", name] for name in names))
    world.run(0.1)
    assert [message[-1] for message in decoded(listener.take())] == names


@pytest.mark.slow
def test_the_leader_stops_after_long_replies() -> None:
    world = World(3, delay_s=(HOP_S, HOP_S))
    client = client_of(world, 0, is_at_leader=False)
    source = b"redis.call('INCR', KEYS[1]) return string.rep('x', 600000)"
    client.post(*([b"EVAL", source, b"1", b"{l}"] for _ in range(6)))
    keyspace = world.nodes[world.leader_of(b"{l}")].executor.keyspace
    world.run_until(lambda: keyspace.exists(b"{l}"))
    assert keyspace.string(b"{l}") == b"2"
    assert len(decoded(client.replies(6))) == 6
