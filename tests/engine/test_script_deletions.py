"""A script that deletes many undeclared keys, such as the pages of a cache tag, does not repeat its work often."""

from __future__ import annotations

import itertools
from collections import Counter

import pytest

from respkv.engine.plans.script import ScriptRun
from respkv.keyspace.keyspace import Keyspace
from respkv.simulation.clients import Reader
from tests.simulation.scene import Scene

DELETE = b"""
    local count = 0
    for page = 1, ARGV[1] do count = count + redis.call('UNLINK', 'page:' .. page) end
    return count
"""
REPLACE = b"""
    for page = 1, ARGV[1] do
        local key = 'page:' .. page
        assert(redis.call('DEL', key, key) == 1)
        redis.call('SADD', key, 'new')
    end
    return redis.call('SMEMBERS', 'page:1')
"""


def with_pages(count: int) -> tuple[Scene, Reader]:
    scene = Scene(nodes=3)
    reader = Reader(scene.world, scene.process(0))
    reader.select(1)
    reader.ask(*[[b"HSET", b"page:%d" % page, b"html", b"x"] for page in range(1, count + 1)])
    scene.run(1.0)
    return scene, reader


@pytest.fixture
def work(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count the runs of scripts and the deletions of keys."""
    counts: Counter[str] = Counter()
    run, delete = ScriptRun.run, Keyspace.delete
    monkeypatch.setattr(ScriptRun, "run", lambda *given: counts.update(["runs"]) or run(*given))
    monkeypatch.setattr(Keyspace, "delete", lambda *given: counts.update(["deletions"]) or delete(*given))
    return counts


@pytest.mark.slow
def test_the_run_that_finds_the_keys_does_not_delete_them(work: Counter[str]) -> None:
    _, reader = with_pages(30)
    assert reader.ask([b"EVAL", DELETE, b"1", b"tag", b"30"]) == [30]
    assert reader.ask([b"EXISTS", b"page:1", b"page:30"]) == [0]
    assert work == {"runs": 2, "deletions": 30}


def test_a_script_that_reuses_deleted_keys_finds_all_in_one_run(work: Counter[str]) -> None:
    _, reader = with_pages(30)
    assert reader.ask([b"EVAL", REPLACE, b"1", b"tag", b"30"]) == [[b"new"]]
    assert work["runs"] == 2


@pytest.mark.slow
def test_a_script_that_runs_out_of_time_while_it_finds_keys_moves_to_a_thread_at_once(work: Counter[str]) -> None:
    scene, reader = with_pages(400)
    ticks = itertools.count()
    for _, node in scene.world.nodes():
        node.scripts.clock = lambda: next(ticks) / 2000
    assert reader.ask([b"EVAL", DELETE, b"1", b"tag", b"400"]) == [400]
    assert reader.ask([b"EXISTS", b"page:1", b"page:400"]) == [0]
    # One run on the leader. The thread needs one to find the keys, and one to delete them.
    assert work["runs"] == 3
