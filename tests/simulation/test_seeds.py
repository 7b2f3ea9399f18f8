"""A round of seeds. One that fails is played again, event by event, by `python tools/simulate.py --seed N -v`."""

from __future__ import annotations

import pytest

from respkv.simulation.seeds import RARE, draw
from respkv.simulation.verdict import play

SEEDS_WITH = [(name, 11 + place) for place, name in enumerate(RARE)]
"""A seed with each rare feature. No two tests have the same one, because it would mean the same cluster once more."""


@pytest.mark.slow
@pytest.mark.parametrize(("name", "seed"), SEEDS_WITH)
def test_seed_with_what_few_have(name: str, seed: int) -> None:
    verdict = play(draw(seed, forced=[name]))
    assert verdict.violations == [], f"python tools/simulate.py --seed {seed} --with {name!r} -v"
