"""Changes of the members and of N in the seeds of `tools/simulate.py --mixed`."""

import pytest

from respkv.simulation.features import Feature
from respkv.simulation.mixed.mixed_scenario import FIRST_FULL_SEED, RING_CHANGES, draw_mixed
from respkv.simulation.verdict import play
from respkv.simulation.world import World


@pytest.mark.slow
def test_a_join_a_leave_and_a_replacement_are_each_drawn_with_every_feature():
    drawn = [draw_mixed(seed, forced=RING_CHANGES) for seed in range(FIRST_FULL_SEED, FIRST_FULL_SEED + 200)]
    assert all(len(scenario.factors) > 1 for scenario in drawn)
    for change in ((1, 0, False), (0, 1, False), (1, 0, True)):
        some = [each for each in drawn if (each.newcomers, each.leavers, each.replaced is not None) == change]
        assert set().union(*(each.features for each in some)) == set(Feature)


@pytest.mark.slow
def test_the_ring_changes_only_in_seeds_that_have_drawn_that():
    for scenario in map(draw_mixed, range(100)):
        assert scenario.moves == (Feature.MEMBERS in scenario.features)
        assert bool(scenario.factors) == (Feature.FACTOR in scenario.features)


@pytest.mark.slow
def test_a_machine_that_dies_is_replaced_and_forgotten():
    forced = {Feature.MEMBERS, Feature.DISTRIBUTED}
    drawn = (draw_mixed(seed, forced=forced, without=set(Feature) - forced) for seed in range(100))
    verdict = play(next(each for each in drawn if each.replaced is not None and each.nodes == 4), keep_trace=True)
    assert verdict.violations == []
    for event in ("dies for ever", "is to leave", "is forgotten"):
        assert any(event in line for line in verdict.trace)


def test_the_time_for_coming_to_rest_begins_anew_after_an_aimed_crash():
    """A new node that restarts waits for a dead node for another minute."""
    world = World(draw_mixed(1))
    world.schedule.after(5.0, lambda: world.start_again(world.processes[0], after_s=1.0))
    assert world.wait_after_healing(lambda: "moving", 6.0) == "moving"
    assert world.schedule.now == pytest.approx(12.0, abs=0.5)
