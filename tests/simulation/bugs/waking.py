"""Bugs of a node that was paused or cut off, and of a leader whose follower hangs."""

from __future__ import annotations

import math

from respkv.commands.keys import scan
from respkv.engine import forwarding
from respkv.engine.forwarding import CommandJob, Forwarding
from respkv.engine.modes import PortModes
from respkv.leader.blocked import BlockedCommands
from respkv.leader.executor import Executor
from respkv.linearizable import leadership
from respkv.node import node
from respkv.node.clients import gaps
from respkv.node.clients.gaps import Gaps
from respkv.node.clients.transaction import Transaction
from respkv.node.peers import frame_handlers
from tests.simulation.bug import Patch, bug

# --- Stale commands run.


@bug("hang-up is ignored")
def hang_up_is_ignored() -> list[Patch]:
    return [(gaps, "WAITED_S", math.inf)]


@bug("no gap is long")
def no_gap_is_long() -> list[Patch]:
    return [(gaps, "long_gap_s", lambda settings: math.inf)]


@bug("silence of peers is no gap")
def silence_of_peers_is_no_gap() -> list[Patch]:
    return [(gaps, "SILENT_ROUNDS_MIN", math.inf)]


@bug("endless turn is no gap")
def endless_turn_is_no_gap() -> list[Patch]:
    return [(gaps, "BUSY_MAX_S", math.inf)]


@bug("old handshake opens a client")
def old_handshake_opens_a_client() -> list[Patch]:
    return [(Gaps, "is_from_before", lambda self, opened: False)]


@bug("backlog outlasts a hung disk")
def backlog_outlasts_a_hung_disk() -> list[Patch]:
    return [(Gaps, "close_given_up", lambda self, sessions: None)]


@bug("hung disk is no gap")
def hung_disk_is_no_gap() -> list[Patch]:
    return [(Gaps, "close_stuck", lambda self: None)]


@bug("stale command is retried")
def stale_command_is_retried() -> list[Patch]:
    return [(CommandJob, "is_stale", lambda self, is_delayed: False)]


@bug("given-up command is retried")
def given_up_command_is_retried() -> list[Patch]:
    is_stale = CommandJob.is_stale
    return [(CommandJob, "is_stale", lambda self, is_delayed: is_stale(self, is_delayed=False))]


@bug("stale wait is confirmed")
def stale_wait_is_confirmed() -> list[Patch]:
    """The woken node tells the leader that it still waits for the command."""
    return [(forwarding, "_are_stale", lambda jobs, is_late: False)]


@bug("stale command runs with others")
def stale_command_runs_with_others() -> list[Patch]:
    """A late RPC is confirmed as long as one of its clients waits."""
    return [(forwarding, "_are_stale", lambda jobs, is_late: all(job.is_stale(is_delayed=is_late) for job in jobs))]


@bug("stale transaction goes on")
def stale_transaction_goes_on() -> list[Patch]:
    run = Transaction.run

    def run_as_if_fresh(self, commands):
        self.subject.state.may_finish_commands = self.subject.state.may_retry = True
        return run(self, commands)

    return [(Transaction, "run", run_as_if_fresh)]


@bug("stale flush goes on")
def stale_flush_goes_on() -> list[Patch]:
    return [(scan, "_check_client", lambda request: None)]


@bug("peer is asked only after a second")
def peer_is_asked_only_after_a_second() -> list[Patch]:
    return [(frame_handlers, "GAP_S", 1.0)]


@bug("old version check counts")
def old_version_check_counts() -> list[Patch]:
    return [(Executor, "_repeats_check", lambda self, batch: False)]


@bug("given-up command is passed on")
def given_up_command_is_passed_on() -> list[Patch]:
    return [(Forwarding, "_is_given_up", lambda self, job: False)]


# --- Clients are closed without need, or not at all.


@bug("every hang-up is stale")
def every_hang_up_is_stale() -> list[Patch]:
    return [(gaps, "WAITED_S", 0.0)]


@bug("long turn closes all")
def long_turn_closes_all() -> list[Patch]:
    return [(Gaps, "note_busy", lambda self, now: None)]


@bug("long call closes all")
def long_call_closes_all() -> list[Patch]:
    return [(Gaps, "note_work", lambda self, now, cpu_s, measure_share: None)]


@bug("starved call closes all")
def starved_call_closes_all() -> list[Patch]:
    return [(gaps, "STARVED_RATIO_MIN", math.inf)]


@bug("idle link delays a command")
def idle_link_delays_a_command() -> list[Patch]:
    return [(forwarding, "UNDELAYED_S", 0.0)]


@bug("dead peers close all")
def dead_peers_close_all() -> list[Patch]:
    return [(node.Node, "_link_closed", lambda self, peer, refused: self.topology.link_closed(peer, refused=refused))]


@bug("one of two nodes closes all")
def one_of_two_nodes_closes_all() -> list[Patch]:
    return [(gaps, "NODES_MIN", 2)]


@bug("slow gossip closes all")
def slow_gossip_closes_all() -> list[Patch]:
    return [(gaps, "SILENT_ROUNDS_MIN", 0)]


@bug("rest is a gap")
def rest_is_a_gap() -> list[Patch]:
    return [(node, "IDLE_MAX_S", math.inf)]


@bug("active client is stale")
def active_client_is_stale() -> list[Patch]:
    return [(Gaps, "_outlasts_long_gap", lambda self, session: False)]


@bug("lone node keeps Sentinel clients")
def lone_node_keeps_sentinel_clients() -> list[Patch]:
    return [(PortModes, "follow_peers", lambda self, is_alone: None)]


# --- A follower hangs.


@bug("old wait pops unchecked")
def old_wait_pops_unchecked() -> list[Patch]:
    return [(leadership, "FRESH_S", math.inf)]


@bug("unexpected wait pops unchecked")
def unexpected_wait_pops_unchecked() -> list[Patch]:
    return [(BlockedCommands, "require_heard", lambda self, since: None)]


@bug("busy queue is checked")
def busy_queue_is_checked() -> list[Patch]:
    return [(leadership, "FRESH_S", -0.005)]


@bug("hung script keeps its reservation")
def hung_script_keeps_its_reservation() -> list[Patch]:
    return [(BlockedCommands, "_orphaned_scripts", lambda self: {})]
