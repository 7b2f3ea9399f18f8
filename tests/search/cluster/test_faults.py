"""What a query sees while nodes fail, lag, join and restart."""

import msgspec
import pytest

from respkv.cli.status_warnings import warnings
from respkv.commands.cluster.reports import Status
from respkv.datatypes.json.texts import TEXT_BYTES_MAX
from respkv.datatypes.kinds.documents import dump_text
from respkv.datatypes.rdb.encoding import sealed
from respkv.node.upkeep.unloading import Unloading
from respkv.search.cluster import indexes
from respkv.search.cluster.building import Build
from respkv.simulation.clients import Reader
from respkv.storage.residency import Residency
from respkv.transport.steps import Pause
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow

COUNT = 60
ALL = "FT.SEARCH i * NOCONTENT SORTBY n LIMIT 0 1000"
EVERY_KEY = [COUNT, *[b"k%d" % number for number in range(COUNT)]]


def filled(**scenario):
    scene = Scene(**scenario)
    assert scene.ask(0, "FT.CREATE i SCHEMA t TAG n NUMERIC") == [b"OK"]
    assert scene.ask(0, *[f"HSET k{number} t old n {number}" for number in range(COUNT)]) == [2] * COUNT
    scene.wait_for_rest()
    return scene


def test_other_replicas_answer_for_dead_nodes_and_a_reply_is_never_partial():
    scene = filled(nodes=5)
    replicas = scene.replicas("k0", scene.process(0).region)
    asked = min(set(range(5)) - set(replicas))
    for index in replicas[:2]:
        scene.process(index).kill()
    scene.run(4.0)
    assert scene.ask(asked, "FT.SEARCH i * LIMIT 0 0") == [[COUNT]]
    scene.process(replicas[2]).kill()
    for _ in range(2):
        for line in ("FT.SEARCH i * LIMIT 0 0", "FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT 0"):
            (reply,) = scene.ask(asked, line)
            assert str(reply).startswith(("NOQUORUM", "TIMEOUT"))
        scene.run(4.0)


@pytest.mark.parametrize("maxmemory", ["0", "20kb"])
def test_a_restarted_node_builds_its_index_from_its_tables(maxmemory):
    scene = filled(nodes=1, memtable_bytes=2000, directives={"replication-factor": "1", "maxmemory": maxmemory})
    scene.process(0).kill()
    scene.process(0).start()
    scene.wait_until(lambda: scene.process(0).node, step_s=0.0001)
    assert scene.node(0).indexing.info()["indexes_building_since_start"] == 1
    scene.run(0.5)
    assert scene.ask(0, ALL) == [EVERY_KEY]
    assert scene.node(0).indexing.info()["indexes_building_since_start"] == 0


def test_a_node_that_was_away_does_not_answer_with_what_it_has_missed():
    scene = filled()
    scene.process(2).kill()
    scene.run(4.0)
    assert scene.ask(0, *[f"HSET k{number} t new" for number in range(COUNT)]) == [0] * COUNT
    scene.process(2).start()
    for _ in range(40):
        assert scene.ask(0, "FT.SEARCH i @t:{new} LIMIT 0 0") == [[COUNT]]
        scene.run(0.02)
    scene.wait_for_rest()


def test_stale_hits_are_dropped_or_moved_and_later_ones_take_their_places():
    scene = Scene()
    scene.ask(
        0, "FT.CREATE i ON JSON SCHEMA $.n AS n NUMERIC $.v AS v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2"
    )
    scene.ask(0, *[f'JSON.SET k{number} $ {{"n":{number},"v":[{33 + number}]}}' for number in range(COUNT)])
    assert scene.ask(0, ALL) == [EVERY_KEY]
    for _, node in scene.world.nodes():
        # From now on each index is that of a replica which misses all writes, and has no hints.
        node.store.feed.remove(node.indexing.parts.indexes)
    scene.ask(0, *[f"DEL k{number}" for number in range(40)], "SET k40 text", 'JSON.SET k41 $ {"n":43.5,"v":[200]}')
    (page,) = scene.ask(1, "FT.SEARCH i * SORTBY n LIMIT 0 3 RETURN 1 n")
    (nearest,) = Reader(scene.world, scene.process(1)).ask(
        [b"FT.SEARCH", b"i", b"*=>[KNN 3 @v $p]", b"PARAMS", b"2", b"p", b"\0", b"NOCONTENT"]
    )
    assert page == [COUNT - 41, b"k42", [b"n", b"42"], b"k43", [b"n", b"43"], b"k41", [b"n", b"43.5"]]
    assert nearest == [3, b"k42", b"k43", b"k44"]


def test_queries_see_all_keys_while_a_node_joins_and_another_leaves():
    scene = filled(nodes=5, newcomers=1)
    scene.process(4).start()
    for step in range(2):
        scene.run(0.2)
        while scene.world.unrest():
            assert scene.ask(1, ALL) == [EVERY_KEY]
            scene.run(0.1)
        assert step or scene.ask(1, f"RESPKV LEAVE {scene.process(0).me}") == [b"OK"]
    assert [scene.ask(index, ALL) for index in (0, 4)] == [[EVERY_KEY]] * 2


def test_each_region_answers_from_its_own_copies_and_definitions_meet_after_a_cut():
    scene = filled(regions="eu eu eu us us us")
    scene.cut(*scene.around("us"), breaks=True)
    scene.run(6.0)
    assert scene.ask(0, "HSET k0 t eu", "FT.CREATE both SCHEMA t TAG") == [0, b"OK"]
    assert scene.ask(3, "HSET k1 t us", "FT.CREATE both SCHEMA n NUMERIC") == [0, b"OK"]
    query = "FT.SEARCH i -@t:{old} NOCONTENT SORTBY n"
    assert [scene.ask(index, query) for index in (1, 4)] == [[[1, b"k0"]], [[1, b"k1"]]]
    scene.mend(*scene.around("us"), breaks=True)
    scene.wait_for_rest()
    scene.wait_for_one_config()
    for index in (1, 4):
        assert scene.ask(index, query, "FT.SEARCH both @n:[7] NOCONTENT") == [[2, b"k0", b"k1"], [1, b"k7"]]


def test_the_first_index_switches_the_format():
    scene = Scene(first_format=6)
    assert scene.ask(0, "HSET k t a", "FT._LIST") == [1, []]
    assert scene.node(0).cluster.ring.format == 6
    assert scene.ask(1, "FT.CREATE i SCHEMA t TAG", "FT.SEARCH i @t:{a} NOCONTENT") == [b"OK", [1, b"k"]]
    assert scene.node(1).cluster.ring.format == 7


def test_a_stale_hit_is_checked_again_even_if_merging_has_made_it_too_large():
    scene = Scene(nodes=1, directives={"replication-factor": "1"})
    scene.ask(0, "FT.CREATE i ON JSON SCHEMA $.n AS n NUMERIC", 'JSON.SET k $ {"n":1}', "FT.INFO i")
    scene.node(0).store.feed.remove(scene.node(0).indexing.parts.indexes)
    payload = sealed(dump_text(b'{"n":2,"rest":"%b"}' % (b"x" * TEXT_BYTES_MAX)))
    assert Reader(scene.world, scene.process(0)).ask([b"RESTORE", b"k", b"0", payload, b"REPLACE"]) == [b"OK"]
    assert scene.ask(0, "FT.SEARCH i @n:[1] NOCONTENT", "FT.SEARCH i * NOCONTENT") == [[0], [1, b"k"]]


def test_the_status_names_the_nodes_that_build_or_lack_an_index(monkeypatch):
    scene = filled(nodes=3)
    name = scene.process(0).me[:8]

    def seen():
        scene.run(3.0)
        status = msgspec.json.decode(scene.ask(1, "RESPKV STATUS")[0], type=Status)
        return [line.plain.partition(". ")[0] for line in warnings(status)]

    assert seen() == []
    monkeypatch.setattr(indexes, "EXCESS_BYTES_MIN", 0)
    assert scene.ask(0, "CONFIG SET maxmemory 1kb") == [b"OK"]
    assert seen() == [f"[WARN] a search index is missing on {name}"]

    def late(build, run=Build.run):
        yield Pause(scene.node(0).local.turn.now + 5)
        return (yield from run(build))

    monkeypatch.setattr(Build, "run", late)
    assert scene.ask(0, "CONFIG SET maxmemory 0") == [b"OK"]
    assert seen() == [f"[INFO] search indexes are being built on {name}"]
    assert b"search_number_of_indexes:1\r" in scene.ask(0, "INFO search")[0]
    assert b"search_indexing:1\r" in scene.ask(0, "INFO search")[0]
    scene.run(2.0)
    assert seen() == []


def test_the_status_names_a_node_that_refuses_writes_for_its_indexes():
    scene = filled(nodes=1, directives={"replication-factor": "1", "maxmemory": "1mb"})

    def seen():
        scene.run(3.0)
        status = msgspec.json.decode(scene.ask(0, "RESPKV STATUS")[0], type=Status)
        return [line.plain.partition(": ")[0] for line in warnings(status)]

    scene.ask(0, "FT.CREATE big PREFIX 1 v: SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 1024 DISTANCE_METRIC L2")
    assert seen() == []
    for number in range(300):
        (reply,) = scene.ask(0, f"HSET v:{number} v {'x' * 4096}")
    assert str(reply).startswith("OOM")
    assert seen() == [f"[WARN] search indexes and large collections fill maxmemory on {scene.process(0).me[:8]}"]
    assert scene.ask(0, "CONFIG SET maxmemory 2mb") == [b"OK"]
    assert seen() == []


def test_a_node_whose_indexes_leave_no_room_for_records_does_not_search_for_them_again_and_again(monkeypatch):
    scene = filled(nodes=1, memtable_bytes=2000, directives={"replication-factor": "1", "maxmemory": "1mb"})
    assert scene.ask(0, "CONFIG SET maxmemory 1kb") == [b"OK"]
    scene.run(10.0)
    node, rounds = scene.node(0), []
    store = node.context.store
    assert store.elements.is_full
    assert sum(map(bool, store.partitions)) <= 1

    def counted(residency, partition, next_filled=Residency.next_filled):
        rounds.append(partition)
        return next_filled(residency, partition)

    monkeypatch.setattr(Residency, "next_filled", counted)
    limit, settings = node.persistence.limit, node.context.settings
    Unloading(node.coordinator, limit=limit, settings=settings, statistics=node.statistics).unload()
    # Each goes through all partitions: once for tombstones, and once for records.
    assert 2 <= len(rounds) <= 3
