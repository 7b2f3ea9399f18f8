"""Sends a *mix* to the leaders of its keys: pipelined GETs and SETs that would often have to wait for each other. Pure.

Without a leader, a pipeline waits for a round trip wherever a scope changes between GET and SET (see `scopes`). A
leader runs all its commands of a mix in order, as one job.

Rule 1: A mix is a barrier. It begins when no command of its connection is pending, and later ones wait for its end.
Rule 2: A command that its leader has certainly not run goes back to the backlog, and takes the plain way from there. So
a leader that refuses a mix, or has an earlier release, causes no error.
Rule 3: If a leader may have run its job, the SETs get that error. The GETs go back to the backlog too, unless a later
SET of the mix writes their key.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from respkv.coordinator.batches import LONG_VALUE_BYTES
from respkv.coordinator.refusals import denies_effect
from respkv.databases import stored
from respkv.engine.client import Client
from respkv.engine.forwarding import NOT_KNOWN, CommandJob
from respkv.engine.spec import Command
from respkv.engine.table import COMMANDS, INTERNAL
from respkv.leader.internal_names import MIX, MIX_READS
from respkv.node.clients.dispatch import Dispatcher
from respkv.node.clients.shortcuts import Permissions
from respkv.resp.numbers import digits
from respkv.resp.replies import blobs_in
from respkv.resp.writer import null

GET: Final = COMMANDS["GET"]
SET: Final = COMMANDS["SET"]
WAITS_MIN: Final = 4
COMMANDS_PER_WAIT_MAX: Final = 32
"""With fewer or rarer waits, the plain way costs about as much, and does not depend on a leader."""
VALUE_BYTES_MAX: Final = 256 << 10
"""A mix ends after values of this length. Writers are held back only between turns."""
_encode: Final = msgspec.msgpack.Encoder().encode


def may_be_mix(commands: list[list[bytes]], *, are_all: bool) -> bool:
    """Rule out most pipelines by the lengths of their commands. `are_all` is false if more commands have arrived."""
    changes_count = 0
    for place in range(1, len(commands)):
        changes_count += len(commands[place]) != len(commands[place - 1])
    return changes_count >= (WAITS_MIN if are_all else 2)


class Mix:
    """The first commands of a pipeline, as far as they are plain GETs and SETs that a leader may run."""

    def __init__(self, dispatcher: Dispatcher, client: Client) -> None:
        self._dispatcher, self._client = dispatcher, client
        self.commands: list[list[bytes]] = []
        self.replies: list[bytes] = []
        """One for each command. It is empty if the command has yet to run."""
        self._keys: list[bytes] = []
        self._started = dispatcher.context.turn.now
        self._jobs_left = 0
        self._last_set = -1
        self._on_done: Callable[[Mix], None] | None = None

    def take(self, commands: list[list[bytes]], table: dict[bytes, Command], permissions: Permissions | None) -> bool:
        """Choose the commands. Returns whether sending them to their leaders is worth it."""
        dispatcher, mode = self._dispatcher, self._client.mode
        routes, store = dispatcher.coordinator.table, dispatcher.coordinator.store
        admits_all = dispatcher.shortcuts.admit_all(mode)
        in_flight: dict[bytes, bool] = {}
        waits_count = value_bytes = 0
        for words in commands:
            command = table.get(words[0])
            is_set = command is SET and len(words) == 3 and len(words[2]) <= LONG_VALUE_BYTES
            if command is None or not (is_set or (command is GET and len(words) == 2)) or value_bytes > VALUE_BYTES_MAX:
                break
            key = stored(self._client.prefix, words[1])
            if (
                (permissions is not None and not permissions.allow(command, words, [key]))
                or not (admits_all or dispatcher.shortcuts.admit_quick(command, key, mode, is_restricted=False))
                or (routes.suspects and routes.first_live[store.partition(key)] in routes.suspects)
            ):
                break
            order = dispatcher.scopes.of(key) or key
            if in_flight.setdefault(order, is_set) != is_set:
                waits_count, in_flight = waits_count + 1, {order: is_set}
            value_bytes += len(words[2]) if is_set else 0
            self._keys.append(key)
        if waits_count < WAITS_MIN or waits_count * COMMANDS_PER_WAIT_MAX < len(self._keys):
            return False
        self._keys = dispatcher.coordinator.load_queue.pieces(self._keys)[0]
        self.commands, self.replies = commands[: len(self._keys)], [b""] * len(self._keys)
        return routes.routes[store.partition(self._keys[0])].quorum.n > 1

    def send(self, on_done: Callable[[Mix], None]) -> None:
        """Start one job for each group of keys that are together. `on_done` may be called at once."""
        dispatcher = self._dispatcher
        layout = dispatcher.coordinator.store.layout
        by_home: dict[int, list[int]] = {}
        for place, key in enumerate(self._keys):
            by_home.setdefault(layout.home_of(key), []).append(place)
            if len(self.commands[place]) == 3:
                self._last_set = place
        self._on_done, self._jobs_left = on_done, len(by_home)
        dispatcher.note_writing(self, self._client)
        for places in by_home.values():
            lines = [(self._keys[at], self.commands[at][2] if len(self.commands[at]) == 3 else None) for at in places]
            keys = list(dict.fromkeys([key for key, _ in lines]))
            name = MIX if any(value is not None for _, value in lines) else MIX_READS
            words = [name, digits(len(keys)), *keys, _encode(lines)]
            dispatcher.forwarding.run(_MixJob(self, words, keys, places=places, client=self._client))

    def job_ended(self, job: CommandJob, places: list[int]) -> None:
        if not job.reply.startswith(b"-"):
            for place, reply in zip(places, blobs_in(job.reply), strict=False):
                self.replies[place] = reply
        elif job.reply != NOT_KNOWN and not denies_effect(job.reply):
            written: set[bytes] = set()
            for place in reversed(places):
                if len(self.commands[place]) == 3:
                    written.add(self._keys[place])
                if self._keys[place] in written:
                    self.replies[place] = job.reply
        if self._last_set in places:
            job.tell_client()
        self._jobs_left -= 1
        if not self._jobs_left:
            self._count()
            on_done, self._on_done = self._on_done, None
            assert on_done is not None
            on_done(self)

    def _count(self) -> None:
        """Add the commands that have run to the statistics."""
        dispatcher, nil = self._dispatcher, null(self._client.resp)
        context, shortcuts = dispatcher.context, dispatcher.shortcuts
        dispatcher.note_written(self)
        gets: list[list[bytes]] = []
        sets: list[list[bytes]] = []
        for place, reply in enumerate(self.replies):
            if not reply:
                continue
            words = self.commands[place]
            is_set = len(words) == 3
            (sets if is_set else gets).append(words)
            if shortcuts.counts_keys:
                shortcuts.count_key(self._keys[place], is_write=is_set)
            if reply.startswith(b"-"):
                dispatcher.command_stats.refused(SET if is_set else GET, reply)
            elif reply == nil:
                context.statistics.keyspace_misses += 1
            elif not is_set:
                context.statistics.keyspace_hits += 1
        microseconds = int((context.turn.now - self._started) * 1_000_000)
        dispatcher.command_stats.ended_together(GET, gets, client=self._client, microseconds=microseconds)
        dispatcher.command_stats.ended_together(SET, sets, client=self._client, microseconds=microseconds)


class _MixJob(CommandJob):
    """The commands of a mix that one leader runs together."""

    __slots__ = ("_mix", "_places")

    def __init__(self, mix: Mix, words: list[bytes], keys: list[bytes], *, places: list[int], client: Client) -> None:
        super().__init__(INTERNAL[words[0]], words, keys, resp=client.resp, quorum=None, client=client)
        self._mix, self._places = mix, places

    def finish(self) -> None:
        self._mix.job_ended(self, self._places)
