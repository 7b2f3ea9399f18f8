"""Large collections whose sections leave memory: scenes for the orders of events that seeds hardly ever play."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Any

import pytest

from respkv.datatypes.collection import open_record
from respkv.node.upkeep.reloading import reload
from respkv.simulation.checks.copies import held_record
from respkv.simulation.checks.sections_at_rest import check_sections
from respkv.simulation.scenario import Paging, Scenario
from respkv.simulation.small_steps import drawn_sizes
from respkv.storage.freeze import PARTITIONS_MAX, UNITS_PARTITION, Row
from respkv.storage.store_unloading import prepare_unloading, unload_keys
from respkv.versions.records import SET, identity, pack_stamp
from tests.simulation.scene import Scene, both_ways

LONE = {"replication-factor": "1", "maxmemory": "1mb"}
REPAIRED = {"replication-factor": "3", "maxmemory": "1mb", "max-hints-size": "1", "anti-entropy-interval": "1"}


@contextmanager
def paged(*, nodes: int = 1, directives: dict[str, str] = LONE, **paging: Any) -> Iterator[Scene]:
    """Yield a cluster with sections of four cells. At the end, check its rows and its memory."""
    sizes: dict[str, Any] = {"section_cells": 4, "paging": Paging(unloads_units=True, **paging)}
    with drawn_sizes(Scenario(seed=1, **sizes)):
        scene = Scene(nodes=nodes, directives=directives, look_s=0.25, **sizes)
        yield scene
        check(scene)


def check(scene: Scene) -> None:
    assert [*check_sections(scene.world), *scene.world.trace.problems] == []


def words(count: int, *, first: int = 0) -> str:
    return " ".join(f"e{number}" for number in range(first, first + count))


def freeze(scene: Scene, index: int = 0) -> None:
    node = scene.node(index)
    node.freeze_soon()
    scene.ask(index, "PING")
    scene.wait_until(lambda: node.store.frozen is None, step_s=0.01)


def restart(scene: Scene, index: int = 0) -> None:
    scene.process(index).kill()
    scene.process(index).start()
    scene.wait_for_rest()


def units_count(scene: Scene) -> int:
    return len(list(scene.process(0).disk.rows(UNITS_PARTITION, UNITS_PARTITION + 1)))


def crash_in_a_freeze(scene: Scene, *, rows_count: int) -> bool:
    """Restart the node, with the first rows of a freeze in its tables. Returns whether the freeze had more."""
    node = scene.node(0)
    batches = list(islice(node.store.freeze(()).batches(1), rows_count + 1))
    write_out(scene, batches[:rows_count])
    restart(scene)
    return len(batches) > rows_count


def write_out(scene: Scene, batches: list[list[Row]]) -> None:
    disk = scene.process(0).disk
    for batch in batches:
        disk._write_rows(batch)
    disk._write_out(len(disk._unwritten))


def change_and_undo(scene: Scene) -> None:
    """Leave a copy of the first section of the key k, and nothing in the log."""
    store = scene.node(0).store
    collection = store.open(store.partition(b"k"), b"k")
    (part,) = collection.parts.values()
    name, cell = next(part.cells.items())
    part.replace(name, cell)
    store.update(store.partition(b"k"), b"k", collection)


def miss(scene: Scene, *commands: str) -> tuple[int, int]:
    """Fill the set k, and let a replica miss some commands. Returns the leader and that replica."""
    leader, _, unreachable = scene.replicas("k", "")
    scene.ask(leader, *[f"SADD k e{number}" for number in range(40)])
    scene.run(0.5)
    others = both_ways(unreachable, *{0, 1, 2} - {unreachable})
    scene.cut(*others, breaks=True)
    scene.ask(leader, *commands)
    scene.mend(*others, breaks=True)
    return leader, unreachable


def test_a_start_reads_only_the_sections_that_the_log_changes() -> None:
    with paged(page_units=64) as scene:
        scene.ask(0, *[f"SADD changed e{number}" for number in range(60)], f"SADD other {words(60)}")
        # The tables get the whole freeze, but the log before it is not deleted.
        write_out(scene, list(scene.node(0).store.freeze(()).batches()))
        scene.ask(0, "SADD changed new")
        restart(scene)
        assert 0 < scene.node(0).store.elements.cache.reads_total <= 4
        assert scene.ask(0, "SCARD changed", "SCARD other") == [61, 60]


def test_sections_that_an_undone_command_has_copied_can_leave_memory() -> None:
    with paged() as scene:
        scene.ask(0, f"SADD k {words(20)}")
        freeze(scene)
        store = scene.node(0).store
        change_and_undo(scene)
        assert store.elements.unstored_bytes > 0
        freeze(scene)
        assert store.elements.unstored_bytes == 0


def test_a_collection_that_an_undone_command_has_left_undivided_stays_while_the_tables_have_its_sections() -> None:
    with paged() as scene:
        scene.ask(0, f"SADD k {words(20)}", f"SREM k {words(18)}")
        freeze(scene)
        store = scene.node(0).store
        partition = store.partition(b"k")
        collection = store.open(partition, b"k")
        savepoint = collection.savepoint()
        collection.part(SET, pack_stamp(1 << 60) + b"an actor").remove(b"e18")
        collection.go_back(savepoint)
        store.update(partition, b"k", collection)
        assert not collection.is_divided()
        assert prepare_unloading(store, store.layout.count)
        assert unload_keys(store, partition, [b"k"], keep=()) == 0
        freeze(scene)
        assert unload_keys(store, partition, [b"k"], keep=()) == 1
        assert scene.ask(0, "SMISMEMBER k e18 e19") == [[1, 1]]


@pytest.mark.slow
def test_a_crash_after_any_row_of_two_freezes_leaves_no_orphan() -> None:
    """The second freeze writes another root, after which the first one must not look as if it had ended."""
    with paged(batch_rows=1) as scene:
        scene.ask(0, f"RPUSH k {words(20)}")
        freeze(scene)
        for count in range(1, 100):
            change_and_undo(scene)
            has_more = crash_in_a_freeze(scene, rows_count=count)
            scene.ask(0, f"LSET k -1 v{count}")
            freeze(scene)
            check(scene)
            assert scene.ask(0, "LRANGE k 0 -1") == [f"{words(19)} v{count}".encode().split()]
            if not has_more:
                break


@pytest.mark.slow
def test_a_crash_after_any_row_of_a_deletion_leaves_no_orphan() -> None:
    with paged() as scene:
        for count in range(1, 100):
            scene.ask(0, f"RPUSH k {words(12)}")
            freeze(scene)
            scene.ask(0, "DEL k")
            has_more = crash_in_a_freeze(scene, rows_count=count)
            freeze(scene)
            assert units_count(scene) == 0
            if not has_more:
                break


def test_no_number_is_used_again_although_an_older_counter_was_written_last() -> None:
    with paged() as scene:
        scene.ask(0, f"RPUSH k {words(12)}")
        store = scene.node(0).store
        batches = list(store.freeze(()).batches())
        # A sync writes scratch rows while the batch of a freeze waits for the tables.
        write_out(scene, [store.elements.dropped_rows.scratch_rows([b"scratch"] * 9)[1], *batches])
        restart(scene)
        scene.ask(0, f"RPUSH k {words(12)}")
        freeze(scene)


def test_the_rows_of_a_deleted_collection_go_without_further_writes() -> None:
    with paged(unloads_keys=True) as scene:
        scene.ask(0, f"SADD k {words(20)}")
        freeze(scene)
        scene.ask(0, "DEL k")
        assert units_count(scene) > 0
        scene.wait_until(lambda: units_count(scene) == 0, within_s=12.0)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_flush_deletes_all_partitions_as_ranges_but_that_of_a_large_collection(*, restarts: bool) -> None:
    with paged(unloads_keys=True) as scene:
        scene.ask(0, f"MSET {words(80)}", f"SADD large {words(20)}")
        freeze(scene)
        if restarts:
            scene.process(0).kill(power_lost=False)
            scene.process(0).start()
            scene.wait_for_rest()
        scene.ask(0, "FLUSHDB")
        assert scene.process(0).disk.ranges_deleted_count == 2, "the partitions before and after it"
        scene.wait_until(lambda: not any(scene.process(0).disk.rows(0, PARTITIONS_MAX)) and not units_count(scene))


@pytest.mark.parametrize("way", ["second flush", "reload"])
def test_a_write_during_a_purge_does_not_orphan_the_rows_of_a_flushed_collection(way: str) -> None:
    """A store that has all records in memory writes keys without looking at their rows."""
    with paged(unloads_keys=True) as scene:
        node = scene.node(0)
        scene.process(0).disk.purge_s = (2.0, 2.0)
        scene.ask(0, f"SADD k {words(20)}")
        freeze(scene)
        scene.wait_until(lambda: any(node.store.elements.stored.cold_bytes), step_s=0.05)
        scene.ask(0, "FLUSHALL")
        scene.run(0.3)
        if way == "reload":
            node.operations.start(reload(node.local, node.statistics))
            scene.wait_until(lambda: node.store.residency.resident, within_s=1.0, step_s=0.05)
        else:
            scene.ask(0, "FLUSHALL")
        scene.ask(0, "SET k small")
        freeze(scene)
        scene.run(2.5)
        assert scene.ask(0, "GET k") == [b"small"]


def test_a_slow_purge_spares_a_key_that_was_written_again_and_has_left_memory() -> None:
    """The simulated disk reported a flushed root that it had seen seconds before, which a real one never does."""
    with paged(unloads_keys=True) as scene:
        scene.process(0).disk.purge_s = (9.0, 9.0)
        scene.ask(0, f"SADD k {words(20)}")
        freeze(scene)
        scene.wait_until(lambda: any(scene.node(0).store.elements.stored.cold_bytes), step_s=0.05)
        scene.ask(0, "FLUSHALL")
        scene.run(0.3)
        scene.ask(0, f"SADD k {words(30)}")
        freeze(scene)
        scene.wait_until(lambda: not scene.node(0).store.get(b"k"), within_s=5.0, step_s=0.05)
        scene.run(10.0)
        assert held_record(scene.process(0), b"k")
        scene.ask(0, "SET other 1")
        freeze(scene)
        assert scene.ask(0, "SCARD k") == [30]


@pytest.mark.slow
def test_a_sync_that_breaks_off_leaves_no_removed_element_behind() -> None:
    with paged(nodes=3, directives=REPAIRED, held_bytes=0, entries_per_delta=1) as scene:
        leader, unreachable = miss(scene, f"SREM k {words(30)}", "SADD k new")
        newest = held_record(scene.process(leader), b"k")

        def check_identity(_: object) -> None:
            """Copies with equal identities are never compared again."""
            held = held_record(scene.process(unreachable), b"k")
            assert identity(held) != identity(newest) or len(held) == len(newest)

        scene.process(unreachable).on_turn = check_identity
        scene.wait_until(lambda: not scene.differences())
        assert sum(process.disk.scratch_count for process in scene.world.processes) > 0
        assert scene.ask(unreachable, "SCARD k") == [11]


@pytest.mark.slow
def test_a_copy_that_has_only_got_the_removals_does_not_hide_its_key() -> None:
    """The key was never empty. With R=1, KEYS and SCAN believe each state that this copy passes through."""
    with paged(nodes=3, directives=REPAIRED, held_bytes=0, entries_per_delta=1) as scene:
        leader, unreachable = miss(scene, f"SADD k {words(10, first=40)}", f"SREM k {words(40)}")
        newest = held_record(scene.process(leader), b"k")
        states: set[bytes] = set()
        scene.process(unreachable).on_turn = lambda _: states.add(held_record(scene.process(unreachable), b"k"))
        scene.wait_until(lambda: not scene.differences())
        assert min(open_record(held).count() for held in states) == 1
        # With R=2, listings believe the copy with the latest stamp.
        assert max(held for held in states if b"e49" not in held) < newest
        assert scene.ask(unreachable, "SCARD k") == [10]


@pytest.mark.slow
@pytest.mark.parametrize("consistency", ["available", "linearizable"])
def test_a_command_that_reads_for_seconds_makes_no_node_seem_dead(consistency: str) -> None:
    with paged(nodes=3, directives=REPAIRED | {"db1-consistency": consistency}, page_units=64) as scene:
        scene.ask(0, "SELECT 1", f"RPUSH k {words(60)}")
        for index in range(3):
            freeze(scene, index)
            scene.process(index).section_faults.read_s = 0.4
        links = [dict(process.links) for process in scene.world.processes]
        scene.send(0, "SELECT 1", "LRANGE k 0 -1")
        scene.run(8.0)
        for index in range(3):
            scene.process(index).section_faults.read_s = 0.0
        assert [process.links for process in scene.world.processes] == links
        figures = [scene.node(index).membership.statistics for index in range(3)]
        assert [each.downs_total for each in figures] == [0, 0, 0]
        # The others suspect the leader, which itself suspects nobody afterwards.
        assert sorted([each.suspicions_total > 0 for each in figures]) == [False, True, True]
        assert scene.ask(0, "RPUSH k last") == [61]
