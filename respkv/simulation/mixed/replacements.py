"""A machine dies for ever during a mixed load. An operator does what `respkv replace` and `respkv forget` do.

`World` starts the new node, before or after the death.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

import msgspec

from respkv.cluster.members import MemberState
from respkv.simulation.clients import Reader
from respkv.simulation.features import Feature
from respkv.simulation.history import Outcome
from respkv.simulation.process import Process
from respkv.simulation.programs import Program, Programs, Wait, send
from respkv.simulation.world import EARLY_S

RETRY_S: Final = 0.25
STUCK_S: Final = 15.0
"""If a move still waits so long after the load, the operator does what `respkv status` advises: cancel, then leave."""


class Replacement(Programs):
    """Loses the machine that the scenario names, and repeats the operator's commands until it is forgotten."""

    def programs(self) -> list[Program]:
        index = self.world.scenario.replaced
        return [] if index is None else [self._replace(self.world.processes[index])]

    def unanswered(self) -> list[str]:
        """The move may outlast the load. The cluster is not at rest before the dead node is forgotten."""
        return []

    def _replace(self, dead: Process) -> Program:
        world = self.world
        yield self.rng.uniform(0.0, EARLY_S)
        while not self._can_lose_machine():
            yield RETRY_S
            if self.is_over:
                return
        world.trace.note(f"n{dead.index} dies for ever")
        dead.lose()
        dead.wipes.append(world.schedule.now)
        stuck_at = world.schedule.now + STUCK_S
        while not all(_has_forgotten(process, dead=dead) for process in world.present):
            yield RETRY_S
            stuck_at = stuck_at if self.is_over else world.schedule.now + STUCK_S
            if world.nodes():
                through = self.rng.choice(world.nodes())[0]
                yield from self._advance(dead, through=through, may_cancel=world.schedule.now >= stuck_at)

    def _can_lose_machine(self) -> bool:
        """Return False while a node with a copied directory has no vote. Two lost votes of three are no majority."""
        world = self.world
        return Feature.COPIES not in world.scenario.features or all(map(_has_vote, world.present))

    def _advance(self, dead: Process, *, through: Process, may_cancel: bool) -> Program:
        """Send the command that is due, judged by what one node would report to `respkv status`."""
        node, successor, name = through.node, self.world.processes[-1].me, dead.me.encode()
        assert node is not None
        ring = node.cluster.ring
        if dead.me not in ring.places:
            return
        if dead.me not in ring.active:
            yield from self._ask(through, b"FORGET", name)
        elif may_cancel and ring.stage and ring.members[ring.places[dead.me]].weight:
            yield from self._ask(through, b"CANCEL")
        elif may_cancel and successor in ring.places and not ring.members[ring.places[successor]].weight:
            yield from self._ask(through, b"WEIGHT", successor.encode(), b"1")
        elif ring.members[ring.places[dead.me]].weight and successor in ring.places:
            is_up = successor == through.me or node.membership.state_of(successor) is MemberState.UP
            if is_up and isinstance(plan := (yield from self._ask(through, b"LEAVE", name, b"PLAN")), bytes):
                yield from self._ask(through, b"LEAVE", name, b"EPOCH", b"%d" % msgspec.json.decode(plan)["epoch"])

    def _ask(self, process: Process, *words: bytes) -> Generator[Wait, None, object]:
        """Return the reply to a subcommand of RESPKV, or None if it has failed."""
        reader = Reader(self.world, process)
        requests = yield from send(reader, [[b"RESPKV", *words]])
        reader.close()
        return requests[0].reply if requests and requests[0].outcome is Outcome.DONE else None


def _has_forgotten(process: Process, *, dead: Process) -> bool:
    node = process.node
    return node is not None and node.cluster.is_bootstrapped and dead.me not in node.cluster.members


def _has_vote(process: Process) -> bool:
    node = process.node
    if node is None or node.rebuild.lacks_data or process.has_snapshot:
        return False
    named = {member.disk for member in node.cluster.ring.members if member.node == process.me}
    return named <= {"", node.ring_paxos.votes.disk}
