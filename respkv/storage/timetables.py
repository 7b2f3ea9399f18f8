"""Keys in the order of their expiry, so that finding the expired ones does not depend on how many others there are.

Pure.

Rule 1: a key may come up too early, but not too late. The caller looks at its record, and enters it again if it has not
expired. So extending an expiry costs nothing here.
Rule 2: `Timetable` has each key in memory once. `ColdTimetable` has keys that are only in the tables, within a limit of
bytes.
"""

from __future__ import annotations

from bisect import insort
from heapq import heappop, heappush
from typing import Final

NEVER_MS: Final = 1 << 65
"""Later than any expiry."""
TICK_MS: Final = 64
NEAR_MS: Final = 1 << 18
"""Keys that expire within this time are ordered by ticks. Later ones are ordered roughly, and come up early enough to
be entered again."""
FAR_BITS_MIN: Final = 16
FAR_SLOTS_BITS: Final = 6
"""The slots of later keys are between a 64th and a 32nd of their distance wide, and at least `2 ** FAR_BITS_MIN` ms."""
SLOT_KEYS_MAX: Final = 4096
"""A larger dictionary would stop the node while it is resized."""
COLD_SHARE: Final = 8
COLD_BYTES_MIN: Final = 8 << 20
"""`ColdTimetable` may take an eighth of `maxmemory` on top of it, and at least this much."""
COLD_SLOT_BYTES: Final = 160
"""What a slot of `ColdTimetable` costs besides its keys."""


def tick_of(at_ms: int) -> int:
    """Return the first tick at which something that expires at this time has expired."""
    return (at_ms + TICK_MS - 1) // TICK_MS * TICK_MS


class Slot:
    """Keys that come up at the same time."""

    __slots__ = ("at_ms", "keys", "removed_count")

    def __init__(self, at_ms: int) -> None:
        self.at_ms = at_ms
        self.keys: dict[bytes, None] = {}
        self.removed_count = 0

    def remove(self, key: bytes) -> None:
        self.keys.pop(key, None)
        self.removed_count += 1
        if self.removed_count > 8 * (len(self.keys) + 1):
            # A dictionary does not shrink by itself, and the slot may stay for months.
            self.keys = dict.fromkeys(list(self.keys))
            self.removed_count = 0


class _Slots:
    """Slots in the order of their times."""

    __slots__ = ("_filling", "_heap", "_made_count")

    def __init__(self) -> None:
        self._heap: list[tuple[int, int, Slot]] = []
        self._filling: dict[int, Slot] = {}
        self._made_count = 0

    def add(self, key: bytes, at_ms: int) -> Slot:
        slot = self._filling.get(at_ms)
        if slot is None or len(slot.keys) >= SLOT_KEYS_MAX:
            slot = self._filling[at_ms] = Slot(at_ms)
            self._made_count += 1
            heappush(self._heap, (at_ms, self._made_count, slot))
        slot.keys[key] = None
        return slot

    def first_ms(self) -> int:
        return self._heap[0][0] if self._heap else NEVER_MS

    def take(self, now_ms: int, keys_max: int) -> list[bytes]:
        found: list[bytes] = []
        while len(found) < keys_max and self.first_ms() <= now_ms:
            slot = self._heap[0][2]
            found += [slot.keys.popitem()[0] for _ in range(min(len(slot.keys), keys_max - len(found)))]
            if not slot.keys:
                heappop(self._heap)
                if self._filling.get(slot.at_ms) is slot:
                    del self._filling[slot.at_ms]
        return found


class Timetable:
    """Keys in memory. The caller keeps the slot of each key, and removes the key from it."""

    __slots__ = ("_far", "_near", "_now_ms")

    def __init__(self) -> None:
        self._near = _Slots()
        self._far = _Slots()
        self._now_ms = 0

    def add(self, key: bytes, at_ms: int, *, now_ms: int) -> Slot:
        """Enter a key. `now_ms` is any time that has passed, such as that of its last write."""
        self._now_ms = max(self._now_ms, now_ms)
        distance_ms = at_ms - self._now_ms
        if distance_ms < NEAR_MS:
            return self._near.add(key, tick_of(at_ms))
        bits = max(distance_ms.bit_length() - FAR_SLOTS_BITS, FAR_BITS_MIN)
        return self._far.add(key, ((at_ms >> bits) - 1) << bits)

    def first_ms(self) -> int:
        """Return when the next key may come up."""
        return min(self._near.first_ms(), self._far.first_ms())

    def take(self, now_ms: int, keys_max: int) -> list[bytes]:
        """Remove and return keys whose time has come: first those that may have expired."""
        self._now_ms = now_ms
        found = self._near.take(now_ms, keys_max)
        return found + self._far.take(now_ms, keys_max - len(found))


class ColdTimetable:
    """Keys that are only in the tables, packed. A key stays here even if it is loaded, changed or deleted.

    If there are too many, those that expire last are left out. They have to be found by reading the tables.
    """

    __slots__ = ("_slots", "_times", "bytes_max", "complete_before_ms", "used_bytes")

    def __init__(self) -> None:
        self._slots: dict[int, bytearray] = {}
        """By tick: keys, each followed by its length."""
        self._times: list[int] = []
        self.used_bytes = 0
        self.bytes_max = COLD_BYTES_MIN
        self.complete_before_ms = NEVER_MS
        """The keys of this tick and of later ones are left out."""

    def limit(self, maxmemory: int) -> None:
        self.bytes_max = max(maxmemory // COLD_SHARE, COLD_BYTES_MIN)

    def add(self, key: bytes, at_ms: int) -> None:
        tick = tick_of(at_ms)
        if tick >= self.complete_before_ms:
            return
        packed = self._slots.get(tick)
        if packed is None:
            packed = self._slots[tick] = bytearray()
            insort(self._times, tick)
            self.used_bytes += COLD_SLOT_BYTES
        packed.extend(key + len(key).to_bytes(4, "big"))
        self.used_bytes += len(key) + 4
        while self.used_bytes > self.bytes_max:
            self.complete_before_ms = self._times.pop()
            self.used_bytes -= len(self._slots.pop(self.complete_before_ms)) + COLD_SLOT_BYTES

    def first_ms(self) -> int:
        return self._times[0] if self._times else NEVER_MS

    def take(self, now_ms: int, keys_max: int) -> list[bytes]:
        """Remove and return keys whose time has come."""
        found: list[bytes] = []
        while len(found) < keys_max and self.first_ms() <= now_ms:
            packed = self._slots[self._times[0]]
            end = len(packed)
            while end and len(found) < keys_max:
                start = end - 4 - int.from_bytes(packed[end - 4 : end], "big")
                found.append(bytes(packed[start : end - 4]))
                end = start
            self.used_bytes -= len(packed) - end
            del packed[end:]
            if not end:
                del self._slots[self._times.pop(0)]
                self.used_bytes -= COLD_SLOT_BYTES
        return found

    def leave_out(self, at_ms: int) -> None:
        """Note that the tables have keys which are not here, and whose time comes at `at_ms` or later."""
        self.complete_before_ms = min(self.complete_before_ms, tick_of(at_ms))

    def begin_refill(self) -> int:
        """Take keys of all times again.

        Returns the first tick of those that were left out, which the caller has to add.
        """
        first_ms, self.complete_before_ms = self.complete_before_ms, NEVER_MS
        return first_ms

    def clear(self) -> None:
        self._slots, self._times, self.used_bytes = {}, [], 0
        self.complete_before_ms = NEVER_MS
