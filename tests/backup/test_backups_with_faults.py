"""Backups and restores of simulated clusters, in the orders of events that seeds hardly ever play."""

from __future__ import annotations

import random

import pytest

from respkv.backup.coverage import Coverage
from respkv.simulation.backups.archives import Archive
from respkv.simulation.backups.backups import Backups
from respkv.simulation.checks.copies import held_record
from respkv.simulation.cuts import Snapshot
from tests.simulation.scene import Scene


def back_up(scene: Scene, index: int) -> Snapshot:
    snapshot = Backups(scene.world).back_up(scene.process(index))
    assert snapshot is not None
    return snapshot


def restore(archive: Archive, moment: int) -> Snapshot:
    snapshot = archive.restore(moment, began=0.0)
    assert snapshot is not None
    return snapshot


def names(snapshot: Snapshot) -> set[str]:
    return {key.decode() for _, key in snapshot.values}


def check_cuts_among_chains(scene: Scene) -> None:
    """Take the backups and restores of the scenario. Each has its moment in a chain of writes."""
    backups, scenario = Backups(scene.world), scene.world.scenario
    backups.start(1.0)
    scene.run(1.0)
    backups.wait_for_logs()
    assert [*backups.check_cuts(), *scene.world.trace.problems] == []
    assert len(backups.snapshots) >= scenario.backups // 2 + scenario.restores


@pytest.mark.slow
def test_a_restore_has_the_last_write_of_a_linearizable_database() -> None:
    scene = Scene(linearizable=1)
    archive = Archive(scene.world, random.Random(1))
    for key in ("first", "last"):
        assert scene.ask(0, "SELECT 1", f"SET {key} 1") == [b"OK", b"OK"]
    moment = archive.now()
    scene.run(1.0)
    assert names(restore(archive, moment)) == {"first", "last"}


@pytest.mark.slow
def test_a_backup_through_a_node_with_a_slow_clock_has_the_last_write() -> None:
    scene = Scene()
    # With notes from earlier, a node could build a share of a moment that is too early.
    Archive(scene.world, random.Random(1))
    scene.skew(1, -400)
    scene.run(1.0)
    assert scene.ask(0, "SET k 1") == [b"OK"]
    assert names(back_up(scene, 1)) == {"k"}


@pytest.mark.slow
def test_backups_keep_the_order_of_writes_while_tables_are_written() -> None:
    check_cuts_among_chains(Scene(backups=8, memtable_bytes=1 << 8))


@pytest.mark.slow
def test_restores_keep_the_order_of_writes_although_clocks_differ() -> None:
    scene = Scene(nodes=4, restores=8, directives={"replication-factor": "1"})
    for index in range(4):
        scene.skew(index, 30 * index)
    check_cuts_among_chains(scene)


@pytest.mark.slow
def test_a_restore_undoes_a_flush() -> None:
    scene = Scene()
    archive = Archive(scene.world, random.Random(1))
    moments = []
    for line in ("SET flushed 1", "FLUSHALL", "SET later 1"):
        assert scene.ask(0, line) == [b"OK"]
        moments.append(archive.now())
        scene.run(1.0)
    assert [names(restore(archive, moment)) for moment in moments] == [{"flushed"}, set(), {"later"}]


@pytest.mark.slow
def test_a_restore_has_the_writes_of_both_sides_of_a_cut() -> None:
    scene = Scene(regions="eu us")
    archive = Archive(scene.world, random.Random(1))
    scene.cut(*scene.around("eu"))
    assert scene.ask(0, "SADD both eu") + scene.ask(1, "SADD both us") == [1, 1]
    moment = archive.now()
    scene.run(1.0)
    assert restore(archive, moment).values[0, b"both"].elements.keys() == {b"eu", b"us"}


@pytest.mark.slow
def test_a_node_that_was_away_for_too_long_brings_no_deleted_key_into_a_restore() -> None:
    scene = Scene(directives={"max-downtime": "10", "tombstone-grace": "1", "anti-entropy-interval": "3"})
    archive = Archive(scene.world, random.Random(1))
    scene.ask(0, "MSET deleted 1 kept 1")
    scene.run(0.5)
    scene.process(2).kill()
    assert scene.ask(0, "DEL deleted") == [1]
    scene.wait_until(lambda: not any(held_record(process, b"deleted") for process, _ in scene.world.nodes()))
    moment = archive.now()
    scene.run(1.0)
    # Its old log goes on until it hears of its mark.
    scene.process(2).start()
    scene.node(2).clock_watch._confirm()  # It may compare clocks before that.
    scene.run(2.0)
    snapshot = restore(archive, moment)
    assert names(snapshot) == {"kept"}
    assert list(snapshot.cut.left_out) == [scene.process(2).me]


def test_a_write_after_a_restart_with_a_slow_clock_is_in_no_earlier_moment() -> None:
    scene = Scene(nodes=1)
    archive = Archive(scene.world, random.Random(1))
    scene.ask(0, "SET before 1")
    moments = [archive.now()]
    scene.run(5.0)
    scene.process(0).kill()
    scene.skew(0, -4000)
    scene.process(0).start()
    assert scene.ask(0, "SET after 1") == [b"OK"]
    moments.append(scene.node(0).clock.last | 0xFFFF)
    scene.run(1.0)
    assert [names(restore(archive, moment)) for moment in moments] == [{"before"}, {"before", "after"}]


@pytest.mark.slow
def test_a_backup_is_doubtful_without_the_replica_and_the_fallback_that_have_acknowledged_a_write() -> None:
    """Each key has one replica in each zone. So no two replicas are missing, but fallbacks count for W, too."""
    scene = Scene(nodes=4, zones=2, directives={"replication-factor": "2"})
    for index in (1, 3):
        scene.process(index).kill()
    scene.run(0.5)
    assert scene.ask(0, "SET k 1") == [b"OK"]
    for index in (0, 2):
        scene.process(index).kill()
        scene.process(index + 1).start()
    scene.run(3.0)
    snapshot = back_up(scene, 1)
    assert (names(snapshot), snapshot.cut.coverage) == (set(), Coverage.DOUBTFUL)
