"""Seeds of `tools/simulate.py --mixed`."""

from dataclasses import replace

import pytest

from respkv import formats
from respkv.simulation.features import PAIRS, Effects, Feature
from respkv.simulation.mixed_scenario import RING_CHANGES, draw_features, draw_mixed
from respkv.simulation.paging_scenario import mostly_collections
from respkv.simulation.verdict import play
from tools.seed_coverage import WITH_SHARDS


def played(seed, *, forced=(), without=(Feature.SHARDS,)):
    verdict = play(draw_mixed(seed, forced=forced, without=without))
    assert verdict.violations == [], f"seed {seed} with {list(map(str, forced))}, without {list(map(str, without))}"
    return verdict


def test_a_seed_plays_the_same_events_each_time():
    assert played(5).digest == played(5).digest


def test_each_feature_is_drawn_with_and_without_each_other_one():
    drawn = [draw_features(seed) for seed in range(500)]
    for one, other in PAIRS:
        combinations = {(one in features, other in features) for features in drawn}
        # Database 0 is spread or together.
        assert len(combinations) == (3 if {one, other} == {Feature.SPREAD, Feature.TOGETHER} else 4)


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


def test_each_seed_has_more_data_than_memory():
    assert all(scenario.stocked and scenario.settings().maxmemory for scenario in map(draw_mixed, range(200)))


def test_the_search_for_what_meets_shards_has_all_features():
    assert set().union(*WITH_SHARDS) == set(Feature) - {Feature.SHARDS}


@pytest.mark.slow
def test_faults_begin_after_all_replicas_have_the_old_documents_of_a_linearizable_database():
    """In this seed, the leader is killed as soon as the faults begin."""
    played(81427, without={Feature.SHARDS, *RING_CHANGES})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "changes"),
    [
        # A power cut left half of a move in the tables, because the log was not synced before its freeze.
        (82875, {"factors": (2, 3), "aims_crashes": True}),
        # The lag to a region began anew when the hint for a dead key was given up.
        (83597, {}),
        # After N was lowered to 1, a marked node waited for ever to give its last writes to a replica of its region.
        (101382, {}),
    ],
)
def test_a_paged_seed_that_failed_once(seed, changes):
    """The changes are what the seed drew when it failed."""
    assert play(mostly_collections(replace(draw_mixed(seed), **changes))).violations == []


@pytest.mark.slow
def test_a_marked_node_saves_that_it_has_handed_over_before_it_restarts():
    """In this seed, a node that has left had nothing to hand over. It restarted in the same turn, again and again."""
    played(101860, without=())


@pytest.mark.slow
def test_a_restore_lacks_the_fields_of_a_discarded_hash():
    """In this seed, a base has fields of a hash that expires in one region while the other one goes on writing it."""
    played(85164)


def test_a_paged_seed_keeps_the_format_that_its_shards_need():
    for scenario in (mostly_collections(draw_mixed(seed, forced={Feature.SHARDS})) for seed in range(100)):
        assert formats.SHARDS.is_in(scenario.newest_format)
        if scenario.linearizable == 0 or "db0-consistency" in scenario.directives:
            assert formats.SHARDS.is_in(scenario.first_format)


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        # The only node of a region died for ever before its writes had reached another region.
        100005,
        # Crashes after the healing interrupted a rebuild four times. The time for progress did not begin anew.
        100073,
        # An operator waited for the restart of an edited node whose machine had died for ever.
        100340,
        # A backup waited in vain for the base of a slow disk, and then for the build of a dead node.
        101019,
    ],
)
def test_a_seed_that_failed_once(seed):
    played(seed, without=())
