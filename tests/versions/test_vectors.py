"""Tests of concurrent writes: merging loses only those values whose replacement had seen them."""

from __future__ import annotations

import random
from base64 import urlsafe_b64decode, urlsafe_b64encode
from functools import reduce
from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.errors import ClientError
from respkv.versions import records, vectors
from respkv.versions.records import ABSENT, SIBLINGS
from respkv.versions.vectors import merge, successor

ACTORS = [b"actor-aa", b"actor-bb", b"actor-cc"]
KEY = b"key"
CONTEXT_HEADER = urlsafe_b64decode(vectors.encode_context(KEY, ABSENT))


def plain(value: bytes | None, stamp: int, actor: bytes = ACTORS[0], expire_at_ms: int | None = None) -> bytes:
    if value is None:
        return records.tombstone(stamp=stamp, actor=actor)
    return records.string(value, stamp=stamp, actor=actor, expire_at_ms=expire_at_ms)


def values(record: bytes) -> set[bytes]:
    return {sibling[records.HEADER_BYTES :] for sibling in records.siblings_in(record) if sibling[16] == records.VALUE}


class Replicas:
    """Three replicas of a key with different clocks. They can produce every record that a cluster can."""

    def __init__(self) -> None:
        self.held = [ABSENT] * 3
        self.clocks = [0] * 3
        self.lost: list[bytes] = []

    def stamp(self, index: int, *seen: bytes) -> int:
        newest = max([self.clocks[index], *map(records.newest_stamp_of, (*seen, self.held[index]))])
        self.clocks[index] = newest + 1
        return newest + 1

    def write(self, index: int, context: bytes | None, value: bytes | None) -> None:
        seen = self.held[index] if context is None else context
        new = plain(value, self.stamp(index, seen), ACTORS[index])
        self.held[index] = successor(self.held[index], seen, new)

    def write_plain(self, index: int, value: bytes | None) -> None:
        self.held[index] = merge(self.held[index], plain(value, self.stamp(index), ACTORS[index]))

    def expire(self, index: int, when: int) -> None:
        record = records.without_expired_value(self.held[index], 5)
        if records.is_visible(record, 5):
            self.held[index] = merge(record, records.with_expiry(record, stamp=self.stamp(index), expire_at_ms=when))

    def exchange(self, source: int, target: int) -> None:
        self.held[target] = merge(self.held[target], self.held[source])


STEP = st.tuples(
    st.sampled_from(["write", "write", "seen", "delete", "plain", "expire", "exchange", "cut"]),
    st.integers(0, 2),
    st.integers(0, 2),
)


def play(steps: list[tuple[str, int, int]]) -> Replicas:
    replicas = Replicas()
    for number, (kind, index, other) in enumerate(steps):
        value = b"value %d" % number
        match kind:
            case "write":
                replicas.write(index, None, value)
            case "seen":
                replicas.write(
                    index, vectors.decode_context(KEY, vectors.encode_context(KEY, replicas.held[other])), value
                )
            case "delete":
                replicas.write(index, None, None)
            case "plain":
                replicas.write_plain(index, value if other else None)
            case "expire":
                replicas.expire(index, 10 * other)
            case "cut":
                replicas.held[index] = records.without_expired_value(replicas.held[index], 5)
            case _:
                replicas.exchange(index, other)
    return replicas


@given(st.lists(STEP, max_size=14), st.integers(0, 30))
def test_the_order_of_merging_makes_no_difference(steps: list[tuple[str, int, int]], now_ms: int) -> None:
    held = play(steps).held
    whole = reduce(merge, held)
    for first, second, third in permutations(held):
        assert merge(merge(first, second), third) == merge(first, merge(second, third)) == whole
    for record in held:
        assert merge(record, record) == merge(record, ABSENT) == merge(ABSENT, record) == record
        assert merge(record, whole) == whole
        assert records.is_well_formed(record) == bool(record)
        assert vectors.put_together(vectors.take_apart(record)) == record
        cut = records.without_expired_value(record, now_ms)
        assert records.identity(cut) == records.identity(record)
        assert (
            records.value_of(cut, now_ms)
            == records.value_of(vectors.settled(record), now_ms)
            == records.value_of(record, now_ms)
        )
        assert not records.is_visible(record, now_ms) or records.holds_value(record)
        assert values(vectors.settled(record)) == values(record)


@given(
    st.lists(
        st.tuples(st.sampled_from(["write", "seen", "delete", "exchange"]), st.integers(0, 2), st.integers(0, 2)),
        max_size=16,
    )
)
def test_a_write_replaces_exactly_what_its_writer_has_seen(steps: list[tuple[str, int, int]]) -> None:
    """The model has two sets of writes for each replica: those that it knows, and those that were replaced."""
    replicas = Replicas()
    known: list[set[int]] = [set(), set(), set()]
    replaced: list[set[int]] = [set(), set(), set()]
    for number, (kind, index, other) in enumerate(steps):
        if kind == "exchange":
            replicas.exchange(index, other)
            known[other] |= known[index]
            replaced[other] |= replaced[index]
            continue
        reader = other if kind == "seen" else index
        context = vectors.decode_context(KEY, vectors.encode_context(KEY, replicas.held[reader]))
        replicas.write(index, context, None if kind == "delete" else b"value %d" % number)
        replaced[index] |= known[reader] | replaced[reader]
        known[index] |= known[reader] | {number}
        if kind == "delete":
            replaced[index].add(number)
    for index, record in enumerate(replicas.held):
        assert values(record) == {b"value %d" % number for number in known[index] - replaced[index]}


def test_a_replica_that_lost_its_copy_loses_nothing_as_a_new_actor() -> None:
    """Riak's bug kv679: as the old actor, its new write would count as seen, or claim to have seen what it has not."""
    before = successor(ABSENT, ABSENT, plain(b"before", 7, ACTORS[0]))
    others = successor(before, before, plain(b"kept by others", 8, ACTORS[0]))
    reborn = successor(ABSENT, ABSENT, plain(b"new", 3, ACTORS[1]))
    merged = merge(others, reborn)
    assert values(merged) == {b"kept by others", b"new"}
    assert values(successor(merged, merged, plain(b"all", 9, ACTORS[1]))) == {b"all"}


def test_a_key_can_change_between_last_write_wins_and_siblings() -> None:
    old = plain(b"plain", 5)
    dotted = successor(old, old, plain(b"dotted", 6, ACTORS[1]))
    assert values(merge(dotted, old)) == {b"dotted"}
    assert merge(dotted, plain(b"later", 9)) == plain(b"later", 9)
    assert values(merge(successor(dotted, ABSENT, plain(b"beside", 7)), plain(b"later", 9))) == {b"later"}


def test_settling_forgets_actors_and_leaves_a_plain_record_if_possible() -> None:
    record = ABSENT
    for stamp in range(1, 40):
        record = successor(record, record, plain(b"value", stamp, b"actor-%02d" % stamp))
    assert len(vectors.take_apart(record).vector) == 39
    assert vectors.settled(record) == plain(b"value", 39, b"actor-39")
    assert merge(vectors.settled(record), record) == vectors.settled(record)
    deleted = successor(record, record, plain(None, 50))
    assert vectors.settled(deleted) == plain(None, 50)
    both = merge(record, successor(ABSENT, ABSENT, plain(b"beside", 30, b"actor-zz")))
    assert values(vectors.settled(both)) == {b"value", b"beside"}
    assert len(vectors.take_apart(vectors.settled(both)).vector) < 12


def test_flushall_removes_the_siblings_below_its_floor() -> None:
    low = successor(ABSENT, ABSENT, plain(b"low", 1))
    both = merge(low, successor(ABSENT, ABSENT, plain(b"high", 9, ACTORS[1])))
    assert values(vectors.without_flushed(both, (5).to_bytes(8, "big"))) == {b"high"}
    assert vectors.without_flushed(low, (5).to_bytes(8, "big")) == ABSENT
    assert vectors.without_flushed(both, b"") == both


def test_each_sibling_has_its_own_expiry() -> None:
    left = successor(ABSENT, ABSENT, plain(b"left", 1, expire_at_ms=50))
    both = merge(left, successor(ABSENT, ABSENT, plain(b"right", 2, ACTORS[1])))
    assert records.value_of(both, 10) == b"right"
    expiring = records.with_expiry(both, stamp=3, expire_at_ms=20)
    assert records.value_of(expiring, 30) is None
    assert records.expiry_of(expiring, 10) == 20
    assert merge(both, expiring) == expiring
    assert records.will_expire(both)
    assert not records.will_expire(records.without_expired_value(expiring, 30))


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x01",
        CONTEXT_HEADER[:4],
        CONTEXT_HEADER + b"short",
        CONTEXT_HEADER + bytes(16) + b"\x03s" + bytes(16) + b"\x00\x09\x00\x00",
    ],
)
def test_an_invalid_context_is_refused(data: bytes) -> None:
    for context in (urlsafe_b64encode(data), data, b"AQ=", b"\xff"):
        with pytest.raises(ClientError, match="invalid context"):
            vectors.decode_context(KEY, context)


def made_up(newest: bytes, floor: bytes, entries: list[bytes]) -> bytes:
    counts = len(entries).to_bytes(2) + bytes(2)
    return urlsafe_b64encode(CONTEXT_HEADER + newest + bytes((SIBLINGS, 0)) + floor + counts + b"".join(entries))


LOW, MIDDLE, HIGH = (stamp.to_bytes(8) + actor for stamp, actor in zip((1, 2, 3), ACTORS, strict=True))


@pytest.mark.parametrize(
    ("newest", "floor", "entries"),
    [
        (LOW, HIGH, [LOW]),
        (LOW, bytes(16), [HIGH]),
        (LOW, bytes(16), [LOW, HIGH]),
        (HIGH, bytes(16), [HIGH, LOW]),
        (LOW, LOW, [LOW, LOW]),
    ],
)
def test_a_context_with_a_newer_version_than_its_first_one_is_refused(
    newest: bytes, floor: bytes, entries: list[bytes]
) -> None:
    """The clock would not absorb the newer version, so the write that follows would lose to it."""
    assert vectors.decode_context(KEY, made_up(HIGH, LOW, [MIDDLE, HIGH]))
    with pytest.raises(ClientError, match="invalid context"):
        vectors.decode_context(KEY, made_up(newest, floor, entries))
    assert not records.is_well_formed(urlsafe_b64decode(made_up(newest, floor, entries))[len(CONTEXT_HEADER) :])


def test_made_up_contexts_cannot_fill_a_vector() -> None:
    record = successor(ABSENT, ABSENT, plain(b"value", 1))
    for first in range(0, 4000, 1000):
        entries = [number.to_bytes(8) + number.to_bytes(8) for number in range(first + 2, first + 1002)]
        seen = vectors.decode_context(KEY, made_up(entries[-1], bytes(16), entries))
        if first + 1000 > vectors.ACTORS_MAX:
            with pytest.raises(ClientError, match="invalid context"):
                successor(record, seen, plain(b"next", 100_000 + first))
        else:
            record = successor(record, seen, plain(b"next", 100_000 + first))
    assert values(successor(record, record, plain(b"last", 200_000))) == {b"last"}


def test_a_context_holds_no_values() -> None:
    rng = random.Random(3)
    secret = rng.randbytes(30)
    record = successor(ABSENT, ABSENT, plain(secret, 4))
    both = merge(record, successor(ABSENT, ABSENT, plain(secret + b"2", 5, ACTORS[1])))
    assert both[16] == SIBLINGS
    for held in (record, both):
        assert secret not in urlsafe_b64decode(vectors.encode_context(KEY, held))
        assert vectors.decode_context(KEY, vectors.encode_context(KEY, held))
    assert vectors.decode_context(KEY, vectors.encode_context(KEY, ABSENT)) == ABSENT
    assert len(vectors.describe_vector(both)) == 2
