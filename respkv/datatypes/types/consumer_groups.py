"""Consumer groups of a stream. Pure.

Groups are cells of the stream like its entries, so they are merged, stored and repaired in the same way. The name of
such a cell is `STATE`, a letter, and the fields below. Except for `g`, the group's name is preceded by its length.

    g group             the last delivered ID, the number of delivered entries, and the leader's causal context then
    c group, consumer   when the consumer last asked for entries, and when it last got one
    p group, ID         a pending entry: when it was delivered, how often, and to which consumer
    l group, ID         a *mark* for an entry that has arrived late, and still has to be delivered

Rule 1: A group gets every entry. Entries from another region, or from the other side of a network partition, may have
lower IDs than the last delivered one. Such an entry is *late* if the leader had not seen its write at that delivery.
Late entries are delivered first.
Rule 2: A search for late entries begins at the lowest ID that has arrived since the last search. An open stream
remembers that ID, and so does its root row on disk. Without it, as on a new leader, the search covers all sections with
unseen stamps.
Rule 3: A short search that finds nothing writes nothing. Otherwise the blocked consumers of two regions would wake each
other for ever.
Rule 4: A group's read count must not exceed the number of added entries, or its lag would be negative. XSETID, a wrong
ENTRIESREAD, and removals on both sides of a network partition can leave a higher count. Then all entries up to the
group's last ID count as read.
Rule 5: Removed entries that a group never got count as read once it has passed them, so that its lag returns to 0.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Iterator
from typing import Final, NamedTuple

from respkv.datatypes.elements.causal_context import CausalContext, unpack_context
from respkv.datatypes.elements.cells import entries_of, versions_in
from respkv.datatypes.elements.sections import Section, as_section
from respkv.datatypes.types.entry_ids import FIRST_ID, ID_BYTES, LAST_ID, NO_ID
from respkv.datatypes.types.streams import GROUP, LATE, SEEN_AT, STATE, Stream
from respkv.pulse import PULSE
from respkv.versions.records import ACTOR_AT, INTERVAL_BYTES, VERSION_BYTES

CONSUMER: Final = b"c"
PENDING: Final = b"p"
UNKNOWN: Final = -1
"""Marks an unknown count of delivered entries, as after XGROUP SETID.

It is also the `active_ms` of a consumer that has never received an entry.
"""
SEARCHED_MAX = 50_000
"""How many entries before the last delivered one are searched for late ones. That takes about 20 milliseconds. It is
not `Final`, because tests change it."""
SHORT_SEARCH_MAX: Final = 256
"""A search through up to this many entries is cheap enough to repeat."""
DELIVERIES_MAX: Final = 2**63 - 1
_LENGTH: Final = struct.Struct(">I")
_POSITION: Final = struct.Struct(">16sq")
_TIMES: Final = struct.Struct(">qq")
_CONSUMER_AT: Final = 16
"""Where the name of the consumer begins in the value of a pending entry."""
_TALLIED_CONSUMERS_MAX: Final = 32
"""A section keeps the counts of at most this many consumers, because their memory is not accounted for."""


class Position:
    """A group's last delivered ID and read count, with the leader's causal context at that delivery."""

    __slots__ = ("last_id", "read_count", "seen")

    def __init__(self, last_id: bytes, read_count: int, seen: CausalContext) -> None:
        self.last_id = last_id
        self.read_count = read_count
        self.seen = seen


class Consumer(NamedTuple):
    """A consumer, when it last asked for entries, and when it last got one."""

    name: bytes
    seen_ms: int
    active_ms: int


class Pending(NamedTuple):
    """An entry that was delivered and not acknowledged."""

    entry_id: bytes
    consumer: bytes
    delivered_ms: int
    deliveries_count: int


class Group:
    """A view of one consumer group in a stream. The group need not exist."""

    __slots__ = ("_prefix", "name", "stream")

    def __init__(self, stream: Stream, name: bytes) -> None:
        self.stream = stream
        self.name = name
        self._prefix = _LENGTH.pack(len(name)) + name

    def _name(self, letter: bytes, rest: bytes = b"") -> bytes:
        return STATE + letter + self._prefix + rest

    def exists(self) -> bool:
        return GROUP + self.name in self.stream.cells

    def _cells(self, letter: bytes, first: bytes = b"", last: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yield (name, value) for this group's cells of one kind.

        For the kinds whose names end with an entry ID, `first` and `last` may limit the range.
        """
        prefix = self._name(letter)
        for names, _ in self.stream.cells.walk(left=True, start=prefix + first, end=FIRST_ID):
            for name in names:
                if not name.startswith(prefix) or (last and name > prefix + last):
                    return
                yield name, self.stream.get(name) or b""

    def destroy(self) -> None:
        self.stream.remove_range(*self.pending_ranks())
        for letter in (CONSUMER, LATE):
            for name, _ in list(self._cells(letter)):
                self.stream.remove(name)
        self.stream.remove(GROUP + self.name)

    # --- positions

    def position(self) -> Position:
        """Return the group's furthest position. Late entries are not counted."""
        positions = self._positions()
        last = positions[-1]
        return last if len(positions) == 1 else Position(last.last_id, UNKNOWN, last.seen)

    def read_count(self) -> int:
        """Return how many entries were delivered, or UNKNOWN."""
        position = self.position()
        return self._checked(position.read_count, position.last_id)

    def _checked(self, read_count: int, last_id: bytes) -> int:
        """Correct a read count that exceeds the number of entries ever added, so that the lag is not negative."""
        added_count, cells = self.stream.added_count(), self.stream.cells
        if read_count <= added_count:
            return read_count
        return added_count - (len(cells) - cells.rank(max(last_id + b"\0", FIRST_ID)))

    def _positions(self) -> list[Position]:
        """Return the group's position, or one for each side of a network partition. The furthest is last."""
        cell = self.stream.cells.get(GROUP + self.name)
        if isinstance(cell, bytes):
            return [_unpack_position(cell[VERSION_BYTES:])]
        values = entries_of(cell)[0]
        return [_unpack_position(value) for value in sorted([value[VERSION_BYTES:] for value in values])]

    def start(self, last_id: bytes, read_count: int) -> None:
        """Set the group to read the entries after `last_id`. The group is created if it does not exist.

        As in Redis 8.2.2 and later, a `read_count` above the number of added entries is lowered to that number.
        """
        for name, _ in list(self._cells(LATE)):
            self.stream.remove(name)
        self._move(last_id, min(read_count, self.stream.added_count()))

    def skip_to(self, last_id: bytes) -> None:
        """Advance the group to `last_id`, unless it is already there or further."""
        position = self.position()
        if last_id > position.last_id:
            self._move(last_id, position.read_count)

    def _move(self, last_id: bytes, read_count: int) -> None:
        """Store the group's position with the current causal context, so that no write seen so far counts as late."""
        self.stream.put(GROUP + self.name, _POSITION.pack(last_id, read_count) + self.stream.seen())
        self.stream.note_searched(GROUP + self.name, last_id)

    def note_late(self) -> None:
        """Find and mark late entries: those that arrived after the group had passed their IDs (rule 1).

        The search is skipped unless this copy has writes that the leader had not seen at the group's last delivery.
        """
        stream, cell_name = self.stream, GROUP + self.name
        if not self._may_have_missed(stream.context):
            return
        is_long = not stream.was_searched(cell_name) and stream.length() > SHORT_SEARCH_MAX
        missed, position = list(self._missed_ids(stream.context)), self.position()
        for entry_id in missed:
            self.put_late(entry_id)
        skipped_count = self._skipped_count(position)
        stream.lost_count += skipped_count
        if missed or is_long or skipped_count:
            read_count = position.read_count
            self._move(position.last_id, UNKNOWN if read_count == UNKNOWN else read_count + skipped_count)
        else:
            stream.note_searched(cell_name, position.last_id)

    def _skipped_count(self, position: Position) -> int:
        """Return at most how many late entries lie further back than `SEARCHED_MAX`. This reads none of them.

        The count is exact if the group's read count is known, and no unread entry was removed.
        """
        stream = self.stream
        start, end = stream.ranks(stream.first_unsearched(GROUP + self.name), position.last_id)
        stop = end - SEARCHED_MAX
        if stop <= start:
            return 0
        count = stream.count_written_after(stream.context.common_stamp(position.seen), start=start, stop=stop)
        if position.read_count == UNKNOWN:
            return count
        coming_count = len(stream.cells) - end + sum([1 for _ in self._cells(LATE)])
        return max(min(count, stream.added_count() - position.read_count - coming_count), 0)

    def _may_have_missed(self, known: CausalContext) -> bool:
        cell = self.stream.cells.get(GROUP + self.name)
        if not isinstance(cell, bytes):
            return True
        # Ignore the actor that wrote the position: the entries that it has added since have higher IDs.
        seen, writer = _unpack_position(cell[VERSION_BYTES:]).seen, cell[ACTOR_AT:VERSION_BYTES]
        return seen.floor != known.floor or _without(seen, writer) != _without(known, writer)

    def _missed_ids(self, known: CausalContext) -> Iterator[bytes]:
        """Yield the late entries that `note_late` has not found yet."""
        stream, positions = self.stream, self._positions()
        first_id = stream.first_unsearched(GROUP + self.name)
        if first_id > positions[-1].last_id:
            return
        start, stop = stream.ranks(first_id, positions[-1].last_id, count=SEARCHED_MAX, left=False)
        for entry_id, cell in stream.written_after(known.common_stamp(positions[-1].seen), start=start, stop=stop):
            version = max(versions_in(cell))
            if not any(entry_id <= position.last_id and position.seen.has_seen(version) for position in positions):
                yield entry_id

    def put_late(self, entry_id: bytes) -> None:
        self.stream.put(self._name(LATE, entry_id), b"")

    def late_ids(self, known: CausalContext) -> list[bytes]:
        """Return the IDs of all late entries, without writing. `known` is the causal context of this copy."""
        noted = {name[-ID_BYTES:] for name, _ in self._cells(LATE) if name[-ID_BYTES:] in self.stream.cells}
        return sorted(noted.union(self._missed_ids(known) if self._may_have_missed(known) else ()))

    def marked_among(self, names: list[bytes]) -> list[bytes]:
        """Return the IDs that the cells in `names` mark as late for this group, except for pending ones."""
        ids = [name[-ID_BYTES:] for name in names if name[:-ID_BYTES] == self._name(LATE)]
        return [entry_id for entry_id in ids if not self.is_pending(entry_id)]

    def has_new(self) -> bool:
        self.note_late()
        return self._has_known_new()

    def may_have_new(self, known: CausalContext) -> bool:
        """Return False only if the group exists and `deliver` would find nothing. It changes nothing."""
        return self._may_have_missed(known) or self._has_known_new()

    def _has_known_new(self) -> bool:
        return self._has_after(self.position().last_id) or self._has_marks()

    def _has_after(self, entry_id: bytes) -> bool:
        last = self.stream.cells.last()
        return last > entry_id and last >= FIRST_ID

    def _has_marks(self) -> bool:
        """Return whether any entry is marked as late."""
        prefix = self._name(LATE)
        for names, _ in self.stream.cells.walk(left=True, start=prefix, end=prefix + LAST_ID + b"\0"):
            if names:
                return True
        return False

    def deliver(self, consumer: bytes, *, count: int, now_ms: int, is_pending: bool) -> list[tuple[bytes, bytes]]:
        """Return (ID, fields) of entries that the group has not received yet, and record their delivery."""
        self.note_late()
        position, has_marks = self.position(), self._has_marks()
        last_id, read_count = position.last_id, position.read_count
        found = self._take_late(count) if has_marks else []
        if read_count != UNKNOWN:
            read_count += len(found)
        if (not count or len(found) < count) and self._has_after(last_id):
            deleted_id, first_id = self.stream.state().deleted_id, self._first_id()
            for entry_id, fields in self.stream.entries(last_id + b"\0", LAST_ID, count=count and count - len(found)):
                is_counted = read_count != UNKNOWN and last_id > deleted_id and last_id >= first_id
                read_count = read_count + 1 if is_counted else self.distance(entry_id)
                last_id = entry_id
                found.append((entry_id, fields))
        if has_marks or found:
            if last_id == self.stream.last_id() and self.stream.state().removed_count and not self._has_marks():
                # Late entries may have been removed unread, and releases before 0.8.0 stored too low a count.
                read_count = self.stream.added_count()
            self._move(last_id, self._checked(read_count, last_id))
        if is_pending:
            for entry_id, _ in found:
                self.put_pending(Pending(entry_id, consumer, now_ms, 1))
        return found

    def _take_late(self, count: int) -> list[tuple[bytes, bytes]]:
        """Return (ID, fields) of up to `count` late entries (0 means all), and remove their marks.

        A mark whose entry was deleted does not count. Otherwise a read could be empty although entries are left.
        """
        marks: list[bytes] = []
        found: list[tuple[bytes, bytes]] = []
        for name, _ in self._cells(LATE):
            marks.append(name)
            found += self.stream.entries(name[-ID_BYTES:], name[-ID_BYTES:])
            if 0 < count == len(found):
                break
        for name in marks:
            self.stream.remove(name)
        return found

    def _first_id(self) -> bytes:
        """Return the ID of the stream's first entry, or `LAST_ID` if the stream is empty."""
        first = self.stream.entries(FIRST_ID, LAST_ID, count=1)
        return first[0][0] if first else LAST_ID

    def distance(self, entry_id: bytes) -> int:
        """Return how many entries had been added to the stream when this one was the last, or UNKNOWN."""
        stream = self.stream
        state, length, last_id = stream.state(), stream.length(), stream.last_id()
        added_count = state.removed_count + length
        if entry_id == last_id or not added_count or (not length and entry_id < last_id):
            return added_count
        if entry_id > last_id:
            return UNKNOWN
        first_id = self._first_id()
        if entry_id > first_id or state.deleted_id >= first_id:
            return UNKNOWN
        return state.removed_count + (entry_id == first_id)

    def lag(self) -> int | None:
        """Return how many entries are still to be delivered, or None if that is not known."""
        stream, position = self.stream, self.position()
        state, length, read_count = stream.state(), stream.length(), self.read_count()
        if not length:
            return 0
        if (
            read_count == UNKNOWN
            or position.last_id < self._first_id()
            or NO_ID != state.deleted_id >= position.last_id
        ):
            read_count = self.distance(position.last_id)
        return None if read_count == UNKNOWN else state.removed_count + length - read_count

    # --- consumers

    def consumers(self) -> list[Consumer]:
        start = len(self._name(CONSUMER))
        return [Consumer(name[start:], *_TIMES.unpack(value)) for name, value in self._cells(CONSUMER)]

    def consumer(self, name: bytes) -> Consumer | None:
        value = self.stream.get(self._name(CONSUMER, name))
        return None if value is None else Consumer(name, *_TIMES.unpack(value))

    def put_consumer(self, consumer: Consumer) -> None:
        self.stream.put(self._name(CONSUMER, consumer.name), _TIMES.pack(consumer.seen_ms, consumer.active_ms))

    def remove_consumer(self, name: bytes) -> int:
        """Remove a consumer and its pending entries. Returns how many there were."""
        pending = [each.entry_id for each in self.pending_of(name)] if name in self.pending_counts() else []
        for entry_id in pending:
            self.acknowledge(entry_id)
        self.stream.remove(self._name(CONSUMER, name))
        return len(pending)

    # --- pending entries

    def pending(self, first: bytes = NO_ID, last: bytes = LAST_ID) -> Iterator[Pending]:
        """Yield the pending entries in a range of IDs."""
        for name, value in self._cells(PENDING, first, last):
            yield _unpack_pending(name[-ID_BYTES:], value)

    def pending_of(self, consumer: bytes, first: bytes = NO_ID, last: bytes = LAST_ID) -> Iterator[Pending]:
        """Yield one consumer's pending entries in a range of IDs. Other consumers' entries are skipped undecoded."""
        prefix = self._name(PENDING)
        for names, cells in self.stream.cells.walk(left=True, start=prefix + first, end=prefix + last + b"\0"):
            for name in names:
                cell = cells[name]
                if not isinstance(cell, bytes) or cell.endswith(consumer):
                    pending = _unpack_pending(name[-ID_BYTES:], self.stream.get(name) or b"")
                    if pending.consumer == consumer:
                        yield pending

    def pending_ranks(self, first: bytes = NO_ID, last: bytes = LAST_ID) -> tuple[int, int]:
        """Return the ranks of the cells at which the pending entries in a range of IDs begin and end."""
        cells, prefix = self.stream.cells, self._name(PENDING)
        return cells.rank(prefix + first), cells.rank(prefix + last + b"\0")

    def pending_count(self) -> int:
        start, stop = self.pending_ranks()
        return stop - start

    def pending_counts(self) -> dict[bytes, int]:
        """Return the number of pending entries of each consumer that has any."""
        start, stop = self.pending_ranks()
        counts: dict[bytes, int] = {}
        for before, unit in self.stream.cells.units_in_ranks(start, stop) if start < stop else []:
            tally = self._tally(as_section(unit), start=max(start - before, 0), stop=stop - before)
            for consumer, count in tally.items():
                counts[consumer] = counts.get(consumer, 0) + count
        return counts

    def _tally(self, section: Section, *, start: int, stop: int) -> dict[bytes, int]:
        """Count a range of a section's cells by consumer. The result for a whole section is kept until it changes."""
        PULSE.step(section.count)
        cells, is_whole = section.open(), start == 0 and stop >= section.count
        if is_whole and section.tally is not None:
            return section.tally
        tally: dict[bytes, int] = {}
        for name in list(cells) if is_whole else section.order()[start:stop]:
            cell = cells[name]
            value = cell[VERSION_BYTES:] if isinstance(cell, bytes) else self.stream.get(name) or b""
            consumer = value[_CONSUMER_AT:]
            tally[consumer] = tally.get(consumer, 0) + 1
        if is_whole and len(tally) <= _TALLIED_CONSUMERS_MAX:
            section.tally = tally
        return tally

    def may_have_pending(self, consumer: bytes) -> bool:
        """Return whether it is worth searching the pending entries for those of `consumer`.

        A long list is not searched for an unknown consumer. Each delivery also writes its consumer, so such an entry
        exists only if XGROUP DELCONSUMER has missed it during a fault. XAUTOCLAIM still finds it.
        """
        return self.consumer(consumer) is not None or self.pending_count() <= SHORT_SEARCH_MAX

    def end_of_pending_run(self, start: bytes, end: bytes) -> bytes:
        """Return the ID of the first entry in [start, end) that is not pending, or `end` if all are.

        This compares counts of entries and of pending entries, so it reads only a few sections. As a result, each
        pending entry that was deleted from the stream can make it skip one entry that is not pending.
        """
        cells, prefix = self.stream.cells, self._name(PENDING)
        ranks, first_pending = range(cells.rank(start), cells.rank(end)), cells.rank(prefix + start)

        def has_gap_until(rank: int) -> bool:
            return cells.rank(prefix + self.stream.id_at(rank) + b"\0") - first_pending <= rank - ranks.start

        if not ranks or not has_gap_until(ranks[-1]):
            return end
        return self.stream.id_at(ranks[bisect_left(ranks, 1, key=has_gap_until)])

    def find_pending(self, entry_id: bytes) -> Pending | None:
        value = self.stream.get(self._name(PENDING, entry_id))
        return None if value is None else _unpack_pending(entry_id, value)

    def is_pending(self, entry_id: bytes) -> bool:
        return self._name(PENDING, entry_id) in self.stream.cells

    def is_outstanding(self, entry_id: bytes) -> bool:
        """Return whether an entry is pending, or is known to be late."""
        return self.is_pending(entry_id) or self._name(LATE, entry_id) in self.stream.cells

    def put_pending(self, pending: Pending) -> None:
        value = _TIMES.pack(pending.delivered_ms, min(pending.deliveries_count, DELIVERIES_MAX)) + pending.consumer
        self.stream.put(self._name(PENDING, pending.entry_id), value)

    def may_arrive(self, entry_id: bytes) -> bool:
        """Return whether a missing entry may still arrive.

        After a fault or between regions, the record of an entry's delivery can arrive before the entry.
        """
        stream, state = self.stream, self.stream.state()
        if not all(position.seen.is_within(stream.context) for position in self._positions()):
            return True
        # The check above is not enough: a later delivery by this leader replaces the other leader's causal context.
        is_trimmed = state.removed_count > 0 and entry_id < self._first_id()
        return entry_id > state.deleted_id and not is_trimmed

    def acknowledge(self, entry_id: bytes) -> bool:
        """Remove a pending entry. Returns whether it was one."""
        return self.stream.remove(self._name(PENDING, entry_id))


def groups_of(stream: Stream) -> list[Group]:
    return [Group(stream, name[len(GROUP) :]) for name in stream.group_names()]


def keep_late_entries(original: Stream, known: CausalContext, *, copy: Stream) -> None:
    """Mark the late entries of `original` in `copy`.

    The copied entries have new versions, which no longer show that they are late.
    """
    for group in groups_of(original):
        if late_ids := group.late_ids(known):
            position, copied = group.position(), Group(copy, group.name)
            copied.start(position.last_id, position.read_count)
            for entry_id in late_ids:
                copied.put_late(entry_id)


def is_of_group(name: bytes, value: bytes) -> bool:
    """Return whether a cell that is not an entry is well-formed."""
    letter, rest = name[len(STATE) : len(GROUP)], name[len(GROUP) :]
    if name.startswith(GROUP):
        return len(value) >= SEEN_AT + VERSION_BYTES and not (len(value) - SEEN_AT - VERSION_BYTES) % INTERVAL_BYTES
    if len(rest) < _LENGTH.size:
        return False
    id_bytes = len(rest) - _LENGTH.size - _LENGTH.unpack_from(rest)[0]
    if letter == CONSUMER:
        return id_bytes >= 0 and len(value) == _TIMES.size
    if letter == PENDING:
        return id_bytes == ID_BYTES and len(value) >= _TIMES.size and _TIMES.unpack_from(value)[1] >= 0
    return id_bytes == ID_BYTES and letter == LATE and not value


def _unpack_position(value: bytes) -> Position:
    start = SEEN_AT + VERSION_BYTES
    last_id, read_count = _POSITION.unpack_from(value)
    return Position(last_id, read_count, unpack_context(value[SEEN_AT:start], value[start:]))


def _unpack_pending(entry_id: bytes, value: bytes) -> Pending:
    return Pending(entry_id, value[_CONSUMER_AT:], *_TIMES.unpack_from(value))


def _without(seen: CausalContext, actor: bytes) -> dict[bytes, list[int]]:
    """Return the intervals of all other actors."""
    return {other: intervals for other, intervals in seen.intervals.items() if other != actor}
