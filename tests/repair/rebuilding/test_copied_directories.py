"""Nodes start with copies of their directories, which may lack writes and votes of the originals."""

import pytest

from respkv.databases import linearizable_prefix
from respkv.simulation.checks.copies import held_record
from respkv.simulation.process import Process
from respkv.storage.small_files import COPIED_NAME
from tests.simulation.scene import Scene

PREFIX = linearizable_prefix(2)
LINEARIZABLE = {"db2-consistency": "linearizable"}


def ask(scene, index, *lines):
    return scene.ask(index, "SELECT 2", *lines)[1:]


class Copy:
    """The directory of a node, which is stopped for a moment to take it."""

    def __init__(self, process: Process) -> None:
        self._process = process
        process.kill()
        self._copy = process.disk.copy()
        process.start()

    def put_back(self) -> None:
        process = self._process
        if process.node is not None:
            process.kill()
        process.disk.put_back(self._copy)
        process.start()


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow_cases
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


@pytest.mark.slow
def test_a_copy_without_linearizable_databases_counts_at_once_and_stays_as_it_is():
    scene = Scene()
    Copy(scene.process(0)).put_back()
    assert not scene.node(0).rebuild.lacks_data
    scene.run(3.0)
    assert scene.ask(0, "CONFIG SET db2-consistency linearizable") == [b"OK"]
    assert not scene.node(0).rebuild.lacks_data


def change_ring(scene, index, database=3):
    return scene.ask(index, f"CONFIG SET db{database}-consistency linearizable")[0]


def names_all_directories(scene):
    nodes = {process.me: node for process, node in scene.world.nodes()}
    return all(
        member.disk in {"", nodes[member.node].ring_paxos.votes.disk}
        for node in nodes.values()
        for member in node.cluster.ring.members
    )


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("regions", "count", "copied"),
    [("", 1, 1), ("", 2, 1), ("", 2, 2), ("", 3, 1), ("", 3, 2), ("", 3, 3), ("", 5, 4), ("eu eu us us", 4, 4)],
)
def test_the_ring_changes_again_however_many_directories_are_copies(regions, count, copied):
    scene = Scene(nodes=count, regions=regions, directives={"replication-factor": str(2 if regions else min(count, 3))})
    # The ring names the directories of those that have voted.
    assert change_ring(scene, 0, database=2) == b"OK"
    scene.wait_for_rest()
    assert ask(scene, 0, "SET lock one") == [b"OK"]
    for copy in [Copy(process) for process in scene.world.processes[:copied]]:
        copy.put_back()
    scene.wait_until(lambda: names_all_directories(scene))
    scene.wait_for_rest()
    assert ask(scene, 0, "GET lock") == [b"one"]
    assert change_ring(scene, 0) == b"OK"
    assert scene.world.trace.problems == []


@pytest.mark.slow
@pytest.mark.parametrize("copied", [1, 2])
@pytest.mark.parametrize("is_lost", [False, True])
def test_copies_change_no_ring_while_a_member_is_away_that_may_know_a_later_one(copied, is_lost):
    scene = Scene()
    assert scene.ask(0, f"RESPKV WEIGHT {scene.process(0).me} 1") == [b"OK"]
    scene.run(5.0)
    epoch, unreachable = scene.node(0).cluster.ring.epoch, scene.process(2)
    unreachable.kill()
    for process in scene.world.processes[:copied]:
        Copy(process).put_back()
    scene.run(10.0)
    reason = f"the ring cannot change while {unreachable.me[:8]} is away"
    assert sum(reason in line for _, line in scene.world.trace.lines) == 1
    assert str(scene.ask(0, f"RESPKV WEIGHT {scene.process(0).me} 2")[0]).startswith(f"NOQUORUM {reason}")
    assert scene.node(0).cluster.ring.epoch == epoch
    if is_lost:
        assert scene.ask(0, f"RESPKV RECOVER WITHOUT {unreachable.me}") == [b"OK"]
    else:
        unreachable.start()
        scene.wait_until(lambda: names_all_directories(scene))
    scene.run(5.0)
    assert scene.ask(0, f"RESPKV WEIGHT {scene.process(0).me} 2") == [b"OK"]
    assert scene.world.trace.problems == []


@pytest.mark.slow
def test_old_copies_follow_the_later_ring_of_the_last_original():
    scene = Scene()
    assert change_ring(scene, 0, database=2) == b"OK"
    copies = [Copy(process) for process in scene.world.processes[:2]]
    scene.wait_for_rest()
    assert change_ring(scene, 0) == b"OK"
    scene.wait_for_rest()
    scene.process(2).kill()
    for copy in copies:
        copy.put_back()
    scene.run(10.0)
    scene.process(2).start()
    scene.wait_until(lambda: names_all_directories(scene))
    assert {node.cluster.ring.linearizable for _, node in scene.world.nodes()} == {(2, 3)}


@pytest.mark.slow
def test_a_rebuilt_node_counts_as_soon_as_the_others_have_heard_of_it():
    scene = Scene(directives={"read-quorum": "all", "gossip-interval": "200"})
    scene.cut((1, 2))
    scene.node(2).rebuild.begin("its directory is a copy")
    scene.run(1.5)
    assert scene.node(0).live.lacks_data(scene.process(2).me)
    assert str(scene.ask(0, "GET k")[0]).startswith("NOQUORUM")
    scene.mend((1, 2))
    scene.wait_until(lambda: not scene.node(0).live.lacks_data(scene.process(2).me), step_s=0.005)
    assert scene.ask(0, "GET k") == [None]


@pytest.mark.slow
def test_an_old_copy_answers_no_read_alone_before_it_has_caught_up():
    """The original has acknowledged the write, so no other node keeps a hint for it."""
    scene = Scene(nodes=2, directives={"read-quorum": "one", "write-quorum": "all", "appendfsync": "always"})
    key, copy = scene.key_of(primary=1), Copy(scene.process(1))
    scene.wait_for_rest()
    scene.run(0.5)
    assert scene.ask(0, f"SET {key} new") == [b"OK"]
    copy.put_back()
    assert scene.ask(1, f"GET {key}") == [b"new"]
    scene.wait_until(lambda: scene.process(1).wipes)
    scene.wait_for_rest()
    assert held_record(scene.process(1), key.encode()).endswith(b"new")
