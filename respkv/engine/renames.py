"""The names under which the clients and scripts of one node reach commands, after `rename-command`.

The directive renames or disables commands on one node. `Renames` maps the names that clients use to the commands in the
table.

Rule 1: A name is translated once, where a client or a script has written it. Handlers, queued transactions, SLOWLOG and
other nodes see only true names.
Rule 2: `table.TABLE` never changes, because simulated nodes share it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from respkv.engine.spec import Command
from respkv.engine.table import TABLE

_SAME_AS_CLUSTER: Final = (b"JOIN", b"FORGET", b"RESET")
"""Subcommands of RESPKV that are CLUSTER MEET, FORGET and RESET under another name."""


class Renames:
    """The commands of one node by the names that its clients use."""

    def __init__(self, pairs: Iterable[tuple[str, str]] = ()) -> None:
        """`pairs` are the old and the new name of each line, in order. An empty new name takes the command away."""
        self.unchanged: dict[bytes, Command] = dict(TABLE)
        """The commands that have their true name, in capitals and in small letters."""
        self._renamed: dict[bytes, Command] = {}
        """By their new name, in capitals."""
        for old, new in pairs:
            self._rename(_capitals(old), _capitals(new))
        if b"CLUSTER" not in self.unchanged:
            self._close_cluster_changes()
        self.is_used = self.unchanged != TABLE

    def _rename(self, old: bytes, new: bytes) -> None:
        self.unchanged.pop(old.lower(), None)
        # It is None if only other servers have the command.
        command = self.unchanged.pop(old, None) or self._renamed.pop(old, None)
        if command is not None and new:
            self._renamed[new] = command

    def _close_cluster_changes(self) -> None:
        whole = TABLE[b"RESPKV"]
        kept = {name: entry for name, entry in whole.subcommands.items() if name not in _SAME_AS_CLUSTER}
        reduced = replace(whole, subcommands=kept)
        for table in (self.unchanged, self._renamed):
            table.update({name: reduced for name, command in table.items() if command is whole})

    def look_up(self, words: list[bytes]) -> tuple[Command | None, list[bytes]]:
        """Return the command that a client means, or None, and the words with its true name."""
        name = words[0].upper()
        command = self._renamed.get(name)
        if command is None:
            return self.unchanged.get(name), words
        return command, [command.name.encode(), *words[1:]]

    def find(self, words: list[bytes]) -> Command | None:
        """Return the command or the subcommand that a client means, whatever the number of words."""
        command, _ = self.look_up(words[:1])
        if command is not None and command.subcommands and len(words) > 1:
            return command.subcommands.get(words[1].upper())
        return command

    def find_shown(self, name: bytes) -> Command | None:
        """Return the command or the subcommand that a client means with a name like "config|get"."""
        words = name.split(b"|", 1)
        command = self.find(words)
        return command if command is not None and ("|" in command.name) == (len(words) > 1) else None

    def true_words(self, words: list[bytes]) -> list[bytes] | None:
        """Return the words with the true name of their command, or None if this node has no such command."""
        return None if self.find(words) is None else self.look_up(words)[1]

    def listed(self) -> list[Command]:
        """Return what COMMAND lists. It leaves out renamed commands, because their new names are secrets."""
        return list(dict.fromkeys(self.unchanged.values()))


def _capitals(name: str) -> bytes:
    return name.encode("utf-8", "surrogateescape").upper()
