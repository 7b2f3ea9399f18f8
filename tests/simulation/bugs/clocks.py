"""Planted bugs in the choice of a node's wall time."""

from __future__ import annotations

from typing import Any

from respkv.cluster.gossip import Membership
from respkv.node.clients.schedule import ClientSchedule
from respkv.node.membership import clock_watch
from respkv.node.membership.clock_watch import ClockWatch
from respkv.node.peers.frame_handlers import FrameHandlers
from respkv.versions.clock import WallClock
from tests.simulation.bug import Patch, bug


@bug("lasting jump accepted")
def lasting_jump_accepted() -> list[Patch]:
    """A node accepts a jump of its clock after some time, whatever its peers' clocks show."""
    return [(ClockWatch, "_is_small", lambda self: True)]


@bug("minority of clocks followed")
def minority_of_clocks_followed() -> list[Patch]:
    """The clocks that a node has read count as a majority, however few they are."""
    majority_ms = clock_watch.majority_ms

    def of_any(clocks_ms: list[int], **options: Any) -> int | None:
        return majority_ms(clocks_ms, **options | {"members_count": len(clocks_ms)})

    return [(clock_watch, "majority_ms", of_any)]


@bug("time of the majority not adopted")
def time_of_the_majority_not_adopted() -> list[Patch]:
    """A node keeps the time with which it has started."""
    return [(WallClock, "follow", lambda self, step_ms: None)]


@bug("ignored clock not told")
def ignored_clock_not_told() -> list[Patch]:
    """Nodes compare the times in use, so no change of the machines' clocks finds a majority."""
    use_time = Membership.use_time
    return [(Membership, "use_time", lambda self, wall_ms, now, ignored_ms: use_time(self, wall_ms, now, ignored_ms=0))]


@bug("stamps before clocks are compared")
def stamps_before_clocks_are_compared() -> list[Patch]:
    """The hybrid clock of a starting node follows its wall clock at once."""
    build = ClockWatch.__init__

    def releasing(self: ClockWatch, **parts: Any) -> None:
        build(self, **parts)
        self._release_stamps()

    return [(ClockWatch, "__init__", releasing)]


@bug("start before clocks are compared")
def start_before_clocks_are_compared() -> list[Patch]:
    """A node serves as soon as it has met enough others."""
    return [(ClockWatch, "_has_compared", lambda self: True)]


@bug("write with a held clock")
def write_with_a_held_clock() -> list[Patch]:
    """A starting node that hears no peer stamps writes with the time at which it stopped."""
    return [(ClientSchedule, "_can_write", lambda self, session: False)]


@bug("one peer disputes no clock")
def one_peer_disputes_no_clock() -> list[Patch]:
    """A starting node trusts its clock unless two peers contradict it."""
    return [(ClockWatch, "_is_disputed", lambda self, machines_ms: False)]


@bug("slow clock hears no gossip")
def slow_clock_hears_no_gossip() -> list[Patch]:
    """A node that starts days behind refuses the frames from which it would learn the time."""
    return [(FrameHandlers, "_has_skipped_for_long", lambda self, peer: True)]
