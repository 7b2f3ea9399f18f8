"""Applies the rules of `consensus.ledgers` to a batch of commands, before and after it runs. Pure."""

from __future__ import annotations

import msgspec

from respkv.consensus.ledgers import Ledgers, keep
from respkv.consensus.tickets import Ledger, Ticket
from respkv.coordinator.rpc import LEADER_TIMED_OUT
from respkv.leader.batching import CommandBatch
from respkv.leader.internal_names import CLOSE
from respkv.leader.jobs import Job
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


def need_proposal(jobs: list[Job]) -> bool:
    """Return whether commands that have changed no key have had another effect: closed a series, or published."""
    for job in jobs:
        if job.words[0] == CLOSE:
            return True
        if job.events and job.numbered is not None and any(len(event) == 3 for event in job.events):
            return True
    return False


def keep_replies(jobs: list[Job]) -> None:
    for job in jobs:
        numbered = job.numbered
        if numbered is not None and numbered.number and numbered.ledger is not None:
            keep(numbered.ledger, numbered.number, job.reply)


def close_series(jobs: list[Job], ledgers: Ledgers, now: float) -> None:
    """Answer the requests to close a series. The ledgers must have the replies of the whole batch."""
    for job in jobs:
        if job.words[0] == CLOSE and not job.reply.startswith(b"-"):
            ledger = ledgers.close(job.words[2].decode(), int(job.words[3]), now)
            job.reply = bulk(msgspec.msgpack.encode(ledger))
