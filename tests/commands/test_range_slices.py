"""A range of a sorted set that is too large for one step is removed in slices, which its connection does not see."""

from __future__ import annotations

from itertools import chain

import pytest

from respkv.commands.sorted_sets import slices
from respkv.datatypes.elements import sections
from respkv.engine.forwarding import Forwarding
from respkv.engine.table import COMMANDS, INTERNAL
from respkv.keyspace.limits import TOO_LARGE
from respkv.leader.internal_names import RANGE, SLICE
from respkv.node import turns
from tests.support.harness import Connection, World, split_replies

COUNT, REMOVED = 600, 300
REMOVAL = "ZREMRANGEBYSCORE {k}z 100 399"


@pytest.fixture(autouse=True)
def small_sizes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 8)
    monkeypatch.setattr(slices, "MEMBERS_MAX", 20)


def filled(count: int = 3, *, database: int = 0, is_scored: bool = True, **directives: str) -> World:
    """Return a cluster in which `{k}z` does not fit."""
    world = World(count, **directives)
    client = world.connect()
    client("SELECT", database)
    assert client("ZADD", "{k}z", *chain(*[(at * is_scored, f"m{at:03}") for at in range(COUNT)])) == COUNT
    world.run(0.1)
    for node in world.nodes:
        node.executor.limits.gathered_bytes_max = 5000
    return world


def client_at(world: World, place: str) -> Connection:
    node = world.nodes[0]
    leader = world.leader_of(b"{k}z")
    partition = node.store.partition(b"{k}z")
    others = {each.coordinator.table.holds[partition]: at for at, each in enumerate(world.nodes) if at != leader}
    return world.connect(leader if place == "leader" else others[place == "replica"])


def size_at(world: World, index: int) -> int:
    return world.nodes[index].executor.keyspace.collection(b"{k}z").count()


def half_done(world: World) -> Connection:
    client = client_at(world, "replica")
    client.post(REMOVAL)
    assert world.run_until(lambda: size_at(world, client.index) <= COUNT - 100)
    return client


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("count", "place", "removal"),
    [
        (1, "leader", REMOVAL),
        (4, "leader", "ZREMRANGEBYRANK {k}z 100 -201"),
        (4, "replica", "zremrangebylex {k}z (m099 [m399"),
        (4, "other", REMOVAL),
    ],
)
def test_a_pipeline_sees_the_whole_removal(count: int, place: str, removal: str) -> None:
    client = client_at(filled(count, is_scored="lex" not in removal), place)
    script = [b"EVAL", b"return redis.call('ZCARD', '{k}z')", b"1", b"{k}other"]
    replies = client.ask("ZCARD {k}z", removal, script, "ZADD {k}z 399 m399", "ZCARD {k}z", "ZRANGE {k}z 99 100")
    assert split_replies(replies)[:5] == [b":600\r\n", b":300\r\n", b":300\r\n", b":1\r\n", b":301\r\n"]
    assert b"m099" in replies
    assert b"m100" not in replies


@pytest.mark.slow
@pytest.mark.parametrize("directive", ["shard_port", "standalone_port"])
def test_the_other_ports_have_slices(directive: str) -> None:
    client = filled(**{directive: "7301"}).connect(port=7301)
    assert client.ask(REMOVAL, "ZCARD {k}z") == b":300\r\n:300\r\n"
    assert client.process.node.context.clients[client.client_id].mode.kind


def test_each_slice_takes_a_turn_and_few_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slices, "BYTES_MAX", 100)
    world = filled(1)
    client, sizes = world.connect(), [COUNT]
    client.post(REMOVAL)
    assert world.run_until(lambda: sizes.append(size_at(world, 0)) or bool(client.output))
    assert max(map(int.__sub__, sizes, sizes[1:], strict=False)) <= 10
    assert sizes[-1] == COUNT - REMOVED


@pytest.mark.slow
def test_members_that_are_written_meanwhile_stay_and_a_new_leader_goes_on() -> None:
    world = filled()
    client = half_done(world)
    other = world.connect(client.index)
    assert other.ask("ZADD {k}z 398 m398 397.5 new 100 m100", "ZINCRBY {k}z 0.5 m396") == b":2\r\n$5\r\n396.5\r\n"
    world.crash(world.leader_of(b"{k}z"))
    assert client.replies(1) == b":300\r\n"
    assert other("ZRANGEBYSCORE", "{k}z", 100, 399) == [b"m100", b"m396", b"new", b"m398"]


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["DEL {k}z", "PEXPIRE {k}z 0", "FLUSHALL"])
def test_a_key_that_was_written_anew_keeps_its_members(ending: str) -> None:
    world = filled()
    client = half_done(world)
    world.connect(client.index)("CLIENT", "PAUSE", 5000, "WRITE")
    other = client_at(world, "leader")
    assert other.ask(ending, "ZADD {k}z 399 m399").endswith(b":1\r\n")
    assert not client.output
    assert 100 <= int(client.replies(1)[1:]) < REMOVED
    assert other("ZRANGE", "{k}z", 0, -1) == [b"m399"]


@pytest.mark.slow
def test_two_removals_count_each_member_once() -> None:
    world = filled()
    clients = [client_at(world, "replica"), client_at(world, "leader")]
    for client in clients:
        client.post(REMOVAL)
    assert sum(int(client.replies(1)[1:]) for client in clients) == REMOVED


@pytest.mark.slow
def test_a_pipeline_that_never_drains_keeps_no_finished_removals() -> None:
    world = filled(4, maxmemory="100mb")
    client = client_at(world, "other")
    session = world.nodes[client.index].clients[client.client_id]
    client.post(*[f"ZREMRANGEBYRANK {{k}}{number} 0 1" for number in range(600)])
    assert world.run_until(lambda: session.order._removals)
    assert not world.run_until(lambda: len(session.order._removals) > len(session.pending), within_s=0.2)
    assert client.replies(600) == b":0\r\n" * 600


@pytest.mark.slow
def test_an_error_says_that_a_part_was_removed() -> None:
    world = filled()
    client = half_done(world)
    for index in {0, 1, 2} - {client.index}:
        world.crash(index)
    reply = client.replies(1)
    assert reply.startswith(b"-TIMEOUT a part of the command may have taken effect")
    assert reply.endswith(b"; at least 80 of the 300 members of the range were removed\r\n")
    assert b"nothing was done" not in reply


@pytest.mark.slow
def test_a_removal_ends_although_its_client_has_left() -> None:
    world = filled()
    client = half_done(world)
    world.arrive(client.index, turns.ClientClosed(client.client_id))
    world.run(1)
    assert [size_at(world, index) for index in range(3)] == [COUNT - REMOVED] * 3


@pytest.mark.slow
def test_others_see_one_command_and_one_event_after_the_last_slice() -> None:
    world = filled(notify_keyspace_events="KA")
    client = client_at(world, "replica")
    subscriber, monitor, caching = (world.connect(client.index) for _ in range(3))
    subscriber.ask("PSUBSCRIBE __keyspace*")
    caching.ask("HELLO 3", "CLIENT TRACKING ON", "ZSCORE {k}z m399")
    client.ask("ACL SETUSER cleaner on nopass ~{k}z +zremrangebyscore +zcard +client", "AUTH cleaner any")
    assert client.ask("ZREMRANGEBYRANK {k}z 0 399", "@slice {k}z").count(b"-") == 2
    monitor.ask("MONITOR")
    client.post("CLIENT REPLY SKIP", REMOVAL, "ZCARD {k}z")
    assert world.run_until(lambda: bool(subscriber.output))
    assert size_at(world, world.leader_of(b"{k}z")) == COUNT - REMOVED
    world.run(1)
    assert client.take() == b":300\r\n"
    assert [each.split()[-1] for each in split_replies(subscriber.take())] == [b"zremrangebyscore"]
    assert [line.split()[3] for line in monitor.take().splitlines()][-2:] == [b'"ZREMRANGEBYSCORE"', b'"ZCARD"']
    assert b"invalidate" in caching.take()


@pytest.mark.slow
def test_a_slice_that_empties_the_key_deletes_it() -> None:
    world = filled(notify_keyspace_events="KA")
    subscriber, other = world.connect(), client_at(world, "leader")
    other("EXPIRE", "{k}z", 1000)
    client = half_done(world)
    world.connect(client.index)("CLIENT", "PAUSE", 1000, "WRITE")
    assert other.ask("ZPOPMIN {k}z 100", "ZREMRANGEBYSCORE {k}z 400 +inf").endswith(b":200\r\n")
    world.run(0.1)
    subscriber.ask("PSUBSCRIBE __keyspace*")
    assert client.replies(1) == b":300\r\n"
    world.run(0.1)
    assert [each.split()[-1] for each in split_replies(subscriber.take())] == [b"zremrangebyscore", b"del"]
    assert other.ask("EXISTS {k}z", "ZADD {k}z 1 a", "TTL {k}z") == b":0\r\n:1\r\n:-1\r\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    "commands",
    [
        ["MULTI", REMOVAL, "EXEC"],
        ["MULTI", "INCR elsewhere", REMOVAL, "EXEC"],
        [[b"EVAL", b"return redis.call(unpack(ARGV))", b"1", b"{k}z", *REMOVAL.encode().split()]],
        ["SELECT 1", REMOVAL],
    ],
)
def test_transactions_scripts_and_linearizable_databases_have_no_slices(commands: list[str]) -> None:
    client = filled(database=int("SELECT 1" in commands), db1_consistency="linearizable").connect()
    assert TOO_LARGE.encode() in client.ask(*commands)
    assert client("ZCARD", "{k}z") == COUNT


@pytest.mark.slow
def test_a_node_with_more_memory_than_the_leader_uses_slices_only_if_no_later_command_has_begun() -> None:
    world = filled()
    client = client_at(world, "replica")
    world.nodes[client.index].executor.limits.gathered_bytes_max = 0
    refusal, size = split_replies(client.ask(REMOVAL, "ZCARD {k}z"))
    assert (TOO_LARGE.encode() in refusal, size) == (True, b":600\r\n")
    client = half_done(world)
    client.post("ZCARD {k}z")
    assert client.replies(2) == b":300\r\n:300\r\n"


def test_a_pipeline_on_a_key_that_fits_is_not_held() -> None:
    world = filled()
    client = client_at(world, "replica")
    client.post("ZREMRANGEBYSCORE {k}small 0 1", "ZADD {k}small 1 a")
    assert not world.nodes[client.index].context.clients[client.client_id].backlog


@pytest.mark.slow_cases
@pytest.mark.parametrize("earlier", ["leader", "node of the client"])
def test_beside_a_release_without_slices_the_refusal_stays(earlier: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if earlier == "leader":
        serve = Forwarding._serve

        def without_slices(*arguments: object) -> None:
            with monkeypatch.context() as patch:
                patch.delitem(INTERNAL, RANGE)
                patch.delitem(INTERNAL, SLICE)
                serve(*arguments)

        monkeypatch.setattr(Forwarding, "_serve", without_slices)
    else:
        monkeypatch.setattr(COMMANDS["ZREMRANGEBYSCORE"], "has_slices", False)
    client = client_at(filled(), "replica")
    assert str(client(*REMOVAL.split())) == f"ERR {TOO_LARGE}: use {COMMANDS['ZREMRANGEBYSCORE'].instead}"
    assert client("ZCARD", "{k}z") == COUNT
