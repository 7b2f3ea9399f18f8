"""An object or an array of a document, in decoded form. Pure.

A container holds the value from its stored text, and the later changes that override it (see `cells`). `tree` builds
the containers and keeps them up to date.

Rule: References point only from child to parent. Without cycles, a dropped tree is freed at once, and does not wait for
the garbage collector.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from bisect import bisect_left, bisect_right

from respkv.datatypes.json.cells import MASK_BITS, key_in, key_slot, position_in, written_slot
from respkv.datatypes.json.texts import Json


class Text:
    """The decoded JSON text that a visible link points to."""

    __slots__ = ("blanks", "dead_bytes", "id", "rank", "size", "written")

    def __init__(self, text_id: bytes, written: Json, *, rank: bytes, size: int, blanks: dict[bytes, bytes]) -> None:
        self.id, self.written, self.rank, self.blanks = text_id, written, rank, blanks
        self.size = size
        """The length of its JSON."""
        self.dead_bytes = 0
        """How many bytes of the JSON belong to deleted or replaced members, which a trim would free."""


class Container(ABC):
    """The base class of objects (`Members`) and arrays (`Elements`)."""

    __slots__ = (
        "dead",
        "epoch",
        "id",
        "incremented",
        "inner",
        "linked",
        "masks",
        "parent",
        "slot",
        "targets",
        "text",
        "value",
        "written",
    )

    def __init__(self, value_id: bytes, written: Json, *, text: Text, parent: Container | None, slot: bytes) -> None:
        self.id, self.text, self.parent, self.slot = value_id, text, parent, slot
        self.written: Json = written
        """The value in the stored text. It never changes."""
        self.value: Json = written
        """The current value, as clients see it."""
        self.epoch = -1
        """The tree's epoch when `value` was last copied.

        A reader may still hold a value from an earlier epoch, so such a value is copied before it is changed.
        """
        self.masks: dict[int, int] = {}
        """The bits of the deleted positions, including blanks, by the number of their mask."""
        self.targets: dict[bytes, list[bytes]] = {}
        """For each slot with links, the ids of their texts."""
        self.linked: dict[bytes, Text] = {}
        """For each slot with links, the text that clients see."""
        self.inner: dict[bytes, bytes] = {}
        """The ids of the members that have a `Container`, by slot."""
        self.incremented: set[bytes] = set()
        """The slots whose numbers have totals."""
        self.dead: dict[int, int] = {}
        """The bytes that this container adds to `Text.dead_bytes`, by position."""

    def is_masked(self, position: int) -> bool:
        return bool(self.masks.get(position // MASK_BITS, 0) >> position % MASK_BITS & 1)

    def shows_written(self, position: int) -> bool:
        """Return whether the member of the text at a position is neither deleted nor replaced."""
        is_there = 0 <= position < len(self.written)
        return is_there and not self.is_masked(position) and written_slot(position) not in self.targets

    @abstractmethod
    def written_at(self, position: int) -> Json:
        """Return a member of the text."""

    @abstractmethod
    def slot_of(self, step: str | int) -> bytes:
        """Return the slot for a step of a `Location`."""

    @abstractmethod
    def slots(self) -> list[bytes]:
        """Return the slots of the members."""

    @abstractmethod
    def member(self, slot: bytes) -> Json:
        """Return a member that exists."""

    @abstractmethod
    def put(self, slot: bytes, member: Json) -> None:
        """Add or replace a member of `value`."""

    @abstractmethod
    def drop(self, slot: bytes) -> None:
        """Remove a member from `value`, if it is there."""

    @abstractmethod
    def drop_written(self, positions: list[int]) -> None:
        """Remove many members of the text from `value`, if they are there. There is at least one position."""


class Members(Container):
    """An object. The keys of the text come first, and then the others in the order of their ranks."""

    __slots__ = ("_keys", "_positions", "_ranks", "is_sorted")

    def __init__(self, value_id: bytes, written: Json, *, text: Text, parent: Container | None, slot: bytes) -> None:
        super().__init__(value_id, written, text=text, parent=parent, slot=slot)
        self._keys: list[str] = list(written)
        self._positions: dict[str, int] = dict(zip(self._keys, range(len(self._keys)), strict=True))
        self._ranks: dict[str, bytes] = {}
        self.is_sorted = True

    def _key(self, slot: bytes) -> str:
        position = position_in(slot)
        return self._keys[position] if 0 <= position < len(self._keys) else key_in(slot)

    def _order(self, key: str) -> tuple[bytes, int, str]:
        return self._ranks.get(key, b""), self._positions.get(key, -1), key

    def written_at(self, position: int) -> Json:
        return self.written[self._keys[position]]

    def slot_of(self, step: str | int) -> bytes:
        assert isinstance(step, str)
        return written_slot(self._positions[step]) if step in self._positions else key_slot(step)

    def slots(self) -> list[bytes]:
        return [self.slot_of(key) for key in self.value]

    def member(self, slot: bytes) -> Json:
        return self.value[self._key(slot)]

    def rank_for(self, slot: bytes, *, text_id: bytes) -> bytes:
        """Return the rank for a new link. An overwritten key keeps its position in the object."""
        key = self._key(slot)
        return self._ranks.get(key, b"") if key in self.value else text_id

    def put(self, slot: bytes, member: Json) -> None:
        key, value = self._key(slot), self.value
        rank = self.linked[slot].rank if slot in self.linked else b""
        if key not in value or rank != self._ranks.get(key, b""):
            self.drop(slot)
            if rank:
                self._ranks[key] = rank
            if value and self._order(next(reversed(value))) > self._order(key):
                self.is_sorted = False
        value[key] = member

    def drop(self, slot: bytes) -> None:
        key = self._key(slot)
        self.value.pop(key, None)
        self._ranks.pop(key, None)

    def drop_written(self, positions: list[int]) -> None:
        for position in positions:
            self.value.pop(self._keys[position], None)

    def sort(self) -> None:
        """Restore the order of the keys. Only keys with a rank need sorting."""
        value, ranks = self.value, self._ranks
        keys = [key for key in self._keys if key in value and key not in ranks] + sorted(ranks, key=self._order)
        members = [(key, value[key]) for key in keys]
        value.clear()
        value.update(members)
        self.is_sorted = True


class Elements(Container):
    """An array. Its slots are places (see `types.lists`), which sort in the order of the elements."""

    __slots__ = ("_places",)

    def __init__(self, value_id: bytes, written: Json, *, text: Text, parent: Container | None, slot: bytes) -> None:
        super().__init__(value_id, written, text=text, parent=parent, slot=slot)
        self._places: list[bytes] | None = None
        """None while the elements have the positions that they have in the text."""

    def written_at(self, position: int) -> Json:
        return self.written[position]

    def slot_of(self, step: str | int) -> bytes:
        assert isinstance(step, int)
        return written_slot(step) if self._places is None else self._places[step]

    def slots(self) -> list[bytes]:
        if self._places is None:
            self._places = [written_slot(position) for position in range(len(self.written))]
        return self._places

    def _find(self, slot: bytes) -> tuple[int, bool]:
        """Return the index that a slot has or would have, and whether it has an element."""
        if self._places is None and 0 <= position_in(slot) < len(self.written):
            return position_in(slot), True
        places = self.slots()
        index = bisect_left(places, slot)
        return index, index < len(places) and places[index] == slot

    def member(self, slot: bytes) -> Json:
        return self.value[self._find(slot)[0]]

    def put(self, slot: bytes, member: Json) -> None:
        index, is_there = self._find(slot)
        if is_there:
            self.value[index] = member
        else:
            self.slots().insert(index, slot)
            self.value.insert(index, member)

    def drop(self, slot: bytes) -> None:
        index, is_there = self._find(slot)
        if is_there:
            del self.slots()[index], self.value[index]

    def drop_written(self, positions: list[int]) -> None:
        if self._places is None:
            gone = set(positions)
            kept = [position for position in range(len(self.written)) if position not in gone]
            self._places, self.value[:] = [written_slot(each) for each in kept], [self.value[each] for each in kept]
            return
        places, dropped = self._places, {written_slot(position) for position in positions}
        start, end = bisect_left(places, min(dropped)), bisect_right(places, max(dropped))
        kept = [index for index in range(start, end) if places[index] not in dropped]
        places[start:end], self.value[start:end] = [places[each] for each in kept], [self.value[each] for each in kept]
