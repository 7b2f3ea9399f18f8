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
"""The name of a cell in a stream. The names that begin with it come before those of the entries."""
GROUP: Final = STATE + b"g"
"""The first bytes in the names of groups. Their values have a position and, from `SEEN_AT` on, which writes the leader
had seen then."""
SEEN_AT: Final = 24
LATE: Final = b"l"
LATE_PREFIX: Final = STATE + LATE
"""How the names of the cells begin that mark late entries (see `consumer_groups`)."""
SEARCHES_PRUNED_EVERY: Final = 256
"""After this many new groups, a stream forgets its searches for those that were destroyed."""
_STATE: Final = struct.Struct(">16s16sQ")
STATE_BYTES: Final = _STATE.size
_encode: Final = msgspec.msgpack.Encoder().encode
_decode_searches: Final = msgspec.msgpack.Decoder(tuple[dict[bytes, bytes], bytes]).decode


class StreamState(NamedTuple):
    """What is known of the entries that a stream has lost."""

    last_id: bytes = NO_ID
    """New entries get greater IDs, also if no entry is left."""
    deleted_id: bytes = NO_ID
    """The greatest ID that XDEL has removed."""
    removed_count: int = 0


class Stream(OrderedPart):
    """Entries in the order of their IDs.

    A stream that has never lost an entry needs no state: its last entry has the last ID.
    """

    __slots__ = ("_searched_below", "_unsearched")

    def __init__(self, cells: Cells) -> None:
        super().__init__(cells)
        self._unsearched: dict[bytes, bytes] = {}
        """By the name of a group's cell: no entry below this ID is late for it (see `consumer_groups`)."""
        self._searched_below = NO_ID
        """An upper bound of the IDs in `_unsearched`."""

    def replace(self, name: bytes, cell: Cell | None) -> Cell | None:
        if name < self._searched_below:
            if cell is not None and name >= FIRST_ID:
                self._search_from(name)
            elif cell is None and name.startswith(LATE_PREFIX):
                # Another leader may have got the mark before the entry, and removed it without a delivery.
                self._search_from(name[-ID_BYTES:])
        return self.cells.remove(name) if cell is None else self.cells.put(name, cell)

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
        """Note that a group knows of all entries up to an ID that this copy has now."""
        if group not in self._unsearched and len(self._unsearched) % SEARCHES_PRUNED_EVERY == 0:
            self._unsearched = {name: first for name, first in self._unsearched.items() if name in self.cells}
        first = self._unsearched[group] = max(last_id + b"\0", FIRST_ID)
        self._searched_below = max(self._searched_below, first)

    def pack_order_state(self) -> bytes:
        """Return how far the groups have searched, so that they need not do it again after the key has left memory."""
        return _encode((self._unsearched, self._searched_below)) if self._unsearched else b""

    def restore_orders(self, state: bytes) -> None:
        self._unsearched, self._searched_below = _decode_searches(state)

    def after_undo(self) -> None:
        self._unsearched, self._searched_below = {}, NO_ID

    def get(self, name: bytes) -> bytes | None:
        cell = self.cells.get(name)
        if isinstance(cell, list) and name.startswith(STATE):
            # Both sides of a cut have written it.
            values: list[bytes] = [entry[VERSION_BYTES:] for entry in cell[0]]
            if name == STATE:
                return _STATE.pack(*map(max, zip(*map(_STATE.unpack, values), strict=True)))
            # A group goes on from the lower position, so it may get an entry twice, but never misses one.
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
        """Return how many entries the stream has ever had. After a cut, the removals of only one side count."""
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
        """Yield at least those cells between two ranks that were written after a stamp. Older sections are not read."""
        for before, unit in self.cells.units_in_ranks(start, stop):
            if unit.may_have_stamps(after=stamp, last=STAMP_MAX):
                cells = as_section(unit).view()
                for name in sorted(cells)[max(start - before, 0) : stop - before]:
                    yield name, cells[name]

    def group_names(self) -> list[bytes]:
        """Return the names of the cells with positions of groups."""
        return [name for names, _ in self.cells.walk(left=True, start=GROUP, end=STATE + b"h") for name in names]

    def seen(self) -> bytes:
        """Return which writes this copy has seen."""
        return self.context.floor + self.context.pack()

    def put_copied(self, name: bytes, value: bytes) -> bool:
        """Write a cell of another copy. Its entries get new versions here, which groups must not take for late ones."""
        return self.put(name, value[:SEEN_AT] + self.seen() if name.startswith(GROUP) else value)

    def note_trimmed(self, count: int) -> int:
        """Change the state for the first entries, which the caller removes next. Returns the rank of the first."""
        state = self.state()
        self.set_state(StreamState(self.last_id(), state.deleted_id, state.removed_count + count))
        return self.cells.rank(FIRST_ID)

    def remove_entries(self, ids: list[bytes], *, deleted_id: bytes = NO_ID) -> None:
        """Remove entries that exist. `deleted_id` is the greatest of them, if XDEL removes them."""
        state, last_id = self.state(), self.last_id()
        for entry_id in ids:
            self.remove(entry_id)
        self.set_state(StreamState(last_id, max(state.deleted_id, deleted_id), state.removed_count + len(ids)))
