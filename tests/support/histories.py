"""Random histories of one collection with several actors, and what its records contain."""

from __future__ import annotations

import random
from functools import reduce
from itertools import combinations

from respkv.datatypes.collection import Collection, merge, open_record
from respkv.datatypes.elements.cells import AT_LEAST, AT_MOST
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.types.consumer_groups import Consumer, Group
from respkv.datatypes.types.entry_ids import FIRST_ID, LAST_ID, NO_ID, new_id
from respkv.datatypes.types.lists import List
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.datatypes.types.streams import Stream
from respkv.resp.writer import bulks
from respkv.versions import records
from respkv.versions.records import HASH, LIST, SET, SORTED_SET, STREAM, STRING

NAMES = [b"%c" % letter for letter in b"abcdefghijklmnop"]


def contents(record: bytes) -> object:
    """Return what a record says. The order of its elements does not matter."""
    collection = open_record(record)
    cells = {kind: dict(part.cells.items()) for kind, part in collection.parts.items()}
    gone = {place: sorted(versions) for place, versions in collection.gone.items()}
    return records.is_plain(record), records.identity(record), cells, gone


def add(part: Part, name: bytes, amount: int) -> None:
    part.add(name, b"%d" % amount, b"%d" % (int(part.get(name) or 0) + amount))


def change_stream(part: Stream, rng: random.Random) -> None:
    """Add an entry, remove some, or read for a group. Each actor has its own sequence numbers."""
    present, last_id = [entry_id for entry_id, _ in part.entries(FIRST_ID, LAST_ID)], part.last_id()
    if present and rng.random() < 0.3:
        removed = rng.sample(present, k=rng.randint(1, len(present)))
        part.remove_entries(removed, deleted_id=max(removed))
    elif rng.random() < 0.3:
        group = Group(part, b"group")
        if group.exists():
            group.deliver(b"consumer", count=2, now_ms=rng.randint(1, 9), is_pending=True)
            group.put_consumer(Consumer(b"consumer", 5, 5))
            group.acknowledge(rng.choice([LAST_ID, *present]))
        else:
            group.start(rng.choice([NO_ID, part.last_id()]), 0)
    else:
        entry_id = new_id(last_id, int.from_bytes(part.version[:8], "big") >> 3, replica=part.version[8] % 16)
        assert entry_id is not None
        part.put(entry_id, bulks([part.version, b"\r\n"]))
    assert part.last_id() >= last_id
    assert part.length() == len(part.entries(FIRST_ID, LAST_ID, left=False))


class History:
    """A random history of one key."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.actors = [bytes([number]) * 8 for number in range(1, rng.randint(3, 5))]
        self.copies = [b"" for _ in self.actors]
        self.messages: list[bytes] = []
        self.stamp = 1 << 40
        self.names = NAMES[: rng.choice((4, 16))]
        self.kinds = rng.sample([HASH, SET, SORTED_SET, LIST, STREAM, STRING], k=rng.choice((1, 1, 2)))

    def play(self) -> None:
        actions = [self.change, self.set_string, self.delete, self.expire, self.deliver, self.exchange]
        for action in self.rng.choices(actions, weights=[50, 5, 5, 5, 25, 10], k=self.rng.randint(5, 50)):
            action()

    def version(self, actor: bytes) -> bytes:
        self.stamp += self.rng.randint(1, 3)
        return records.pack_stamp(self.stamp) + actor

    def lead(self) -> tuple[int, Collection, bytes]:
        place = self.rng.randrange(len(self.actors))
        return place, open_record(self.copies[place]), self.actors[place]

    def leave(self, place: int, collection: Collection) -> None:
        deltas = collection.take_deltas()
        self.messages += deltas
        before = self.copies[place]
        self.copies[place] = collection.pack()
        # The other copies get the same from the deltas as from the whole copy.
        assert contents(reduce(merge, deltas, before)) == contents(self.copies[place])

    def change(self) -> None:
        """A leader runs some commands in one turn."""
        place, collection, actor = self.lead()
        for _ in range(self.rng.randint(1, 4)):
            self.command(collection, self.version(actor))
        self.leave(place, collection)

    def command(self, collection: Collection, version: bytes) -> None:
        kind, name, rng = self.rng.choice(self.kinds), self.rng.choice(self.names), self.rng
        part = collection.part(kind, version)
        if kind == STRING:
            add(part, b"", rng.randint(1, 9))
        elif isinstance(part, List):
            if rng.random() < 0.3 and part.cells:
                part.pop(left=rng.random() < 0.5)
            elif rng.random() < 0.2:
                part.insert(rng.randint(0, len(part.cells)), name)
            else:
                part.push(rng.choices(NAMES, k=rng.randint(1, 3)), left=rng.random() < 0.5)
            assert [part.place(index) for index in range(len(part.cells))] == sorted(part.cells)
        elif isinstance(part, Stream):
            change_stream(part, rng)
        elif rng.random() < 0.3:
            part.remove(name)
        elif isinstance(part, SortedSet):
            if rng.random() < 0.5:
                part.increase(name, rng.randint(1, 9) / 4)
            else:
                part.put_bound(name, rng.randint(1, 9), rng.choice((b"", AT_LEAST, AT_MOST)))
            assert part.ranking().slice(0, len(part.cells)) == sorted(
                (part.score(member), member) for member in part.cells
            )
        elif kind == HASH and rng.random() < 0.5:
            add(part, name, rng.randint(1, 9))
        else:
            part.put(name, b"" if kind == SET else b"%d" % rng.randint(1, 9))

    def set_string(self) -> None:
        """Any node writes a string without reading the key."""
        place = self.rng.randrange(len(self.copies))
        version = self.version(self.actors[place])
        stamp, actor = int.from_bytes(version[:8]), version[8:]
        record = records.string(b"1", stamp=stamp, actor=actor, expire_at_ms=self.rng.choice((None, 1 << 40)))
        self.copies[place] = merge(self.copies[place], record)
        self.messages.append(record)

    def delete(self) -> None:
        place, collection, actor = self.lead()
        collection.clear(self.version(actor))
        if self.rng.random() < 0.5:
            self.command(collection, self.version(actor))
        self.leave(place, collection)

    def expire(self) -> None:
        place, collection, actor = self.lead()
        collection.set_expiry(self.version(actor), self.rng.choice((1 << 41, records.FOREVER)))
        self.leave(place, collection)

    def deliver(self) -> None:
        """A replica receives a message, perhaps late or for the second time."""
        if self.messages:
            place = self.rng.randrange(len(self.copies))
            self.copies[place] = merge(self.copies[place], self.rng.choice(self.messages))

    def exchange(self) -> None:
        target, source = self.rng.sample(range(len(self.copies)), k=2)
        self.copies[target] = merge(self.copies[target], self.copies[source])

    def check(self) -> None:
        everything = [*self.copies, *self.messages]
        whole = reduce(merge, everything, b"")
        merged = contents(whole)
        # One other order is enough, because there are many histories.
        assert contents(reduce(merge, self.rng.sample(everything, k=len(everything)), b"")) == merged
        assert contents(reduce(merge, self.copies, b"")) == merged, "the replicas alone do not know everything"
        first, second, third = self.rng.choices(everything, k=3)
        assert contents(merge(merge(first, second), third)) == contents(merge(first, merge(second, third)))
        entries = open_record(whole).parts.get(STREAM)
        if isinstance(entries, Stream):
            assert all(isinstance(entries.cells[name], bytes) for name, _ in entries.entries(FIRST_ID, LAST_ID)), (
                "two entries have one ID"
            )
        for left, right in combinations(self.copies, 2):
            if records.identity(left) == records.identity(right):
                assert contents(left) == contents(right), "copies with the same identity differ"
