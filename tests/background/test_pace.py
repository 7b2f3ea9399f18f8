"""Background work slows down for clients, and never stops."""

from __future__ import annotations

import pytest

from respkv.background.pace import BUSY_BEATS, CALM_BEATS, GROWTH, REQUESTS_MIN, Foreground, Pace
from respkv.config.settings import Settings
from respkv.metrics import LatencyHistogram

FLOOR, CEILING = 1000, 8000
SETTINGS = Settings()
SETTINGS.handoff_rate_min, SETTINGS.handoff_rate_max = FLOOR, CEILING


class Clients:
    """Clients whose latencies a test dictates."""

    def __init__(self) -> None:
        self.histogram = LatencyHistogram()
        self.foreground = Foreground(LatencyHistogram(), self.histogram)

    def beat(self, *latencies_us: tuple[int, int], late: bool = False, is_working: bool = False) -> bool:
        """Send (number of requests, latency of each), and return whether clients are strained."""
        for count, microseconds in latencies_us:
            self.histogram.record(microseconds, count)
        self.foreground.beat(loop_is_late=late, is_working=is_working)
        return self.foreground.is_strained


def test_one_request_in_a_hundred_may_be_slow() -> None:
    clients = Clients()
    assert [clients.beat((1000, 4000)) for _ in range(10)] == [False] * 10
    assert 4000 <= clients.foreground.usual_us < 4500
    assert [clients.beat((990, 4000), (10, 20_000)) for _ in range(20)] == [False] * 20
    assert clients.beat((900, 4000), (100, 20_000))
    assert [clients.beat((1000, 4000)) for _ in range(20)] == [True] * 4 + [False] * 16


def test_a_lower_latency_becomes_usual_soon_a_higher_one_later_and_hardly_during_work() -> None:
    clients = Clients()
    clients.beat((1000, 4000))
    assert all(clients.beat((1000, 10_000), is_working=True) for _ in range(BUSY_BEATS))
    for _ in range(3 * BUSY_BEATS):
        clients.beat((1000, 10_000))
    assert not clients.foreground.is_strained
    for _ in range(3 * CALM_BEATS):
        clients.beat((1000, 4000))
    assert clients.beat((1000, 10_000))


def test_few_requests_are_pooled_until_they_make_a_percentile() -> None:
    clients = Clients()
    assert not clients.beat((REQUESTS_MIN - 1, 900_000))
    assert (clients.foreground.recent_us, clients.foreground.usual_us) == (0, 0.0)
    clients = Clients()
    # The slowest request of each beat says nothing.
    slowest = [5000 + 1000 * ((7 * number) % 10) for number in range(200)]
    assert not any(clients.beat((98, 4000), (2, microseconds), is_working=True) for microseconds in slowest)
    assert any(clients.beat((98, 4000), (2, 20_000), is_working=True) for _ in range(10))
    assert 8000 < clients.foreground.usual_us < 16_000


def test_a_few_requests_of_a_slower_kind_are_no_strain_until_they_get_slower() -> None:
    reads, writes = LatencyHistogram(), LatencyHistogram()
    foreground = Foreground(reads, writes)

    def beat(write_us: int) -> bool:
        reads.record(1000, 900)
        writes.record(write_us, 30)
        foreground.beat(loop_is_late=False, is_working=True)
        return foreground.is_strained

    assert not any(beat(8000) for _ in range(30))
    assert [beat(90_000) for _ in range(3)][-1]


def test_a_late_loop_is_a_strain_and_a_reset_of_the_figures_is_none() -> None:
    clients = Clients()
    clients.beat((1000, 4000))
    assert clients.foreground.has_clients
    assert clients.beat(late=True)
    assert not clients.beat()
    clients.histogram.reset()
    assert not clients.beat((10, 900_000))
    clients.beat()
    assert not clients.foreground.has_clients


def test_the_rate_rises_from_the_lower_limit_while_clients_do_not_notice() -> None:
    clients, pace = Clients(), Pace(SETTINGS)

    def beat(*latencies_us: tuple[int, int], is_working: bool = True) -> int:
        clients.beat(*latencies_us, is_working=is_working)
        return pace.beat(clients.foreground, is_working=is_working)

    assert [beat((1000, 4000), is_working=False) for _ in range(3)] == [FLOOR] * 3
    assert [beat((1000, 4000)) for _ in range(2)] == [int(FLOOR * GROWTH), int(FLOOR * GROWTH**2)]
    assert [beat((1000, 4000)) for _ in range(30)][-1] == CEILING
    assert [beat((1000, 90_000)) for _ in range(5)] == [CEILING / 2, CEILING / 4, FLOOR, FLOOR, FLOOR]
    # Without clients there is no limit.
    assert beat() == 0


@pytest.mark.parametrize(
    ("published", "rate", "is_sparing"),
    [([0, 4000, 2000], 2000.0, True), ([0, 0], CEILING, False), ([1], FLOOR, True), ([0, None], FLOOR, True)],
    ids=["lowest", "no clients", "lower limit", "unknown"],
)
def test_all_nodes_adopt_the_lowest_rate(published: list[int | None], rate: float, *, is_sparing: bool) -> None:
    pace = Pace(SETTINGS)
    assert pace.rate == FLOOR
    pace.follow(published)
    assert (pace.rate, pace.is_sparing) == (rate, is_sparing)
    assert pace.pause_s(1000, took_s=0.1) == pytest.approx(1000 / rate - 0.1)
    assert pace.pause_s(1000, took_s=5.0) == 0.0


def test_the_latency_of_a_bulk_load_is_not_taken_for_the_usual_one_afterwards() -> None:
    """Otherwise copying sped up for half a minute, however long clients waited."""
    clients = Clients()
    clients.beat((100_000, 100_000))
    for _ in range(CALM_BEATS):
        clients.beat((1000, 1000))
    assert clients.beat((1000, 3000), is_working=True)
