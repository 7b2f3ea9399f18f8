"""A merge discards an expired copy that another leader has written over. Starts and restores do not bring it back."""

from __future__ import annotations

import random

import pytest

from respkv.simulation.backups.archives import Archive
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow

EU, US = 0, 1


def write_tables(scene: Scene) -> Archive:
    """Let all nodes move what they have to the tables and delete their logs. Returns an archive with these bases."""
    ends = [process.disk.end for process in scene.world.processes]
    for _, node in scene.world.nodes():
        node.freeze_soon()
    scene.wait_until(
        lambda: all(process.disk.log_start >= end for process, end in zip(scene.world.processes, ends, strict=True))
    )
    return Archive(scene.world, random.Random(1))


def members(scene: Scene) -> list[set[bytes]]:
    return [set(scene.ask(index, "SMEMBERS k")[0]) for index in (EU, US)]


@pytest.mark.parametrize(
    ("tables_have_expiry", "expires_again", "old_count", "new_count"),
    [(False, False, 1, 1), (True, True, 1, 1), (False, False, 600, 1), (False, False, 1, 600)],
)
def test_an_expired_set_stays_discarded(tables_have_expiry, expires_again, old_count, new_count):
    """The tables have the old elements. The log has how the two copies met, and perhaps a later expiry."""
    scene = Scene(regions="eu us")
    new = {b"new%d" % number for number in range(new_count)}
    scene.cut(*scene.around("us"), breaks=True)
    scene.ask(US, f"SADD k {' '.join(f'old{number}' for number in range(old_count))}")
    scene.run(6)
    archive = None if tables_have_expiry else write_tables(scene)
    assert scene.ask(US, "PEXPIRE k 100") == [1]
    scene.run(0.3)
    scene.ask(EU, f"SADD k {b' '.join(sorted(new)).decode()}")
    archive = archive or write_tables(scene)
    scene.mend(*scene.around("us"), breaks=True)
    scene.wait_for_rest()
    if expires_again:
        assert scene.ask(EU, "EXPIRE k 1000") == [1]
        scene.wait_for_rest()
    before = members(scene)
    assert before == [new, new]
    assert [process.discarded_keys for process in scene.world.processes] == [set(), {b"k"}]

    moment = archive.now()
    scene.run(1)
    restored = set(archive.restore(moment, began=0).values[0, b"k"].elements)
    scene.cut(*scene.around("us"), breaks=True)
    for process in scene.world.processes:
        process.kill()
        process.start()
    scene.run(3)
    assert {"restore": restored, "start": members(scene)} == {"restore": new, "start": before}
