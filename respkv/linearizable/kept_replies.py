"""The leader's side of retries: it records which commands have run, so that none runs twice. Pure.

The node of a client (the *origin*) numbers its commands in a *series*. Their replies are kept in that series' *ledger*,
which every proposal carries to the replicas. After a failure, the origin *closes* the series, reads the ledger, and
repeats only what has not run (`consensus.ledgers`, `engine.retries`). `leadership` takes these steps for each batch:

1. Before the commands run: `admit` and `take_deferred` remove those that must not run, or not yet.
2. Before the proposal: `keep_replies` and then `close_series`. So replies become durable together with their writes.
3. After a majority has accepted it: `settle_messages`.

A batch that changes no key usually has no proposal (see `need_proposal`). Its replies are then kept only in memory
until the next one, which is enough, because repeating such a command does no harm.
"""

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
    """Give each numbered command its ledger, and fail those of closed series, which the origin may have repeated."""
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
    """Remove and return the commands whose ledger is full. They wait until their origin acknowledges replies.

    If it never does, they fail at their deadline, and the origin closes its series. Reads may have no ticket, so all
    later commands from the same node wait too.
    """
    full = ledgers.larger_than(WINDOW_BYTES)
    if not full:
        return NO_ITEMS
    waiting_nodes: set[NodeId] = set()
    running: list[Job] = []
    deferred: list[Job] = []
    for job in batch.jobs:
        numbered = job.numbered
        needs_room = numbered is not None and numbered.keeps_reply() and numbered.ticket.origin in full
        has_deadline = job.write_by < math.inf  # Without one, it could wait for ever.
        if needs_room and has_deadline:
            waiting_nodes.add(job.source())
        if job.source() in waiting_nodes and job.words[0] != CLOSE:
            deferred.append(job)
        else:
            running.append(job)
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
    return [event for event in job.events if isinstance(event, Message)]


def keep_replies(jobs: list[Job]) -> None:
    """Enter the replies of commands that have run into their ledgers, with the pub/sub messages that they publish."""
    for job in jobs:
        numbered = job.numbered
        if numbered is not None and numbered.keeps_reply() and numbered.ledger is not None:
            keep(numbered.ledger, numbered.number, job.reply)
            if job.events and (messages := _messages_of(job)):
                numbered.ledger.messages[numbered.number] = messages


def settle_messages(batch: CommandBatch, *, is_late: bool) -> None:
    """Decide who publishes the pub/sub messages of a batch that a majority has accepted.

    Normally this node does, and removes them from the ledger. But an origin that closes its series publishes those that
    it finds there, and if the majority `is_late`, it may have done so through another leader. Such a command fails here
    without publishing, and its origin takes the reply and the messages from the ledger.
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
            origin, series = job.words[2].decode(), int(job.words[3])
            ledger = ledgers.close(origin, series, now)
            job.reply = bulk(msgspec.msgpack.encode(ledger))
