"""Targets for what nodes send each other: the bytes of a link, and frames as a whole node receives them.

An input of `receive_frames` is a conversation: all that arrives at one node from peers and clients, with the times.
The seeds are recorded in the simulator. The node is deterministic, so it makes the same requests when a conversation
is played again, and damaged answers reach the code that waits for them.
"""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import astuple
from functools import cache
from typing import Any

import msgspec

from respkv.errors import PeerProtocolError
from respkv.ids import NO_CLUSTER
from respkv.node import turns
from respkv.repair.anti_entropy.differences import record_hash
from respkv.repair.reaping.tombstones import SETTLE
from respkv.simulation.backups.backups import Backups
from respkv.simulation.clients import Reader
from respkv.simulation.disk import Disk
from respkv.simulation.process import Process
from respkv.simulation.scenario import Scenario
from respkv.simulation.world import World
from respkv.transport import duplicate_ids, frames, handshake, packets
from respkv.versions.records import identity
from tools.fuzzing.checks import check_node
from tools.fuzzing.mutations import damaged_bytes, damaged_message

# --- links

_SECRET, _NONCE = b"secret", bytes(handshake.NONCE_BYTES)
_FRAME_BYTES_MAX = 1000


def _dialler() -> handshake.Dialler:
    return handshake.Dialler(
        _SECRET, b"c" * len(NO_CLUSTER), "aa" * 20, _NONCE, duplicate_ids.Process(is_new=False, started_ms=1)
    )


def _listener() -> handshake.Listener:
    return handshake.Listener(
        _SECRET, cluster=NO_CLUSTER, me="bb" * 20, nonce=_NONCE, must_yield=lambda _, process: process.is_new
    )


def read_link(data: bytes) -> None:
    """The first byte says whether a listener, a dialler or an open link gets the rest, and in which chunks."""
    size, side = divmod(int.from_bytes(data[:1]), 3)
    stream, size = data[1:], max(size, 1 + len(data) // 1000)
    if side == 0:
        _dialler().answer(stream[: handshake.CHALLENGE_BYTES].ljust(handshake.CHALLENGE_BYTES))
        return
    if side == 1:
        listener = _listener()
        for piece in (stream[: handshake.HELLO_BYTES], stream[handshake.HELLO_BYTES :]):
            for start in range(0, len(piece), size):
                if listener.peer is None:
                    listener.feed(piece[start : start + size])
        return
    reader = packets.PacketReader(_FRAME_BYTES_MAX)
    for start in range(0, len(stream), size):
        for frame in reader.feed(stream[start : start + size]):
            frames.unpack_header(frame)
            assert sum(len(body) for _, _, body in frames.messages(frame)) < len(frame)


def link_seeds() -> list[bytes]:
    dialler = _dialler()
    challenge = _listener().feed(dialler.hello())
    frame = frames.pack_header(1, 1, 1) + frames.pack_message(frames.READ, 1, b"\x90") * 2
    (whole,), (control,), (rest,) = packets.cut(frame), packets.cut(frame, control=True), packets.cut(frame[8:])
    begun = packets.cut(frame[:8])[0][:4] + b"\x01" + frame[:8]
    streams = [challenge, dialler.hello() + dialler.answer(challenge) + whole, whole + begun + control + rest]
    return [bytes((3 * size + side,)) + stream for side, stream in enumerate(streams) for size in (1, 80)]


# --- simulated nodes

DIRECTIVES = {"conflict-resolution-prefix": "sib siblings", "tombstone-grace": "1", "notify-keyspace-events": "KEA"}
WRITES = [
    "SET plain v; SET gone v; DEL gone",
    "SET brief v EX 100; APPEND brief w",
    "SET sib v; SET sib w EX 100",
    "INCR number; INCRBYFLOAT number 1.5; EXPIRE number 100",
    "INCREX hits BYINT 2 LBOUND 0 UBOUND 9 SATURATE EX 100 ENX; INCREX hits BYFLOAT 0.5 PERSIST",
    "HSET hash a 1 b 2; HINCRBY hash a 5; HDEL hash b",
    "SADD set a b; SREM set a; PEXPIRE set 100000",
    "ZADD zset 1 a 2 b; ZINCRBY zset 1 a",
    "RPUSH list a b c; LINSERT list BEFORE b x; LPOP list",
    "XADD log 1 f v; XADD log 2 f w; XGROUP CREATE log g 0; XREADGROUP GROUP g c STREAMS log >; XDEL log 1",
]
"""Commands for each kind of record."""


def run(world: World, seconds: float) -> None:
    world.schedule.run_until(world.schedule.now + seconds)


def ask(world: World, index: int, line: str) -> None:
    """Send a node commands that are separated by semicolons, and wait for each reply."""
    client = Reader(world, world.processes[index])
    for command in line.split("; "):
        client.ask(command.encode().split(b" "))


# --- frames

_CLUSTER = Scenario(seed=1, nodes=5, newcomers=1, directives=DIRECTIVES)
_NEWCOMER = 4
_COUNT = "INCR c1; INCR c2; INCR c3; INCR c4"
_START_S = 10.0
_AFTERMATH_S = 1.5
"""Longer than `request-timeout`."""


class Conversation(msgspec.Struct, array_like=True):
    """What arrives at one node after its start."""

    index: int
    arrivals: list[tuple[float, bool, list[Any]]]
    """(time, whether it can wait, arrival as `_as_list` returns it)"""


_decode_conversation = msgspec.msgpack.Decoder(Conversation).decode


@cache
def _disks() -> list[Disk]:
    """Return the disks of a cluster that holds each kind of record."""
    world = World(_CLUSTER)
    world.start()
    run(world, 3.0)
    for line in WRITES:
        ask(world, 0, line)
    # Each restart of their leaders makes counters longer, until they are shortened.
    for _ in range(3):
        for process in world.processes[:_NEWCOMER]:
            process.kill()
            process.start()
        run(world, 0.6)
        ask(world, 0, _COUNT)
    assert world.schedule.now < _START_S
    return [process.disk for process in world.processes]


def stopped_world() -> World:
    """Return the cluster with which all conversations begin."""
    world = World(_CLUSTER)
    for process, disk in zip(world.processes, _disks(), strict=True):
        process.disk.files, process.disk.log = dict(disk.files), list(disk.log)
    run(world, _START_S)
    return world


def _as_list(arrival: turns.Arrival) -> list[Any]:
    """Return the kind of an arrival, and then its fields. The kind of a notice is the name of its class."""
    return list(arrival) if isinstance(arrival, tuple) else [type(arrival).__name__, *astuple(arrival)]


def _as_arrival(listed: list[Any]) -> turns.Arrival:
    kind, *fields = listed
    if isinstance(kind, str):
        fields = [tuple(each) if isinstance(each, list) else each for each in fields]
        notice: turns.Notice = getattr(turns, kind)(*fields)
        return notice
    return kind, fields[0], fields[1]


def receive_frames(data: bytes) -> None:
    """Play a conversation to a node. It may close links, but must not fail. Other bytes are played as one frame."""
    world = stopped_world()
    try:
        conversation = _decode_conversation(data)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        conversation = Conversation(0, [(_START_S, False, [turns.PEER_FRAME, world.processes[1].me, data])])
    world.network.machines.clear()
    process = world.processes[conversation.index]
    process.start()
    for at, can_wait, arrival in conversation.arrivals:
        world.schedule.run_until(at)
        process.deliver(_as_arrival(arrival), can_wait=can_wait)
    run(world, _AFTERMATH_S)
    check_node(world, process)


def _recorded(index: int, scene: Callable[[World], None]) -> bytes:
    world = stopped_world()
    process, conversation = world.processes[index], Conversation(index, [])
    deliver = process.deliver

    def record(arrival: turns.Arrival, *, can_wait: bool = False) -> None:
        # The process does its own work again when the conversation is played.
        if not isinstance(arrival, turns.ThreadEnded):
            conversation.arrivals.append((world.schedule.now, can_wait, _as_list(arrival)))
        deliver(arrival, can_wait=can_wait)

    # Its disk keeps the original method, and takes part when the conversation is played.
    process.deliver = record  # type: ignore[method-assign]
    for each in world.processes[: max(index + 1, _NEWCOMER)]:
        each.start()
    run(world, 0.6)
    scene(world)
    run(world, 0.05)
    return msgspec.msgpack.encode(conversation)


def _from_both(line: str, *, then_s: float = 0.0) -> Callable[[World], None]:
    """Return a scene in which the first node makes the requests of some commands, and also serves them."""

    def scene(world: World) -> None:
        for index in (0, 1):
            ask(world, index, line)
        run(world, then_s)

    return scene


def _evict(world: World) -> None:
    """Let nodes exchange the uses of keys, ask each other to shrink, and say that a database is full."""
    pairs = " ".join(f"k{number} v" for number in range(20))
    for index in (1, 0):
        ask(world, index, "CONFIG SET maxmemory 1500 maxmemory-policy allkeys-lru")
        ask(world, index, f"MSET {pairs}")
        run(world, 0.3)
        ask(world, index, "CONFIG SET maxmemory 0")
    _from_both("CONFIG SET db0-maxmemory 1 db0-maxmemory-policy noeviction", then_s=0.3)(world)


def _decide(world: World) -> None:
    """Make databases linearizable, so that the first node leads one of them and follows in another."""
    for index, database in ((1, 1), (0, 2), (1, 3)):
        ask(world, index, f"CONFIG SET db{database}-consistency linearizable")
    _from_both("SELECT 1; INCR a; SELECT 2; SADD a b; GET c; SELECT 3; WATCH a; SET a b", then_s=0.3)(world)
    # The first node leads database 15, so the others report their changes to it.
    ask(world, 0, "CONFIG SET db15-consistency linearizable db0-change-stream *; MSET a 1 b 2")
    run(world, 0.1)


def _back_up(world: World) -> None:
    for index in (0, 1):
        assert Backups(world).back_up(world.processes[index]) is not None


def _search(world: World) -> None:
    ask(world, 0, "FT.CREATE i SCHEMA t TAG n NUMERIC; HSET a t x n 1; HSET b t x o 2; HSET c t y; HSET d n 3")
    queries = "FT.SEARCH i @t:{x}; FT.AGGREGATE i * GROUPBY 1 @t REDUCE SUM 1 @n; FT.AGGREGATE i * LOAD 1 o; FT.INFO i"
    _from_both(f"{queries}; FT.TAGVALS i t; FT.AGGREGATE i * GROUPBY 1 @t WITHCURSOR COUNT 1; FT.CURSOR READ i 1")(
        world
    )


def _listen(world: World) -> None:
    for index in (0, 1):
        for line in ("SUBSCRIBE c", "PSUBSCRIBE c*", "CLIENT TRACKING ON BCAST"):
            ask(world, index, line)
        Reader(world, world.processes[index]).send([[b"BLPOP", b"queue%d" % index, b"0.3"]])
    ask(world, 2, "PUBLISH c text; RPUSH queue0 a; MSET a 1 b 2 c 3 d 4")
    ask(world, 0, "PUBSUB CHANNELS; PUBSUB NUMSUB c")
    run(world, 0.4)


def _miss_writes(index: int, *, hints: str) -> Callable[[World], None]:
    """Return a scene in which a node misses writes, and gets them from hints or by repair."""

    def scene(world: World) -> None:
        members = " ".join(map(str, range(300)))
        ask(world, 2, f"CONFIG SET max-hints-size {hints}; SADD large {members}")
        world.processes[index].kill()
        run(world, 1.0)
        for line in (*WRITES[:5], "SADD large x; SREM large 1; MSET a 1 b 2 c 3 d 4; MGET a b c d e f; INCR a; INCR b"):
            ask(world, 2, line)
        world.processes[index].start()
        run(world, 1.0)
        ask(world, 0, "MGET a b sib; SCARD large; RESPKV REPAIR")
        run(world, 1.0)
        ask(world, 1, "RESPKV REPAIR; RESPKV REPAIR STATUS")
        run(world, 0.5)

    return scene


def _operate(index: int, command: str, *, target: int) -> Callable[[World], None]:
    def scene(world: World) -> None:
        ask(world, index, f"RESPKV {command} {world.processes[target].me}")
        for _ in range(8):
            ask(world, 3, "MSET a 1 b 2 c 3")
            run(world, 0.4)

    return scene


def _join(world: World) -> None:
    world.processes[_NEWCOMER].start()
    run(world, 4.0)


def _add_region(world: World) -> None:
    """Let the writes and the hints of another region enter, and wait for that region."""
    far = world.processes[_NEWCOMER]
    far.region = "far"
    _join(world)
    for index in (_NEWCOMER, 0, 1):
        ask(world, index, f"{WRITES[4]}; MSET a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8; WAIT 3 200")
    wide = world.network.wide_pairs(source="far")
    world.network.cut(wide, breaks=True)
    ask(world, _NEWCOMER, "MSET a 2 b 3 c 4 d 5 e 6 f 7 g 8 h 9")
    world.network.mend(wide, breaks=True)
    run(world, 4.0)


def _stop(index: int) -> Callable[[World], None]:
    def scene(world: World) -> None:
        world.processes[index].terminate(restart_after_s=_START_S)
        ask(world, 2, _COUNT)
        run(world, 0.3)

    return scene


def _send(world: World, peer: Process, messages: list[tuple[int, int, object]]) -> None:
    """Give the first node a frame of (kind, sequence, message) that its peer has not sent."""
    assert peer.node is not None
    header = frames.pack_header(peer.node.clock.last, peer.node.cluster.ring.epoch, peer.node.cluster.config_hash)
    packed = [
        frames.pack_message(kind, sequence, msgspec.msgpack.encode(message)) for kind, sequence, message in messages
    ]
    world.processes[0].deliver((turns.PEER_FRAME, peer.me, header + b"".join(packed)))


def _call_directly(world: World) -> None:
    """Make the requests that only earlier releases make, or that take a long story."""
    node, peer, encode = world.processes[0].node, world.processes[1], msgspec.msgpack.encode
    assert node is not None
    key = next(key for key in (b"hash", b"set", b"zset", b"list") if node.store.get(key))
    record, partition = node.store.get(key), node.store.partition(key)
    rpcs = {
        "count": encode([partition]),
        "random": encode([partition]),
        "scan": encode([[[partition, 0]], 10, b"*", 0]),
        "list": encode([[node.cluster.ring.epoch, []], [[partition, 0]], 10, b"*"]),
        "sift": encode([[node.cluster.ring.epoch, []], [[partition, 0]], 10, b"*", 0, [partition]]),
        "skim": encode([[node.cluster.ring.epoch, partition, partition + 1], 0, 10, b"*", 0, True]),
        "glean": encode([node.cluster.ring.epoch, [partition], 10, b"*", 0, [partition]]),
        "tally": encode([node.cluster.ring.epoch, partition, partition + 1]),
        "keep": encode([key, record]),
        "tree-leaves": encode([partition]),
        "tree-keys": encode([[partition, 0]]),
        "tree-meet": encode([[key, record, 0]]),
        "reap": encode(
            [node.cluster.ring.epoch, record[:8], [[key, record_hash(key, record), SETTLE]], [record[8:16]]]
        ),
        "shorten-floor": encode([[key, identity(record), record[:16]]]),
        "renew": encode([0, 1]),
        "large-take": key,
        "far-leaves": encode([[partition, 0]]),
        "far-give": encode([key, record]),
        "resign": encode(2),
        "format": encode([node.cluster.ring.epoch, node.cluster.ring.format]),
        "compare-without": encode([[], 1]),
        "mark": peer.me.encode(),
        "files": encode({"write-quorum": "-", "user app": "0123456789abcdef"}),
        "answered": encode([1]),
        "cursor-reader": encode([node.me, 1, 1]),
        "backlog": b"",
        "summaries": encode([partition, [[partition, 0]]]),
    }
    for sequence, (name, argument) in enumerate(rpcs.items(), 1 << 20):
        _send(world, peer, [(frames.READ, sequence, [key]), (frames.REQUEST, sequence, [name.encode(), argument])])
        run(world, 0.05)
    assert peer.node is not None
    repair = frames.pack_owners((world.processes[2].me,)) + encode([key, record])
    peer.node.coordinator.turn.post(world.processes[0].me, frames.FALLBACK_REPAIR, 1 << 21, repair)
    run(world, 0.3)


def _refuse(world: World) -> None:
    """Let the first node get the answers that a healthy cluster does not give."""
    process, node = world.processes[0], world.processes[1].node
    assert node is not None
    bodies = {
        frames.WRITE_ACK_NEWER: [0, node.clock.last],
        frames.TOO_LONG: [1 << 25],
        frames.REFUSED: "no",
        frames.OUTDATED: 0,
    }
    for kind, body in bodies.items():
        Reader(world, process).send([b"MSET a 1 b 2 c 3".split(), b"MGET d e f".split()])
        run(world, 0.0006)
        for peer in world.processes[1:_NEWCOMER]:
            _send(world, peer, [(kind, sequence, body) for sequence in range(1, 40)])
        run(world, 0.05)


@cache
def frame_seeds() -> list[bytes]:
    """Return conversations in which a node receives each kind of message, and makes and serves the RPCs."""
    scenes = [
        _from_both("; ".join(WRITES[:4]) + "; MGET plain brief sib a b; RESPKV SIBLINGS sib; RESPKV KEY hash"),
        _from_both("; ".join(WRITES[4:]) + "; SUNION set a b; MULTI; INCR {a}1; GET {a}2; EXEC"),
        _from_both("DBSIZE; KEYS *; SCAN 0; RANDOMKEY; RESPKV STATUS; INFO; CLUSTER NODES; WAITAOF 1 1 100"),
        _from_both(
            "SCRIPT LOAD return(1); EVAL return(redis.call('incr',KEYS[1])) 1 a; SCRIPT EXISTS 0; EVALSHA "
            + "0" * 40
            + " 0"
        ),
        _from_both("CONFIG SET read-quorum 3; ACL SETUSER a on >b ~c +get; FLUSHALL", then_s=0.5),
        _from_both(f"{_COUNT}; HINCRBY hash a 1; DEL plain brief set", then_s=6.0),
        _from_both(
            "COPY hash a; RENAME a b; SMOVE set c b; LMOVE list d LEFT LEFT; SUNIONSTORE e set c; "
            "EXISTS b c d; DEL b c d e"
        ),
        _from_both(
            "MSETNX a 1 b 2; SORT list BY w* GET o*; PFADD p x; PFMERGE q p; BITOP OR r plain brief; "
            "ZUNIONSTORE z 2 zset set"
        ),
        _from_both(
            "SCRIPT KILL; FUNCTION STATS; SCRIPT FLUSH; WATCH plain; MULTI; INCR {plain}n; EXEC; "
            "XREAD STREAMS log other 0 0"
        ),
        _from_both("SENTINEL FAILOVER db1; SENTINEL FAILOVER db2", then_s=0.5),
        _from_both("RESPKV DISCONNECT default; RESPKV LARGE; RESPKV HOT SECONDS 1", then_s=1.5),
        _call_directly,
        _evict,
        _decide,
        _back_up,
        _stop(0),
        _stop(1),
        _search,
        _listen,
        _refuse,
        _miss_writes(1, hints="1mb"),
        _miss_writes(3, hints="0"),
        _operate(0, "LEAVE", target=1),
        _operate(1, "REBUILD", target=0),
        _operate(0, "REBUILD", target=1),
        _join,
        _add_region,
    ]
    return [*(_recorded(0, scene) for scene in scenes), _recorded(_NEWCOMER, _join)]


def sections_in(conversation: Conversation) -> dict[tuple[int, bytes], list[tuple[list[Any], int]]]:
    """Return (arrival, number of the message) by the kind of message and, for RPCs, their name."""
    found = defaultdict(list)
    for _, _, arrival in conversation.arrivals:
        with suppress(PeerProtocolError):
            messages = list(frames.messages(arrival[2])) if arrival[0] == turns.PEER_FRAME else []
            for number, (kind, _, body) in enumerate(messages):
                name = body[3:][: int.from_bytes(body[2:3])] if kind == frames.REQUEST else b""
                found[kind, name].append((arrival, number))
    return found


def damaged_conversation(data: bytes, rng: random.Random) -> bytes:
    """Damage some frames. Each kind of message is as likely as the others, however rare it is."""
    conversation = _decode_conversation(data if data[:1] == b"\x92" else frame_seeds()[0])
    kinds = list(sections_in(conversation).values())
    for _ in range(rng.choice((2, 5, 20)) if kinds else 0):
        arrival, number = rng.choice(rng.choice(kinds))
        with suppress(PeerProtocolError, IndexError):  # The frame is damaged already.
            arrival[2] = _damaged_frame(arrival[2], number, rng)
    return msgspec.msgpack.encode(conversation)


def _damaged_frame(frame: bytes, number: int, rng: random.Random) -> bytes:
    messages = list(frames.messages(frame))
    kind, sequence, body = messages[number]
    match rng.randrange(40):
        case 0:
            return damaged_bytes(frame, rng)
        case 1:
            kind = rng.randrange(24)
        case 2:
            sequence = max(sequence + rng.choice((-1, 1)), 0) % 2**32
        case 3:
            messages.append(messages[number])
        case _ if kind == frames.REQUEST and rng.randrange(10):
            with suppress(msgspec.DecodeError, RecursionError):
                name, argument = msgspec.msgpack.decode(body, type=tuple[bytes, bytes])
                body = msgspec.msgpack.encode([name, damaged_message(argument, rng)])
        case _:
            body = damaged_message(body, rng)
    messages[number] = kind, sequence, body
    return frame[: frames.HEADER_BYTES] + b"".join(frames.pack_message(*message) for message in messages)
