"""Clients that send long pipelines and read late take limited memory, and get all replies once they read."""

from __future__ import annotations

import pytest

from respkv.node import turns
from respkv.node.clients.schedule import LONG_BYTES_MAX
from respkv.versions.records import string
from tests.support.harness import Connection, World, packed

MB = 1 << 20
CLIENTS = 30
GETS = 50


class Traffic(World):
    """Counts the bytes that other nodes send to the first one. Clients read nothing."""

    received = 0
    longest = 0
    held: frozenset[int] = frozenset()

    def deliver(self, source: str, target: str, frame: bytes) -> None:
        if target == self.addresses[0].node:
            self.received += len(frame)
            self.longest = max(self.longest, len(frame))
        super().deliver(source, target, frame)

    def step(self) -> bool:
        has_run = super().step()
        process = self.processes[0]
        full = {client_id for client_id, output in process.replies.items() if len(output) > MB} - self.held
        process.arrivals += [turns.ClientHeld(client_id, is_held=True) for client_id in full]
        self.held |= full
        return has_run or bool(full)


def read_all(reader: Connection, size: int) -> bytes:
    """Let a client read this many bytes of replies."""
    received = bytearray(reader.take())
    while len(received) < size:
        assert isinstance(reader.world, Traffic)
        reader.world.held -= {reader.client_id}
        reader.world.arrive(0, turns.ClientHeld(reader.client_id, is_held=False))
        assert reader.world.run_until(lambda: bool(reader.output))
        received += reader.take()
    return bytes(received)


@pytest.mark.slow
def test_node_without_copies_reads_few_long_values_ahead() -> None:
    # It learns from the replicas that the values are long. The clients have read short ones before, so many of their
    # GETs begin at once.
    world = Traffic(5)
    first = world.nodes[0]
    keys = [
        key for key in (b"k%d" % number for number in range(100)) if not first.replica.holds[first.store.partition(key)]
    ][:20]
    for node in world.nodes[1:]:
        held = [key for key in keys if node.replica.holds[node.store.partition(key)]]
        node.store.merge_pairs(
            [word for key in held for word in (key, string(key * (MB // len(key)), stamp=1, actor=b"a" * 8))]
        )
    clients = [world.connect() for _ in range(CLIENTS)]
    for client in clients:
        for _ in range(5):
            world.arrive(0, (turns.CLIENT_DATA, client.client_id, packed("GET absent") * 500))
            client.replies(500)
    world.received = 0
    pipeline = b"".join(packed([b"GET", key]) for key in keys) * 5
    world.arrive(0, *((turns.CLIENT_DATA, client.client_id, pipeline) for client in clients))
    world.run(3.0)
    assert world.longest <= 2 * LONG_BYTES_MAX
    assert world.received <= 2 * 2 * CLIENTS * MB
    replies = b"".join(b"$%d\r\n%b\r\n" % (len(value), value) for value in (key * (MB // len(key)) for key in keys)) * 5
    assert read_all(clients[0], len(replies)) == replies


@pytest.mark.slow
@pytest.mark.parametrize(
    ("read_quorum", "command", "head"),
    [("quorum", "GET big", b""), ("one", "GET big", b""), ("one", "MGET big", b"*1\r\n")],
)
def test_unread_pipelines_read_few_long_values_ahead(read_quorum: str, command: str, head: bytes) -> None:
    world = Traffic(3, read_quorum=read_quorum)
    for node in world.nodes:
        node.store.merge_pairs([b"big", string(b"x" * MB, stamp=1, actor=b"a" * 8)])
    clients = [world.connect() for _ in range(CLIENTS)]
    world.received = 0
    world.arrive(0, *((turns.CLIENT_DATA, client.client_id, packed(command) * GETS) for client in clients))
    world.run(3.0)
    assert world.longest <= LONG_BYTES_MAX + MB + 1000
    assert world.received <= 2 * CLIENTS * MB
    assert CLIENTS * MB < sum(map(len, world.processes[0].replies.values())) <= 2 * CLIENTS * MB
    replies = (head + b"$%d\r\n%b\r\n" % (MB, b"x" * MB)) * GETS
    assert read_all(clients[0], len(replies)) == replies


def test_idle_clients_keep_nothing_of_what_they_have_read() -> None:
    """Each connection remembers its last read for RESPKV LAST, and kept the value with it."""
    world = World(5, delay_s=(0.0, 0.0))
    index = next(index for index, node in enumerate(world.nodes) if not node.replica.holds[node.store.partition(b"k")])
    client = world.connect(index)
    value = b"x" * MB
    assert client.ask([b"SET", b"k", value], [b"GET", b"k"]) == b"+OK\r\n$%d\r\n%b\r\n" % (MB, value)
    world.run(1.0)
    last = world.nodes[index].clients[client.client_id].last
    assert last.carried_bytes() == 0
    assert client.ask("RESPKV LAST").count(b"answered")
