from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio
import trio.testing

from respkv.engine.process_facts import ProcessFacts
from respkv.server import housekeeping
from respkv.server.housekeeping import measure_process


def test_the_memory_of_the_process_is_part_of_the_machines() -> None:
    facts = ProcessFacts()
    measure_process(facts)
    assert 0 < facts.rss_bytes < facts.total_system_memory
    assert 0 < facts.rss_peak_bytes < facts.total_system_memory


def times_of_trims(monkeypatch, *, bound_mb, rss_mb):
    """Play 100 seconds. A trim takes one, and most of the data leaves memory after 50."""
    store = SimpleNamespace(used_bytes=500 << 20)
    context = SimpleNamespace(settings=None, facts=ProcessFacts(rss_bytes=rss_mb << 20), store=store)
    trimmed_at = []

    async def slow_trim(*_) -> None:
        trimmed_at.append(trio.current_time())
        await trio.sleep(1)

    async def run() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                housekeeping.trim_heap, SimpleNamespace(sockets=SimpleNamespace(node=SimpleNamespace(context=context)))
            )
            await trio.sleep(50)
            store.used_bytes = 3 << 20
            await trio.sleep(50)
            nursery.cancel_scope.cancel()

    monkeypatch.setattr(housekeeping, "resident_bytes_max_of", lambda *_: bound_mb << 20)
    monkeypatch.setattr(trio.to_thread, "run_sync", slow_trim)
    trio.run(run, clock=trio.testing.MockClock(autojump_threshold=0))
    return trimmed_at


def test_the_rest_after_a_trim_ends_when_much_data_has_left_memory(monkeypatch) -> None:
    assert times_of_trims(monkeypatch, bound_mb=400, rss_mb=600) == [2, 51]


@pytest.mark.parametrize(
    ("bound_mb", "rss_mb", "is_trimmed"), [(1000, 901, True), (1000, 899, False), (200, 100, True), (0, 600, False)]
)
def test_a_large_heap_is_trimmed_only_near_its_bound(monkeypatch, bound_mb, rss_mb, is_trimmed) -> None:
    assert bool(times_of_trims(monkeypatch, bound_mb=bound_mb, rss_mb=rss_mb)) == is_trimmed


@pytest.mark.parametrize("bound_mb", [0, 4000])
def test_a_small_heap_is_trimmed_once_a_minute_whatever_its_bound(monkeypatch, bound_mb) -> None:
    assert times_of_trims(monkeypatch, bound_mb=bound_mb, rss_mb=300) == [60]
