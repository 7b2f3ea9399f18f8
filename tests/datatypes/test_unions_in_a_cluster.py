"""Bitmaps and HyperLogLogs in a cluster: cuts, restarts, repairs, and the keys that stay plain strings."""

from __future__ import annotations

import pytest

from respkv import formats
from respkv.datatypes.collection import open_record
from respkv.datatypes.types.unions import BITMAP_PIECE_BYTES
from respkv.keyspace.keyspace import Keyspace
from respkv.leader import executor, runner
from respkv.simulation.checks.copies import held_record
from respkv.versions.records import is_collection
from tests.simulation.scene import Scene, both_ways

ALONE = {"read-quorum": "one", "write-quorum": "one"}
CUT = both_ways(0, 1, 2)
LONG_BYTES = 1_500_000


def cut(scene):
    scene.run(0.5)
    scene.cut(*CUT, breaks=True)
    scene.run(6.0)


def heal(scene):
    scene.mend(*CUT, breaks=True)
    scene.wait_for_rest()
    scene.wait_until(lambda: not scene.differences())


def everywhere(scene, *lines):
    first, *others = (scene.ask(index, *lines) for index in range(len(scene.world.processes)))
    assert all(replies == first for replies in others)
    return first


def are_collections(scene, key):
    return {is_collection(held_record(process, key.encode())) for process in scene.world.primaries(key.encode())}


def fill(scene, key):
    """Write a plain string that is too long for one section. All bits are set, except in the first byte."""
    scene.ask(0, f"SETRANGE {key} {LONG_BYTES - 1} \0", f"BITOP NOT {key} {key}")
    scene.ask(0, f"SETRANGE {key} 0 \0")


@pytest.mark.slow
def test_what_both_sides_of_a_cut_add_to_a_hyperloglog_is_counted():
    scene = Scene(directives=ALONE)
    key, source = scene.key_of(primary=0), scene.key_of(primary=1)
    scene.ask(0, f"PFADD {key} a", f"PFADD {source} d e")
    cut(scene)
    assert scene.ask(0, f"PFADD {key} b") == [1]
    assert scene.ask(1, f"PFADD {key} c", f"PFMERGE {key} {source}", f"PFCOUNT {key}") == [1, b"OK", 4]
    heal(scene)
    assert everywhere(scene, f"PFCOUNT {key}") == [5]


@pytest.mark.slow
@pytest.mark.parametrize("expiry", ["PERSIST {}", "EXPIRE {} 1000"])
def test_the_first_setbit_of_both_sides_on_a_long_string_keeps_both_bits(expiry):
    scene = Scene(directives=ALONE)
    key = scene.key_of(primary=0)
    fill(scene, key)
    scene.ask(0, expiry.format(key))
    cut(scene)
    assert scene.ask(0, f"SETBIT {key} 1 1") == scene.ask(1, f"SETBIT {key} 7 1") == [0]
    heal(scene)
    replies = everywhere(scene, f"GETRANGE {key} 0 1", f"STRLEN {key}", f"BITCOUNT {key}", f"TYPE {key}")
    assert replies == [b"A\xff", LONG_BYTES, 8 * LONG_BYTES - 6, b"string"]


@pytest.mark.slow
def test_two_regions_that_write_all_the_time_lose_nothing():
    scene = Scene(regions="eu eu eu us us us")
    for number in range(0, 60, 2):
        for index, added in ((0, number), (3, number + 1)):
            lines = f"SETBIT bits {added * 1500} 1", f"PFADD new{index} {added}", f"PFMERGE count new{index}"
            scene.send(index, *lines)
        scene.run(0.01)
    scene.run(2.0)
    assert everywhere(scene, "BITCOUNT bits", "PFCOUNT count") == [60, *scene.ask(0, "PFCOUNT new0 new3")]
    assert scene.ask(0, "PFCOUNT count")[0] >= 59


@pytest.mark.slow
@pytest.mark.parametrize("is_divided", [False, True])
def test_a_long_bitmap_survives_restarts_and_reaches_a_replica_that_has_missed_all_of_it(is_divided):
    scene = Scene(directives={"tombstone-grace": "10"}, memtable_bytes=1 << 20)
    key = scene.key_of(primary=0)
    scene.process(2).kill()
    scene.run(6.0)
    fill(scene, key)
    scene.ask(0, f"SETBIT {key} 1 1", f"SETBIT {key} 8 {int(not is_divided)}")
    for offset in (2, 3, 4):
        scene.process(0).kill()
        scene.process(0).start()
        scene.run(6.0)
        assert scene.ask(0, f"SETBIT {key} {offset} 1") == [0]
    scene.process(2).start()
    scene.wait_for_rest()
    scene.wait_until(lambda: not open_record(held_record(scene.process(2), key.encode())).context.intervals)
    for process in scene.world.processes:
        process.kill()
    for process in scene.world.processes:
        process.start()
    scene.wait_for_rest()
    assert bool(scene.process(0).disk.roots()) == is_divided, "the tables have it in sections"
    value = b"x" + (b"\x7f" if is_divided else b"\xff") + b"\xff" * (LONG_BYTES - 2)
    assert {open_record(held_record(process, key.encode())).string() for process in scene.world.processes} == {value}
    assert everywhere(scene, f"GET {key}", f"MGET {key} none") == [value, [value, None]]


@pytest.mark.slow
@pytest.mark.parametrize("line", ["GETBIT {} 1", "RESPKV REPAIR"], ids=["a read", "anti-entropy"])
def test_a_replica_that_gets_no_hints_is_repaired(line):
    scene = Scene(directives={"max-hint-window": "0", "anti-entropy-interval": "0"})
    key = scene.key_of(primary=0)
    fill(scene, key)
    cut(scene)
    scene.ask(1, f"SETBIT {key} 1 1", f"SETBIT {key} 8 0")
    assert not is_collection(held_record(scene.process(0), key.encode()))
    scene.mend(*CUT, breaks=True)
    scene.wait_for_rest()
    scene.ask(0, line.format(key))
    scene.wait_until(lambda: not scene.differences())
    assert open_record(held_record(scene.process(0), key.encode())).string() == b"@\x7f" + b"\xff" * (LONG_BYTES - 2)


@pytest.mark.slow
def test_nodes_without_a_copy_read_and_move_a_bitmap_without_its_zeros():
    scene = Scene(nodes=5)
    key, other = scene.key_of(primary=0, without=4), scene.key_of(primary=1)
    assert scene.ask(4, f"SETBIT {key} 400000007 1", f"EXPIRE {key} 100", f"RENAME {key} {other}") == [0, 1, b"OK"]
    replies = everywhere(scene, f"STRLEN {other}", f"GETRANGE {other} -2 -1", "SCAN 0 TYPE string COUNT 1000")
    assert replies == [50_000_001, b"\0\1", [b"0", [other.encode()]]]
    assert 90 < scene.ask(4, f"TTL {other}")[0] <= 100
    assert scene.ask(4, f"MEMORY USAGE {other}")[0] < 5000
    assert sum(int(node.store.used_bytes) for _, node in scene.world.nodes()) < 100_000


def test_watch_sees_a_bit_that_changes_and_no_other():
    scene = Scene()
    scene.ask(0, "SETBIT k 1 1")
    for offset, result in ((1, [1]), (2, None)):
        scene.ask(0, "WATCH k")
        scene.ask(1, f"SETBIT k {offset} 1")
        assert scene.ask(0, "MULTI", "GETBIT k 1", "EXEC")[-1] == result


@pytest.mark.slow
def test_keys_with_siblings_stay_plain_strings():
    scene = Scene(directives={**ALONE, "conflict-resolution": "siblings"})
    key = scene.key_of(primary=0)
    scene.ask(0, f"SET {key} @")
    cut(scene)
    assert scene.ask(0, f"SETBIT {key} 7 1") == scene.ask(1, f"SETBIT {key} 6 1") == [0]
    heal(scene)
    assert scene.ask(2, f"RESPKV SIBLINGS {key}")[0][1] == [b"B", b"A"]


@pytest.mark.slow
def test_the_first_setbit_begins_the_switch_of_the_format_and_is_a_plain_string():
    scene = Scene(first_format=formats.DATABASES.format)
    assert scene.ask(0, "SETBIT k 1 1") == [0]
    scene.wait_until(lambda: all(node.upgrades.in_use == formats.UNIONS.format for _, node in scene.world.nodes()))
    assert are_collections(scene, "k") == {False}
    assert scene.ask(0, "SETBIT k 7 1", "GET k") == [0, b"A"]
    scene.run(0.5)
    assert are_collections(scene, "k") == {True}


@pytest.mark.slow
def test_a_linearizable_database_has_them_too():
    scene = Scene()
    assert scene.ask(1, "CONFIG SET db2-consistency linearizable") == [b"OK"]
    scene.wait_for_rest()
    assert scene.ask(0, "SELECT 2", "SETBIT bits 1 1", "PFADD count a") == [b"OK", 0, 1]
    replies = scene.ask(0, "GETBIT bits 1", "SETBIT bits 7 1", "PFADD count b", "GET bits", "PFCOUNT count")
    assert replies == [1, 0, 1, b"A", 2]


@pytest.mark.slow
def test_a_long_bitmap_of_a_linearizable_database_reaches_the_replica_that_was_cut_off():
    scene = Scene(directives={"db2-consistency": "linearizable"})
    for index in range(3):
        scene.ask(index, "SELECT 2")
    fill(scene, "k")
    for unreachable, offset in ((0, 8), (1, 9), (2, 10)):
        links = both_ways(unreachable, (unreachable + 1) % 3, (unreachable + 2) % 3)
        scene.cut(*links, breaks=True)
        scene.run(6.0)
        assert scene.ask((unreachable + 1) % 3, f"SETBIT k {offset} 0", "BITFIELD k INCRBY u8 0 1") == [
            1,
            [unreachable + 1],
        ]
        scene.mend(*links, breaks=True)
        scene.wait_for_rest()
    assert everywhere(scene, "GETRANGE k 0 2", "BITCOUNT k") == [b"\x03\x1f\xff", 8 * LONG_BYTES - 9]
    scene.wait_until(lambda: not scene.differences())


@pytest.mark.slow
def test_bitmaps_leave_memory_and_are_evicted_like_other_keys():
    directives = {"maxmemory": "300000", "db1-maxmemory": "30000", "db1-maxmemory-policy": "allkeys-lru"}
    scene = Scene(nodes=1, directives=directives, memtable_bytes=1 << 14)
    for number in range(20):
        scene.ask(0, f"SETRANGE k{number} 50000 x", f"SETBIT k{number} 1 1")
        scene.run(0.5)
    assert scene.ask(0, *(f"SETBIT k{number} 7 1" for number in range(20))) == [0] * 20
    scene.run(20.0)
    assert scene.node(0).store.used_bytes <= 320_000
    assert scene.ask(0, *(f"BITCOUNT k{number}" for number in range(20))) == [6] * 20
    scene.ask(0, "SELECT 1")
    for number in range(20):
        assert scene.ask(0, f"SETBIT k{number} 32000 1") == [0]
        scene.run(0.2)
    assert 0 < scene.ask(0, "DBSIZE")[0] <= 7


@pytest.mark.slow
@pytest.mark.parametrize("directives", [{}, ALONE], ids=["in batches", "at once"])
def test_a_pipeline_of_setbit_is_sent_in_parts(monkeypatch, directives):
    monkeypatch.setattr(executor, "RUN_BYTES_MAX", 2000)
    monkeypatch.setattr(runner, "RUN_BYTES_MAX", 2000)
    scene, sent, take = Scene(directives=directives), [], Keyspace.take
    monkeypatch.setattr(Keyspace, "take", lambda self: sent.append(sum(map(len, pairs := take(self)))) or pairs)
    key = scene.key_of(primary=0)
    assert (
        scene.ask(0, *(f"SETBIT {key} {8 * BITMAP_PIECE_BYTES * number - 1} 1" for number in range(1, 101)))
        == [0] * 100
    )
    assert max(sent) < 2000 * runner.WRITTEN_RATIO + 2 * BITMAP_PIECE_BYTES
