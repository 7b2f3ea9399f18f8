"""Seeds of `tools/simulate.py --regions`."""

import random

import pytest

from respkv.coordinator.relay import Relay
from respkv.simulation.regions.canaries import Canaries
from respkv.simulation.regions.region_scenario import draw_regions
from respkv.simulation.verdict import play
from tests.simulation.scene import Scene

FEATURES = {
    "a region is added": lambda scenario: scenario.regions.count(scenario.regions[-1]) == scenario.newcomers,
    "a region leaves": lambda scenario: scenario.leaving,
    "a region is lost": lambda scenario: scenario.lost,
    "a region is spared": lambda scenario: scenario.spared and scenario.faults,
    "writes wait for regions": lambda scenario: "write-regions" in scenario.directives,
    "a database is linearizable": lambda scenario: scenario.linearizable,
    "past moments are restored": lambda scenario: scenario.restores and scenario.faults,
}


def played(seed, *, with_backups=False):
    verdict = play(draw_regions(seed) if with_backups else draw_regions(seed).without_backups())
    flag = "" if with_backups else " --no-backups"
    assert verdict.violations == [], f"python tools/simulate.py --regions --seed {seed}{flag} -v"
    return verdict


@pytest.mark.slow
@pytest.mark.parametrize("feature", FEATURES)
def test_the_first_seed_in_which(feature):
    played(next(seed for seed in range(1, 1000) if FEATURES[feature](draw_regions(seed))), with_backups=True)


@pytest.mark.slow
@pytest.mark.release
def test_seeds_pass_and_reap_tombstones():
    assert sum(played(seed).reaped > 0 for seed in range(101, 121)) >= 3


@pytest.mark.slow
def test_a_seed_plays_the_same_events_each_time():
    assert played(4).digest == played(4).digest


@pytest.mark.parametrize("is_lag_shown", [True, False])
def test_the_check_of_the_lag_allows_for_idle_nodes_and_finds_a_wrong_lag(is_lag_shown, monkeypatch):
    """It read the lag as of a node's last turn, and took that for the lag that a client would be told now."""
    if not is_lag_shown:
        monkeypatch.setattr(Relay, "lags", lambda self: {})
    scene = Scene(regions="eu us", look_s=0.75)
    scene.kill_region("us")
    scene.run(10.0)
    Canaries(scene.world, random.Random(1)).start(0.1)
    scene.run(5.0)
    assert {"the lag to us" in problem for problem in scene.world.trace.problems} == (set() if is_lag_shown else {True})
