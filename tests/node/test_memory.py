"""Memory is freed, and `maxmemory` holds, even if little is written to the log."""

from __future__ import annotations

import pytest

from respkv.node.upkeep import persistence
from respkv.storage import section_cache, store_loading
from respkv.storage.store import Store
from tests.simulation.scene import Scene

MAXMEMORY = 100_000
MEMTABLE_BYTES = 1 << 14
LONG_NAMES = [f"{number:0100000}" for number in range(100)]
"""Few keys, whose names take 10 MB."""


@pytest.mark.slow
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


def scene_with_long_log(maxmemory: str = "0") -> Scene:
    return Scene(nodes=1, directives={"tombstone-grace": "1", "maxmemory": maxmemory}, memtable_bytes=256 << 20)


def dirty_names(store: Store) -> list[bytes]:
    return [key for partition in range(store.layout.count) for key in store.dirty.all_listed(partition)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("removal", "maxmemory"),
    [("DEL {}", "0"), ("PEXPIRE {} 1", "0"), ("DEL {}", "8gb"), ("FLUSHALL", "0"), ("FLUSHDB", "0")],
)
def test_names_of_removed_keys_leave_memory_while_the_log_is_short(removal: str, maxmemory: str) -> None:
    scene = scene_with_long_log(maxmemory)
    store = scene.node(0).store
    scene.ask(0, "SELECT 1", "MSET " + " ".join(f"live{number} v" for number in range(1000)), "SELECT 0")
    # A new key is listed by name only after a change such as this expiry.
    scene.ask(0, *(f"SET {name} v PX 1" for name in LONG_NAMES))
    scene.run(0.5)
    scene.ask(0, *(f"SET {name} v" for name in LONG_NAMES))
    scene.ask(0, *dict.fromkeys(map(removal.format, LONG_NAMES)))
    scene.run(40.0)
    assert len(dirty_names(store)) == 0
    assert store.used_bytes < 3 << 20
    scene.process(0).kill()
    scene.process(0).start()
    scene.wait_for_rest()
    assert scene.ask(0, "DBSIZE", "SELECT 1", "DBSIZE")[::2] == [0, 0 if removal == "FLUSHALL" else 1000]


@pytest.mark.slow_cases
@pytest.mark.parametrize(("removed_count", "live_count"), [(10, 0), (100, 80)])
def test_names_that_take_little_of_the_memory_cause_no_freeze(removed_count: int, live_count: int) -> None:
    scene = scene_with_long_log()
    store = scene.node(0).store
    for number in range(live_count):
        scene.ask(0, f"SET live{number} {'v' * (1 << 20)}")
    scene.ask(0, *(f"SET {name} v PX 1" for name in LONG_NAMES[:removed_count]))
    scene.run(40.0)
    assert store.key_counts.reapable_count == 0
    assert len(dirty_names(store)) >= removed_count


@pytest.mark.slow
def test_names_wait_for_a_freeze_while_more_tombstones_are_about_to_be_purged(monkeypatch) -> None:
    monkeypatch.setattr(persistence, "REMOVED_BYTES_MIN", 1000)
    scene = Scene(nodes=1, directives={"tombstone-grace": "30"}, memtable_bytes=256 << 20)
    store = scene.node(0).store
    for batch in "ab":
        scene.ask(0, *(f"SET {batch}{number} v PX 1" for number in range(100)))
        scene.run(30.0)
    assert store.key_counts.reapable_count == 100
    assert len(dirty_names(store)) == 200
    scene.wait_until(lambda: not dirty_names(store) and not store.key_counts.reapable_count)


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
