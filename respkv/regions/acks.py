"""Find out which other regions have received all writes that this region made before a given time, for WAIT. Pure.

The node of the waiting client polls all nodes of its region for the age of their oldest unacknowledged write. So the
other nodes keep no state for a waiting client.

Rule 1: a node confirms nothing for a region while it has hints for that region, or has yet to run a comparison that
repairs lost writes there. It cannot tell how old these writes are, because it may have restarted.
Rule 2: all nodes must agree on which nodes are unreachable. Only then has each of them scheduled the comparison that
delivers the writes which an unreachable node had not relayed yet.
Rule 3: each partition needs a reachable replica. Otherwise no node would run that comparison for it.
"""

from __future__ import annotations

import math
from collections.abc import Generator
from typing import Any, Final

import msgspec

from respkv.coordinator.coordinator import Coordinator
from respkv.coordinator.route_table import RouteTable
from respkv.ids import NodeId
from respkv.transport.rpc_methods import NOTHING, RpcHandler, RpcMethod, packed
from respkv.transport.steps import Pause, RpcRequest, Step

PAUSE_MIN_S, PAUSE_MAX_S = 0.005, 0.25
PAUSE_RATIO = 0.1
"""The pause before the next poll, as a fraction of the time waited so far."""


class Unacknowledged(msgspec.Struct, frozen=True, array_like=True):
    """A node's answer to `UNACKNOWLEDGED`: how far the other regions lag behind its writes."""

    ages_s: dict[str, float]
    """For each other region, the age of the oldest write that it has not acknowledged. Negative if there is no such
    write, and infinite if the age is unknown (rule 1)."""
    reachable: list[str]
    """The nodes of its own region that the answering node can reach."""
    wall_ms: int


UNACKNOWLEDGED: Final = RpcMethod("unacknowledged", argument=NOTHING, answer=packed(Unacknowledged))


def rpc_handler(coordinator: Coordinator) -> RpcHandler:
    def serve(request: RpcRequest, _: None) -> None:
        relay, table, now = coordinator.relay, coordinator.table, coordinator.turn.now
        missed = relay.missed_since()
        ages_s = {
            region: math.inf if missed[region] < math.inf else now - since
            for region, since in relay.sent_since().items()
        }
        answer = Unacknowledged(ages_s, sorted(table.near & table.reachable), coordinator.turn.wall_ms)
        request.answer(UNACKNOWLEDGED.encode_answer(answer))

    return UNACKNOWLEDGED.served_by(serve)


def _hold_all(nodes: list[NodeId], table: RouteTable) -> bool:
    """Return whether these nodes together have a replica of each partition of their region (rule 3)."""
    unreachable = (table.whole.holders & table.near).difference(nodes)
    return not unreachable or not any(
        each.present and unreachable.issuperset(each.present) for each in table.ring.placements_of_sets
    )


def wait_for_regions(coordinator: Coordinator, wanted: int, *, deadline: float) -> Generator[Step, Any, int]:
    """Wait until this many other regions have all earlier writes of this one, or until the deadline.

    Returns the number of regions that have these writes.
    """
    turn = coordinator.turn
    began_at = turn.now
    confirmed: set[str] = set()
    while len(confirmed) < min(wanted, len(coordinator.table.far_regions)) and turn.now < deadline:
        # During the first pause the writes of this turn are sent, so the first poll covers them.
        pause_s = min(max(PAUSE_RATIO * (turn.now - began_at), PAUSE_MIN_S), PAUSE_MAX_S)
        yield Pause(min(turn.now + pause_s, deadline))
        table, waited_s = coordinator.table, turn.now - began_at
        nodes = sorted(table.near & table.reachable)
        timeout_s = min(max(deadline - turn.now, PAUSE_MIN_S), coordinator.request_timeout_s)
        answers = yield from UNACKNOWLEDGED.ask(nodes, None, timeout_s=timeout_s)
        agree = not answers.failed() and all(answer.reachable == nodes for answer in answers.good.values())
        if nodes and agree and _hold_all(nodes, table):
            confirmed.update(
                region
                for region in table.far_regions
                if all(answer.ages_s.get(region, math.inf) < waited_s for answer in answers.good.values())
            )
    return len(confirmed)
