"""Bitmaps and HyperLogLogs that several leaders write at once: copies merge in any order, and keep all additions."""

from __future__ import annotations

import random
from functools import reduce

import pytest

from respkv.datatypes.collection import Collection, merge, open_record
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.types import unions
from respkv.datatypes.types.unions import BITMAP_PIECE_BYTES, PIECE, PIECES_MAX, PIECES_ON_BASE_MAX, REGISTERS
from respkv.datatypes.validity import is_well_formed
from respkv.versions.records import STRING, stamped
from tests.datatypes.twins import repairs
from tests.support.beside_redis import decoded
from tests.support.histories import contents
from tests.support.keyspace_alone import Leader

PIECE_BITS = 8 * BITMAP_PIECE_BYTES
LONG = b"\x81" * (9 * BITMAP_PIECE_BYTES + 5)
SEEDS = range(40)


def value_in(record: bytes) -> bytes:
    return open_record(record).string() or b""


def bits_in(value: bytes, offsets) -> set[int]:
    return {offset for offset in offsets if offset >> 3 < len(value) and value[offset >> 3] & 128 >> offset % 8}


class Leaders:
    """Three leaders of the key `k`. Their messages arrive late, twice, in any order, or never."""

    def __init__(self, seed: int = 0, *, first: tuple = ()) -> None:
        """All have seen the command `first`."""
        self.rng = random.Random(seed)
        self.all = [Leader(actor=b"actor--%d" % number) for number in range(3)]
        for leader in self.all:
            leader.db.rules.resets.features = leader.db.features
        self.messages: list[bytes] = []
        if first:
            self.run(0, first)
            self.spread()

    def run(self, place: int, *commands: tuple) -> list[bytes]:
        """Run commands in one turn, later than all earlier ones."""
        leader = self.all[place]
        leader.at(max(each.turn.wall_ms for each in self.all) + 1)
        replies = [leader(name, "k", *words) for name, *words in commands]
        self.messages += leader.db.take()[1::2]
        return replies

    def copies(self) -> list[bytes]:
        return [leader.store.get_whole(b"k") for leader in self.all]

    def give(self, place: int, record: bytes) -> None:
        if record:
            assert is_well_formed(record)
            self.all[place].store.merge_pairs([b"k", record])

    def spread(self) -> None:
        for record in self.copies():
            for place in range(3):
                self.give(place, record)

    def play(self, draw) -> None:
        rng = self.rng
        for _ in range(rng.randint(5, 40)):
            place, action = rng.randrange(3), rng.random()
            if action < 0.6:
                self.run(place, *[draw(rng) for _ in range(rng.randint(1, 3))])
            elif action < 0.9 and self.messages:
                self.give(place, rng.choice(self.messages[-rng.choice((2, 99)) :]))
            else:
                self.give(place, rng.choice(self.copies()))

    def merged(self) -> bytes:
        """Check the laws of merging, and return what clients see in the end."""
        rng, everything = self.rng, [*self.copies(), *self.messages]
        whole = reduce(merge, self.copies())
        assert contents(reduce(merge, rng.sample(everything, k=len(everything)))) == contents(whole)
        for _ in range(5):
            one, other, third = rng.choices(everything, k=3)
            both = merge(one, other)
            assert contents(both) == contents(merge(other, one)), "commutative"
            assert contents(merge(both, third)) == contents(merge(one, merge(other, third))), "associative"
            assert contents(merge(both, one)) == contents(both), "idempotent"
        behind = rng.choice(self.copies())
        assert value_in(reduce(merge, repairs(behind, source=whole), behind)) == value_in(whole)
        self.spread()
        assert {decoded(leader("GET", "k")) or b"" for leader in self.all} == {value_in(whole)}
        return value_in(whole)


def draw_offset(rng: random.Random) -> int:
    return rng.choice((0, 0, 1, 2, 5, 9, 12)) * PIECE_BITS + rng.choice((0, 40, PIECE_BITS - 16)) + rng.randrange(16)


@pytest.fixture
def few_pieces(monkeypatch, small_sections):
    monkeypatch.setattr(unions, "PIECES_ON_BASE_MAX", 4)


@pytest.mark.slow
@pytest.mark.usefixtures("few_pieces")
@pytest.mark.parametrize(
    "first",
    [(), ("SET", "text"), ("SET", LONG), ("SET", LONG, "EX", 1000), ("INCRBY", 17)],
    ids=["new", "short", "long", "expiring", "counter"],
)
def test_a_bit_that_nobody_clears_stays_set(first):
    for seed in SEEDS:
        leaders, written = Leaders(seed, first=first), (set(), set())
        before = value_in(leaders.copies()[0])

        def draw(rng, written=written):
            offset, bit = draw_offset(rng), int(rng.random() < 0.8)
            written[bit].add(offset)
            return "SETBIT", offset, bit

        leaders.play(draw)
        value, touched = leaders.merged(), written[0] | written[1]
        assert written[1] - written[0] <= bits_in(value, touched) <= written[1] | bits_in(before, touched), seed
        expected = bytearray(before.ljust(max(touched) // 8 + 1, b"\0"))
        for offset in touched:
            mask = 128 >> offset % 8
            expected[offset >> 3] = expected[offset >> 3] & ~mask | value[offset >> 3] & mask
        assert value == expected, seed


@pytest.mark.slow
@pytest.mark.parametrize("count", [None, 10, 3000], ids=["new", "sparse", "dense"])
def test_hyperloglogs_count_what_all_leaders_have_added(count):
    for seed in SEEDS[:15]:
        alone = Leader()
        alone("PFADD", "k", *range(count or 0))
        leaders = Leaders(seed, first=("SET", decoded(alone("GET", "k"))) if count else ())

        def draw(rng, alone=alone):
            elements = [rng.randbytes(4) for _ in range(rng.choice((1, 5, 100)))]
            alone("PFADD", "k", *elements)
            return ("PFADD", *elements)

        leaders.play(draw)
        leaders.merged()
        assert leaders.all[0]("PFCOUNT", "k") == alone("PFCOUNT", "k"), seed


@pytest.mark.slow
@pytest.mark.usefixtures("few_pieces")
def test_copies_agree_whatever_else_is_written():
    others = [("SET", "5"), ("SET", LONG), ("GETDEL",), ("GETDEL",), ("APPEND", "1"), ("INCR",), ("PFADD", "x")]
    others += [("PFMERGE",), ("EXPIRE", 1000), ("PERSIST",), ("SETBIT", 7, 1), ("BITFIELD", "SET", "u8", 0, 49)]

    def draw(rng):
        return rng.choice(others) if rng.random() < 0.6 else ("SETBIT", draw_offset(rng), rng.randrange(2))

    for seed in range(150):
        leaders = Leaders(seed)
        leaders.play(draw)
        leaders.merged()


@pytest.mark.parametrize(
    ("first", "earlier", "later", "value"),
    [
        (("SET", "@@"), ("SETBIT", 7, 1), ("SET", "new"), b"new"),
        (("SET", "long text"), ("SET", "@@"), ("SETBIT", 7, 1), b"A@"),
        (("SET", "@"), ("APPEND", "b"), ("SETBIT", 7, 1), b"Ab"),
        (("SETBIT", 1, 1), ("SETBIT", 7, 1), ("APPEND", "b"), b"@b"),
        (("SETBIT", 0, 1), ("SETBIT", PIECE_BITS, 1), ("GETDEL",), bytes(BITMAP_PIECE_BYTES) + b"\x80"),
        (("SETBIT", 1, 1), ("SETBIT", 7, 1), ("SETBIT", 1, 0), b"A"),
        (("SET", "A"), ("SETBIT", PIECE_BITS, 0), ("SETBIT", 7, 0), b"@" + bytes(BITMAP_PIECE_BYTES)),
    ],
    ids=range(7),
)
def test_concurrent_commands(first, earlier, later, value):
    leaders = Leaders(first=first)
    leaders.run(1, earlier)
    leaders.run(2, later)
    assert leaders.merged() == value


def test_a_concurrent_set_of_a_hyperloglog_is_counted_and_any_other_is_hidden():
    other = Leader()
    other("PFADD", "k", "a", "b")
    for value, count in ((decoded(other("GET", "k")), 3), (b"text", 1)):
        leaders = Leaders()
        leaders.run(0, ("SET", value))
        leaders.run(1, ("PFADD", "c"))
        leaders.merged()
        assert leaders.run(2, ("PFCOUNT",)) == [b":%d\r\n" % count]


def test_setbit_sends_one_piece_and_stores_no_zeros_before_it():
    leaders = Leaders(first=("SET", bytes(4 << 20)))
    for number in range(1, 3 * PIECES_ON_BASE_MAX):
        leaders.run(0, ("SETBIT", number * PIECE_BITS - 1, 1))
    assert max(map(len, leaders.messages[1 : PIECES_ON_BASE_MAX + 1])) < BITMAP_PIECE_BYTES + 300
    assert sum(len(message) > BITMAP_PIECE_BYTES + 300 for message in leaders.messages[1:]) == 1, (
        "the base is divided once"
    )
    assert len(leaders.copies()[0]) < 1 << 20
    far = Leaders(first=("SETBIT", 2**32 - 1, 1))
    assert len(far.copies()[1]) < BITMAP_PIECE_BYTES + 300
    assert far.all[1]("COPY", "k", "copy") == b":1\r\n"
    assert len(far.all[1].store.get_whole(b"copy")) < BITMAP_PIECE_BYTES + 300


def test_short_reads_do_not_assemble_a_long_bitmap(monkeypatch):
    leader, lengths, read = Leader(), [], unions.StringView.read
    leader("SETBIT", "k", 2**32 - 1, 1)
    leader("SETBIT", "k", 9, 1)
    monkeypatch.setattr(unions.StringView, "read", lambda *given: lengths.append(len(got := read(*given))) or got)
    lines = "GETBIT k 9;STRLEN k;GETRANGE k -2 -1;BITCOUNT k -5 -1;BITPOS k 1;BITFIELD k GET u2 9;OBJECT ENCODING k"
    replies = [decoded(leader(*line.split())) for line in lines.split(";")]
    assert replies == [1, 2**29, b"\0\1", 1, 9, [2], b"raw"]
    assert max(lengths) <= 64 << 10


def test_a_replica_that_has_dropped_an_expired_value_gets_the_bitmap_that_was_made_of_it():
    leaders = Leaders(first=("SET", "@@", "EX", 10))
    leaders.run(0, ("SETBIT", 7, 1), ("PERSIST",))
    assert leaders.all[1].store.expire_keys([b"k"], leaders.all[0].turn.wall_ms + 20_000)
    leaders.spread()
    assert [decoded(leader("GET", "k")) for leader in leaders.all] == [b"A@"] * 3


@pytest.mark.parametrize(
    ("name", "value"),
    [
        (b"other", b"x"),
        (PIECE + bytes(3), b"x"),
        (PIECE + bytes(4), b""),
        (PIECE + bytes(4), bytes(BITMAP_PIECE_BYTES + 1)),
        (PIECE + PIECES_MAX.to_bytes(4), b"x"),
        (REGISTERS, b"no HyperLogLog at all"),
        (PIECE + bytes(4), None),
    ],
    ids=["name", "short name", "empty piece", "long piece", "far piece", "registers", "total"],
)
def test_cells_that_no_leader_writes_are_refused(name, value):
    collection = Collection(CausalContext())
    part = collection.part(STRING, stamped(1 << 40, b"actor--1"))
    if value is None:
        part.add(name, b"1", b"1")
    else:
        part.put(name, value)
    assert not is_well_formed(collection.pack())


def test_a_number_that_setbit_has_made_meets_the_increments_of_other_leaders():
    leaders = Leaders(first=("INCR",))
    leaders.run(1, ("INCR",))
    leaders.spread()
    assert leaders.run(2, ("SETBIT", 7, 1)) == [b":0\r\n"]
    leaders.give(1, leaders.messages[-1])
    leaders.run(0, ("INCRBY", 4))
    leaders.give(1, leaders.messages[-1])
    value = int(leaders.merged())
    assert leaders.run(2, ("INCR",)) == [b":%d\r\n" % (value + 1)]
    assert int(leaders.merged()) == value + 1


def test_a_comparison_tells_what_a_plain_tombstone_has_removed():
    """Only the floor tells of the tombstone, and the removals need a delta to carry them."""
    leaders = Leaders(first=("SET", "@"))
    leaders.all[1]("SETBIT", "k", PIECE_BITS, 1)  # Its interval begins right at the floor, and leaves no gap.
    leaders.run(0, ("GETDEL",))
    leaders.run(1, ("SETBIT", 7, 1))
    behind, whole = leaders.copies()[1], reduce(merge, leaders.copies())
    deltas = repairs(behind, source=whole)
    assert all(map(is_well_formed, deltas))
    assert value_in(reduce(merge, deltas, behind)) == value_in(whole) == b"\1"
