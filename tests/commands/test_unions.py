"""With one leader, bitmaps in pieces and HyperLogLogs are strings like those of redis-server, for all commands."""

from __future__ import annotations

import random

import pytest

from respkv.datatypes.collection import open_record
from respkv.datatypes.elements import sections
from respkv.datatypes.types import unions
from respkv.datatypes.types.unions import BITMAP_PIECE_BYTES
from respkv.keyspace import strings
from respkv.versions.records import STRING
from tests.support.beside_redis import END_TURN, compare, decoded
from tests.support.harness import World
from tests.support.keyspace_alone import Leader
from tests.support.slow_scripts import with_slow_scripts

WRITES = (
    "SET key value;DEL key;APPEND key value;SETRANGE key byte value;GETSET key value;GETDEL key;INCR key;"
    "INCRBYFLOAT key 0.5;BITFIELD key SET u9 bit 300;BITOP XOR key key key;RENAME key key;COPY key key REPLACE;"
    "EXPIREAT key 4000000000;GETEX key PERSIST;SETNX key value;SADD key x"
)
READS = (
    "GET key;MGET a b;STRLEN key;GETRANGE key byte byte;GETBIT key bit;BITCOUNT key;BITCOUNT key byte byte;"
    "BITCOUNT key bit bit BIT;BITPOS key flag;BITPOS key flag byte;BITPOS key flag bit bit BIT;TYPE key;"
    "BITFIELD_RO key GET i13 bit GET u63 bit;EXPIRETIME key"
)
BITS = [*WRITES.split(";"), *READS.split(";") * 2, *["SETBIT key bit flag"] * 25, *["SETBIT key low flag"] * 8]
COUNTS = (
    "PFADD key number number;PFADD key number;PFADD key;PFMERGE key key;PFMERGE key;DEL key;RENAME key key;"
    "COPY key key REPLACE;EXPIREAT key 4000000000;EXPIRETIME key;PFCOUNT key none;STRLEN key;GETRANGE key 16 -1;"
    "INCR key;SETBIT key 1 flag;SETBIT key 1 1;GETBIT key 1;SETRANGE key 0 H;GETRANGE key 0 7"
)
VALUES = [
    b"",
    b"7",
    b"12",
    b"\xff" * 3,
    b"\xff" * (2 * BITMAP_PIECE_BYTES + 1),
    bytes(BITMAP_PIECE_BYTES),
    b"\x10\0" * 40_000,
]


def draw(rng: random.Random, lines: list[str]) -> list[bytes]:
    def byte() -> int:
        return max(rng.choice((0, 0, 1, 2, 3, 16, 17, 20)) * BITMAP_PIECE_BYTES + rng.randint(-2, 2), 0)

    words = {
        "key": lambda: rng.choice((b"a", b"a", b"b")),
        "value": lambda: rng.choice(VALUES),
        "byte": lambda: b"%d" % (byte() * rng.choice((1, 1, 1, -1))),
        "bit": lambda: b"%d" % (8 * byte() + rng.randrange(8)),
        "low": lambda: b"%d" % rng.choice((2, 3, 6, 7)),
        "flag": lambda: rng.choice((b"0", b"1", b"1")),
        "number": lambda: b"%d" % rng.randrange(50),
    }
    if rng.random() < 0.2:
        return END_TURN
    return [words[word]() if word in words else word.encode() for word in rng.choice(lines).split()]


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@pytest.mark.parametrize(
    ("lines", "cells_max"), [(BITS, 256), (BITS, 4), (COUNTS.split(";"), 256)], ids=["bits", "few", "counts"]
)
def test_random_commands_have_the_replies_of_redis(stock, monkeypatch, lines, cells_max):
    monkeypatch.setattr(sections, "CELLS_MAX", cells_max)
    monkeypatch.setattr(unions, "PIECES_ON_BASE_MAX", cells_max)
    for seed in range(20):
        rng = random.Random(seed)
        compare(stock, [draw(rng, lines) for _ in range(250)], resp=2)


@pytest.mark.slow
@pytest.mark.parametrize("cells_max", [4, 256])
def test_random_commands_have_the_same_replies_in_a_linearizable_database(cells_max, monkeypatch) -> None:
    """Each batch is undone, and merged once it is chosen."""
    monkeypatch.setattr(sections, "CELLS_MAX", cells_max)
    monkeypatch.setattr(strings, "DECIDED_WHOLE_BYTES_MAX", 5000)
    world, rng = World(3, db2_consistency="linearizable"), random.Random(cells_max)
    available, linearizable = world.connect(), world.connect()
    available("SELECT", 1)
    linearizable("SELECT", 2)
    lines = [*BITS, *["BITFIELD key INCRBY i13 bit number"] * 5]
    for _ in range(150):
        batch = [words for words in (draw(rng, lines) for _ in range(rng.randint(1, 6))) if words is not END_TURN]
        if rng.random() < 0.3:
            batch = [[b"MULTI"], *batch, [b"EXEC"]]
        batch += [[b"GET", b"a"], [b"GET", b"b"]]
        assert linearizable.ask(*batch) == available.ask(*batch)


@pytest.mark.parametrize("line", ["SETBIT k 70000 1", "PFADD k a b"])
def test_commands_on_whole_values_see_a_string(line):
    leader = Leader()
    leader(*line.split())
    value = decoded(leader("GET", "k"))
    leader("SET", "plain", value)
    assert leader("DUMP", "k") == leader("DUMP", "plain")
    leader("RESTORE", "restored", 0, decoded(leader("DUMP", "k")))
    leader("RPUSH", "names", "k", "restored")
    assert decoded(leader("SORT", "names", "BY", "nosort", "GET", "*")) == [value, value]
    assert decoded(leader("OBJECT", "ENCODING", "k")) == b"raw"
    assert decoded(leader("SET", "k", "new", "GET")) == value
    leader.end_turn()


@pytest.mark.slow
def test_a_script_in_a_thread_leaves_cells_that_merge():
    world = with_slow_scripts(3)
    client = world.connect()
    client.ask("SET {k}bits @", "SETBIT {k}bits 9 1", "PFADD {k}count a")
    source = b"for _ = 1, 200 do redis.call('PING') end "
    source += b"return {redis.call('SETBIT', KEYS[1], 7, 1), redis.call('PFADD', KEYS[2], 'b')}"
    assert client("EVAL", source, 2, "{k}bits", "{k}count") == [0, 1]
    assert (client("GET", "{k}bits"), client("PFCOUNT", "{k}count")) == (b"A@", 2)
    held = [open_record(world.nodes[0].store.get_whole(key)) for key in (b"{k}bits", b"{k}count")]
    names = [[unions.BASE, unions.PIECE + bytes(4)], [unions.REGISTERS]]
    assert [list(each.parts[STRING].cells) for each in held] == names
