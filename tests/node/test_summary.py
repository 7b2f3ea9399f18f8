"""After a clean stop a node has its counts and trees at once. The simulator compares each summary with a scan."""

from __future__ import annotations

import pytest

from respkv.node.upkeep.startup_scan import OTHER_ROWS
from respkv.simulation.paging import summaries
from respkv.storage import summary
from respkv.storage.freeze import PARTITIONS_MAX
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow

KEYS = [f"k{number}" for number in range(120)]
LARGE = "SADD large " + " ".join(f"member{number}" for number in range(2000))


@pytest.fixture(autouse=True)
def _sound_files(monkeypatch):
    monkeypatch.setattr(summaries, "CRASH_RATIO", 0.0)
    monkeypatch.setattr(summaries, "KEPT_RATIO", 0.0)


def filled(nodes=1, **directives):
    scene = Scene(
        nodes=nodes,
        directives={"maxmemory": "8000", "tombstone-grace": "10000", **directives},
        rows_before_serving=0,
        startup_scan_rows=1,
        startup_scan_read_s=0.4,
        memtable_bytes=3000,
    )
    scene.ask(0, LARGE, "HSETEX timed EX 9000 FIELDS 1 f v", *(f"SET {key} {'v' * 200}" for key in KEYS))
    scene.ask(0, *(f"EXPIRE {key} 9000" for key in KEYS[:30]), *(f"DEL {key}" for key in KEYS[100:]))
    scene.run(1.0)
    return scene


def stop(scene, index=0):
    scene.process(index).terminate(restart_after_s=1e6)
    scene.wait_until(lambda: scene.process(index).node is None, step_s=0.05)


def start(scene, index=0):
    """Start a node, and return whether it has to count its keys."""
    scene.process(index).start()
    scene.wait_until(lambda: not scene.node(index).schedule.is_starting, step_s=0.05)
    assert scene.node(index).store.residency.unread
    return scene.node(index).startup_scan.info()["surveying_since_start"] == 1


def counts(scene, index=0):
    line = scene.ask(index, "INFO keyspace")[0].decode().split("db0:")[1].split()[0]
    fields = dict(field.split("=") for field in line.split(","))
    return scene.ask(index, "DBSIZE")[0], int(fields["expires"]), int(fields["subexpiry"])


@pytest.mark.parametrize("maxmemory", ["8000", "0"])
def test_counts_stay_exact_while_the_scan_goes_on_and_over_a_second_stop(maxmemory):
    scene = filled(maxmemory=maxmemory)
    scene.ask(0, "SET unfrozen 1", "DEL k99")
    stop(scene)
    assert (start(scene), counts(scene)) == (False, (102, 30, 1))
    scene.ask(0, "DEL k40 k41 large", "PERSIST k0", "SET k100 again", *(f"GET {key}" for key in KEYS))
    scene.run(1.0)
    assert counts(scene) == (100, 29, 1)
    stop(scene)
    assert (start(scene), counts(scene)) == (False, (100, 29, 1))
    scene.wait_for_rest()
    assert (counts(scene), scene.node(0).store.residency.resident) == ((100, 29, 1), maxmemory == "0")
    assert scene.world.trace.problems == []


def test_keys_that_expire_while_the_node_is_down_are_removed_before_the_scan_finds_them():
    scene = filled()
    scene.ask(0, *(f"PEXPIRE {key} 3000" for key in KEYS[40:90]))
    scene.ask(0, *(f"SET filler{number} {'v' * 200}" for number in range(50)))
    stop(scene)
    scene.run(4.0)
    start(scene)
    scene.run(2.0)
    assert scene.node(0).store.residency.unread
    assert (counts(scene), scene.world.trace.problems) == ((102, 30, 1), [])


def test_a_flush_during_the_scan_leaves_no_count():
    scene = filled()
    scene.ask(0, "SELECT 1", "SET other 1")
    stop(scene)
    assert not start(scene)
    assert scene.ask(0, "FLUSHDB", "SET new 1") == [b"OK", b"OK"]
    scene.wait_for_rest()
    assert (counts(scene), scene.world.trace.problems) == ((1, 0, 0), [])


@pytest.mark.parametrize("fault", ["missing", "truncated", "stale", "version"])
def test_a_summary_that_does_not_fit_means_a_scan(fault, monkeypatch):
    scene = filled()
    stop(scene)
    disk = scene.process(0).disk
    saved = disk.summary
    if fault == "stale":
        start(scene)
        scene.ask(0, *(f"SET {key} {'w' * 200}" for key in KEYS[40:70]))
        stop(scene)
    elif fault == "version":
        monkeypatch.setattr(summary, "VERSION", summary.VERSION + 1)
    disk.summary = {"missing": None, "truncated": saved[:-9]}.get(fault, saved)
    assert start(scene)
    scene.wait_for_rest()
    assert (counts(scene), scene.world.trace.problems) == ((102, 30, 1), [])


def test_rows_that_the_disk_has_lost_silently_are_copied_after_the_scan(monkeypatch):
    scene = filled(nodes=3, **{"anti-entropy-interval": "20"})
    scene.wait_for_rest()
    stop(scene, 1)
    disk = scene.process(1).disk
    state, lost = disk.state(), [place for place in disk.tables if place[0] < PARTITIONS_MAX and b"k5" in place[1]]
    for place in lost:
        del disk.tables[place]
    disk.crash(power_lost=False)
    monkeypatch.setattr(disk, "state", lambda: state)
    assert not start(scene, 1)
    scene.wait_until(lambda: any(OTHER_ROWS in problem for problem in scene.world.trace.problems), within_s=120)
    scene.world.trace.problems.clear()
    scene.run(45.0)
    assert (len(lost), scene.differences(), counts(scene, 1)) == (11, [], (102, 30, 1))
    assert scene.node(1).store.keys_count() == 102


def test_keys_that_leave_memory_ahead_of_the_scan_expire_in_time():
    scene = filled()
    stop(scene)
    assert not start(scene)
    scene.ask(0, *(f"PEXPIRE {key} 2000" for key in KEYS[40:90]))
    scene.ask(0, *(f"SET filler{number} {'v' * 200}" for number in range(50)))
    scene.run(3.0)
    assert scene.node(0).store.residency.unread
    assert (counts(scene), scene.world.trace.problems) == ((102, 30, 1), [])


def test_a_start_reads_no_section_of_a_large_collection_that_only_the_summary_names():
    scene = filled()
    scene.ask(
        0,
        "SELECT 1",
        "SET other 1",
        "FLUSHDB",
        "SELECT 0",
        LARGE.replace("SADD large", "SEXPIRE large 9000 MEMBERS 2000"),
    )
    for _ in range(3):
        scene.ask(0, *(f"SET filler{number} {'v' * 200}" for number in range(50)))
        scene.run(1.0)
    scene.ask(0, "CONFIG SET maxmemory 10mb", "SCARD large")
    stop(scene)
    assert not start(scene)
    assert (scene.node(0).store.elements.cache.reads_total, scene.world.trace.problems) == (0, [])
