"""Keys ordered by expiry time, so that finding the expired keys does not depend on the number of others. Pure.

Times are rounded up to *ticks* of `TICK_MS`. Keys that are due at about the same time share a *slot*.

Rule 1: A key may become due too early, but never too late. The caller checks its record, and adds the key again if it
has not expired. So extending an expiry costs nothing here.
Rule 2: `Timetable` has each expiring key that is in memory, once. `ColdTimetable` has keys that are only in the tables,
up to a memory limit.
"""

from __future__ import annotations

from bisect import bisect_right
from heapq import heappop, heappush
from typing import Final

NEVER_MS: Final = 1 << 65
"""Later than any expiry."""
TICK_MS: Final = 64
NEAR_MS: Final = 1 << 18
"""Keys that expire within this time are ordered by ticks. Later keys are ordered roughly, and become due early enough
to be added again."""
FAR_BITS_MIN: Final = 16
FAR_SLOTS_BITS: Final = 6
"""A slot for keys beyond `NEAR_MS` spans 1/64 to 1/32 of the time until they expire, and at least `2 ** FAR_BITS_MIN`
ms."""
SLOT_KEYS_MAX: Final = 4096
"""Resizing a larger dictionary would block the node."""
COLD_SHARE: Final = 8
COLD_BYTES_MIN: Final = 8 << 20
"""`ColdTimetable` may take an eighth of `maxmemory` on top of it, and at least this much."""
COLD_SLOT_BYTES: Final = 220
"""What a slot of `ColdTimetable` costs besides its keys."""
COLD_SLOTS_MIN: Final = 8
WIDE_BYTES_MAX: Final = 16 << 10
"""A slot of `ColdTimetable` that spans several ticks is split beyond this size. A split takes about a millisecond."""
SPLIT_PARTS: Final = 4
BACKLOG_MS: Final = 100
BACKLOG_SHARE: Final = 4
TICK_NUMBERS: Final = 1 << 24
"""A packed key stores its tick number modulo this. So a slot must span fewer ticks than this, which is 12 days."""
LONG_KEY: Final = 255
"""In the length byte of a packed key, this value means that four further bytes hold the real length."""


def tick_of(at_ms: int) -> int:
    """Round a time up to the next tick."""
    return (at_ms + TICK_MS - 1) // TICK_MS * TICK_MS


class Slot:
    """Keys that become due at the same time."""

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

    def earliest(self, keys_min: int) -> list[tuple[int, bytes]]:
        found: list[tuple[int, bytes]] = []
        for at_ms, _, slot in sorted(self._heap):
            if len(found) < keys_min:
                found += [(at_ms, key) for key in slot.keys]
        return found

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
    """The expiring keys in memory. The caller remembers the slot of each key, and uses it to remove the key."""

    __slots__ = ("_far", "_near", "_now_ms")

    def __init__(self) -> None:
        self._near = _Slots()
        self._far = _Slots()
        self._now_ms = 0

    def add(self, key: bytes, at_ms: int, *, now_ms: int) -> Slot:
        """Add a key. `now_ms` may be any time in the past, such as the time of the key's last write."""
        self._now_ms = max(self._now_ms, now_ms)
        distance_ms = at_ms - self._now_ms
        if distance_ms < NEAR_MS:
            return self._near.add(key, tick_of(at_ms))
        bits = max(distance_ms.bit_length() - FAR_SLOTS_BITS, FAR_BITS_MIN)
        return self._far.add(key, ((at_ms >> bits) - 1) << bits)

    def first_ms(self) -> int:
        """Return when the next key may become due."""
        return min(self._near.first_ms(), self._far.first_ms())

    def earliest(self, keys_min: int) -> list[tuple[int, bytes]]:
        """Return (time, key) of at least the first so many keys, in any order."""
        return self._near.earliest(keys_min) + self._far.earliest(keys_min)

    def take(self, now_ms: int, keys_max: int) -> list[bytes]:
        """Remove and return due keys. Keys that may have expired come before keys that only need rescheduling."""
        self._now_ms = now_ms
        found = self._near.take(now_ms, keys_max)
        return found + self._far.take(now_ms, keys_max - len(found))


class _ColdSlot:
    """Packed keys of the ticks from `first_ms` to `last_ms`, in any order.

    Each key is followed by three bytes for its tick and one for its length. So they are read from the end.
    """

    __slots__ = ("first_ms", "last_ms", "packed")

    def __init__(self, tick: int) -> None:
        self.first_ms = tick
        self.last_ms = tick
        self.packed = bytearray()

    def size(self) -> int:
        """Return the slot's memory use. A growing `bytearray` reserves up to an eighth more than it holds."""
        return COLD_SLOT_BYTES + len(self.packed) + len(self.packed) // 8

    def add(self, key: bytes, tick: int) -> None:
        if len(key) >= LONG_KEY:
            key += len(key).to_bytes(4, "big")
        self.packed.extend(key + (tick // TICK_MS % TICK_NUMBERS << 8 | min(len(key), LONG_KEY)).to_bytes(4, "big"))
        self.first_ms, self.last_ms = min(self.first_ms, tick), max(self.last_ms, tick)

    def take(self, keys_max: int) -> list[tuple[int, bytes]]:
        """Remove and return the keys that were added last, as (tick, key)."""
        packed, first_number = self.packed, self.first_ms // TICK_MS
        found: list[tuple[int, bytes]] = []
        end = len(packed)
        while end and len(found) < keys_max:
            end -= 4
            trailer = int.from_bytes(packed[end : end + 4], "big")
            length = trailer & 0xFF
            if length == LONG_KEY:
                end -= 4
                length = int.from_bytes(packed[end : end + 4], "big")
            tick = self.first_ms + ((trailer >> 8) - first_number) % TICK_NUMBERS * TICK_MS
            found.append((tick, bytes(packed[end - length : end])))
            end -= length
        del packed[end:]
        return found


class ColdTimetable:
    """The expiring keys that are only in the tables, packed. A key stays here even if it is loaded, changed or deleted.

    A slot spans as many ticks as it needs to fill up, so sparse times cost no more than dense ones. It is split into
    single ticks as it becomes due, so no key is loaded early.

    If there are too many keys, the keys that expire last are left out. They have to be found by scanning the tables.
    """

    __slots__ = ("_slots", "_times", "bytes_max", "complete_before_ms", "used_bytes")

    def __init__(self) -> None:
        self._slots: list[_ColdSlot] = []
        """The slots in time order. Their ranges do not overlap."""
        self._times: list[int] = []
        """The `first_ms` of each slot."""
        self.used_bytes = 0
        self.bytes_max = COLD_BYTES_MIN
        self.complete_before_ms = NEVER_MS
        """Keys of this tick and of later ones may be left out."""

    def limit(self, maxmemory: int) -> None:
        self.bytes_max = max(maxmemory // COLD_SHARE, COLD_BYTES_MIN)
        self._trim()

    def add(self, key: bytes, at_ms: int) -> bool:
        """Add a key, unless it expires later than the timetable has room for. Returns whether it was added."""
        tick = tick_of(at_ms)
        if tick < self.complete_before_ms:
            self._enter(key, tick)
        return tick < self.complete_before_ms

    def add_expired(self, key: bytes, at_ms: int) -> None:
        """Add a key that has already expired, even if other keys of that time are left out. It is taken soon."""
        self._enter(key, tick_of(at_ms))

    def _enter(self, key: bytes, tick: int) -> None:
        place = self._place_for(tick)
        slot = self._slots[place]
        before_bytes = slot.size()
        slot.add(key, tick)
        self._times[place] = slot.first_ms
        self.used_bytes += slot.size() - before_bytes
        if slot.first_ms < slot.last_ms and self._is_full(slot):
            self._split(place)
        self._trim()

    def _is_full(self, slot: _ColdSlot) -> bool:
        return len(slot.packed) > min(WIDE_BYTES_MAX, self.bytes_max // COLD_SLOTS_MIN)

    def _place_for(self, tick: int) -> int:
        """Return the index of the slot that spans a tick, of a neighbour that can be widened, or of a new slot."""
        slots, after = self._slots, bisect_right(self._times, tick)
        if after and tick <= slots[after - 1].last_ms:
            return after - 1
        for place in range(max(after - 1, 0), min(after + 1, len(slots))):
            slot = slots[place]
            width_ms = max(slot.last_ms, tick) - min(slot.first_ms, tick)
            if width_ms < TICK_NUMBERS * TICK_MS and not self._is_full(slot):
                return place
        slots.insert(after, _ColdSlot(tick))
        self._times.insert(after, tick)
        self.used_bytes += COLD_SLOT_BYTES
        return after

    def _split(self, place: int) -> None:
        """Replace a slot by some narrower ones, with about the same number of ticks each."""
        slot = self._slots[place]
        self.used_bytes -= slot.size()
        entries = slot.take(len(slot.packed))
        ticks = sorted({entry[0] for entry in entries})
        firsts = ticks[:: (len(ticks) + SPLIT_PARTS - 1) // SPLIT_PARTS]
        parts = [_ColdSlot(first_ms) for first_ms in firsts]
        for tick, key in entries:
            parts[bisect_right(firsts, tick) - 1].add(key, tick)
        self._slots[place : place + 1] = parts
        self._times[place : place + 1] = firsts
        self.used_bytes += sum([part.size() for part in parts])

    def _trim(self) -> None:
        while self.used_bytes > self.bytes_max:
            self.leave_out(self._times.pop())
            self.used_bytes -= self._slots.pop().size()

    def first_ms(self) -> int:
        return self._times[0] if self._times else NEVER_MS

    def earliest(self, keys_min: int) -> list[tuple[int, bytes]]:
        """Like `Timetable.earliest`."""
        found: list[tuple[int, bytes]] = []
        for slot in self._slots:
            if len(found) < keys_min:
                copy = _ColdSlot(slot.first_ms)
                copy.packed = bytearray(slot.packed)
                found += copy.take(keys_min)
        return found

    def is_backed_up(self, now_ms: int) -> bool:
        """Return whether due keys have waited for long, or take much of the memory limit."""
        if self.first_ms() < now_ms - BACKLOG_MS:
            return True
        due_count = bisect_right(self._times, tick_of(now_ms))
        due_bytes = sum([slot.size() for slot in self._slots[:due_count] if slot.last_ms <= tick_of(now_ms)])
        return due_bytes > self.bytes_max // BACKLOG_SHARE

    def take(self, now_ms: int, keys_max: int) -> list[bytes]:
        """Remove and return keys that are due."""
        found: list[bytes] = []
        while len(found) < keys_max and self.first_ms() <= now_ms:
            slot = self._slots[0]
            if slot.last_ms > now_ms:
                self._split(0)
                continue
            self.used_bytes -= slot.size()
            found += [entry[1] for entry in slot.take(keys_max - len(found))]
            if slot.packed:
                self.used_bytes += slot.size()
            else:
                del self._slots[0]
                del self._times[0]
        self._trim()
        return found

    def leave_out(self, at_ms: int) -> None:
        """Note that keys which are due at `at_ms` or later may be missing from this timetable."""
        self.complete_before_ms = min(self.complete_before_ms, tick_of(at_ms))

    def begin_refill(self) -> int:
        """Accept keys of all times again.

        Returns the tick from which keys were left out. The caller has to add those keys.
        """
        first_ms, self.complete_before_ms = self.complete_before_ms, NEVER_MS
        return first_ms

    def clear(self) -> None:
        self._slots, self._times, self.used_bytes = [], [], 0
        self.complete_before_ms = NEVER_MS
