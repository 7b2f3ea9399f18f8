"""The entries of a stream, and the cells for its state and its groups. Pure."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from respkv.datatypes.elements.causal_context import STAMP_MAX
from respkv.datatypes.elements.cells import Cell, value_of
from respkv.datatypes.elements.parts import OrderedPart
from respkv.datatypes.elements.sections import Cells, as_section
from respkv.datatypes.types.entry_ids import FIRST_ID, ID_BYTES, NO_ID
from respkv.versions.records import VERSION_BYTES

STATE: Final = NO_ID
"""The name of the cell with the `StreamState`. Group cells begin with it too, and so sort before all entries."""
GROUP: Final = STATE + b"g"
"""The name prefix of the cells with group positions.

Their values hold the position and, from `SEEN_AT` on, the leader's causal context at that time.
"""
SEEN_AT: Final = 24
LATE: Final = b"l"
LATE_PREFIX: Final = STATE + LATE
"""The name prefix of the cells that mark late entries (see `consumer_groups`)."""
SEARCHES_PRUNED_EVERY: Final = 256
"""After this many new groups, a stream drops the search state of groups that were destroyed."""
_STATE: Final = struct.Struct(">16s16sQ")
STATE_BYTES: Final = _STATE.size
_encode: Final = msgspec.msgpack.Encoder().encode
_decode_searches: Final = msgspec.msgpack.Decoder(tuple[dict[bytes, bytes], bytes]).decode


class StreamState(NamedTuple):
    """What a stream remembers about its removed entries."""

    last_id: bytes = NO_ID
    """The last ID when this state was written. New entries get greater IDs, even if no entry is left."""
    deleted_id: bytes = NO_ID
    """The greatest ID that XDEL has removed."""
    removed_count: int = 0


class Stream(OrderedPart):
    """Entries in the order of their IDs.

    A stream from which nothing was removed needs no `StreamState`: its last entry has the last ID.
    """

    __slots__ = ("_searched_below", "_unsearched")

    def __init__(self, cells: Cells) -> None:
        super().__init__(cells)
        self._unsearched: dict[bytes, bytes] = {}
        """For each group's cell name: the lowest ID that may be a late entry for it (see `consumer_groups`)."""
        self._searched_below = NO_ID
        """An upper bound of the IDs in `_unsearched`."""

    def replace(self, name: bytes, cell: Cell | None) -> Cell | None:
        if name < self._searched_below:
            if cell is not None and name >= FIRST_ID:
                self._search_from(name)
            elif cell is None and name.startswith(LATE_PREFIX):
                # Another leader may have received the mark before the entry, and removed the mark without delivering.
                self._search_from(name[-ID_BYTES:])
        return self.cells.remove(name) if cell is None else self.cells.put(name, cell)

    def can_load(self) -> bool:
        return False  # `replace` has to see each entry, which may be late for a group.

    def remove_listed(self, gone: list[tuple[int, bytes, bytes]], at: int) -> int:
        end = self.cells.remove_listed(gone, at)
        for _, name, _ in gone[at:end]:
            if name.startswith(LATE_PREFIX):
                self._search_from(name[-ID_BYTES:])
        return end

    def _search_from(self, entry_id: bytes) -> None:
        if entry_id < self._searched_below:
            self._unsearched = {group: min(first, entry_id) for group, first in self._unsearched.items()}
            self._searched_below = entry_id

    def first_unsearched(self, group: bytes) -> bytes:
        """Return the lowest ID that may be late for a group."""
        return self._unsearched.get(group, FIRST_ID)

    def was_searched(self, group: bytes) -> bool:
        return group in self._unsearched

    def note_searched(self, group: bytes, last_id: bytes) -> None:
        """Record that all entries up to `last_id` that this copy has now were searched for the group."""
        if group not in self._unsearched and len(self._unsearched) % SEARCHES_PRUNED_EVERY == 0:
            self._unsearched = {name: first for name, first in self._unsearched.items() if name in self.cells}
        first = self._unsearched[group] = max(last_id + b"\0", FIRST_ID)
        self._searched_below = max(self._searched_below, first)

    def pack_order_state(self) -> bytes:
        """Return how far each group has searched for late entries, so that this survives eviction from memory."""
        return _encode((self._unsearched, self._searched_below)) if self._unsearched else b""

    def restore_orders(self, state: bytes) -> None:
        self._unsearched, self._searched_below = _decode_searches(state)

    def after_undo(self) -> None:
        self._unsearched, self._searched_below = {}, NO_ID

    def get(self, name: bytes) -> bytes | None:
        cell = self.cells.get(name)
        if isinstance(cell, list) and name.startswith(STATE):
            # Both sides of a network partition have written this cell.
            values: list[bytes] = [entry[VERSION_BYTES:] for entry in cell[0]]
            if name == STATE:
                return _STATE.pack(*map(max, zip(*map(_STATE.unpack, values), strict=True)))
            # A group continues from the lower position, so it may get an entry twice, but never misses one.
            return min(values)
        return super().get(name)

    # --- what commands use

    def state(self) -> StreamState:
        packed = self.get(STATE)
        return StreamState() if packed is None else StreamState(*_STATE.unpack(packed))

    def set_state(self, state: StreamState) -> None:
        self.put(STATE, _STATE.pack(*state))

    def length(self) -> int:
        return len(self.cells) - self.cells.rank(FIRST_ID)

    def added_count(self) -> int:
        """Return how many entries were ever added. After a network partition, only one side's removals count."""
        return self.state().removed_count + self.length()

    def last_id(self) -> bytes:
        """Return the greatest ID that the stream has ever had."""
        last = self.cells.last() if len(self.cells) else NO_ID
        last = last if last >= FIRST_ID else NO_ID
        return max(self.state().last_id, last) if STATE in self.cells else last

    def entries(self, first: bytes, last: bytes, *, count: int = 0, left: bool = True) -> list[tuple[bytes, bytes]]:
        """Return (ID, fields) of the entries in a range of IDs, from its left or its right end.

        A count of 0 means all of them.
        """
        found: list[tuple[bytes, bytes]] = []
        for names, cells in self.cells.walk(left=left, start=max(first, FIRST_ID), end=last + b"\0"):
            for name in names[: count - len(found)] if count else names:
                cell = cells[name]
                found.append((name, cell[VERSION_BYTES:] if isinstance(cell, bytes) else value_of(cell)))
            if count and len(found) == count:
                break
        return found

    def ranks(self, first: bytes, last: bytes, *, count: int = 0, left: bool = True) -> tuple[int, int]:
        """Return the ranks of the cells at which `entries` would begin and end."""
        start = self.cells.rank(max(first, FIRST_ID))
        stop = max(self.cells.rank(last + b"\0"), start)
        if not 0 < count < stop - start:
            return start, stop
        return (start, start + count) if left else (stop - count, stop)

    def id_at(self, rank: int) -> bytes:
        """Return the ID of the entry, or of the pending entry, whose cell has this rank."""
        names, _ = self.cells.ranges(rank, rank + 1)[0]
        return names[0][-ID_BYTES:]

    def written_after(self, stamp: int, *, start: int, stop: int) -> Iterator[tuple[bytes, Cell]]:
        """Yield the cells with ranks in [start, stop), skipping the sections that have no write after `stamp`."""
        for before, unit in self.cells.units_in_ranks(start, stop):
            if unit.may_have_stamps(after=stamp, last=STAMP_MAX):
                cells = as_section(unit).view()
                for name in sorted(cells)[max(start - before, 0) : stop - before]:
                    yield name, cells[name]

    def count_written_after(self, stamp: int, *, start: int, stop: int) -> int:
        """Return how many cells `written_after` would yield, without reading them."""
        count = 0
        for before, unit in self.cells.units_in_ranks(start, stop):
            if unit.may_have_stamps(after=stamp, last=STAMP_MAX):
                count += min(before + unit.count, stop) - max(before, start)
        return count

    def group_names(self) -> list[bytes]:
        """Return the names of the cells with positions of groups."""
        return [name for names, _ in self.cells.walk(left=True, start=GROUP, end=STATE + b"h") for name in names]

    def seen(self) -> bytes:
        """Return this copy's causal context, serialized with its floor."""
        return self.context.floor + self.context.pack()

    def put_copied(self, name: bytes, value: bytes) -> bool:
        """Write a cell from another copy. Groups get this copy's context, or the copied entries would seem late."""
        return self.put(name, value[:SEEN_AT] + self.seen() if name.startswith(GROUP) else value)

    def note_trimmed(self, count: int) -> int:
        """Update the state before the caller trims the first `count` entries. Returns the rank of the first entry."""
        state = self.state()
        self.set_state(StreamState(self.last_id(), state.deleted_id, state.removed_count + count))
        return self.cells.rank(FIRST_ID)

    def remove_entries(self, ids: list[bytes], *, deleted_id: bytes = NO_ID) -> None:
        """Remove entries that exist. `deleted_id` is the greatest of them, if XDEL removes them."""
        state, last_id = self.state(), self.last_id()
        for entry_id in ids:
            self.remove(entry_id)
        self.set_state(StreamState(last_id, max(state.deleted_id, deleted_id), state.removed_count + len(ids)))
