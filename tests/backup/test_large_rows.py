"""Large collections are merged and dumped range by range, with the results that whole records give."""

from __future__ import annotations

import io
import random
from functools import reduce

import pytest

from respkv.backup import large_rows, range_merge
from respkv.backup.large_rows import LargeRows, is_large
from respkv.backup.rows import merge_records
from respkv.datatypes.collection import merge, open_record, without_flushed
from respkv.datatypes.dumps import restored
from respkv.datatypes.elements import sections
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.rdb import streams
from respkv.datatypes.rdb.encoding import sealed
from respkv.errors import DamageError
from respkv.versions.records import SET, STAMP_BYTES, is_collection, pack_stamp
from tests.support.keyspace_alone import contents
from tests.support.leaders import Peer

NOW_MS = 1_800_000_000_000
LINES = {
    "list": ["RPUSH k {} {} x", "LPUSH k {}", "LPOP k", "LREM k 1 {}"],
    "set": ["SADD k {} {} {}", "SREM k {}", "SPEXPIRE k 1{} MEMBERS 2 {} {}"],
    "zset": ["ZADD k {} m{}", "ZINCRBY k {} m{}", "ZADD k GT {} m{}", "ZPOPMIN k"],
    "hash": ["HSET k f{} {}", "HINCRBY k f{} {}", "HDEL k f{}", "HPEXPIRE k 1{} FIELDS 2 f{} f{}"],
    "stream": [
        *("XADD k * f {}", "XADD k * f {}", "XGROUP CREATE k g 0 MKSTREAM", "XTRIM k MAXLEN 1{}"),
        "XREADGROUP GROUP g c{} COUNT 2 STREAMS k >",
    ],
    "bitmap": ["SETBIT k {}0000 1", "SETBIT k {}0001 1", "SETBIT k {}0000 0"],
    "filter": ["BF.MADD k {} {}", "BF.RESERVE k 0.01 2000"],
    "document": [
        *('JSON.SET k $ {{"a":[],"n":1}} NX', 'JSON.SET k $.m{} {{"v":{}}}', "JSON.ARRAPPEND k $.a [{}]"),
        *("JSON.NUMINCRBY k $.n {}", "JSON.DEL k $.m{}", "JSON.ARRPOP k $.a 0"),
    ],
}
RARE_LINES = ["DEL k", "PEXPIRE k 1{}", "PEXPIRE k 100000", "PERSIST k", "SET k text PX 1{}", "SADD k {}"]


@pytest.fixture(autouse=True)
def tiny_ranges(monkeypatch):
    monkeypatch.setattr(sections, "CELLS_MAX", 3)
    monkeypatch.setattr(range_merge, "RANGE_BYTES", 60)
    monkeypatch.setattr(large_rows, "WHOLE_BYTES_MAX", 0)
    monkeypatch.setattr(streams, "NODE_ENTRIES", 2)


def copies_of(name, rng):
    """Return the copies of three leaders that have missed some deltas, and some merged stretches of their deltas."""
    peers = [Peer(number) for number in range(3)]
    deltas = []
    for step in range(50):
        peer = rng.choice(peers)
        peer.at(NOW_MS + step)
        line = rng.choice(RARE_LINES if rng.random() < 0.05 else LINES[name])
        peer(*line.format(*rng.choices(range(12), k=3)).split())
        for record in peer.db.take()[1::2]:
            deltas.append(record)
            for other in peers:
                if other is not peer and rng.random() < 0.7:
                    other.receive((b"k", record))
    stretches = [reduce(merge, deltas[start : start + 12]) for start in rng.sample(range(len(deltas)), 3)]
    return [record for record in [*(peer.whole()[1] for peer in peers), *stretches] if record]


def row_of(record, large):
    return large.from_collection(open_record(record)) if is_collection(record) else record


def held_in(row, large):
    return contents(large.whole(row) if is_large(row) else row)


@pytest.mark.slow
@pytest.mark.parametrize("name", LINES)
def test_a_merge_by_ranges_gives_what_a_merge_of_whole_records_gives(name):
    ranges_count = 0
    for seed in range(16):
        rng, large = random.Random(seed), LargeRows(io.BytesIO())
        copies = copies_of(name, rng)
        for count in (2, 2, 3, len(copies)):
            first, *others = rng.sample(copies, count)
            merged = large.merge(row_of(first, large), [row_of(other, large) for other in others])
            expected = merge_records(first, others)
            assert held_in(merged, large) == contents(expected), seed
            stamp = rng.choice(copies)[:STAMP_BYTES]
            assert held_in(large.without_flushed(merged, stamp), large) == contents(without_flushed(expected, stamp))
            ranges_count += sum(len(part.cells.sections()) for part in large.open(merged).parts.values())
    assert ranges_count > 100


def test_a_flush_leaves_nothing_of_a_collection_that_had_expired_before_it():
    peer, large = Peer(0), LargeRows(io.BytesIO())
    peer.do("SADD k " + " ".join("abcdefghijkl"), "PEXPIRE k 100")
    collection = open_record(peer.whole()[1])
    flush_stamp = pack_stamp(collection.expire_at_ms() + 1 << 16)
    collection.part(SET, pack_stamp(collection.expire_at_ms() + 2 << 16) + b"an actor").put(b"late", b"")
    collection.take_deltas()
    row = row_of(collection.pack(), large)
    assert (is_large(row), large.without_flushed(row, flush_stamp)) == (True, b"")


def test_a_settled_collection_that_expires_is_not_taken_for_an_expired_string():
    peer, large = Peer(0), LargeRows(io.BytesIO())
    peer.do("SADD k " + " ".join("abcdefghijkl"), "PEXPIRE k 100000")
    settled = open_record(peer.whole()[1])
    settled.settle()
    peer.do("SADD k " + " ".join("mnopqrstuvwxyz"), "SREM k a")
    records = [settled.pack(), peer.sent[-1][1]]
    for first, other in (records, records[::-1]):
        assert held_in(large.merge(row_of(first, large), [row_of(other, large)]), large) == contents(merge(*records))


@pytest.mark.slow
@pytest.mark.parametrize("name", LINES)
def test_a_dump_in_steps_holds_what_a_whole_dump_holds(name, monkeypatch):
    def value_in(body):
        value = restored(sealed(body)).elements if body else None
        return body if name == "stream" else (value, getattr(value, "expiries", None))

    dumped_count = 0
    for seed in range(16):
        rng, large = random.Random(seed), LargeRows(io.BytesIO())
        collection = open_record(reduce(merge, copies_of(name, rng)[:3]))
        if collection.kind():
            kind, now_ms = KINDS.visible[collection.kind()], NOW_MS + rng.randrange(40, 160)
            part = kind.for_reading(collection, now_ms)
            expected = b"" if part is None else kind.dump(part, collection.context)
            with monkeypatch.context() as patch:
                patch.setattr(streams, "HELD_IDS_MAX", seed % 4)
                found = b"".join(kind.dump_in_steps(large.open(large.from_collection(collection)), now_ms))
            assert value_in(found) == value_in(expected), seed
            dumped_count += bool(found)
    assert dumped_count > 8


def test_a_copy_that_has_seen_all_writes_is_taken_without_reading_a_range():
    peer, large = Peer(0), LargeRows(io.BytesIO())
    rows = []
    for line in ("RPUSH k a b c d e f g h", "LPOP k", "RPUSH k i"):
        peer.do(line)
        rows.append(row_of(peer.whole()[1], large))
    large.scratch.close()
    assert large.merge(rows[1], [rows[2], rows[0], rows[2]]) == rows[2]


def test_a_document_that_was_written_in_any_order_reads_each_range_at_most_twice(monkeypatch):
    monkeypatch.setattr(range_merge, "RANGE_BYTES", 1000)
    monkeypatch.setattr(large_rows, "OPEN_BYTES_MAX", 1)
    peer, reads = Peer(0), []
    large = LargeRows(io.BytesIO(), on_work=lambda: reads.append(None))
    peer.do(f"JSON.SET k $ [{','.join('0' * 100)}]")
    for index in random.Random(1).sample(range(100), 100):
        peer.do(f"JSON.SET k $[{index}] [{index}]")
    collection = large.open(row_of(peer.whole()[1], large))
    dumped = b"".join(KINDS.visible[collection.kind()].dump_in_steps(collection, NOW_MS))
    assert restored(sealed(dumped)).elements == str([[index] for index in range(100)]).replace(" ", "").encode()
    assert 5 < len(reads) <= 2 * sum(len(part.cells.sections()) for part in collection.parts.values())


def test_a_damaged_range_is_noticed():
    peer, large = Peer(0), LargeRows(io.BytesIO())
    peer.do("RPUSH k a b c d e f g h")
    row = row_of(peer.whole()[1], large)
    large.scratch.seek(30)
    large.scratch.write(b"damage")
    with pytest.raises(DamageError):
        large.whole(row)
