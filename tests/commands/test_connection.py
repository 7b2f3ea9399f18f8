"""The state of a connection: protocol, authentication, CLIENT, READONLY, and how it ends."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

import pytest

from respkv.cluster.published import RELEASE
from respkv.engine.client import Client, describe
from respkv.engine.table import REDIS_VERSION
from respkv.node import turns
from tests.support.harness import Connection, World, packed, split_replies
from tests.support.script import ask, play

SCRIPTS = {
    "HELLO 3 applies to later replies": """
        0 GET nosuch | HELLO 3 | GET nosuch | RESET | GET nosuch -> nil {...} nil RESET nil
        0 HELLO 3 SETNAME me | CLIENT GETNAME -> {...} me
    """,
    "RESET undoes everything": """
        0 HELLO 3 SETNAME me | READONLY | MULTI | GET a
        0 RESET | EXEC | CLIENT GETNAME -> RESET -ERR EXEC without MULTI nil
        0 CLIENT INFO -> ... name= ... flags=N ... multi=-1 ... resp=2 ...
    """,
    "CLIENT refuses malformed names and unknown options": """
        0 CLIENT SETINFO foo x -> -ERR Unrecognized option 'foo'
        0 CLIENT SETINFO lib-name "a b" -> -ERR lib-name cannot contain spaces, newlines or special characters.
        0 CLIENT SETINFO LIB-NAME "" -> OK
        0 CLIENT KILL 127.0.0.1:1 -> -ERR No such client
    """,
    "CLIENT LIST can be filtered": """
        1 PING
        0 CLIENT LIST TYPE normal -> id=...
        0 CLIENT LIST TYPE pubsub -> ""
        0 CLIENT LIST ID 77 -> ""
    """,
}


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("name", SCRIPTS)
def test_conversation(name: str, nodes: int) -> None:
    play(World(nodes), SCRIPTS[name])


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture
def client(world: World) -> Connection:
    return world.connect(address="127.0.0.1:50001")


def fields_of(client: Connection, line: str = "CLIENT INFO") -> dict[str, str]:
    """Return the fields of the only client that this command shows."""
    (text,) = ask(client, line)
    return dict(field.split("=", 1) for field in text.decode().strip().split(" "))


# --- HELLO, AUTH


def test_hello_describes_the_server(client: Connection) -> None:
    expected = [
        b"server",
        b"redis",
        b"version",
        REDIS_VERSION.encode(),
        b"proto",
        2,
        b"id",
        client.client_id,
        b"mode",
        b"cluster",
    ]
    assert ask(client, "HELLO")[0][:10] == expected


def test_without_the_password_nothing_changes() -> None:
    world = World(requirepass="secret")
    play(
        world,
        """
        0 HELLO 3 AUTH default wrong SETNAME x -> -WRONGPASS ...
        0 HELLO 3 SETNAME x -> -NOAUTH HELLO must be called ...
        0 AUTH secret | PING | CLIENT GETNAME | RESET | PING -> OK PONG nil RESET -NOAUTH Authentication required.
        """,
    )
    client = world.connect()
    assert client.ask("HELLO 3 AUTH default secret SETNAME x").startswith(b"%7")
    assert client.ask("GET nosuch", "CLIENT GETNAME") == b"_\r\n$1\r\nx\r\n"
    other = world.connect()
    assert other.ask("GET k") == b"-NOAUTH Authentication required.\r\n"
    client.ask([b"CONFIG", b"SET", b"requirepass", b""])
    assert other.ask("GET k") == b"$-1\r\n"


def test_requests_are_short_before_authentication() -> None:
    world = World(requirepass="secret")
    long = packed([b"SET", b"k", b"x" * 20000])
    stranger = world.connect()
    stranger.send(long)
    assert stranger.take() == b"-ERR Protocol error: unauthenticated bulk length\r\n"
    assert stranger.is_closed
    friend = world.connect()
    friend.send(packed("AUTH secret") + long + packed("STRLEN k"))
    assert friend.replies(3) == b"+OK\r\n+OK\r\n:20000\r\n"


# --- CLIENT


def test_client_list_has_the_fields_of_redis(world: World, client: Connection) -> None:
    client.ask(
        "CLIENT SETNAME me", "CLIENT SETINFO LIB-NAME redis-py", "CLIENT SETINFO lib-ver 7.4.1", "MULTI", "GET a"
    )
    world.run(2.5)
    shown = fields_of(world.connect(address="127.0.0.1:50002"), f"CLIENT LIST ID {client.client_id}")
    assert shown | {"tot-mem": ""} == {
        "id": str(client.client_id), "addr": "127.0.0.1:50001", "laddr": "127.0.0.1:7001", "fd": "-1", "name": "me",
        "age": "2", "idle": "2", "flags": "x", "db": "0", "sub": "0", "psub": "0", "ssub": "0", "multi": "1",
        "qbuf": "0", "qbuf-free": "0", "argv-mem": "0", "multi-mem": "4", "rbs": "0", "rbp": "0", "obl": "0",
        "oll": "0", "omem": "0", "tot-mem": "", "events": "r", "watch": "0",
        "cmd": "get", "user": "default", "redir": "-1", "resp": "2", "lib-name": "redis-py", "lib-ver": "7.4.1",
    }  # fmt: skip
    client.ask("DISCARD")
    for line, name in (("GET a", "get"), ("SET a 1", "set"), ("SET a 1 NX", "set"), ("CLIENT ID", "client|id")):
        client.ask("PING", line)
        assert fields_of(world.connect(), f"CLIENT LIST ID {client.client_id}")["cmd"] == name
    half = packed("SET k value")[:-5]
    client.send(half)
    shown = fields_of(world.connect(), f"CLIENT LIST ID {client.client_id}")
    assert (shown["qbuf"], shown["tot-mem"]) == (str(len(half)), str(len(half)))


def test_a_client_with_a_long_pipeline_is_described_quickly() -> None:
    """ACL LOG describes a client after each wrong password.

    With 6500 of them in one packet, a stranger kept a node busy for seconds.
    """
    looked_at = []

    class Backlog(deque[list[bytes]]):
        def __iter__(self) -> Iterator[list[bytes]]:
            for words in super().__iter__():
                looked_at.append(words)
                yield words

    client = Client(1, address="", local_address="", now=0.0)
    client.backlog = Backlog([[b"AUTH", b"guess"]] * 1000)
    assert " qbuf=9000 " in describe(client, now=0.0)
    assert len(looked_at) < 100


KILL = [
    "CLIENT KILL ID {id}",
    "CLIENT KILL ADDR 127.0.0.1:50002 SKIPME no",
    "CLIENT KILL TYPE normal",
    "CLIENT KILL 127.0.0.1:50002",
]


@pytest.mark.parametrize("line", KILL)
def test_kill_closes_other_clients_at_once(world: World, client: Connection, line: str) -> None:
    victim = world.connect(address="127.0.0.1:50002")
    assert client.ask(line.format(id=victim.client_id)) in {b":1\r\n", b"+OK\r\n"}
    assert victim.is_closed
    assert client.ask("PING", "CLIENT LIST").count(b"id=") == 1


def test_kill_with_an_age_spares_younger_clients(world: World) -> None:
    old = world.connect()
    world.run(5)
    young, caller = world.connect(), world.connect()
    world.run(1)
    assert str(caller("CLIENT", "KILL", "MAXAGE", 0)) == "ERR maxage should be greater than 0"
    assert [caller("CLIENT", "KILL", "MAXAGE", age_s, "ID", old.client_id) for age_s in (9, 4)] == [0, 1]
    caller("CLIENT", "KILL", "MAXAGE", 4)
    assert (old.is_closed, young.is_closed) == (True, False)


@pytest.mark.parametrize("line", ["CLIENT KILL 127.0.0.1:50001", "CLIENT KILL ID {id} SKIPME no"])
def test_a_client_that_kills_itself_gets_the_reply_first(client: Connection, line: str) -> None:
    assert client.ask(line.format(id=client.client_id), "PING") in {b"+OK\r\n", b":1\r\n"}
    assert client.is_closed


def test_a_client_can_be_killed_while_its_commands_run() -> None:
    world = World(3)
    victim, other = world.connect(0), world.connect(0)
    victim.post("SET a 1", "INCR a", "INCR a", "INCR a")
    assert other.ask(f"CLIENT KILL ID {victim.client_id}") == b":1\r\n"
    world.run(1.0)
    assert victim.take() == b""
    assert other.ask("PING") == b"+PONG\r\n"
    assert len(world.nodes[0].clients) == 1


@pytest.mark.parametrize("nodes", [1, 3])
def test_reply_off_and_skip_suppress_replies(nodes: int) -> None:
    client = World(nodes).connect()
    silent = [
        "CLIENT REPLY OFF",
        "SET a 1",
        "INCR a",
        "GET a",
        "NOSUCH",
        "GET",
        "MULTI",
        "INCR a",
        "EXEC",
        "CLIENT REPLY SKIP",
    ]
    client.post(*silent, "CLIENT REPLY ON", "GET a")
    assert client.replies(2) == b"+OK\r\n$1\r\n3\r\n"
    for skipped in ("INCR a", "GET a", "SET a 5", "PING", "NOSUCH", "GET", "DEL a b", "CLIENT ID"):
        client.post("ECHO first", "CLIENT REPLY SKIP", skipped, "ECHO last", "PING")
        assert client.replies(3) == b"$5\r\nfirst\r\n$4\r\nlast\r\n+PONG\r\n", skipped


# --- READONLY


@pytest.mark.slow
def test_readonly_reads_from_one_replica() -> None:
    world = World(3, read_quorum="all", sloppy_quorum="no")
    world.connect().ask("SET a 1")
    world.crash(2)
    refusal = "-NOQUORUM read needs 3 replicas, 2 can answer; nothing was done"
    play(
        world,
        f"""
        0 GET a | MGET a | MULTI | GET a | EXEC -> {refusal} {refusal} OK QUEUED {refusal}
        0 READONLY | GET a | MGET a | MULTI | GET a | EXEC -> OK 1 [1] OK QUEUED [1]
        0 CLIENT INFO -> ... flags=r ...
        0 READWRITE | GET a -> OK {refusal}
        0 CONFIG SET readonly-consistency configured -> OK
        0 READONLY | GET a -> OK {refusal}
        """,
    )


@pytest.mark.slow
def test_a_readonly_transaction_needs_the_quorums_of_its_writes() -> None:
    world = World(3, sloppy_quorum="no", read_quorum="all", write_quorum="one")
    world.crash(2)
    play(world, "0 READONLY | MULTI | GET a | SET b v | EXEC -> ... [nil OK]")
    play(
        world,
        (
            "0 READONLY | MULTI | GET a | INCR b | EXEC -> ... -NOQUORUM read needs 3 replicas, "
            "2 can answer; nothing was done"
        ),
    )


@pytest.fixture
def stale_leader() -> Connection:
    """A connection to the leader of k, which has missed five increments and does not know it."""
    world = World(3, sloppy_quorum="no", max_hint_window="0", read_repair="off")
    leader = world.leader_of(b"k")
    client, name = world.connect((leader + 1) % 3), world.nodes[leader].me
    others = [index for index in range(3) if index != leader]
    # With an earlier release among them, the leader is not found unfit, and returns as soon as its links do.
    world.nodes[client.index].membership.publish(RELEASE, "0.7.0")
    world.run(0.5)
    client.ask("SET k 10")
    for index in others:
        world.arrive(index, turns.PeerClosed(name, "reset"))
    assert client.ask(*["INCR k"] * 5).endswith(b":15\r\n")
    for index in others:
        world.arrive(index, turns.PeerOpened(name))
    assert world.run_until(lambda: world.nodes[client.index].executor.leader_of(b"k") == name)
    return world.connect(leader)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lines", "end"),
    [
        (["GET k", "INCR k", "APPEND k 0"], b"$2\r\n10\r\n:16\r\n:3\r\n"),
        # All commands of a transaction see the same.
        (["MULTI", "GET k", "INCR k", "EXEC"], b"*2\r\n$2\r\n15\r\n:16\r\n"),
        (["WATCH k", "MULTI", "GET k", "EXEC"], b"*1\r\n$2\r\n10\r\n"),
        (["WATCH k", "MULTI", "GET k", "EXEC", "WATCH k", "MULTI", "GET k", "SET k 11", "EXEC"], b"*-1\r\n"),
    ],
)
def test_readonly_does_not_apply_to_commands_that_may_write(
    stale_leader: Connection, lines: list[str], end: bytes
) -> None:
    stale_leader.ask("READONLY")
    assert stale_leader.ask(*lines).endswith(end)


# --- the end


@pytest.mark.slow
def test_quit_answers_only_earlier_commands() -> None:
    world = World(3)
    client = world.connect()
    client.post("SET a 1", "INCR a", "QUIT", "INCR a", "PING")
    world.run(1.0)
    assert client.take() == b"+OK\r\n:2\r\n+OK\r\n"
    assert client.is_closed
    assert world.connect(1).ask("GET a") == b"$1\r\n2\r\n"


@pytest.mark.slow
def test_a_malformed_request_closes_the_connection_after_earlier_replies() -> None:
    world = World(3)
    client = world.connect()
    client.send(packed("INCR a") + packed("GET a") + b"*1\r\n:1\r\n" + packed("INCR a"))
    world.run(1.0)
    assert split_replies(client.take()) == [
        b":1\r\n",
        b"$1\r\n1\r\n",
        b"-ERR Protocol error: expected '$', got ':'\r\n",
    ]
    assert client.is_closed
