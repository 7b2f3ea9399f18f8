"""Counts the commands of a client as uses of their keys, for eviction, and follows CLIENT NO-TOUCH. Pure."""

from __future__ import annotations

from respkv import formats
from respkv.engine.client import Client
from respkv.engine.context import Context
from respkv.engine.spec import Command
from respkv.engine.table import find_forwarded
from respkv.leader.internal_names import NO_TOUCH_READER, NO_TOUCH_WRITER


def note_uses(context: Context, client: Client, command: Command, words: list[bytes]) -> None:
    """Count a command as a use of the keys that it names. `words` have their stored names."""
    sample = context.executor.keyspace.sample
    if sample is not None:
        keys, is_blind = command.keys.of(words), command.is_blind(words)
        sample.note_command(command.shown_name, command.group, keys, is_blind=is_blind, no_touch=client.no_touch)


def with_no_touch(context: Context, client: Client | None, words: list[bytes]) -> list[bytes]:
    """Wrap a script, a transaction or a SORT, so that its leader, which counts its uses, honours NO-TOUCH.

    Under an older format the words stay unwrapped: NO-TOUCH is not worth a format switch, which prevents a downgrade.
    """
    is_sampled = context.executor.keyspace.sample is not None
    if client is None or not (client.no_touch and is_sampled) or not context.upgrades.has(formats.NO_TOUCH):
        return words
    command = find_forwarded(words)
    assert command is not None
    return [NO_TOUCH_WRITER if command.is_write else NO_TOUCH_READER, *words]
