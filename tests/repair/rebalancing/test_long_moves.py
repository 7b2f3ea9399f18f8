"""Copies and cleanups that take long: their progress, their pace beside clients, and a crash on the way."""

from __future__ import annotations

import json
from typing import Any, cast

import msgspec
import pytest

from respkv.cluster.published import PACE
from respkv.placement.ring import COPY
from respkv.repair.rebalancing import partition_transfer
from respkv.repair.rebalancing.copy_progress import CLEANUP_FILE
from respkv.repair.rebalancing.moving import MOVED_FILE
from respkv.repair.rebalancing.partition_transfer import ROWS, RowsAnswer, Wanted
from respkv.repair.rebuilding.rebuild import REBUILT_FILE
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow
COUNT = 2400
SLOW = {"handoff-rate-max": "64kb", "anti-entropy-interval": "0"}
"""About 150 keys a second."""
SCANNING: dict[str, Any] = {"rows_before_serving": 32, "startup_scan_rows": 32, "startup_scan_read_s": 2.0}
"""A survey is slower than a copy."""


def filled(*, tagged: int = 0, directives: dict[str, str] = SLOW, **scenario: Any) -> Scene:
    """The first `tagged` keys are all in one partition."""
    scene = Scene(directives=directives, **scenario)
    for start in range(0, COUNT, 200):
        words = (f"{'{a}' if number < tagged else ''}k{number} v" for number in range(start, start + 200))
        assert scene.ask(0, f"MSET {' '.join(words)}") == [b"OK"]
    scene.wait_for_rest()
    return scene


def restart_from_tables(scene: Scene, index: int) -> None:
    scene.node(index).freeze_soon()
    scene.run(0.5)
    scene.process(index).kill()
    scene.process(index).start()


def status(scene: Scene) -> Any:
    return json.loads(cast("bytes", scene.ask(0, "RESPKV STATUS")[0]))


def copied_count(scene: Scene, index: int) -> int:
    return scene.node(index).store.keys_count()


@pytest.mark.parametrize("power_lost", [False, True])
def test_a_newcomer_goes_on_with_its_copy_after_a_crash(*, power_lost: bool) -> None:
    """It took each partition for copied into which a client had written, and left the rest to the comparison."""
    scene = filled(nodes=2, newcomers=1)
    process = scene.process(1)
    process.start()
    scene.wait_until(lambda: copied_count(scene, 1) > COUNT // 2)
    assert scene.ask(0, f"MSET {' '.join(f'k{number} w' for number in range(100))}") == [b"OK"]
    scene.run(1.5)
    process.kill(power_lost=power_lost)
    process.start()
    scene.wait_until(lambda: scene.node(1).cluster.ring.stage != COPY, step_s=0.01)
    transfer_bytes = scene.node(1).coordinator.statistics.copied_bytes_total
    assert copied_count(scene, 1) == COUNT
    assert 0 < transfer_bytes < 0.7 * COUNT * len(b"k1000" + scene.node(1).store.get(b"k1000"))
    scene.wait_for_rest()
    assert scene.differences() == []
    assert process.disk.files[MOVED_FILE] == b""


@pytest.mark.parametrize("has_clients", [False, True])
def test_a_newcomer_with_a_slow_disk_gives_way_only_to_its_own_clients(*, has_clients: bool) -> None:
    scene = filled(nodes=2, newcomers=1, directives={**SLOW, "handoff-rate-max": "256kb"})
    scene.process(1).disk.slowness = 50.0
    scene.process(1).start()
    scene.wait_until(lambda: copied_count(scene, 1), step_s=0.05)
    shared_at = scene.node(1).background._shared_at
    while copied_count(scene, 1) < 0.8 * COUNT:
        assert scene.ask(int(has_clients), "SET k1 new") == [b"OK"]
        scene.run(0.2)
    assert (scene.node(1).background._shared_at > shared_at) == has_clients
    scene.wait_for_rest()
    assert scene.differences() == []


@pytest.mark.parametrize("harm", ["none", "damaged", "emptied"])
def test_a_rebuild_goes_on_after_a_crash_unless_its_copies_are_lost(harm: str) -> None:
    scene = filled(nodes=3, directives={**SLOW, "handoff-rate-max": "128kb"})
    process = scene.process(1)
    assert scene.ask(0, f"RESPKV REBUILD {process.me}") == [b"OK"]
    scene.wait_until(lambda: process.disk.files.get(REBUILT_FILE) and copied_count(scene, 1) > 0.7 * COUNT)
    shown = next(node["rebuild"] for node in status(scene)["nodes"] if node["id"] == process.me)
    assert abs(shown["percent"] - 100 * copied_count(scene, 1) / COUNT) <= 10
    process.kill(power_lost=True, damaged=harm == "damaged", emptied=harm == "emptied")
    process.start()
    scene.wait_until(lambda: process.node is not None and not process.node.rebuild.lacks_data, within_s=120.0)
    assert copied_count(scene, 1) == COUNT
    counts = scene.node(1).coordinator.statistics.copied_bytes_total / len(b"k1000" + scene.node(1).store.get(b"k1000"))
    assert (counts < 1.2 * COUNT) == (harm == "none")


@pytest.mark.parametrize("source", ["new", "old"])
def test_progress_is_weighed_by_keys(source: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Releases up to 0.6.0 tell only the sizes of databases, so their keys have to be spread evenly."""
    scene = filled(nodes=2, newcomers=1, tagged=COUNT * 3 // 4 if source == "new" else 0)
    if source == "old":
        monkeypatch.setattr(partition_transfer, "RowsAnswer", lambda *fields: RowsAnswer(*fields[:-1]))
    scene.process(1).start()
    scene.wait_until(lambda: copied_count(scene, 1), step_s=0.1)
    errors = []
    while change := status(scene)["cluster"]["change"]:
        if change["stage"] == "copying":
            errors.append(abs(change["percent"] - 100 * copied_count(scene, 1) / COUNT))
        scene.run(0.5)
    assert len(errors) > 20
    assert max(errors) <= 10


def test_status_shows_how_far_a_cleanup_is() -> None:
    scene = filled(nodes=2, directives={**SLOW, "replication-factor": "1"})
    process, total = scene.process(1), copied_count(scene, 1)
    assert scene.ask(0, f"RESPKV LEAVE {process.me}") == [b"OK"]
    scene.wait_until(lambda: copied_count(scene, 1) < total // 2, step_s=0.1)
    shown = next(node["cleanup"] for node in status(scene)["nodes"] if node["id"] == process.me)
    assert abs(shown["keys_left"] - copied_count(scene, 1)) <= total // 8
    assert 37 <= shown["percent"] <= 55
    scene.wait_for_rest()
    scene.run(2.0)
    assert [node["cleanup"] for node in status(scene)["nodes"]] == [None, None]


def test_progress_counts_the_keys_that_a_source_has_yet_to_survey() -> None:
    scene = filled(nodes=2, newcomers=1, tagged=COUNT // 2, **SCANNING)
    restart_from_tables(scene, 0)
    scene.process(1).start()
    scene.wait_until(lambda: copied_count(scene, 1), step_s=0.1)
    errors = []
    while (change := status(scene)["cluster"]["change"]) and scene.node(0).store.residency.unread:
        errors.append(abs(change["percent"] - 100 * copied_count(scene, 1) / COUNT))
        scene.run(0.5)
    assert len(errors) > 20
    assert max(errors) <= 12


def test_progress_stays_when_the_newcomer_restarts() -> None:
    scene = filled(nodes=2, newcomers=1)
    scene.process(1).start()
    scene.wait_until(lambda: copied_count(scene, 1) > COUNT // 2)
    scene.process(1).kill()
    scene.run(1.0)
    scene.process(1).start()
    shown = []
    for _ in range(100):
        shown.append(status(scene)["cluster"]["change"]["percent"])
        scene.run(0.02)
    assert min(shown) >= 30, shown


def test_a_cleanup_keeps_its_progress_through_a_restart_and_the_survey() -> None:
    scene = filled(nodes=2, directives={**SLOW, "replication-factor": "1"}, **SCANNING)
    process, total = scene.process(1), copied_count(scene, 1)
    assert scene.ask(0, f"RESPKV LEAVE {process.me}") == [b"OK"]
    scene.wait_until(lambda: copied_count(scene, 1) < total // 2, step_s=0.1)
    restart_from_tables(scene, 1)
    scene.run(1.0)
    assert scene.node(1).store.residency.unread
    shown = next(node["cleanup"] for node in status(scene)["nodes"] if node["id"] == process.me)
    assert 45 <= shown["percent"] <= 75
    scene.wait_until(lambda: not scene.node(1).store.may_have_keys(), within_s=300.0)
    scene.run(2.0)
    assert process.disk.files[CLEANUP_FILE] == b""


def test_a_copy_keeps_moving_beside_a_client_that_allows_the_lowest_rate() -> None:
    """At that rate it would take a quarter of an hour."""
    scene = filled(nodes=2, newcomers=1, directives={"handoff-rate-min": "1kb"})
    scene.process(1).start()
    for _ in range(100):
        assert scene.ask(0, "GET k1") == [b"v"]
        scene.run(0.1)
    assert 0 < cast("int", scene.node(0).membership.application_value(scene.process(0).me, PACE)) < 4096
    assert (copied_count(scene, 1), scene.node(1).cluster.ring.stage) == (COUNT, 0)


def test_messages_of_a_copy_are_understood_across_releases() -> None:
    class OldWanted(msgspec.Struct, array_like=True):
        epoch: int
        cluster: bytes
        partitions: list[int]
        first_hash: int

    sent = ROWS.to(["a" * 40], Wanted(1, b"c", [2], 3, 1000, [2])).argument
    assert msgspec.msgpack.decode(cast("bytes", sent), type=OldWanted) == OldWanted(1, b"c", [2], 3)
    old_answer = msgspec.msgpack.encode([[], 1, 0, True, b"", []])
    assert ROWS.decode_answer(old_answer) == RowsAnswer([], 1, 0, is_whole=True, reaped_below=b"", large=[], sizes=[])
