"""Commands whose keys have several leaders."""

from __future__ import annotations

import random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.support.beside_redis import Command, ask, forms
from tests.support.harness import World, split_replies
from tests.support.keyspace_alone import Leader

KEYS = [b"a", b"b", b"c", b"d"]
UNORDERED = frozenset((b"SMEMBERS", b"SINTER", b"SUNION", b"SDIFF"))
key = st.sampled_from(KEYS)
member = st.sampled_from([b"1", b"2", b"3", b"x"])
side = st.sampled_from([b"LEFT", b"RIGHT"])
commands = forms(
    "SADD key members", "RPUSH key members", "ZADD key 1 member 2 member", "SET key member", "PEXPIRE key 100000",
    "SADD key members", "RPUSH key members", "DEL key", "LRANGE key 0 -1", "SMEMBERS key", "ZRANGE key 0 -1 WITHSCORES",
    "SINTER keys", "SUNION keys", "SDIFF keys", "SINTERCARD 2 key key LIMIT 1", "SINTERCARD 9 key",
    "SINTERSTORE key keys", "SUNIONSTORE key keys", "SDIFFSTORE key keys", "SMOVE key key member",
    "SMOVE key key member", "ZUNION 2 key key WITHSCORES", "ZINTERSTORE key 2 key key WEIGHTS 2 3", "ZUNIONSTORE key 0",
    "ZRANGESTORE key key 0 0",
    "COPY key key", "COPY key key REPLACE", "COPY key key x", "RENAME key key", "RENAMENX key key",
    "LMOVE key key side side", "RPOPLPUSH key key", "LMPOP 2 key key side COUNT 2", "LMPOP 2 key key x",
    "ZMPOP 2 key key MIN",
    "SORT key ALPHA STORE key", "SORT key BY * GET # GET * ALPHA", "SORT_RO key ALPHA GET *",
    "BLPOP key key 0.001", "BLMOVE key key side side 0.001", "BRPOPLPUSH key key 0.001", "BZPOPMAX key key 0.001",
    "BLPOP key key x", "BLMPOP 0.001 2 key key side COUNT 2", "BZMPOP 0.001 2 key key MAX", "BLMPOP 0.001 2 key key x",
    "BLMOVE key key side x 0", "BITOP XOR key keys", "BITOP NOT key key", "SETBIT key 9 1", "PFADD key members",
    "PFMERGE key keys", "PFCOUNT keys", "LCS key key IDX", "GEOADD key 1 1 member 2 2 member",
    "GEOSEARCHSTORE key key FROMLONLAT 1 1 BYRADIUS 100 km", "GEORADIUS key 1 1 200 km STORE key",
    "GEORADIUSBYMEMBER key member 200 km ASC STOREDIST key",
    key=key, keys=st.lists(key, min_size=1, max_size=3), member=member,
    members=st.lists(member, min_size=1, max_size=3), side=side,
)  # fmt: skip


@pytest.fixture(scope="module")
def world() -> World:
    return World(3)


@pytest.mark.slow
@given(
    lines=st.lists(st.one_of(*commands), min_size=20, max_size=40),
    seed=st.integers(0, 100),
    resp=st.sampled_from([2, 3]),
)
@example(
    [[b"SADD", b"a", b"1"], [b"RPUSH", b"b", b"1"], [b"SMOVE", b"a", b"b", b"2"], [b"SMOVE", b"c", b"b", b"2"]], 0, 2
)
@settings(max_examples=60)
def test_replies_do_not_depend_on_the_leaders_of_the_keys(
    world: World, lines: list[Command], seed: int, resp: int
) -> None:
    alone, nodes = Leader(wall_ms=world.wall_ms), random.Random(seed)
    clients = [world.connect(index) for index in range(3)]
    for client in clients:
        client.ask(f"HELLO {resp}")
    clients[0].ask([b"DEL", *KEYS])
    for words in lines:
        ours, expected = nodes.choice(clients).ask(words), ask(alone, words, resp=resp)
        if words[0].startswith(b"B") and expected == b"$-1\r\n":
            # What Redis replies after a timeout.
            expected = b"*-1\r\n"
        if words[0] in UNORDERED:
            ours, expected = (b"\r\n".join(sorted(reply.split(b"\r\n"))) for reply in (ours, expected))
        assert ours == expected, words
    for name in KEYS:
        assert clients[0].ask([b"PTTL", name]).startswith(b":-") == (alone.db.expire_at_ms(name) is None)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_moving_elements_loses_and_repeats_none(seed: int) -> None:
    """Clients move elements between the same keys in both directions, while others take some."""
    world = World(3, seed=seed)
    clients = [world.connect(index % 3) for index in range(12)]
    names = [b"%d" % number for number in range(60)]
    clients[0].ask([b"RPUSH", b"a", *names], [b"SADD", b"s", *names])
    taken = []
    for turn in range(12):
        for number, client in enumerate(clients):
            lists = ("a b", "b a", "b c", "a c")[(turn + number) % 4]
            client.post(f"LMOVE {lists} LEFT RIGHT", f"RPOPLPUSH {lists}", f"SMOVE s t {turn}", f"SMOVE t s {turn}")
            if number % 4 == 0:
                client.post(f"LPOP {lists[0]}")
        for number, client in enumerate(clients):
            replies = split_replies(client.replies(5 if number % 4 == 0 else 4))
            assert not any(reply.startswith(b"-") for reply in replies), replies
            taken += [reply.split(b"\r\n")[1] for reply in replies[4:] if reply != b"$-1\r\n"]
    left = [word for name in "abc" for word in clients[0].ask(f"LRANGE {name} 0 -1").split(b"\r\n")[2::2]]
    assert len(taken) > 5
    assert sorted(taken + left) == sorted(names)
    assert clients[0].ask("SUNION s t").startswith(b"*60")
    assert clients[0].ask("SINTER s t") == b"*0\r\n"


@pytest.mark.slow
@pytest.mark.parametrize("line", ["LMOVE a b LEFT RIGHT", "BLMOVE a b LEFT RIGHT 0", "SMOVE s t {}"])
def test_many_clients_can_move_elements_of_one_key_at_the_same_time(line: str) -> None:
    """They did so one after the other, and with a few hundred clients most of them timed out."""
    world, numbers = World(3), [b"%d" % number for number in range(300)]
    clients = [world.connect(index % 3) for index in range(len(numbers))]
    clients[0].ask([b"RPUSH", b"a", *numbers], [b"SADD", b"s", *numbers])
    started = world.now
    for number, client in enumerate(clients):
        client.post(line.format(number))
    other = world.connect()
    other.post("LLEN a", "SCARD s")
    replies = [client.replies(1) for client in clients]
    assert sorted(replies) == sorted(
        [b":1\r\n"] * 300 if line.startswith("S") else [b"$%d\r\n%b\r\n" % (len(each), each) for each in numbers]
    )
    assert other.replies(2).count(b":") == 2
    assert world.now - started < 0.5


@pytest.mark.slow
def test_elements_that_one_client_moves_keep_their_order() -> None:
    client = World(3).connect()
    client.ask("RPUSH a 1 2 3 4 5 6 7 8 9")
    client.post(*["LMOVE a b LEFT RIGHT"] * 10)
    client.replies(10)
    assert client.ask("LRANGE b 0 -1").split(b"\r\n")[2::2] == [b"%d" % number for number in range(1, 10)]


@pytest.mark.slow
def test_only_one_of_several_clients_renames_a_key() -> None:
    world = World(3)
    clients = [world.connect(index) for index in range(3)]
    for _ in range(10):
        clients[0].ask("DEL a b c d", "RPUSH a 1 2 3")
        for client, name in zip(clients, "bcd", strict=True):
            client.post(f"RENAME a {name}")
        assert sorted(client.replies(1) for client in clients) == [b"+OK\r\n", *[b"-ERR no such key\r\n"] * 2]
        assert clients[0].ask("EXISTS a b c d") == b":1\r\n"
        clients[0].ask("DEL a b c d", "SET a 1", "SET b 2", "SET c 3")
        for client, name in zip(clients, "abc", strict=True):
            client.post(f"RENAMENX {name} d")
        assert sorted(client.replies(1) for client in clients) == [b":0\r\n", b":0\r\n", b":1\r\n"]
        assert clients[0].ask("EXISTS a b c d") == b":3\r\n"


@pytest.mark.slow
def test_a_rename_spares_what_arrives_at_its_source_meanwhile() -> None:
    """The leader took the key for unchanged if both ran in one group, and deleted it.

    Other tests did not mix different moves.
    """
    world = World(3, delay_s=(0.001, 0.001))
    mover, renamer = world.connect(0), world.connect(1)
    for delay_ms in range(20):
        mover.ask("DEL a b c", "RPUSH a new", "RPUSH b old")
        renamer.post("RENAME b c")
        world.run(delay_ms / 2000)
        mover.post("LMOVE a b LEFT RIGHT")
        assert mover.replies(1) + renamer.replies(1) == b"$3\r\nnew\r\n+OK\r\n"
        assert b"new" in mover.ask("LRANGE b 0 -1", "LRANGE c 0 -1")


def test_flushed_keys_do_not_come_back() -> None:
    client = World(3).connect()
    assert client.ask("SADD a 1", "SADD b 2", "FLUSHALL", "SUNION a b", "RENAME a b").endswith(
        b"*0\r\n-ERR no such key\r\n"
    )


@pytest.mark.slow
def test_a_node_that_dies_while_it_moves_an_element_does_not_lose_it() -> None:
    for seed in range(10):
        world = World(3, seed=seed)
        mover, other = world.connect(0), world.connect(1)
        other.ask("RPUSH a x y")
        mover.post("LMOVE a b LEFT RIGHT")
        world.run(world.rng.uniform(0, 0.012))
        world.crash(0)
        world.run(15)
        assert b"x" in other.ask("LRANGE a 0 -1", "LRANGE b 0 -1")
        assert other.ask("LPOP a") != b"$-1\r\n"


@pytest.mark.slow_cases
@pytest.mark.parametrize("line", ["LMOVE a b LEFT RIGHT", "SMOVE s b x"])
def test_a_move_that_has_timed_out_does_not_hold_its_source(line: str) -> None:
    """Other commands on it had to wait until the reservation ended by itself. Most of them timed out, too."""
    world = World(3)
    source = line.split()[1]
    world.connect().ask("RPUSH a x y", "SADD s x y")
    index = world.leader_of(source.encode())
    mover, other = world.connect((index + 1) % 3), world.connect(index)
    world.slow_s = {(index, mover.index): 2.2}
    mover.post(line)
    world.run(0.1)
    world.slow_s = {}
    assert mover.replies(1).startswith(b"-TIMEOUT")
    started = world.now
    assert other.ask(f"DEL {source}") == b":1\r\n"
    assert world.now - started < 0.5


def test_sort_finds_weights_on_other_nodes_although_the_key_keeps_siblings() -> None:
    client = World(3, conflict_resolution="siblings", replication_factor="1").connect(1)
    client.ask("RPUSH a 1 2 3", "MSET w1 3 w2 2 w3 1")
    assert client.ask("SORT a BY w* GET #") == b"*3\r\n$1\r\n3\r\n$1\r\n2\r\n$1\r\n1\r\n"


@pytest.mark.slow
def test_mget_leaves_out_a_number_that_becomes_a_list_meanwhile() -> None:
    """Replicas return the type of a number that was incremented, and then its leader is asked for the value."""
    world = World(3)
    leader = world.leader_of(b"n")
    reader, writer = world.connect((leader + 1) % 3), world.connect(leader)
    found = set()
    for step in range(60):
        writer.ask("DEL n", "INCR n")
        reader.post("MGET n")
        world.run(step * 0.0002)
        writer.post("DEL n")
        writer.post("RPUSH n x")
        found.add(reader.replies(1))
        writer.replies(2)
    assert found == {b"*1\r\n$1\r\n1\r\n", b"*1\r\n$-1\r\n"}
