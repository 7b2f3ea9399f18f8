"""Planted bugs in the rules for replies that are not acknowledged, and for disks that hang."""

from __future__ import annotations

import math

from respkv.consensus import ledgers
from respkv.engine import retries
from respkv.engine.forwarding import CommandJob
from respkv.engine.retries import Retries
from respkv.linearizable import kept_replies
from respkv.linearizable.leadership import _Leadership
from respkv.node.membership import disk_watch
from tests.simulation.bug import Patch, bug

# --- Large ledgers.


@bug("ledger has no window")
def ledger_has_no_window() -> list[Patch]:
    return [(kept_replies, "WINDOW_BYTES", math.inf)]


@bug("read overtakes deferred writes")
def read_overtakes_deferred_writes() -> list[Patch]:
    take_deferred = kept_replies.take_deferred

    def take_writes(batch, kept):
        deferred = take_deferred(batch, kept)
        batch.keep_only(batch.jobs + [job for job in deferred if not job.is_write])
        return [job for job in deferred if job.is_write]

    return [(kept_replies, "take_deferred", take_writes)]


@bug("full window is acknowledged late")
def full_window_is_acknowledged_late() -> list[Patch]:
    return [(retries, "WINDOW_BYTES", 1 << 60)]


@bug("closed ledger is not acknowledged")
def closed_ledger_is_not_acknowledged() -> list[Patch]:
    return [(retries, "replies_bytes", lambda ledger: 0)]


@bug("short replies make room")
def short_replies_make_room() -> list[Patch]:
    return [(ledgers, "SHORT_REPLY_BYTES", 0)]


@bug("replies of a dead origin stay")
def replies_of_a_dead_origin_stay() -> list[Patch]:
    return [(_Leadership, "_is_dead", lambda self, node: False)]


@bug("origin without a link counts as dead")
def origin_without_a_link_counts_as_dead() -> list[Patch]:
    return [(_Leadership, "_is_dead", lambda self, node: node not in self._local.table.usable)]


# --- Hung disks.


@bug("retries end early")
def retries_end_early() -> list[Patch]:
    return [(retries, "RETRY_S", 0.0)]


@bug("retries never end")
def retries_never_end() -> list[Patch]:
    return [(retries, "RETRY_S", math.inf)]


@bug("retries outlast their client")
def retries_outlast_their_client() -> list[Patch]:
    return [(CommandJob, "has_client_left", lambda self: False)]


@bug("retries go on without a majority")
def retries_go_on_without_a_majority() -> list[Patch]:
    return [(Retries, "_hears_majority", lambda self, partition: True)]


@bug("hung disk is noticed late")
def hung_disk_is_noticed_late() -> list[Patch]:
    return [(disk_watch, "LOAD_HUNG_S", 4.0)]


@bug("progress of a load is ignored")
def progress_of_a_load_is_ignored() -> list[Patch]:
    return [(disk_watch.DiskWatch, "on_progress", lambda self, tokens: None)]


@bug("disk is judged before peers report")
def disk_is_judged_before_peers_report() -> list[Patch]:
    return [(disk_watch, "REPORT_ROUNDS", 0)]
