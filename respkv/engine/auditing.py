"""Decides what the audit log says about a login, a refusal or a command. Pure.

Rule: An argument is logged only if the declaration of its command allows that (`Command.audited`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from respkv.config.quoting import printable
from respkv.engine.audit_log import Entry
from respkv.engine.client import Client
from respkv.engine.context import Context
from respkv.engine.slowlog import HIDDEN, shortened, without_secrets
from respkv.engine.spec import Command
from respkv.engine.table import COMMANDS
from respkv.leader.script_cache import AuditedCall

SCRIPT: Final = "script"
"""The address of a call in a script."""


def only_with(*options: bytes) -> Callable[[list[bytes]], list[bytes]]:
    """Return the `audited` of a command that changes something only with one of these words."""
    return lambda words: words if any(word.upper() in options for word in words[1:3]) else []


def unless_last(option: bytes) -> Callable[[list[bytes]], list[bytes]]:
    """Return the `audited` of a command that changes nothing if it ends with this word."""
    return lambda words: [] if words[-1].upper() == option else words


def audit_login(context: Context, client: Client, command: bytes = b"") -> None:
    """Note that a password or a certificate was accepted."""
    if client.is_audited:
        words = [command.upper()] if command else []
        context.audit.add_login(Entry("login", client.user.name, client.address, client.database, words))


def audit_refusal(
    context: Context, reason: str, name: bytes, *, command: bytes, user: bytes, address: str, database: int | None
) -> None:
    """Note an event of ACL LOG. `name` is what was refused."""
    words = tuple(command.upper().split(b"|")) if command else ()
    entry = Entry("denied", user, address, database, words, (("reason", reason),))
    if reason in {"auth", "tls-cert"}:
        # A name that is no user is often a password.
        entry = entry._replace(event="auth-failed", user=user if context.users.get(user) else None)
    else:
        is_hidden = context.turn.hides_user_data and reason in {"key", "channel"}
        (shown,) = [HIDDEN] if is_hidden else shortened([name])
        entry = entry._replace(details=(*entry.details, ("object", printable(shown))))
    context.audit.add_failure(entry)


def audit_command(context: Context, client: Client, command: Command, words: list[bytes]) -> None:
    """Note an audited command that is about to run."""
    if client.is_audited and (shown := _shown(context, command, words)):
        context.audit.add(Entry("command", client.user.name, client.address, client.database, shown))


def audit_call(context: Context, call: AuditedCall) -> None:
    """Note an audited command that a script has called."""
    if shown := _shown(context, COMMANDS[call.words[0].upper().decode()], call.words):
        context.audit.add(Entry("command", call.user or None, SCRIPT, call.database, shown))


def _shown(context: Context, command: Command, words: list[bytes]) -> list[bytes]:
    """Return the words for the line of a command, or none if this call needs no line."""
    words = command.audited(words) if callable(command.audited) else without_secrets(words)
    names = command.name.encode().split(b"|")
    arguments = words[len(names) :]
    # Any administrator can set this directive, so it must not hide what administrators do.
    if context.turn.hides_user_data and "admin" not in command.flags:
        arguments = [HIDDEN] * len(arguments)
    return shortened([*names, *map(_without_credentials, arguments)]) if words else []


def _without_credentials(word: bytes) -> bytes:
    """Hide the user and the password of a URL."""
    scheme, separator, rest = word.partition(b"://")
    return scheme + separator + HIDDEN + rest[rest.rindex(b"@") :] if b"@" in rest else word
