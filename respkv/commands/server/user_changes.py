"""How a command changes users: it reads them from a majority of the nodes, and writes them to one. Pure.

A user is one record in the shared config, and the latest record wins. Without these rules, a node that has missed a
change would undo it with its next command.

Rule 1: A command begins from a majority's users. Without a majority it fails, and changes nothing.
Rule 2: It replies OK only when a majority has saved its result, and no concurrent command has replaced that.
Rule 3: A command that was overtaken runs again, on the users that the other one has left.
Rule 4: An emergency command, which keeps nothing of a user, is exempt from rule 1, but not from rule 2.
Rule 5: Deleted users are purged by later commands, and only after an exchange with all members. A user that one of them
had created before, and not passed on yet, would otherwise be taken for a purged one.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from typing import Any, Final

from respkv.cluster.state import UNCONFIRMED
from respkv.commands.server.revoking import note_revocations
from respkv.config import baseline, shared_config
from respkv.config.conf_lines import USER
from respkv.config.revocations import BY_COMMAND
from respkv.config.shared_config import SharedConfig, users_in
from respkv.engine.context import Context, Request
from respkv.engine.logins import admits
from respkv.engine.table import find_with_subcommand
from respkv.errors import ClientError, NoQuorumError, Outcome
from respkv.resp.writer import OK
from respkv.transport.steps import Pause, Step, Steps

DELETIONS_KEPT_MAX = 100
ATTEMPTS_MAX: Final = 8
BACKOFF_S: Final = 0.1
"""A command that is overtaken again waits for a random time. Its limit is this, doubled for each attempt."""
BACKOFF_MAX_S: Final = 5.0
_WITHOUT_MAJORITY: Final = ClientError(
    "no majority of the nodes has it. The others may still admit the old login: repeat it there",
    code="TIMEOUT",
    outcome=Outcome.COMMAND_CARRIED_OUT,
).reply()
_OVERTAKEN: Final = ClientError(
    "another command has changed the user at the same time", code="TRYAGAIN", outcome=Outcome.MAY_HAVE_TAKEN_EFFECT
).reply()


def read_users(request: Request, *, is_emergency: bool = False) -> Generator[Step, Any]:
    """Learn a majority's users (rules 1 and 4), and check that they still allow the client this command."""
    context, client = request.context, request.connection
    yield from context.cluster.wait_for_cluster()
    before = context.users.get(client.user.name)
    deletions = shared_config.deleted_users(context.cluster.config)
    peers = yield from context.cluster.exchange_with_peers()
    has_majority = context.cluster.is_majority(peers)
    if has_majority and context.cluster.ring.active <= {context.me, *peers}:
        _purge(context, deletions)
    if before is not None and (user := context.users.get(before.name)) != before:
        command = find_with_subcommand(request.words)
        assert command is not None
        has_lost_login = admits(before, client.login) and not admits(user, client.login)
        if user is None or has_lost_login or user.denial(command, request.words, client.database) is not None:
            said = "the login or the permissions of this connection were revoked"
            raise ClientError(said, code="NOPERM", outcome=Outcome.NOTHING_DONE)
    if not (has_majority or is_emergency):
        advice = ". In an emergency, use ACL DELUSER, or send ACL SETUSER NAME reset RULES from this node's machine"
        raise NoQuorumError("changing users needs a majority of the nodes", outcome=Outcome.NOTHING_DONE, tail=advice)


def _purge(context: Context, deletions: Mapping[str, int]) -> None:
    """Forget deleted users, given the stamps of deletions that all members have saved (rule 5)."""
    config = context.cluster.config
    if len(deletions) <= DELETIONS_KEPT_MAX:
        return
    # The stamp of a user that stands in files tells whether an edit of its line is still current.
    purged = {name: stamp for name, stamp in deletions.items() if not baseline.has(config, USER + name)}
    if len(purged) > DELETIONS_KEPT_MAX and not context.upgrades.obstacle_to_release(shared_config.PURGE_RELEASE):
        context.cluster.adopt(shared_config.without_deleted_users(config, purged))


def write_users(context: Context, changed: Mapping[str, bytes], *, cause: str, way: int = BY_COMMAND) -> Steps:
    """Change users on all nodes (rule 2), given their rules. Those without any are deleted.

    `cause` names the command, and `way` is how the logins that they lose are revoked.
    """
    cluster = context.cluster

    def change(config: SharedConfig) -> SharedConfig:
        revoked = note_revocations(context, changed, way=way)
        config = shared_config.with_users(config, changed, cluster.command_stamp(USER + name for name in changed))
        return shared_config.with_revocations(config, revoked)

    reply = yield from cluster.spread(change, cause=cause)
    if not (yield from cluster.exchange_config()):
        return _WITHOUT_MAJORITY
    held = users_in(cluster.config)
    if any(held.get(name, b"") != rules for name, rules in changed.items()):
        return _OVERTAKEN
    # A majority has the change, so a node that hangs matters no more than one that is down.
    return OK if reply.startswith(UNCONFIRMED) else reply


def repeated(context: Context, attempt: Callable[[int], Steps]) -> Steps:
    """Run a change until no other one overtakes it (rule 3). Its argument is how often it has run before."""
    for number in range(ATTEMPTS_MAX):
        if number > 1:
            # Commands that contradict each other would overtake each other for ever if they all repeated at once.
            yield Pause(context.turn.now + context.rng.uniform(0, min(BACKOFF_S * 2**number, BACKOFF_MAX_S)))
            if not (yield from context.cluster.exchange_config()):
                break
        if (reply := (yield from attempt(number))) != _OVERTAKEN:
            return reply
    return _OVERTAKEN
