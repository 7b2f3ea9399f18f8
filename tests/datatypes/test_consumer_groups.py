"""Consumer groups get every entry, also those that were added on the other side of a network cut."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable

import pytest

from respkv.datatypes import sections
from respkv.datatypes.collection import merge, open_record
from respkv.datatypes.consumer_groups import Group
from respkv.datatypes.entry_ids import NO_ID, new_id
from respkv.datatypes.parts import Stream
from respkv.datatypes.validity import is_well_formed
from respkv.resp.writer import bulks
from respkv.versions.records import STREAM, pack_stamp


class History:
    """Several leaders add entries to one stream and read it for one group. Sometimes two of them meet."""

    def __init__(self, rng: random.Random, *, readers: int) -> None:
        self.rng = rng
        self.readers = readers
        self.copies = [b"", b"", b""]
        self.stamp = 1 << 40
        self.added: set[bytes] = set()
        self.delivered: Counter[bytes] = Counter()
        self.change(0, lambda stream: Group(stream, b"g").start(NO_ID, 0))
        self.copies = self.copies[:1] * 3

    def change(self, place: int, act: Callable[[Stream], None]) -> None:
        """One replica changes its copy."""
        self.stamp += self.rng.randint(1, 3)
        collection = open_record(self.copies[place])
        stream = collection.part(STREAM, pack_stamp(self.stamp) + b"actor--%d" % place)
        assert isinstance(stream, Stream)
        act(stream)
        for delta in collection.take_deltas():
            assert is_well_formed(delta)
            self.copies[place] = merge(self.copies[place], delta)

    def add(self, place: int) -> None:
        def act(stream: Stream) -> None:
            entry_id = new_id(stream.last_id(), self.stamp >> 4, replica=place)
            assert entry_id is not None
            stream.put(entry_id, bulks([b"f", b"v"]))
            self.added.add(entry_id)

        self.change(place, act)

    def read(self, place: int, *, count: int) -> None:
        def act(stream: Stream) -> None:
            group = Group(stream, b"g")
            found = [entry_id for entry_id, _ in group.deliver(b"c", count=count, now_ms=1, is_pending=True)]
            self.delivered.update(found)
            for entry_id in found[:1]:
                assert group.acknowledge(entry_id)

        self.change(place, act)

    def play(self) -> None:
        for _ in range(self.rng.randint(5, 40)):
            place, other = self.rng.sample(range(3), k=2)
            match self.rng.choices(["add", "read", "meet"], weights=[5, 3, 2])[0]:
                case "add":
                    self.add(place)
                case "read":
                    self.read(place % self.readers, count=self.rng.randint(0, 3))
                case _:
                    self.copies[place] = self.copies[other] = merge(self.copies[place], self.copies[other])
        whole = merge(merge(*self.copies[:2]), self.copies[2])
        self.copies = [whole] * 3
        self.read(0, count=0)


@pytest.mark.slow
@pytest.mark.parametrize("readers", [1, 3])
def test_a_group_gets_every_entry(monkeypatch: pytest.MonkeyPatch, readers: int) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    for seed in range(300):
        history = History(random.Random(seed), readers=readers)
        history.play()
        assert history.delivered.keys() == history.added, seed
        # Only if several leaders deliver without seeing each other, an entry is delivered again.
        assert max(history.delivered.values(), default=1) <= readers, seed
