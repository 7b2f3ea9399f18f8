"""Long bitmaps have pieces also in a linearizable database."""

from __future__ import annotations

import pytest

from respkv import formats
from respkv.versions.records import is_collection
from tests.support.harness import World
from tests.support.slow_scripts import with_slow_scripts

pytestmark = pytest.mark.slow

FAR = 60 << 23
"""The first bit after 60 MB."""
LINEARIZABLE = {"db2_consistency": "linearizable", "maxmemory": "3mb"}


def client_of(world: World, database: int):
    client = world.connect()
    client("SELECT", database)
    return client


@pytest.mark.parametrize("line", ["SETBIT k {} 1", "BITFIELD k SET u1 {} 1"])
def test_a_far_bit_takes_one_piece(line: str) -> None:
    client = client_of(World(3, **LINEARIZABLE), 2)
    for offset in (5, FAR, 6):
        assert client(*line.format(offset).split()) in (0, [0])
        assert client("MEMORY", "USAGE", "k") < 20_000
    assert client("BITFIELD", "k", "INCRBY", "u8", 0, 1, "GET", "u8", FAR) == [7, 128]
    assert client("COPY", "k", "copy") == 1
    for key in ("k", "copy"):
        assert (client("STRLEN", key), client("GETRANGE", key, 0, 1)) == (FAR // 8 + 1, b"\7\0")
        assert client("MEMORY", "USAGE", key) < 20_000
    assert client("BITFIELD", "new", "SET", "u8", FAR, 6, "INCRBY", "u8", FAR, 1, "GET", "u8", FAR) == [0, 7, 7]


@pytest.mark.parametrize("database", [1, 2], ids=["available", "linearizable"])
def test_a_string_that_was_too_long_already_can_still_be_read_whole(database: int) -> None:
    world = World(1, db2_consistency="linearizable")
    client, value = client_of(world, database), b"\xff" * (2 << 20)
    client("SET", "k", value)
    world.nodes[0].executor.limits.gathered_bytes_max = 3 << 19
    assert client("BITFIELD", "k", "SET", "u8", 0, 1) == [255]
    assert client("GET", "k") == b"\1" + value[1:]


def test_bitfield_writes_a_whole_string_where_writes_merge() -> None:
    """Concurrent pieces would be united by OR, which makes a number that nobody has written."""
    world = World(1, maxmemory="3mb")
    world.nodes[0].executor.limits.gathered_bytes_max = 1 << 20
    world.connect()("BITFIELD", "k", "INCRBY", "u8", 2 << 23, 3)
    assert not is_collection(world.nodes[0].store.get(b"k"))


def test_bitfield_announces_a_long_bitmap_as_it_does_a_short_one() -> None:
    world = World(1, notify_keyspace_events="KAn", **LINEARIZABLE)
    listener, client = world.connect(), client_of(world, 2)
    listener("SUBSCRIBE", "__keyspace@2__:k")
    client("BITFIELD", "k", "SET", "u8", FAR, 255, "SET", "u8", 0, 1)
    assert [listener.receive()[2] for _ in range(2)] == [b"new", b"setbit"]


def test_long_bitmaps_stay_whole_before_their_format() -> None:
    world = World(1, db2_consistency="linearizable")
    world.nodes[0].executor.keyspace.features = formats.FixedFeatures(formats.LONG_BITMAPS.format - 1)
    client = client_of(world, 2)
    assert client("SETBIT", "k", 2 << 23, 1) == 0
    assert client("MEMORY", "USAGE", "k") > 2 << 20


@pytest.mark.parametrize("calls_count", [0, 200], ids=["short", "long"])
def test_a_script_divides_a_string_in_a_linearizable_database(calls_count: int) -> None:
    client = client_of(with_slow_scripts(3, db2_consistency="linearizable"), 2)
    client("SET", "k", "@", "EXAT", 4_000_000_000)
    source = f"local was = redis.call('SETBIT', KEYS[1], {FAR}, 1) for _ = 1, {calls_count} do redis.call('PING') end "
    assert client("EVAL", source + "return {was, redis.call('SETBIT', KEYS[1], 7, 1)}", 1, "k") == [0, 0]
    assert (client("GETRANGE", "k", 0, 0), client("GETBIT", "k", FAR)) == (b"A", 1)
    assert client("EXPIRETIME", "k") == 4_000_000_000
    assert client("MEMORY", "USAGE", "k") < 20_000
