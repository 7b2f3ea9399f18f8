"""Rehearsing commands, undoing them and merging their write later gives what running them gives."""

import random
import time

import pytest

from respkv.databases import linearizable_prefix
from respkv.datatypes.collection import open_record
from respkv.datatypes.elements import sections
from respkv.storage.key_counts import entry_bytes
from respkv.versions.records import holds_value, identity
from tests.support.harness import World
from tests.support.replies import decoded, plain
from tests.support.stock import StockConnection, stock_server

pytestmark = [pytest.mark.stock("redis-server"), pytest.mark.slow]

PREFIX = linearizable_prefix(2)
MANY = " ".join(f"{number} {number}" for number in range(12))
OF_TYPES = {
    b"string": "SET k v;INCR k;INCRBYFLOAT k 0.5;APPEND k v;SETRANGE k v v;SETBIT k v 1;GETDEL k;SET k v KEEPTTL;GET k",
    b"hash": f"HSET k {MANY};HSET k v v;HINCRBY k v v;HINCRBYFLOAT k v 0.5;HDEL k v v;HDEL k {MANY};HMGET k v v;HLEN k",
    b"set": f"SADD k {MANY};SADD k v;SREM k v v;SREM k {MANY};SMOVE k o v;SUNIONSTORE k k o;SDIFFSTORE k k o;SCARD k",
    b"zset": f"ZADD k {MANY};ZADD k v v;ZINCRBY k v v;ZADD k INCR v v;ZPOPMIN k v;ZREM k v;ZUNIONSTORE k 2 k o;"
    "ZREMRANGEBYRANK k 1 v;ZRANGE k 0 -1 WITHSCORES",
    b"list": f"RPUSH k {MANY};LPUSH k v;LPOP k v;RPOP k 30;LINSERT k BEFORE v v;LTRIM k 1 -2;LSET k v v;LREM k 0 v;"
    "LMOVE k o LEFT RIGHT;LRANGE k 0 -1",
    b"stream": "XADD k 1-* v v;XADD k 1-* v v;XADD k MAXLEN 6 1-* v v;XDEL k i;XGROUP CREATE k g 0 MKSTREAM;"
    "XREADGROUP GROUP g v COUNT 2 STREAMS k >;XACK k g i i;XCLAIM k g v 0 i JUSTID;XPENDING k g;"
    "XGROUP DELCONSUMER k g v",
}
OF_ANY = "SET k v;DEL k;RENAME k o;COPY k o REPLACE;EXPIREAT k 4102444800;PERSIST k;EXPIREAT k 1;EXPIRETIME k"
KEYS = [kind + suffix for kind in OF_TYPES for suffix in (b"1", b"2")]
READERS = {
    b"string": "GET k",
    b"hash": "HMGET k " + MANY,
    b"set": "SMISMEMBER k " + MANY,
    b"zset": "ZRANGE k 0 -1 WITHSCORES",
    b"list": "LRANGE k 0 -1",
    b"stream": "XRANGE k - +",
    b"none": "EXISTS k",
}
# A key that was never used makes the leader undo the script, and the transaction around it.
SCRIPT = b"""local replies = {}
for place = 2, #ARGV do replies[place - 1] = type(redis.pcall(unpack(cjson.decode(ARGV[place])))) end
redis.call('exists', ARGV[1])
return replies"""


def line(rng, kind):
    key, other = (kind + rng.choice([b"1", b"2"]) for _ in range(2))
    words = rng.choice((OF_ANY if rng.random() < 0.2 else OF_TYPES[kind]).split(";")).split()
    if words[0] == "SET" and kind != b"string" and rng.random() < 0.7:
        return line(rng, kind)
    named = {"k": [key], "o": [other], "v": [b"1", b"2", b"3", b"7"], "i": [b"1-0", b"1-1", b"1-2", b"1-4"]}
    words = [rng.choice(named.get(word, [word.encode()])) for word in words]
    return line(rng, kind) if words[0] == b"COPY" and key == other else words


def script(rng, kind):
    calls = [b'["%b"]' % b'","'.join(line(rng, kind)) for _ in range(rng.randint(1, 4))]
    unused = b"%d" % rng.getrandbits(60) if rng.random() < 0.7 else b"used"
    return [b"EVAL", SCRIPT, b"2", kind + b"1", kind + b"2", unused, *calls]


def packet(rng):
    kind, lines = rng.choice(list(OF_TYPES)), []
    for _ in range(rng.randint(1, 4)):
        group = [(script if rng.random() < 0.2 else line)(rng, kind) for _ in range(rng.randint(1, 4))]
        lines += [[b"MULTI"], *group, [b"EXEC"]] if rng.random() < 0.25 else group
    return lines


def contents(client):
    kinds = decoded(client.ask(*[[b"TYPE", key] for key in KEYS]))
    readers = [READERS[kind].encode().replace(b" k", b" " + key).split() for key, kind in zip(KEYS, kinds, strict=True)]
    return kinds, decoded(client.ask(*readers, *[[b"EXPIRETIME", key] for key in KEYS], "DBSIZE"))


def state(node):
    """Return the records, the key counts and the hash trees of the database."""
    store, records = node.store, {}
    for key in KEYS:
        record = store.get_whole(PREFIX + key)
        opened = open_record(record)
        cells = {kind: dict(part.cells.items()) for kind, part in opened.parts.items() if part.cells}
        records[key] = identity(record), cells
    while not store.update_trees(1000):
        pass
    partitions = sorted({store.partition(PREFIX + key) for key in KEYS})
    counts = [(store.key_counts.live[each], set(store.key_counts.volatile[each])) for each in partitions]
    return records, counts, [list(store.trees.leaves(each)) for each in partitions]


def check_live_bytes(store):
    """The running count must be what the records take."""
    for partition in {store.partition(PREFIX + key) for key in KEYS}:
        rows = [(key, record) for key, record in store.partitions[partition].items() if record and holds_value(record)]
        assert store.key_counts.live_bytes[partition] == sum(entry_bytes(*row) for row in rows)


def compare(theirs, *, seed, nodes, packets_count, is_cooled):
    rng, directives = random.Random(seed), {"maxmemory": "1gb"} if is_cooled else {}
    world = World(nodes, epoch_ms=time.time_ns() // 1_000_000, db2_consistency="linearizable", **directives)
    ours = world.connect(seed % nodes)
    ours.ask("SELECT 2")
    theirs.ask("FLUSHALL")
    for number in range(packets_count):
        lines = packet(rng)
        assert plain(decoded(ours.ask(*lines))) == plain(decoded(theirs.ask(*lines))), lines
        if number % 10 == 9:
            assert contents(ours) == contents(theirs)
            world.run(0.2)
            first, *others = [state(node) for node in world.nodes]
            assert all(each == first for each in others)
            for node in world.nodes:
                check_live_bytes(node.store)
            if is_cooled:
                world.processes[world.leader_of(PREFIX)].flush_to_tables()
    assert [text for level, text in world.events if level == "warning"] == []


@pytest.mark.parametrize(
    ("seed", "nodes", "cells_max", "is_cooled"),
    [(1, 3, 4, False), (2, 3, 256, False), (3, 1, 4, False), (4, 3, 256, True)],
)
def test_replies_are_those_of_redis_and_replicas_are_equal(tmp_path, monkeypatch, seed, nodes, cells_max, is_cooled):
    monkeypatch.setattr(sections, "CELLS_MAX", cells_max)
    with stock_server(tmp_path) as path, StockConnection(path) as theirs:
        compare(theirs, seed=seed, nodes=nodes, packets_count=150, is_cooled=is_cooled)
