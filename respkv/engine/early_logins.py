"""Checks the logins from before a new node knew the users of its cluster. Pure.

Until it has joined, a node accepts the users of its own configuration, and often that means everybody. So it keeps
what each client has presented, and repeats the login when the users of the cluster arrive.

Rule 1: A connection stays only if the cluster accepts its login, and allows what it is listening to.
Rule 2: Closing a connection does not end a command that has begun, such as an ACL SETUSER that waits for the cluster.
So these commands are checked too, before they resume.
"""

from __future__ import annotations

from typing import Final

from respkv.engine.client import Client, Credentials
from respkv.engine.context import Context
from respkv.engine.table import find_with_subcommand
from respkv.engine.users import DEFAULT, User, Users
from respkv.errors import ClientError
from respkv.pubsub.subscriptions import CHANNEL, PATTERN, SHARD_CHANNEL
from respkv.transport.steps import Steps

_SUBSCRIBING: Final = {CHANNEL: b"SUBSCRIBE", PATTERN: b"PSUBSCRIBE", SHARD_CHANNEL: b"SSUBSCRIBE"}


def note_login(context: Context, client: Client, credentials: Credentials) -> None:
    """Keep the credentials of a client, if this node does not know the users of its cluster yet."""
    if not context.users.knows_cluster:
        client.early_credentials = credentials


def repeat_login(context: Context, client: Client) -> None:
    """Give an early client the rights that it has in the cluster, or close it (rule 1)."""
    credentials, client.early_credentials = client.early_credentials, None
    if credentials is None or not client.authenticated:
        return
    before, user = client.user, _user_for(context.users, client.user.name, credentials)
    # The rest of a running transaction outlives the connection, and uses this user. A new one may do nothing.
    client.set_user(user or User(before.name))
    has_lost_rights = _may_lack_rights(client.user, of=before)
    if user is None or (has_lost_rights and client.pending) or not _may_listen(context, client):
        if client.id in context.clients:
            said = "it connected before this node had joined, and the cluster's users do not allow its login or command"
            context.turn.events.append(("notice", f"closing client {client.address}: {said}"))
            context.close_client(client.id)
    elif has_lost_rights and client.transaction is not None:
        client.transaction_failed = True


def guarded(context: Context, client: Client, steps: Steps) -> Steps:
    """Run the steps of a command, and end them if the cluster gives its client fewer rights (rule 2)."""
    before, is_checked = client.user, False
    try:
        step = next(steps)
        while True:
            value, failure = None, None
            try:
                value = yield step
            except ClientError as error:
                failure = error
            if context.users.knows_cluster and not is_checked:
                is_checked = True
                repeat_login(context, client)
                if _may_lack_rights(client.user, of=before):
                    raise ClientError("this node has joined a cluster with other users", code="NOPERM")
            step = steps.send(value) if failure is None else steps.throw(failure)
    except StopIteration as stop:
        reply: bytes = stop.value
        return reply
    finally:
        # The traceback of the error refers to this frame, so keeping it would be a reference cycle.
        failure = None
        steps.close()


def _user_for(users: Users, name: bytes, credentials: Credentials) -> User | None:
    """Return the user that these credentials log in now. `name` is the one that they logged in before."""
    for named in map(users.get, credentials.certificate_names):
        if named is not None and named.is_on:
            return named
    user = users.get(name)
    if user is None or not user.is_on:
        return None
    if name == DEFAULT and not users.shares_password:
        # Only the `requirepass` of this node applies, as it did at the login.
        return user
    return user if credentials.password is not None and user.accepts(credentials.password) else None


def _may_lack_rights(user: User, *, of: User) -> bool:
    return user.is_restricted and user.selectors != of.selectors


def _may_listen(context: Context, client: Client) -> bool:
    """Return whether the user of a client may run the commands because of which it gets messages."""
    lines = [[_SUBSCRIBING[kind], name] for kind, name in client.topics]
    if client in context.monitors:
        lines.append([b"MONITOR"])
    if client.tracking is not None:
        lines.append([b"CLIENT", b"TRACKING", b"ON"])
    for words in lines:
        command = find_with_subcommand(words)
        assert command is not None
        if client.user.denial(command, words, client.database) is not None:
            return False
    return True
