"""Checks that the nodes of blocked clients still run, before a batch pops elements for them. Pure.

In a linearizable database a pop is final. A client may have waited for seconds, and if its node has hung meanwhile, the
element would be lost. The check comes before the batch, so a push and the pops that it causes stay one write.

Rule 1: A node is not asked if it has sent a wait or answered a check since shortly before the last batch. So a busy
queue needs no checks.
Rule 2: The waits of a node that does not answer in time are sent back, and it retries them if it still runs.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final

from respkv.coordinator.coordinator import Coordinator
from respkv.coordinator.rpc import WAITS
from respkv.ids import NodeId
from respkv.leader.batching import CommandBatch
from respkv.leader.blocked import BlockedCommands
from respkv.leader.internal_names import ELSEWHERE, WAIT
from respkv.transport.steps import Step

FRESH_S: Final = 0.02
"""How long a node counts as running after it was heard, besides the duration of the last batch."""
ANSWER_TIMEOUTS: Final = 0.2
"""How long the batch waits for the answers, in units of `request-timeout`. The round trip to a far node is added."""


def check_nodes(
    nodes: list[NodeId], batch: CommandBatch, *, waits: BlockedCommands, coordinator: Coordinator
) -> Generator[Step, Any]:
    """Ask some nodes whether they run, and send back the waits of those that do not answer."""
    round_trip_s = max([coordinator.deadlines.far_peers.get(node, 0.0) for node in nodes])
    answers = yield from WAITS.ask(
        nodes, None, timeout_s=ANSWER_TIMEOUTS * coordinator.request_timeout_s + round_trip_s
    )
    for node in answers.good:
        waits.note_heard(node, coordinator.turn.now)
    silent = set(nodes).difference(answers.good)
    if not silent:
        return
    waits.send_back_linearizable(silent)
    kept = []
    for job in batch.jobs:
        if job.words[0] == WAIT and job.waiting_node() in silent:
            job.reply = ELSEWHERE
            job.finish()
        else:
            kept.append(job)
    batch.keep_only(kept)
