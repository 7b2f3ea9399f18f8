"""Shows the commands of this node's clients and scripts to the clients that use MONITOR.

The calls of a script are shown once: on the node of its client if that is monitored, and otherwise on its leader.
"""

from __future__ import annotations

from typing import Final

from respkv import formats
from respkv.config.founders import is_unix_address
from respkv.config.quoting import in_quotes
from respkv.engine.client import Client
from respkv.engine.context import Context
from respkv.engine.slowlog import without_secrets
from respkv.engine.spec import Command
from respkv.engine.table import COMMANDS, find_forwarded
from respkv.leader.internal_names import MONITORED_READER, MONITORED_WRITER, WITH_CALLS
from respkv.resp.replies import split_replies

WORD_BYTES_MAX: Final = 16 << 10
"""Longer words are cut. Quoting them would take too long."""


def show(context: Context, client: Client, command: Command, words: list[bytes]) -> None:
    """Show a command of a client, unless only administrators may run it."""
    if "admin" not in command.flags:
        address = client.address
        source = f"unix:{address.removesuffix(':0')}" if is_unix_address(address) else address
        words, wall_ms = without_secrets(words), context.turn.wall_ms
        show_line(context, line_of(words, database=client.database, source=source.encode(), wall_ms=wall_ms))


def line_of(words: list[bytes], *, database: int, source: bytes, wall_ms: int) -> bytes:
    seconds, milliseconds = divmod(wall_ms, 1000)
    return b"+%d.%03d000 [%d %b] %b\r\n" % (
        seconds,
        milliseconds,
        database,
        source,
        b" ".join([in_quotes(word[:WORD_BYTES_MAX]) for word in words]),
    )


def show_line(context: Context, line: bytes) -> None:
    """Send a line of `line_of` to the monitors whose users may see its database."""
    monitors = [each for each in context.monitors if each.state.may_begin_commands]
    if context.subscriptions.checks_users:
        database = int(line.split(b" ", 2)[1].removeprefix(b"["))
        monitors = [each for each in monitors if each.user.may_observe(COMMANDS["MONITOR"], database)]
    # One that reads too slowly is closed here, and leaves `context.monitors`.
    for each in monitors:
        each.push_behind(line)


def asking_for_calls(context: Context, words: list[bytes]) -> list[bytes]:
    """Return what to send to the leader of a script or a transaction. Its reply has to go through `show_calls`.

    MONITOR is no reason to switch the format, which would end the way back to an earlier release.
    """
    if not context.monitors or not context.upgrades.has(formats.MONITORED):
        return words
    command = find_forwarded(words)
    assert command is not None
    return [MONITORED_WRITER if command.is_write else MONITORED_READER, *words]


def show_calls(context: Context, reply: bytes) -> bytes:
    """Show the calls that a leader has returned with a reply, if any, and return the reply alone."""
    if not reply.startswith(WITH_CALLS + b"*"):
        return reply
    lines, reply = split_replies(reply[len(WITH_CALLS) :])
    for line in split_replies(lines.partition(b"\r\n")[2]):
        show_line(context, line)
    return reply
