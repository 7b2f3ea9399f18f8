"""The change feed: tells listeners which records of a store have changed, whatever the cause. Pure.

Commands, replication, repairs, partition moves and tombstone purging all end in a few methods of `Store`, which note
the key here. The node publishes the notes at the end of each turn. Without a listener, a write only tests `is_on`.

Rule 1: Changes are published between commands, when nothing can be undone. A key that is back at its old record is left
out, so listeners never see a script that was rolled back, or a linearizable write that was not committed.
Rule 2: A key is published once, with its present record, however often it has changed since the last publication. The
old record is not published, so a listener keeps what it needs of it.
Rule 3: A flush is published before the changed keys, without the keys that it removes. It removes what was written
below its stamp, which may be only some elements or siblings of a key. The store removes them later, so a listener reads
through `Store.open` or `without_flushed`.
Rule 4: Nothing is published at the moment when a key or a field expires. A listener checks expiry times itself.
Rule 5: Loading, scanning, unloading, opening and packing a record are not published. Nor is it published that a
tombstone loses its expiry.
Rule 6: A listener does not write to the store.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from respkv.versions.records import identity, is_collection, is_plain, stamp_of

LISTED_BYTES_MAX: Final = 1 << 20
"""The most memory that `ChangedKeys` may hold in replaced records. A long script can write without limit."""
ENTRY_BYTES: Final = 100
_LIKE_NO_RECORD: Final = b"-"

Change = tuple[int, bytes, bytes]
"""(partition, key, record). The record is what `Store.held` returns: only the identity of an open collection, and
ABSENT if the store has dropped the key. A client's deletion leaves a tombstone."""


class Listener(Protocol):
    """Receives the changes of a store. It is called only once per turn, so a compiled base class would save nothing."""

    def on_flush(self, flush_stamps: dict[range, bytes]) -> None:
        """Receive the new flush stamp of each range of partitions that was flushed."""

    def on_changes(self, changes: list[Change]) -> None:
        """Receive the changed records. All listeners get the same list."""


class ChangedKeys:
    """The changed keys, for a consumer that does not need their records. This is far cheaper than a `Listener`.

    Nearly every write makes a record newer. As long as all writes do, no key can be back at its old record, so a plain
    list is enough. Unlike a listener, the consumer may get a key several times, and may get flushed keys. It does not
    get keys that the store has dropped.
    """

    __slots__ = ("_doubtful", "_keys", "_listed_bytes", "_replaced", "has_flushed")

    def __init__(self) -> None:
        self.has_flushed = False
        """Whether a flush stamp has risen. The consumer resets this."""
        self._keys: list[bytes] = []
        self._replaced: list[bytes] = []
        """The record that each of `_keys` had before."""
        self._listed_bytes = 0
        self._doubtful: dict[bytes, tuple[int, bytes]] = {}
        """Keys whose change may have been undone, each with its partition and first replaced record. All writes are
        noted here once the list is full, or once a write did not make its record newer."""

    def note(self, partition: int, key: bytes, *, old: bytes, new: bytes) -> None:
        is_newer = new > old if is_plain(new) else stamp_of(new) > stamp_of(old)
        if is_newer and self._listed_bytes < LISTED_BYTES_MAX and not self._doubtful:
            self._keys.append(key)
            self._replaced.append(old)
            self._listed_bytes += len(key) + len(old) + ENTRY_BYTES
        elif key not in self._doubtful:
            self._doubtful[key] = (partition, old)

    def note_certain(self, key: bytes) -> None:
        """Note a change that cannot be undone."""
        self._keys.append(key)
        self._replaced.append(_LIKE_NO_RECORD)

    def has_notes(self) -> bool:
        return len(self._keys) > 0 or len(self._doubtful) > 0

    def take(self, held: Callable[[int, bytes], bytes]) -> list[bytes]:
        """Return and forget the keys. No command may be running. `held` returns the present record of a key."""
        keys = self._corrected(held) if self._doubtful else self._keys
        self._keys, self._replaced, self._listed_bytes = [], [], 0
        return keys

    def _corrected(self, held: Callable[[int, bytes], bytes]) -> list[bytes]:
        doubtful, self._doubtful = self._doubtful, {}
        keys: list[bytes] = []
        before: dict[bytes, bytes] = {}
        for index, key in enumerate(self._keys):
            if key not in doubtful or self._replaced[index] == _LIKE_NO_RECORD:
                keys.append(key)
            elif key not in before:
                before[key] = self._replaced[index]
        for key, (partition, old) in doubtful.items():
            present = held(partition, key)
            if present and not _is_same(before.get(key, old), present):
                keys.append(key)
        return keys


class Feed:
    """The listeners of a store, and the changes that are not published yet."""

    __slots__ = ("_before", "_flush_stamps", "_listeners", "_noted", "_unsure", "changed_keys", "is_on")

    def __init__(self) -> None:
        self.is_on = False
        """Whether there is a listener, or `changed_keys`. Otherwise the store notes nothing."""
        self.changed_keys: ChangedKeys | None = None
        self._listeners: list[Listener] = []
        self._noted: list[Change] = []
        self._before: dict[bytes, bytes] = {}
        """For each key in `_noted`, its record before the first write."""
        self._unsure: set[bytes] = set()
        """The keys to look up again before publishing: the noted record may be outdated, or equal to the old one."""
        self._flush_stamps: dict[range, bytes] = {}

    def add(self, listener: Listener) -> None:
        """Tell a listener of all later changes. It may also hear of earlier ones of this turn."""
        assert listener not in self._listeners
        self._listeners = [*self._listeners, listener]
        self.is_on = True

    def remove(self, listener: Listener) -> None:
        self._listeners = [other for other in self._listeners if other is not listener]
        if not self._listeners:
            self.is_on, self._flush_stamps = self.changed_keys is not None, {}
            self._noted, self._before, self._unsure = [], {}, set()

    def collect_keys(self, changed_keys: ChangedKeys | None) -> None:
        """Collect the keys of all later changes in `changed_keys`. None stops collecting."""
        self.changed_keys = changed_keys
        self.is_on = changed_keys is not None or len(self._listeners) > 0

    def note(self, partition: int, key: bytes, *, old: bytes, new: bytes) -> None:
        """Note a write of a key. Collections may be opened or packed before it is published."""
        if self.changed_keys is not None:
            self.changed_keys.note(partition, key, old=old, new=new)
        if not self._listeners:
            return
        self._before.setdefault(key, old)
        is_first = len(self._before) > len(self._noted)
        if is_first:
            self._noted.append((partition, key, new))
        if not (is_first and is_plain(new) and old != new):
            self._unsure.add(key)

    def has_notes(self) -> bool:
        """Return whether something has changed that is not published yet."""
        return bool(self._noted or self._flush_stamps)

    def note_flush(self, flush_stamps: dict[range, bytes]) -> None:
        if self.changed_keys is not None and flush_stamps:
            self.changed_keys.has_flushed = True
        if self._listeners:
            self._flush_stamps.update(flush_stamps)

    def publish(self, held: Callable[[int, bytes], bytes]) -> None:
        """Tell the listeners what was noted. `held` returns the present record of a key."""
        if self._flush_stamps:
            flush_stamps, self._flush_stamps = self._flush_stamps, {}
            self._unsure.update(self._before)
            for listener in self._listeners:
                listener.on_flush(flush_stamps)
        if self._noted:
            changes = self._corrected(held) if self._unsure else self._noted
            self._noted, self._before = [], {}
            if changes:
                self._tell_listeners(changes)
        assert not self._noted, "rule 6: a listener does not write to the store"

    def _corrected(self, held: Callable[[int, bytes], bytes]) -> list[Change]:
        """Return the noted changes with their current records, omitting keys that are back at their old record."""
        changes: list[Change] = []
        for partition, key, record in self._noted:
            if key not in self._unsure:
                changes.append((partition, key, record))
            elif not _is_same(self._before[key], present := held(partition, key)):
                changes.append((partition, key, present))
        self._unsure.clear()
        return changes

    def tell(self, changes: list[Change]) -> None:
        """Publish changes at once. This is for records that go straight to the tables."""
        if self.changed_keys is not None:
            for _, key, record in changes:
                if record:
                    self.changed_keys.note_certain(key)
        self._tell_listeners(changes)

    def _tell_listeners(self, changes: list[Change]) -> None:
        for listener in self._listeners:
            listener.on_changes(changes)


def _is_same(old: bytes, new: bytes) -> bool:
    """Return whether two records have the same content. A collection may have been opened or packed between them."""
    return old == new or (is_collection(old) and is_collection(new) and identity(old) == identity(new))
