"""Adds notes to the log of a node, while a backup or the archive needs them. Pure.

A point-in-time restore replays each node's log up to the same *moment*, a stamp of the hybrid clock. *Notes* are the
log records that make this possible: they hold the node's clocks, or its ring and config.

Rule 1: The log records of a turn begin with a clock note, unless the last note has the same millisecond. The note has
the clock at the end of the turn, which is also in the frames of that turn. So no record before a moment depends on one
after it.
Rule 2: A change of the ring or the config is noted in the turn in which it happens.
Rule 3: The hybrid clock is advanced by a millisecond before each regular note. After a wrong wall clock it can be hours
ahead. It would then stay in one millisecond for hours, and no moment would separate the writes of that time.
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
"""The longest time without a clock note, while notes are needed."""


class Recorder:
    """Decides which notes a node logs in each turn."""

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
        """Log notes from this turn on, until each call of `begin` is matched by a call of `end`."""
        self.users_count += 1
        self.note_state()

    def end(self) -> None:
        assert self.users_count > 0
        self.users_count -= 1

    def note_state(self) -> None:
        """Log a clock note and a state note in this turn.

        A base needs both after it is complete, because the segments with earlier notes may be gone.
        """
        self._is_clock_due = self._is_state_due = True

    def note_clocks(self) -> None:
        """Begin the next records with a clock note. The archive needs one at the start of each segment."""
        self._is_clock_due = True

    def note_flush(self, database: int) -> None:
        """Log the start of a flush that deletes key by key. Without a note, it would look like ordinary deletions."""
        if self.users_count:
            self._turn.log.append(flush_note(database))
            self._is_clock_due = True

    def last_notes(self) -> list[tuple[int, bytes]]:
        """Return the notes that end the log of a stopping node, so that some moment includes all its records."""
        if not self.users_count:
            return []
        self.pass_moment(moment_of(self._clock.last))
        return [clock_note(self._clock.last, self._turn.wall_ms + 1)]

    def pass_moment(self, moment: int) -> None:
        """Advance the clock past a moment, and log a clock note, so that this turn and all later ones come after it."""
        self._clock.absorb(moment + 1)
        self._is_clock_due = True

    def next_due(self) -> float:
        return self._regular_at if self.users_count else math.inf

    def tick(self) -> None:
        self.pass_moment(self._noted_moment)
        self._regular_at = self._turn.now + REGULAR_S

    def with_notes(self, log: list[tuple[int, bytes]]) -> list[tuple[int, bytes]]:
        """Return the records of this turn with their notes in front. The clock must not change later in this turn."""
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
