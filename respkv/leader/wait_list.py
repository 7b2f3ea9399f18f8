"""The blocked commands (*waits*) at a leader, ordered by age. Pure.

`blocked` decides when a wait begins, is served or ends. Only `WaitList` stores waits, so each wait is either listed
under its token, all its keys and its deadline, or not at all.

Pops consume elements, so the leader stops serving them once the key is empty. Reads leave a stream unchanged for other
readers. So the readers of a stream are grouped into *lines*: one for each consumer group, and one for each ID after
which XREAD waits. If the first reader of a line finds nothing, the rest of that line would find nothing either.
"""

from __future__ import annotations

import heapq
import math
from bisect import insort
from collections.abc import Iterator, Sequence
from typing import Final

from respkv.leader.internal_names import UNREAD
from respkv.leader.jobs import Job
from respkv.leader.waits import Wait
from respkv.versions.records import STREAM

READ_OPTIONS: Final = {b"COUNT": 1, b"BLOCK": 1, b"GROUP": 2, b"NOACK": 0, b"CLAIM": 1}
"""The options of XREAD and XREADGROUP, and how many arguments each has."""


def _parse_reader(wait: Wait) -> tuple[bytes | None, dict[bytes, bytes]]:
    """Return the group of a reader, if it has one, and the name of its line for each of its streams."""
    words = next(iter(wait.commands.values()), [])
    group: bytes | None = None
    place = 1
    if len(words) > 3 and words[0].startswith(b"@") and words[-3] == UNREAD:
        group = words[-1]
    else:
        while place + 2 < len(words) and words[place] != b"STREAMS":
            if words[place] == b"GROUP":
                group = words[place + 1]
            place += 1 + READ_OPTIONS.get(words[place], 0)
    names = dict.fromkeys(wait.commands, b"" if group is None else b">" + group)
    if group is None:
        count = (len(words) - place - 1) // 2
        for at in range(place + 1, place + 1 + count):
            if words[at] in names:
                names[words[at]] += b" " + words[at + count]
    return group, names


class Waiter:
    """A command that has found nothing yet."""

    __slots__ = ("due", "group", "is_away", "job", "line_names", "since", "wait")

    def __init__(self, job: Job, wait: Wait) -> None:
        self.job = job
        self.wait = wait
        self.since = wait.since
        self.group: bytes | None = None
        """The consumer group of an XREADGROUP."""
        self.line_names: dict[bytes, bytes] = {}
        if wait.kind == STREAM:
            self.group, self.line_names = _parse_reader(wait)
        self.due = math.inf
        """The deadline. Only `WaitList` changes it."""
        self.is_away = False
        """Whether this is only a placeholder, which keeps the position of a wait that is running again, or that was
        answered with AGAIN and will be retried."""

    def __lt__(self, other: Waiter) -> bool:
        return self.since < other.since


class WaitList:
    """All waits at this node."""

    def __init__(self) -> None:
        self._by_token: dict[bytes, Waiter] = {}
        self._by_key: dict[bytes, list[Waiter]] = {}
        """The pops and moves. The oldest wait is first. No list is empty."""
        self._lines: dict[bytes, dict[bytes, list[Waiter]]] = {}
        """The readers, by stream and by the name of their line. The oldest is first. No line is empty."""
        self._dues: list[tuple[float, bytes]] = []
        """A heap of (time, token). It may keep the entries of waits that have ended or have another deadline."""

    def __len__(self) -> int:
        return len(self._by_token)

    def __iter__(self) -> Iterator[Waiter]:
        return iter(self._by_token.values())

    def get(self, token: bytes) -> Waiter | None:
        return self._by_token.get(token)

    def has(self, key: bytes) -> bool:
        """Return whether any command waits for a key."""
        return key in self._by_key or key in self._lines

    def on(self, key: bytes) -> Sequence[Waiter]:
        """Return the pops and moves that wait for a key, the oldest first. Copy them before adding or removing any."""
        return self._by_key.get(key, ())

    def lines(self, key: bytes) -> list[list[Waiter]]:
        """Return the lines of a stream's readers, ordered by their oldest reader. `discard` shortens them in place."""
        lines = self._lines.get(key)
        return [] if lines is None else sorted(lines.values())

    def all_on(self, keys: list[bytes]) -> list[Waiter]:
        """Return the waits for any of these keys, each once."""
        found: list[Waiter] = []
        for key in keys:
            found.extend(self.on(key))
            for line in self.lines(key):
                found += line
        return list(dict.fromkeys(found))

    def needed_streams(self) -> list[bytes]:
        """Return the streams that have a reader which must fail if the stream is deleted (XREADGROUP)."""
        return [key for key, lines in self._lines.items() if any(line[0].wait.needs_keys for line in lines.values())]

    def add(self, waiting: Waiter, *, due: float) -> None:
        """List a wait, in place of an earlier one with the same token."""
        self.discard(waiting.wait.token)
        self._by_token[waiting.wait.token] = waiting
        if waiting.line_names:
            for key, name in waiting.line_names.items():
                insort(self._lines.setdefault(key, {}).setdefault(name, []), waiting)
        else:
            for key in waiting.wait.commands:
                insort(self._by_key.setdefault(key, []), waiting)
        self.set_due(waiting, due)

    def discard(self, token: bytes) -> None:
        """Remove the wait with this token, if there is one."""
        waiting = self._by_token.pop(token, None)
        if waiting is None:
            return
        if waiting.line_names:
            for key, name in waiting.line_names.items():
                _remove(self._lines[key], name, waiting)
                if not self._lines[key]:
                    del self._lines[key]
        else:
            for key in waiting.wait.commands:
                _remove(self._by_key, key, waiting)
        # Otherwise the deadline of each wait that was served would still wake the node.
        while self._dues and self._dues[0][1] not in self._by_token:
            heapq.heappop(self._dues)

    def set_due(self, waiting: Waiter, due: float) -> None:
        """Change the deadline of a listed wait."""
        waiting.due = due
        heapq.heappush(self._dues, (due, waiting.wait.token))

    def next_due(self) -> float:
        """Return a time before which no wait is due."""
        return self._dues[0][0] if self._dues else math.inf

    def overdue(self, now: float) -> Iterator[Waiter]:
        """Yield each wait whose deadline has passed. The caller has to discard it, or give it a later deadline."""
        while self.next_due() <= now:
            due, token = heapq.heappop(self._dues)
            waiting = self._by_token.get(token)
            if waiting is not None and waiting.due == due:
                yield waiting


def _remove(lists: dict[bytes, list[Waiter]], name: bytes, waiting: Waiter) -> None:
    others = lists[name]
    others.remove(waiting)
    if not others:
        del lists[name]
