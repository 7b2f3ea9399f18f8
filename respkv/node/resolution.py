"""Finds the command that a client has sent, or the reason why it cannot run. Pure."""

from __future__ import annotations

from typing import Final

from respkv.commands.acl import check
from respkv.engine.client import Client
from respkv.engine.context import Context
from respkv.engine.spec import Command
from respkv.engine.table import unknown_command, unknown_subcommand
from respkv.errors import ArgumentCountError, ClientError
from respkv.node.redirects import check_membership, check_place, is_redirected

SUBSCRIBING: Final = frozenset(("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE"))
"""Commands that are confirmed even after CLIENT REPLY OFF."""
FOR_SUBSCRIBERS: Final = SUBSCRIBING | {"PING", "QUIT", "RESET"}
"""The only commands that a subscriber may send in RESP2."""


def resolve(command: Command | None, arguments: list[bytes], client: Client, context: Context) -> Command:
    """Return the command or subcommand. Raises the ClientError that Redis would reply with."""
    if command is None:
        raise unknown_command(arguments)
    if command.subcommands and len(arguments) > 1:
        found = command.subcommands.get(arguments[1].upper())
        if found is None:
            raise unknown_subcommand(command, arguments[1])
        command = found
    if not command.accepts(len(arguments)):
        raise ArgumentCountError(command.name.encode())
    if not client.authenticated and "no_auth" not in command.flags:
        if not context.users.is_open:
            raise ClientError("Authentication required.", code="NOAUTH")
        client.set_user(context.users.default)
    if client.is_restricted:
        check(context, client, command, arguments)
    if client.is_only_subscriber and command.name not in FOR_SUBSCRIBERS:
        allowed = "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET"
        raise ClientError(f"Can't execute '{command.shown_name}': only {allowed} are allowed in this context")
    if not context.cluster.is_founded:
        check_membership(context, client, command)
    if is_redirected(context, client):
        check_place(context, client, command, arguments)
    return command
