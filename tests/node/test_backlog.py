"""The backlog of change streams loses no change, and keeps its limits."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.config.memory import backlog_bytes_max
from respkv.moments.notes import Changes
from respkv.node.upkeep.backlog import NAME_BYTES_MAX, NAME_OVERHEAD_BYTES, Backlog, size_of

ONE = 1 + NAME_OVERHEAD_BYTES
"""The size of a name of one byte."""
ALL = 1 << 30
DATABASE = st.integers(0, 2)
STEPS = st.one_of(
    st.tuples(st.just("add"), DATABASE, st.sampled_from([b"a", b"b", b"c", b"d" * 150])),
    st.tuples(st.just("rescan"), DATABASE),
    st.tuples(st.just("report"), st.integers(0, 4 * ONE), st.lists(DATABASE, unique=True)),
)


def backlog_of(names: dict[int, bytes], *, bytes_max: int = ALL) -> Backlog:
    """Each letter is a name."""
    backlog = Backlog()
    backlog.bytes_max = bytes_max
    for database, letters in names.items():
        for letter in letters:
            backlog.add(database, bytes([letter]), 1.0)
    return backlog


def covers(changes: Changes, database: int, name: bytes | None) -> bool:
    return database in changes.rescans or name in changes.names.get(database, ())


@given(st.lists(STEPS, min_size=10, max_size=60), st.integers(ONE, 10 * ONE))
def test_each_change_is_kept_until_a_later_report_has_delivered_it(steps: list[tuple], bytes_max: int) -> None:
    backlog = backlog_of({}, bytes_max=bytes_max)
    waiting: set[tuple[int, bytes | None]] = set()
    sent: set[tuple[int, bytes | None]] = set()
    for now, (step, *arguments) in enumerate(steps):
        if step == "add":
            backlog.add(*arguments, now)
            waiting.add((arguments[0], arguments[1]))
        elif step == "rescan":
            backlog.rescan(arguments[0], now)
            waiting.add((arguments[0], None))
        elif backlog.sent is None:
            report = backlog.take(arguments[0])
            sent = {change for change in waiting if covers(report, *change)}
            waiting -= sent
        else:
            backlog.end_report(failed=arguments[1])
            waiting, sent = waiting | {change for change in sent if change[0] in arguments[1]}, set()
        assert backlog.is_waiting() or not waiting
        for note in (backlog.summary(ALL), backlog.summary(2 * ONE)):
            assert all(covers(note, *change) for change in waiting | sent)
    size_bytes, rest = backlog.size_bytes, backlog.take(ALL)
    assert all(covers(rest, *change) for change in waiting)
    assert size_bytes == sum(map(size_of, rest.names.values())) <= bytes_max + 150


@pytest.mark.parametrize(
    ("bytes_max", "expected"),
    [(4 * ONE, Changes({0: [b"a", b"b", b"c"], 1: [b"a"]})), (4 * ONE - 1, Changes({1: [b"a"]}, rescans=[0]))],
)
def test_above_the_limit_the_database_with_most_names_gets_a_rescan(bytes_max: int, expected: Changes) -> None:
    assert backlog_of({0: b"abca", 1: b"a"}, bytes_max=bytes_max).take(ALL) == expected


def test_a_name_that_is_too_long_becomes_a_rescan() -> None:
    backlog = backlog_of({})
    backlog.add(0, bytes(NAME_BYTES_MAX), 1.0)
    backlog.add(1, bytes(NAME_BYTES_MAX + 1), 1.0)
    assert backlog.take(ALL) == Changes({0: [bytes(NAME_BYTES_MAX)]}, rescans=[1])


def test_a_report_has_the_oldest_names_of_each_database_within_its_size() -> None:
    backlog = backlog_of({0: b"abcd", 1: b"xyz"})
    assert backlog.take(4 * ONE) == Changes({0: [b"a", b"b"], 1: [b"x", b"y"]})
    assert backlog.summary(7 * ONE).rescans == []
    assert backlog.summary(7 * ONE - 1) == Changes(rescans=[0, 1])
    backlog.end_report(failed=[])
    assert backlog.take(0) == Changes({0: [b"c"], 1: [b"z"]})


def test_the_age_survives_a_failed_report_and_ends_with_a_delivered_one() -> None:
    backlog = backlog_of({0: b"a"})
    for failed, age_s in (([0], 4.0), ([], 0.0)):
        backlog.take(ALL)
        assert backlog.age_s(5.0) == 4.0
        backlog.end_report(failed=failed)
        assert backlog.age_s(5.0) == age_s


def test_the_limit_follows_maxmemory() -> None:
    assert [backlog_bytes_max(size << 20) >> 20 for size in (0, 64, 1024)] == [32, 8, 32]
