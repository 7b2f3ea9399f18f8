"""The quorums of single databases hold for commands, and while data moves or is rebuilt."""

import pytest

from respkv import formats
from respkv.config.quorums import Quorums
from respkv.placement.ring import BOTH
from tests.simulation.scene import Scene, both_ways

STRICT = {"sloppy-quorum": "no", "max-hint-window": "0", "anti-entropy-interval": "0", "read-repair": "off"}
KEYS = [f"k{number}" for number in range(20)]


def replicas_of(scene, database):
    table = scene.node(0).coordinator.table
    indexes = {process.me: process.index for process in scene.world.processes}
    return [indexes[node] for node in table.primaries(table.ring.layout.first(database))]


def ask_in(scene, index, database, *lines):
    selected, *replies = scene.ask(index, f"SELECT {database}", *lines)
    assert selected == b"OK"
    return replies


@pytest.mark.slow
def test_each_database_needs_its_own_quorums():
    scene = Scene(nodes=3, first_format=formats.DATABASES.format, directives={**STRICT, "db1-write-quorum": "all"})
    assert scene.ask(0, "CONFIG SET db2-write-quorum 1 db2-read-quorum one db0-read-quorum all") == [b"OK"]

    def served(database):
        replies = [ask_in(scene, 0, database, line)[0] for line in ("GET k", "SET k v", "INCR n")]
        return ["NOQUORUM" not in str(reply) for reply in replies]

    scene.process(2).kill()
    scene.run(3.0)
    assert [served(database) for database in range(4)] == [
        [False, True, False],
        [True, False, False],
        [True] * 3,
        [True] * 3,
    ]
    scene.process(1).kill()
    scene.run(3.0)
    assert (served(2), served(3)) == ([True] * 3, [False] * 3)


def test_a_connection_keeps_the_quorums_of_its_database_that_it_has_not_chosen():
    scene = Scene(nodes=3, first_format=formats.DATABASES.format, directives={"db1-write-quorum": "all"})
    assert scene.ask(0, "RESPKV QUORUM R 1") == [b"OK"]
    for database, write_quorum in ((0, 2), (1, 3)):
        (shown,) = ask_in(scene, 0, database, "RESPKV QUORUM")
        assert shown[:6] == [b"n", 3, b"r", 1, b"w", write_quorum]
    follower = replicas_of(scene, 1)[1]
    assert ask_in(scene, follower, 1, "INCR n", "WAIT 2 1") == [1, 2]


@pytest.mark.slow
def test_a_rebuild_is_refused_if_one_database_may_lose_writes():
    scene = Scene(nodes=3, first_format=formats.DATABASES.format, directives={"db7-write-quorum": "one"})
    (reply,) = scene.ask(0, f"RESPKV REBUILD {scene.process(1).me}")
    assert "database 7 have only 2 other complete replicas, and 3 are needed" in str(reply)
    assert scene.ask(0, "CONFIG SET db7-write-quorum 2", f"RESPKV REBUILD {scene.process(1).me}") == [b"OK"] * 2


def write_on_one_replica(scene, database, holder):
    """With W=1, let only one node have the keys."""
    cut = both_ways(holder, *(index for index in range(len(scene.world.processes)) if index != holder))
    scene.cut(*cut, breaks=True)
    scene.run(8.0)
    assert ask_in(scene, holder, database, *(f"SET {key} v" for key in KEYS)) == [b"OK"] * len(KEYS)
    return cut


@pytest.mark.slow
def test_a_rebuild_waits_for_the_only_replica_that_has_acknowledged_a_write():
    directives = {**STRICT, "db1-write-quorum": "one", "db1-read-quorum": "all"}
    scene = Scene(
        nodes=5,
        first_format=formats.DATABASES.format,
        directives=directives | {"write-quorum": "all", "r": "1"},
    )
    holder, rebuilt, _ = replicas_of(scene, 1)
    cut = write_on_one_replica(scene, 1, holder)
    node = scene.node(rebuilt)
    node.rebuild.begin("the test wants it")
    scene.run(10.0)
    assert node.rebuild.needed
    scene.mend(*cut, breaks=True)
    scene.wait_until(lambda: not node.rebuild.needed)
    assert all(node.store.get(node.context.prefix_for(1) + key.encode()) for key in KEYS)


@pytest.mark.slow
def test_a_move_waits_for_the_only_replica_that_has_acknowledged_a_write():
    directives = {**STRICT, "db1-write-quorum": "one", "db1-read-quorum": "all"}
    scene = Scene(nodes=5, first_format=formats.DATABASES.format, directives=directives)
    holder, leaver, other = replicas_of(scene, 1)
    cut = write_on_one_replica(scene, 1, holder)
    leave = f"RESPKV LEAVE {scene.process(holder).me} {scene.process(leaver).me}"
    assert scene.ask(other, leave) == [b"OK"]
    scene.run(30.0)
    assert scene.node(other).cluster.ring.stage == BOTH
    scene.mend(*cut, breaks=True)
    scene.wait_until(lambda: not scene.node(other).cluster.ring.stage)
    assert ask_in(scene, other, 1, *(f"GET {key}" for key in KEYS)) == [b"v"] * len(KEYS)


@pytest.mark.slow
def test_directives_of_a_file_are_ignored_below_the_format_of_databases_and_config_set_switches():
    scene = Scene(nodes=3, first_format=2, directives={"db1-write-quorum": "all"})
    assert scene.ask(0, "CONFIG GET db1-write-quorum") == [[b"db1-write-quorum", b""]]
    assert not [name for name in scene.node(0).cluster.config.settings if name.startswith("db1")]
    assert scene.ask(0, "CONFIG SET db1-write-quorum 1") == [b"OK"]
    scene.run(1.0)
    table = scene.node(1).coordinator.table
    assert table.ring.format == formats.DATABASES.format
    assert table.quorums(table.ring.layout.first(1)) == Quorums(3, 2, 1, 0, 0)
