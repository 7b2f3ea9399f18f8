"""Targets for the commit log: its files, and the bodies of its records as a node that starts replays them."""

from __future__ import annotations

import random
import tempfile
from functools import cache
from pathlib import Path

import msgspec
from xxhash import xxh3_64_intdigest

from respkv.moments import notes
from respkv.simulation.clients import Reader
from respkv.simulation.scenario import Scenario
from respkv.simulation.world import World
from respkv.storage import log_format
from respkv.storage.disk.log import CommitLog
from respkv.storage.disk.log_recovery import LogRecovery
from respkv.storage.disk.mark import MARK_NAME, SLOT_BYTES
from respkv.storage.log_format import (
    LOG_WRITES,
    MARK_BYTES,
    RECORD_OVERHEAD_BYTES,
    SEGMENT_HEADER_BYTES,
    Mark,
    SegmentHeader,
)
from tools.fuzzing.checks import check_node, no_refusal
from tools.fuzzing.cluster import DIRECTIVES, WRITES, ask, run
from tools.fuzzing.mutations import damaged_message

# --- files

_OWNER, _SALT = b"o" * log_format.OWNER_BYTES, b"s" * log_format.SALT_BYTES
_NEXT_FILE = b"<file>"
_BLANK = bytes(8)
"""Stands for the right checksum, so that mistakes get past it. Any other bytes there are damage."""
_SEGMENTS_MAX = 4
LOG_WORDS = [_NEXT_FILE, log_format.RECORD_MAGIC_BYTES, log_format.RECORD_MAGIC_BYTES + b"\x01" + bytes(13)]


def recover_log(data: bytes) -> None:
    """Recover a log, and append to it. The input has the two slots of the mark, and the segments from 1 on."""
    marks, *segments = data.split(_NEXT_FILE, _SEGMENTS_MAX)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        if marks:
            slots = [_sealed(marks[start:][:MARK_BYTES], MARK_BYTES) for start in (0, MARK_BYTES)]
            (folder / MARK_NAME).write_bytes(b"".join(slot.ljust(SLOT_BYTES, b"\0") for slot in slots))
        for number, content in enumerate(segments, 1):
            if content:
                log_format.segment_path(folder, number).write_bytes(_sealed_segment(content, number))
        recovery = LogRecovery(folder, owner=_OWNER)
        assert sum(len(body) for _, body, _ in recovery.records()) <= len(data)
        log = CommitLog(recovery)
        log.append_all([(LOG_WRITES, b"appended")])
        log.close()
        again = LogRecovery(folder, owner=_OWNER)
        assert [body for _, body, _ in again.records()][-1:] == [b"appended"], "a write after the recovery is lost"


def _sealed(content: bytes, size: int) -> bytes:
    """Fill in the checksum at the end of the first `size` bytes."""
    if content[size - 8 : size] != _BLANK:
        return content
    return content[: size - 8] + xxh3_64_intdigest(content[: size - 8]).to_bytes(8) + content[size:]


def _sealed_segment(content: bytes, number: int) -> bytes:
    sealed, seed = bytearray(_sealed(content, SEGMENT_HEADER_BYTES)), log_format.segment_seed(_SALT, number)
    at = len(content) - RECORD_OVERHEAD_BYTES + 1
    while (
        len(content) > SEGMENT_HEADER_BYTES
        and (at := content.rfind(log_format.RECORD_MAGIC_BYTES, SEGMENT_HEADER_BYTES, at + 1)) > 0
    ):
        _, kind, _, size, checksum = log_format.parse_record_header(content, at)
        start = at + RECORD_OVERHEAD_BYTES
        if not checksum:
            body = bytes(sealed[start : start + size])
            sealed[start - 8 : start] = log_format.record_checksum(body, kind=kind, seed=seed, offset=at).to_bytes(8)
    return bytes(sealed)


def log_seeds() -> list[bytes]:
    records = b"".join(
        log_format.pack_record_header(body, kind=LOG_WRITES, seed=0, offset=0)[:-8] + _BLANK + body
        for body in (b"a", b"bc")
    )
    size = len(records)
    segments = [
        SegmentHeader(number + 1, number * size, _SALT, _OWNER).pack()[:-8] + _BLANK + records for number in range(3)
    ]

    def marks(first: int, position: int) -> bytes:
        return b"".join(
            Mark(sequence, first, (first - 1) * size, position, _SALT, _OWNER).pack()[:-8] + _BLANK
            for sequence in (6, 7)
        )

    return [
        _NEXT_FILE.join([each, *segments]) for each in (marks(1, 3 * size), marks(1, size), marks(2, 2 * size), b"")
    ]


# --- the bodies of records

_ALONE = Scenario(seed=1, nodes=1, directives=DIRECTIVES | {"replication-factor": "1"})
_KEYS_MAX = 4
_USES = {
    b"string": ("GET", "INCR", "INCRBYFLOAT 0.5", "APPEND x"),
    b"hash": ("HGETALL", "HINCRBY a 1", "HDEL b"),
    b"set": ("SMEMBERS", "SADD x", "SPOP"),
    b"zset": ("ZRANGE 0 -1 WITHSCORES", "ZINCRBY 1 a", "ZPOPMIN"),
    b"list": ("LRANGE 0 -1", "LPUSH x", "RPUSH y", "LINSERT BEFORE b z", "RPOP"),
    b"stream": ("XRANGE - +", "XADD * f v", "XPENDING g", "XAUTOCLAIM g d 0 0", "XTRIM MAXLEN 1"),
}
_decode_log = msgspec.msgpack.Decoder(list[tuple[int, bytes]]).decode


@cache
def _written() -> tuple[dict[str, bytes], list[list[tuple[int, bytes]]]]:
    """Return the small files of a node without peers, and what it logs for each line of `WRITES`."""
    world = World(_ALONE)
    world.start()
    run(world, 3.0)
    disk, logs = world.processes[0].disk, []
    for line in WRITES:
        start = len(disk.log)
        ask(world, 0, line)
        logs.append(disk.log[start:])
    return disk.files, logs


def replay_records(data: bytes) -> None:
    """Start a node from a list of (kind, body), use its keys, write them to the tables, and start it again."""
    try:
        log = _decode_log(data)
    except msgspec.DecodeError, RecursionError:
        log = [(int.from_bytes(data[:1]), data[1:])]
    world = World(_ALONE)
    run(world, 10.0)
    process = world.processes[0]
    process.disk.files, process.disk.log = dict(_written()[0]), log
    process.start()
    assert process.node is not None
    keys = [key for records in process.node.store.partitions for key in records][:_KEYS_MAX]
    with no_refusal():
        client = Reader(world, process)
        for key, kind in zip(keys, client.ask(*[[b"TYPE", key] for key in keys]), strict=True):
            uses = [
                use.encode().split()
                for use in ("DUMP", "PTTL", *_USES.get(kind if isinstance(kind, bytes) else b"", ()))
            ]
            client.ask([b"RESPKV", b"KEY", key], *[[name, key, *arguments] for name, *arguments in uses])
        ask(world, 0, "SET other v; SAVE")
    check_node(world, process)


def record_seeds() -> list[bytes]:
    encode, logs = msgspec.msgpack.encode, _written()[1]
    pairs = next(msgspec.msgpack.decode(body) for kind, body in logs[0] if kind == LOG_WRITES)
    owner, keys = _OWNER.hex(), pairs[::2]
    others = [
        (log_format.LOG_HINTS, encode([owner, pairs])),
        (log_format.LOG_CHECKPOINT, (1).to_bytes(8)),
        (log_format.LOG_CONFIRMED, (1).to_bytes(8)),
        notes.clock_note(int.from_bytes(pairs[1][:8]), 1),
        notes.state_note(notes.NodeState(ring=b"", config=b"", libraries=[b"text"])),
        (log_format.LOG_HINTS_DROPPED, encode([owner, keys])),
        (log_format.LOG_KEYS_DROPPED, encode(keys)),
        (log_format.LOG_REAPED, pairs[1][:8]),
    ]
    return [encode(log) for log in (*logs, others[:1], others)]


def damaged_records(data: bytes, rng: random.Random) -> bytes:
    """Make a mistake in the body of one record, or add the records of another seed."""
    log = _decode_log(data) if data[:1] >= b"\x91" else []
    if not log or not rng.randrange(20):
        return msgspec.msgpack.encode(log + _decode_log(rng.choice(record_seeds())))
    place = rng.randrange(len(log))
    log[place] = log[place][0] if rng.randrange(30) else rng.randrange(9), damaged_message(log[place][1], rng)
    return msgspec.msgpack.encode(log)
