"""When and how often the keys that this node leads were used, and their order for eviction. Pure.

Only keys of databases with an lru or lfu policy are noted. A key without a note was last used when it was written, so
nothing has to be saved or handed over: a new leader begins with the times of the last writes.
"""

from __future__ import annotations

import random
from itertools import islice
from typing import Final

from respkv.config.settings import Settings
from respkv.storage.store import Store
from respkv.versions.clock import milliseconds
from respkv.versions.records import expiry_of, holds_value, newest_stamp_of

NOTES_MAX: Final = 1_000_000
"""About how many keys have a note. Beyond that, those that were not used for longest lose it."""
COUNTER_BITS: Final = 8
COUNTER_MAX: Final = 255
COUNTER_AT_FIRST: Final = 5
"""As in Redis, a new key does not begin at zero, so that it outlives keys whose counters have decayed."""
TIME_BITS: Final = 48
NEW_MS: Final = 2000
"""The first use of a key that was written this recently is taken to be the write that created it."""
DRAWS_MAX: Final = 64
"""More uses than this are counted in larger steps."""


class Usage:
    """The time of the last use of keys, and Redis's logarithmic counter of uses."""

    def __init__(self, store: Store, *, settings: Settings, rng: random.Random) -> None:
        self._store = store
        self._settings = settings
        self._rng = rng
        self._notes: dict[int, dict[bytes, int]] = {}
        """By partition and key: unix ms and the counter in one number. The key that was used last comes last."""

    def note(self, partition: int, key: bytes, count: int, *, now_ms: int) -> None:
        """Note that a key was used this many times."""
        store = self._store
        record = store.held(partition, key)
        if not holds_value(record) and (store.residency.resident or key in store.records(partition)):
            return
        notes = self._notes.setdefault(partition, {})
        if key not in notes and now_ms - _written_ms(record) < NEW_MS:
            count -= 1
        counter = self._raised(self.frequency(partition, key, record, now_ms=now_ms), count)
        notes.pop(key, None)
        notes[key] = now_ms << COUNTER_BITS | counter
        # The notes of keys that were deleted or have expired go this way, too.
        kept = min(2 * max(store.key_counts.live[partition], 1), NOTES_MAX // len(self._notes))
        if len(notes) > kept + kept // 4:
            self._notes[partition] = dict(islice(notes.items(), len(notes) - kept, None))

    def _raised(self, counter: int, count: int) -> int:
        factor = self._settings.lfu_log_factor
        while count > 0 and counter < COUNTER_MAX:
            uses_per_step = max(counter - COUNTER_AT_FIRST, 0) * factor + 1
            uses = min(1 + count // DRAWS_MAX, uses_per_step)
            count -= uses
            if self._rng.random() * uses_per_step < uses:
                counter += 1
        return counter

    def forget(self, partition: int, key: bytes) -> None:
        if partition in self._notes:
            self._notes[partition].pop(key, None)

    def keep_only(self, partitions: set[int]) -> None:
        self._notes = {partition: notes for partition, notes in self._notes.items() if partition in partitions}

    def _note_of(self, partition: int, key: bytes) -> int:
        notes = self._notes.get(partition)
        return 0 if notes is None else notes.get(key, 0)

    def used_ms(self, partition: int, key: bytes, record: bytes) -> int:
        """Return when a key was last read or written."""
        return max(self._note_of(partition, key) >> COUNTER_BITS, _written_ms(record))

    def frequency(self, partition: int, key: bytes, record: bytes, *, now_ms: int) -> int:
        """Return the counter of a key after its decay."""
        note, decay_ms = self._note_of(partition, key), 60_000 * self._settings.lfu_decay_time
        counter = note & COUNTER_MAX if note else COUNTER_AT_FIRST
        used_ms = note >> COUNTER_BITS if note else _written_ms(record) or now_ms
        return max(counter - max(now_ms - used_ms, 0) // decay_ms, 0) if decay_ms else counter

    def rank(self, order: str, partition: int, key: bytes, record: bytes, *, now_ms: int) -> int:
        """Return a number that is lowest for the key to evict first. `order` is the second half of a policy's name."""
        if order == "lru":
            return self.used_ms(partition, key, record)
        if order == "lfu":
            counter = self.frequency(partition, key, record, now_ms=now_ms)
            return counter << TIME_BITS | self.used_ms(partition, key, record)
        if order == "lrm":
            return newest_stamp_of(record)
        if order == "ttl":
            return expiry_of(record) or 0
        return self._rng.getrandbits(TIME_BITS)


def _written_ms(record: bytes) -> int:
    return milliseconds(newest_stamp_of(record))
