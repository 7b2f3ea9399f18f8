"""Keys that keep siblings: which values a write replaces."""

from __future__ import annotations

import random
from base64 import urlsafe_b64decode, urlsafe_b64encode
from itertools import product

import pytest

from respkv.engine import read_contexts
from respkv.engine.read_contexts import AGE_MAX_S, CONTEXT_BYTES_MAX
from respkv.node import turns
from respkv.versions.records import siblings_in
from respkv.versions.vectors import encode_context, take_apart
from tests.support.harness import Connection, World
from tests.support.script import ask, play, siblings


@pytest.fixture(params=[3, 5])
def world(request: pytest.FixtureRequest) -> World:
    return World(request.param, conflict_resolution="siblings", read_quorum="2", write_quorum="2")


def context_and_values(client: Connection, key: str) -> tuple[bytes, set[bytes]]:
    ((context, values),) = ask(client, f"RESPKV SIBLINGS {key}")
    return context, set(values)


SCRIPTS = {
    "a string replaces a collection, and a collection a deleted string": """
        0 HSET k f v -> 1
        1 GET k -> -WRONGTYPE Operation against a key holding the wrong kind of value
        1 SET k old -> OK
        k = old
        2 DEL k -> 1
        0 SADD k a -> 1
        1 DEL k -> 1
        2 SET k new -> OK
        k = new
    """,
    "clients that have read the same value leave both of theirs": """
        0 SET k old -> OK
        0 GET k -> old
        1 GET k -> old
        0 SET k left -> OK
        1 SET k right -> OK
        k = left right
        0 GET k -> right
        1 GET k -> right
        2 GET k -> right
        2 SET k both -> OK
        k = both
    """,
    "a successful SET uses up what was read": """
        0 SET k old | GET k
        1 SET k other
        0 SET k first
        k = other first
        0 SET k second
        k = second
    """,
    "a client that asks for the length of a value has not read it": """
        0 SET k old | GET k
        1 SET k other
        0 STRLEN k | SET k first -> 5 OK
        k = other first
    """,
    "a client whose read was refused has not read it": """
        0 SET k old | GET k
        1 SET k other
        0 GETRANGE k 0 end -> -ERR value is not an integer or out of range
        0 SET k first
        k = other first
    """,
    "a client that found nothing replaces nothing": """
        0 GET k -> nil
        1 GET k -> nil
        0 SET k left
        1 SET k right
        k = left right
    """,
    "MSET replaces what was read of each key": """
        0 MGET a b c d e f
        1 MGET a b c d e f
        0 MSET a left b left c left d left e left f left -> OK
        1 MSET a right b right c right d right e right f right -> OK
        a = left right
        b = left right
        c = left right
        d = left right
        e = left right
        f = left right
    """,
    "MSET uses up what was read of each key": """
        0 MSET a 0 b 0 | MGET a b
        0 MSET a 1 b 1
        0 MSET a 2 b 2
        a = 2
        b = 2
    """,
    "MSET does not replace what was read of another key with the same tag": """
        0 MSET {t}a old {t}b old
        0 GET {t}b -> old
        1 GET {t}b | SET {t}b other -> old OK
        1 SET {t}a new
        0 GET {t}a -> new
        0 MSET {t}a 0 {t}b 0 -> OK
        {t}a = 0
        {t}b = 0 other
    """,
    "each sibling has its own expiry": """
        0 GET k
        1 GET k
        0 SET k long
        1 SET k short PX 1000
        0 GET k -> short
        wait 2
        0 GET k | PTTL k -> long -1
        k = long
        0 PEXPIRE k 500
        wait 1
        0 GET k | EXISTS k -> nil 0
        wait 1
        1 DBSIZE -> 0
    """,
    "all commands on strings work": """
        0 INCR n | INCRBY n 5 | APPEND s ab | SETRANGE s 2 c | GETSET s x | SETNX s y | GET s | STRLEN s \
            -> 1 6 2 3 abc 0 x 1
        0 MSET a 1 b 2 c 3 | MGET a b c -> OK [1 2 3]
        0 MSETNX a 9 z 9 | MSETNX {y}1 9 {y}2 9 | DEL a b nosuch | EXISTS a b c -> 0 1 2 1
        0 SET t v PX 5000 | PERSIST t | PTTL t | GETDEL t | GET t -> OK 1 -1 v nil
        1 DBSIZE | GET a -> 5 nil
        0 MULTI | SET q 1 | INCR q | GET q | EXEC -> ... [OK 2 2]
        q = 2
        0 SET k 1 | GET k | SET k 2 | GET k | DEL k | GET k | SET k 3 | GET k -> OK 1 OK 2 1 nil OK 3
    """,
    "a value from before the change of policy is replaced by a client that has read it": """
        0 CONFIG SET conflict-resolution lww -> OK
        0 SET k plain
        0 CONFIG SET conflict-resolution siblings -> OK
        0 GET k | SET k new -> plain OK
        k = new
    """,
    "prefixes have their own policies, which can change at any time": """
        0 CONFIG SET conflict-resolution lww conflict-resolution-prefix "cart: siblings cart:old: lww" -> OK
        0 MGET cart:1 cart:old:1 user:1
        1 MGET cart:1 cart:old:1 user:1
        0 MSET cart:1 left cart:old:1 left user:1 left
        1 MSET cart:1 right cart:old:1 right user:1 right
        cart:1 = left right
        cart:old:1 = right
        user:1 = right
        0 CONFIG SET conflict-resolution siblings -> OK
        1 GET user:1
        0 GET user:1 | SET user:1 a
        1 SET user:1 b
        user:1 = a b
        0 CONFIG SET conflict-resolution lww conflict-resolution-prefix "" -> OK
        0 SET cart:1 last | GET cart:1 -> OK last
        cart:1 = last
    """,
}


@pytest.mark.slow_cases
@pytest.mark.parametrize("name", SCRIPTS)
def test_conversation(world: World, name: str) -> None:
    play(world, SCRIPTS[name])


@pytest.mark.slow
def test_a_single_writer_never_makes_siblings(world: World) -> None:
    rng = random.Random(1)
    writer = world.connect(1)
    for number in range(60):
        if rng.random() < 0.3:
            writer.ask("GET k")
        assert writer.ask(f"SET k {number}") == b"+OK\r\n"
        assert siblings(world, "k") == {str(number)}


NOT_REPLACING = ["EXPIRE {} 1000", "PERSIST {}", "GETEX {} EX 1000", "SET {} mine NX", "SETNX {} mine"]
REPLACING = [
    "INCR {}",
    "APPEND {} 5",
    "GETSET {} 7",
    "SETRANGE {} 0 9",
    "SET {} 7 XX",
    "SET {} 7 GET",
    "DEL {}",
    "MSETNX {}2 1 {}3 1",
]


@pytest.mark.slow
def test_only_writes_that_replace_the_value_use_up_what_was_read() -> None:
    world = World(3, conflict_resolution="siblings")
    for line, index in product(NOT_REPLACING + REPLACING, range(3)):
        key = f"{{{line}{index}}}".replace(" ", "")
        client, other = world.connect(index), world.connect((index + 1) % 3)
        client.ask(f"SET {key} 1", f"GET {key}")
        if line in NOT_REPLACING:
            other.ask(f"GET {key}", f"SET {key} unseen")
        client.ask(line.replace("{}", key))
        assert client.ask(f"SET {key} mine") == b"+OK\r\n"
        assert siblings(world, key) == ({"unseen", "mine"} if line in NOT_REPLACING else {"mine"}), line


# --- a SET that failed can be repeated, and replaces no more than was read


def test_a_set_that_was_refused_can_be_repeated() -> None:
    world = World(3, conflict_resolution="siblings", max_siblings="2")
    clients = [world.connect(index % 3) for index in range(4)]
    clients[0].ask("SET k old")
    for client in clients:
        client.ask("GET k")
    assert [client.ask(f"SET k {number}")[:4] for number, client in enumerate(clients)] == [
        b"+OK\r",
        b"+OK\r",
        b"-TOO",
        b"-TOO",
    ]
    assert clients[3].ask("SET k 3").startswith(b"-TOOMANYSIBLINGS")
    assert siblings(world, "k") == {"0", "1"}
    assert b"respkv_keys_with_siblings:1\r\n" in clients[0].ask("INFO respkv")
    assert clients[3].ask("GET k", "SET k 3").endswith(b"+OK\r\n")
    assert siblings(world, "k") == {"3"}
    assert b"respkv_keys_with_siblings:0\r\n" in clients[0].ask("INFO respkv")


@pytest.mark.slow
@pytest.mark.parametrize("hops", [0, 1])
@pytest.mark.parametrize("line", ["SET k retried", "MSET k retried {k}2 v"])
def test_a_set_without_a_quorum_can_be_repeated(line: str, hops: int) -> None:
    world = World(3, conflict_resolution="siblings", read_quorum="2", write_quorum="2")
    leader = world.leader_of(b"k")
    client, other = world.connect((leader + hops) % 3), world.connect((leader + 1) % 3)
    client.ask("SET k old", "GET k")
    other.ask("GET k", "SET k unseen")
    other.ask("CONFIG SET sloppy-quorum no write-quorum all")
    world.crash((leader + 2) % 3)
    world.run(1.0)
    assert client.ask(line).startswith(b"-NOQUORUM")
    assert other.ask("CONFIG SET write-quorum 2") == b"+OK\r\n"
    assert client.ask(line) == b"+OK\r\n"
    assert context_and_values(other, "k")[1] == {b"unseen", b"retried"}
    assert client.ask("SET k last") == b"+OK\r\n"
    assert context_and_values(other, "k")[1] == {b"last"}


@pytest.mark.slow_cases
@pytest.mark.parametrize("line", ["SET k retried", "MSET k retried {k}2 v"])
def test_a_set_whose_link_broke_can_be_repeated(line: str) -> None:
    world = World(3, conflict_resolution="siblings", read_quorum="2", write_quorum="2")
    leader = world.leader_of(b"k")
    index = (leader + 1) % 3
    client, other = world.connect(index), world.connect((leader + 2) % 3)
    client.ask("SET k old", "GET k")
    other.ask("GET k", "SET k unseen")
    client.post(line)
    world.arrive(index, turns.PeerClosed(world.nodes[leader].me, "reset"), turns.PeerOpened(world.nodes[leader].me))
    assert client.replies(1).startswith(b"-TIMEOUT")
    assert client.ask(line) == b"+OK\r\n"
    assert siblings(world, "k") == {"unseen", "retried"}


@pytest.mark.slow
@pytest.mark.parametrize("hops", [0, 1])
@pytest.mark.parametrize("line", ["SET k retried", "MSET k retried {k}2 v"])
def test_a_set_that_too_few_replicas_have_acknowledged_can_be_repeated(line: str, hops: int) -> None:
    world = World(3, conflict_resolution="siblings", read_quorum="1", write_quorum="3", sloppy_quorum="no")
    leader = world.leader_of(b"k")
    client, other = world.connect((leader + hops) % 3), world.connect(leader)
    client.ask("SET k old", "GET k")
    other.ask("GET k", "SET k unseen")
    stopped = world.processes[(leader + 2) % 3]
    stopped.is_alive = False
    assert client.ask(line).startswith(b"-TIMEOUT write needed 3")
    stopped.is_alive = True
    world.run(5.0)
    assert client.ask(line) == b"+OK\r\n"
    assert "unseen" in siblings(world, "k")


# --- how long a connection remembers what it has read


@pytest.mark.slow
def test_contexts_expire_and_are_limited_in_number(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_contexts, "KEYS_MAX", 2)
    world = World(3, conflict_resolution="siblings")
    reader, other = world.connect(0), world.connect(1)
    for key in ("a", "b", "c"):
        reader.ask(f"SET {key} old", f"GET {key}")
        other.ask(f"SET {key} other")
    reader.ask("SET a mine", "SET b mine")
    assert (siblings(world, "a"), siblings(world, "b")) == ({"mine"}, {"other", "mine"})
    world.run(AGE_MAX_S + 1.0)
    reader.ask("SET c mine")
    assert siblings(world, "c") == {"mine"}


@pytest.mark.slow
def test_contexts_are_limited_in_bytes() -> None:
    # A client that read a thousand long keys which did not exist filled the memory of the node.
    world = World(1, conflict_resolution="siblings")
    reader = world.connect(0)
    contexts = world.nodes[0].clients[reader.client_id].contexts
    for number in range(40):
        reader.ask([b"GET", b"%d" % number + bytes(CONTEXT_BYTES_MAX // 10)])
        reader.ask([b"GET", b"short:%d" % number])
    assert 10 < len(contexts) < 20
    reader.ask([b"GET", bytes(CONTEXT_BYTES_MAX + 1)])
    assert len(contexts) == 0
    reader.ask("GET short", "SET short v")
    assert len(contexts) == 0


# --- RESPKV RESOLVE


@pytest.mark.slow_cases
def test_resolve_replaces_exactly_what_its_context_has_seen(world: World) -> None:
    first, second, third = world.connect(0), world.connect(1), world.connect(2)
    first.ask("GET k")
    second.ask("GET k")
    first.ask("SET k left")
    second.ask("SET k right")
    context, _ = context_and_values(third, "k")
    first.ask("GET k", "SET k later")
    assert third.ask([b"RESPKV", b"RESOLVE", b"k", context, b"resolved"]) == b"+OK\r\n"
    context, seen = context_and_values(second, "k")
    assert seen == {b"later", b"resolved"}
    assert second.ask([b"RESPKV", b"RESOLVE", b"k", context, b"all"]) == b"+OK\r\n"
    # A SET after RESOLVE replaces the resolved value.
    assert second.ask("SET k last") == b"+OK\r\n"
    assert siblings(world, "k") == {"last"}


@pytest.mark.slow
def test_contexts_of_other_keys_and_forged_contexts_are_refused(world: World) -> None:
    client = world.connect(0)
    client.ask("SET k v", "SET other v")
    context, _ = context_and_values(client, "other")
    assert (
        client.ask([b"RESPKV", b"RESOLVE", b"k", context, b"lost"])
        == b"-ERR invalid context: it was given for another key\r\n"
    )
    first, last = bytes(7) + b"\x01" + b"actor-aa", b"\xff" * 16
    later = last + b"\0\0"
    hidden = first + b"\x03\0" + last + b"\0\x01\0\0" + first
    header = urlsafe_b64decode(encode_context(b"k", b""))
    for forged in (b"nonsense", *map(urlsafe_b64encode, (header + later, header + hidden))):
        assert client.ask([b"RESPKV", b"RESOLVE", b"k", forged, b"lost"]).startswith(b"-ERR invalid context")
    assert siblings(world, "k") == {"v"}


@pytest.mark.slow
def test_expired_siblings_count_until_the_next_write() -> None:
    # Otherwise their number had no limit, and in the end they did not fit into a record.
    world = World(3, conflict_resolution="siblings", max_siblings="3")
    client, blind = world.connect(0), encode_context(b"k", b"")
    replies = []
    for number in range(5):
        replies.append(client.ask([b"RESPKV", b"RESOLVE", b"k", blind, b"%d" % number])[:4])
        client.ask("PEXPIRE k 10")
        world.run(0.3)
    assert replies == [b"+OK\r"] * 3 + [b"-TOO"] * 2
    assert siblings(world, "k") == set()
    assert client.ask("SET k v") == b"+OK\r\n"
    assert siblings(world, "k") == {"v"}
    assert all(len(siblings_in(node.store.get(b"k"))) == 1 for node in world.nodes)


# --- properties


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_only_values_that_were_read_are_replaced(seed: int) -> None:
    """Many clients read and write the same key through all nodes."""
    rng = random.Random(seed)
    world = World(5, seed=seed, conflict_resolution="siblings", max_siblings="1000")
    clients = [world.connect(index % 5) for index in range(10)]
    read: dict[int, set[bytes]] = {}
    replaced: set[bytes] = set()
    written: set[bytes] = set()
    for number in range(150):
        client = rng.choice(clients)
        if rng.random() < 0.5:
            read[client.client_id] = context_and_values(client, "k")[1]
        elif client.client_id in read:
            assert client.ask(f"SET k {number}") == b"+OK\r\n"
            replaced |= read.pop(client.client_id)
            written.add(b"%d" % number)
    assert context_and_values(clients[0], "k")[1] == written - replaced


def test_a_replica_that_has_lost_a_copy_writes_as_another_actor() -> None:
    """As the old actor, its next write would hide an earlier one that it has forgotten. This is Dynamo's oldest bug."""
    world = World(3, conflict_resolution="siblings", read_quorum="2", write_quorum="3")
    client = world.connect(0)
    assert client.ask("SET k remembered") == b"+OK\r\n"
    leader = world.nodes[world.leader_of(b"k")]
    actor = leader.coordinator.actor
    leader.store.forget(leader.store.partition(b"k"), b"k")
    # Use RESOLVE with an empty context, because a plain SET would read the other replicas first.
    assert client.ask([b"RESPKV", b"RESOLVE", b"k", encode_context(b"k", b""), b"new"]) == b"+OK\r\n"
    assert leader.coordinator.actor != actor
    assert client.ask("GET k") == b"$3\r\nnew\r\n"
    assert siblings(world, "k") == {"remembered", "new"}
    assert client.ask("SET k after") == b"+OK\r\n"
    assert siblings(world, "k") == {"after"}
    assert len({node.store.get(b"k") for node in world.nodes}) == 1


@pytest.mark.slow
def test_a_vector_does_not_grow_with_what_happens_to_other_keys(world: World) -> None:
    """Only idle vectors are shortened, so that of a key that is written all the time would collect actors."""
    client = world.connect(0)
    partition = world.nodes[0].store.partition
    keys = {partition(key): key for key in (b"k%d" % number for number in range(60))}
    others = [key for number, key in keys.items() if number != partition(b"hot")]
    for key in others:
        assert client.ask([b"SET", key, b"v"], "INCR hot").startswith(b"+OK\r\n")
        for node in world.nodes:
            node.store.forget(partition(key), key)
    for key in others:
        assert client.ask([b"SET", b"{hot}" + key, b"v"], [b"DEL", b"{hot}" + key], "INCR hot").startswith(
            b"+OK\r\n:1\r\n"
        )
        for node in world.nodes:
            # All replicas drop the record, so none of them has lost anything.
            node.store.forget(partition(b"hot"), b"{hot}" + key, by_all=True)
    assert int(client.ask("INCR hot")[1:]) == 2 * len(others) + 1 > 20
    assert {len(take_apart(node.store.get(b"hot")).vector) for node in world.nodes if node.store.get(b"hot")} == {1}
