"""Makes a database linearizable, or available again. Pure.

The ring says which databases are linearizable, so all nodes agree on it, and it cannot change during a vote on members.

    close    all members refuse the writes of their clients to the database, until the next ring
    count    a moment later, none of them has a key of it
    choose   the next ring, and wait until all members use it

The keys of the two kinds have different prefixes. So even a write that has slipped through cannot merge into a key of
the other kind.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Mapping
from functools import partial
from typing import Annotated, Any, Final

import msgspec

from respkv import formats
from respkv.cluster.ring_paxos import RingPaxos
from respkv.databases import DATABASES
from respkv.errors import ClientError
from respkv.ids import NodeId
from respkv.repair.local_node import LocalNode
from respkv.resp.writer import OK
from respkv.transport.rpc_methods import RpcHandler, RpcMethod, packed
from respkv.transport.steps import Pause, RpcRequest, Step, Steps

CLOSED_S: Final = 10.0
"""How long a database stays closed if the node that changes it has died."""
PAUSE_S: Final = 0.1
"""The time for writes that are on their way."""


class Closing(msgspec.Struct, array_like=True):
    """Closes a database while the ring of an epoch is in use, or opens it again."""

    database: Annotated[int, msgspec.Meta(ge=0, lt=DATABASES)]
    epoch: int
    is_closed: bool


class Holding(msgspec.Struct, array_like=True):
    """The epoch of a node's routes, and how many keys of the database it has."""

    epoch: int
    keys_count: int


CLOSE: Final = RpcMethod("close-database", argument=packed(Closing), answer=packed(Holding))


class ConsistencyChanges:
    """Changes the consistency of databases."""

    def __init__(self, local: LocalNode, ring_paxos: RingPaxos) -> None:
        self._local = local
        self._ring_paxos = ring_paxos
        self._closed: dict[int, tuple[int, float]] = {}
        """For each closed database: in which epoch, and until when."""

    def closed(self) -> Collection[int]:
        """Return the databases whose clients may not write at present. Each turn asks."""
        if self._closed:
            epoch, now = self._local.table.ring.epoch, self._local.turn.now
            self._closed = {number: each for number, each in self._closed.items() if each[0] >= epoch and each[1] > now}
        return self._closed

    def change(self, wanted: Mapping[int, bool]) -> Steps:
        """Make databases linearizable (true) or available, in one ring. Raises a ClientError that says why not."""
        local = self._local
        if any(wanted.values()):
            yield from local.upgrades.require(formats.DATABASES, "a linearizable database")
        ring = local.cluster.ring
        switched = [each for each, is_linearizable in wanted.items() if (each in ring.linearizable) != is_linearizable]
        if not switched:
            return OK
        # A node that has left may be gone. While it runs, it still serves clients.
        members = sorted(ring.active | (ring.places.keys() & local.membership.prompt()))
        closings = [Closing(each, ring.epoch, is_closed=True) for each in switched]
        try:
            for closing in closings:
                yield from self._ask(members, closing)
            yield Pause(local.turn.now + PAUSE_S)
            for closing in closings:
                yield from self._check_empty(members, closing)
            yield from self._ring_paxos.choose(ring.with_consistency(switched))
        except ClientError:
            for database in switched:
                yield CLOSE.to(members, Closing(database, ring.epoch, is_closed=False))
            raise
        return (yield from self._spread(members, closings[0]))

    def _check_empty(self, members: list[NodeId], closing: Closing) -> Generator[Step, Any, None]:
        held = yield from self._ask(members, closing)
        if holders := [node[:8] for node, each in held.items() if each.keys_count]:
            raise ClientError(
                f"database {closing.database} has keys on {', '.join(holders)}, and its consistency can only change "
                "while it is empty. Copy it to another database with `respkv import --into`, or use FLUSHDB"
            )

    def _ask(self, members: list[NodeId], closing: Closing) -> Generator[Step, Any, dict[NodeId, Holding]]:
        answers: dict[NodeId, Any] = dict.fromkeys(members)
        if live := [node for node in members if node in self._local.live.usable()]:
            answers |= yield CLOSE.to(live, closing)
        if away := [node[:8] for node, answer in answers.items() if not isinstance(answer, Holding)]:
            raise ClientError(
                f"all members must be up to change the consistency of a database, but {', '.join(away)} did not "
                "answer; nothing was changed"
            )
        return answers

    def _spread(self, members: list[NodeId], closing: Closing) -> Steps:
        turn = self._local.turn
        deadline = turn.now + CLOSED_S / 2
        while members and turn.now < deadline:
            yield Pause(turn.now + PAUSE_S / 10)
            answers = yield CLOSE.to(members, closing)
            members = [node for node, each in answers.items() if getattr(each, "epoch", 0) <= closing.epoch]
        if members:
            names = ", ".join(node[:8] for node in members)
            return b"-TIMEOUT the change is decided, but not confirmed by %b\r\n" % names.encode()
        return OK

    def rpc_handlers(self) -> list[RpcHandler]:
        return [CLOSE.served_by(self._serve)]

    def _serve(self, request: RpcRequest, closing: Closing) -> None:
        local = self._local
        if closing.is_closed:
            self._closed[closing.database] = closing.epoch, local.turn.now + CLOSED_S
        else:
            self._closed.pop(closing.database, None)
        live = local.store.key_counts.live
        count = sum(sum(live[each.start : each.stop]) for each in local.store.layout.ranges_of(closing.database))
        # Once CONFIG SET has replied, no node may start again with the former ring.
        answer = CLOSE.encode_answer(Holding(local.table.ring.epoch, count))
        local.cluster.when_ring_saved(partial(request.answer, answer))
