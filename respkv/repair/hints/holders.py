"""Find out which nodes may hold hints for replicas that have returned. Pure.

After a restart, a network partition or a time with a full disk, a replica lacks the writes that other nodes keep for it
as hints. Until they are delivered, R replicas may all lack an acknowledged write. A command that reads a key before it
writes it therefore also asks the nodes that may hold such hints.

Rule 1: nodes are asked directly, because gossip is late and shortens long lists.
Rule 2: as long as any node cannot reach a replica, new hints for it may be stored anywhere. So all nodes count as
holders until two rounds in a row found the replica reachable from everywhere.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from respkv.coordinator.operations import Operations
from respkv.ids import NodeId
from respkv.storage.hints import HintBook
from respkv.transport.rpc_methods import NOTHING, RpcHandler, RpcMethod, packed
from respkv.transport.steps import RpcRequest, Steps
from respkv.transport.turn import Turn

ROUND_INTERVAL_S = 0.5


class HintsHeld(msgspec.Struct, array_like=True):
    """A node's answer to the RPC "hints-held"."""

    owners: list[str]
    """The nodes for which it holds hints."""
    unreachable: list[str]
    """The members that it cannot reach."""


HINTS_HELD: Final = RpcMethod("hints-held", argument=NOTHING, answer=packed(HintsHeld))


class HintHolders:
    """Polls all live nodes for their hints, from the time a node returns until no hints for live nodes are left."""

    def __init__(
        self, *, me: NodeId, turn: Turn, operations: Operations, hints: HintBook, on_change: Callable[[], None]
    ) -> None:
        """`on_change` is called when `holders` has changed."""
        self._me = me
        self._turn = turn
        self._operations = operations
        self._hints = hints
        self._on_change = on_change
        self._members: frozenset[NodeId] = frozenset()
        self._usable: frozenset[NodeId] = frozenset()
        self._refusing: frozenset[NodeId] = frozenset()
        self._doubted: frozenset[NodeId] = frozenset()
        """Nodes that some node could not reach in the last round."""
        self._is_asking = False
        self._due = math.inf
        self.holders: Mapping[NodeId, frozenset[NodeId]] = {}
        """For each live node that may lack writes: the nodes that may hold hints for it."""

    def see(self, members: frozenset[NodeId], usable: frozenset[NodeId], *, refusing: frozenset[NodeId]) -> None:
        """Record which nodes are reachable now, and which of them store no writes. If one is back, start polling."""
        self._members = members
        if usable - self._usable - {self._me} or usable & (self._refusing - refusing):
            self._doubted = usable
            self._due = self._turn.now
            self.holders = dict.fromkeys(usable, usable - {self._me})
        self._usable, self._refusing = usable, refusing

    def tick(self) -> None:
        self._due = math.inf
        self._is_asking = True
        self._operations.start(self._ask())

    def next_due(self) -> float:
        return math.inf if self._is_asking else self._due

    def _ask(self) -> Steps:
        others = self._usable - {self._me}
        answers = yield from HINTS_HELD.ask(sorted(others), None)
        self._is_asking = False
        if self._due < math.inf:
            # A node has returned since this round began.
            return b""
        held = answers.good
        silent = frozenset(others - held.keys())
        unreachable = frozenset(node for answer in held.values() for node in answer.unreachable) & self._usable
        doubted, self._doubted = self._doubted | unreachable, unreachable
        holders = {
            owner: others if owner in doubted else silent | {node for node in held if owner in held[node].owners}
            for owner in self._usable
        }
        self.holders = {owner: nodes for owner, nodes in holders.items() if nodes}
        if self.holders:
            self._due = self._turn.now + ROUND_INTERVAL_S
        self._on_change()
        return b""

    def rpc_handlers(self) -> list[RpcHandler]:
        return [HINTS_HELD.served_by(self._serve)]

    def _serve(self, request: RpcRequest, _: None) -> None:
        request.answer(
            HINTS_HELD.encode_answer(HintsHeld(list(self._hints.rows), sorted(self._members - self._usable)))
        )
