"""`maxmemory` holds even if nothing is written to the log."""

from __future__ import annotations

import pytest

from respkv.storage import section_cache, store_loading
from tests.simulation.scene import Scene

MAXMEMORY = 100_000
MEMTABLE_BYTES = 1 << 14


def test_log_that_a_node_starts_with_counts_towards_the_next_freeze() -> None:
    scene = Scene(nodes=1, memtable_bytes=MEMTABLE_BYTES)
    process = scene.process(0)
    for _ in range(8):
        scene.ask(0, f"SET k {'v' * (MEMTABLE_BYTES // 2)}")
        scene.run(2.0)
        process.kill()
        process.start()
        scene.wait_for_rest()
    assert sum(len(item[1]) for item in process.disk.log) < 2 * MEMTABLE_BYTES


@pytest.mark.slow
def test_keys_that_expire_in_the_tables_do_not_fill_memory() -> None:
    scene = Scene(
        nodes=1, directives={"maxmemory": str(MAXMEMORY), "tombstone-grace": "100000"}, memtable_bytes=MEMTABLE_BYTES
    )
    for hundred in range(30):
        scene.ask(0, *(f"SET k{hundred}.{number} v EX 20" for number in range(100)))
    scene.run(30.0)
    assert scene.ask(0, "DBSIZE") == [0]
    assert scene.node(0).store.used_bytes <= MAXMEMORY + MEMTABLE_BYTES


@pytest.mark.slow
def test_small_changes_of_long_collections_do_not_fill_memory() -> None:
    scene = Scene(nodes=1, directives={"maxmemory": str(MAXMEMORY)}, memtable_bytes=MEMTABLE_BYTES)
    for number in range(40):
        scene.ask(0, f"HSET k{number} long {'v' * 20_000}")
        scene.run(0.5)
    for number in range(40):
        assert scene.ask(0, f"HSET k{number} short v") == [1]
    scene.run(20.0)
    assert scene.node(0).store.used_bytes <= MAXMEMORY + MEMTABLE_BYTES


@pytest.mark.slow
def test_young_tombstones_leave_memory_before_values() -> None:
    scene = Scene(nodes=1, directives={"maxmemory": str(MAXMEMORY)}, memtable_bytes=MEMTABLE_BYTES // 4)
    store, values = scene.node(0).store, [f"k{number}" for number in range(100)]
    for hundred in range(30):
        if hundred == 15:
            assert not store.residency.resident
            scene.ask(0, *(f"SET {key} v" for key in values))
        scene.ask(0, *(f"SET t{hundred}.{number} v PX 1" for number in range(100)))
        scene.run(0.5)
    assert store_loading.cold(store, [key.encode() for key in values]) == []
    assert store.key_counts.cold_reapable.count() > 2000


@pytest.mark.slow
def test_sections_leave_in_steps_when_maxmemory_is_lowered(monkeypatch) -> None:
    """Freeing 300 MB of them takes half a second."""
    step_bytes = 50_000
    monkeypatch.setattr(section_cache, "UNLOADED_BYTES_MAX", step_bytes)
    scene = Scene(nodes=1, directives={"maxmemory": "3mb"}, memtable_bytes=MEMTABLE_BYTES)
    for thousand in range(10):
        scene.ask(0, "SADD large " + " ".join(f"{thousand}.{number:0100}" for number in range(1000)))
        scene.run(0.5)
    store = scene.node(0).store
    sizes = [store.elements.cache.used_bytes]
    assert sizes[0] > 10 * step_bytes
    unload = section_cache.SectionCache.unload
    monkeypatch.setattr(section_cache.SectionCache, "unload", lambda *all: sizes.append(unload(*all)) or sizes[-1])
    scene.ask(0, f"CONFIG SET maxmemory {MAXMEMORY}")
    assert scene.ask(0, f"SISMEMBER large 0.{0:0100}") == [1]
    scene.run(1.0)
    assert max(sizes[1:]) < 2 * step_bytes
    assert store.used_bytes <= MAXMEMORY
