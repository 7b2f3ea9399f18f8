"""Backups, indexes, limits of memory and repairs in a database 0 that has shards, or has had them."""

from __future__ import annotations

import random
import re

import pytest

from respkv.backup.coverage import Coverage, coverage_of, why_uncovered
from respkv.databases import DATABASES, SHARDED
from respkv.simulation.backups.archives import Archive
from respkv.simulation.backups.backups import Backups
from respkv.simulation.checks.copies import held_record
from respkv.simulation.cuts import Snapshot
from tests.simulation.reaping import freeze
from tests.simulation.scene import Scene
from tests.simulation.sharded import replicas, sharded_scene, word

pytestmark = pytest.mark.slow
KEYS = [f"k{number}" for number in range(24)]
INDEX = "FT.CREATE all SCHEMA n NUMERIC"


def write(scene: Scene, value: str, keys: list[str] = KEYS) -> None:
    assert scene.ask(0, *[f"SET {key} {value}" for key in keys]) == [b"OK"] * len(keys)


def switch(scene: Scene, directives: str) -> None:
    assert scene.ask(0, f"CONFIG SET {directives}") == [b"OK"]
    scene.wait_for_rest()


def delete(scene: Scene) -> None:
    assert scene.ask(0, f"DEL {' '.join(KEYS)}") == [len(KEYS)]


def values(snapshot: Snapshot | None) -> dict[str, str]:
    assert snapshot is not None
    return {key.decode(): value.elements[0].decode() for (_, key), value in snapshot.values.items()}


def restart(scene: Scene) -> None:
    for process in scene.world.processes:
        process.kill()
    for process in scene.world.processes:
        process.start()
    scene.wait_for_rest()


def hidden_shards(scene: Scene) -> set[int]:
    """Return the shards of which any node has a promise or a proposal."""
    stores = [node.store for _, node in scene.world.nodes()]
    start, end = stores[0].layout.shards_start, stores[0].layout.count
    return {each - start for each in range(start, end) for store in stores if any(store.records(each).values())}


def test_cuts_have_the_last_write_of_each_shard_whatever_their_number_was():
    scene = Scene(nodes=4)
    archive, moments = Archive(scene.world, random.Random(1)), {}
    for value, directives in (
        ("eight", "db0-shards 8 db0-consistency linearizable"),
        ("two", "db0-shards 2"),
        ("none", "db0-consistency available"),
        ("four", "db0-shards 4 db0-consistency linearizable"),
    ):
        switch(scene, directives)
        write(scene, value)
        moments[value] = archive.now()
        assert values(Backups(scene.world).back_up(scene.process(1))) == dict.fromkeys(KEYS, value)
        scene.run(1.0)
        delete(scene)
    for value, moment in moments.items():
        assert values(archive.restore(moment, began=0.0)) == dict.fromkeys(KEYS, value)


def test_a_cut_needs_a_majority_of_each_shard():
    scene = sharded_scene(8, nodes=6)
    cluster, ids = scene.node(0).cluster, [scene.node(index).me for index in replicas(scene, "k0")]
    for unreachable, coverage in ((1, Coverage.WHOLE), (2, Coverage.NONE)):
        assert (
            coverage_of(cluster.ring.holders - {*ids[:unreachable]}, ring=cluster.ring, config=cluster.config)
            == coverage
        )
    lack = why_uncovered(cluster.ring.holders - {*ids}, ring=cluster.ring)
    assert re.fullmatch("shard [0-7] of database 0 lacks a majority of its replicas", lack)


def test_sealed_shards_get_no_ballot_that_could_be_above_those_of_the_next_shards():
    scene = sharded_scene(1)
    assert scene.ask(0, "GET k0") == [None]
    leader, *others = replicas(scene, "k0")
    ballot = scene.node(leader).local.acceptor.ballot(DATABASES)
    for index in others:
        scene.node(index).coordinator.writes.seal(frozenset([0]))
    scene.process(leader).kill()
    scene.run(6.0)
    reader = scene.send(others[0], "GET k0")
    scene.wait_until(lambda: not reader.waiting)
    assert isinstance(reader.replies[0], Exception)
    assert {scene.node(index).local.acceptor.ballot(DATABASES) for index in others} == {ballot}
    for index in others:
        scene.node(index).coordinator.writes.seal(frozenset())
    scene.wait_until(lambda: scene.ask(others[0], "GET k0") == [None])


@pytest.mark.parametrize("regions", ["", "eu eu us us"])
def test_an_index_from_before_the_switch_finds_each_write_also_with_a_node_away(regions):
    scene = Scene(nodes=4, regions=regions)
    assert scene.ask(0, INDEX, "HSET k0 n 100", "DEL k0") == [b"OK", 1, 1]
    scene.run(1.0)
    switch(scene, "db0-shards 4 db0-consistency linearizable")

    def check(keys: list[str], number: int) -> None:
        for count, key in enumerate(keys, 1):
            assert scene.ask(0, f"HSET {key} n {number}") in ([0], [1])
            assert scene.ask(2, f"FT.SEARCH all @n:[{number},{number}] LIMIT 0 0") == [[count]]
        (found,) = scene.ask(2, f"FT.SEARCH all @n:[{number},{number}] NOCONTENT LIMIT 0 99")
        assert sorted(found[1:]) == sorted(map(str.encode, keys))

    check(KEYS[:12], 1)
    scene.process(1).kill()
    scene.run(6.0)
    check(KEYS[:12], 2)
    assert scene.ask(3, "FT.AGGREGATE all * GROUPBY 0 REDUCE SUM 1 @n AS sum")[0][1] == [b"sum", b"24"]
    assert word(scene.ask(0, "JSON.MGET k0 k1 $")[0]) == "CROSSSLOT"


def test_keys_leave_memory_and_return_but_the_records_of_shards_stay():
    scene = sharded_scene(4, directives={"maxmemory": "30000"}, memtable_bytes=1 << 12, rows_before_serving=10)
    keys, value = [f"k{number}" for number in range(300)], "v" * 100
    for start in range(0, len(keys), 30):
        write(scene, value, keys[start : start + 30])
    assert scene.ask(0, "SET brief v PX 3000") == [b"OK"]
    freeze(scene)
    for _ in range(2):
        assert not any(node.store.residency.resident for _, node in scene.world.nodes())
        assert hidden_shards(scene) == {0, 1, 2, 3}
        assert scene.ask(1, "DBSIZE", f"MGET {' '.join(keys)}") == [len(keys), [value.encode()] * len(keys)]
        scene.wait_until(lambda: {node.store.keys_count() for _, node in scene.world.nodes()} == {len(keys)})
        assert f"db0:keys={len(keys)},expires=0".encode() in scene.ask(2, "INFO keyspace")[0]
        restart(scene)


def test_backups_and_queries_have_each_write_while_shards_move_on_disk():
    scene = sharded_scene(4, nodes=4, newcomers=1, directives={"maxmemory": "300000"}, memtable_bytes=1 << 12)
    assert scene.ask(0, "FT.CREATE all PREFIX 1 h SCHEMA n NUMERIC") == [b"OK"]
    keys = [f"k{number}" for number in range(120)]
    write(scene, "v" * 3000, keys)
    freeze(scene)
    assert not scene.node(0).store.residency.resident
    scene.process(3).start()
    scene.wait_until(lambda: scene.node(0).cluster.ring.stage, step_s=0.01)
    count = 0
    while not count or scene.world.unrest():
        count += 1
        assert count < 100
        assert scene.ask(0, f"HSET h{count} n 1", "FT.SEARCH all * LIMIT 0 0") == [1, [count]]
        snapshot = Backups(scene.world).back_up(scene.process(1))
        assert snapshot is not None
        assert len(snapshot.values) == len(keys) + count
        scene.run(0.2)
    assert scene.node(3).store.keys_count()
    assert scene.ask(3, "DBSIZE", "FT.SEARCH all * LIMIT 0 0") == [len(keys) + count, [count]]
    assert sum(node.store.keys_count() for _, node in scene.world.nodes()) == 3 * (len(keys) + count)


def test_the_limit_of_the_database_does_not_depend_on_the_number_of_shards():
    counts = []
    for shards in (1, 16):
        scene = sharded_scene(shards, nodes=1)
        switch(scene, "db0-maxmemory 20000 db0-maxmemory-policy allkeys-lru")
        replies = []
        for number in range(60):
            replies += map(word, scene.ask(0, f"SET k{number} {'v' * 500}"))
            scene.run(0.2)
        counts.append(replies.count(b"OK"))
        assert replies == [b"OK"] * counts[-1] + ["OOM"] * (60 - counts[-1])
        assert scene.ask(0, "DBSIZE") == [counts[-1]]
    assert 20 < counts[0] == counts[1] < 40


def test_nothing_of_former_shards_or_of_the_former_kind_stays():
    scene = Scene(nodes=5, directives={"tombstone-grace": "5", "anti-entropy-interval": "10"})
    stored = [prefix + key.encode() for key in KEYS for prefix in (b"", SHARDED)]
    for directives, shards in (
        ("db0-shards 8 db0-consistency linearizable", 8),
        ("db0-shards 2", 2),
        ("db0-consistency available", 0),
    ):
        write(scene, "v")
        delete(scene)
        switch(scene, directives)
        scene.wait_until(lambda: not any(held_record(each, key) for each in scene.world.processes for key in stored))
        assert hidden_shards(scene) <= set(range(shards))
    restart(scene)
    assert not hidden_shards(scene)
    assert not any(node.store.may_have_keys() for _, node in scene.world.nodes())


@pytest.mark.parametrize("delay_s", [0, 0.01, 0.04, 0.08])
def test_a_flush_around_the_switch_hides_no_later_key(delay_s):
    scene = Scene()
    scene.skew(1, 300)
    assert scene.ask(1, "SET k0 old", "FLUSHDB") == [b"OK", b"OK"]
    scene.send(0, "CONFIG SET db0-shards 4 db0-consistency linearizable")
    scene.run(delay_s)
    scene.ask(1, "FLUSHALL")
    scene.wait_until(lambda: all(node.cluster.ring.shards for _, node in scene.world.nodes()), step_s=0.005)
    write(scene, "new")
    assert values(Backups(scene.world).back_up(scene.process(2))) == dict.fromkeys(KEYS, "new")
    restart(scene)
    assert scene.ask(2, f"MGET {' '.join(KEYS)}") == [[b"new"] * len(KEYS)]


def test_a_cache_beside_the_shards_evicts_only_its_own_keys():
    directives = {"maxmemory": "40000", "maxmemory-policy": "allkeys-lru", "db1-maxmemory-policy": "allkeys-lru"}
    scene = sharded_scene(4, directives=directives)
    write(scene, "v" * 3000)
    assert scene.ask(1, "SELECT 1") == [b"OK"]
    for number in range(60):
        scene.ask(1, f"SET cached{number} {'v' * 1000}")
        scene.run(0.1)
    scene.wait_until(lambda: scene.ask(1, "DBSIZE")[0] < 45)
    assert scene.ask(2, "DBSIZE", f"EXISTS {' '.join(KEYS)}") == [len(KEYS)] * 2


def test_a_node_that_lost_its_disk_gets_the_keys_and_the_proposals_of_its_shards():
    scene = sharded_scene(4, directives={"maxmemory": "40000"}, memtable_bytes=1 << 12, section_cells=4)
    write(scene, "v" * 3000)
    assert scene.ask(0, f"SADD large {' '.join(map(str, range(200)))}") == [200]
    freeze(scene)
    scene.process(1).kill(emptied=True)
    scene.process(1).start()
    scene.wait_for_rest()
    assert all(scene.node(1).local.acceptor.proposal(DATABASES + shard) for shard in range(4))
    assert (scene.node(1).store.keys_count(), scene.differences()) == (len(KEYS) + 1, [])
    assert scene.ask(1, "SCARD large", "DBSIZE") == [200, len(KEYS) + 1]
