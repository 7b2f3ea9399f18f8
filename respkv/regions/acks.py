"""Find out which other regions have all that the nodes of this one had written before some moment. Pure.

The nodes are asked again and again how old their oldest write on the way is, so they keep nothing for those who wait.

Rule 1: a node with hints for a region, or that owes it a comparison, confirms nothing. It cannot tell how old these
writes are, because it may have restarted.
Rule 2: all nodes must agree on who is away. Only then do they owe the comparisons for what that node had not sent yet.
Rule 3: each partition needs a replica among the others. Otherwise nobody owes its comparison.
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
"""The pause before the next question, as a part of the time that was waited so far."""


class Unacknowledged(msgspec.Struct, frozen=True, array_like=True):
    """A node's answer."""

    ages_s: dict[str, float]
    """For each other region: of the oldest write that it may lack. Negative if there is none."""
    reachable: list[str]
    """The nodes of its own region that it reaches."""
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
    """Return whether some nodes have a replica of each partition of their region (rule 3)."""
    away = (table.whole.holders & table.near).difference(nodes)
    return not away or not any(each.present and away.issuperset(each.present) for each in table.ring.placements_of_sets)


def wait_for_regions(coordinator: Coordinator, wanted: int, *, deadline: float) -> Generator[Step, Any, int]:
    """Wait until this many other regions have all earlier writes of this one, or until the deadline.

    Returns how many have them.
    """
    turn = coordinator.turn
    began_at = turn.now
    confirmed: set[str] = set()
    while len(confirmed) < min(wanted, len(coordinator.table.far_regions)) and turn.now < deadline:
        # The first pause also lets the writes of this turn leave.
        pause_s = min(max(PAUSE_RATIO * (turn.now - began_at), PAUSE_MIN_S), PAUSE_MAX_S)
        yield Pause(min(turn.now + pause_s, deadline))
        table, waited_s = coordinator.table, turn.now - began_at
        nodes = sorted(table.near & table.reachable)
        timeout_s = min(max(deadline - turn.now, PAUSE_MIN_S), coordinator.request_timeout_s)
        answers = (yield UNACKNOWLEDGED.to(nodes, None, timeout_s=timeout_s)).values()
        agree = all(isinstance(answer, Unacknowledged) and answer.reachable == nodes for answer in answers)
        if nodes and agree and _hold_all(nodes, table):
            confirmed.update(
                region
                for region in table.far_regions
                if all(answer.ages_s.get(region, math.inf) < waited_s for answer in answers)
            )
    return len(confirmed)
