"""The checks of the simulator find planted bugs."""

from __future__ import annotations

from itertools import islice

import pytest

from respkv.simulation.seeds import draw
from tests.simulation.bug import BUGS
from tests.simulation.planted import MIXED_BUGS, SCENES, adapt, expose, fails_its_scene, mixed_seeds_for

# One or two bugs for each check, and a seed that shows them. `tools/simulate.py --planted` finds such seeds for all
# bugs.
SHOWN_BY = {
    "acknowledgement forgotten": 2,
    "clock not absorbed": 1,
    "delta taken for the whole": 1,
    "fallback copy stays": 1,
    "flush reaches another database": 1,
    "hint lost": 2,
    "late entries skipped": 1,
    "refused yet done": 3,
    "replaced value comes back": 1,
    "replies overtake": 1,
    "reused names get old data": 1,
    "script split between two writes": 1,
    "sibling dropped by a merge": 1,
    "total counted twice": 1,
    "tree misses repairs": 1,
}
SEEDS_MAX = 12
"""Every change of the node changes what a seed does, so the next seeds are tried as well."""
MIXED_SEEDS_MAX = 120


@pytest.mark.slow
@pytest.mark.parametrize(("name", "seed"), SHOWN_BY.items())
def test_planted_bug_is_found(name: str, seed: int) -> None:
    assert any(expose(draw(tried), name) for tried in range(seed, seed + SEEDS_MAX))


@pytest.mark.slow
@pytest.mark.parametrize("name", MIXED_BUGS)
def test_mixed_seeds_find_the_bug(name: str) -> None:
    assert any(expose(scenario, name) for scenario in islice(mixed_seeds_for(name), MIXED_SEEDS_MAX))


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENES)
def test_planted_bug_fails_its_scene(name: str) -> None:
    assert fails_its_scene(name)


def test_planted_bugs_fit_the_code_that_they_patch() -> None:
    for name, bug in BUGS.items():
        assert all(hasattr(owner, patched) for owner, patched, _ in bug.patches()), name
        adapt(draw(1), bug).settings()
