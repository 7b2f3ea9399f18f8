"""Bugs in the admission of commands under overload."""

from __future__ import annotations

import math

from respkv.coordinator.batches import WriteBatch
from respkv.leader.blocked import BlockedCommands
from respkv.leader.runner import CommandRunner
from respkv.node.clients import lanes, session, windows
from respkv.node.clients.cpu_delays import CpuDelays
from respkv.node.clients.lanes import Lanes
from respkv.node.clients.windows import Window
from tests.simulation.bug import Patch, bug

# --- When lanes are used, and who shares one.


@bug("lanes never engage")
def lanes_never_engage() -> list[Patch]:
    return [(lanes, "NODE_WINDOW_MIN", 10**9)]


@bug("lanes always engage")
def lanes_always_engage() -> list[Patch]:
    return [(lanes, "NODE_WINDOW_MIN", -(10**9))]


@bug("lanes never disengage")
def lanes_never_disengage() -> list[Patch]:
    return [(lanes, "ENGAGED_S", math.inf)]


@bug("commands share a window")
def commands_share_a_window() -> list[Patch]:
    return [(lanes, "NAME_BYTES_MAX", 0)]


def _without(part: int) -> list[Patch]:
    lane_of = Lanes._lane_of

    def shared_lane(self, client):
        name = lane_of(self, client)
        return *name[:part], type(name[part])(), *name[part + 1 :]

    return [(Lanes, "_lane_of", shared_lane)]


@bug("databases share a lane")
def databases_share_a_lane() -> list[Patch]:
    return _without(0)


@bug("leaders share a lane")
def leaders_share_a_lane() -> list[Patch]:
    return _without(1)


@bug("pipelines share a lane with single commands")
def pipelines_share_a_lane_with_single_commands() -> list[Patch]:
    return _without(2)


@bug("quorums share a lane")
def quorums_share_a_lane() -> list[Patch]:
    return _without(3)


@bug("GET is in the lane of a leader")
def get_is_in_the_lane_of_a_leader() -> list[Patch]:
    return [(lanes, "is_linearizable", lambda key: True)]


@bug("eviction holds readers too")
def eviction_holds_readers_too() -> list[Patch]:
    return _without(4)


@bug("transactions share a lane")
def transactions_share_a_lane() -> list[Patch]:
    return [(lanes, "MULTI", None)]


# --- Windows and grants.


@bug("grant ends amid a transaction")
def grant_ends_amid_a_transaction() -> list[Patch]:
    return [(lanes, "_is_amid_transaction", lambda client: False)]


@bug("window never grows")
def window_never_grows() -> list[Patch]:
    end = Window.end
    return [(Window, "end", lambda self, count, took_s: end(self, count, took_s=math.inf))]


@bug("answers age from their end")
def answers_age_from_their_end() -> list[Patch]:
    end = Window.end
    return [(Window, "end", lambda self, count, took_s: end(self, count, took_s=0.0))]


@bug("grant is the whole pipeline")
def grant_is_the_whole_pipeline() -> list[Patch]:
    grant = Lanes._give
    return [(Lanes, "_give", lambda self, name, lane, client, size: grant(self, name, lane, client, 256))]


@bug("grant without a queue has no limit")
def grant_without_a_queue_has_no_limit() -> list[Patch]:
    return [(lanes, "GRANT_WINDOWS_MAX", 256)]


@bug("windows stay equal")
def windows_stay_equal() -> list[Patch]:
    return [(Window, "widen", lambda self, waited_s: None)]


@bug("short queue has a narrow window")
def short_queue_has_a_narrow_window() -> list[Patch]:
    return [(windows, "SHORT_WAIT_S", 0.0)]


@bug("queued input is parsed at once")
def queued_input_is_parsed_at_once() -> list[Patch]:
    return [(session, "PARSED_AT_ONCE_BYTES", math.inf)]


# --- What counts as a wait for a CPU.


@bug("every wait is for a CPU")
def every_wait_is_for_a_cpu() -> list[Patch]:
    return [(CpuDelays, "wait_s", lambda self, leader: math.inf)]


@bug("no wait is for a CPU")
def no_wait_is_for_a_cpu() -> list[Patch]:
    return [(CpuDelays, "wait_s", lambda self, leader: 0.0)]


@bug("distance is a wait for a CPU")
def distance_is_a_wait_for_a_cpu() -> list[Patch]:
    init = CpuDelays.__init__
    return [(CpuDelays, "__init__", lambda *parts, links, distances_s: init(*parts, links=links, distances_s={}))]


@bug("suspect delays all lanes")
def suspect_delays_all_lanes() -> list[Patch]:
    return [(CpuDelays, "wait_s", lambda self, leader: max(map(self._wait_at, [self._coordinator.me, *self._links])))]


@bug("leader hides its backlog")
def leader_hides_its_backlog() -> list[Patch]:
    return [(CommandRunner, "backlog_s", lambda self: 0.0)]


@bug("leader hides its held commands")
def leader_hides_its_held_commands() -> list[Patch]:
    return [(BlockedCommands, "crowded_due", lambda self: math.inf)]


@bug("writes wait for each other")
def writes_wait_for_each_other() -> list[Patch]:
    return [(WriteBatch, "follow", lambda self, earlier: earlier is self or self.wait_for(earlier))]


# --- Clients that have waited.


@bug("queue is no gap")
def queue_is_no_gap() -> list[Patch]:
    return [(lanes, "WAITED_S", math.inf)]


@bug("every hang-up leaves the queue")
def every_hang_up_leaves_the_queue() -> list[Patch]:
    dequeue = Lanes._dequeue

    def dequeue_as_given_up(self, name, lane, client):
        client.state.has_given_up = client.state.has_hung_up
        return dequeue(self, name, lane, client)

    return [(Lanes, "_dequeue", dequeue_as_given_up)]


@bug("reads hide that a client gives up")
def reads_hide_that_a_client_gives_up() -> list[Patch]:
    return [(session.Session, "_only_asks", lambda self, words: False)]


@bug("client stays queued after its hang-up")
def client_stays_queued_after_its_hang_up() -> list[Patch]:
    return [(Lanes, "note_hang_up", lambda self, client: None)]


@bug("queue never refuses")
def queue_never_refuses() -> list[Patch]:
    return [(lanes, "long_gap_s", lambda settings: math.inf)]


@bug("client without replies is refused")
def client_without_replies_is_refused() -> list[Patch]:
    return [(lanes, "_reads_replies", lambda client: True)]


@bug("skipped reply is a refusal")
def skipped_reply_is_a_refusal() -> list[Patch]:
    check = session.Session._check_limits

    def check_as_if_replying(self, command, words):
        mode, self.reply_mode = self.reply_mode, "on"
        try:
            return check(self, command, words)
        finally:
            self.reply_mode = mode

    return [(session.Session, "_check_limits", check_as_if_replying)]
