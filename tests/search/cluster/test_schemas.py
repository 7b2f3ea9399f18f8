"""Aliases and FT.ALTER: their replies, and queries that go on while the schema changes."""

import pytest

from respkv import formats
from respkv.search.cluster import catalog, indexes
from respkv.search.cluster.building import Build
from respkv.transport.steps import Until
from tests.simulation.scene import Scene, both_ways
from tests.support.harness import World
from tests.support.script import play

BOOKS = """
    0 FT.CREATE books PREFIX 1 book: SCHEMA genre TAG title TEXT -> OK
    0 FT.CREATE films PREFIX 1 film: SCHEMA genre TAG -> OK
    0 HSET book:1 title Dune genre fiction weight 700 note sand | HSET film:1 genre fiction -> 4 1
"""
COUNT = 20
OLD, NEW = "FT.SEARCH i @t:{a} LIMIT 0 0", "FT.SEARCH i * FILTER n 0 4 LIMIT 0 0"


@pytest.mark.slow
def test_an_alias_names_its_index_until_either_is_deleted(monkeypatch):
    monkeypatch.setattr(catalog, "ALIASES_MAX", 2)
    play(
        World(3),
        BOOKS
        + f"""
        0 FT.ALIASADD live books | FT.ALIASADD live films -> OK -ERR Alias already exists
        1 FT.SEARCH live * NOCONTENT | FT._LIST | FT.ALIASLIST books -> [1 book:1] [books films] [live]
        1 FT.INFO live -> [index_name books ...]
        1 FT.ALIASADD other live -> -ERR Unknown index name (or name is an alias itself)
        1 FT.ALIASUPDATE other none -> -ERR Unknown index name...
        1 FT.ALIASUPDATE films books -> -ERR Alias conflicts with an existing index name
        1 FT.CREATE live SCHEMA t TAG -> -ERR Index name conflicts with an existing alias
        1 FT.ALIASDEL books -> -ERR Alias does not exist
        1 FT.ALIASADD {"x" * 257} books -> -ERR an alias is limited to 256 bytes
        1 FT.ALIASUPDATE other books | FT.ALIASADD third books -> OK -ERR a cluster can have 2 aliases...
        2 FT.ALIASUPDATE live films | FT.AGGREGATE live * LOAD 1 @__key -> OK [1 [__key film:1]]
        3 SELECT 1 | FT.SEARCH live * -> OK -ERR Unknown index name...
        0 FT.ALIASDEL other | FT.SEARCH other * -> OK -ERR Unknown index name...
        0 FT.DROPINDEX live | FT._LIST | FT.CREATE films SCHEMA t TAG | FT.ALIASLIST films -> OK [books] OK []
        0 FT.ALIASADD live books | FLUSHDB | FT.CREATE books SCHEMA t TAG | FT.ALIASLIST books -> OK OK OK []
        """,
    )


def test_a_user_needs_the_rights_for_each_index_that_an_alias_touches():
    play(
        World(1),
        BOOKS
        + """
        0 FT.ALIASADD live books | ACL SETUSER u on nopass ~film:* +@all -> OK OK
        1 AUTH u x | FT.ALIASADD own films -> OK OK
        1 FT.SEARCH live * -> -NOPERM ...
        1 FT.ALIASUPDATE own books -> -NOPERM ...
        1 FT.ALIASUPDATE live films -> -NOPERM ...
        1 FT.ALIASDEL live -> -NOPERM ...
        1 FT.ALTER live SCHEMA ADD n NUMERIC -> -NOPERM ...
        """,
    )


@pytest.mark.slow
def test_added_fields_cover_existing_documents_and_end_with_their_index():
    play(
        World(3),
        BOOKS
        + """
        0 FT.ALTER books SCHEMA ADD sortable TAG -> -ERR ...
        0 FT.ALTER books SCHEMA ADD weight NUMERIC | FT.ALTER books SKIPINITIALSCAN SCHEMA ADD note TEXT -> OK OK
        1 FT.SEARCH books "sand @weight:[700 700]" NOCONTENT -> [1 book:1]
        1 FT.ALTER books SCHEMA ADD x TAG genre TAG -> -ERR Duplicate field in schema - genre
        1 FT.ALTER books SCHEMA ADD x BLOB -> -ERR Invalid field type...
        1 FT.ALTER books SCHEMA DROP genre TAG -> -ERR Unknown action passed to ALTER SCHEMA...
        1 FT.ALTER books ADD x TAG SORTABLE -> -ERR ALTER must be followed by SCHEMA
        1 FT.ALTER none SCHEMA ADD x TAG -> -ERR Unknown index name...
        2 FT.DROPINDEX books | FT.CREATE books PREFIX 1 book: SCHEMA genre TAG title TEXT -> OK OK
        2 FT.SEARCH books sand -> [0]
        """,
    )


def filled(**scenario):
    scene = Scene(**scenario)
    assert scene.ask(0, "FT.CREATE i SCHEMA t TAG w TEXT") == [b"OK"]
    assert scene.ask(0, *[f"HSET k{number} t a w tea n {number} x cup" for number in range(COUNT)]) == [4] * COUNT
    scene.run(1.0)
    return scene


@pytest.fixture
def held(monkeypatch):
    """While the list is not empty, no build ends."""
    reasons, finish = [], Build._finish

    def finish_later(build, index, noted_total):
        if reasons:
            yield Until(lambda: not reasons, 1e9)
        yield from finish(build, index, noted_total)

    monkeypatch.setattr(Build, "_finish", finish_later)
    return reasons


def progress(scene):
    (info,) = scene.ask(0, "FT.INFO i")
    return [int(info[info.index(name) + 1]) for name in (b"indexing", b"num_docs")]


def ask(scene, index, line):
    return scene.ask(index, line)[0]


@pytest.mark.slow
def test_queries_on_old_fields_go_on_during_two_alters_and_a_restart(held):
    scene = filled(directives={"request-timeout": "200"})
    held.append("building")
    assert scene.ask(0, "FT.ALTER i SCHEMA ADD n NUMERIC", "FT.SEARCH i tea LIMIT 0 0") == [b"OK", [COUNT]]
    assert scene.ask(1, "FT.ALTER i SCHEMA ADD x TEXT", "HSET new t a") == [b"OK", 1]
    assert progress(scene) == [1, COUNT + 1]
    for line in (NEW, "FT.SEARCH i cup", "FT.SEARCH i * SORTBY n", "FT.AGGREGATE i * LOAD 1 @n"):
        assert str(ask(scene, 2, line)).startswith("LOADING"), line
    scene.process(2).kill()
    scene.process(2).start()
    scene.run(3.0)
    for index in range(3):
        assert scene.ask(index, OLD, "FT.SEARCH i @w:tea LIMIT 0 0") == [[COUNT + 1], [COUNT]]
        assert ask(scene, index, "FT.AGGREGATE i * GROUPBY 1 @t") == [1, [b"t", b"a"]]
    both_bytes = scene.node(0).indexing.info()["index_bytes"]
    held.clear()
    assert scene.ask(0, "DEL new") == [1]
    scene.run(1.0)
    assert [ask(scene, 2, NEW), ask(scene, 2, "FT.SEARCH i cup LIMIT 0 0"), progress(scene)] == [
        [5],
        [COUNT],
        [0, COUNT],
    ]
    assert scene.node(0).indexing.info()["index_bytes"] < both_bytes


@pytest.mark.slow
def test_concurrent_alters_keep_each_acknowledged_field():
    scene = filled()
    fields = ("n NUMERIC", "x TAG", "x TEXT")
    readers = [scene.send(index, f"FT.ALTER i SCHEMA ADD {field}") for index, field in enumerate(fields)]
    scene.run(1.0)
    added = [field for field, reader in zip(fields, readers, strict=True) if reader.replies == [b"OK"]]
    assert len(added) == 2
    for index in range(3):
        words = b" ".join(scene.node(index).indexing.catalog.defined[0, b"i"]).decode()
        assert [field for field in fields if field in words] == added


@pytest.mark.slow
def test_both_sides_of_a_cut_agree_afterwards():
    scene = filled()
    assert scene.ask(0, "FT.CREATE gone SCHEMA t TAG") == [b"OK"]
    scene.cut(*both_ways(2, 0, 1))
    scene.run(6.0)
    assert (
        scene.ask(0, "FT.ALTER i SCHEMA ADD n NUMERIC", "FT.CREATE j SCHEMA t TAG", "FT.DROPINDEX gone") == [b"OK"] * 3
    )
    scene.run(1.0)
    later = ("FT.ALTER i SCHEMA ADD x TEXT", "FT.ALIASADD j i", "FT.ALIASADD a gone", "FT.ALTER gone SCHEMA ADD u TAG")
    assert scene.ask(2, *later) == [b"OK"] * 4
    scene.mend(*both_ways(2, 0, 1))
    scene.wait_for_one_config()
    scene.wait_for_rest()
    assert scene.ask(1, "FT._LIST", "FT.SEARCH j cup FILTER n 0 4 LIMIT 0 0") == [[b"i"], [5]]
    assert scene.ask(1, "FT.CREATE gone SCHEMA t TAG", "FT.ALIASLIST gone") == [b"OK", []]


@pytest.mark.slow
def test_running_queries_survive_the_move_of_an_alias_and_an_alter():
    scene = filled(delay_s=(0.001, 0.01))
    assert scene.ask(0, "FT.ALIASADD live i", "FT.CREATE j SCHEMA t TAG") == [b"OK"] * 2
    scene.run(1.0)
    readers = [scene.send(index, *["FT.SEARCH live @t:{a} LIMIT 0 0"] * 15) for index in (0, 1, 2) * 2]
    assert scene.ask(0, "FT.ALIASUPDATE live j", "FT.DROPINDEX i", "FT.ALTER live SCHEMA ADD n NUMERIC") == [b"OK"] * 3
    scene.run(3.0)
    assert [reader.replies for reader in readers] == [[[COUNT]] * 15] * 6


@pytest.mark.slow
def test_an_alter_without_room_costs_no_index(held, monkeypatch):
    scene = filled(nodes=1, directives={"replication-factor": "1"})
    size = scene.node(0).indexing.info()["index_bytes"]
    assert scene.ask(0, f"CONFIG SET maxmemory {size * 3 // 2}") == [b"OK"]
    assert str(ask(scene, 0, "FT.ALTER i SCHEMA ADD n NUMERIC")).startswith("OOM FT.ALTER builds a second copy")
    held.append("building")
    assert scene.ask(0, f"CONFIG SET maxmemory {size * 3}", "FT.ALTER i SCHEMA ADD n NUMERIC") == [b"OK"] * 2
    scene.run(1.0)
    monkeypatch.setattr(indexes, "EXCESS_BYTES_MIN", 0)
    assert scene.ask(0, f"CONFIG SET maxmemory {size * 3 // 4}", OLD) == [b"OK", [COUNT]]
    assert str(ask(scene, 0, NEW)).startswith("OOM")
    held.clear()
    assert [ask(scene, 0, "CONFIG SET maxmemory 0"), ask(scene, 0, NEW)] == [b"OK", [5]]


@pytest.mark.slow
@pytest.mark.parametrize("line", ["FT.ALIASADD live i", "FT.ALTER i SCHEMA ADD n NUMERIC"])
def test_only_a_valid_change_switches_the_format(line):
    before = formats.NEWER_INDEXES.format - 1
    scene = filled(first_format=before)
    assert "Unknown index" in str(ask(scene, 0, line.replace(" i", " none")))
    assert scene.node(0).upgrades.in_use == before
    assert (ask(scene, 0, line), scene.node(0).upgrades.in_use) == (b"OK", before + 1)
