"""ZADD and HEXPIRE with GT or LT in a cluster: regions, cuts, and the switch to format 7."""

from __future__ import annotations

import pytest

from respkv import formats
from respkv.datatypes.elements import sections
from tests.simulation.scene import Scene, both_ways
from tests.support.equal_replicas import check_equal


def in_use(scene: Scene) -> set[int]:
    return {node.upgrades.in_use for _, node in scene.world.nodes()}


@pytest.mark.slow
@pytest.mark.parametrize("members_count", [0, 40], ids=["small", "large"])
@pytest.mark.parametrize("has_hints", [True, False], ids=["hints", "comparisons"])
@pytest.mark.parametrize("regions", ["eu us us", ""], ids=["regions", "cut"])
def test_the_extreme_of_both_sides_stays_also_after_a_restart(
    regions: str, members_count: int, monkeypatch: pytest.MonkeyPatch, *, has_hints: bool
) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    directives = {"read-quorum": "one", "write-quorum": "one", "anti-entropy-interval": "10"}
    scene = Scene(regions=regions, directives=directives if has_hints else {**directives, "max-hint-window": "0"})
    scene.ask(0, "ZADD z 10 ada 10 bob", *(f"ZADD z 30 m{number}" for number in range(members_count)))
    scene.run(0.5)
    scene.cut(*both_ways(0, 1, 2), breaks=True)
    scene.run(6.0)
    replies = scene.ask(0, "ZADD z GT CH 50 ada", "MULTI", "ZADD z LT CH 2 bob", "EXEC")
    assert (replies[0], replies[-1]) == (1, [1])
    scene.run(0.5)
    assert scene.ask(1, "ZADD z GT CH 20 ada", "ZADD z LT CH 5 bob") == [1, 1]
    scene.mend(*both_ways(0, 1, 2), breaks=True)
    scene.wait_for_rest()
    scene.wait_until(lambda: not scene.differences())
    for index in range(3):
        scene.process(index).kill()
        scene.process(index).start()
    scene.wait_for_rest()
    for index in range(3):
        replies = scene.ask(index, "ZRANGE z -1 -1 WITHSCORES", "ZRANGE z 0 0 WITHSCORES")
        assert replies == [[b"ada", b"50"], [b"bob", b"2"]]
    check_equal(scene)


@pytest.mark.slow_cases
@pytest.mark.parametrize("line", ["ZADD z GT CH 20 m", "HEXPIRE h 1000 LT FIELDS 1 f"])
def test_only_a_bound_that_is_written_where_leaders_can_differ_begins_the_switch(line: str) -> None:
    scene = Scene(first_format=6, newest_format=8, directives={"db1-consistency": "linearizable"})
    setup = ("ZADD z 10 m", "HSET h f v")
    scene.ask(1, "SELECT 1", *setup, line)
    scene.ask(0, *setup, "ZADD z GT 5 m", "HEXPIRE h 1000 GT FIELDS 1 f")
    scene.run(5.0)
    assert in_use(scene) == {6}
    assert scene.ask(0, line) in ([1], [[1]])
    scene.wait_until(lambda: in_use(scene) == {formats.BOUNDS.format})
