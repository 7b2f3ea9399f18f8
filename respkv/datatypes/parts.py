"""The elements of one type in a collection: hashes, sets and strings as dictionaries, the others in order. Pure.

type         name of a cell                                    value
string       empty                                             the string
             other names, see `unions`                         a HyperLogLog, or a piece of a bitmap
hash         field                                             the value
set          member                                            nothing
sorted set   member                                            the score, 8 bytes
list         the place, which is the order of the elements     the element
stream       the ID of an entry                                its fields and values, as clients receive them
             `STATE`                                           what is known of removed entries
             longer names, see `consumer_groups`               consumer groups
(hidden)     see `receipts`                                    how much of a total was removed
"""

from __future__ import annotations

import struct
from math import isinf
from typing import Any, Final, NamedTuple

from respkv.datatypes import receipts
from respkv.datatypes.causal_context import CausalContext
from respkv.datatypes.cells import (
    NO_RESULT,
    NO_VERSION,
    TOTAL_BEGAN_AT,
    TOTAL_HEADER_BYTES,
    Cell,
    anchor_of,
    anchors_in,
    counting,
    is_result_current,
    is_sum,
    joined,
    next_total,
    replaced_by,
    value_of,
    versions_in,
    with_increment,
    without,
)
from respkv.datatypes.entry_ids import FIRST_ID, NO_ID
from respkv.datatypes.ranking import Ranking, ranked_as
from respkv.datatypes.receipts import NAME_AT, RECEIPTS, applies_to, latest_in, name_of, receipt_for, remainder
from respkv.datatypes.sections import Cells
from respkv.versions.records import (
    ACTOR_AT,
    COLLECTION,
    HASH,
    LIST,
    ORDERED,
    SET,
    SORTED_SET,
    STAMP_BYTES,
    STREAM,
    STRING,
    VERSION_BYTES,
    have_same,
    stamp_at,
)

ORDER: Final = (LIST, SET, SORTED_SET, HASH, STREAM, STRING)
"""If a key holds several types after a cut, clients see the first of them."""
KINDS: Final = (*ORDER, RECEIPTS)
"""The types of all parts, also the hidden one."""
COLLECTION_FORMS: Final = {kind: bytes((COLLECTION, kind)) for kind in (0, *ORDER)}
"""The form and the type in the record of a collection, by its type."""
_SCORE: Final = struct.Struct(">d")
_SCORE_TOTAL: Final = struct.Struct(">dd")
"""The sum of the increments, and the score after the last one."""
_MIDDLE: Final = 1 << 63
DIGIT_BYTES: Final = 4
STEP_MAX: Final = 1 << 16
SECTIONS_FREED: Final = 16
RANKED_BYTES: Final = 75
"""The memory that the order of a sorted set takes for each member."""
STATE: Final = NO_ID
"""The name of a cell in a stream. The names that begin with it come before those of the entries."""
GROUP: Final = STATE + b"g"
"""The first bytes in the names of groups. Their values have a position and, from `SEEN_AT` on, which writes the leader
had seen then."""
SEEN_AT: Final = 24
SEARCHES_PRUNED_EVERY: Final = 256
"""After so many new groups, a stream forgets its searches for those that were destroyed."""
_STATE: Final = struct.Struct(">16s16sQ")
STATE_BYTES: Final = _STATE.size


class Changes:
    """What was done to some cells. None stands for no cell."""

    __slots__ = ("after", "before")

    def __init__(self) -> None:
        self.after: dict[bytes, Cell | None] = {}
        """Each cell after its last change."""
        self.before: list[Cell | None] = []
        """What they were before their first change, in the same order."""

    def note(self, name: bytes, old: Cell | None, cell: Cell | None) -> None:
        self.after[name] = cell
        if len(self.after) > len(self.before):
            self.before.append(old)

    def undo(self, part: Part) -> None:
        for name, old in zip(self.after, self.before, strict=True):
            part.replace(name, old)
        if isinstance(part, Stream):
            part.forget_searches()


class Part:
    """The elements of one type."""

    __slots__ = ("cells", "context", "kind", "receipts", "reset", "touched", "version")

    def __init__(self, cells: Cells) -> None:
        self.cells = cells
        self.kind = 0
        self.receipts: Cells | None = None
        """The receipts of the key, if it has any. Set with `kind` by `use_receipts`."""
        self.reset: list[tuple[bytes, bytes]] | None = None
        """(name, total) for each total that the present command has removed, and that may need a receipt."""
        self.touched = Changes()
        """What the leader has changed since the last delta."""
        self.version = b""
        """The version of the present change."""
        self.context: CausalContext
        """What this copy has seen. Set by a change."""

    def __len__(self) -> int:
        return len(self.cells)

    def replace(self, name: bytes, cell: Cell | None) -> Cell | None:
        """Replace a cell without a new version, and return the old one. None removes it."""
        return self.cells.remove(name) if cell is None else self.cells.put(name, cell)

    def replace_if(self, name: bytes, cell: Cell | None, versions: bytes, at: int) -> bool:
        """Replace a cell only if it is the single entry whose version begins at `at`. Returns whether it was.

        It nearly always is, so this looks only once.
        """
        old = self.replace(name, cell)
        if (
            isinstance(old, bytes)
            and have_same(old, 0, versions, at)
            and have_same(old, ACTOR_AT, versions, at + ACTOR_AT)
        ):
            return True
        self.replace(name, old)
        return False

    def use_receipts(self, kind: int, cells: Cells | None) -> None:
        self.kind, self.receipts = kind, cells

    def counted(self, name: bytes, cell: Cell) -> Cell:
        """Return a cell without the increments that were removed, to read it."""
        return cell if self.receipts is None else remainder(self.kind, name, cell, self.receipts)

    def note_reset(self, name: bytes, totals: list[bytes]) -> None:
        """Note that the present change has removed some totals."""
        for total in totals:
            if self.receipts is not None or not have_same(total, ACTOR_AT, self.version, ACTOR_AT):
                if self.reset is None:
                    self.reset = []
                self.reset.append((name, total))

    def _note_overridden(self, name: bytes, values: list[bytes], totals: list[bytes]) -> None:
        """Note that an increment removes the totals that began before the latest value."""
        written = stamp_at(values[-1], 0)
        for total in totals:
            if stamp_at(total, TOTAL_BEGAN_AT) <= written:
                self.note_reset(name, [total])

    def collapse(self, version: bytes, living: frozenset[bytes]) -> None:
        """Make a single value of each cell that has several entries, unless a living actor may add to them."""
        for name, cell in [(name, cell) for name, cell in self.cells.items() if not isinstance(cell, bytes)]:
            if living.isdisjoint([total[ACTOR_AT:VERSION_BYTES] for total in cell[1]]):
                self.cells.put(name, version + (self.get(name) or b""))

    def memory_bytes(self) -> int:
        """Return about how much memory it takes, if it is large."""
        return self.cells.memory_bytes()

    def free(self) -> bool:
        """Free some of a large part that nobody needs any more. Returns whether there is more."""
        return self.cells.free(SECTIONS_FREED)

    def drop_removed(self, theirs: Cells, seen: CausalContext) -> None:
        """Remove the entries that another copy has seen and does not have any more, given its cells."""
        changed: list[tuple[bytes, Cell | None]] = []
        for name, cell in self.cells.items():
            their_cell = theirs.get(name)
            if their_cell == cell:
                continue
            if isinstance(cell, bytes) and their_cell is None:
                if seen.has_seen(cell[:VERSION_BYTES]):
                    changed.append((name, None))
                continue
            held = versions_in(their_cell) if their_cell is not None else []
            # A sum that has overtaken its anchor is removed with it, too.
            versions = versions_in(cell) + anchors_in(cell)
            removed = [version for version in versions if version not in held and seen.has_seen(version)]
            if removed:
                changed.append((name, without(cell, removed)))
        for name, left in changed:
            self.replace(name, left)

    # --- what commands use

    def get(self, name: bytes) -> bytes | None:
        cell = self.cells.get(name)
        if cell is None:
            return None
        if isinstance(cell, bytes):
            return cell[VERSION_BYTES:]
        return value_of(cell if self.receipts is None else self.counted(name, cell))

    def change(self, name: bytes, cell: Cell | None) -> Cell | None:
        """Replace a cell, and note it for the next delta."""
        old = self.replace(name, cell)
        self.touched.note(name, old, cell)
        return old

    def put(self, name: bytes, value: bytes) -> bool:
        """Write an element. Returns whether it is new."""
        old = self.change(name, self.version + value if len(value) else self.version)
        if old is None:
            return True
        if isinstance(old, list):
            self.note_reset(name, old[1])
        return False

    def add(self, name: bytes, amount: bytes, result: bytes) -> None:
        """Add an amount to a number, which gives `result`."""
        old = self.cells.get(name)
        if isinstance(old, list) and old[0]:
            self._note_overridden(name, old[0], old[1])
        self.change(name, with_increment(old, self.version, amount, result))

    def remove(self, name: bytes) -> bool:
        old = self.change(name, None)
        if isinstance(old, list):
            self.note_reset(name, old[1])
        return old is not None

    def copy_from(self, other: Part) -> None:
        """Write all elements of another part of the same type."""
        for name in other.cells:
            self.put(name, other.get(name) or b"")


class SortedSet(Part):
    """Members and their scores. The order is only kept once a command has needed it."""

    __slots__ = ("_ranking", "_reduced")

    def __init__(self, cells: Cells) -> None:
        super().__init__(cells)
        self._ranking: Ranking | None = None
        self._reduced: dict[bytes, bytes] | None = None
        """The scores in the ranking that receipts have changed. A cell alone does not tell where its member is."""

    def replace(self, name: bytes, cell: Cell | None) -> Cell | None:
        old, ranking = super().replace(name, cell), self._ranking
        if ranking is not None:
            self._move(ranking, name, old, cell)
        elif self.cells.is_divided:
            # Later this would take too long.
            self.ranking()
        return old

    def _move(self, ranking: Ranking, name: bytes, old: Cell | None, cell: Cell | None) -> None:
        before = None if old is None else _packed_score_of(old)
        if self._reduced is not None and name in self._reduced:
            before = self._reduced.pop(name)
        score = None if cell is None else self._score_to_rank(name, cell)
        if score != before:
            if before is not None:
                ranking.remove(ranked_as(before, name))
            if score is not None:
                ranking.add(ranked_as(score, name))

    def _score_to_rank(self, name: bytes, cell: Cell) -> bytes:
        if isinstance(cell, bytes):
            return cell[VERSION_BYTES:]
        counted = self.counted(name, cell)
        score = _packed_score_of(counted)
        if counted is not cell:
            if self._reduced is None:
                self._reduced = {}
            self._reduced[name] = score
        return score

    def rank_again(self, name: bytes) -> None:
        """Follow a change of the receipts for a member."""
        cell = None if self._ranking is None else self.cells.get(name)
        if self._ranking is not None and isinstance(cell, list):
            self._move(self._ranking, name, cell, cell)

    def use_receipts(self, kind: int, cells: Cells | None) -> None:
        is_other = cells is not self.receipts
        super().use_receipts(kind, cells)
        if is_other and self._ranking is not None:
            for name in [*(self._reduced or ()), *([] if cells is None else [each[NAME_AT:] for each in cells])]:
                self.rank_again(name)

    def memory_bytes(self) -> int:
        return super().memory_bytes() + (RANKED_BYTES * len(self.cells) if self._ranking is not None else 0)

    def free(self) -> bool:
        if self._ranking is not None and self._ranking.free():
            return True
        return super().free()

    def get(self, name: bytes) -> bytes | None:
        score = self.score(name)
        return None if score is None else _SCORE.pack(score)

    def score(self, name: bytes) -> float | None:
        cell = self.cells.get(name)
        return None if cell is None else score_of(cell if self.receipts is None else self.counted(name, cell))

    def put_score(self, name: bytes, score: float) -> bool:
        """Write a member. Returns whether it is new."""
        return self.put(name, pack_score(score))

    def increase(self, name: bytes, amount: float) -> float:
        """Add to a score, and return the new one. The caller has checked that it is a number."""
        old = self.cells.get(name)
        counted = old if old is None or self.receipts is None else self.counted(name, old)
        score = amount + (0.0 if counted is None else score_of(counted))
        if isinstance(old, list) and old[0]:
            self._note_overridden(name, old[0], old[1])
        values, others, header, before = next_total(old, self.version)
        if before:
            total: float = _SCORE_TOTAL.unpack(before)[0]
            if counted is not old and amount and (isinf(total) or total + amount == total):
                # What was removed is so large that it would swallow this increment. So a new total takes the rest.
                total = _SCORE_TOTAL.unpack(next_total(counted, self.version)[3])[0]
                header = self.version + self.version[:STAMP_BYTES] + NO_RESULT
            amount += total
        self.change(name, joined(values, [*others, header + _SCORE_TOTAL.pack(amount, score)]))
        return score

    def pop(self, count: int, *, is_last: bool) -> list[tuple[float, bytes]]:
        """Remove the first or the last members, and return them."""
        found = self.ranking().pop(count, is_last=is_last)
        for _, name in found:
            old = self.cells.remove(name)
            self.touched.note(name, old, None)
            if isinstance(old, list):
                self.note_reset(name, old[1])
                if self._reduced is not None:
                    self._reduced.pop(name, None)
        return found

    def scores(self) -> dict[bytes, float]:
        return {name: score_of(self.counted(name, cell)) for name, cell in self.cells.items()}

    def ranking(self) -> Ranking:
        if self._ranking is None:
            self._ranking = Ranking(
                [ranked_as(self._score_to_rank(name, cell), name) for name, cell in self.cells.items()]
            )
        return self._ranking


class Receipts(Part):
    """What resets have removed of the totals in the other parts."""

    __slots__ = ("members",)

    def __init__(self, cells: Cells) -> None:
        super().__init__(cells)
        self.members: SortedSet | None = None
        """The sorted set of the key, whose order depends on these cells."""

    def replace(self, name: bytes, cell: Cell | None) -> Cell | None:
        old = super().replace(name, cell)
        if self.members is not None and name[0] == SORTED_SET:
            self.members.rank_again(name[NAME_AT:])
        return old

    def write(self, kind: int, name: bytes, total: bytes, *, may_continue: bool) -> None:
        """Leave the receipt for a removed total. Unless its actor `may_continue` it, only write an old one again."""
        place = name_of(kind, name, total)
        old = latest_in(self.cells.get(place))
        if old and not may_continue:
            is_needed = applies_to(old, total)
        else:
            is_needed = bool(old) or (may_continue and not is_sum(total) and len(self.cells) < receipts.RECEIPTS_MAX)
        if is_needed:
            self.put(place, max(old, receipt_for(kind, total)))


def pack_score(score: float) -> bytes:
    """Return the value of a member. -0.0 becomes 0.0."""
    return _SCORE.pack(score + 0.0)


def _packed_score_of(cell: Cell) -> bytes:
    return cell[VERSION_BYTES:] if isinstance(cell, bytes) else pack_score(score_of(cell))


def score_of(cell: Cell) -> float:
    if isinstance(cell, bytes):
        return float(_SCORE.unpack_from(cell, VERSION_BYTES)[0])
    latest, totals = counting(cell)
    sums = [_SCORE_TOTAL.unpack_from(total, TOTAL_HEADER_BYTES) for total in totals]
    if is_result_current(latest, totals):
        return float(sums[0][1])
    score = _SCORE.unpack_from(latest, VERSION_BYTES)[0] if latest is not None else 0.0
    total = float(score + sum(amount for amount, _ in sums))
    return total if total == total else 0.0  # noqa: PLR0124 - infinities of two leaders may give NaN


class List(Part):
    """Elements in the order of their places.

    The place of a pushed element comes from its version, so concurrent pushes stand in the order of their time. Between
    two places there is always a free one, because places may become longer.
    """

    __slots__ = ()

    # --- what commands use

    def place(self, index: int) -> bytes:
        """Return the place of the element with an index that exists. Negative indexes count from the end."""
        index %= len(self.cells)
        return self.cells.ranges(index, index + 1)[0][0][0]

    def push(self, values: list[bytes], *, left: bool) -> None:
        """Add elements at one end, one after the other."""
        version, cells = self.version, self.cells
        stamp = stamp_at(version, 0)
        start = (_MIDDLE - stamp if left else _MIDDLE + stamp).to_bytes(8, "big") + version[ACTOR_AT:]
        if len(cells):
            end = cells.first() if left else cells.last()
            if start >= end if left else start <= end:
                # A clock that was set back has left places beyond this one.
                start = (between(b"", end) if left else between(end, b"")) + version
        for number, value in enumerate(values):
            place = start
            if len(values) > 1:
                place += ((1 << 32) - 1 - number if left else number).to_bytes(4, "big")
            self.change(place, version + value)

    def copy_from(self, other: Part) -> None:
        assert isinstance(other, List)
        self.push(other.slice(0, len(other.cells)), left=False)

    def pop(self, *, left: bool) -> bytes:
        """Remove the first or the last element, and return it."""
        cell = self.change(self.cells.first() if left else self.cells.last(), None)
        return cell[VERSION_BYTES:] if isinstance(cell, bytes) else value_of(cell)

    def insert(self, index: int, value: bytes) -> None:
        if 0 < index < len(self.cells):
            self.put(between(self.place(index - 1), self.place(index)) + self.version, value)
        else:
            # A place beyond those of later pushes would make their places longer and longer.
            self.push([value], left=not index)

    def slice(self, start: int, stop: int) -> list[bytes]:
        """Return the elements from the index `start` up to `stop`, which is not included."""
        values: list[bytes] = []
        for names, cells in self.cells.ranges(start, stop):
            for name in names:
                cell = cells[name]
                values.append(cell[VERSION_BYTES:] if isinstance(cell, bytes) else value_of(cell))
        return values

    def find(self, value: bytes, *, left: bool, matches_max: int, elements_max: int = 0) -> list[tuple[int, bytes]]:
        """Return (index, place) of the elements with this value, searching from one end. A maximum of 0 means none."""
        last, size = len(self.cells) - 1, VERSION_BYTES + len(value)
        elements_max = elements_max or last + 1
        found: list[tuple[int, bytes]] = []
        number = 0
        for names, cells in self.cells.walk(left=left):
            for place in names:
                if number == elements_max:
                    return found
                cell = cells[place]
                if (len(cell) == size and cell.endswith(value)) if isinstance(cell, bytes) else value_of(cell) == value:
                    found.append((number if left else last - number, place))
                    if len(found) == matches_max:
                        return found
                number += 1
        return found


class StreamState(NamedTuple):
    """What is known of the entries that a stream has lost."""

    last_id: bytes = NO_ID
    """New entries get greater IDs, also if no entry is left."""
    deleted_id: bytes = NO_ID
    """The greatest ID that XDEL has removed."""
    removed_count: int = 0


class Stream(Part):
    """Entries in the order of their IDs.

    A stream that has never lost an entry needs no state: its last entry has the last ID.
    """

    __slots__ = ("_searched_below", "_unsearched")

    def __init__(self, cells: Cells) -> None:
        super().__init__(cells)
        self._unsearched: dict[bytes, bytes] = {}
        """By the name of a group's cell: no entry below this ID is late for it (see `consumer_groups`)."""
        self._searched_below = NO_ID
        """None of these IDs is greater."""

    def replace(self, name: bytes, cell: Cell | None) -> Cell | None:
        if name < self._searched_below and cell is not None and name >= FIRST_ID:
            self._unsearched = {group: min(first, name) for group, first in self._unsearched.items()}
            self._searched_below = name
        return self.cells.remove(name) if cell is None else self.cells.put(name, cell)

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

    def forget_searches(self) -> None:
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

    def group_names(self) -> list[bytes]:
        """Return the names of the cells with positions of groups."""
        return [name for names, _ in self.cells.walk(left=True, start=GROUP, end=STATE + b"h") for name in names]

    def seen(self) -> bytes:
        """Return which writes this copy has seen."""
        return self.context.floor + self.context.pack()

    def copy_from(self, other: Part) -> None:
        """The entries get new versions here, and the groups must not take them for new entries."""
        for name in other.cells:
            value = other.get(name) or b""
            self.put(name, value[:SEEN_AT] + self.seen() if name.startswith(GROUP) else value)

    def remove_entries(self, ids: list[bytes], *, deleted_id: bytes = NO_ID) -> None:
        """Remove entries that exist. `deleted_id` is the greatest of them, if XDEL removes them."""
        state, last_id = self.state(), self.last_id()
        for entry_id in ids:
            self.remove(entry_id)
        self.set_state(StreamState(last_id, max(state.deleted_id, deleted_id), state.removed_count + len(ids)))


def new_part(kind: int, cells: Cells | None = None) -> Part:
    """Return a part with these cells, or an empty one. Raises KeyError for an unknown type."""
    cells = Cells(is_ordered=kind in ORDERED) if cells is None else cells
    if kind == SORTED_SET:
        return SortedSet(cells)
    if kind == LIST:
        return List(cells)
    if kind == STREAM:
        return Stream(cells)
    if kind == RECEIPTS:
        return Receipts(cells)
    if kind not in ORDER:
        raise KeyError(kind)
    return Part(cells)


def delta_of(kind: int, touched: list[Changes]) -> tuple[dict[bytes, Cell], list[tuple[int, bytes, bytes]]]:
    """Return what was written to the cells of one type, and what was removed, as in `cells.Body`."""
    changes = touched[0]
    if len(touched) > 1:
        changes = Changes()
        for each in touched:
            for place, (name, cell) in enumerate(each.after.items()):
                changes.note(name, each.before[place], cell)
    changed = changes.after.copy()
    gone: list[tuple[int, bytes, bytes]] = []
    overwritten: list[bytes] = []
    for place, (name, cell) in enumerate(changes.after.items()):
        old = changes.before[place]
        if cell is None:
            del changed[name]
        if isinstance(old, bytes) and cell is None:
            gone.append((kind, name, old[:VERSION_BYTES]))
        elif isinstance(old, bytes) and isinstance(cell, bytes) and not have_same(old, 0, cell, 0):
            while len(overwritten) < place - (len(changes.after) - len(changed)):
                overwritten.append(NO_VERSION)
            overwritten.append(old[:VERSION_BYTES])
        elif old is not None:
            before = versions_in(old)
            now = versions_in(cell) if cell is not None else []
            gone += [(kind, name, version) for version in before if version not in now]
            for total in old[1] if isinstance(old, list) and len(old[1]) > 1 else ():
                if anchor_of(total) not in now:
                    # A replica that has missed the fold still holds the totals.
                    gone += [(kind, name, version) for version in replaced_by(kind, total)]
            if cell is not None:
                # The entries that stay are not part of this change.
                changed[name] = without(cell, before)
                if changed[name] is None:
                    del changed[name]
    return changed, [(-kind, b"", b"".join(overwritten)), *gone] if overwritten else gone


def first_kind(parts: dict[int, Any]) -> int:
    """Return the type that clients see, or 0 without any. No part is empty."""
    for kind in ORDER:
        if kind in parts:
            return kind
    return 0


def between(before: bytes, after: bytes) -> bytes:
    """Return bytes that stand between two places, whatever is appended to them. An empty place stands for no limit.

    Many insertions at the same place should not make places long. So this takes a small step from one of the two
    neighbours and leaves the rest of the gap to the next insertions. It changes between the two from digit to digit,
    because insertions may go either way.
    """
    found = b""
    has_limit = bool(after)
    while True:
        start = len(found)
        end = start + DIGIT_BYTES
        low = int.from_bytes(before[start:end].ljust(DIGIT_BYTES, b"\0"), "big")
        high = int.from_bytes(after[start:end].ljust(DIGIT_BYTES, b"\0"), "big") if has_limit else 1 << 8 * DIGIT_BYTES
        if high - low > 1:
            step = min((high - low) // 2, STEP_MAX)
            return found + (high - step if start // DIGIT_BYTES % 2 else low + step).to_bytes(DIGIT_BYTES, "big")
        found += low.to_bytes(DIGIT_BYTES, "big")
        # Only a malformed place leaves no gap. Its end must not be looked for without end.
        has_limit = has_limit and low == high and end < len(after)
