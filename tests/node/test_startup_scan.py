"""A node serves during its startup scan: it takes no unread partition for empty, and counts each key once."""

from __future__ import annotations

from typing import Any

import pytest

from respkv.cluster import published
from respkv.simulation.checks import copies
from respkv.storage.freeze import PARTITIONS_MAX
from tests.simulation.scene import Scene

KEYS = [f"k{number}" for number in range(120)]
VALUE = "v" * 200
SLOW_STARTUP_SCAN: dict[str, Any] = {
    "rows_before_serving": 0,
    "startup_scan_rows": 1,
    "startup_scan_read_s": 0.2,
    "memtable_bytes": 1,
}
LOADING = "LOADING"


def restart(scene: Scene, *indexes: int) -> None:
    """Restart nodes whose log is empty, so that they find their keys only in their tables."""
    scene.wait_until(lambda: not any(scene.process(index).disk.log for index in indexes), step_s=0.1)
    for index in indexes:
        scene.process(index).kill()
    for index in indexes:
        scene.process(index).start()
    scene.wait_until(lambda: not any(node.schedule.is_starting for _, node in scene.world.nodes()), step_s=0.05)
    assert all(scene.node(index).store.residency.unread for index in indexes)


def with_keys_behind_tombstones(*, database: int = 0, nodes: int = 1) -> Scene:
    """Return a scene in which the first rows of all partitions are tombstones, so that a start counts no key."""
    scene = Scene(nodes=nodes, directives={"maxmemory": "4000", "tombstone-grace": "10000"}, **SLOW_STARTUP_SCAN)
    scene.ask(0, f"SELECT {database}", *(f"SET {key} {VALUE}" for key in KEYS))
    scene.wait_until(lambda: not scene.process(0).disk.log, step_s=0.1)
    disk = scene.process(0).disk
    partitions = sorted({partition for partition, _ in disk.tables if partition < PARTITIONS_MAX})
    rows = [disk.scan(partition, first_hash=0, rows_max=len(KEYS))[0] for partition in partitions]
    # From whichever end the partitions are read, it takes seconds to find this key.
    kept = rows[len(rows) // 2][-1][0].removeprefix(scene.world.scenario.prefix(database))
    scene.ask(0, *(f"DEL {key}" for key in KEYS if key.encode() != kept))
    restart(scene, *range(nodes))
    assert scene.node(0).store.keys_count() == 0
    return scene


def code_of(reply: object) -> object:
    return str(reply).split()[0] if isinstance(reply, Exception) else reply


@pytest.mark.slow_cases
@pytest.mark.parametrize(("command", "nodes"), [("DBSIZE", 1), ("RANDOMKEY", 1), ("DBSIZE", 3), ("RANDOMKEY", 3)])
def test_a_count_fails_until_the_survey_has_ended(command: str, nodes: int) -> None:
    scene = with_keys_behind_tombstones(nodes=nodes)
    assert code_of(scene.ask(0, command)[0]) == LOADING
    scene.wait_for_rest()
    size, key, keys = scene.ask(0, "DBSIZE", "RANDOMKEY", "KEYS *")
    assert (size, [key]) == (1, keys)


@pytest.mark.slow
def test_a_count_asks_the_replicas_that_do_not_survey() -> None:
    scene = Scene(directives={"maxmemory": "4000"}, **SLOW_STARTUP_SCAN)
    scene.ask(0, *(f"SET {key} {VALUE}" for key in KEYS))
    restart(scene, 0)
    for index in range(3):
        size, key = scene.ask(index, "DBSIZE", "RANDOMKEY")
        assert size == len(KEYS)
        assert key in [each.encode() for each in KEYS]
    assert scene.node(0).store.residency.unread


@pytest.mark.slow
def test_info_and_gossip_show_the_keys_of_unread_partitions() -> None:
    scene = with_keys_behind_tombstones(database=1)
    scene.run(1.0)
    node = scene.node(0)
    assert "db1:keys=" in str(scene.ask(0, "INFO keyspace"))
    for name in (published.KEYS, published.SIZES[1]):
        assert int(str(node.membership.application_value(scene.process(0).me, name) or 0).partition(",")[0]) > 0
    assert node.store.keys_count() == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "refusal"),
    [
        ("CONFIG SET db1-consistency linearizable", "has keys"),
        ("CLUSTER RESET", "holds data"),
        ("CLUSTER MEET 127.0.0.1 7009", "holds keys"),
    ],
)
def test_what_needs_an_empty_database_is_refused_during_the_survey(command: str, refusal: str) -> None:
    scene = with_keys_behind_tombstones(database=1)
    reply = str(scene.ask(0, command))
    assert "is still counting its keys" in reply
    assert "try again later" in reply.lower()
    assert scene.node(0).store.keys_count() == 0
    scene.wait_for_rest()
    assert refusal in str(scene.ask(0, command))


@pytest.mark.slow
def test_keys_that_pass_through_memory_during_the_survey_are_counted_once() -> None:
    scene = Scene(nodes=1, directives={"maxmemory": "4000"}, **SLOW_STARTUP_SCAN)
    scene.ask(0, *(f"SET {key} {VALUE}" for key in KEYS))
    restart(scene, 0)
    for key in KEYS:
        assert scene.ask(0, f"GET {key}") == [VALUE.encode()]
    assert scene.node(0).store.residency.unread
    assert scene.node(0).statistics.unloaded_records_total > len(KEYS) // 2
    scene.wait_for_rest()
    assert scene.ask(0, "DBSIZE") == [len(KEYS)]
    assert [*copies.check_trees(scene.world), *copies.check_idle(scene.world)] == []


@pytest.mark.slow
def test_a_write_replaces_an_unread_row_after_a_power_cut_and_with_a_slow_clock() -> None:
    scene = Scene(nodes=1, directives={"maxmemory": "4000"}, **SLOW_STARTUP_SCAN)
    process = scene.process(0)
    scene.ask(0, *(f"SET {key} {VALUE}" for key in KEYS))
    scene.wait_until(lambda: not process.disk.log, step_s=0.1)
    process.kill(power_lost=True)
    scene.skew(0, -20_000.0)
    process.start()
    # A plain SET reads no row, so only its stamp decides.
    assert scene.ask(0, *(f"SET {key} new" for key in KEYS)) == [b"OK"] * len(KEYS)
    assert scene.node(0).store.residency.unread
    assert scene.ask(0, f"MGET {' '.join(KEYS)}") == [[b"new"] * len(KEYS)]
