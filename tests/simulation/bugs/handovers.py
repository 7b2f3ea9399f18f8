"""Planted bugs in the change of leaders when a node stops or returns."""

from __future__ import annotations

from respkv.leader.executor import Executor
from respkv.node.membership import handover
from respkv.node.membership.handover import Handover, Unfinished
from tests.simulation.bug import STRICT, Patch, bug


@bug("stopping leader overlaps", faults=("term",), directives=STRICT)
def stopping_leader_overlaps() -> list[Patch]:
    """A leader hands over while it still runs commands."""
    return [(Executor, "is_idle", lambda self, partition: True)]


@bug("returning leader overlaps", faults=("term",), directives=STRICT)
def returning_leader_overlaps() -> list[Patch]:
    """A node that is back leads before the former leaders know of it."""
    return [(Handover, "take_over", lambda self: None)]


@bug("reservations left behind", faults=("term",), directives=STRICT)
def reservations_left_behind() -> list[Patch]:
    """The new leader begins while the former one has reserved keys."""
    return [
        (
            handover,
            "Unfinished",
            lambda has_commands, _, needs_replicas: Unfinished(has_commands, False, needs_replicas),
        )
    ]
