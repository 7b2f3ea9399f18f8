"""The checks of the simulator find planted bugs."""

from __future__ import annotations

import faulthandler
import os
from collections.abc import Callable, Iterator
from itertools import chain, islice

import pytest

from respkv.simulation.mixed_scenario import draw_mixed
from respkv.simulation.seeds import draw
from respkv.simulation.verdict import play
from tests.simulation.bug import BUGS
from tests.simulation.planted import MIXED_BUGS, SCENES, adapt, expose, fails_its_scene, mixed_seeds_for, play_planted

# One or two bugs for each check, and a seed that shows them. `tools/simulate.py --planted` finds such seeds for all
# bugs.
SHOWN_BY = {
    "acknowledgement forgotten": 2,
    "clock not absorbed": 1,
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
}
SEEDS_MAX = 12
"""Every change of the node changes what a seed does, so the next seeds are tried as well."""
MIXED_SHOWN_BY = {
    "altered index is not built": (16, 46, 101),
    "blank is not masked": (60, 21),
    "change of kind waits for no write": (58, 28, 148, 347),
    "copy passes for the original": (2, 28, 65),
    "cursor repeats a page": (14, 54, 84),
    "filter has the layers of one side": (113, 64, 85),
    "freeze leaves no entry": (27, 1),
    "last section stays in the tables": (62, 20),
    "later piece of a filter wins": (113, 156),
    "later score beats a better one": (13, 107, 147),
    "losing value of a document collected": (47, 16),
    "partition is counted twice": (50, 6, 17),
    "partition is not counted": (225, 162, 15),
    "partitions of a shard have own queues": (8,),
    "rows deleted under a reader": (38, 81),
    "script refused midway": (103, 26, 81),
    "spilled removals are not told": (40,),
    "transaction refused midway": (26, 105, 113),
    "trim writes the link": (47, 14),
}
"""Mixed seeds that are tried first. If none shows its bug any more, the test searches, which can take minutes.
`tools/simulate.py --planted --mixed` prints seeds to put here."""
MIXED_SEEDS_MAX = 1000
"""The rarest bugs show in less than one of a hundred seeds that have their features."""


@pytest.fixture
def restart_timeout(pytestconfig: pytest.Config, capfd: pytest.CaptureFixture[str]) -> Iterator[Callable[[], None]]:
    """A function that gives the test its whole `faulthandler_timeout` again."""
    with capfd.disabled():
        stderr = os.dup(2)
    timeout_s = float(pytestconfig.getini("faulthandler_timeout"))
    yield lambda: faulthandler.dump_traceback_later(timeout_s, file=stderr, exit=True)
    faulthandler.cancel_dump_traceback_later()
    os.close(stderr)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "seed"), SHOWN_BY.items())
def test_planted_bug_is_found(name: str, seed: int) -> None:
    assert any(expose(draw(tried), name) for tried in range(seed, seed + SEEDS_MAX))


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in MIXED_BUGS if name not in SCENES])
def test_mixed_seeds_find_the_bug(name: str, restart_timeout: Callable[[], None]) -> None:
    known = map(draw_mixed, MIXED_SHOWN_BY.get(name, ()))
    for scenario in chain(known, islice(mixed_seeds_for(name), MIXED_SEEDS_MAX)):
        restart_timeout()  # One seed must not hang, but the search may take long.
        if expose(scenario, name):
            print(f"seed {scenario.seed} shows it")  # noqa: T201
            return
    pytest.fail(f"none of {MIXED_SEEDS_MAX} seeds shows the bug")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["unread partition counted as empty", "unloaded key counted twice"])
def test_mixed_seeds_with_their_stock_find_the_bug(name: str) -> None:
    """These bugs have scenes. This shows that the checks of the seeds can fail, too."""
    crashing = (scenario for scenario in map(draw_mixed, range(1000)) if scenario.aims_crashes and scenario.survey_rows)
    small = (
        scenario.without_backups() for scenario in crashing if scenario.nodes == 1 and scenario.survey_read_s > 0.01
    )
    assert any(not play_planted(scenario, BUGS[name]).passed and play(scenario).passed for scenario in small)


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENES)
def test_planted_bug_fails_its_scene(name: str) -> None:
    assert fails_its_scene(name)


def test_planted_bugs_fit_the_code_that_they_patch() -> None:
    assert set(MIXED_SHOWN_BY) <= set(MIXED_BUGS) - set(SCENES)
    for name, bug in BUGS.items():
        assert all(hasattr(owner, patched) for owner, patched, _ in bug.patches()), name
        adapt(draw(1), bug).settings()
