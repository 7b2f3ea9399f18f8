"""Planted bugs: known ways to lose data.

The checks of the simulator have to find each of them, which shows that they can fail. The bugs are in the folder
`bugs`, by the part of the node that they change.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from inspect import getattr_static, getmodule

import pytest

from respkv.config.database_directives import OF_DATABASES
from respkv.leader import internal_names
from respkv.placement.decoding import decode_ring
from respkv.simulation.features import Feature
from respkv.simulation.linearizable.sharded_scenario import mixed_with_shards
from respkv.simulation.mixed.mixed_scenario import RING_CHANGES, draw_mixed, draw_without_stock
from respkv.simulation.paging.paging_scenario import mostly_collections
from respkv.simulation.scenario import Scenario
from respkv.simulation.seeds import RARE
from respkv.simulation.verdict import Verdict, play
from tests.backup import test_backups_with_faults as test_moments
from tests.cluster import test_clock_jumps as wrong_clocks
from tests.cluster import test_failover, test_forgotten_nodes, test_restores, test_ring_paxos
from tests.commands import test_listings_of_differing_replicas as test_listings
from tests.coordinator import test_partial_commands as test_refusals
from tests.datatypes import test_documents, test_packed_hashes
from tests.datatypes import test_field_expiry_in_a_cluster as test_field_expiry
from tests.datatypes import test_resets_in_a_cluster as test_resets
from tests.datatypes import test_unions_in_a_cluster as test_unions
from tests.engine import test_long_scripts_in_a_cluster as test_long_scripts
from tests.engine import test_offers
from tests.engine import test_retries as retried
from tests.keyspace import test_removals
from tests.leader import test_handover
from tests.linearizable import test_hung_disks as hung
from tests.linearizable import test_hung_followers as followers
from tests.linearizable import test_linearizable_copies as decided
from tests.linearizable import test_linearizable_leaders as leaders
from tests.linearizable import test_shard_rules as shard_rules
from tests.linearizable import test_shard_switches as shard_switches
from tests.node import test_caches_with_faults as test_caches
from tests.node import test_copy_reads as copied
from tests.node import test_endings as endings
from tests.node import test_expiry_in_outages as outages
from tests.node import test_gaps, test_joining, test_rings, test_shortcuts, test_sweeps, test_unloaded_keys
from tests.node import test_overload as flooded
from tests.node import test_pipeline_order as pipelined
from tests.node import test_startup_scan as startup_scan
from tests.regions import test_far_comparisons, test_far_reaping, test_old_hints, test_regions, test_relay
from tests.regions import test_regional_expiry as far_expiry
from tests.regions import test_regional_streams as far_streams
from tests.repair.anti_entropy import test_anti_entropy
from tests.repair.hints import test_returns
from tests.repair.reaping import test_cold_reaping, test_reaper, test_settling, test_shortening
from tests.repair.rebalancing import test_direct_rows as direct
from tests.repair.rebalancing import test_rare_ring_changes as rare_rings
from tests.repair.rebalancing import test_ring_changes as moves
from tests.repair.rebalancing import test_ring_changes_with_faults as test_ring_changes
from tests.repair.rebuilding import test_absences, test_copied_directories, test_lost_disks, test_snapshots
from tests.search.cluster import test_commands as queries
from tests.search.cluster import test_faults as query_faults
from tests.search.cluster import test_returns as query_returns
from tests.simulation import test_change_streams as streamed
from tests.simulation import test_expiring_sets, test_rare_orders
from tests.simulation import test_operator_seeds as operator
from tests.simulation.bug import BUGS, Bug
from tests.simulation.bugs import (
    access,
    ballots,
    caches,
    change_streams,
    clocks,
    cold_keys,
    copies,
    copy_reads,
    databases,
    decided_copies,
    direct_rows,
    documents,
    edits,
    far_repair,
    field_expiry,
    filters,
    gray,
    handovers,
    moments,
    order,
    overload,
    quorums,
    relays,
    removals,
    repair,
    retries,
    rings,
    seams,
    searches,
    sections,
    shards,
    shortcuts,
    siblings,
    slices,
    stalls,
    storage,
    surveys,
    two_leaders,
    types,
    waking,
)
from tests.storage import test_sections_with_faults as paged

FILES = (
    access,
    ballots,
    caches,
    change_streams,
    clocks,
    cold_keys,
    copies,
    copy_reads,
    databases,
    decided_copies,
    direct_rows,
    documents,
    edits,
    far_repair,
    field_expiry,
    filters,
    gray,
    handovers,
    moments,
    order,
    overload,
    quorums,
    relays,
    removals,
    repair,
    retries,
    rings,
    seams,
    searches,
    sections,
    shards,
    shortcuts,
    siblings,
    slices,
    stalls,
    storage,
    surveys,
    two_leaders,
    types,
    waking,
)
"""Importing them fills `BUGS`."""
REGION_FILES = (far_repair, relays, two_leaders)
REGION_BUGS = [name for name, bug in BUGS.items() if getmodule(bug.patches) in REGION_FILES]
GRAY_BUGS = [name for name, bug in BUGS.items() if getmodule(bug.patches) is gray]
MIXED_BUGS = [name for name, bug in BUGS.items() if bug.features]


def _with_monkeypatch(test: Callable[..., None], *arguments: object) -> None:
    with pytest.MonkeyPatch.context() as monkeypatch:
        test(*arguments, monkeypatch=monkeypatch)


SCENES: dict[str, Callable[[], None]] = {
    "copy needs no confirmation": partial(copied.test_a_read_sees_a_write_that_its_node_has_missed, "HSET % f 2", b"2"),
    "read joins a check that was sent": copied.test_a_read_does_not_use_an_answer_that_is_older_than_itself,
    "own write counts as two copies": partial(copied.test_what_a_read_has_shown_outlives_the_leader, "leader"),
    "former actor is another node": copied.test_a_write_of_another_region_needs_two_copies_in_this_one,
    "copy changes after its check": copied.test_the_leader_shows_no_write_that_has_run_since_it_asked,
    "failed write spares the check": partial(copied.test_what_a_read_has_shown_outlives_the_leader, "forwarded"),
    "replica without its hints confirms": copied.test_a_read_sees_writes_that_two_returned_replicas_lack,
    "answer crosses a gap": copied.test_an_answer_does_not_count_after_a_gap,
    "order of the own copy": copied.test_all_nodes_give_the_reply_of_the_leader,
    "slow leader loses its order": partial(
        copied.test_a_hash_has_the_order_of_its_leader_even_if_that_is_slow, 3, 0.08
    ),
    "write overtakes a read of the own copy": partial(
        copied.test_a_write_does_not_overtake_the_reads_of_its_pipeline, "HSET % f 2", 0.005
    ),
    "absent newcomer counts": rare_rings.test_writes_stop_counting_on_a_newcomer_that_is_away,
    "absent node merged": test_absences.test_node_that_was_away_for_too_long_is_rebuilt_and_brings_nothing_back,
    "accepted ring ignored": test_rare_orders.test_a_ring_that_only_its_proposer_knows_is_the_next_one_on_all_nodes,
    "active client is stale": test_gaps.test_a_node_that_is_cut_off_closes_its_silent_clients_once,
    "actor kept after a loss": test_rare_orders.test_a_fallback_does_not_replace_a_sibling_that_it_has_handed_on,
    "actor reused": test_rare_orders.test_a_leader_that_has_lost_its_last_write_does_not_remove_it_elsewhere,
    "backlog outlasts a hung disk": partial(test_gaps.test_a_client_that_gives_up_on_a_hung_disk_is_stale, 0.5, True),
    "blind write hides an expiry": partial(
        test_shortcuts.test_a_blind_write_over_an_expired_key_ends_it_once, "SET k 2", "SET k 1 PX 20", ["expired"]
    ),
    "both of two vote": test_ring_changes.test_of_two_nodes_a_dead_one_leaves,
    "busy queue is checked": followers.test_neither_a_busy_queue_nor_another_key_needs_a_check,
    "copied directory votes": rare_rings.test_the_votes_of_a_copied_directory_do_not_count,
    "dead peers close all": partial(test_gaps.test_only_stale_commands_are_dropped, "dead-peers", 6.0, 3),
    "expiry ignores the other side": partial(
        outages.test_a_longer_expiry_of_the_other_side_survives, 3, "RESPKV QUORUM R 1 W 1"
    ),
    "expiry waits for a single node": partial(outages.test_expiries_are_reported_while_a_replica_is_down, {}, False),
    "offered elements expire": partial(
        test_offers.test_waiters_get_elements_whose_key_expires_at_once, "BLPOP {high} 1"
    ),
    "overdue expiry is not named": partial(
        outages.test_expiries_are_reported_while_a_replica_is_down, {"directives": outages.UNSAFE}, True
    ),
    "endless turn is no gap": partial(
        test_gaps.test_heartbeats_do_not_hide_a_gap_in_which_the_node_was_replaced, 63.0, 0.0
    ),
    "every hang-up is stale": partial(test_gaps.test_only_stale_commands_are_dropped, "pause", 1.5, 3),
    "given-up command is passed on": partial(
        test_gaps.test_a_woken_leader_drops_a_command_that_its_peer_has_given_up, True
    ),
    "given-up command is retried": partial(test_gaps.test_a_healthy_node_retries_unless_its_client_gave_up, 0.2, None),
    "hung disk is no gap": partial(test_gaps.test_a_client_that_gives_up_on_a_hung_disk_is_stale, 3.5, False),
    "long call closes all": partial(
        test_gaps.test_a_long_call_without_heartbeats_is_told_from_a_pause_by_its_cpu_time, 3.0, True, 1.0
    ),
    "hang-up is ignored": partial(test_gaps.test_only_stale_commands_are_dropped, "pause", 1.5, 3),
    "hung script keeps its reservation": partial(
        followers.test_a_long_script_at_a_hung_node_frees_the_database_at_the_verdict, True, False
    ),
    "lone node keeps Sentinel clients": test_gaps.test_a_lone_node_closes_standalone_clients_after_an_error,
    "long turn closes all": partial(test_gaps.test_only_stale_commands_are_dropped, "long-turn", 6.0, 3),
    "no gap is long": partial(test_gaps.test_only_stale_commands_are_dropped, "machine-pause", 3.0, 3),
    "old handshake opens a client": test_gaps.test_a_tls_handshake_from_before_a_long_gap_opens_no_client,
    "old version check counts": partial(test_gaps.test_a_woken_leader_drops_a_command_that_its_peer_has_given_up, True),
    "old wait pops unchecked": partial(followers.test_no_job_is_popped_for_a_hung_node, "RPUSH k a b"),
    "one of two nodes closes all": partial(test_gaps.test_only_stale_commands_are_dropped, "pause", 6.0, 2),
    "peer is asked only after a second": partial(
        test_gaps.test_a_woken_leader_drops_a_command_that_its_peer_has_given_up, False
    ),
    "rest is a gap": test_gaps.test_a_long_gossip_interval_is_no_gap_nor_is_its_end,
    "silence of peers is no gap": partial(test_gaps.test_only_stale_commands_are_dropped, "dropped-packets", 6.0, 3),
    "slow gossip closes all": test_gaps.test_a_long_gossip_interval_is_no_gap_nor_is_its_end,
    "snapshot passes for the original": test_snapshots.test_a_snapshot_loses_no_linearizable_write,
    "outdated records taken": partial(test_snapshots.test_a_snapshot_brings_no_deleted_key_back, {}, {}, [1, 2]),
    "returning node answers alone": test_snapshots.test_a_snapshot_answers_no_read_alone,
    "direct row of a key in memory": direct.test_an_old_copy_does_not_replace_the_row_of_a_key_in_memory,
    "direct row of a dirty key": direct.test_a_freeze_does_not_delete_the_copy_of_a_key_that_was_dirty,
    "direct row of an awaited key": direct.test_a_load_under_way_does_not_hide_a_copy,
    "direct row in a hidden partition": direct.test_a_hidden_record_is_copied_into_memory,
    "direct row in a spoilt partition": direct.test_a_copy_into_a_partition_that_is_being_counted_counts_once,
    "direct row under a scan": direct.test_a_scan_under_way_returns_no_row_that_is_gone,
    "direct copies not logged": direct.test_copies_survive_a_crash_before_the_tables_are_written_out,
    "direct deletions not logged": direct.test_deleted_rows_do_not_return_after_a_crash,
    "feed misses direct copies": direct.test_the_feed_hears_of_copies_and_deletions,
    "feed misses direct deletions": direct.test_the_feed_hears_of_copies_and_deletions,
    "empty node counts": test_rare_orders.test_a_node_that_has_lost_its_data_does_not_say_that_a_key_is_missing,
    "stale command is retried": partial(
        test_gaps.test_a_command_that_was_about_to_be_forwarded_does_not_run_after_a_long_gap, "LPOP k", False
    ),
    "stale command runs with others": test_gaps.test_a_stale_command_does_not_run_with_awaited_ones_of_its_rpc,
    "stale flush goes on": partial(test_gaps.test_a_command_of_several_steps_ends_at_a_gap, ["FLUSHALL"]),
    "stale transaction goes on": partial(
        test_gaps.test_a_command_of_several_steps_ends_at_a_gap, test_gaps.TRANSACTION
    ),
    "stale wait is confirmed": partial(
        test_gaps.test_a_command_that_was_about_to_be_forwarded_does_not_run_after_a_long_gap, "BLPOP k 0", False
    ),
    "unexpected wait pops unchecked": partial(followers.test_no_job_is_popped_for_a_hung_node, "RPUSH source a b"),
    "unloaded key confirms a version": test_unloaded_keys.test_only_a_key_in_memory_has_a_version_to_forward,
    "evicted key returns": partial(test_caches.test_an_evicted_key_does_not_return_with_a_replica_that_was_away, "cut"),
    "exchange gives, never takes": test_anti_entropy.test_only_keys_that_hints_did_not_repair_are_exchanged,
    "deadline covers unseen values": test_field_expiry.test_the_table_of_cuts_holds_inside_a_region,
    "members share the deadlines of fields": partial(
        test_expiring_sets.test_a_set_that_hides_a_hash_keeps_its_deadline, 0
    ),
    "added member renews its old deadline": test_expiring_sets.test_adding_a_member_again_does_not_undo_its_extension,
    "bulk removal bypasses deadlines": test_expiring_sets.test_a_replica_counts_rightly_after_a_large_removal,
    "expired fields not decided": test_field_expiry.test_a_leader_with_a_slower_clock_does_not_see_expired_fields_again,
    "cutoff not written": partial(
        test_field_expiry.test_commands_do_not_wait_for_a_long_removal_and_see_no_field_again, 300, is_emptied=False
    ),
    "expired fields overtake far writes": test_field_expiry.test_removing_expired_fields_waits_for_far_writes,
    "expired value repaired": partial(test_shortcuts.test_reads_of_an_expired_key_do_not_end_it_again, 3, "GET k", {}),
    "expiry overtakes far writes": partial(far_expiry.test_deleting_an_expired_key_spares_the_writes_on_their_way, 0.8),
    "expiry removed with a new version": far_expiry.test_the_end_of_a_key_does_not_remove_the_expiry_of_its_next_life,
    "floor rises while a region is away": partial(
        far_expiry.test_a_key_that_expires_during_a_cut_keeps_what_the_other_region_wrote, 6.0
    ),
    "flush continues old totals": partial(
        test_resets.test_a_flush_removes_the_total_that_another_region_is_adding_to, "FLUSHALL"
    ),
    "receipt removed while in use": test_resets.test_a_receipt_stays_as_long_as_its_total,
    "fold is an ordinary write": partial(
        test_shortening.test_a_number_that_is_deleted_beyond_a_cut_does_not_return_by_a_fold,
        "HINCRBY {} f 10",
        "HDEL {} f",
    ),
    "removed node believed": partial(test_restores.test_a_forgotten_node_does_not_undo_a_restore, "FLUSHALL"),
    "removed node rejoins with its flush": partial(
        test_restores.test_a_forgotten_node_does_not_undo_a_restore, "FLUSHALL"
    ),
    "removed node keeps positions": partial(test_restores.test_a_forgotten_node_does_not_undo_a_restore, "SET other 1"),
    "test copy dials production": test_restores.test_a_copy_with_its_own_cluster_nodes_does_not_dial_production,
    "forgotten node is read": test_forgotten_nodes.test_old_copies_are_not_read_while_they_are_handed_over,
    "former replicas unaware": test_rare_orders.test_a_replica_that_is_cut_off_while_it_leaves_returns_no_old_value,
    "hints kept for removed nodes": moves.test_hints_for_a_node_that_has_left_go_to_the_present_replicas,
    "hints not consulted": partial(
        test_returns.test_incr_append_and_del_see_writes_that_two_returned_replicas_lack, are_cut_off=False
    ),
    "id kept without disk": test_lost_disks.test_a_majority_without_disks_changes_nothing_before_an_operator_says_so,
    "old copies lost in cleanup": test_rare_orders.test_a_former_replica_hands_on_what_only_it_has,
    "listing believes one replica": test_listings.test_equal_counts_do_not_hide_that_replicas_lack_different_keys,
    "log tail not owed": test_rare_orders.test_a_node_that_starts_sends_what_only_its_log_has,
    "lone node founds": partial(
        test_joining.test_a_node_that_knows_no_others_founds_a_cluster_unless_some_may_have_joined_it, "10.0.0.1"
    ),
    "lost nodes forgotten at once": rare_rings.test_lost_nodes_that_return_after_a_recovery_hand_on_what_only_they_have,
    "lost nodes waited for": moves.test_dead_nodes_can_leave_although_they_are_most_replicas_of_some_keys,
    "lowest ballot wins": test_ring_paxos.test_a_proposer_that_restarts_does_not_use_its_ballots_again,
    "majority of the next ring": test_ring_changes.test_a_minority_changes_nothing_and_goes_on_serving,
    "newcomer read uncompared": test_ring_changes.test_new_replicas_are_not_read_before_they_were_compared,
    (
        "newer version ignored"
    ): test_rare_orders.test_a_later_write_wins_although_its_coordinator_has_not_heard_of_a_fast_clock,
    "no fence": test_rings.test_replicas_refuse_writes_by_an_older_ring,
    "old comparisons count": rare_rings.test_the_replica_that_remains_is_compared_anew_before_it_is_read_alone,
    "old copies taken back": rare_rings.test_a_node_that_gets_its_partitions_back_brings_back_no_deleted_keys,
    "one context for all ranges": test_rare_orders.test_a_large_collection_is_repaired_in_several_deltas,
    "one N for all sets": rare_rings.test_fewer_replicas_do_not_mean_smaller_quorums_before_the_data_has_moved,
    "only newcomers compare": rare_rings.test_the_replica_that_remains_is_compared_anew_before_it_is_read_alone,
    "reset leaves no receipt": partial(test_resets.test_a_job_collects_each_increment_of_two_regions_once, "string"),
    "version check shared too late": test_rare_orders.test_a_command_does_not_use_answers_that_are_older_than_itself,
    "read repair left to hints": test_rare_orders.test_what_one_quorum_has_read_is_read_by_every_other_one,
    "reaped stamp not copied": partial(
        test_reaper.test_write_that_arrives_after_its_tombstone_was_deleted_is_ignored, is_rebuilt=True
    ),
    "reaped while moving": test_rare_orders.test_tombstones_stay_while_partitions_move,
    "rebuilt unjudged": test_absences.test_nobody_is_marked_while_another_replica_lacks_data,
    (
        "replica removes expired elements"
    ): test_rare_orders.test_a_replica_that_hears_late_of_persist_still_has_the_elements,
    "reply before what it saw": test_rare_orders.test_a_reply_tells_of_no_element_that_lacks_its_quorum,
    "reservations left behind": partial(
        test_handover.test_an_element_that_is_being_moved_is_not_popped_at_the_new_leader, "stops"
    ),
    "returning leader overlaps": partial(
        test_handover.test_an_element_that_is_being_moved_is_not_popped_at_the_new_leader, "returns"
    ),
    "ring announced unsaved": test_rare_orders.test_a_ring_that_only_its_proposer_knows_is_the_next_one_on_all_nodes,
    "settling gives new versions": partial(
        test_settling.test_a_number_that_is_deleted_beyond_a_cut_does_not_return_by_settling, "INCR {}", "DEL {}"
    ),
    "stale read counted": test_rare_orders.test_what_one_quorum_has_read_is_read_by_every_other_one,
    "fallback leads": test_rare_orders.test_fallbacks_do_not_show_their_part_of_a_collection_as_the_whole,
    "stopping leader overlaps": test_handover.test_the_new_leader_waits_for_a_command_that_the_stopping_one_has_begun,
    "sync lies": test_rare_orders.test_with_appendfsync_always_a_write_survives_a_power_cut_right_after_its_reply,
    "stranger confirms a version": test_rare_orders.test_a_node_without_a_copy_confirms_no_version,
    ("forwarded version not compared"): test_rare_orders.test_an_equal_forwarded_version_saves_the_version_check,
    "forwarded version never too old": test_rare_orders.test_a_forwarded_version_grows_old_on_a_slow_link,
    "votes forgotten": test_rare_orders.test_a_ring_that_only_its_proposer_knows_is_the_next_one_on_all_nodes,
    "write answered early": test_rare_orders.test_what_one_quorum_has_read_is_read_by_every_other_one,
    "reaping asks one region": test_far_reaping.test_a_tombstone_stays_while_another_region_lacks_it,
    "reaping gives new versions": (
        test_far_reaping.test_a_field_that_another_region_deletes_while_it_is_settled_does_not_return
    ),
    "writes of a dead node stay in its region": partial(
        test_far_comparisons.test_the_writes_of_a_node_that_dies_for_ever_reach_the_other_region, "eu eu eu us", 0.08
    ),
    "later HyperLogLog wins": test_unions.test_what_both_sides_of_a_cut_add_to_a_hyperloglog_is_counted,
    "later piece of a bitmap wins": partial(
        test_unions.test_the_first_setbit_of_both_sides_on_a_long_string_keeps_both_bits, "PERSIST {}"
    ),
    # Linearizable databases.
    "packed hash skips a delta": test_packed_hashes.test_a_replica_that_has_missed_a_field_differs_until_it_gets_it,
    "proposals ordered by stamp": leaders.test_a_later_proposal_of_a_deposed_leader_loses,
    "write decided key by key": leaders.test_a_write_of_several_keys_takes_effect_whole,
    "write stored before it is decided": leaders.test_a_later_proposal_of_a_deposed_leader_loses,
    "last write not carried": leaders.test_a_write_survives_the_proposal_that_replaces_it,
    "low ballot granted": partial(leaders.test_a_replica_refuses_a_deposed_leader, "SET lock a NX", None),
    "granted before the sync": leaders.test_an_acknowledged_write_survives_a_power_cut_of_a_slow_disk,
    "highest proposal not repeated": leaders.test_a_write_that_only_its_proposer_holds_is_decided_before_it_is_read,
    "half of the proposal repeated": leaders.test_a_decided_write_that_few_stores_have_survives_two_takeovers,
    "new leader stamps too low": leaders.test_a_leader_with_a_slower_clock_overwrites_the_last_one,
    "keys known across ballots": leaders.test_a_leader_that_returns_asks_about_its_keys_again,
    "read not confirmed": partial(leaders.test_a_replica_refuses_a_deposed_leader, "GET lock", b"b"),
    "read confirmed before it runs": leaders.test_a_read_does_not_see_half_of_a_later_leaders_write,
    "ballot kept after a timeout": leaders.test_nothing_builds_on_a_write_that_has_timed_out,
    "proposed write refused": leaders.test_a_proposal_that_no_other_replica_has_got_may_take_effect,
    "expired key not deleted": leaders.test_an_expired_key_does_not_return_with_a_slower_clock,
    "nil from a deposed leader": leaders.test_a_deposed_leader_does_not_say_that_a_list_has_stayed_empty,
    "flush hides a promise": leaders.test_flushall_leaves_the_promises,
    "plain GET left on": leaders.test_a_plain_get_sees_a_write_that_is_in_one_store_only,
    "plain SET left on": partial(leaders.test_a_blind_write_goes_through_the_leader, "SET k new"),
    "blind MSET left on": partial(leaders.test_a_blind_write_goes_through_the_leader, "MSET k new other new"),
    "run_now left on": leaders.test_a_single_replica_syncs_before_it_replies,
    "forwarded versions left on": leaders.test_an_equal_forwarded_version_does_not_confirm_a_deposed_leader,
    "blind commands run unasked": leaders.test_a_blind_write_does_nothing_if_no_majority_answers_about_its_key,
    "script runs on after its restarts": leaders.test_a_script_sees_no_key_that_a_majority_was_not_asked_about,
    "proposed key reaped": partial(decided.test_a_tombstone_stays_while_a_proposal_carries_the_deleted_value, 0),
    "reaped under different promises": partial(
        decided.test_a_tombstone_stays_while_a_replica_would_follow_a_former_leader, 0
    ),
    "reaped without a rest": decided.test_a_tombstone_stays_until_earlier_proposals_have_arrived,
    "decided collection settled": decided.test_a_collection_is_not_settled_under_a_proposed_removal,
    "emptied replica votes": decided.test_a_replica_that_has_lost_its_data_waits_for_the_only_other_copy,
    "rebuilt by R and W": decided.test_a_replica_that_has_lost_its_data_waits_for_the_only_other_copy,
    "rebuilt from a majority": decided.test_a_replica_gets_back_a_proposal_for_which_the_leader_still_counts_it,
    "majority of the present replicas": decided.test_a_moving_database_needs_a_majority_of_its_next_replicas,
    "hidden records not moved": partial(decided.test_a_write_that_is_only_in_a_proposal_moves_with_the_keys, 0),
    "ballot of an older ring granted": decided.test_a_leader_with_an_older_ring_finds_no_majority,
    "two regions publish expired": far_expiry.test_the_expiry_of_a_key_is_published_once,
    "two regions use the same stream IDs": far_streams.test_two_regions_never_make_the_same_id,
    # Wrong clocks.
    "lasting jump accepted": partial(wrong_clocks.test_one_wrong_clock_expires_nothing_and_stops_nothing, "jump", 1),
    "minority of clocks followed": wrong_clocks.test_a_node_that_is_cut_off_ignores_a_jump,
    "time of the majority not adopted": partial(
        wrong_clocks.test_one_wrong_clock_expires_nothing_and_stops_nothing, "start", 1
    ),
    "ignored clock not told": partial(wrong_clocks.test_a_jump_of_all_clocks_is_accepted_once_it_has_lasted, 3),
    "stamps before clocks are compared": wrong_clocks.test_a_starting_node_serves_after_it_has_compared_clocks,
    "start before clocks are compared": wrong_clocks.test_a_starting_node_serves_after_it_has_compared_clocks,
    "write with a held clock": (
        wrong_clocks.test_a_write_of_a_starting_node_that_hears_no_peer_has_a_stamp_of_the_present
    ),
    "one peer disputes no clock": (
        wrong_clocks.test_a_node_that_starts_with_a_wrong_clock_and_finds_no_majority_refuses_writes
    ),
    "slow clock hears no gossip": partial(
        wrong_clocks.test_one_wrong_clock_expires_nothing_and_stops_nothing, "start", -48
    ),
    # Shards.
    "cut without the proposals of shards": shard_rules.test_backups_and_restores_have_the_last_write_of_each_shard,
    "script without keys leaves the shards": (
        shard_rules.test_a_script_without_keys_runs_in_the_shard_of_the_key_that_it_uses
    ),
    "partitions of a shard have own orders": shard_rules.test_the_leader_of_a_shard_serves_all_its_partitions,
    "linearizable keys land in shards": shard_rules.test_another_linearizable_database_keeps_its_keys_out_of_the_shards,
    "MGET across slots reads stores": shard_rules.test_mget_across_slots_sees_a_write_that_is_in_one_store_only,
    "proposal of a shard unloaded": shard_rules.test_a_proposal_prevents_a_switch_although_memory_is_full,
    "proposal of a shard not moved": partial(decided.test_a_write_that_is_only_in_a_proposal_moves_with_the_keys, 4),
    "reaped by another shard's proposal": partial(
        decided.test_a_tombstone_stays_while_a_proposal_carries_the_deleted_value, 4
    ),
    "reaped by another shard's ballot": partial(
        decided.test_a_tombstone_stays_while_a_replica_would_follow_a_former_leader, 4
    ),
    "leader of former shards goes on": shard_rules.test_a_leader_of_former_shards_proposes_nothing,
    "switch waits for no plain write": shard_switches.test_a_plain_set_that_no_store_has_yet_is_waited_for,
    # Keys that are only in the tables.
    "sweep keeps its lowest rate": test_sweeps.test_a_sweep_ends_before_the_timetable_runs_out,
    "sweep for a full timetable": test_sweeps.test_no_sweep_runs_while_the_timetable_is_full,
    "sweep at any cost": test_sweeps.test_rows_that_sweeps_read_are_limited_by_the_keys_that_expire,
    "expired key left out": test_sweeps.test_a_late_sweep_deletes_all_expired_keys_that_it_reads,
    "sweep outruns the loads": test_sweeps.test_keys_that_expire_together_are_found_by_one_sweep,
    "tombstones on disk are scanned for": partial(test_cold_reaping.test_a_deletion_makes_no_node_scan, ""),
    "surveyed tombstone not named": partial(test_cold_reaping.test_a_deletion_makes_no_node_scan, "restart"),
    "names kept without a limit": test_cold_reaping.test_tombstones_whose_names_do_not_fit_are_reaped,
    "overflow of names forgotten": test_cold_reaping.test_tombstones_whose_names_do_not_fit_are_reaped,
    "scan forgets young tombstones": test_cold_reaping.test_one_scan_ends_an_overflow,
    "pass overtakes its batches": test_cold_reaping.test_no_key_is_in_two_batches,
    # The relay between regions.
    "far acknowledgement counts": test_regions.test_a_far_acknowledgement_does_not_count_for_w,
    "fallback in another region": test_relay.test_a_region_without_its_quorum_does_not_borrow_one,
    "question in another region": test_regions.test_a_leader_does_not_ask_another_region_that_has_hints_for_it,
    "entering write sent on": test_regions.test_a_write_crosses_once_to_each_region,
    "entering write restamped": test_regions.test_a_write_that_arrives_later_does_not_replace_a_later_one,
    "entering write answered early": test_regions.test_a_region_acknowledges_a_write_when_w_of_its_nodes_have_it,
    "no hint for a far region": partial(test_relay.test_both_regions_go_on_during_a_cut, breaks=True),
    "hint stays with a dead leader": test_relay.test_a_hint_moves_to_the_next_far_leader,
    "entering write wakes nobody": test_relay.test_a_far_push_serves_those_who_wait_in_their_order,
    "WAIT answered early": test_relay.test_wait_counts_a_far_region_once_it_has_the_write,
    "lag ignores hints": partial(test_relay.test_both_regions_go_on_during_a_cut, breaks=True),
    "new region serves early": test_relay.test_a_new_region_refuses_clients_until_it_has_its_copy,
    "cut without the proposal": test_moments.test_a_restore_has_the_last_write_of_a_linearizable_database,
    "moment of one wall clock": test_moments.test_a_backup_through_a_node_with_a_slow_clock_has_the_last_write,
    "base after the moment": test_moments.test_backups_keep_the_order_of_writes_while_tables_are_written,
    "logs cut by wall clocks": test_moments.test_restores_keep_the_order_of_writes_although_clocks_differ,
    "flush stamps of today": test_moments.test_a_restore_undoes_a_flush,
    "marked node in a cut": test_moments.test_a_node_that_was_away_for_too_long_brings_no_deleted_key_into_a_restore,
    "cut of one region": test_moments.test_a_restore_has_the_writes_of_both_sides_of_a_cut,
    "start ignores notes": test_moments.test_a_write_after_a_restart_with_a_slow_clock_is_in_no_earlier_moment,
    # Retries after the failure of a leader.
    "reply misses its proposal": partial(retried.test_a_pipeline_whose_replies_are_lost_runs_once, "kill", 0),
    "takeover forgets the ledgers": partial(retried.test_a_pipeline_whose_replies_are_lost_runs_once, "kill", 0),
    "closed series runs": retried.test_a_late_original_does_not_run,
    "wait of a closed series pops": retried.test_a_wait_of_a_closed_series_takes_nothing,
    "closing is not decided": retried.test_a_wait_of_a_closed_series_takes_nothing,
    "publishing is not decided": retried.test_the_reply_of_a_script_that_only_publishes_is_kept,
    "replies never grow old": retried.test_the_longest_replies_make_room_and_old_ones_leave_a_mark,
    "dropped reply leaves no mark": partial(
        _with_monkeypatch, retried.test_a_command_whose_reply_was_dropped_is_not_repeated
    ),
    "reply of any length is kept": partial(
        _with_monkeypatch, retried.test_a_reply_that_is_too_long_to_keep_is_reported
    ),
    "ledgers have no total limit": retried.test_the_longest_replies_make_room_and_old_ones_leave_a_mark,
    "ledger of a former member stays": retried.test_the_longest_replies_make_room_and_old_ones_leave_a_mark,
    "ledger has no window": retried.test_a_long_pipeline_waits_while_its_replies_are_lost,
    "read overtakes deferred writes": retried.test_a_read_does_not_overtake_writes_that_wait_for_an_acknowledgement,
    "full window is acknowledged late": retried.test_a_long_pipeline_is_acknowledged_as_it_runs_and_keeps_its_order,
    "closed ledger is not acknowledged": partial(
        retried.test_long_replies_leave_the_proposals_soon_after_a_crash, "leader"
    ),
    "short replies make room": retried.test_the_oldest_long_replies_make_room_first,
    "replies of a dead origin stay": partial(
        retried.test_long_replies_leave_the_proposals_soon_after_a_crash, "origin"
    ),
    "origin without a link counts as dead": retried.test_a_leader_without_a_link_to_the_origin_keeps_its_long_replies,
    "read before a write is not kept": partial(retried.test_a_pipeline_whose_replies_are_lost_runs_once, "kill", 0),
    "pipelined scripts have no connection": partial(
        retried.test_a_pipeline_whose_replies_are_lost_runs_once, "kill", 0
    ),
    "overtaken command is repeated": retried.test_a_command_that_a_later_one_has_overtaken_is_refused,
    "next series begins early": retried.test_new_commands_wait_until_the_series_is_closed,
    "reply counts while its series closes": retried.test_a_read_that_ran_before_a_failed_write_is_repeated_behind_it,
    "only the floor acknowledges": retried.test_replies_are_acknowledged_beside_a_blocked_pop_and_by_a_quiet_node,
    "quiet origin acknowledges nothing": retried.test_replies_are_acknowledged_beside_a_blocked_pop_and_by_a_quiet_node,
    "series stays below an earlier process": retried.test_a_node_learns_of_its_series_with_a_faster_clock,
    "read is not repeated": retried.test_a_read_is_repeated_unless_its_pipeline_writes_the_key_behind_it,
    "read is repeated behind a write": retried.test_a_read_is_repeated_unless_its_pipeline_writes_the_key_behind_it,
    "wait pops at once": partial(retried.test_a_blocked_pop_whose_offer_is_lost_gets_its_elements, "BRPOP q 0"),
    "unanswered take delivers nothing": partial(
        retried.test_a_pop_whose_take_is_lost_removes_its_elements_once, "BRPOP q 0", is_run=True
    ),
    "unanswered take is not repeated": partial(
        retried.test_a_pop_whose_take_is_lost_removes_its_elements_once, "BRPOP q 0", is_run=False
    ),
    "element that is gone is delivered": retried.test_a_pop_whose_element_was_flushed_before_the_take_waits_again,
    "offer to a hung node stays": retried.test_an_offer_to_a_hung_node_goes_to_the_next_worker,
    "late take ignores reservations": partial(
        test_offers.test_a_take_whose_offer_has_ended_gets_no_element_that_is_being_moved,
        "BRPOP {high} 1",
        "LMOVE {high} {middle} RIGHT LEFT",
    ),
    "unblocked client uses its released offer": partial(
        test_offers.test_a_client_that_is_unblocked_while_its_offer_travels_takes_nothing,
        "BLMOVE {high} {low} RIGHT LEFT 0",
    ),
    "unanswered move is repeated": partial(
        retried.test_moves_and_consumers_get_their_element_or_an_error, "BLMOVE q {q}done LEFT LEFT 0", "take"
    ),
    # Gray failures.
    "leader without other regions stays": partial(
        test_failover.test_healthy_nodes_serve_during_a_fault, "lost-regions"
    ),
    "hung reads go unnoticed": test_failover.test_a_node_does_not_lead_while_its_reads_hang,
    "retries end early": hung.test_a_long_load_that_makes_progress_causes_no_failover,
    "retries never end": partial(hung.test_retries_end_without_a_failover_if_all_disks_hang, "200"),
    "retries outlast their client": hung.test_a_command_is_not_retried_for_long_after_its_client_has_left,
    "retries go on without a majority": partial(hung.test_errors_come_soon_without_a_majority, 0),
    "hung disk is noticed late": partial(hung.test_commands_succeed_soon_although_a_disk_hangs, 0, 3.9),
    "progress of a load is ignored": hung.test_a_long_load_that_makes_progress_causes_no_failover,
    "disk is judged before peers report": partial(hung.test_retries_end_without_a_failover_if_all_disks_hang, "2000"),
    "busy disk counts as hung": partial(test_failover.test_slow_disks_cause_no_failover, (0,), 1.5),
    "shared disk stall convicts": partial(test_failover.test_slow_disks_cause_no_failover, (0, 1, 2), 7.0),
    "only healthy replica stays on probation": (
        test_failover.test_a_healthy_replica_ends_its_probation_if_the_others_lose_their_link
    ),
    "unfit leader is replaced without a link": test_failover.test_a_key_has_one_leader_while_all_its_replicas_are_unfit,
    "any frame proves health": partial(test_failover.test_healthy_nodes_serve_during_a_fault, "blocked-link-in"),
    "dead connection is kept": test_failover.test_a_dead_connection_is_dialled_again,
    "slowness is no complaint": partial(test_failover.test_healthy_nodes_serve_during_a_fault, "crawling"),
    "one complaint convicts": test_failover.test_one_complaint_moves_nothing,
    "broken link convicts nobody": partial(test_failover.test_healthy_nodes_serve_during_a_fault, "split-pair"),
    "cut-off node accuses": test_failover.test_the_complaints_of_a_node_that_is_cut_off_do_not_count,
    "unresponsive leader is awaited": partial(test_failover.test_healthy_nodes_serve_during_a_fault, "hang"),
    "unfit leader is not fenced": partial(
        test_failover.test_a_former_leader_does_not_give_the_result_of_the_new_one, True
    ),
    "verdict waits for the next round": (
        test_failover.test_a_node_tells_all_peers_of_a_verdict_in_the_turn_in_which_it_learns_of_it
    ),
    "closed link is a takeover": test_failover.test_a_closed_link_does_not_make_a_second_leader,
    "no probation": test_failover.test_a_relapse_doubles_the_probation,
    "probation ends without a handover": test_failover.test_a_node_takes_its_keys_back_in_order_after_its_probation,
    "BUSY is ignored": partial(test_failover.test_healthy_nodes_serve_during_a_fault, "long-turn"),
    "verdicts beside an earlier release": test_failover.test_no_verdict_counts_beside_an_earlier_release,
    # The survey of the tables.
    "unread partition counted as empty": partial(
        startup_scan.test_a_count_fails_until_the_survey_has_ended, "DBSIZE", 1
    ),
    "unread partition has no size": startup_scan.test_info_and_gossip_show_the_keys_of_unread_partitions,
    "unread node taken for empty": partial(
        startup_scan.test_what_needs_an_empty_database_is_refused_during_the_survey, "CLUSTER RESET", "holds data"
    ),
    "loaded key not counted": startup_scan.test_keys_that_pass_through_memory_during_the_survey_are_counted_once,
    "loaded key counted twice": startup_scan.test_keys_that_pass_through_memory_during_the_survey_are_counted_once,
    "unloaded key counted twice": startup_scan.test_keys_that_pass_through_memory_during_the_survey_are_counted_once,
    "newest stamp not read": startup_scan.test_a_write_replaces_an_unread_row_after_a_power_cut_and_with_a_slow_clock,
    # Large collections that leave memory.
    "start merges the log without the rows": paged.test_a_start_reads_only_the_sections_that_the_log_changes,
    "undone change is not stored": paged.test_sections_that_an_undone_command_has_copied_can_leave_memory,
    "roots written before old entries": paged.test_a_crash_after_any_row_of_two_freezes_leaves_no_orphan,
    "page deleted before its units": paged.test_a_crash_after_any_row_of_a_deletion_leaves_no_orphan,
    "start skips no numbers": paged.test_no_number_is_used_again_although_an_older_counter_was_written_last,
    "removals follow the writes": paged.test_a_sync_that_breaks_off_leaves_no_removed_element_behind,
    # Bugs that need two features, and that few mixed seeds show.
    "copies never vote": partial(
        test_copied_directories.test_the_ring_changes_again_however_many_directories_are_copies, "", 1, 1
    ),
    "deleted document takes early cells": (
        test_documents.test_deleting_a_document_spares_the_changes_of_one_that_has_not_arrived
    ),
    "early cells of a document collected": (
        test_documents.test_cells_that_have_overtaken_their_container_are_not_collected
    ),
    "lagging replica is asked": query_returns.test_a_query_does_not_ask_a_replica_that_lacks_the_last_writes,
    "long script expects no merge": partial(
        test_long_scripts.test_a_claim_keeps_an_entry_that_is_on_its_way_from_another_region, "XAUTOCLAIM @ g other 0 0"
    ),
    "old hints enter as late writes": partial(
        test_old_hints.test_old_hints_enter_at_the_first_attempt, "eu us us us", (), {}
    ),
    "page is not checked": query_faults.test_stale_hits_are_dropped_or_moved_and_later_ones_take_their_places,
    "query does not wait for its index": partial(queries.test_a_query_sees_each_acknowledged_write, 1, 0),
    "refusal denies earlier steps": partial(
        _with_monkeypatch,
        partial(test_refusals.test_a_move_between_leaders, is_last=True),
        *("SET {a} v", "RENAME {a} {b}", internal_names.PUT, internal_names.REMOVE),
    ),
    "empty file counts as an edit": partial(operator.test_story, "empty files, by default"),
    "lone node decides on its files": partial(operator.test_story, "a member with such files reaches nobody"),
    "one file is a majority": partial(operator.test_story, "one of three members gets the files of another cluster"),
    "one file is never enough": partial(operator.test_story, "one edited file is enough by default"),
    "password goes with its line": partial(operator.test_story, "empty files, with the majority"),
    "revoked password returns from a file": partial(operator.test_story, "a file with a revoked password is loaded"),
    "minority changes users": partial(operator.test_story, "a node is cut off during a revocation, and gets a command"),
    "overtaken command replies OK": partial(operator.test_story, "two commands for one user at once"),
    "missed revocation closes nothing": partial(operator.test_story, "a node is down during a revocation"),
    "timely revocation closes connections": partial(operator.test_story, "a node is down during a revocation"),
    "data overtakes a revocation": partial(
        operator.test_story, "after a revocation, the links of one direction open first"
    ),
    "rollout undoes a command": partial(operator.test_story, "commands during a rollout"),
    "order kept only for each key": partial(
        pipelined.test_a_set_does_not_overtake_a_write_on_the_leader, 1, "INCR {t}data"
    ),
    "SET overtakes a load": partial(pipelined.test_a_set_does_not_overtake_one_that_waits_for_the_disk, is_split=True),
    "mix of GET and SET needs the leader": pipelined.test_a_mix_of_get_and_set_needs_no_leader,
    "GETs of different moments": partial(
        pipelined.test_a_reader_that_sees_a_flag_finds_the_data, "GET {t}flag", "INCR {t}flag"
    ),
    "held command overtaken": partial(pipelined.test_only_the_commands_behind_a_held_one_wait_with_it, "near"),
    "rest of a mix is skipped": endings.test_simulated_clients_end_their_connections_at_any_moment,
    "closed wait gets nil": endings.test_simulated_clients_end_their_connections_at_any_moment,
    "commands follow a failure": partial(
        endings.test_nothing_begins_behind_a_failed_command_of_a_client_that_has_given_up,
        endings.reset,
        endings.pairs(9),
    ),
    "idle link delays a command": endings.test_a_link_that_was_only_idle_has_delayed_no_command,
    "starved call closes all": partial(
        test_gaps.test_a_long_call_without_heartbeats_is_told_from_a_pause_by_its_cpu_time, 0.1, True, 0.03
    ),
    "read overtakes WATCH": partial(pipelined.test_a_read_waits_for_the_watch_of_its_key, ()),
    "only the first replica reports": streamed.test_a_replica_that_catches_up_names_the_key_again,
    "late report taken for a duplicate": streamed.test_a_replica_that_catches_up_names_the_key_again,
    "name stays in the backlog while it is sent": streamed.test_a_change_during_a_report_is_named_again,
    "failed report is dropped": streamed.test_names_wait_for_the_end_of_an_outage,
    "start ignores the backlog's note": streamed.test_names_survive_a_freeze_and_a_crash_during_an_outage,
    "start ignores the keys after the note": streamed.test_names_survive_a_freeze_and_a_crash_during_an_outage,
    "no note after a freeze": streamed.test_names_survive_a_freeze_and_a_crash_during_an_outage,
    "note lacks its own turn": streamed.test_a_note_has_the_names_of_its_own_turn,
    "full backlog drops names": streamed.test_a_full_backlog_becomes_a_rescan,
    "no rescan after a start from a copy": streamed.test_adopted_snapshots_cause_one_round_of_rescans,
    "no rescan after a recovery": streamed.test_a_recovery_causes_a_rescan,
    "backup has the change streams": streamed.test_a_backup_lacks_the_stream_but_has_other_keys_of_its_name,
    "joining node reports its copies": streamed.test_a_join_names_no_key,
    "any database may hold the streams": streamed.test_the_database_of_the_streams_stays_linearizable_and_unwatched,
    "sender stops after an exception": streamed.test_the_sender_starts_again_after_an_exception,
    # Overload.
    "lanes never engage": partial(flooded.test_a_flood_only_slows_its_own_clients_down, flooded.PIPELINES),
    "lanes always engage": flooded.test_a_node_that_keeps_up_has_no_lanes,
    "lanes never disengage": flooded.test_an_operator_sees_the_queue_while_it_lasts,
    "databases share a lane": flooded.test_a_quiet_database_with_the_same_leader_does_not_queue,
    "quorums share a lane": partial(flooded.test_stalled_commands_hold_up_no_others, flooded.lost_majority),
    "GET is in the lane of a leader": partial(
        flooded.test_stalled_commands_hold_up_no_others, flooded.hung_leader_of_a_string
    ),
    "transactions share a lane": partial(
        flooded.test_stalled_commands_hold_up_no_others, flooded.hung_leader_of_transactions
    ),
    "grant ends amid a transaction": flooded.test_a_transaction_queues_once,
    "leaders share a lane": partial(flooded.test_stalled_commands_hold_up_no_others, flooded.hung_peer),
    "pipelines share a lane with single commands": flooded.test_a_single_command_does_not_queue_behind_pipelines,
    "window never grows": partial(flooded.test_thousands_of_workers_that_connect_at_once_soon_wait_for_jobs, 0.004),
    "answers age from their end": partial(flooded.test_a_flood_only_slows_its_own_clients_down, flooded.SPREAD),
    "grant is the whole pipeline": partial(flooded.test_a_flood_only_slows_its_own_clients_down, flooded.PIPELINES),
    "grant without a queue has no limit": partial(
        flooded.test_a_flood_only_slows_its_own_clients_down, flooded.FEW_CLIENTS
    ),
    "every wait is for a CPU": partial(flooded.test_stalled_commands_hold_up_no_others, flooded.empty_queue),
    "no wait is for a CPU": partial(flooded.test_a_flood_only_slows_its_own_clients_down, flooded.PIPELINES),
    "distance is a wait for a CPU": partial(
        flooded.test_thousands_of_workers_that_connect_at_once_soon_wait_for_jobs, 0.04
    ),
    "suspect delays all lanes": partial(
        flooded.test_stalled_commands_hold_up_no_others, flooded.empty_queue_beside_a_suspect
    ),
    "leader hides its backlog": partial(
        _with_monkeypatch, flooded.test_a_leader_with_short_turns_reports_the_commands_that_it_has_put_off
    ),
    "writes wait for each other": flooded.test_a_flood_of_writes_that_conflict_does_not_time_out,
    "queue is no gap": partial(flooded.test_a_queued_write_is_dropped_only_if_its_client_has_given_up, 0.3, None),
    "every hang-up leaves the queue": partial(
        flooded.test_a_queued_write_is_dropped_only_if_its_client_has_given_up, 0.002, b"old"
    ),
    "commands share a window": flooded.test_cheap_commands_do_not_admit_a_burst_of_slow_ones,
    "eviction holds readers too": flooded.test_writers_that_wait_for_eviction_queue_like_others,
    "short queue has a narrow window": flooded.test_the_lanes_disengage_under_a_load_that_the_node_keeps_up_with,
    "leader hides its held commands": flooded.test_writes_to_a_stream_with_many_blocked_consumers_do_not_time_out,
    "reads hide that a client gives up": partial(
        flooded.test_a_shared_connection_that_gives_up_does_not_undo_its_newer_write, "GET other"
    ),
    "client stays queued after its hang-up": partial(
        flooded.test_a_shared_connection_that_gives_up_does_not_undo_its_newer_write, "INCR other"
    ),
    "queue never refuses": flooded.test_commands_that_have_queued_for_a_long_gap_are_refused_and_their_connection_stays,
    "client without replies is refused": partial(flooded.test_a_client_that_reads_no_replies_is_never_refused, False),
    "skipped reply is a refusal": partial(flooded.test_a_command_without_a_reply_is_not_refused, flooded.SKIPPING),
    "windows stay equal": flooded.test_the_clients_of_a_leader_do_not_crowd_out_those_of_other_nodes,
    "queued input is parsed at once": flooded.test_a_queued_pipeline_is_parsed_only_when_it_may_begin,
    "emptied key loses its expiry": partial(
        test_removals.test_a_write_that_survives_a_removal_keeps_its_expiry, *test_removals.LAST_MEMBER
    ),
    "deleted string loses its expiry": partial(
        test_removals.test_a_write_that_survives_a_removal_keeps_its_expiry, *test_removals.PLAIN_NUMBER
    ),
    "increment leaves its deadline behind": (
        test_removals.test_an_increment_that_survives_the_removal_of_its_field_keeps_its_expiry
    ),
    "next life undoes a later EXPIRE": (
        test_removals.test_the_next_life_of_a_key_does_not_undo_a_later_expire_of_the_other_side
    ),
    "floor rises over a deleted key": (
        test_removals.test_a_write_at_the_expiry_of_a_deleted_key_spares_its_next_life_in_another_region
    ),
    "tombstone waits for its expiry": partial(
        test_removals.test_tombstones_are_purged_long_before_their_expiry, {"directives": test_removals.GRACE}
    ),
    "tombstone is purged with its expiry": partial(
        _with_monkeypatch, test_removals.test_a_replica_that_misses_the_purge_gives_the_next_life_no_expiry, 1
    ),
}
"""Bugs that need a rare order of events, each with a test that plays this order step by step. Random seeds find the
others."""

MIXED_SHOWN_BY = {
    "altered index is not built": (16, 46, 101),
    "blank is not masked": (60, 21),
    "change of kind waits for no write": (28, 58, 148, 347),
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
    "pipeline overtakes slices": (8, 11),
    "rows deleted under a reader": (38, 81),
    "script refused midway": (103, 26, 81),
    "slice removes later writes": (4, 5),
    "slices skip a member": (5, 8),
    "spilled removals are not told": (40,),
    "transaction refused midway": (26, 105, 113),
    "trim writes the link": (47, 14),
}
"""For the bugs that need two features and have no scene: the mixed seeds that are tried first, because a search can
take minutes. `tools/simulate.py --planted` prints the seed to put here."""
STOCK_BUGS = ("unread partition counted as empty", "unloaded key counted twice")
"""These have scenes, but the checks of the stock in mixed seeds must find them too."""


def adapt(scenario: Scenario, bug: Bug) -> Scenario:
    """Return a scenario in which a bug can show."""
    # Indexes and the stock change the faults of a seed. Like backups, shards and changes of the ring they take time,
    # and few bugs need them.
    if scenario.features:
        unneeded = {Feature.INDEXES, Feature.SHARDS, Feature.GRAY, Feature.CHANGE_STREAMS, *RING_CHANGES} - bug.features
        scenario = replace(mixed_with_shards(draw_without_stock(scenario.seed, without=unneeded)), **bug.changes)
    scenario = scenario.without_backups()
    if getmodule(bug.patches) is sections:
        return mostly_collections(scenario)
    if scenario.regions or scenario.features or scenario.gray:
        return scenario
    if bug.rare:
        scenario = RARE[bug.rare][1](scenario, random.Random(scenario.seed))
    # Anti-entropy and full hints would hide most bugs, and so would the directives of single databases.
    directives = {
        name: text
        for name, text in scenario.directives.items()
        if name not in {"max-hints-size", "read-repair", *OF_DATABASES}
    }
    directives |= {"anti-entropy-interval": "0", **bug.directives}
    return replace(
        replace(scenario, cache=None),
        faults=scenario.faults if bug.faults is None else bug.faults,
        directives=directives,
        **bug.changes,
    )


def mixed_seeds_for(name: str, *, first: int = 1) -> Iterator[Scenario]:
    """Yield the mixed seeds that have drawn what a bug needs. They are not adapted to it."""
    bug = BUGS[name]
    yield from map(draw_mixed, MIXED_SHOWN_BY.get(name, ()))
    for scenario in map(draw_mixed, itertools.count(first)):
        if bug.features <= scenario.features and bug.kind in {"", *scenario.kinds}:
            yield scenario


@contextmanager
def planted(bug: Bug) -> Iterator[None]:
    patches = bug.patches()
    originals = [(owner, name, getattr_static(owner, name)) for owner, name, _ in patches]
    # Decoded rings remember what was worked out from them.
    decode_ring.cache_clear()
    try:
        for owner, name, replacement in patches:
            setattr(owner, name, replacement)
        yield
    finally:
        decode_ring.cache_clear()
        for owner, name, original in originals:
            setattr(owner, name, original)


def fails_its_scene(name: str) -> bool:
    """Return whether an assertion fails in the scene of a bug.

    Other errors mean that the bug no longer fits the code.
    """
    try:
        with planted(BUGS[name]):
            SCENES[name]()
    except AssertionError:
        return True
    return False


def is_found_by_the_stock(name: str) -> bool:
    """Search through small seeds with slow surveys and crashes for one that fails only with the bug."""
    crashing = (
        scenario for scenario in map(draw_mixed, range(5000)) if scenario.aims_crashes and scenario.startup_scan_rows
    )
    small = (each.without_backups() for each in crashing if each.nodes == 1 and each.startup_scan_read_s > 0.01)
    return any(not play_planted(scenario, BUGS[name]).passed and play(scenario).passed for scenario in small)


def play_planted(scenario: Scenario, bug: Bug) -> Verdict:
    """Play a scenario with a planted bug."""
    with planted(bug):
        verdict = play(scenario)
    for violation in verdict.violations:
        is_raised_by_patch = "/simulation/bugs/" in violation.rpartition('File "')[2]
        if is_raised_by_patch or "TypeError" in violation or "AttributeError" in violation:
            raise AssertionError(f"the planted bug no longer fits the code that it patches: {violation}")
    return verdict


def expose(scenario: Scenario, name: str) -> Verdict | None:
    """Return the verdict on a planted bug if checks fail with it, and pass without it."""
    bug = BUGS[name]
    scenario = adapt(scenario, bug)
    verdict = play_planted(scenario, bug)
    return None if verdict.passed or not play(scenario).passed else verdict
