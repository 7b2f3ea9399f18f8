"""A round of seeds. One that fails is played again, event by event, by `python tools/simulate.py --seed N -v`."""

from __future__ import annotations

from dataclasses import replace

import pytest

from respkv.simulation.seeds import RARE, draw
from respkv.simulation.verdict import play

SEEDS_WITH = [(name, 11 + place) for place, name in enumerate(RARE)]
"""A seed with each rare feature. No two tests have the same one, because it would mean the same cluster once more."""


FOUND_WITH = [
    # A string had expired everywhere, came back from one log, and made a stream expire that was written later.
    ("outages", 1),
    # A command that had waited for a silent leader was answered too late: it had its whole time once more.
    ("flapping", 77),
    # A string that had expired came back from the log, because a hash that took its place was sent in pieces.
    ("outages", 4),
    # A leader learnt elements of a large hash from one replica, and the other did not get them.
    ("outages", 13),
    # As disks were slow, votes for a ring came later than proposers waited, so nobody could join.
    ("outages", 17),
    # A collection left memory while it was compared. What it lacked was merged into nothing, and counted as a new key.
    ("outages", 102),
]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "seed"), [*SEEDS_WITH, *FOUND_WITH])
def test_seed_with_what_few_have(name: str, seed: int) -> None:
    scenario, flag = draw(seed, forced=[name]), " --no-backups --no-machines" * ((name, seed) in FOUND_WITH)
    verdict = play(replace(scenario.without_backups(), machines=()) if flag else scenario)
    assert verdict.violations == [], f"python tools/simulate.py --seed {seed} --with {name!r}{flag} -v"
