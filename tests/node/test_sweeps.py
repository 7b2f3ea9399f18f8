"""Keys on disk expire in time although the timetable holds few of them, and sweeps read a bounded number of rows."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from respkv.node.upkeep import expiry, sweep_pace
from respkv.storage import timetables
from tests.simulation.scanned_rows import ScannedRows
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow

DIRECTIVES = {"maxmemory": "20000", "tombstone-grace": "100000", "ring-size": "16", "anti-entropy-interval": "0"}
LOWEST_RATE = 50
"""Rows a second. With this, a few thousand keys are as hard to sweep in time as a hundred thousand would be."""


@contextmanager
def keys_on_disk(count: int, ttl_s: Callable[[int], float], *, places: int) -> Iterator[tuple[Scene, ScannedRows]]:
    """Play a node whose timetable has room for about `places` keys. The TTLs count from when this yields."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(timetables, "COLD_SHARE", 1000)
        patch.setattr(timetables, "COLD_BYTES_MIN", 16 * places)
        patch.setattr(sweep_pace, "ROWS_PER_CYCLE_MIN", LOWEST_RATE // 10)
        scene = Scene(nodes=1, directives=DIRECTIVES, memtable_bytes=1 << 13)
        begin_ms = scene.world.last_wall_ms() + 5000
        for first in range(0, count, 100):
            numbers = range(first, first + 100)
            scene.ask(0, *(f"SET k{number} v PXAT {begin_ms + int(1000 * ttl_s(number))}" for number in numbers))
        scene.run((begin_ms - scene.world.last_wall_ms()) / 1000)
        assert scene.node(0).store.key_counts.cold_timetable.complete_before_ms < timetables.NEVER_MS
        yield scene, ScannedRows(scene)


@pytest.mark.sources
def test_a_sweep_ends_before_the_timetable_runs_out() -> None:
    with keys_on_disk(3000, lambda number: 1 + number / 10, places=400) as (scene, _):
        for second in range(5, 101, 5):
            scene.run(5.0)
            assert scene.ask(0, "DBSIZE")[0] <= 3000 - 10 * (second - 1) + 2


@pytest.mark.sources
def test_no_sweep_runs_while_the_timetable_is_full() -> None:
    with keys_on_disk(2000, lambda number: 35 + number / 100, places=400) as (scene, rows):
        scene.run(30.0)
        assert rows.count == 0


@pytest.mark.sources
def test_rows_that_sweeps_read_are_limited_by_the_keys_that_expire() -> None:
    with keys_on_disk(4000, lambda number: number, places=60) as (scene, rows):
        scene.run(120.0)
        expired = scene.node(0).statistics.expired_keys
        assert expired > 50
        assert rows.count <= 120 * LOWEST_RATE + 2 * sweep_pace.ROWS_PER_EXPIRY * expired


@pytest.mark.sources
def test_keys_that_expire_together_are_found_by_one_sweep() -> None:
    with keys_on_disk(3000, lambda _: 30, places=400) as (scene, rows):
        scene.run(29.0)
        assert rows.count < 3000
        scene.wait_until(lambda: scene.ask(0, "DBSIZE") == [0], within_s=15.0)
        assert rows.count < 2 * 3000


@pytest.mark.sources
def test_a_late_sweep_deletes_all_expired_keys_that_it_reads() -> None:
    """The keys that expire next overflow the timetable, and their time passes during the sweep."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sweep_pace, "ROWS_PER_CYCLE_MAX", LOWEST_RATE // 10)
        patch.setattr(expiry, "LEAD_MS", 0)
        with keys_on_disk(3000, lambda number: number / 20, places=40) as (scene, _):
            for second in range(10, 121, 10):
                scene.run(10.0)
                assert 20 * second - scene.node(0).statistics.expired_keys <= 3000 // expiry.URGENT_SHARE
