"""Asks the leader of a database to step down, for SENTINEL FAILOVER. `node.membership.handover` carries that out."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from respkv import formats
from respkv.coordinator.route_table import ranked_partitions
from respkv.databases import DATABASES
from respkv.engine.context import Context
from respkv.errors import ClientError, Outcome, QuorumTimeoutError
from respkv.transport.rpc_methods import RAW, RpcMethod, packed
from respkv.transport.steps import Steps

_Database = Annotated[int, msgspec.Meta(ge=0, lt=DATABASES)]
STEP_DOWN: Final[RpcMethod[int, bytes]] = RpcMethod("step-down", argument=packed(_Database), answer=RAW)
"""The answer is the reply for the client."""
STEP_DOWN_TIMEOUTS: Final = 3
"""How long a leader takes at most to step down, in units of `request-timeout`."""


def move_leader(context: Context, database: int) -> Steps:
    """Move the leader of a database in this region, or the only leader of a linearizable one."""
    table = context.coordinator.table
    if not table.ring.epoch:
        raise ClientError("this node belongs to no cluster yet", outcome=Outcome.NOTHING_DONE)
    if not context.upgrades.is_read_by_all(formats.FAILOVERS):
        raise ClientError("a failover needs all nodes to be upgraded (see respkv status)", outcome=Outcome.NOTHING_DONE)
    # In an older format the databases have no replicas yet, and all names stand for the leader of database 0.
    database = database if table.ring.single_leader_count else 0
    partition = ranked_partitions(table.ring, database)[0]
    if not table.routes[partition].has_quorum():
        raise ClientError("No suitable replica to promote", code="NOGOODSLAVE")
    leader = table.first_live[partition]
    timeout_s = (STEP_DOWN_TIMEOUTS + 1) * context.coordinator.request_timeout_s
    answers = yield STEP_DOWN.to([leader], database, timeout_s=timeout_s)
    reply: bytes | None = answers[leader]
    if reply is None:
        raise QuorumTimeoutError(f"node {leader[:8]} has not answered, and may still step down")
    return reply
