"""`simulate.py --coverage`: plays seeds until everything that the simulator is meant to draw has happened.

Each change of the node shifts the events of all seeds, and with them the time that a search takes. So the searches run
before each release, and not among the tests. Each returns what has never happened, and the violations that it has met.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import Final

from respkv.simulation.features import PAIRS, Encounter, Feature
from respkv.simulation.mixed.mixed_scenario import draw_mixed
from respkv.simulation.paging.paging_scenario import mostly_collections
from respkv.simulation.regions.region_scenario import draw_regions
from respkv.simulation.scenario import Scenario
from respkv.simulation.verdict import Verdict, play

OF_SECTIONS: Final = {
    *(Encounter.SECTION_READ, Encounter.FAILED_READ, Encounter.SECTIONS_CRASH, Encounter.COLD_ROOT),
    *(Encounter.PINNED_ROWS, Encounter.SPILL, Encounter.LAGGING),
}
WITH_SHARDS: Final = (
    {Feature.MAXMEMORY, Feature.LARGE_COLLECTIONS, Feature.FIELD_EXPIRY, Feature.LONG_SCRIPTS, Feature.NOTIFICATIONS},
    {Feature.INDEXES, Feature.DOCUMENTS, Feature.FILTERS, Feature.BACKUPS},
    {Feature.REGIONS, Feature.SINGLE_LEADER, Feature.LINEARIZABLE, Feature.EVICTION, Feature.CHANGE_STREAMS},
    {Feature.KIND_CHANGE, Feature.DISTRIBUTED},
    {Feature.MEMBERS, Feature.FACTOR, Feature.GRAY, Feature.OVERLOAD},
    {Feature.ABSENCE, Feature.COPIES, Feature.EDITS},
)
"""All features but shards, in sets that a few seeds can play."""


class Search:
    """Plays seeds, and collects their violations."""

    def __init__(self) -> None:
        self._violations: list[str] = []

    def play(self, scenario: Scenario) -> Verdict:
        verdict = play(scenario)
        self._violations += [f"seed {scenario.seed} ({scenario.title()}): {text}" for text in verdict.violations]
        return verdict

    def result(self, missing: Collection[object]) -> list[str]:
        return [*self._violations, *sorted(f"never happened: {each}" for each in missing)]


def surveys_and_crashes() -> list[str]:
    """Play only the seeds that can show something which is still missing."""
    search, missing = Search(), set(Encounter) - OF_SECTIONS
    crashes = {Encounter.SOURCE_CRASH, Encounter.RECEIVER_CRASH, Encounter.CLEANUP_CRASH}
    for scenario in map(draw_mixed, range(1, 1000)):
        if missing and scenario.aims_crashes and (scenario.moves or not missing <= crashes):
            missing -= search.play(draw_mixed(scenario.seed, without=[Feature.SHARDS])).encounters
    return search.result(missing)


def faults_of_sections() -> list[str]:
    search, missing = Search(), set(OF_SECTIONS)
    for scenario in (mostly_collections(draw_regions(seed)).without_backups() for seed in range(1, 1000)):
        paging = scenario.paging
        assert paging is not None
        may_lag = paging.removals == 1 and not paging.held_bytes
        if missing and scenario.nodes <= 3 and may_lag and paging.failure_ratio and paging.crash_ratio:
            missing -= search.play(scenario).encounters
    return search.result(missing)


def pairs_of_features() -> list[str]:
    """Give each seed the features of some pairs that have not met yet."""
    search, missing = Search(), {pair for pair in PAIRS if Feature.SHARDS not in pair}
    for seed in range(1, 60):
        if missing:
            forced = {feature for pair in sorted(missing)[:6] for feature in pair}
            missing -= search.play(draw_mixed(seed, forced=forced, without=[Feature.SHARDS])).pairs
    return search.result(missing)


def shards_with(features: set[Feature]) -> list[str]:
    search, missing = Search(), set(features)
    switches = Feature.KIND_CHANGE in features
    for seed in range(1, 300):
        forced = {Feature.SHARDS, *(features if switches else missing)}
        scenario = draw_mixed(seed, forced=forced, without=set(Feature) - forced)
        # Small clusters are cheaper. Database 0 is only available next to its shards if switches of it succeed.
        if missing and scenario.nodes <= 4 and (not switches or (scenario.emptied == 0 and not scenario.faults)):
            missing -= {each for pair in search.play(scenario).pairs if Feature.SHARDS in pair for each in pair}
    return search.result(missing)


SEARCHES: Final[dict[str, Callable[[], list[str]]]] = {
    "every pair of features meets": pairs_of_features,
    "surveys meet everything, and nodes crash in each kind of work": surveys_and_crashes,
    "sections meet each of their faults": faults_of_sections,
    **{f"shards meet {', '.join(sorted(features))}": partial(shards_with, features) for features in WITH_SHARDS},
}
