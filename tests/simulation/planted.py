"""Planted bugs: known ways to lose data. The checks of the simulator have to find each of them, which shows that they can fail.

The bugs are in the files `bugs_of_*`, by the part of the node that they change.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from inspect import getattr_static

from respkv.simulation.scenario import RARE, Scenario
from respkv.simulation.verdict import Verdict, play
from tests.simulation import (
    bugs_of_copies,
    bugs_of_quorums,
    bugs_of_repair,
    bugs_of_rings,
    bugs_of_siblings,
    bugs_of_storage,
    bugs_of_types,
    test_absences,
    test_lost_disks,
    test_rare_orders,
    test_returns,
)
from tests.simulation.bug import BUGS, Bug

FILES = (bugs_of_copies, bugs_of_quorums, bugs_of_repair, bugs_of_rings, bugs_of_siblings, bugs_of_storage, bugs_of_types)
"""Importing them fills `BUGS`."""

SCENES: dict[str, Callable[[], None]] = {
    "absent node merged": test_absences.test_node_that_was_away_for_too_long_is_rebuilt_and_brings_nothing_back,
    "accepted ring ignored": test_rare_orders.test_a_ring_that_only_its_proposer_knows_is_the_next_one_on_all_nodes,
    "actor kept after a loss": test_rare_orders.test_a_stand_in_does_not_replace_a_sibling_that_it_has_handed_on,
    "actor reused": test_rare_orders.test_a_leader_that_has_lost_its_last_write_does_not_remove_it_elsewhere,
    "empty node counts": test_rare_orders.test_a_node_that_has_lost_its_data_does_not_say_that_a_key_is_missing,
    "former replicas unaware": test_rare_orders.test_a_replica_that_is_cut_off_while_it_leaves_returns_no_old_value,
    "hints not consulted": partial(test_returns.test_incr_append_and_del_see_writes_that_two_returned_replicas_lack, are_cut_off=False),
    "id kept without disk": test_lost_disks.test_a_majority_without_disks_changes_nothing_before_an_operator_says_so,
    "leftovers lost": test_rare_orders.test_a_former_replica_hands_on_what_only_it_has,
    "log tail not owed": test_rare_orders.test_a_node_that_starts_sends_what_only_its_log_has,
    "newer version ignored": test_rare_orders.test_a_later_write_wins_although_its_coordinator_has_not_heard_of_a_fast_clock,
    "one context for all ranges": test_rare_orders.test_a_large_collection_is_repaired_in_several_deltas,
    "question shared too late": test_rare_orders.test_a_command_does_not_use_answers_that_are_older_than_itself,
    "read repair left to hints": test_rare_orders.test_what_one_quorum_has_read_is_read_by_every_other_one,
    "reaped while moving": test_rare_orders.test_tombstones_stay_while_partitions_move,
    "rebuilt unjudged": test_absences.test_nobody_is_marked_while_another_replica_lacks_data,
    "replica removes expired elements": test_rare_orders.test_a_replica_that_hears_late_of_persist_still_has_the_elements,
    "reply before what it saw": test_rare_orders.test_a_reply_tells_of_no_element_that_lacks_its_quorum,
    "ring announced unsaved": test_rare_orders.test_a_ring_that_only_its_proposer_knows_is_the_next_one_on_all_nodes,
    "stale read counted": test_rare_orders.test_what_one_quorum_has_read_is_read_by_every_other_one,
    "stand-in leads": test_rare_orders.test_stand_ins_do_not_show_their_part_of_a_collection_as_the_whole,
    "sync lies": test_rare_orders.test_with_appendfsync_always_a_write_survives_a_power_cut_right_after_its_reply,
    "votes forgotten": test_rare_orders.test_a_ring_that_only_its_proposer_knows_is_the_next_one_on_all_nodes,
    "write answered early": test_rare_orders.test_what_one_quorum_has_read_is_read_by_every_other_one,
}
"""Bugs that need a rare order of events, each with a test that plays this order on a simulated cluster. Random seeds find the others."""


def adapt(scenario: Scenario, bug: Bug) -> Scenario:
    """Return a scenario in which a bug can show."""
    if bug.rare:
        scenario = RARE[bug.rare][1](scenario, random.Random(scenario.seed))
    # Anti-entropy and full hints would hide most bugs.
    directives = {name: text for name, text in scenario.directives.items() if name not in {"max-hints-size", "read-repair"}}
    directives |= {"anti-entropy-interval": "0", **bug.directives}
    return replace(scenario, faults=scenario.faults if bug.faults is None else bug.faults, directives=directives, **bug.changes)


@contextmanager
def planted(bug: Bug) -> Iterator[None]:
    patches = bug.patches()
    originals = [(owner, name, getattr_static(owner, name)) for owner, name, _ in patches]
    try:
        for owner, name, replacement in patches:
            setattr(owner, name, replacement)
        yield
    finally:
        for owner, name, original in originals:
            setattr(owner, name, original)


def fails_its_scene(name: str) -> bool:
    """Return whether an assertion fails in the scene of a bug. Other errors mean that the bug no longer fits the code."""
    try:
        with planted(BUGS[name]):
            SCENES[name]()
    except AssertionError:
        return True
    return False


def play_planted(scenario: Scenario, bug: Bug) -> Verdict:
    """Play a scenario with a planted bug."""
    with planted(bug):
        verdict = play(scenario)
    for violation in verdict.violations:
        is_raised_by_patch = "bugs_of_" in violation.rpartition('File "')[2]
        if is_raised_by_patch or "TypeError" in violation or "AttributeError" in violation:
            raise AssertionError(f"the planted bug no longer fits the code that it patches: {violation}")
    return verdict


def expose(scenario: Scenario, name: str) -> Verdict | None:
    """Return the verdict on a planted bug if checks fail with it, and pass without it."""
    bug = BUGS[name]
    scenario = adapt(scenario, bug)
    verdict = play_planted(scenario, bug)
    return None if verdict.passed or not play(scenario).passed else verdict
