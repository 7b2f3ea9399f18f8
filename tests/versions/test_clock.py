"""Tests of the hybrid clock, whose stamps only rise, and of the wall clock, which ignores wrong readings."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from respkv.versions.clock import LASTING_S, LOGIC_BITS, HybridClock, WallClock, milliseconds

EVENTS = st.lists(
    st.one_of(
        st.tuples(st.just("advance"), st.integers(0, 2**40)),
        st.tuples(st.just("absorb"), st.integers(0, 2**56)),
        st.tuples(st.just("next"), st.just(0)),
    ),
    max_size=60,
)


@given(st.integers(0, 2**50), EVENTS)
def test_each_stamp_is_greater_than_all_earlier_ones(last: int, events: list[tuple[str, int]]) -> None:
    clock = HybridClock(last)
    seen = last
    for kind, number in events:
        if kind == "advance":
            clock.advance(number)
        elif kind == "absorb":
            clock.absorb(number)
            seen = max(seen, number)
        else:
            stamp = clock.next()
            assert stamp > seen
            seen = stamp


def test_stamps_follow_the_wall_clock_but_never_back() -> None:
    clock = HybridClock()
    for wall_ms, expected_ms in (
        (1_700_000_000_000, 1_700_000_000_000),
        (1_700_000_000_005,) * 2,
        (1_600_000_000_000, 1_700_000_000_005),
    ):
        clock.advance(wall_ms)
        assert milliseconds(clock.next()) == expected_ms
    stamps = [clock.next() for _ in range((1 << LOGIC_BITS) + 3)]
    assert milliseconds(stamps[-1]) == 1_700_000_000_006, "the counter has carried over"


def test_a_wrong_reading_is_ignored() -> None:
    wall = WallClock(10.0, 1_000_000)
    assert wall.read(11.0, 1_001_010) == 1_001_010
    assert wall.read(12.0, 9_000_000) == 1_002_010
    assert wall.ignored_step_ms == 9_000_000 - 1_002_010
    assert wall.read(13.0, 0) == 1_003_010
    assert wall.read(14.0, 1_004_000) == 1_004_000
    assert wall.ignored_step_ms is None


def test_a_step_counts_once_it_has_lasted() -> None:
    wall = WallClock(0.0, 1_000_000)
    wall.read(1.0, 9_001_000)
    assert (wall.read(1.0 + LASTING_S - 0.1, 9_010_900), wall.lasting_step_ms) == (1_010_900, 0)
    # Another step starts the time again.
    assert (wall.read(12.0, 5_012_000), wall.lasting_step_ms) == (1_012_000, 0)
    assert (wall.read(12.0 + LASTING_S, 5_022_000), wall.lasting_step_ms) == (1_022_000, 4_000_000)
    wall.accept()
    assert (wall.read(23.0, 5_023_000), wall.lasting_step_ms) == (5_023_000, 0)


def test_an_adopted_time_is_kept_until_the_clock_is_well_within_the_limit() -> None:
    wall = WallClock(0.0, 1_000_000)
    wall.follow(-1100)
    assert (wall.read(1.0, 1_001_000), wall.lasting_step_ms) == (999_900, 1100)
    assert wall.read(2.0, 1_001_800) == 1_000_900
    assert (wall.read(3.0, 1_002_300), wall.ignored_step_ms) == (1_002_300, None)


def test_small_steps_are_accepted_at_once_and_do_not_add_up() -> None:
    wall = WallClock(0.0, 1_000_000)
    for second in range(1, 100):
        assert wall.read(float(second), 1_000_000 + 1900 * second) == 1_000_000 + 1900 * second
