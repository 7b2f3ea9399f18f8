"""Counts how often clients have used each key on this node lately. Pure.

`node.upkeep.caches` sends the counts to the keys' leaders, which rank keys for eviction by them. The client's node
counts the keys that a command names. Keys that a script or a pattern of SORT uses are known only to the node that runs
the command, so it counts them (`Keyspace.note_uses`).
"""

from __future__ import annotations

from typing import Final

from respkv.databases import database_of

SAMPLE_KEYS_MAX: Final = 2000
SAMPLE_BYTES_MAX: Final = 1 << 20
NO_USE: Final = frozenset(
    ("exists", "type", "ttl", "pttl", "expiretime", "pexpiretime", "object", "memory", "watch", "respkv|key", "restore")
)
"""As in Redis, commands that only ask about a key do not count as a use of it. RESTORE sets the usage itself."""
NO_USE_GROUPS: Final = ("scripting", "pubsub")
"""A script counts by the commands that it calls, and shard channels are no keys."""


class Sample:
    """Counts how often each key was used, for a limited number of keys."""

    def __init__(self, databases: int = 0) -> None:
        self.databases = databases
        """The databases whose uses are counted, as a bit mask."""
        self._counts: dict[bytes, int] = {}
        self._bytes = 0

    def counts(self, key: bytes) -> bool:
        """Return whether the uses of a key are counted."""
        return self.databases >> database_of(key) & 1 != 0

    def note(self, key: bytes, *, is_blind: bool) -> None:
        """Count a use of a key, unless the sample is full. `is_blind`: it is written without being read."""
        if not self.counts(key):
            return
        count = self._counts.get(key, 0)
        if count:
            # A miss and the write that fills the cache are one use, as in Redis.
            self._counts[key] = 1 if is_blind and count == 1 else count + 1
        else:
            self._admit(key, 1)

    def _admit(self, key: bytes, count: int) -> None:
        if len(self._counts) < SAMPLE_KEYS_MAX and self._bytes + len(key) <= SAMPLE_BYTES_MAX:
            self._counts[key] = count
            self._bytes += len(key)

    def note_command(self, name: str, group: str, keys: list[bytes], *, is_blind: bool, no_touch: bool) -> None:
        """Count a command as a use of its keys. After CLIENT NO-TOUCH, only TOUCH counts."""
        if not self.databases or (no_touch and name != "touch") or group in NO_USE_GROUPS:
            return
        if name not in NO_USE and name.partition("|")[0] not in NO_USE:
            for key in keys:
                self.note(key, is_blind=is_blind)

    def add(self, counts: dict[bytes, int]) -> None:
        """Add what was taken from the sample of a thread."""
        for key, count in counts.items():
            if key in self._counts:
                self._counts[key] += count
            else:
                self._admit(key, count)

    def take(self) -> dict[bytes, int]:
        """Return how often keys were used since the last call."""
        counts, self._counts, self._bytes = self._counts, {}, 0
        return counts
