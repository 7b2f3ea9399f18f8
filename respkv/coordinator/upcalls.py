"""The functions that the coordinator calls in the packages above it. Pure."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from respkv.coordinator.request_stats import Ended
from respkv.ids import NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class Upcalls:
    """The parts that implement these are built on the coordinator, so its constructor must not call them."""

    lead: Callable[..., None]
    """Runs a command on the leader of its keys: `engine.forwarding.run_words`."""
    on_late: Callable[[NodeId], None]
    """Called with a peer whose answer is late (see `RequestTimeouts`)."""
    on_ended: Callable[[Ended], None]
    """Called with plain GETs and SETs that were slow or failed, and with errors that only other commands got."""
    on_refused_get: Callable[[bytes], None]
    """Counts the error of a plain GET whose read has succeeded."""
    check_string_fits: Callable[[bytes], None]
    """Refuses a plain GET of a bitmap that is larger than memory."""
    on_long_hinted: Callable[[NodeId, int, list[bytes]], None]
    """Called with a long write that becomes a hint because its owner did not acknowledge in time. The owner may still
    do so."""
    owed_since: Callable[[str], float]
    """Returns since when a region may lack writes that only a comparison can bring there, or `math.inf`."""
    takes_fallback_repairs: Callable[[NodeId], bool]
    """Returns whether the release of a peer knows FALLBACK_REPAIR."""
