"""The checks of the simulator find planted bugs."""

from __future__ import annotations

import pytest

from respkv.simulation.disk import ProcessDied
from respkv.simulation.seeds import draw
from respkv.simulation.verdict import play
from tests.simulation.bug import BUGS
from tests.simulation.planted import (
    MIXED_BUGS,
    MIXED_SHOWN_BY,
    SCENES,
    STOCK_BUGS,
    adapt,
    expose,
    fails_its_scene,
)

# One or two bugs for each check, and a seed that shows them. `tools/simulate.py --planted` finds such seeds for all
# bugs.
SHOWN_BY = {
    "acknowledgement forgotten": 2,
    "clock not absorbed": 1,
    "copy needs no confirmation": 4,
    "delta taken for the whole": 1,
    "fallback copy stays": 1,
    "feed misses collections": 1,
    "feed misses flushes": 1,
    "flush reaches another database": 2,
    "hint lost": 2,
    "late entries skipped": 1,
    "refused yet done": 3,
    "replaced value comes back": 1,
    "replies overtake": 1,
    "reused names get old data": 2,
    "script split between two writes": 1,
    "sibling dropped by a merge": 1,
    "total counted twice": 1,
    "tree misses repairs": 1,
    "uncached taken for absent": 1,
    "write overtakes a read of the own copy": 4,
}
SEEDS_MAX = 12
"""Every change of the node changes what a seed does, so the next seeds are tried as well."""


@pytest.mark.slow
@pytest.mark.release
@pytest.mark.parametrize(("name", "seed"), SHOWN_BY.items())
def test_planted_bug_is_found(name: str, seed: int) -> None:
    assert any(expose(draw(tried), name) for tried in range(seed, seed + SEEDS_MAX))


@pytest.mark.slow
@pytest.mark.release
@pytest.mark.parametrize("name", SCENES)
def test_planted_bug_fails_its_scene(name: str) -> None:
    assert fails_its_scene(name)


@pytest.mark.quick
def test_planted_bugs_fit_the_code_that_they_patch() -> None:
    assert set(STOCK_BUGS) <= set(SCENES)
    assert set(MIXED_SHOWN_BY) <= set(MIXED_BUGS) - set(SCENES)
    for name, bug in BUGS.items():
        assert all(hasattr(owner, patched) for owner, patched, _ in bug.patches()), name
        adapt(draw(1), bug).settings()


def test_a_node_that_dies_while_a_check_reads_its_rows_fails_the_seed(monkeypatch):
    def die(*_):
        raise ProcessDied

    monkeypatch.setattr("respkv.simulation.verdict._play", die)
    assert "ProcessDied" in play(draw(1)).violations[0]
