"""The rules that make a peer SUSPECT or DOWN, one at a time."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.cluster.detector import BEAT_MIN_S, DEVIATION_MIN, PHI_SUSPECT, Detector, Health
from respkv.cluster.members import MemberState
from tests.cluster.world import settings_with


def make(*, phi_down: int = 8) -> Detector:
    return Detector(settings_with(phi_threshold=str(phi_down)))


def linked(*, interval_s: float = 0.2, beats: int = 50) -> Health:
    """A peer that was last heard at time 0."""
    health = Health(now=-interval_s * beats)
    health.link_open = True
    for _ in range(beats):
        health.intervals_s.append(interval_s)
    health.heard_at = health.news_at = health.sampled_at = 0.0
    return health


def verdict(
    detector: Detector, health: Health, *, now: float, state: MemberState = MemberState.UP, confirmations: int = 0
) -> MemberState:
    return detector.judge(health, state=state, now=now, confirmations=confirmations)[0]


@given(st.floats(0.0, 60.0), st.floats(0.0, 60.0))
def test_phi_grows_with_the_silence(left: float, right: float) -> None:
    shorter, longer = sorted([left, right])
    detector, health = make(), linked()
    assert 0.0 <= detector.phi(health, silence_s=shorter) <= detector.phi(health, silence_s=longer) <= 300.0


@pytest.mark.slow
@given(st.lists(st.floats(0.0, 3.0), max_size=64))
def test_no_rhythm_makes_a_peer_suspect_before_phi_is_computed(intervals_s: list[float]) -> None:
    health = linked(beats=0)
    health.intervals_s.extend(intervals_s)
    assert make().phi(health, silence_s=DEVIATION_MIN * BEAT_MIN_S) < PHI_SUSPECT


def test_a_fast_rhythm_does_not_make_a_peer_down_early() -> None:
    detector, health = make(), linked(interval_s=0.001, beats=64)
    assert verdict(detector, health, now=0.5) is MemberState.UP
    assert verdict(detector, health, now=2.4) is MemberState.SUSPECT
    assert verdict(detector, health, now=4.0) is MemberState.DOWN


def test_an_irregular_rhythm_does_not_hide_a_death() -> None:
    detector, health = make(), linked()
    for interval in [0.1, 5.0] * 32:
        health.intervals_s.append(interval)
    assert verdict(detector, health, now=4.0) is MemberState.SUSPECT
    assert verdict(detector, health, now=5.8) is MemberState.DOWN


@pytest.mark.parametrize(("phi_down", "latest"), [(5, 3.0), (8, 3.7), (12, 4.6), (16, 5.5), (100, 13.4)])
def test_a_higher_threshold_waits_longer(phi_down: int, latest: float) -> None:
    detector, health = make(phi_down=phi_down), linked()
    assert verdict(detector, health, now=latest - 0.7) is MemberState.SUSPECT
    assert verdict(detector, health, now=latest) is MemberState.DOWN


def test_the_suspicion_of_another_node_speeds_up_the_verdict_within_limits() -> None:
    detector, health = make(), linked()
    assert verdict(detector, health, now=3.2) is MemberState.SUSPECT
    assert verdict(detector, health, now=3.2, confirmations=1) is MemberState.DOWN
    eager = make(phi_down=2)
    assert verdict(eager, health, now=2.4, confirmations=3) is MemberState.SUSPECT
    assert verdict(eager, health, now=2.6, confirmations=3) is MemberState.DOWN


def test_a_closed_link_makes_a_peer_suspect_and_a_refused_connection_down() -> None:
    detector, health = make(), linked()
    health.link_open = False
    assert verdict(detector, health, now=1.0) is MemberState.SUSPECT
    health.refused_at = 1.0
    assert verdict(detector, health, now=1.05, confirmations=1) is MemberState.SUSPECT
    assert verdict(detector, health, now=1.1, confirmations=1) is MemberState.DOWN
    assert verdict(detector, health, now=1.4) is MemberState.SUSPECT
    assert verdict(detector, health, now=1.5) is MemberState.DOWN
    health.news_at = 1.3  # another node passed on a newer heartbeat
    assert verdict(detector, health, now=1.5) is MemberState.SUSPECT
    health.heard_at = 1.4  # a frame arrived although the port refuses connections
    assert verdict(detector, health, now=2.2, confirmations=2) is MemberState.SUSPECT


def test_a_peer_that_only_others_hear_stays_suspect() -> None:
    detector, health = make(), linked()
    health.news_at = 9.9
    assert verdict(detector, health, now=10.0, confirmations=1) is MemberState.SUSPECT
    assert detector.is_mute(health, now=10.0)
    health.heard_at = 9.9
    assert verdict(detector, health, now=10.0) is MemberState.UP
    assert not detector.is_mute(health, now=10.0)


def test_a_pause_of_this_node_does_not_count_as_silence() -> None:
    detector, health = make(), linked()
    detector.stalled(now=20.5, seconds=20.0)
    health.forgive(since=0.5, seconds=20.0)
    assert health.silence_s(20.5) == pytest.approx(0.5)
    assert verdict(detector, health, now=20.5) is MemberState.UP
    # Deadlines stay longer for a while.
    assert verdict(detector, health, now=24.5) is MemberState.SUSPECT
    assert verdict(detector, health, now=28.0) is MemberState.DOWN


def test_the_extension_of_deadlines_is_limited_and_ends() -> None:
    detector = make()
    assert detector.slack_s(0.0) == 0.0
    detector.stalled(now=100.0, seconds=90.0)
    assert detector.slack_s(100.0) == 3.0
    assert detector.slack_s(105.0) == pytest.approx(1.5)
    assert detector.slack_s(160.0) == 0.0


def test_each_sign_of_life_is_sampled_once_and_outages_count_as_short() -> None:
    detector, health = make(), Health(now=0.0)
    detector.sample(health)
    health.heard_at = 0.4
    detector.sample(health)
    detector.sample(health)
    health.heard_at = 300.4
    detector.sample(health)
    assert list(health.intervals_s) == [0.4, pytest.approx(2.5)]
