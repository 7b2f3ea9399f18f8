"""Tombstones that have left memory are reaped by their names, and the tables are scanned only after an overflow."""

from __future__ import annotations

import pytest

from respkv.storage.cold_reapable import NAMES_SHARE
from respkv.versions.records import tombstone
from tests.simulation.reaping import freeze, is_gone
from tests.simulation.scanned_rows import ScannedRows
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow

MAXMEMORY = 40_000
"""It has room for the names of 18 tombstones."""
GRACE_S = 20
DIRECTIVES = {
    "maxmemory": str(MAXMEMORY),
    "tombstone-grace": str(GRACE_S),
    "ring-size": "16",
    "anti-entropy-interval": "0",
}


def write(scene: Scene, prefix: str, count: int) -> None:
    for first in range(0, count, 50):
        scene.ask(0, *(f"SET {prefix}{number} {'v' * 100}" for number in range(first, first + 50)))
        scene.run(0.1)


def with_tombstones_on_disk(count: int, *, nodes: int) -> tuple[Scene, list[str]]:
    """Return a scene in which so many keys were deleted and have left memory, and those keys."""
    scene, keys = Scene(nodes=nodes, directives=DIRECTIVES, memtable_bytes=1 << 12), [f"k{n}" for n in range(count)]
    write(scene, "k", 400)
    assert scene.ask(0, *(f"DEL {key}" for key in keys)) == [1] * count
    write(scene, "m", 400)
    assert all(node.store.key_counts.cold_reapable.count() == count for _, node in scene.world.nodes())
    return scene, keys


def assert_reaped(scene: Scene, keys: list[str]) -> None:
    scene.run(2.5 * GRACE_S)
    freeze(scene)
    assert all(is_gone(scene, key) for key in keys)
    for _, node in scene.world.nodes():
        assert (node.reaper.figures()["remains_on_disk"], node.store.key_counts.cold_reapable.used_bytes) == (0, 0)


@pytest.mark.parametrize("event", ["", "restart", "flush"])
@pytest.mark.sources
def test_a_deletion_makes_no_node_scan(event: str) -> None:
    scene, keys = with_tombstones_on_disk(10, nodes=3)
    if event == "restart":
        for process in scene.world.processes:
            process.kill()
            process.start()
            scene.wait_for_rest()
        assert any(node.store.key_counts.cold_reapable.count() for _, node in scene.world.nodes())
    rows = ScannedRows(scene)
    if event == "flush":
        assert scene.ask(0, "SELECT 1", "SET a v", "DEL a", "FLUSHDB", "SELECT 0")[-2] == b"OK"
    assert_reaped(scene, keys)
    assert rows.count == 0


def test_tombstones_whose_names_do_not_fit_are_reaped() -> None:
    scene, keys = with_tombstones_on_disk(300, nodes=1)
    assert scene.node(0).store.key_counts.cold_reapable.used_bytes <= MAXMEMORY // NAMES_SHARE
    assert_reaped(scene, keys)


@pytest.mark.sources
def test_one_scan_ends_an_overflow() -> None:
    """The scan comes before the tombstones are ripe, and there is room for their names by then."""
    scene, keys = with_tombstones_on_disk(10, nodes=1)
    scene.wait_until(lambda: scene.node(0).reaper.ripe_age_ms() is not None)
    young = [f"k{number}" for number in range(10, 16)]
    scene.ask(0, *(f"DEL {key}" for key in young))
    write(scene, "n", 400)
    rows = ScannedRows(scene)
    scene.ask(0, "CONFIG SET maxmemory 1000", f"CONFIG SET maxmemory {MAXMEMORY}")
    scene.run(7.0)
    scanned_count = rows.count
    assert scanned_count > 0
    assert_reaped(scene, keys + young)
    assert rows.count == scanned_count


def test_no_key_is_in_two_batches() -> None:
    scene = Scene(nodes=1, directives={"tombstone-grace": "5"})
    scene.ask(0, "SET k v", "DEL k")
    reaper = scene.node(0).reaper
    for _ in range(100):
        scene.run(0.25)
        assert reaper.figures()["reaping_under_way"] in {0, 1}
    assert reaper.reaped_total == 1


def test_the_names_count_only_once_towards_maxmemory() -> None:
    scene = Scene(nodes=1, directives={"maxmemory": "1mb"})
    node = scene.node(0)
    room_bytes = node.persistence.limit.bytes_max() - node.store.used_bytes
    cold = node.store.key_counts.cold_reapable
    cold.add(0, b"k", tombstone(stamp=1 << 16, actor=bytes(8)))
    assert node.persistence.limit.bytes_max() - node.store.used_bytes == room_bytes - cold.used_bytes < room_bytes
