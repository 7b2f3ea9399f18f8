"""When the garbage collector runs."""

import gc
import weakref

from respkv.server import collector


class Cycle:
    def __init__(self):
        self.itself = self


def test_it_runs_only_after_enough_new_objects(monkeypatch):
    monkeypatch.setattr(collector, "SLOW_S", 3600.0)
    gc.disable()
    try:
        gc.collect()
        is_there = weakref.ref(Cycle())
        collector.collect_garbage()
        assert is_there() is not None
        for _ in range(2 * collector.GROWTH_MIN):
            Cycle()
        collector.collect_garbage()
        assert is_there() is None
    finally:
        gc.enable()
