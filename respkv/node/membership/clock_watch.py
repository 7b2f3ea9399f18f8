"""Compares the clocks of this node with those of its peers. Pure.

A node whose clock is wrong must not stamp writes: they would win over later ones, or lose to earlier ones.
"""

from __future__ import annotations

from collections.abc import Container

from respkv.cluster.gossip import Membership
from respkv.config.settings import Settings
from respkv.coordinator.coordinator import Coordinator
from respkv.ids import NodeId
from respkv.versions.clock import ACCEPTED_AFTER_S, CLOCK_AHEAD_MAX_MS, STEP_MS_MAX_MIN, WallClock, milliseconds


class ClockWatch:
    """Warns about clocks that are wrong, and stops this node from stamping writes with them."""

    def __init__(self, *, coordinator: Coordinator, membership: Membership, settings: Settings) -> None:
        self._coordinator = coordinator
        self._settings = settings
        self._turn = turn = coordinator.turn
        self._membership = membership
        self.wall = WallClock(turn.now, turn.wall_ms)
        """Filters the readings of the machine's clock."""
        self._is_jump_reported = self._is_far_ahead = False
        self.far_members: Container[NodeId] = ()
        self.is_off = False
        """Whether this node refuses writes because of its clock."""

    def tick(self) -> None:
        """Compare the clocks. Call it whenever gossip was sent."""
        self._check_jump()
        turn, limit = self._turn, self._settings.max_clock_skew
        skew = self._membership.clock_skew_ms(turn.wall_ms, turn.now, far=self.far_members)
        was_off, self.is_off = self.is_off, bool(limit) and skew is not None and abs(skew) > limit
        self._coordinator.writes.refuse_for_clock(skew if self.is_off else None)
        if was_off != self.is_off:
            text = "close enough to its peers' again" if was_off else "too far from its peers'"
            turn.events.append(("warning", f"this node's clock is {text} (off by {skew} ms)"))

        ahead_ms = self._membership.clock_skew_ms(milliseconds(self._coordinator.clock.last), turn.now, peers_min=1)
        was_far_ahead = self._is_far_ahead
        self._is_far_ahead = ahead_ms is not None and ahead_ms > CLOCK_AHEAD_MAX_MS
        if self._is_far_ahead and not was_far_ahead:
            text = (
                f"this node's stamps are {ahead_ms} ms ahead of its peers' clocks, "
                "so they refuse everything that it sends"
            )
            turn.events.append(("warning", f"{text}. Correct its clock and restart it."))

    def _check_jump(self) -> None:
        """After a jump of the wall clock, ask the peers' clocks whether the time before it or after it was right."""
        turn, limit = self._turn, self._settings.max_clock_skew
        self.wall.step_ms_max = max(limit, STEP_MS_MAX_MIN)
        step_ms = self.wall.ignored_step_ms
        if step_ms is not None and not self._is_jump_reported:
            text = f"this node's wall clock has jumped by {step_ms} ms"
            turn.events.append(
                ("warning", f"{text}. The new time is used when the peers agree, or after {ACCEPTED_AFTER_S:.0f} s")
            )
        self._is_jump_reported = step_ms is not None
        if step_ms is not None:
            skew = self._membership.clock_skew_ms(turn.wall_ms + step_ms, turn.now)
            if skew is not None and abs(skew) <= limit:
                self.wall.accept()
