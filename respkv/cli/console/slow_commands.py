"""Collects the newest entries of the SLOWLOG of all nodes."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

import msgspec
import redis

from respkv.config.quoting import printable

ENTRIES_MAX: Final = 10
ENTRIES_ASKED: Final = 32
COMMAND_CHARACTERS_MAX: Final = 200
RETRY_S: Final = 600.0
"""A refusal counts as an error of the node, so it must not be caused with each sample."""


class SlowCommand(msgspec.Struct, frozen=True):
    """An entry of the SLOWLOG of the node with the id `node`."""

    time: int
    node: str
    duration_ms: float
    command: str
    client: str


class SlowCommands:
    """The slowest entry of each node and second, because one stall makes a whole pipeline slow.

    Those of a node that is down stay: they may tell why.
    """

    def __init__(self) -> None:
        self._entries: dict[str, list[SlowCommand]] = {}
        self._refusals: dict[str, tuple[float, str]] = {}
        """When to ask a node again, and its error."""

    def read(self, node: str, client: Any, *, now: float) -> None:
        """Ask a node. Threads can do so for different nodes."""
        if node in self._refusals and now < self._refusals[node][0]:
            return
        try:
            reply = client.execute_command("SLOWLOG", "GET", ENTRIES_ASKED)
        except redis.ResponseError as error:
            self._refusals[node] = (now + RETRY_S, str(error))
            return
        self._refusals.pop(node, None)
        self.add(node, reply)

    def add(self, node: str, reply: list[Any]) -> None:
        """Take in a reply to SLOWLOG GET."""
        # Administration waits for all nodes and regions, and the console itself would fill the list.
        entries = [
            SlowCommand(time, node, microseconds / 1000, _shown(words), _shown([name, address]))
            for _, time, microseconds, words, address, name, *_ in reply
            if words[0].upper() != b"RESPKV"
        ]
        entries += self._entries.get(node, ())
        slowest = {entry.time: entry for entry in sorted(entries, key=lambda entry: entry.duration_ms)}
        self._entries[node] = [slowest[time] for time in sorted(slowest)[-ENTRIES_MAX:]]

    def keep_only(self, nodes: Collection[str]) -> None:
        self._entries = {node: each for node, each in self._entries.items() if node in nodes}
        self._refusals = {node: each for node, each in self._refusals.items() if node in nodes}

    def newest(self) -> list[SlowCommand]:
        entries = [entry for each in list(self._entries.values()) for entry in each]
        return sorted(entries, key=lambda entry: (entry.time, entry.duration_ms), reverse=True)[:ENTRIES_MAX]

    def refusal(self) -> str:
        """Return the error of a node that does not allow SLOWLOG, or an empty string."""
        return next((text for _, text in list(self._refusals.values())), "")


def _shown(words: list[bytes]) -> str:
    text = printable(b" ".join(words).strip())
    return text if len(text) <= COMMAND_CHARACTERS_MAX else f"{text[:COMMAND_CHARACTERS_MAX]} …"
