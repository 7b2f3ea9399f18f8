"""A node gets its first index, and builds many."""

import importlib
from collections import Counter

import pytest

from respkv.indexing.building import Build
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
        visits[world.nodes[0].context.turn.number] += len(indexes := wanted(build))
        return indexes

    monkeypatch.setattr(Build, "_wanted", counted)
    ask(world.connect(), "MSET" + "".join(f" other{number} x" for number in range(others)))
    ask(world.connect(), *[f"FT.CREATE i{number} PREFIX 1 p: SCHEMA t TAG" for number in range(50)])
    world.run(1)
    assert world.nodes[0].indexing.info()["indexes_building"] == 0
    assert max(visits.values()) < 10_000
