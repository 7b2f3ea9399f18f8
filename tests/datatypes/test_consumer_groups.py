"""Consumer groups get every entry, also those that were added on the other side of a network cut."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable

import pytest

from respkv.datatypes.collection import merge, open_record
from respkv.datatypes.elements import sections
from respkv.datatypes.elements.cells import versions_in
from respkv.datatypes.types import consumer_groups
from respkv.datatypes.types.consumer_groups import Group, Pending
from respkv.datatypes.types.entry_ids import NO_ID, new_id, pack_id
from respkv.datatypes.types.streams import GROUP, Stream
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


def test_the_lag_is_not_negative_after_removals_on_both_sides_of_a_cut() -> None:
    """Each side counts its own removals, and the merge keeps one of the two counts."""
    history = History(random.Random(1), readers=1)
    for _ in range(6):
        history.add(0)
    history.read(0, count=0)
    history.copies = history.copies[:1] * 3
    ids = sorted(history.added)
    history.change(0, lambda stream: stream.remove_entries(ids[:2]))
    history.change(1, lambda stream: stream.remove_entries(ids[2:4]))
    history.copies[0] = merge(*history.copies[:2])
    lags: list[int | None] = []
    history.change(0, lambda stream: lags.append(Group(stream, b"g").lag()))
    history.add(0)
    history.change(0, lambda stream: lags.append(Group(stream, b"g").lag()))
    history.read(0, count=0)
    for _ in range(3):
        history.add(0)
    history.change(0, lambda stream: lags.append(Group(stream, b"g").lag()))
    assert lags == [0, 1, 3]


class Regions:
    """Leaders keep a stream open, and get each other's deltas later. So they remember where they have searched."""

    def __init__(self) -> None:
        self.copies = [open_record(b"") for _ in range(3)]
        self.inboxes: list[list[bytes]] = [[] for _ in self.copies]
        self.stamp = 1 << 40
        self.added: list[bytes] = []
        self.delivered: Counter[bytes] = Counter()
        Group(self.stream(0), b"g").start(NO_ID, 0)
        self.send(0)
        self.receive_all()

    def stream(self, place: int) -> Stream:
        self.stamp += 1
        stream = self.copies[place].part(STREAM, pack_stamp(self.stamp) + b"actor--%d" % place)
        assert isinstance(stream, Stream)
        return stream

    def send(self, place: int) -> None:
        deltas = self.copies[place].take_deltas()
        for other, inbox in enumerate(self.inboxes):
            inbox.extend(deltas if other != place else [])

    def receive(self, place: int, index: int = 0) -> None:
        self.copies[place].merge_record(self.inboxes[place].pop(index))

    def receive_all(self) -> None:
        for place, inbox in enumerate(self.inboxes):
            while inbox:
                self.receive(place)

    def add(self, place: int) -> None:
        stream = self.stream(place)
        entry_id = new_id(stream.last_id(), self.stamp >> 2, replica=place)
        assert entry_id is not None
        stream.put(entry_id, bulks([b"f", b"v"]))
        self.added.append(entry_id)
        self.send(place)

    def read(self, place: int, *, count: int = 0, is_undone: bool = False) -> None:
        mark = self.copies[place].savepoint()
        found = Group(self.stream(place), b"g").deliver(b"c", count=count, now_ms=1, is_pending=False)
        if is_undone:
            self.copies[place].go_back(mark)
        else:
            self.delivered.update(entry_id for entry_id, _ in found)
        self.send(place)


@pytest.mark.slow
@pytest.mark.parametrize("readers", [1, 3])
def test_a_group_that_searches_only_among_new_entries_gets_all(monkeypatch: pytest.MonkeyPatch, readers: int) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    for seed in range(150):
        rng, regions = random.Random(seed), Regions()
        for _ in range(80):
            place = rng.randrange(3)
            match rng.choices(["add", "read", "undo", "receive", "restart"], weights=[6, 4, 1, 16, 1])[0]:
                case "add":
                    regions.add(place)
                case "read" | "undo" as kind:
                    regions.read(place % readers, count=rng.randint(0, 2), is_undone=kind == "undo")
                case "receive" if regions.inboxes[place]:
                    regions.receive(place, rng.choice([0, 0, 0, -1]))
                case "restart":
                    regions.copies[place] = open_record(regions.copies[place].pack())
        regions.receive_all()
        regions.read(0)
        assert regions.delivered.keys() == set(regions.added), seed
        assert readers > 1 or set(regions.delivered.values()) == {1}, seed


@pytest.mark.slow
def test_a_late_entry_does_not_make_a_group_search_the_whole_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    regions = Regions()
    for _ in range(2000):
        regions.add(0)
    regions.read(0)
    searched: list[object] = []
    monkeypatch.setattr(consumer_groups, "versions_in", lambda cell: searched.append(cell) or versions_in(cell))
    for _ in range(10):
        regions.receive_all()
        regions.add(1)
        for _ in range(5):
            regions.add(0)
        regions.read(0)
    assert len(regions.delivered) == len(regions.added) - 1
    assert 9 <= len(searched) <= 60


def test_consumers_that_find_nothing_write_nothing() -> None:
    regions = Regions()
    regions.add(0)
    regions.receive_all()
    regions.read(0)
    regions.read(1)
    regions.receive_all()
    position = regions.stream(0).cells[GROUP + b"g"]
    assert not Group(regions.stream(0), b"g").has_new()
    assert regions.stream(0).cells[GROUP + b"g"] == position


def test_late_entries_that_were_deleted_do_not_use_up_the_count() -> None:
    """The reply was empty, and a blocked consumer went on waiting although its group had an entry to get."""
    history = History(random.Random(0), readers=1)
    ids = [pack_id(number, 0) for number in (1, 2, 3, 4)]

    def act(stream: Stream) -> None:
        for entry_id in ids:
            stream.put(entry_id, bulks([b"f", b"v"]))
        group = Group(stream, b"g")
        group.start(ids[-1], 0)
        for entry_id in ids:
            group.put_late(entry_id)
        stream.remove_entries(ids[:2])

    history.change(0, act)
    history.read(0, count=1)
    assert history.delivered == {ids[2]: 1}


def test_a_late_entry_is_delivered_although_a_leader_without_it_has_removed_its_mark() -> None:
    regions = Regions()
    regions.add(2)
    regions.stamp += 100
    regions.add(0)
    regions.read(0)
    regions.receive(0)
    assert Group(regions.stream(0), b"g").has_new()
    regions.send(0)
    # The second leader gets everything but the late entry, which is the first delta in its inbox.
    while len(regions.inboxes[1]) > 1:
        regions.receive(1, 1)
    regions.read(1)
    regions.receive_all()
    regions.read(0)
    assert regions.delivered == dict.fromkeys(regions.added, 1)


@pytest.mark.slow
def test_counts_by_consumer_follow_changes_merges_and_undos(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    rng, copies = random.Random(1), [open_record(b""), open_record(b"")]

    def check(stream: object) -> None:
        assert isinstance(stream, Stream)
        for group in (Group(stream, b"g"), Group(stream, b"h")):
            assert group.pending_counts() == dict(Counter(each.consumer for each in group.pending()))

    for stamp in range(1, 120):
        place = rng.randrange(2)
        copy, savepoint = copies[place], copies[place].savepoint()
        stream = copy.part(STREAM, pack_stamp(stamp) + b"actor--%d" % place)
        assert isinstance(stream, Stream)
        group = Group(stream, rng.choice([b"g", b"h"]))
        if rng.random() < 0.2:
            group.remove_consumer(b"a")
            assert not list(group.pending_of(b"a"))
        for number in rng.sample(range(1, 30), 4):
            group.put_pending(Pending(pack_id(number, 0), rng.choice([b"a", b"a", b"aa", b""]), 1, 1))
        check(stream)
        if rng.random() < 0.2:
            copy.go_back(savepoint)
        elif rng.random() < 0.5:
            for delta in copy.take_deltas():
                copies[1 - place].merge_record(delta)
        for each in copies:
            for part in each.parts.values():
                check(part)
