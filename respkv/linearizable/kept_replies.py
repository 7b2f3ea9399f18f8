"""Applies the rules of `consensus.ledgers` to a batch of commands, before and after it runs. Pure."""

from __future__ import annotations

import math

import msgspec

from respkv.consensus.ledgers import WINDOW_BYTES, Ledgers, keep
from respkv.consensus.tickets import Ledger, Ticket
from respkv.coordinator.rpc import LEADER_TIMED_OUT
from respkv.ids import NodeId
from respkv.keyspace.events import Message
from respkv.leader.batching import CommandBatch
from respkv.leader.internal_names import CLOSE
from respkv.leader.jobs import NO_ITEMS, Job
from respkv.resp.writer import bulk


def admit(batch: CommandBatch, ledgers: Ledgers, now: float) -> None:
    """Give each numbered command its ledger, and drop the commands of closed series."""
    ticket: Ticket | None = None
    ledger: Ledger | None = None
    for job in batch.jobs:
        numbered = job.numbered
        if numbered is not None:
            if numbered.ticket is not ticket:
                ticket = numbered.ticket
                ledger = ledgers.admit(ticket, now)
            numbered.ledger = ledger
    # A later command of the batch may have begun the next series, so this needs a second pass.
    if late := [job for job in batch.jobs if job.is_abandoned()]:
        batch.keep_only([job for job in batch.jobs if not job.is_abandoned()])
        for job in late:
            job.fail(LEADER_TIMED_OUT)


def take_deferred(batch: CommandBatch, ledgers: Ledgers) -> list[Job]:
    """Remove and return the commands that wait until their origin acknowledges replies (rule 6 of `ledgers`).

    If it never does, they fail at their deadline, and the origin closes its series. Reads may have no ticket, so all
    later commands from the same node wait too.
    """
    full = ledgers.larger_than(WINDOW_BYTES)
    if not full:
        return NO_ITEMS
    sources: set[NodeId] = set()
    running: list[Job] = []
    deferred: list[Job] = []
    for job in batch.jobs:
        numbered = job.numbered
        if numbered is not None and numbered.number and numbered.ticket.origin in full and job.write_by < math.inf:
            sources.add(job.source())
        (deferred if job.source() in sources and job.words[0] != CLOSE else running).append(job)
    batch.keep_only(running)
    return deferred


def need_proposal(jobs: list[Job]) -> bool:
    """Return whether commands that have changed no key have had another effect: closed a series, or published."""
    for job in jobs:
        if job.words[0] == CLOSE:
            return True
        if job.events and job.numbered is not None and _messages_of(job):
            return True
    return False


def _messages_of(job: Job) -> list[Message]:
    return [event for event in job.events if len(event) == 3]


def keep_replies(jobs: list[Job]) -> None:
    for job in jobs:
        numbered = job.numbered
        if numbered is not None and numbered.number and numbered.ledger is not None:
            keep(numbered.ledger, numbered.number, job.reply)
            if job.events and (messages := _messages_of(job)):
                numbered.ledger.messages[numbered.number] = messages


def settle_messages(batch: CommandBatch, *, is_late: bool) -> None:
    """Decide who publishes the messages of a decided batch: this node, or the origins (rule 5 of `ledgers`).

    After a late round, another leader may have closed their series already. So those commands fail here.
    """
    for job in [job for job in batch.jobs if job.events]:
        numbered = job.numbered
        if numbered is None or numbered.ledger is None or numbered.number not in numbered.ledger.messages:
            continue
        if is_late or job.is_abandoned():
            batch.keep_only([other for other in batch.jobs if other is not job])
            job.fail(LEADER_TIMED_OUT)
        else:
            del numbered.ledger.messages[numbered.number]


def close_series(jobs: list[Job], ledgers: Ledgers, now: float) -> None:
    """Answer the requests to close a series. The ledgers must have the replies of the whole batch."""
    for job in jobs:
        if job.words[0] == CLOSE and not job.reply.startswith(b"-"):
            ledger = ledgers.close(job.words[2].decode(), int(job.words[3]), now)
            job.reply = bulk(msgspec.msgpack.encode(ledger))
