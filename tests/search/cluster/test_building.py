"""A node gets its first index, and builds many."""

import importlib
from collections import Counter

import pytest

from respkv.datatypes.json.regex_automaton import Automaton
from respkv.datatypes.json.selectors import STEPS_MAX
from respkv.search.cluster import indexes
from respkv.search.cluster.building import Build
from respkv.search.index import Index
from tests.support.harness import World
from tests.support.script import ask, play


@pytest.mark.parametrize("error", [ImportError, RuntimeError])
def test_a_node_that_cannot_import_numpy_serves_on_and_tells_queries_why(monkeypatch, error):
    """On a processor that lacks the instructions for which numpy was built, its import raises RuntimeError."""
    world = World(1)

    def refuse(name):
        raise error("numpy does not run here")

    monkeypatch.setattr(importlib, "import_module", refuse)
    play(
        world,
        """
        0 FT.CREATE i SCHEMA t TAG | HSET k t a -> OK 1
        0 FT.SEARCH i * -> -ERR node ... cannot search: numpy does not run here...
        0 HGET k t -> a
        """,
    )
    assert world.nodes[0].indexing.info()["indexes_lacking"] == 1
    play(world, "0 FT.DROPINDEX i | FT._LIST -> OK []")


@pytest.mark.slow
@pytest.mark.parametrize("others", [1, 2000])
def test_many_indexes_without_documents_are_built_in_short_turns(monkeypatch, others):
    world, visits, wanted = World(1, ring_size=1024), Counter(), Build._wanted

    def counted(build):
        visits[world.nodes[0].context.turn.number] += len(found := wanted(build))
        return found

    monkeypatch.setattr(Build, "_wanted", counted)
    ask(world.connect(), "MSET" + "".join(f" other{number} x" for number in range(others)))
    ask(world.connect(), *[f"FT.CREATE i{number} PREFIX 1 p: SCHEMA t TAG" for number in range(50)])
    world.run(1)
    assert world.nodes[0].indexing.info()["indexes_building"] == 0
    assert max(visits.values()) < 10_000


@pytest.mark.slow
@pytest.mark.parametrize("index_count", [1, 4])
def test_a_turn_indexes_only_one_document_with_a_costly_path(monkeypatch, index_count):
    monkeypatch.setattr(indexes, "BACKLOG_PER_SLICE", 1)
    world, steps, put = World(1), Counter(), Index.put

    def counted(index, *arguments, **options):
        before, problem = index.path_steps, put(index, *arguments, **options)
        steps[world.nodes[0].context.turn.number] += index.path_steps - before
        return problem

    monkeypatch.setattr(Index, "put", counted)
    monkeypatch.setattr(Automaton, "is_found_in", lambda _self, _text, charge: charge(STEPS_MAX * 9 // 10) or True)
    client = world.connect()
    ask(client, *[f"""JSON.SET k{number} $ '[{{"s":"tea"}}]'""" for number in range(8)])
    path = """'$[?(@.s =~ "t.a")].s'"""
    ask(client, *[f"FT.CREATE i{number} ON JSON SCHEMA {path} AS s TAG" for number in range(index_count)])
    world.run(1)
    for number in range(index_count):
        play(world, f"0 FT.SEARCH i{number} @s:{{tea}} LIMIT 0 0 -> [8]")
    assert STEPS_MAX // 2 < max(steps.values()) <= STEPS_MAX
