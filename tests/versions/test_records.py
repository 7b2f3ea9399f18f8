"""Tests of plain records: the greater one wins, so the order of the bytes has to be the order of the versions."""

from __future__ import annotations

import pytest
from hypothesis import assume, example, given
from hypothesis import strategies as st

from respkv.versions import records
from respkv.versions.records import ABSENT, FOREVER

STAMPS = st.one_of(st.integers(1, 5), st.integers(1, 2**64 - 1))
ACTORS = st.sampled_from([b"actor-aa", b"actor-bb", bytes(8), b"\xff" * 8])
MOMENTS = st.one_of(st.integers(0, 20), st.just(FOREVER))
VALUES = st.binary(max_size=12)


@st.composite
def stored(draw: st.DrawFn) -> bytes:
    """Any plain record that a node may hold."""
    form = draw(st.sampled_from(["absent", "tombstone", "plain", "expiring", "expired"]))
    stamp, actor = draw(STAMPS), draw(ACTORS)
    if form == "absent":
        return ABSENT
    if form == "tombstone":
        return records.tombstone(stamp=stamp, actor=actor)
    record = records.string(draw(VALUES), stamp=stamp, actor=actor)
    if form == "plain":
        return record
    record = records.with_expiry(record, stamp=draw(STAMPS), expire_at_ms=draw(MOMENTS))
    return records.without_expired_value(record, draw(st.integers(0, 20))) if form == "expired" else record


@given(stored(), stored())
def test_the_later_stamp_wins_then_the_greater_actor(left: bytes, right: bytes) -> None:
    def version(record: bytes) -> tuple[int, bytes]:
        return records.stamp_of(record), record[8:16]

    assume(version(left) < version(right))
    assert max(left, right) == right


@given(stored(), st.integers(0, 25), st.integers(0, 25))
def test_an_expired_value_never_comes_back(record: bytes, now_ms: int, later_ms: int) -> None:
    earlier, later = sorted((now_ms, later_ms))
    if records.value_of(record, earlier) is None:
        assert records.value_of(record, later) is None
    cut = records.without_expired_value(record, now_ms)
    assert records.value_of(cut, now_ms) == records.value_of(record, now_ms)
    assert records.stamp_of(cut) == records.stamp_of(record)
    assert records.identity(cut) == records.identity(record)
    if cut != record:
        assert len(cut) == records.EXPIRED_BYTES
        assert not records.holds_value(cut)
        # A replica that still has the value may bring it back, but no client sees it.
        assert cut < record
        assert records.value_of(record, now_ms) is None


@given(VALUES, STAMPS, STAMPS, STAMPS, MOMENTS)
@example(b"v", 5, 6, 7, FOREVER)
def test_a_later_expiry_does_not_revive_an_older_version(
    value: bytes, stamp: int, later: int, expiry_stamp: int, when: int
) -> None:
    assume(stamp < later)
    old = records.with_expiry(
        records.string(value, stamp=stamp, actor=b"actor-aa"), stamp=expiry_stamp, expire_at_ms=when
    )
    for newer in (
        records.tombstone(stamp=later, actor=b"actor-aa"),
        records.string(b"new", stamp=later, actor=b"actor-aa"),
    ):
        assert max(old, newer) == newer


@given(VALUES, STAMPS, STAMPS, STAMPS, MOMENTS, MOMENTS)
def test_the_later_of_two_expiries_wins_then_the_longer_one(
    value: bytes, stamp: int, left_stamp: int, right_stamp: int, left_ms: int, right_ms: int
) -> None:
    version = records.string(value, stamp=stamp, actor=b"actor-aa")
    left = records.with_expiry(version, stamp=left_stamp, expire_at_ms=left_ms)
    right = records.with_expiry(version, stamp=right_stamp, expire_at_ms=right_ms)
    expected = max((left_stamp, left_ms), (right_stamp, right_ms))[1]
    assert records.expiry_of(max(left, right)) == (None if expected == FOREVER else expected)
    assert max(version, left) == left


@given(stored().filter(bool), st.integers(1, 2**64 - 1))
def test_a_new_stamp_leaves_the_content_as_it_is(record: bytes, above: int) -> None:
    stamp = max(records.newest_stamp_of(record), above)
    for actor in (b"", b"actor-zz"):
        later = records.restamped(record, stamp, actor)
        assert records.stamp_of(later) == records.newest_stamp_of(later) == stamp
        assert records.value_of(later, 0) == records.value_of(record, 0)
        assert records.expiry_of(later) == records.expiry_of(record)
        assert later[8:16] == (actor or record[8:16])


@given(stored(), st.integers(0, 25))
def test_records_of_nodes_are_well_formed(record: bytes, now_ms: int) -> None:
    assert records.is_well_formed(record) == bool(record)
    assert records.newest_stamp_of(record) >= records.stamp_of(record)
    assert records.is_visible(record, now_ms) == (records.value_of(record, now_ms) is not None)
    if records.is_visible(record, now_ms):
        assert records.holds_value(record)
        assert records.kind_of(record) == records.STRING
    if record[16:17] == bytes((records.VALUE,)):
        assert record == record[:8] + records.string_tail(record[8:16]) + record[18:]


@pytest.mark.parametrize(
    "rest", [b"", b"\x00", b"\x00s!", b"\x01x", b"\x02s", b"\x02s" + b"x" * 15, b"\x03s" + b"x" * 40, b"\x04s"]
)
def test_other_bytes_are_not_well_formed(rest: bytes) -> None:
    assert not records.is_well_formed(b"x" * 16 + rest)
    assert not records.is_well_formed(rest)
