"""MULTI, EXEC and WATCH on one node and on clusters."""

from __future__ import annotations

import pytest

from respkv.engine.table import COMMANDS
from respkv.node import turns
from respkv.node.node import Node
from respkv.storage.load_queue import KEYS_MAX, LoadQueue
from tests.support.harness import Connection, World, split_replies
from tests.support.script import ask, play

INSIDE = (
    "SET a 1 | INCR a | GET a | SET a x | INCR a | APPEND a y | GET a | DEL a b | EXISTS a | MSET a 1 b 2 | MGET a b"
)
SCRIPTS = {
    "commands keep their order for each key": f"""
        0 DEL a b | MULTI | {INSIDE} | EXEC \
            -> ... [OK 2 2 OK -ERR value is not an integer or out of range 2 xy 1 0 OK [1 2]]
        1 DEL a b | MULTI | {INSIDE} | EXEC \
            -> ... [OK 2 2 OK -ERR value is not an integer or out of range 2 xy 1 0 OK [1 2]]
        0 SET a 1 | MULTI | INCR a | EXEC | GET a | MULTI | SET a 9 | EXEC | GET a | PING \
            -> OK OK QUEUED [2] 2 OK QUEUED [OK] 9 PONG
    """,
    "an abandoned transaction does not affect the next one": """
        0 MULTI | NOSUCH | DISCARD | MULTI | PING | EXEC -> ... [PONG]
        0 MULTI | NOSUCH | EXEC x | MULTI | PING | EXEC -> ... [PONG]
        0 MULTI | NOSUCH | RESET | MULTI | PING | EXEC -> ... [PONG]
    """,
    "WATCH inside MULTI fails, and an empty transaction succeeds": """
        0 WATCH a | MULTI | WATCH a | PING | EXEC -> OK OK -ERR WATCH inside MULTI is not allowed QUEUED [PONG]
        0 WATCH a | MULTI | EXEC | EXEC -> OK OK [] -ERR EXEC without MULTI
    """,
    "a watched key that expires has changed": """
        0 SET a 1 PX 500 | WATCH a
        wait 1
        0 MULTI | PING | EXEC -> OK QUEUED nil
    """,
    **{
        f"{end} ends a WATCH": f"""
            0 SET a 1
            0 WATCH a | {end}
            1 SET a 2
            0 MULTI | GET a | EXEC -> OK QUEUED [2]
            0 WATCH a
            0 {end}
            1 SET a 3
            0 MULTI | GET a | EXEC -> OK QUEUED [3]
        """
        for end in ("UNWATCH", "MULTI | DISCARD", "RESET", "MULTI | EXEC", "MULTI | EXEC x")
    },
}


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("name", SCRIPTS)
def test_conversation(name: str, nodes: int) -> None:
    play(World(nodes), SCRIPTS[name])


def test_commands_inside_apply_to_the_client_outside() -> None:
    client = World().connect()
    client.ask("MULTI", "CLIENT SETNAME me", "CLIENT GETNAME", "CLIENT ID", "HELLO 3", "GET nosuch", "READONLY")
    reply = client.ask("EXEC")
    assert reply.startswith(b"*6\r\n+OK\r\n$2\r\nme\r\n:%d\r\n%%7\r\n" % client.client_id)
    assert reply.endswith(b"*0\r\n_\r\n+OK\r\n")
    assert client.ask("CLIENT GETNAME", "GET nosuch") == b"$2\r\nme\r\n_\r\n"


def test_exec_counts_once_and_so_do_its_commands() -> None:
    world = World(3)
    before = {name: COMMANDS[name].statistics.calls for name in ("MULTI", "EXEC", "INCR", "PING")}
    world.connect().ask("MULTI", "INCR a", "INCR b", "PING", "EXEC")
    counted = {name: COMMANDS[name].statistics.calls - calls for name, calls in before.items()}
    assert counted == {"MULTI": 1, "EXEC": 1, "INCR": 2, "PING": 1}


# --- size, quorums and overload


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_transaction_takes_one_round_trip(nodes: int) -> None:
    world = World(nodes, delay_s=(0.01, 0.01))
    client = world.connect()
    began = world.now
    replies = client.ask(
        "MULTI", *[f"SET k{number} v" for number in range(500)], *[f"GET q{number}" for number in range(500)], "EXEC"
    )
    assert replies.endswith(b"*1000\r\n" + b"+OK\r\n" * 500 + b"$-1\r\n" * 500)
    assert world.now - began < 0.05


@pytest.mark.slow
@pytest.mark.parametrize("line", ["INCR k{}", "INCR one", "SET one {}", "PING"])
def test_a_transaction_may_be_long(line: str) -> None:
    client = World(3).connect()
    client.post("MULTI", *[line.format(number) for number in range(2500)], "EXEC", "ECHO end")
    client.world.run_until(lambda: client.output.endswith(b"$3\r\nend\r\n"), within_s=60.0)
    inside = split_replies(split_replies(client.take())[-2].split(b"\r\n", 1)[1])
    assert len(inside) == 2500
    if line == "INCR one":
        assert inside == [b":%d\r\n" % number for number in range(1, 2501)]


def test_a_transaction_beyond_the_limit_of_input_closes_the_client() -> None:
    world = World(client_query_buffer_limit="1mb")
    client = world.connect()
    client.post("MULTI")
    for _ in range(30):
        client.post([b"SET", b"k", b"x" * 40000])
    assert client.is_closed
    assert "client-query-buffer-limit" in world.events[-1][1]
    assert world.connect().ask("GET k") == b"$-1\r\n"


@pytest.mark.slow_cases
@pytest.mark.parametrize("keys", [("{t}a", "{t}b"), ("a", "b")])
def test_a_transaction_whose_replies_are_too_long_is_carried_out(keys: tuple[str, str]) -> None:
    client = World(3, client_output_buffer_limit="normal 10000 0 0").connect()
    client("SET", keys[0], "x" * 4000)
    for reads, text in ((2, "OK"), (3, "the transaction was carried out")):
        client("MULTI")
        for _ in range(reads):
            client("GET", keys[0])
        client("SET", keys[1], f"after {reads}")
        reply = client("EXEC")
        assert text in str(reply), reply
        assert client("GET", keys[1]) == f"after {reads}".encode()


@pytest.mark.slow
def test_without_a_quorum_for_all_keys_nothing_is_done() -> None:
    world = World(3, write_quorum="all", sloppy_quorum="no")
    world.crash(2)
    play(
        world,
        "0 MULTI | GET a | SET a 1 | EXEC -> ... -NOQUORUM write needs 3 replicas, 2 can answer; nothing was done",
    )
    play(world, "0 GET a | MULTI | GET a | EXEC -> nil OK QUEUED [nil]")
    world = World(3, read_quorum="all", write_quorum="one", sloppy_quorum="no")
    world.crash(2)
    play(
        world,
        "0 MULTI | SET a 1 | INCR b | EXEC -> ... -NOQUORUM read needs 3 replicas, 2 can answer; nothing was done",
    )
    play(world, "0 MULTI | SET a 1 | EXEC -> OK QUEUED [OK]")


@pytest.mark.slow
@pytest.mark.sources
def test_a_node_with_an_overloaded_disk_refuses_a_transaction_as_a_whole() -> None:
    world = World(3)
    client = world.connect(0)
    client.ask("MULTI", *[f"SET k{number} v" for number in range(5)])
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(LoadQueue, "is_full", True)
        assert client.ask("EXEC").startswith(b"-BUSY too many requests wait for the disk")
    assert client.ask("GET k1", "MULTI", "SET k1 v", "EXEC") == b"$-1\r\n+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n"


# --- WATCH


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["lww", "siblings"])
def test_exec_does_nothing_if_a_watched_key_has_changed(policy: str) -> None:
    world = World(3, conflict_resolution=policy)
    client, other = world.connect(0), world.connect(1)
    client.ask("SET a 1")
    for change in ("PING", "SET a 2", "SET b x", "DEL a", "SET a 1 PX 100000", "PEXPIRE a 50000", "DEL b"):
        client.ask("WATCH a b", "MULTI", "SET c 3")
        other.ask(change)
        assert ask(client, "EXEC") == [[b"OK"] if change == "PING" else None], change
    # A key that was created and removed has changed, too.
    for changes in (["SET new 1", "DEL new"], ["SET new 1", "FLUSHALL"], ["RPUSH new 1", "PEXPIRE new 1"]):
        client.ask("WATCH new", "MULTI", "SET c 3")
        other.ask(*changes)
        world.run(0.5)
        assert ask(client, "EXEC") == [None], changes
    # The removal of a tombstone is no change.
    client.ask("SET a 1", "DEL a", "WATCH a")
    for node in world.nodes:
        node.store.forget(node.store.partition(b"a"), b"a")
    assert client.ask("MULTI", "SET a 2", "EXEC").endswith(b"*1\r\n+OK\r\n")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_only_one_of_several_transactions_that_have_read_the_same_succeeds(seed: int) -> None:
    """Clients of all nodes increment a number at the same time, again and again."""
    world = World(5, seed=seed)
    clients = [world.connect(index % 5) for index in range(8)]
    clients[0].ask("SET n 0", "SET m 0")
    for _ in range(12):
        for client in clients:
            client.post("WATCH n m", "GET n")
        world.run(0.5)
        for client in clients:
            number = int(client.take().split(b"\r\n")[2])
            client.post("MULTI", f"SET n {number + 1}", "EXEC")
            world.run(world.rng.choice((0, 0.0005, 0.002)))
        world.run(0.5)
        assert sum(client.take().endswith(b"*1\r\n+OK\r\n") for client in clients) == 1
    assert clients[0].ask("GET n") == b"$2\r\n12\r\n"


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 3])
def test_exec_after_watch_waits_for_no_timer(nodes: int) -> None:
    world = World(nodes)
    client = world.connect()
    for number in range(1, 50):
        began = world.now
        assert client.ask("WATCH a", "MULTI", "INCR a", "EXEC").endswith(b"*1\r\n:%d\r\n" % number)
        assert world.now - began < (0.001 if nodes == 1 else 0.03)
        world.run(0.001)


# --- the reservation that EXEC makes after WATCH


class Holding:
    """A client of another node is about to execute a transaction that watches k and a key of another partition."""

    def __init__(self) -> None:
        self.world = World(3)
        self.index = self.world.leader_of(b"\0exclusive\0k")
        self.client: Connection = self.world.connect((self.index + 1) % 3)
        self.client.ask("WATCH k l", "MULTI", "SET k 1")

    @property
    def leader(self) -> Node:
        return self.world.nodes[self.index]

    def lose_link(self, *, is_back_at_once: bool = True) -> None:
        closed, opened = turns.PeerClosed(self.leader.me, "reset"), turns.PeerOpened(self.leader.me)
        for arrivals in [(closed, opened)] if is_back_at_once else [(closed,), (opened,)]:
            self.world.arrive(self.client.index, *arrivals)

    def is_free(self) -> bool:
        return not any(node.executor.reservations.reserved for node in self.world.nodes)


@pytest.mark.slow
def test_the_place_is_free_at_once_after_the_process_of_its_holder_has_ended() -> None:
    holding = Holding()
    holding.client.post("EXEC")
    holding.world.run_until(lambda: not holding.is_free())
    holding.world.crash(holding.client.index)
    holding.world.run(0.1)
    assert holding.is_free()


@pytest.mark.slow
def test_the_place_is_free_again_after_its_holder_has_fallen_silent() -> None:
    holding = Holding()
    other = holding.world.connect((holding.index + 2) % 3)
    other.ask("WATCH k l", "MULTI", "SET k 2")
    holding.client.post("EXEC")
    holding.world.run_until(lambda: not holding.is_free())
    holding.world.processes[holding.client.index].is_alive = False
    assert other.ask("EXEC").startswith((b"-BUSY", b"-TIMEOUT"))
    holding.world.run(5.0)
    assert holding.is_free()
    assert other.ask("WATCH k l", "MULTI", "SET k 3", "EXEC").endswith(b"*1\r\n+OK\r\n")


def test_the_place_is_free_again_if_the_leader_granted_it_too_late() -> None:
    holding = Holding()
    process = holding.world.processes[holding.index]
    process.is_alive = False
    assert holding.client.ask("EXEC").startswith(b"-TIMEOUT the leader of a key")
    process.is_alive = True
    holding.world.run(0.2)
    assert holding.is_free()


@pytest.mark.slow
@pytest.mark.parametrize(("is_back_at_once", "free_after_s"), [(True, 0.1), (False, 1.1)])
def test_the_place_is_free_again_after_the_link_broke(free_after_s: float, *, is_back_at_once: bool) -> None:
    holding = Holding()
    holding.client.post("EXEC")
    holding.lose_link(is_back_at_once=is_back_at_once)
    assert holding.client.replies(1).startswith(b"-TIMEOUT the leader of a key")
    holding.world.run(free_after_s)
    assert holding.is_free()


def test_the_place_is_released_even_if_too_many_requests_wait_for_the_disk() -> None:
    holding = Holding()
    holding.client.post("EXEC")
    holding.world.run_until(lambda: not holding.is_free())
    holding.leader.load_queue.keys_waiting += KEYS_MAX
    holding.world.run(0.5)
    holding.leader.load_queue.keys_waiting -= KEYS_MAX
    assert holding.client.replies(1) == b"*1\r\n+OK\r\n"
    holding.world.run(0.2)
    assert holding.is_free()
