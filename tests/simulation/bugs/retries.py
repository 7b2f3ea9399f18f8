"""Planted bugs in the rules by which a node hides the failure of a leader from its clients."""

from __future__ import annotations

import math

from respkv.consensus import ledgers, proposer
from respkv.consensus.ledgers import Ledgers, Numbered
from respkv.engine import retries
from respkv.engine.client import Pipeline
from respkv.engine.plans import blocking, pops
from respkv.engine.retries import Retries, _Attempt, _Series, _State
from respkv.leader.blocked import BlockedCommands
from respkv.leader.internal_names import CLOSE
from respkv.leader.reservations import Reservations
from respkv.linearizable import kept_replies
from respkv.linearizable.leadership import _Leadership
from respkv.node.clients.script_pipelines import _Together
from respkv.resp.replies import blobs_in
from respkv.resp.writer import NULL_2
from tests.simulation.bug import Patch, bug

# --- The leader of a linearizable database.


@bug("reply misses its proposal")
def reply_misses_its_proposal() -> list[Patch]:
    """A proposal has the write of a command, but not its reply."""
    return [(kept_replies, "keep_replies", lambda jobs: None)]


@bug("takeover forgets the ledgers")
def takeover_forgets_the_ledgers() -> list[Patch]:
    return [(proposer, "ledgers_in", lambda proposal: {})]


@bug("closed series runs")
def closed_series_runs() -> list[Patch]:
    return [(Numbered, "is_closed", lambda self: False)]


@bug("wait of a closed series pops")
def wait_of_a_closed_series_pops() -> list[Patch]:
    return [(BlockedCommands, "_can_deliver", lambda self, job: job.is_wanted())]


@bug("closing is not decided")
def closing_is_not_decided() -> list[Patch]:
    """A series is closed only in the memory of the leader."""

    def closes_at_once(self, batch):
        kept_replies.close_series(batch.jobs, self.proposer.ledgers, self._turn.now)
        return False

    return [(_Leadership, "_needs_empty_write", closes_at_once)]


@bug("publishing is not decided")
def publishing_is_not_decided() -> list[Patch]:
    """The reply of a script that only publishes is in no proposal, so the next leader would publish again."""
    return [(kept_replies, "need_proposal", lambda jobs: any(job.words[0] == CLOSE for job in jobs))]


@bug("replies never grow old")
def replies_never_grow_old() -> list[Patch]:
    return [(ledgers, "AGE_MAX_S", math.inf)]


@bug("dropped reply leaves no mark")
def dropped_reply_leaves_no_mark() -> list[Patch]:
    trim = Ledgers.trim

    def trim_without_marks(self, now, **limits):
        trim(self, now, **limits)
        for ledger in self.by_origin.values():
            ledger.dropped = 0

    return [(Ledgers, "trim", trim_without_marks)]


@bug("reply of any length is kept")
def reply_of_any_length_is_kept() -> list[Patch]:
    return [(kept_replies, "keep", lambda ledger, number, reply: ledger.replies.update({number: reply}))]


@bug("ledgers have no total limit")
def ledgers_have_no_total_limit() -> list[Patch]:
    return [(Ledgers, "_make_room", lambda self, excess_bytes: None)]


@bug("ledger of a former member stays")
def ledger_of_a_former_member_stays() -> list[Patch]:
    trim = Ledgers.trim

    def trim_members_only(self, now, *, members, room_bytes):
        trim(self, now, members=set(self.by_origin), room_bytes=room_bytes)

    return [(Ledgers, "trim", trim_members_only)]


# --- The node of the client, in a linearizable database.


@bug("read before a write is not kept")
def read_before_a_write_is_not_kept() -> list[Patch]:
    add = _Series.add

    def add_without_reads(self, attempt, turn_number):
        add(self, attempt, turn_number)
        for each in self.open.values():
            each.numbered.number *= each.is_write

    return [(_Series, "add", add_without_reads)]


@bug("pipelined scripts have no connection")
def pipelined_scripts_have_no_connection() -> list[Patch]:
    """So the read before them is repeated, and sees their writes."""
    return [(_Together, "connection_id", lambda self: 0)]


@bug("overtaken command is repeated")
def overtaken_command_is_repeated() -> list[Patch]:
    return [(_Attempt, "overtake_earlier", lambda self: None)]


@bug("next series begins early")
def next_series_begins_early() -> list[Patch]:
    """New commands do not wait until the failed series is closed."""
    series_of = Retries._series_of

    def open_series_of(self, group):
        if series_of(self, group).state is _State.CLOSING:
            del self._series[group]
        return series_of(self, group)

    return [(Retries, "_series_of", open_series_of)]


@bug("reply counts while its series closes")
def reply_counts_while_its_series_closes() -> list[Patch]:
    on_reply = Retries.on_reply

    def on_any_reply(self, attempt):
        if (
            attempt.series.state is _State.CLOSING
            and attempt.place in attempt.series.open
            and attempt.reply[:1] != b"-"
        ):
            attempt.series.remove(attempt)
            attempt.deliver(attempt.reply)
        else:
            on_reply(self, attempt)

    return [(Retries, "on_reply", on_any_reply)]


@bug("only the floor acknowledges")
def only_the_floor_acknowledges() -> list[Patch]:
    next_ticket = _Series._next_ticket

    def ticket_with_floor(self):
        self._received.clear()
        return next_ticket(self)

    return [(_Series, "_next_ticket", ticket_with_floor)]


@bug("quiet origin acknowledges nothing")
def quiet_origin_acknowledges_nothing() -> list[Patch]:
    return [(retries, "UNACKNOWLEDGED_BYTES_MAX", math.inf)]


@bug("series stays below an earlier process")
def series_stays_below_an_earlier_process() -> list[Patch]:
    """A node that restarts with a slower clock does not learn the number of its last series."""
    recover = Retries._recover

    def recover_without_learning(self, series, *, since):
        run, self._run = self._run, lambda job, refusal=b"": jobs.append((job, refusal))
        jobs = []
        yield from recover(self, series, since=since)
        self._run, self._last_series = run, series.number
        for job, refusal in jobs:
            run(job, refusal=refusal)
        return b""

    return [(Retries, "_recover", recover_without_learning)]


# --- Eventually consistent databases.


@bug("read is not repeated")
def read_is_not_repeated() -> list[Patch]:
    return [(Retries, "try_repeat_read", lambda self, job, reply, leader: False)]


@bug("read is repeated behind a write")
def read_is_repeated_behind_a_write() -> list[Patch]:
    return [(Pipeline, "writes_behind", lambda self, number, keys: False)]


@bug("wait pops at once")
def wait_pops_at_once() -> list[Patch]:
    return [(pops, "takes_in_two_steps", lambda request, keys: False)]


@bug("unanswered take delivers nothing")
def unanswered_take_delivers_nothing() -> list[Patch]:
    return [(pops, "may_have_effect", lambda reply: False)]


@bug("unanswered take is not repeated")
def unanswered_take_is_not_repeated() -> list[Patch]:
    return [(pops._BlockingPop, "_remove_again", lambda self, words: iter(()))]


@bug("element that is gone is delivered")
def element_that_is_gone_is_delivered() -> list[Patch]:
    take = pops._BlockingPop._take

    def take_anyway(self, token, offer):
        reply = yield from take(self, token, offer)
        return blobs_in(offer)[2] if reply == NULL_2 else reply

    return [(pops._BlockingPop, "_take", take_anyway)]


@bug("offer to a hung node stays")
def offer_to_a_hung_node_stays() -> list[Patch]:
    return [(Reservations, "shorten", lambda self, is_orphaned, until: None)]


@bug("late take ignores reservations")
def late_take_ignores_reservations() -> list[Patch]:
    return [(BlockedCommands, "_is_late_take", lambda self, words: False)]


@bug("unblocked client uses its released offer")
def unblocked_client_uses_its_released_offer() -> list[Patch]:
    return [(blocking.Blocked, "_is_offer_released", lambda self, wait, reply: False)]


@bug("unanswered move is repeated")
def unanswered_move_is_repeated() -> list[Patch]:
    return [(blocking, "is_late", lambda reply: reply.startswith(b"-TIMEOUT"))]
