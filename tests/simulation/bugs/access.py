"""Bugs in the rules by which commands change users."""

from __future__ import annotations

from respkv.cluster.state import ClusterState
from respkv.commands.server import acl, user_changes
from respkv.engine import acl as enforcing
from respkv.engine import logins
from respkv.node.edits import polling
from respkv.resp.writer import OK
from tests.simulation.bug import Patch, bug


@bug("minority changes users")
def minority_changes_users() -> list[Patch]:
    """Every command counts as an emergency, so it begins from the users of a node that is cut off."""
    return [(acl, "read_users", lambda request, **_: user_changes.read_users(request, is_emergency=True))]


@bug("overtaken command replies OK")
def overtaken_command_replies_ok() -> list[Patch]:
    """A command does not run again when a concurrent one has replaced its result."""

    def once(_context, attempt):
        yield from attempt(0)
        return OK

    return [(acl, "repeated", once)]


@bug("missed revocation closes nothing")
def missed_revocation_closes_nothing() -> list[Patch]:
    """A node keeps the logins that were revoked while it was down or cut off."""
    return [(enforcing, "close_missed_logins", lambda _: None)]


@bug("timely revocation closes connections")
def timely_revocation_closes_connections() -> list[Patch]:
    """Every revocation counts as missed."""
    return [(logins, "LATE_S", -1.0)]


@bug("data overtakes a revocation")
def data_overtakes_a_revocation() -> list[Patch]:
    """A node sends its users only when a frame of the peer shows that they differ."""
    return [(ClusterState, "send_users", lambda *_: None)]


@bug("rollout undoes a command")
def rollout_undoes_a_command() -> list[Patch]:
    """A member ignores that a command has ended the same proposal on another one."""
    return [(polling, "OVERRULED", None)]
