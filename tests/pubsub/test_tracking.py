"""CLIENT TRACKING: whatever changes a key, and wherever, clients that have read it are told."""

from __future__ import annotations

import random
from collections import deque

import pytest

from respkv.node import turns
from tests.support.harness import Connection, World, packed, split_replies
from tests.support.script import play

KEYS = [b"a", b"b", b"c"]
FORGET_ALL = b">2\r\n$10\r\ninvalidate\r\n_\r\n"


def invalidated(client: Connection) -> set[str]:
    """Return the keys of all invalidations since the last call, and leave out other replies."""
    client.world.run(0.1)
    pushes = [reply.split(b"\r\n") for reply in split_replies(client.take()) if reply.startswith(b">")]
    return {word.decode() for push in pushes for word in push[5::2]}


def tracking(world: World, index: int, *options: str) -> Connection:
    client = world.connect(index)
    client.ask("HELLO 3", " ".join(["CLIENT TRACKING ON", *options]))
    return client


@pytest.mark.slow
@pytest.mark.parametrize(("copies", "quorum"), [("3", "2"), ("3", "1"), ("1", "1")])
def test_keys_that_were_read_through_one_node_and_written_through_another_are_invalidated(
    copies: str, quorum: str
) -> None:
    world = World(5, replication_factor=copies, read_quorum=quorum, write_quorum=quorum)
    reader, writer = tracking(world, 0), world.connect(1)
    writer.ask("SADD set x", "MSET a 1 b 1 c 1 d 1", "SET e 1 PX 3000")
    world.run(0.1)
    reader.ask("GET a", "MGET b c", "SMEMBERS set", "HGETALL hash", "GET e", "EXISTS f")
    reader.ask([b"EVAL", b"return redis.call('GET', KEYS[1])", b"1", b"by script"])
    writer.ask("SET a 2", "DEL b", "SADD set y", "HSET hash f v", "SET d 2", [b"SET", b"by script", b"1"])
    assert invalidated(reader) == {"a", "b", "set", "hash", "by script"}
    writer.ask("SET a 3", "EXPIRE c 100", "APPEND f x")
    assert invalidated(reader) == {"c", "f"}
    world.run(4)
    assert invalidated(reader) == {"e"}
    reader.post("XREAD BLOCK 0 STREAMS stream $")
    world.run(0.1)
    for entry_id in ("1-1", "2-1"):
        writer.ask(f"XADD stream {entry_id} f v")
        world.run(0.1)
    # What comes before the entry does not make the client forget it.
    assert b"invalidate" in reader.take().partition(b"1-1")[2]
    reader.ask("GET a")
    writer.ask("FLUSHALL")
    world.run(0.5)
    assert reader.take() == FORGET_ALL


class Cache:
    """What a caching client keeps: each reply, until an invalidation of its key arrives."""

    def __init__(self, client: Connection) -> None:
        self.client = client
        self.replies: dict[bytes, bytes] = {}
        self._asked: deque[bytes] = deque()

    def read(self, key: bytes) -> None:
        self._asked.append(key)
        self.client.post([b"GET", key])

    def take(self) -> None:
        for reply in split_replies(self.client.take()):
            if reply.startswith(b">"):
                for key in reply.split(b"\r\n")[5::2]:
                    self.replies.pop(key, None)
            else:
                self.replies[self._asked.popleft()] = reply


@pytest.mark.slow
@pytest.mark.parametrize("quorum", ["1", "2"])
def test_no_cached_value_stays_outdated(quorum: str) -> None:
    for seed in range(10):
        rng = random.Random(seed)
        world = World(5, seed=seed, delay_s=(0.0001, 0.02), read_quorum=quorum, write_quorum=quorum)
        cache, writers = Cache(tracking(world, 0)), [world.connect(index) for index in range(5)]
        for number in range(100):
            rng.choice(writers).post([b"SET", rng.choice(KEYS), b"%d" % number])
            cache.read(rng.choice(KEYS))
            world.run(rng.choice([0, 0.001, 0.01]))
            cache.take()
        # The last writes are still on their way to some replicas.
        for turn in range(20):
            for key in KEYS:
                if key not in cache.replies:
                    cache.read(key)
            world.run(0.005 * turn)
            cache.take()
        assert cache.replies
        world.run(1)
        cache.take()
        for key, reply in cache.replies.items():
            assert world.connect(1).ask([b"GET", key]) == reply, seed


def test_clients_forget_everything_when_reports_may_be_lost() -> None:
    world = World(3)
    reader = tracking(world, 0)
    reader.ask("GET a")
    here = world.nodes[0].me
    world.arrive(1, turns.PeerClosed(here, "reset"))
    world.arrive(1, turns.PeerOpened(here))
    world.run(0.1)
    assert reader.take() == FORGET_ALL


def test_options() -> None:
    world = World(2)
    broadcast, optin = tracking(world, 0, "BCAST PREFIX user: PREFIX cart:"), tracking(world, 0, "OPTIN")
    optout, noloop = tracking(world, 0, "OPTOUT"), tracking(world, 0, "NOLOOP")
    listener, redirecting = world.connect(0), world.connect(0)
    listener.ask("SUBSCRIBE __redis__:invalidate")
    redirecting.ask(f"CLIENT TRACKING ON REDIRECT {listener.client_id}", "GET user:1")
    optin.ask(
        "GET user:1",
        "CLIENT CACHING YES",
        "GET user:2",
        "GET user:3",
        "CLIENT CACHING YES",
        "MULTI",
        "GET m",
        "GET n",
        "EXEC",
    )
    optout.ask("GET user:1", "CLIENT CACHING NO", "GET user:2", "GET user:3")
    noloop.ask("GET user:1", "GET user:2", "SET user:1 own")
    tracked = world.nodes[0].tracking
    assert tracked.items_count == sum(map(len, tracked.readers.values())) > 0
    world.connect(1).ask("MSET user:1 x user:2 x user:3 x other x m x n x")
    assert invalidated(broadcast) == {"user:1", "user:2", "user:3"}
    assert invalidated(optin) == {"user:2", "m", "n"}
    assert invalidated(optout) == {"user:1", "user:3"}
    assert invalidated(noloop) == {"user:2"}
    assert tracked.items_count == len(tracked.readers) == 0
    told = b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n"
    assert listener.take() == told + b"*1\r\n$6\r\nuser:1\r\n"
    world.connect(1).ask("FLUSHALL")
    world.run(0.5)
    assert listener.take() == told + b"$-1\r\n"
    play(world, "0 CLIENT LIST TYPE pubsub -> ...sub=1 psub=0...")


def test_prefixes_of_one_client_add_up() -> None:
    """BCAST without PREFIX means all keys, also after BCAST with one."""
    world = World()
    client = tracking(world, 0, "BCAST PREFIX user:")
    assert client.ask("CLIENT TRACKING ON BCAST") == b"+OK\r\n"
    world.connect().ask("MSET user:1 x other x")
    assert invalidated(client) == {"user:1", "other"}
    many = " ".join(f"PREFIX {number:03}" for number in range(257))
    assert world.connect().ask(f"CLIENT TRACKING ON BCAST {many}") == b"-ERR a client can have at most 256 prefixes\r\n"


def test_a_write_in_the_turn_in_which_tracking_begins_is_reported() -> None:
    """The replica gets the read, the write and the news of the client in one frame."""
    world = World(2, replication_factor="1")
    index = 1 - world.leader_of(b"k")
    reader, writer = world.connect(index), world.connect(index)
    reader.ask("HELLO 3", "SET k old")
    world.arrive(
        index,
        (turns.CLIENT_DATA, reader.client_id, packed("CLIENT TRACKING ON") + packed("GET k")),
        (turns.CLIENT_DATA, writer.client_id, packed("SET k new")),
    )
    world.run(0.1)
    assert b"invalidate" in reader.take().partition(b"old")[2]


@pytest.mark.slow
def test_only_changes_that_clients_can_see_are_reported() -> None:
    """A linearizable database has hidden records, and its leader undoes each command until that is decided."""
    world = World(3, db2_consistency="linearizable")
    client, writer = tracking(world, 0, "BCAST"), world.connect(1)
    writer.ask("SET gone v", "DEL gone", "SELECT 2", "SET decided v")
    assert invalidated(client) == {"gone", "decided"}
    assert world.run_until(lambda: not any(node.store.get(b"gone") for node in world.nodes), within_s=600)
    assert invalidated(client) == set()
