"""Seeds of `tools/simulate.py --regions`."""

import random

import pytest

from respkv.coordinator.relay import Relay
from respkv.simulation.canaries import Canaries
from respkv.simulation.region_scenario import draw_regions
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
    """Backups would change the events of the seeds that have found a fault."""
    verdict = play(draw_regions(seed) if with_backups else draw_regions(seed).without_backups())
    flag = "" if with_backups else " --no-backups"
    assert verdict.violations == [], f"python tools/simulate.py --regions --seed {seed}{flag} -v"
    return verdict


@pytest.mark.slow_cases
@pytest.mark.parametrize("feature", FEATURES)
def test_the_first_seed_in_which(feature):
    played(next(seed for seed in range(1, 1000) if FEATURES[feature](draw_regions(seed))), with_backups=True)


@pytest.mark.slow
def test_seeds_pass_and_reap_tombstones():
    assert sum(played(seed).reaped > 0 for seed in range(101, 121)) >= 3


@pytest.mark.slow
def test_a_seed_plays_the_same_events_each_time():
    assert played(4).digest == played(4).digest


@pytest.mark.slow
@pytest.mark.parametrize("seed", [511298, 511586, 511794, 512017, 512026, 512065])
def test_an_expired_copy_gives_way_while_it_is_compared_in_pieces(seed):
    played(seed)


@pytest.mark.slow
def test_a_region_gets_back_its_own_fields_that_it_forgot_when_its_expired_copy_gave_way():
    played(512884)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [802334, 804693])
def test_a_group_gets_a_late_entry_whose_mark_reached_another_region_before_it(seed):
    played(seed)


@pytest.mark.slow
def test_gossip_that_a_cut_has_held_back_makes_no_clock_look_wrong():
    played(804974)


@pytest.mark.slow
def test_a_comparison_in_pieces_brings_back_a_dropped_string_that_lives_longer():
    played(805568)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [903367, 903880, 903882])
def test_a_region_gets_the_deltas_that_it_ignored_for_an_expiry_which_was_taken_back(seed):
    played(seed)


@pytest.mark.slow
def test_a_region_remembers_no_removal_of_a_string_that_the_other_never_had():
    played(902631)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [900360, 907167, 907873, 909876])
def test_a_key_lives_on_as_the_region_has_it_that_wrote_it_after_its_expiry(seed):
    played(seed)


@pytest.mark.slow
def test_a_history_with_many_unanswered_writes_is_decided():
    played(804334)


@pytest.mark.slow
def test_two_repairs_of_one_collection_at_once_lose_no_entry():
    played(1004045)


@pytest.mark.slow
def test_wait_counts_the_copies_that_are_left_after_n_was_lowered():
    played(1001511)


@pytest.mark.slow
def test_a_third_region_gets_the_removals_that_a_copy_forgot_when_it_gave_way():
    played(1008460)


@pytest.mark.slow
def test_a_removed_string_that_arrives_during_a_comparison_stays_removed():
    played(1105459)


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
