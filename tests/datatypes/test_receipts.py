"""A reset removes the increments that it has seen, and only those."""

from __future__ import annotations

import random
from functools import reduce

import pytest

from respkv import formats
from respkv.datatypes.collection import merge, open_record
from respkv.datatypes.elements import receipts, sections
from respkv.datatypes.elements.causal_context import context_of
from respkv.datatypes.elements.receipts import RECEIPTS
from respkv.datatypes.folding import FoldBasis, fold
from respkv.datatypes.validity import is_well_formed
from respkv.keyspace import resets
from respkv.storage.freeze import SECTIONS_PARTITION
from respkv.storage.section_rows import read_sections, refers_to_rows, section_of, write_sections
from respkv.versions.records import HASH, SORTED_SET, STRING, holds_value, is_collection, is_reapable
from tests.datatypes.twins import repairs
from tests.support.histories import contents
from tests.support.leaders import Peer, exchange, receipts_in

ADD = {STRING: "INCRBY k {amount}", HASH: "HINCRBY k {name} {amount}", SORTED_SET: "ZINCRBY k {amount} {name}"}
READ = {STRING: "GET k", HASH: "HGET k {name}", SORTED_SET: "ZSCORE k {name}"}
REMOVE = {STRING: "GETDEL k", HASH: "HDEL k {name}", SORTED_SET: "ZREM k {name}"}
KINDS = pytest.mark.parametrize("kind", [HASH, SORTED_SET, STRING], ids=["hash", "sorted set", "string"])


class Play:
    """A random history of three leaders. Each increment is another power of two, so a number shows which it has.

    The model is a set of single increments, of which a reset removes those that its leader holds.
    """

    def __init__(self, seed: int, kind: int, *, has_gaps: bool, collectors_count: int) -> None:
        self.rng, self.kind, self.has_gaps = random.Random(seed), kind, has_gaps
        self.collectors_count = collectors_count
        self.names = ["n"] if kind == STRING else list("abcdef"[: self.rng.choice((1, 2, 6))])
        self.peers = [Peer(number) for number in range(3)]
        self.added = dict.fromkeys(self.names, 0)
        self.removed = dict.fromkeys(self.names, 0)
        self.known = [dict.fromkeys(self.names, (0, 0)) for _ in self.peers]
        """For each leader and name: the increments that it has heard of, and those of whose removal it has."""
        self.count, self.lives, self.folds_count = 0, 3, 0
        self.wholes: list[bytes] = []

    def play(self) -> None:
        weights = {self.add: 8, self.remove: 3, self.delete: 1, self.copy: 4, self.deliver: 6, self.restart: 1}
        weights |= {self.repair: 1, self.fold: 1}
        while self.count < 48:
            (action,) = self.rng.choices(list(weights), list(weights.values()))
            place = self.rng.randrange(3)
            action(place)
            if not self.has_gaps:
                assert self.read(place) == {name: a & ~r for name, (a, r) in self.known[place].items()}

    def read(self, place: int) -> dict[str, int]:
        peer = self.peers[place]
        replies = peer.do(*[READ[self.kind].format(name=name) for name in self.names])
        found = {name: int(reply or 0) for name, reply in zip(self.names, replies, strict=True)}
        if self.kind == SORTED_SET:
            ranked = peer("ZRANGE", "k", 0, -1, "WITHSCORES").split()[2::2]
            held = [(found[name], name) for name, reply in zip(self.names, replies, strict=True) if reply]
            assert ranked == [word for score, name in sorted(held) for word in (name.encode(), b"%d" % score)]
        return found

    def add(self, place: int) -> None:
        lines = []
        for name in self.rng.choices(self.names, k=self.rng.choice((1, 1, 5))):
            amount, (added, removed) = 1 << self.count, self.known[place][name]
            self.count += 1
            self.added[name] |= amount
            self.known[place][name] = added | amount, removed
            lines.append(ADD[self.kind].format(name=name, amount=amount))
        self.peers[place].do(*lines)

    def remove(self, place: int) -> None:
        name = self.rng.choice(self.names)
        self.reset(place, [name], REMOVE[self.kind].format(name=name))

    def delete(self, place: int) -> None:
        self.reset(place, self.names, "DEL k")

    def reset(self, place: int, names: list[str], line: str) -> None:
        if place >= self.collectors_count:
            return
        held = self.read(place)
        self.peers[place].do(line)
        for name in names:
            assert self.collectors_count > 1 or not held[name] & self.removed[name], "collected twice"
            self.removed[name] |= held[name]
            self.known[place][name] = self.known[place][name][0], self.known[place][name][1] | held[name]

    def learn(self, place: int, source: int) -> None:
        for name, (added, removed) in self.known[source].items():
            self.known[place][name] = self.known[place][name][0] | added, self.known[place][name][1] | removed

    def copy(self, place: int, source: int | None = None) -> None:
        source = self.rng.randrange(3) if source is None else source
        self.wholes.append(self.peers[source].whole()[1])
        self.peers[place].receive((b"k", self.wholes[-1]))
        self.learn(place, source)

    def repair(self, place: int) -> None:
        source = self.rng.randrange(3)
        mine, theirs = self.peers[place].whole()[1], self.peers[source].whole()[1]
        if is_collection(mine) and is_collection(theirs):
            self.peers[place].receive(*[(b"k", delta) for delta in repairs(mine, source=theirs)])
            assert contents(self.peers[place].whole()[1])[2] == contents(merge(mine, theirs))[2]
            self.learn(place, source)

    def deliver(self, place: int) -> None:
        """A single delta arrives, perhaps early, late or again. Without gaps, all arrive in some order."""
        messages = [message for peer in self.peers for message in peer.sent]
        if self.has_gaps:
            self.peers[place].receive(*self.rng.sample(messages, k=min(len(messages), 2)))
        elif self.rng.random() < 0.3:
            self.peers[place].receive(*self.rng.sample(messages, k=len(messages)))
            for source in range(3):
                self.learn(place, source)

    def restart(self, place: int) -> None:
        old, self.peers[place] = self.peers[place], Peer(self.lives)
        self.lives += 1
        self.peers[place].sent = old.sent
        self.peers[place].clock.absorb(old.clock.last)
        self.peers[place].receive(old.whole())

    def fold(self, place: int) -> None:
        """Fold totals and remove receipts, at a moment at which one leader has all that the others have."""
        peer = self.peers[place]
        for source in range(3):
            self.copy(place, source)
        for other in range(3) if self.rng.random() < 0.7 else ():
            self.copy(other, place)
        stamp = max(each.clock.next() for each in self.peers) + 1
        for each in self.peers:
            each.clock.absorb(stamp)
        collection = open_record(peer.whole()[1])
        places = [(kind, name) for kind, part in collection.parts.items() for name in part.cells]
        living = frozenset(each.db.local_actor.actor for each in self.peers)
        basis = FoldBasis(stamp, living, stamp - 1, [context_of(each.whole()[1]) for each in self.peers])
        if (delta := fold(collection, places, basis, after=stamp - 1)) is not None:
            assert is_well_formed(delta.pack())
            self.folds_count += 1
            peer.sent.append((b"k", delta.pack()))
            peer.receive(peer.sent[-1])

    def check(self) -> None:
        records = [record for peer in self.peers for _, record in peer.sent] + self.wholes
        whole = reduce(merge, records, b"")
        first, second, third = self.rng.choices(records, k=3)
        assert contents(merge(first, second)) == contents(merge(second, first))
        assert contents(merge(merge(first, second), third)) == contents(merge(first, merge(second, third)))
        assert contents(merge(whole, first)) == contents(whole)
        for place, peer in enumerate(self.peers):
            peer.receive(*[(b"k", record) for record in self.rng.sample(records, k=len(records))])
            assert contents(peer.whole()[1]) == contents(whole)
            assert self.read(place) == {name: self.added[name] & ~self.removed[name] for name in self.names}


@pytest.mark.slow
@KINDS
@pytest.mark.parametrize("has_gaps", [False, True], ids=["complete", "gaps"])
def test_numbers_follow_a_model_of_single_increments(kind: int, monkeypatch, *, has_gaps: bool) -> None:
    folds_count = 0
    for seed in range(24):
        monkeypatch.setattr(sections, "CELLS_MAX", 4 if seed % 4 == 3 else 256)
        play = Play(seed, kind, has_gaps=has_gaps, collectors_count=1 + seed % 3)
        play.play()
        play.check()
        folds_count += play.folds_count
    assert folds_count


def after_a_cut(before: list[str], one: list[str], other: list[str]) -> tuple[Peer, Peer]:
    """The first leader runs `before` and `one`. The second one has seen only `before` when it runs `other`."""
    first, second = Peer(1), Peer(2)
    first.do(*before)
    exchange(first, second)
    for line in other:
        second.do(line)
    first.clock.absorb(second.clock.last)
    first.do(*one)
    exchange(first, second)
    assert contents(first.whole()[1]) == contents(second.whole()[1])
    return first, second


@pytest.mark.parametrize(
    ("add", "resets", "read", "left"),
    [
        ("INCRBY k %s", ["DEL k"], "GET k", b"3"),
        ("INCRBY k %s", ["UNLINK k", "INCR k"], "GET k", b"4"),
        ("INCRBY k %s", ["RENAME k other"], "GET k", b"3"),
        ("INCRBY k %s", ["EXPIRE k 0"], "GET k", b"3"),
        ("INCRBY k %s", ["SET k 7"], "GET k", b"7"),
        ("INCRBYFLOAT k %s.1", ["GETDEL k"], "GET k", b"3.1"),
        ("HINCRBYFLOAT k f -%s.7", ["HDEL k f"], "HGET k f", b"-3.7"),
        ("HINCRBY k f %s", ["HSET k f 7"], "HGET k f", b"7"),
        ("HINCRBY k f %s", ["HSET k f 7", "HDEL k f"], "HGET k f", b"3"),
        ("HINCRBY k f %s", ["HDEL k f", "HSET k g 1", "DEL k"], "HGET k f", b"3"),
        ("ZINCRBY k %s m", ["ZADD k 7 m", "ZREM k m"], "ZSCORE k m", b"3"),
        ("ZINCRBY k %s m", ["ZPOPMIN k"], "ZPOPMAX k", b"3"),
        ("ZINCRBY k %s m", ["ZREMRANGEBYSCORE k 0 1000"], "ZRANDMEMBER k 1 WITHSCORES", b"3"),
        ("ZINCRBY k %s m", ["ZREMRANGEBYRANK k 0 -1"], "ZSCAN k 0", b"3"),
        ("ZINCRBY k %s m", ["ZADD other 1 x", "ZUNIONSTORE k 1 other"], "ZUNION 1 k WITHSCORES", b"3"),
    ],
)
def test_only_the_unseen_increment_stays(add: str, resets: list[str], read: str, left: bytes) -> None:
    for peer in after_a_cut([add % 100], [add % 3], resets):
        assert peer.do(read) == [left]


def test_a_new_total_does_not_bring_back_the_total_of_the_leader_that_has_reset() -> None:
    for peer in after_a_cut(["INCRBY k 100"], ["DEL k"], ["INCRBY k 3"]):
        assert peer.do("GET k", "INCR k") == [b"3", b"4"]


def test_an_evicted_number_does_not_return() -> None:
    first, second = after_a_cut(["INCRBY k 100"], [], [])
    second.db.evict(b"k")
    second.do("EXISTS k")
    first.do("INCR k")
    exchange(first, second)
    assert first.do("GET k") == second.do("GET k") == [b"1"]


@pytest.mark.parametrize("owner", [0, 1], ids=["own total", "other total"])
def test_a_move_to_another_leader_leaves_what_was_added_since_it_has_read(owner: int) -> None:
    peers = Peer(1), Peer(2)
    peers[owner].do("HSET k f 1000", "HINCRBY k f 100", "HINCRBY k g 5")
    exchange(*peers)
    _, seen = peers[0].whole()
    peers[owner].do("HINCRBY k f 3")
    exchange(*peers)
    peers[0].db.remove_seen(b"k", seen)
    peers[0].do("EXISTS k")
    exchange(*peers)
    for peer in peers:
        assert peer.do("HGET k f", "HLEN k") == [b"3", b"1"]


@pytest.mark.parametrize("huge", ["inf", "1e300"])
def test_a_huge_removed_score_does_not_swallow_later_increments(huge: str) -> None:
    first, second = after_a_cut([f"ZINCRBY k {huge} m"], ["ZINCRBY k 1 m"], ["ZREM k m"])
    assert first.do("ZINCRBY k 2 m", "ZINCRBY k 3 m") == [b"2", b"5"]
    exchange(first, second)
    assert second.do("ZSCORE k m") == [b"5"]


def test_an_undone_script_leaves_no_receipt_and_the_old_order() -> None:
    first, second = after_a_cut(["ZINCRBY k 100 m", "ZADD k 50 n"], ["ZINCRBY k 3 m"], ["ZREM k m"])
    collection = second.store.open(second.store.partition(b"k"), b"k")
    before, order = contents(second.whole()[1]), second("ZRANGE", "k", 0, -1, "WITHSCORES")
    undo = second.db.new_undo()
    undo.keep(second.store.partition(b"k"), b"k")
    second("DEL", "k")
    undo.run()
    assert (contents(collection.pack()), second("ZRANGE", "k", 0, -1, "WITHSCORES")) == (before, order)
    assert order.split()[2::2] == [b"m", b"3", b"n", b"50"]
    assert first.receipts_count() == 1


@KINDS
def test_one_leader_leaves_no_receipt(kind: int) -> None:
    peer = Peer(1)
    for reset in (REMOVE[kind].format(name="n"), "DEL k"):
        peer.do(ADD[kind].format(name="n", amount=1))
        peer.do(reset)
        assert peer.whole()[1].endswith(b"\x92\x80\x90")


def test_nothing_is_left_before_format_5(monkeypatch) -> None:
    first, second = after_a_cut(["HINCRBY k f 1", "HINCRBY k g 1"], [], [])
    asked: list[formats.Feature] = []
    monkeypatch.setattr(second.db.features, "want", asked.append)
    second.do("HDEL k f", "DEL k")
    assert (asked, second.receipts_count(), first.receipts_count()) == ([formats.RECEIPTS] * 2, 0, 0)
    assert not any(receipts_in(record) for _, record in second.sent)


def test_receipts_have_limits(monkeypatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    monkeypatch.setattr(resets, "CELLS_MAX", 20)
    monkeypatch.setattr(receipts, "RECEIPTS_MAX", 15)
    for count, expected in ((10, 10), (15, 15), (20, 15), (21, 0)):
        _, second = after_a_cut([f"HINCRBY k {number} 1" for number in range(count)], [], ["DEL k"])
        assert second.receipts_count() == expected
        warnings = [text for _, text in second.turn.events if "the key 'k' in database 0" in text]
        assert second.db.statistics.deletions_without_receipts_total == len(warnings) == (expected < count)
        assert is_reapable(second.whole()[1])
        assert not holds_value(second.whole()[1])


def test_a_collector_needs_one_receipt_for_each_other_leader() -> None:
    peers = Peer(1), Peer(2), Peer(3)
    for _ in range(20):
        for peer in peers:
            peer.do("INCR k")
        exchange(*peers)
        assert peers[0].do("GETDEL k") == [b"3"]
        exchange(*peers)
    assert peers[0].receipts_count() == 2


@pytest.mark.parametrize("reset", ["DEL k", "ZREMRANGEBYRANK k 0 19"])
def test_receipts_in_sections_are_stored_and_read(reset: str, monkeypatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    first, second = after_a_cut([f"ZINCRBY k {100 + number} {number}" for number in range(30)], [], [reset])
    for extra in (0, 1):
        if extra:
            first.sent, late = [], Peer(1)
            late.do(*[f"ZINCRBY k {100 + number} {number}" for number in range(30)], "ZINCRBY k 2 7")
            second.receive(*late.sent)
        collection = open_record(second.whole()[1])
        rows = list(write_sections(0, b"k", collection, set()))
        numbered = {section_of(key)[0]: row for partition, key, row in rows if partition == SECTIONS_PARTITION}
        assert refers_to_rows(rows[-1][2])
        assert collection.parts[RECEIPTS].cells.is_divided
        read = read_sections(rows[-1][2], numbered)
        assert contents(read.pack()) == contents(collection.pack())
    assert read.parts[SORTED_SET].ranking().slice(0, 1) == [(2.0, b"7")]


@pytest.mark.parametrize(("old", "new"), [(b"hpeer", b"epeer"), (b"777", b"7x7")], ids=["type", "amount"])
def test_a_malformed_receipt_is_refused(old: bytes, new: bytes) -> None:
    _, record = after_a_cut(["HINCRBY k f 777"], [], ["DEL k"])[1].whole()
    assert record.count(old) == 1
    assert not is_well_formed(record.replace(old, new))
