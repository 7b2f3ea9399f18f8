"""A replica of a linearizable database starts with a copy of its directory, which may lack what it has acknowledged."""

import pytest

from respkv.databases import linearizable_prefix
from respkv.simulation.copies import held_record
from respkv.simulation.process import Process
from respkv.storage.small_files import COPIED_NAME
from tests.simulation.scene import Scene

PREFIX = linearizable_prefix(2)
LINEARIZABLE = {"db2-consistency": "linearizable"}
DISK_FIELDS = ("log", "log_start", "synced", "tables", "files")


def ask(scene, index, *lines):
    return scene.ask(index, "SELECT 2", *lines)[1:]


class Copy:
    """The directory of a node, which is stopped for a moment to take it."""

    def __init__(self, process: Process) -> None:
        self._process = process
        process.kill()
        self._fields = {name: getattr(process.disk, name) for name in DISK_FIELDS}
        self._fields = {name: each if isinstance(each, int) else each.copy() for name, each in self._fields.items()}
        process.start()

    def put_back(self) -> None:
        process = self._process
        process.kill()
        vars(process.disk).update(self._fields)
        process.disk.crash(power_lost=False)
        process.disk.files[COPIED_NAME] = b"1"
        process.start()


@pytest.mark.parametrize("first_kind", ["linearizable", "available"])
def test_an_old_copy_does_not_count_until_it_is_rebuilt(first_kind):
    """Only the leader and the original have the lock. The ring in the copy may not know that the database matters."""
    scene = Scene(directives={"db2-consistency": first_kind})
    leader, second, third = (process.index for process in scene.world.primaries(PREFIX))
    copy = Copy(scene.process(second))
    scene.wait_for_rest()
    assert scene.ask(leader, "CONFIG SET db2-consistency linearizable") == [b"OK"]
    scene.process(third).kill()
    assert ask(scene, leader, "SET lock one NX") == [b"OK"]
    scene.process(leader).kill()
    copy.put_back()
    scene.process(third).start()
    for _ in ("first start", "next start"):
        scene.run(8.0)
        assert str(ask(scene, third, "SET lock two NX")[0]).startswith("NOQUORUM")
        scene.process(second).kill()
        scene.process(second).start()
    scene.process(leader).start()
    scene.wait_for_rest()
    scene.process(leader).kill()
    scene.process(second).kill()
    scene.process(second).start()
    scene.run(8.0)
    assert ask(scene, third, "SET lock two NX", "GET lock") == [None, b"one"]


def test_an_old_copy_brings_no_deleted_key_back():
    scene = Scene(directives=LINEARIZABLE | {"tombstone-grace": "2"})
    ask(scene, 0, "SET lock one")
    scene.run(1.0)
    copy = Copy(scene.world.primaries(PREFIX)[0])
    scene.wait_for_rest()
    ask(scene, 0, "DEL lock")
    scene.wait_until(lambda: not any(held_record(each, PREFIX + b"lock") for each in scene.world.processes))
    copy.put_back()
    scene.run(1.0)
    scene.wait_for_rest()
    assert ask(scene, 0, "GET lock") == [None]


@pytest.mark.parametrize("count", [1, 2, 3, 5])
def test_a_cluster_of_copies_serves_with_its_data(count):
    scene = Scene(nodes=count, directives=LINEARIZABLE | {"replication-factor": str(min(count, 3))})
    ask(scene, 0, "SET lock one")
    for copy in [Copy(process) for process in scene.world.processes]:
        copy.put_back()
    scene.run(1.0)
    scene.wait_for_rest()
    assert ask(scene, 0, "GET lock") == [b"one"]
    scene.wait_until(lambda: not any(process.disk.files.get(COPIED_NAME) for process in scene.world.processes))


def test_a_copy_without_linearizable_databases_counts_at_once_and_stays_as_it_is():
    scene = Scene()
    Copy(scene.process(0)).put_back()
    assert not scene.node(0).rebuild.lacks_data
    scene.run(3.0)
    assert scene.ask(0, "CONFIG SET db2-consistency linearizable") == [b"OK"]
    assert not scene.node(0).rebuild.lacks_data
