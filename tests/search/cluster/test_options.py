"""NOOFFSETS, NOFREQS, SKIPINITIALSCAN and FT.TAGVALS in a cluster."""

import pytest

from respkv.search import tag_values
from tests.simulation.scene import Scene
from tests.support.harness import World
from tests.support.script import play

COUNT = 20


def test_an_index_shows_its_options_and_obeys_them():
    world = World(1)
    play(
        world,
        """
        0 FT.CREATE all NOOFFSETS SKIPINITIALSCAN NOFREQS SCHEMA t TEXT WEIGHT 5 -> OK
        0 FT.INFO all -> [index_name all index_options [NOFREQS NOOFFSETS SKIPINITIALSCAN NOHL] ...]
        0 FT.SEARCH all tea HIGHLIGHT -> -ERR Cannot use HIGHLIGHT, because the index was created with NOOFFSETS
        0 FT.CREATE plain SCHEMA t TEXT | HSET a t "tea cup" | HSET b t "tea tea" -> OK 1 1
        0 FT.SEARCH plain tea NOCONTENT -> [2 b a]
        """,
    )
    _, _, first, _, second = world.connect()("FT.SEARCH", "all", "tea", "NOCONTENT", "WITHSCORES")
    assert float(first) == float(second) == pytest.approx(0.18232, abs=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize("database", [0, 1])
def test_skipped_documents_stay_out_until_they_are_written(database):
    scene, select = Scene(nodes=4, newcomers=1), f"SELECT {database}"
    scene.ask(0, select, *[f"HSET k{number} t old n {number}" for number in range(COUNT)])
    scene.run(0.5)
    assert scene.ask(0, "FT.CREATE i SKIPINITIALSCAN SCHEMA t TAG", "FT.SEARCH i *") == [b"OK", [0]]
    scene.ask(1, select, "HSET new t new", "HSET k1 other 1", "HDEL k2 n", "RENAME k3 moved", "HGETALL k4")

    def check(*indexes):
        for index in indexes:
            found = scene.ask(index, select, "FT.SEARCH i * NOCONTENT")[1]
            assert found == [4, b"k1", b"k2", b"moved", b"new"]

    check(0, 1, 2)
    assert scene.ask(0, "FT.ALTER i SCHEMA ADD n NUMERIC") == [b"OK"]
    for index in range(3):
        scene.process(index).kill()
        scene.process(index).start()
        scene.wait_for_rest()
    check(0, 1, 2)
    scene.process(3).start()
    scene.wait_until(lambda: len(scene.node(0).cluster.ring.active) == 4)
    scene.wait_for_rest()
    check(0, 3)


@pytest.mark.slow
def test_the_options_wait_until_all_nodes_can_parse_them():
    scene = Scene(nodes=3, first_format=8)
    scene.pose_as_earlier_release(2)
    for option in ("NOOFFSETS", "NOFREQS", "SKIPINITIALSCAN"):
        refusal, names = scene.ask(0, f"FT.CREATE i {option} SCHEMA t TEXT", "FT._LIST")
        assert str(refusal).startswith(f"ERR {option} needs respkv 0.8.0 on all nodes, but these nodes must be")
        assert "(respkv 0.7.0)" in str(refusal)
        assert names == []


@pytest.mark.parametrize(("first_format", "reply"), [(8, "keeps the way back open"), (9, "b'OK'")])
def test_a_hold_refuses_the_options_only_in_a_format_that_release_0_7_0_reads(first_format, reply):
    scene = Scene(nodes=1, first_format=first_format, directives={"hold-format": "yes"})
    scene.run(0.5)
    assert reply in str(scene.ask(0, "FT.CREATE i NOFREQS SCHEMA t TEXT")[0])


@pytest.mark.slow
def test_tag_values_are_those_of_the_present_documents(monkeypatch):
    world = World(3)
    play(
        world,
        """
        0 FT.CREATE i PREFIX 1 k SCHEMA g TAG c TAG CASESENSITIVE t TEXT | FT.TAGVALS i g -> OK []
        0 HSET k1 g "Red, blue,," c Red | HSET k2 g red | HSET k3 g gone | HSET k4 g old | HSET x g other -> 2 1 1 1 1
        1 DEL k3 | HSET k4 g green | FT.TAGVALS i g | FT.TAGVALS i c -> 1 0 [blue green red] [Red]
        1 FT.ALIASADD live i | FT.TAGVALS live c -> OK [Red]
        1 FT.TAGVALS i t -> -ERR Expected a TAG field, but `t` is a TEXT field
        1 FT.TAGVALS i none -> -ERR Unknown field `none`
        1 FT.TAGVALS none g -> -ERR Unknown index name...
        0 FT.CREATE j ON JSON SCHEMA $.g AS g TAG | JSON.SET d $ '{"g":["b","a"]}' | FT.TAGVALS j g -> OK OK [a b]
        0 ACL SETUSER u on nopass %R~k* +@read -> OK
        2 AUTH u x | FT.TAGVALS i c -> OK [Red]
        2 FT.TAGVALS j g -> -NOPERM ...
        """,
    )
    monkeypatch.setattr(tag_values, "TAGS_MAX", 2)
    play(world, "0 FT.TAGVALS i g -> -ERR FT.TAGVALS is limited to 2 tags...")


@pytest.mark.slow
@pytest.mark.parametrize("copies", [1, 3])
def test_tag_values_cover_all_partitions_or_fail(copies):
    scene = Scene(nodes=4, directives={"replication-factor": str(copies)})
    tags = [b"%02d" % number for number in range(COUNT)]
    scene.ask(0, "FT.CREATE i SCHEMA t TAG", *[f"HSET k{tag.decode()} t {tag.decode()}" for tag in tags])
    assert scene.ask(1, "FT.TAGVALS i t") == [tags]
    scene.process(3).kill()
    scene.run(3.0)
    (reply,) = scene.ask(1, "FT.TAGVALS i t")
    assert reply == tags if copies == 3 else str(reply).startswith("NOQUORUM")
