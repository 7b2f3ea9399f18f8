"""When the garbage collector runs."""

import gc
import weakref

import pytest

from respkv.server import collector


class Cycle:
    def __init__(self):
        self.itself = self


@pytest.mark.slow_cases
@pytest.mark.parametrize(("cycles_count", "now"), [(2 * collector.GROWTH_MIN, 2.0), (0, collector.INTERVAL_MAX_S)])
def test_it_runs_after_many_new_objects_or_a_long_time(monkeypatch, cycles_count, now):
    monkeypatch.setattr(collector, "SLOW_S", 3600.0)
    running = collector.Collector()
    gc.disable()
    try:
        gc.collect()
        is_there = weakref.ref(Cycle())
        running.tick(1.0)
        assert is_there() is not None
        for _ in range(cycles_count):
            Cycle()
        running.tick(now)
        assert is_there() is None
    finally:
        gc.enable()
