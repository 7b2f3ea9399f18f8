"""What may be deleted of old writes, and when."""

from __future__ import annotations

import pytest

from respkv.repair.reaping.tombstones import KEEP, REAP, SETTLE, is_ripe, plan, stamp_above
from respkv.versions import records, vectors
from respkv.versions.records import ABSENT

NOW_MS = 100_000
GRACE_MS = 5_000


def stamp(milliseconds: int) -> int:
    return milliseconds << 16


def string(value: str, at: int, *, actor: bytes = b"A" * 8, expires: int | None = None) -> bytes:
    return records.string(value.encode(), stamp=stamp(at), actor=actor, expire_at_ms=expires)


ONE, TWO = string("one", 10), string("two", 20, actor=b"B" * 8)
BOTH = vectors.merge(vectors.successor(ABSENT, ABSENT, ONE), vectors.successor(ABSENT, ABSENT, TWO))
RESOLVED = vectors.successor(BOTH, BOTH, string("last", 30))
DELETED = vectors.successor(BOTH, BOTH, records.tombstone(stamp=stamp(30), actor=b"A" * 8))
TOMBSTONE = records.tombstone(stamp=stamp(NOW_MS), actor=b"\xff" * 8)
EXPIRED = string("v", 10, expires=NOW_MS - 1)
WITHOUT_VALUE = records.without_expired_value(EXPIRED, NOW_MS)


@pytest.mark.parametrize(
    ("record", "now_ms", "expected"),
    [
        pytest.param(ABSENT, NOW_MS, KEEP, id="absent"),
        pytest.param(ONE, NOW_MS, KEEP, id="value"),
        pytest.param(TOMBSTONE, NOW_MS, REAP, id="tombstone"),
        pytest.param(string("v", 10, expires=NOW_MS + 1), NOW_MS, KEEP, id="value that will expire"),
        pytest.param(EXPIRED, NOW_MS, KEEP, id="expired value that is still there"),
        pytest.param(WITHOUT_VALUE, NOW_MS, REAP, id="expired value"),
        pytest.param(WITHOUT_VALUE, NOW_MS - 2, KEEP, id="expired value, by the clock of another node"),
        pytest.param(BOTH, NOW_MS, SETTLE, id="siblings"),
        pytest.param(vectors.settled(BOTH), NOW_MS, KEEP, id="shortened siblings"),
        pytest.param(RESOLVED, NOW_MS, SETTLE, id="resolved siblings"),
        pytest.param(vectors.settled(RESOLVED), NOW_MS, KEEP, id="shortened resolved siblings"),
        pytest.param(DELETED, NOW_MS, REAP, id="deleted siblings"),
    ],
)
def test_plan(record: bytes, now_ms: int, expected: int) -> None:
    assert plan(record, wall_ms=now_ms) == expected


LATER = records.without_expired_value(records.with_expiry(string("v", 1), stamp=stamp(NOW_MS), expire_at_ms=1), NOW_MS)


@pytest.mark.parametrize(
    ("record", "written_at", "expired_at"),
    [
        pytest.param(TOMBSTONE, NOW_MS, 0, id="tombstone"),
        pytest.param(
            records.without_expired_value(string("v", 1, expires=NOW_MS), NOW_MS), 0, NOW_MS, id="expired value"
        ),
        pytest.param(LATER, NOW_MS, 0, id="expiry that was set later"),
        pytest.param(RESOLVED, 30, 0, id="siblings, by their newest write"),
    ],
)
def test_record_is_ripe_after_the_grace_period(record: bytes, written_at: int, expired_at: int) -> None:
    def ripe(age_ms: int) -> bool:
        clock = stamp(written_at + age_ms) if written_at else stamp(10 * NOW_MS)
        return is_ripe(
            record, clock=clock, wall_ms=expired_at + age_ms if expired_at else 10 * NOW_MS, grace_ms=GRACE_MS
        )

    assert [ripe(GRACE_MS - 1), ripe(GRACE_MS)] == [False, True]


def test_writes_below_the_stamp_are_too_late() -> None:
    assert stamp_above(TOMBSTONE) > TOMBSTONE
    assert records.tombstone(stamp=stamp(NOW_MS) + 1, actor=bytes(8)) > stamp_above(TOMBSTONE)


def test_replaying_the_log_keeps_siblings_short() -> None:
    short = vectors.settled(RESOLVED)
    assert vectors.merge(RESOLVED, short) == short
