"""Requests, answers and hints that are too long for one frame, or for the queue to a node."""

from __future__ import annotations

import math

import msgspec
import pytest

from respkv.node import turns
from respkv.repair.hints.handoff import REST_BEFORE_UNSENDABLE_S
from respkv.transport import frames
from respkv.transport.bounds import MESSAGE_BYTES_MAX
from respkv.versions.records import pack_stamp, string
from tests.support.harness import World, packed

MB = 1_000_000
VALUE = b"x" * MB
PEER_FRAME_BYTES_MAX = (4 << 20) + (64 << 20)


class Links(World):
    """Links that refuse frames of a length that real ones refuse."""

    longest = 0

    def deliver(self, source: str, target: str, frame: bytes) -> None:
        self.longest = max(self.longest, len(frame))
        assert len(frame) <= PEER_FRAME_BYTES_MAX, f"the link from {source} to {target} breaks"
        super().deliver(source, target, frame)


def hold(world: World, count: int) -> None:
    """Store `{t}0`, `{t}1`, ... of 1 MB on all nodes."""
    for node in world.nodes:
        node.store.merge_pairs(
            [word for number in range(count) for word in (b"{t}%d" % number, string(VALUE, stamp=1, actor=b"a" * 8))]
        )


def outdate_first(world: World, count: int) -> None:
    """Give the other nodes newer versions than the first one has, so that they have to send their values."""
    newer = string(VALUE, stamp=2, actor=b"a" * 8)
    for node in world.nodes[1:]:
        node.store.merge_pairs([word for number in range(count) for word in (b"{t}%d" % number, newer)])


def mget(count: int) -> list[bytes]:
    return [b"MGET", *(b"{t}%d" % number for number in range(count))]


@pytest.mark.slow
def test_long_answers_are_sent_in_parts() -> None:
    world = Links(3, proto_max_bulk_len="1mb")
    hold(world, 80)
    outdate_first(world, 80)
    assert len(world.connect().ask(mget(80))) == 5 + 80 * (MB + 12)
    assert world.nodes[0].coordinator.statistics.reads_total == 80
    assert world.longest <= MESSAGE_BYTES_MAX + 2 * MB


@pytest.mark.slow
@pytest.mark.parametrize("is_replica", [False, True])
def test_long_reads_are_sent_in_parts(*, is_replica: bool) -> None:
    world = Links(5, proto_max_bulk_len="1mb", read_quorum="all")
    keys = [b"{t}%d" % number + b"k" * 60_000 for number in range(1200)]
    index = [node.replica.holds[node.store.partition(keys[0])] for node in world.nodes].index(is_replica)
    assert world.connect(index).ask([b"MGET", *keys]) == b"*1200\r\n" + b"$-1\r\n" * 1200
    assert 20 * MB < world.longest <= MESSAGE_BYTES_MAX + MB


@pytest.mark.slow
@pytest.mark.parametrize("keys_are_long", [False, True])
def test_mget_that_exceeds_a_queue_is_refused_and_others_of_its_turn_are_answered(*, keys_are_long: bool) -> None:
    world = Links(3, proto_max_bulk_len="1mb", peer_queue_limit="48mb", request_timeout="300")
    hold(world, 0 if keys_are_long else 80)
    outdate_first(world, 0 if keys_are_long else 80)
    greedy, modest = world.connect(), world.connect()
    modest.ask("SET {t}small v")
    for peer in (1, 2):
        source, target = (0, peer) if keys_are_long else (peer, 0)
        world.arrive(source, turns.PeerBacklog(world.nodes[target].me, 30 << 20))
    long_keys = [b"{t}%d" % number + b"k" * 60_000 for number in range(600)]
    commands = (
        (greedy, packed([b"MGET", *long_keys] if keys_are_long else mget(80))),
        (modest, packed("GET {t}small")),
    )
    world.arrive(0, *((turns.CLIENT_DATA, client.client_id, command) for client, command in commands))
    assert greedy.replies(1).startswith(
        b"-BUSY the request or its answer exceeds the queue of a node (peer-queue-limit)"
    )
    assert modest.replies(1) == b"$1\r\nv\r\n"


@pytest.mark.slow
def test_long_writes_are_sent_in_parts() -> None:
    world = Links(3, proto_max_bulk_len="1mb", client_query_buffer_limit="256mb")
    client = world.connect()
    words = [b"MSET", *(word for number in range(90) for word in (b"{t}%d" % number, VALUE))]
    assert client.ask(words) == b"+OK\r\n"
    world.run(1.0)
    assert [len(node.store.get(b"{t}89")) > MB for node in world.nodes] == [True] * 3
    assert world.longest <= MESSAGE_BYTES_MAX + 2 * MB


@pytest.mark.slow
@pytest.mark.parametrize("quorum", ["1", "2"])
def test_long_records_of_many_commands_are_sent_in_parts(quorum: str) -> None:
    """A short command can write a long record.

    If those of a turn filled the queues to the replicas, all of them timed out.
    """
    world = Links(3, proto_max_bulk_len="1mb", read_quorum=quorum, write_quorum=quorum)
    hold(world, 96)
    leader = next(index for index, node in enumerate(world.nodes) if node.executor.leader_of(b"{t}0") == node.me)
    clients = [world.connect(leader) for _ in range(8)]
    commands = [
        b"".join(packed([b"SETRANGE", b"{t}%d" % number, b"0", b"y"]) for number in range(first, 96, 8))
        for first in range(8)
    ]
    world.arrive(
        leader,
        *((turns.CLIENT_DATA, client.client_id, command) for client, command in zip(clients, commands, strict=True)),
    )
    assert [client.replies(12) for client in clients] == [b":1000000\r\n" * 12] * 8
    world.run(1.0)
    assert [node.store.get(b"{t}95")[18:20] for node in world.nodes] == [b"yx"] * 3
    assert world.longest <= MESSAGE_BYTES_MAX + 2 * MB


@pytest.mark.slow
def test_string_that_many_commands_of_a_turn_change_is_sent_once() -> None:
    """Pipelines of SETBIT filled the queues, so all their commands timed out."""
    world = Links(3, proto_max_bulk_len="1mb")
    hold(world, 8)
    clients = [world.connect() for _ in range(8)]
    commands = [
        b"".join(packed([b"SETRANGE", b"{t}%d" % number, b"%d" % place, b"y"]) for place in range(12))
        for number in range(8)
    ]
    world.arrive(
        0, *((turns.CLIENT_DATA, client.client_id, command) for client, command in zip(clients, commands, strict=True))
    )
    assert [client.replies(12) for client in clients] == [b":1000000\r\n" * 12] * 8
    world.run(1.0)
    assert [node.store.get(b"{t}7")[18:31] for node in world.nodes] == [b"y" * 12 + b"x"] * 3


@pytest.mark.slow
def test_write_that_exceeds_a_queue_becomes_a_hint() -> None:
    world = Links(3, proto_max_bulk_len="1mb", peer_queue_limit="48mb")
    client = world.connect()
    peer = world.nodes[1].me
    world.arrive(0, turns.PeerBacklog(peer, 47 << 20))
    assert client.ask([b"SET", b"k", VALUE]) == b"+OK\r\n"
    assert list(world.nodes[0].hints.rows) == [peer]
    world.arrive(0, turns.PeerBacklog(peer, 0))
    world.run(2.0)
    assert not world.nodes[0].hints.rows
    assert len(world.nodes[1].store.get(b"k")) > MB


@pytest.mark.slow
def test_siblings_that_exceed_a_frame_are_refused_until_they_are_resolved() -> None:
    world = Links(
        3,
        proto_max_bulk_len="1mb",
        conflict_resolution="siblings",
        read_quorum="2",
        write_quorum="2",
        max_siblings="1000",
    )
    clients = [world.connect(index % 2) for index in range(20)]
    for client in clients:
        client.ask("GET k")
    replies = [client.ask([b"SET", b"k", VALUE]) for client in clients]
    assert replies[0] == b"+OK\r\n"
    assert replies[-1].startswith(b"-TOOMANYSIBLINGS the key has 17 MB of siblings")
    reader = world.connect(2)
    reader.ask("GET k")
    assert reader.ask([b"SET", b"k", VALUE]) == b"+OK\r\n"


@pytest.mark.slow
@pytest.mark.parametrize("size", [PEER_FRAME_BYTES_MAX, PEER_FRAME_BYTES_MAX // 2 + MB], ids=["a frame", "a queue"])
def test_hint_that_does_not_fit_is_tried_rarely_and_does_not_delay_others(size: int) -> None:
    world = Links(3, proto_max_bulk_len="1mb", peer_queue_limit="1mb")
    node, owner = world.nodes[0], world.nodes[1]
    long = pack_stamp(1 << 40) + b"a" * 8 + b"\x01s" + b"x" * size
    short = string(b"v", stamp=1 << 40, actor=b"a" * 8)
    for key, record in ((b"long", long), (b"longer", long), (b"short", short)):
        node.store.merge_pairs([key, record])
        node.hints.add(owner.me, [key, record], world.now)
    world.arrive(0)
    world.run(3.0)
    assert owner.store.get(b"short") == short
    assert sorted(node.hints.rows[owner.me]) == [b"long", b"longer"]
    assert world.now + REST_BEFORE_UNSENDABLE_S - 5.0 < node.handoff.next_due() < math.inf


@pytest.mark.slow
def test_hint_stays_if_its_owner_has_not_stored_the_write() -> None:
    world = World(3)
    node, owner = world.nodes[0], world.nodes[1].me
    pairs = [b"k", string(b"v", stamp=1 << 40, actor=b"a" * 8)]
    header = frames.pack_header(node.clock.last, node.cluster.ring.epoch, node.cluster.config_hash)
    node.store.merge_pairs(pairs)
    node.hints.add(owner, pairs, world.now)
    for stamp, rows in ((frames.NOT_STORED, {b"k"}), (5, set())):
        node.handoff.expect(owner, 77, pairs)
        body = msgspec.msgpack.encode([0, stamp])
        world.arrive(0, (turns.PEER_FRAME, owner, header + frames.pack_message(frames.WRITE_ACK_NEWER, 77, body)))
        assert set(node.hints.rows.get(owner, ())) == rows


@pytest.mark.slow
def test_partition_of_more_than_a_frame_is_rebuilt() -> None:
    world = Links(3, proto_max_bulk_len="1mb")
    hold(world, 80)
    node = world.nodes[1]
    held = [dict(records) for records in node.store.partitions]
    for records in node.store.partitions:
        records.clear()
    node.rebuild.begin("the test took its data away")
    world.longest = 0
    world.run(20.0)
    assert not node.rebuild.needed
    assert node.store.partitions == held
    assert world.longest < 2 * MB


def test_queue_of_a_broken_link_is_emptied() -> None:
    world = World(3)
    node, peer, other = world.nodes[0], world.nodes[1].me, world.nodes[2].me
    turn = node.context.turn
    for each in (peer, other):
        node.framing.unanswered[each] = world.now
        turn.add(each, frames.pack_message(frames.WRITE_ACK, 0, msgspec.msgpack.encode([])))
    assert turn.make_room(peer, turn.long_bytes_max)
    sent = []
    world.deliver = lambda _, target, frame: sent.extend((target, kind) for kind, _, _ in frames.messages(frame))
    world.arrive(0, turns.PeerClosed(peer, "reset"))
    assert [target for target, kind in sent if kind == frames.WRITE_ACK] == [other]
    assert turn.make_room(peer, turn.long_bytes_max)


def test_long_value_that_expires_during_its_delivery_is_delivered() -> None:
    world = World(3)
    node, owner = world.nodes[0], world.nodes[1].me
    pairs = [b"k", string(VALUE, stamp=1, actor=b"a" * 8, expire_at_ms=1000)]
    node.store.merge_pairs(pairs)
    node.hints.add(owner, pairs, world.now)
    node.handoff.expect(owner, 77, pairs)
    node.store.expire_keys([b"k"], 1000)
    node.handoff.on_ack(owner, [77])
    assert not node.hints.rows


@pytest.mark.slow
@pytest.mark.parametrize("holder", [0, 1])
def test_record_that_fits_into_no_frame_does_not_stop_repair(holder: int) -> None:
    world = Links(2, proto_max_bulk_len="1mb", peer_queue_limit="1mb", anti_entropy_interval="0")
    node, other = world.nodes[holder], world.nodes[1 - holder]
    long = pack_stamp(1 << 40) + b"a" * 8 + b"\x01s" + b"x" * (PEER_FRAME_BYTES_MAX // 2 + MB)
    short = string(b"v", stamp=1 << 40, actor=b"a" * 8)
    keys = [b"k%d" % number for number in range(40)]
    node.store.merge_pairs([b"long", long])
    node.store.merge_pairs([word for key in keys for word in (key, short)])
    world.run(3.0)
    client = world.connect(0)
    client.ask("RESPKV REPAIR")
    world.run(5.0)
    assert [key for key in keys if other.store.get(key) != short] == []
    assert b'"is_done":true' in client.ask("RESPKV REPAIR STATUS").replace(b" ", b"")


@pytest.mark.slow
def test_record_that_fits_into_no_frame_does_not_stop_rebuilding() -> None:
    world = Links(3, proto_max_bulk_len="1mb", peer_queue_limit="1mb", anti_entropy_interval="0")
    long = pack_stamp(1 << 40) + b"a" * 8 + b"\x01s" + b"x" * (PEER_FRAME_BYTES_MAX // 2 + MB)
    short = string(b"v", stamp=1 << 40, actor=b"a" * 8)
    keys = [b"k%d" % number for number in range(40)]
    for node in (world.nodes[0], world.nodes[2]):
        node.store.merge_pairs([b"long", long])
        node.store.merge_pairs([word for key in keys for word in (key, short)])
    world.nodes[1].rebuild.begin("the test took its data away")
    world.run(10.0)
    assert not world.nodes[1].rebuild.needed
    assert [key for key in keys if world.nodes[1].store.get(key) != short] == []
    assert any("cannot send b'long'" in sentence for _, sentence in world.events)
