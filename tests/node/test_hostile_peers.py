"""A peer that knows the secret and sends malformed messages: its link is closed, or it gets an error.

The node goes on.
"""

from __future__ import annotations

import random
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.config import shared_config
from respkv.datatypes.collection import Collection
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.engine.forwarding import NOT_KNOWN
from respkv.engine.plans.cross_partition import joined
from respkv.leader.internal_names import WAIT
from respkv.leader.waits import Wait
from respkv.node import turns
from respkv.transport import frames
from respkv.versions.records import SET, identity, string
from tests.support.harness import World

ODD: list[Any] = [
    None,
    True,
    -1,
    0,
    1,
    2**31,
    2**63,
    2**64 - 1,
    -(2**63),
    1.5,
    "",
    "x" * 300,
    b"",
    b"\x00",
    b"\xff" * 17,
    b"\x02" * 18,
]
ODD += [
    b"\x00" * 16 + b"\x03s" + b"\xff" * 20,
    b"\x00" * 16 + b"\x07?" + b"v",
    b"\xff" * 16 + b"\x01sv",
    b"-x",
    b":x\r\n",
    b"+",
    [],
    [[]],
    {"r": 1},
]
FAULTY = 2


def leaves(value: Any) -> list[tuple[Any, Any]]:
    """Return (container, place) of everything in a decoded message."""
    found: list[tuple[Any, Any]] = []
    places = range(len(value)) if isinstance(value, list) else list(value) if isinstance(value, dict) else ()
    for place in places:
        found.append((value, place))
        found += leaves(value[place])
    return found


def damaged(body: bytes, rng: random.Random) -> bytes:
    """Return a body with a random mistake."""
    choice = rng.randrange(4)
    if choice == 0:
        return body[: rng.randrange(len(body) + 1)]
    if choice == 1:
        place = rng.randrange(len(body) + 1)
        return body[:place] + bytes((rng.randrange(256),)) + body[place + 1 :]
    if choice == 2:
        odd = rng.choice(ODD)
        return odd if isinstance(odd, bytes) else msgspec.msgpack.encode(odd)
    return changed(body, rng)


def changed(body: bytes, rng: random.Random) -> bytes:
    """Replace, drop or repeat one part of a message, which may contain other messages."""
    try:
        message = msgspec.msgpack.decode(body)
    except msgspec.DecodeError, UnicodeDecodeError:
        return body + b"\xc0"
    places = leaves(message)
    if not places:
        return msgspec.msgpack.encode([message])
    container, place = rng.choice(places)
    part = container[place]
    match rng.randrange(5):
        case 0 if isinstance(container, list):
            del container[place]
        case 1 if isinstance(container, list):
            container.insert(place, part)
        case 2 if isinstance(part, bytes):
            container[place] = damaged(part, rng)
        case 3 if isinstance(part, int):
            container[place] = part + rng.choice((-1, 1, 1 << 16, 1 << 40))
        case _:
            container[place] = rng.choice(ODD)
    return msgspec.msgpack.encode(message)


class FaultyWorld(World):
    """Damages frames from one node to the first one."""

    faults: random.Random | None = None

    def deliver(self, source: str, target: str, frame: bytes) -> None:
        if self.faults is not None and source == self.addresses[FAULTY].node and target == self.addresses[0].node:
            frame = self._damage(frame, self.faults)
        super().deliver(source, target, frame)

    @staticmethod
    def _damage(frame: bytes, rng: random.Random) -> bytes:
        header, parts = frame[: frames.HEADER_BYTES], list(frames.messages(frame))
        if rng.randrange(10) == 0:
            return damaged(frame, rng)
        if rng.randrange(2):
            place = rng.randrange(len(parts))
            kind, sequence, body = parts[place]
            if rng.randrange(10) == 0:
                kind = rng.randrange(20)
            parts[place] = kind, sequence, damaged(body, rng)
        return header + b"".join(frames.pack_message(kind, sequence, body) for kind, sequence, body in parts)


COMMANDS = [
    "SET k{n} v",
    "GET k{n}",
    "MSET k1 v k2 v k3 v k4 v",
    "MGET k1 k2 k3 k4 k5",
    "INCR c{n}",
    "HSET h{n} a 1 b 2",
    "HINCRBY h{n} a 5",
    "ZADD z{n} 1 a 2 b",
    "ZPOPMIN z{n}",
    "RPUSH l{n} a b c",
    "LINSERT l{n} BEFORE b x",
    "LRANGE l{n} 0 -1",
    "DEL h{n} z{n}",
    "SET s{n} v",
    "GET s{n}",
    "DEL s{n}",
    "APPEND s{n} v",
    "RESPKV SIBLINGS s{n}",
    "DEL k{n} c{n}",
    "SET k{n} v PX 50",
    "DBSIZE",
    "KEYS *",
    "SCAN 0",
    "RANDOMKEY",
    "RESPKV KEY k{n}",
    "RESPKV STATUS",
    "RESPKV REPAIR",
    "RESPKV REPAIR STATUS",
    "CLUSTER NODES",
    "CONFIG SET speculative-retry 4{n}",
    "FLUSHALL",
    "INFO",
    "RESPKV REPAIR",
]


@pytest.mark.slow
@settings(max_examples=15, deadline=None)
@given(st.integers(0, 2**32))
def test_damaged_messages_of_a_peer_do_not_stop_a_node(seed: int) -> None:
    rng = random.Random(seed)
    world = FaultyWorld(3, conflict_resolution_prefix="s siblings")
    first, other, faulty = (world.connect(index) for index in range(3))
    world.faults = rng
    for _ in range(40):
        client = rng.choice((first, first, other, faulty))
        client(*rng.choice(COMMANDS).format(n=rng.randrange(9)).split())
        if rng.randrange(8) == 0:
            world.run(1.0)
    world.faults = None
    world.run(10.0)
    node = world.processes[0].node
    assert [text for _, text in world.processes[0].events if "internal error" in text] == []
    assert node.statistics.internal_errors_total == 0
    assert first("SET", "k", "after") == b"OK"
    assert first("GET", "k") == b"after"


class ListeningWorld(World):
    """Keeps the answers to calls."""

    def __init__(self, count: int) -> None:
        self.results: list[bytes] = []
        super().__init__(count)

    def deliver(self, source: str, target: str, frame: bytes) -> None:
        self.results += [
            body for kind, sequence, body in frames.messages(frame) if (kind, sequence) == (frames.RESULT, ASKED)
        ]
        super().deliver(source, target, frame)


KEY = b"k"
FAR = (1 << 63).to_bytes(8)
SADD = Collection(CausalContext())
SADD.part(SET, bytes(7) + b"\x05an actor").put(b"member", b"")
(DELTA,) = SADD.take_deltas()
MALFORMED_RECORDS = {
    "shorter than its header": b"\x00" * 17,
    "of an unknown form": bytes(16) + b"\x09s",
    "of an unknown type": bytes(16) + b"\x01?v",
    "a tombstone with a value": bytes(16) + b"\x00\x00v",
    "an expiry cut off": bytes(16) + b"\x02s" + bytes(10),
    "an expiry without its mark": bytes(16) + b"\x02s" + bytes(16) + b"\x07v",
    "siblings of the wrong lengths": bytes(16) + b"\x03s" + bytes(16) + b"\x00\x01\x00\x05",
    "of the far future": FAR + bytes(8) + b"\x01sv",
    "with an expiry of the far future": bytes(16) + b"\x02s" + FAR + bytes(8) + b"\x01v",
    "a collection of another type": DELTA[:17] + b"h" + DELTA[18:],
    "a collection with elements that it has not seen": DELTA.replace(b"\x05an actor", b"\x04an actor"),
    "a collection of the far future": DELTA.replace(bytes(7) + b"\x05", FAR),
    "a collection cut off": DELTA[:-1],
}


def frame_of(world: World, kind: int, body: bytes, *, sequence: int) -> turns.Arrival:
    """Return the arrival at the first node of one message of the second."""
    node = world.nodes[0]
    header = frames.pack_header(node.clock.last, node.cluster.ring.epoch, node.cluster.config_hash)
    return turns.PEER_FRAME, world.addresses[1].node, header + frames.pack_message(kind, sequence, body)


def feed(world: World, kind: int, body: bytes, *, sequence: int = 1) -> bool:
    """Send the first node one message of the second. Returns whether the link was closed for it."""
    process, peer = world.processes[0], world.processes[1].address.node
    before = len(process.turned_away)
    world.arrive(0, frame_of(world, kind, body, sequence=sequence))
    closed = process.turned_away[before:]
    assert closed in ([], [peer])
    assert bool(closed) == (bool(process.events) and process.events[-1][1].startswith("closing the link from"))
    process.events.clear()
    return bool(closed)


@pytest.mark.slow_cases
@pytest.mark.parametrize("record", MALFORMED_RECORDS.values(), ids=MALFORMED_RECORDS)
def test_malformed_records_are_refused_everywhere(record: bytes) -> None:
    world = World(3)
    node = world.processes[0].node
    client = world.connect()
    body = msgspec.msgpack.encode([KEY, record])
    owner = frames.pack_owners((world.addresses[2].node,))
    assert feed(world, frames.WRITE, body)
    assert feed(world, frames.REPAIR, body)
    assert feed(world, frames.FALLBACK_WRITE, owner + body)
    assert feed(world, frames.RECORDS, msgspec.msgpack.encode([b"", record]))
    assert not any(node.store.partitions)
    assert node.hints.count() == 0
    assert client("SET", KEY, "v") == b"OK"
    assert client("GET", KEY) == b"v"


@pytest.mark.parametrize("kind", [frames.WRITE, frames.REPAIR])
def test_collection_without_its_elements_is_no_write(kind: int) -> None:
    world = World(3)
    assert feed(world, kind, msgspec.msgpack.encode([KEY, identity(DELTA)]))
    assert not feed(world, frames.RECORDS, msgspec.msgpack.encode([identity(DELTA)]))
    assert not any(world.processes[0].node.store.partitions)


@pytest.mark.parametrize("record", [bytes(16) + b"\x01sv", DELTA], ids=["string", "collection"])
def test_well_formed_records_are_accepted(record: bytes) -> None:
    world = World(3)
    body = msgspec.msgpack.encode([KEY, record])
    assert not feed(world, frames.WRITE, body)
    assert not feed(world, frames.FALLBACK_WRITE, frames.pack_owners((world.addresses[2].node,)) + body)
    assert not feed(world, frames.RECORDS, msgspec.msgpack.encode([b"", record]))


@pytest.mark.parametrize("owner", ["ab" * 20, None], ids=["unknown node", "the node itself"])
def test_hints_for_wrong_owners_are_refused(owner: str | None) -> None:
    world = World(3)
    owners = frames.pack_owners((owner or world.addresses[0].node,))
    assert feed(world, frames.FALLBACK_WRITE, owners + msgspec.msgpack.encode([KEY, bytes(16) + b"\x01sv"]))


def test_shared_config_of_the_far_future_is_not_adopted() -> None:
    world = World(3)
    node = world.processes[0].node
    for changed in ({"stamp": 1 << 63}, {"flush_stamp": 1 << 63}):
        value = msgspec.structs.replace(node.cluster.config, **changed)
        assert feed(world, frames.SHARED_CONFIG, shared_config.encode(value))
    assert node.clock.last >> 16 <= world.wall_ms


ASKED = 99
KEYS = [b"k%d" % number for number in range(100)]
CALLS = {
    "negative hash": ("scan", [[[0, -1]], 10, None, -1]),
    "partitions out of range": ("count", [-1, 5000]),
    "too many partitions": ("count", [0] * 5000),
    "skim from a negative hash": ("skim", [[1, 0, 1], -1, 10, None, 0, True]),
    "skim of no rows": ("skim", [[1, 0, 1], 0, 0, None, 0, True]),
    "skim of no partitions": ("skim", [[1, 1, 1], 0, 10, None, 0, True]),
    "glean of partitions out of range": ("glean", [1, [-1, 5000], 10, None, 0, []]),
    "glean of too many partitions": ("glean", [1, [0] * 5000, 10, None, 0, []]),
    "tally of partitions out of range": ("tally", [1, 0, 5000]),
    "tally of a negative partition": ("tally", [1, -1, 1]),
    "sift from a negative hash": ("sift", [[1, []], [[0, -1]], 10, None, 0, [0]]),
    "list from a negative hash": ("list", [[1, []], [[0, -1]], 10, None]),
    "key counts of a fallback out of range": ("census", [[1, [5000]], [5000], True]),
    "position out of range": ("rows", [-5000, 0]),
    "no arguments": ("command", []),
    "empty command": ("command", [2, None, []]),
    "command that is never forwarded": ("command", [2, None, [b"SHUTDOWN"]]),
    "malformed shared config": ("value", 5),
    "malformed roots": ("tree-roots", [1]),
    "leaves of partitions out of range": ("tree-leaves", [0, 5000]),
    "leaves of too many partitions": ("tree-leaves", [0] * 5000),
    "keys of a negative leaf": ("tree-keys", [[0, -1]]),
    "keys of no leaf": ("tree-keys", []),
    "malformed record in an exchange": ("tree-meet", [["k", "no record", 0]]),
    "a tombstone without its hash": ("reap-look", [1, [[b"k"]]]),
    "too many tombstones": ("reap-look", [1, [[b"k", 1, 1]] * 201]),
    "tombstones of the far future": ("reap", [1, b"\xff" * 8, [[b"k", 1, 1]], []]),
    "summary of no home": ("summaries", [1, [[-1, 0]]]),
    "the same summary twice": ("summaries", [1, [[0, 0], [0, 0]]]),
    "malformed repair": ("repair", ["all"]),
}


@pytest.mark.slow_cases
@pytest.mark.parametrize(("name", "argument"), CALLS.values(), ids=CALLS)
def test_a_malformed_rpc_is_answered_with_an_error(name: str, argument: object) -> None:
    world = ListeningWorld(3)
    process = world.processes[0]
    # After a silence, this node would ask whether the call is still wanted. So let the peer send something first.
    world.connect(1)(
        "INCR", next(key for key in KEYS if world.processes[1].node.executor.leader_of(key) == process.address.node)
    )
    assert not feed(
        world, frames.REQUEST, msgspec.msgpack.encode([name.encode(), msgspec.msgpack.encode(argument)]), sequence=ASKED
    )
    world.run_until(lambda: bool(world.results))
    assert [answer[:4] for answer in world.results] == [b"-ERR"]
    assert process.node.statistics.internal_errors_total == 0
    assert process.stopped is None


@pytest.mark.slow
def test_wait_without_a_command_for_its_key_does_not_stop_a_node() -> None:
    world = World(3)
    process = world.processes[0]
    key = next(key for key in KEYS if process.node.executor.leader_of(key) == process.address.node)
    # After a silence, this node would ask whether the call is still wanted. So let the peer send something first.
    world.connect(1)("INCR", key)
    process.node.executor.reservations.reserve(key, b"token", seconds=1.0)
    wait = msgspec.msgpack.encode(Wait({key: []}, SET, b"other", 1, 100))
    passed = msgspec.msgpack.encode((0, [([WAIT, wait], [], 2, None, None, 1, None)]))
    assert not feed(world, frames.REQUEST, msgspec.msgpack.encode([b"commands", passed]))
    world.run(2.0)
    assert process.stopped is None
    assert process.node.statistics.internal_errors_total == 0


def test_malformed_ring_is_not_adopted() -> None:
    world = World(3)
    ring = world.ring
    newer = msgspec.structs.replace(ring, epoch=7)
    for sets in ((9, *ring.sets[0][1:]), *ring.sets[1:]), ring.sets[1:]:
        assert feed(world, frames.RING, msgspec.structs.replace(newer, sets=sets).encoded)
    assert feed(world, frames.RING, newer.encoded[:-5])
    assert feed(world, frames.RING, b"\x93\x07\x91\x92\xa1\xff\xa0\x90")
    assert world.processes[0].node.cluster.ring == ring


@pytest.mark.slow
@pytest.mark.parametrize("wrong", [b"", DELTA], ids=["absent", "with elements"])
def test_a_comparison_of_collections_needs_an_identity(wrong: bytes) -> None:
    world = World(3)
    # After a silence, this node would ask whether the call is still wanted. So let the peer send something first.
    world.connect(1)("SET", KEY, "v")
    for name, argument in ((b"large", [KEY, False]), (b"large-equal", [KEY, wrong])):
        world.arrive(
            0,
            frame_of(
                world, frames.REQUEST, msgspec.msgpack.encode([name, msgspec.msgpack.encode(argument)]), sequence=ASKED
            ),
        )
        world.run(0.1)
    assert "malformed call large-equal" in world.processes[0].events[-1][1]
    assert world.nodes[0].statistics.internal_errors_total == 0


def test_an_expiry_beyond_the_range_of_replies_is_shown_as_the_latest_one() -> None:
    world = World(3)
    record = string(b"v", stamp=world.nodes[0].clock.last, actor=b"an actor", expire_at_ms=2**64 - 2)
    assert not feed(world, frames.WRITE, msgspec.msgpack.encode([KEY, record]))
    assert world.connect()("PEXPIRETIME", KEY) == 2**63 - 1


@pytest.mark.parametrize("replies", [[b"+FINE\r\n", b"+OK\r\n"], [b":1\r\n", b"$1\r\n1\r\n"]])
def test_parts_of_a_command_with_replies_of_the_wrong_type_have_an_unknown_result(replies: list[bytes]) -> None:
    assert joined(replies).startswith(b"-TIMEOUT")


def test_a_command_without_keys_is_not_led() -> None:
    world = ListeningWorld(3)
    # After a silence, this node would ask whether the call is still wanted. So let the peer send something first.
    world.connect(1)("INCR", next(key for key in KEYS if world.leader_of(key) == 0))
    passed = msgspec.msgpack.encode((1, [([b"XREAD", b"RIVERS", KEY, b"0"], [], 2, None, None, 1, None)]))
    assert not feed(world, frames.REQUEST, msgspec.msgpack.encode([b"commands", passed]), sequence=ASKED)
    world.run_until(lambda: bool(world.results))
    assert world.results == [msgspec.msgpack.encode([[0, False, NOT_KNOWN]])]
