"""The features that mixed seeds draw, and which pairs of them a run has exercised.

Bugs often need two features at once. So a run records when each feature had an effect, which shows the combinations
that the seeds really cover.

Rule: a feature counts when it has an effect, not when it is drawn. Two features meet if their effects are at most
`MEETING_S` apart. Those of `OF_KEYS` meet shards only by their effects on the keys of shards.

These are the effects that count:

- regions: a write crosses to another region.
- a distributed, a single-leader or a linearizable database: a client gets a reply from it.
- a very low `maxmemory`: a record leaves memory, or large collections fill it, so that writes are refused.
- eviction: a key is evicted.
- notifications: a subscriber gets an event.
- long scripts: a script runs in a thread. A quarter of the ordinary commands are then sent inside a short or a long
  script.
- large collections: a collection with several sections changes its size.
- field expiry: a field or a member gets a deadline.
- Bloom filters: an item is added.
- JSON documents: a document is changed.
- search indexes: a query is answered.
- a long absence: a node or a region has been dead, cut off or without disk space for five seconds.
- a change of kind: `CONFIG SET dbN-consistency` succeeds.
- copied directories: a node starts with a fresh copy, or one that is up to three seconds old.
- an edited file: a node starts with a changed directive. Half of these seeds have `edit-quorum majority`, and edit one
  file or all.
- backups: a backup that succeeds begins, or a moment passes that is restored later.
- a change of the members: partitions move to a node that joins, or from one that leaves or is replaced.
- a change of N: partitions gain or lose copies after `CONFIG SET replication-factor`.
- gray failures: one lasts.
- shards: a client gets a reply from them.
- overload: a client has queued in a lane. Such seeds have narrow lanes, so a few clients are enough.
- change streams: a client applies new entries to its copy.
"""

from __future__ import annotations

import enum
import itertools
from collections import defaultdict
from typing import Final

MEETING_S: Final = 1.0


class Feature(enum.StrEnum):
    """A feature that a mixed seed can draw. The comment on each says what counts as an effect."""

    REGIONS = "regions"  # A write crosses to another region.
    DISTRIBUTED = "distributed database"  # A client gets a reply from such a database. Likewise for the next two.
    SINGLE_LEADER = "database together"  # The value keeps the old word, because `simulate.py --with` takes it.
    LINEARIZABLE = "linearizable database"
    MAXMEMORY = "maxmemory"  # A record leaves memory, or large collections fill it.
    EVICTION = "eviction"  # A key is evicted.
    NOTIFICATIONS = "notifications"  # A subscriber gets an event.
    LONG_SCRIPTS = "long scripts"  # A script runs in a thread.
    LARGE_COLLECTIONS = "large collections"  # A collection with several sections changes its size.
    FIELD_EXPIRY = "field expiry"  # A field or a member gets a deadline.
    FILTERS = "filters"  # Items are added to a Bloom filter.
    DOCUMENTS = "documents"  # A JSON document is changed.
    INDEXES = "indexes"  # A query is answered.
    ABSENCE = "long absence"  # A node or a region has been away for seconds, or has just returned.
    KIND_CHANGE = "change of kind"  # A database becomes linearizable, or available again.
    COPIES = "copied directories"  # A node starts with a copy of its directory.
    EDITS = "edited file"  # A node starts with a changed directive.
    BACKUPS = "backups"  # A backup that succeeds begins, or a moment passes that is restored later.
    MEMBERS = "change of members"  # Partitions move to a node that joins, or from one that leaves or is replaced.
    FACTOR = "change of N"  # Partitions gain or lose copies after CONFIG SET replication-factor.
    GRAY = "gray failures"  # A node hangs, flaps or loses packets, or one of its connections is dead.
    CHANGE_STREAMS = "change streams"  # A client applies new entries to its copy.
    SHARDS = "shards"  # A client gets a reply from a database 0 with shards.
    OVERLOAD = "overload"  # A client has queued in a lane.


OF_KEYS: Final = frozenset(
    (
        *(Feature.MAXMEMORY, Feature.NOTIFICATIONS, Feature.LONG_SCRIPTS, Feature.LARGE_COLLECTIONS),
        *(Feature.FIELD_EXPIRY, Feature.FILTERS, Feature.DOCUMENTS, Feature.INDEXES, Feature.KIND_CHANGE),
    )
)
"""The features whose effects belong to one database."""


class Encounter(enum.StrEnum):
    """A situation that needs more data than memory. Mixed seeds have to reach each (see `encounters`)."""

    UNLOADING = "a record leaves memory"
    STARTUP_SCAN_CLIENT = "a reply during a survey"
    STARTUP_SCAN_FLUSH = "a flush during a survey"
    STARTUP_SCAN_EXPIRY = "an expiry during a survey"
    STARTUP_SCAN_COMPARISON = "a comparison during a survey"
    STARTUP_SCAN_RING = "a new ring during a survey"
    STARTUP_SCAN_CRASH = "a crash during a survey"
    SOURCE_CRASH = "a crash of the source of a copy"
    RECEIVER_CRASH = "a crash of the receiver of a copy"
    CLEANUP_CRASH = "a crash during a cleanup"
    SECTION_READ = "the read of a section"
    FAILED_READ = "a failed read"
    SECTIONS_CRASH = "a crash while sections are written"
    COLD_ROOT = "a large collection that has left memory"
    PINNED_ROWS = "rows that wait for a reader"
    SPILL = "a sync whose differences go to RocksDB"
    LAGGING = "a copy that refuses deltas"
    SLICES_WRITE = "a write between slices"
    SLICES_ENDING = "a deletion, an expiry or a flush between slices"
    SLICES_FAULT = "a fault of the leader between slices"


Pair = tuple[Feature, Feature]
PAIRS: Final[tuple[Pair, ...]] = tuple(itertools.combinations(Feature, 2))


class Effects:
    """When the features of a run had effects."""

    def __init__(self) -> None:
        self._times: defaultdict[Feature, set[float]] = defaultdict(set)
        self._times_in_shards: defaultdict[Feature, set[float]] = defaultdict(set)
        self.encounters: set[Encounter] = set()

    def note(self, feature: Feature, now: float, *, in_shards: bool = False) -> None:
        self._times[feature].add(round(now, 1))
        if in_shards:
            self._times_in_shards[feature].add(round(now, 1))

    def _times_for(self, feature: Feature, other: Feature) -> set[float]:
        return (self._times_in_shards if other is Feature.SHARDS and feature in OF_KEYS else self._times)[feature]

    def pairs(self) -> frozenset[Pair]:
        """Return the pairs of features that have met."""
        return frozenset(
            (one, other)
            for one, other in PAIRS
            if any(
                abs(first - second) <= MEETING_S
                for first in self._times_for(one, other)
                for second in self._times_for(other, one)
            )
        )
