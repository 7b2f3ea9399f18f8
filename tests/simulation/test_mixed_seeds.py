"""Seeds of `tools/simulate.py --mixed`."""

from dataclasses import replace

import pytest

from respkv import formats
from respkv.simulation.features import PAIRS, Effects, Feature
from respkv.simulation.mixed.mixed_scenario import draw_features, draw_mixed, draw_without_stock
from respkv.simulation.paging.paging_scenario import mostly_collections
from respkv.simulation.verdict import play
from tests.simulation.bug import BUGS
from tests.simulation.planted import play_planted
from tools.seed_coverage import WITH_SHARDS


def played(seed):
    verdict = play(draw_mixed(seed, without=(Feature.SHARDS,)))
    assert verdict.violations == [], f"seed {seed} without shards"
    return verdict


@pytest.mark.slow
def test_a_seed_plays_the_same_events_each_time():
    assert played(5).digest == played(5).digest


@pytest.mark.slow
def test_a_copy_that_follows_change_streams_differs_only_if_names_are_dropped():
    only = {Feature.CHANGE_STREAMS, Feature.DISTRIBUTED}
    scenario = replace(draw_without_stock(1, forced=only, without=set(Feature) - only), faults=())
    assert play(scenario).violations == []
    violations = play_planted(scenario, BUGS["late report taken for a duplicate"]).violations
    assert any("a change stream has missed a change" in each for each in violations)


@pytest.mark.slow
def test_each_feature_is_drawn_with_and_without_each_other_one():
    drawn = [draw_features(seed) for seed in range(500)]
    for one, other in PAIRS:
        combinations = {(one in features, other in features) for features in drawn}
        # Database 0 is distributed or single-leader.
        assert len(combinations) == (3 if {one, other} == {Feature.DISTRIBUTED, Feature.SINGLE_LEADER} else 4)


def test_features_meet_only_if_their_effects_are_close():
    effects = Effects()
    for feature, now in ((Feature.REGIONS, 1.0), (Feature.EVICTION, 1.5), (Feature.EDITS, 4.0)):
        effects.note(feature, now)
    assert effects.pairs() == {(Feature.REGIONS, Feature.EVICTION)}


def test_a_feature_of_keys_meets_shards_only_in_them():
    effects = Effects()
    effects.note(Feature.SHARDS, 1.0)
    effects.note(Feature.INDEXES, 1.0)
    effects.note(Feature.FILTERS, 1.0, in_shards=True)
    assert effects.pairs() == {(Feature.FILTERS, Feature.INDEXES), (Feature.FILTERS, Feature.SHARDS)}


@pytest.mark.slow
def test_each_seed_has_more_data_than_memory():
    assert all(scenario.stocked and scenario.settings().maxmemory for scenario in map(draw_mixed, range(200)))


def test_the_search_for_what_meets_shards_has_all_features():
    assert set().union(*WITH_SHARDS) == set(Feature) - {Feature.SHARDS}


@pytest.mark.slow
def test_a_paged_seed_keeps_the_format_that_its_shards_need():
    for scenario in (mostly_collections(draw_mixed(seed, forced={Feature.SHARDS})) for seed in range(100)):
        assert formats.SHARDS.is_in(scenario.newest_format)
        if scenario.linearizable == 0 or "db0-consistency" in scenario.directives:
            assert formats.SHARDS.is_in(scenario.first_format)


def test_members_do_not_expire_on_nodes_that_lack_the_format():
    scenarios = [each for each in map(draw_mixed, range(400)) if each.fields and each.newest_format < 9]
    assert scenarios
    assert not any(each.members_expire for each in scenarios)
