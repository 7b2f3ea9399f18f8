"""Adds notes to the log of a node, while a backup or the archive needs them. Pure.

Rule 1: A turn that logs begins with a clock note, unless the last one has the same millisecond. The note has the clock
at the end of the turn, which is also in the frames of that turn. So no record before a moment depends on one after it.
Rule 2: A change of the ring or the config is noted in the turn in which it happens.
Rule 3: The clock moves on by a millisecond before each regular note. After a wrong wall clock it can be hours ahead,
and would stand still for that long, so that no moment lay between the writes of those hours.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from respkv.cluster.state import ClusterState
from respkv.config import shared_config
from respkv.moments.notes import NodeState, clock_note, flush_note, moment_of, state_note
from respkv.transport.turn import Turn

REGULAR_S: Final = 0.5
"""How long the log stays without a clock note."""


class Recorder:
    """The notes of one node."""

    def __init__(
        self, cluster: ClusterState, *, distrust: Callable[[], str], find_text: Callable[[bytes], bytes | None]
    ) -> None:
        """`distrust` returns `NodeState.distrust`, and `find_text` the text of a library with some SHA1."""
        self._cluster = cluster
        self._turn: Turn = cluster.turn
        self._clock = cluster.clock
        self._distrust = distrust
        self._find_text = find_text
        self.users_count = 0
        """How many backups and archives need notes."""
        self._noted_moment = 0
        self._regular_at = 0.0
        self._is_clock_due = self._is_state_due = False
        self._ring, self._config = cluster.ring, cluster.config
        self._noted_distrust = ""
        self._lacking: list[bytes] = []
        """The SHA1s of the libraries whose texts the last state note lacks."""

    def begin(self) -> None:
        """Log notes from this turn on, until `end` is called as often as this."""
        self.users_count += 1
        self.note_state()

    def end(self) -> None:
        assert self.users_count > 0
        self.users_count -= 1

    def note_state(self) -> None:
        """Log both notes in this turn. A base needs them after it is complete, because older segments may be gone."""
        self._is_clock_due = self._is_state_due = True

    def note_clocks(self) -> None:
        """Begin the next records with a clock note. The archive needs one at the start of each segment."""
        self._is_clock_due = True

    def note_flush(self, database: int) -> None:
        """Say that a flush begins which sets no flush stamp. Its deletions look like any others."""
        if self.users_count:
            self._turn.log.append(flush_note(database))
            self._is_clock_due = True

    def last_notes(self) -> list[tuple[int, bytes]]:
        """Return what ends the log of a node that stops, so that a moment has all its records."""
        if not self.users_count:
            return []
        self.pass_moment(moment_of(self._clock.last))
        return [clock_note(self._clock.last, self._turn.wall_ms + 1)]

    def pass_moment(self, moment: int) -> None:
        """Let everything from this turn on come after a moment, and say so in the log."""
        self._clock.absorb(moment + 1)
        self._is_clock_due = True

    def next_due(self) -> float:
        return self._regular_at if self.users_count else math.inf

    def tick(self) -> None:
        self.pass_moment(self._noted_moment)
        self._regular_at = self._turn.now + REGULAR_S

    def with_notes(self, log: list[tuple[int, bytes]]) -> list[tuple[int, bytes]]:
        """Return the records of this turn behind their notes. The clock must not change afterwards in this turn."""
        if self._is_state_due or self._has_state_changed():
            log = [state_note(self._take_state()), *log]
        stamp = self._clock.last
        if not self._is_clock_due and (not log or stamp <= self._noted_moment):
            return log
        if stamp > self._noted_moment:
            self._regular_at = self._turn.now + REGULAR_S
        self._noted_moment, self._is_clock_due = moment_of(stamp), False
        return [clock_note(stamp, self._turn.wall_ms), *log]

    def _has_state_changed(self) -> bool:
        cluster = self._cluster
        if cluster.ring is not self._ring or cluster.config is not self._config:
            return True
        return self._distrust() != self._noted_distrust or (len(self._lacking) > 0 and self._has_found_text())

    def _has_found_text(self) -> bool:
        return any(self._find_text(sha1) is not None for sha1 in self._lacking)

    def _take_state(self) -> NodeState:
        self._ring, self._config, self._noted_distrust = self._cluster.ring, self._cluster.config, self._distrust()
        texts = {sha1: self._find_text(sha1) for sha1 in shared_config.libraries_in(self._config).values()}
        self._lacking = [sha1 for sha1, text in texts.items() if text is None]
        self._is_state_due = False
        return NodeState(
            ring=self._ring.encoded,
            config=shared_config.encode(self._config),
            libraries=[text for text in texts.values() if text is not None],
            distrust=self._noted_distrust,
        )
