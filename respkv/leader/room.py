"""The limits of the databases, whether commands may add to them, and a sample of the keys that clients use. Pure.

The leader of a key decides whether its database has room (`node.upkeep.eviction`), and tells all nodes, because any of
them may coordinate a SET. Sets of databases are bit masks.

Rule 1: Only `may_evict` decides whether a database can lose keys.
Rule 2: While `is_active` is false, no command calls this class.
"""

from __future__ import annotations

import random
from typing import Final

from respkv.config.database_directives import LINEARIZABLE, Databases
from respkv.config.eviction import NO_EVICTION
from respkv.config.settings import Settings
from respkv.databases import DATABASES, database_of
from respkv.errors import OutOfMemoryError
from respkv.ids import NodeId
from respkv.leader.usage import Usage
from respkv.storage.store import Store

SAMPLE_KEYS_MAX: Final = 2000
SAMPLE_BYTES_MAX: Final = 1 << 20
NO_USE: Final = frozenset(("exists", "type", "ttl", "pttl", "expiretime", "pexpiretime", "object", "memory", "watch"))
"""As in Redis, these commands do not count as a use of their keys."""


class Room:
    """What this node knows about the room in each database."""

    def __init__(self, store: Store, *, settings: Settings, rng: random.Random) -> None:
        self._layout = store.layout
        self._settings = settings
        self.usage = Usage(store, settings=settings, rng=rng)
        self.limits: list[int] = [0] * DATABASES
        """The `dbN-maxmemory` of each database, or 0."""
        self.pooled = 0
        """The databases that this node's `maxmemory` limits together."""
        self.sampled = 0
        """The databases whose policies depend on the use of keys."""
        self.is_active = False
        """Whether a database has a limit, or a leader lacks room."""
        self._leaders: list[NodeId] = []
        self._shortages: dict[NodeId, tuple[int, int]] = {}
        """For each leader that lacks room: the databases that are full, and those in which eviction is behind."""
        self._sample: dict[bytes, int] = {}
        self._sample_bytes = 0

    # --- Limits and policies.

    def follow_settings(self) -> None:
        settings = self._settings
        self.limits = [settings.of_database(Databases.maxmemory, database) or 0 for database in range(DATABASES)]
        is_pooling = settings.maxmemory > 0 and settings.maxmemory_policy != NO_EVICTION
        self.pooled = self.poolable() if is_pooling else 0
        self.sampled = 0
        for database in range(DATABASES):
            is_limited = self.limits[database] > 0 or self.pooled >> database & 1 == 1
            if is_limited and self.policy(database).endswith(("lru", "lfu")):
                self.sampled |= 1 << database
        self._update()

    def _own_policy(self, database: int) -> str | None:
        return self._settings.of_database(Databases.maxmemory_policy, database)

    def may_evict(self, database: int) -> bool:
        """Return whether a database may lose keys to any limit, of its own or of a node."""
        is_linearizable = self._settings.of_database(Databases.consistency, database) == LINEARIZABLE
        return not is_linearizable and self._own_policy(database) != NO_EVICTION

    def policy(self, database: int) -> str:
        """Return what happens to a database above its own limit."""
        if not self.may_evict(database):
            return NO_EVICTION
        return self._own_policy(database) or self._settings.maxmemory_policy

    def poolable(self) -> int:
        """Return the databases that may lose keys to the `maxmemory` of a node."""
        return sum([1 << each for each in range(DATABASES) if self.may_evict(each) and not self._own_policy(each)])

    def _update(self) -> None:
        self.is_active = self.pooled != 0 or any(self.limits) or self.has_shortage()

    # --- Commands that may add data.

    def use_leaders(self, leaders: list[NodeId]) -> None:
        self._leaders = leaders

    def set_shortage(self, leader: NodeId, *, full: int, behind: int) -> None:
        if full or behind:
            self._shortages[leader] = full, behind
        else:
            self._shortages.pop(leader, None)
        self._update()

    def has_shortage(self) -> bool:
        return len(self._shortages) > 0

    def _shortage(self, key: bytes) -> tuple[int, int]:
        """Return 1 or 0 for each of: the key's database is full, eviction is behind."""
        if not self._shortages:
            return 0, 0
        full, behind = self._shortages.get(self._leaders[self._layout.partition(key)], (0, 0))
        database = database_of(key)
        return full >> database & 1, behind >> database & 1

    def is_short(self, key: bytes) -> bool:
        """Return whether a command that adds to a key would be refused, or would have to wait."""
        return self._shortage(key) != (0, 0)

    def is_behind(self, keys: list[bytes]) -> bool:
        """Return whether commands that add to these keys have to wait for eviction."""
        return any(self._shortage(key)[1] for key in keys)

    def check(self, keys: list[bytes]) -> None:
        """Raise OutOfMemoryError if nothing may be added to these keys."""
        if any(self._shortage(key)[0] for key in keys):
            raise OutOfMemoryError

    # --- The sample.

    def note_use(self, key: bytes, *, is_blind: bool) -> None:
        """Count a use of a key, unless the sample is full. `is_blind`: it is written without being read."""
        if not self.sampled >> database_of(key) & 1:
            return
        count = self._sample.get(key, 0)
        if count:
            # A miss and the write that fills the cache are one use, as in Redis.
            self._sample[key] = 1 if is_blind and count == 1 else count + 1
        elif len(self._sample) < SAMPLE_KEYS_MAX and self._sample_bytes + len(key) <= SAMPLE_BYTES_MAX:
            self._sample[key] = 1
            self._sample_bytes += len(key)

    def note_command(self, name: str, keys: list[bytes], *, is_blind: bool) -> None:
        if self.sampled and name.partition("|")[0] not in NO_USE:
            for key in keys:
                self.note_use(key, is_blind=is_blind)

    def take_sample(self) -> dict[bytes, int]:
        """Return how often keys were used since the last call."""
        sample, self._sample, self._sample_bytes = self._sample, {}, 0
        return sample
