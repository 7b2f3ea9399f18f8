"""Measures how far this node's wall time is from that of its peers, and from the clocks of their machines.

Every direct message carries the wall clock of its sender. Compared with this node's monotonic clock, that makes the
sender's clock look slow by the time that the message took. So the greatest of the recent samples is the best one
(Cristian 1989 uses the fastest round trip for the same reason). That of a far peer is still half a round trip old.

The median does not follow a single wrong clock. With an even number of peers, this node's own clock is counted as well:
the middle between a right clock and a wrong one would be nobody's time.

A node may use another time than its machine's clock shows (see `node.membership.clock_watch`). The machine's clock is
read only from quick replies to digests. Unlike a sample, such a reading has a known error, so a node may adopt it.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Container, Iterable, Mapping
from typing import Final

from respkv.ids import NodeId

SAMPLES_MAX: Final = 16
SAMPLE_AGE_MAX_S: Final = 15.0
FAR_SPAN_S: Final = 0.5
"""A peer in another region counts once it was heard for so long. After a cut, its old messages arrive at once."""
PEERS_MIN = 2
"""With one peer, nobody can say whose clock is wrong."""
ROUND_TRIP_MAX_MS: Final = 1000
"""A reading of a machine's clock is off by up to half its round trip. Slower replies are not used."""


class _Samples:
    """The latest samples of one peer. They are read several times in each round of gossip, and change less often."""

    def __init__(self) -> None:
        self._offsets_ms: deque[float] = deque(maxlen=SAMPLES_MAX)
        """The peer's wall clock minus this node's monotonic clock."""
        self._came_at: deque[float] = deque(maxlen=SAMPLES_MAX)
        self.is_empty = True
        self.best_ms = self.first_at = self.last_at = 0.0

    def add(self, offset_ms: float, *, now: float) -> None:
        self._offsets_ms.append(offset_ms)
        self._came_at.append(now)
        self._summarize()

    def drop_old(self, now: float) -> None:
        while not self.is_empty and now - self.first_at > SAMPLE_AGE_MAX_S:
            self._offsets_ms.popleft()
            self._came_at.popleft()
            self._summarize()

    def drop_since(self, since: float) -> None:
        while not self.is_empty and self.last_at > since:
            self._offsets_ms.pop()
            self._came_at.pop()
            self._summarize()

    def _summarize(self) -> None:
        self.is_empty = not self._came_at
        if not self.is_empty:
            self.best_ms, self.first_at, self.last_at = max(self._offsets_ms), self._came_at[0], self._came_at[-1]


class PeerClocks:
    """The wall clocks of the peers, relative to this node's monotonic clock."""

    def __init__(self) -> None:
        self._samples: dict[NodeId, _Samples] = {}
        self._distrusted_until = -math.inf
        self._machines: dict[NodeId, tuple[float, float]] = {}
        """For each peer: its machine's clock minus this node's monotonic clock, and when that was read."""

    def observe(self, node: NodeId, *, wall_ms: int, now: float) -> None:
        """Record that a message arrived now that `node` sent at `wall_ms` of its clock."""
        if now <= self._distrusted_until:
            return
        samples = self._samples.get(node)
        if samples is None:
            samples = self._samples[node] = _Samples()
        samples.add(wall_ms - now * 1000.0, now=now)

    def observe_reply(self, node: NodeId, *, wall_ms: int, ignored_ms: int, round_trip_ms: int, now: float) -> None:
        """Record the reply to a digest. The clock of the peer's machine was `ignored_ms` ahead of its `wall_ms`."""
        if round_trip_ms > ROUND_TRIP_MAX_MS:
            return
        offset_ms = wall_ms + round_trip_ms / 2 - now * 1000.0
        self._machines[node] = offset_ms + ignored_ms, now
        samples = self._samples.get(node)
        if samples is not None and samples.best_ms > offset_ms + ROUND_TRIP_MAX_MS:
            del self._samples[node]  # The peer has set its time back.

    def machines_ahead_ms(self, *, wall_ms: int, now: float) -> dict[NodeId, int]:
        """Return how far the machine's clock of each peer that has replied recently is ahead of `wall_ms`."""
        own_ms = wall_ms - now * 1000.0
        return {
            node: round(offset_ms - own_ms)
            for node, (offset_ms, read_at) in self._machines.items()
            if now - read_at <= SAMPLE_AGE_MAX_S
        }

    def distrust(self, *, since: float, until: float) -> None:
        """Drop the samples of a time in which this node did not run: its messages were read late."""
        self._distrusted_until = until
        for samples in self._samples.values():
            samples.drop_since(since)

    def forget(self, node: NodeId) -> None:
        """Drop the samples of a peer that restarted, possibly with another clock."""
        self._samples.pop(node, None)
        self._machines.pop(node, None)

    def skew_ms(
        self,
        nodes: Iterable[NodeId],
        *,
        wall_ms: int,
        now: float,
        peers_min: int = PEERS_MIN,
        round_trips_s: Mapping[NodeId, float] | None = None,
        far: Container[NodeId] = (),
    ) -> int | None:
        """Return this node's clock minus the median of these peers, or None if too few of them were heard recently."""
        offsets: list[float] = []
        for node in nodes:
            samples = self._samples.get(node)
            if samples is None:
                continue
            samples.drop_old(now)
            if not samples.is_empty and (samples.last_at - samples.first_at >= FAR_SPAN_S or node not in far):
                offsets.append(samples.best_ms + (500 * round_trips_s.get(node, 0.0) if round_trips_s else 0.0))
        if len(offsets) < peers_min:
            return None
        own = wall_ms - now * 1000.0
        if len(offsets) % 2 == 0:
            offsets.append(own)
        return round(own - sorted(offsets)[len(offsets) // 2])


def majority_ms(clocks_ms: Iterable[int], *, members_count: int, apart_ms_max: int) -> int | None:
    """Return the median of some clocks, if those of more than half of all members are close to it."""
    ordered = sorted(clocks_ms)
    median = ordered[len(ordered) // 2]
    close_count = sum(abs(each - median) <= apart_ms_max for each in ordered)
    return median if 2 * close_count > members_count else None
