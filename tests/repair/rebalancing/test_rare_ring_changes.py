"""Orders of events in changes of the ring that random seeds hardly ever play.

Most fail with a planted bug, see `planted.SCENES`.
"""

from __future__ import annotations

import pytest

from respkv.cluster.state import VOTES_FILE
from respkv.placement.ring import BOTH
from respkv.repair.rebalancing.ring_changes import ABSENCE_MAX_S
from respkv.simulation.checks.copies import held_record
from tests.simulation.scene import Scene, both_ways

NO_REPAIRS = {"sloppy-quorum": "no", "anti-entropy-interval": "0", "max-hint-window": "0", "read-repair": "off"}
SLOW = {"handoff-rate-min": "1024", "handoff-rate-max": "1024"}
KEYS = [f"k{number}" for number in range(60)]


def write(scene: Scene, value: str, keys: list[str] = KEYS) -> None:
    assert scene.ask(0, *(f"SET {key} {value}" for key in keys)) == [b"OK"] * len(keys)


def read(scene: Scene, index: int, keys: list[str] = KEYS) -> set[object]:
    return set(scene.ask(index, *(f"GET {key}" for key in keys)))


def write_without(scene: Scene, unreachable: int, value: str) -> None:
    """Write all keys while one of three nodes is cut off."""
    cut = both_ways(unreachable, *{0, 1, 2} - {unreachable})
    scene.cut(*cut)
    scene.run(5.0)
    write(scene, value)
    scene.mend(*cut)
    scene.run(3.0)


@pytest.mark.slow
def test_the_votes_of_a_copied_directory_do_not_count() -> None:
    """The copy was made before the node voted for a ring that only the proposer knows."""
    scene = Scene()
    assert scene.ask(0, f"RESPKV WEIGHT {scene.process(0).me} 1") == [b"OK"]
    scene.run(5.0)
    epoch = scene.node(0).cluster.ring.epoch
    scene.process(2).kill()
    scene.run(2.0)
    scene.send(0, f"RESPKV WEIGHT {scene.process(0).me} 2")
    scene.wait_until(lambda: scene.node(0).cluster.ring.epoch > epoch, step_s=0.00005)
    scene.cut(*both_ways(0, 1, 2), breaks=True)
    scene.process(1).kill()
    del scene.process(1).disk.files[VOTES_FILE]
    scene.process(1).start()
    scene.process(2).start()
    scene.run(5.0)
    assert str(scene.ask(2, f"RESPKV WEIGHT {scene.process(2).me} 2")[0]).startswith("NOQUORUM")
    assert scene.node(2).cluster.ring.epoch == epoch


@pytest.mark.slow
def test_lost_nodes_that_return_after_a_recovery_hand_on_what_only_they_have() -> None:
    """If tombstones were deleted meanwhile, nobody could tell these keys from deleted ones."""
    scene = Scene(nodes=5, directives={**NO_REPAIRS, "tombstone-grace": "1"})
    write(scene, "v")
    lost = scene.world.primaries(b"k0")
    for process in lost:
        process.kill()
    scene.run(8.0)
    left = scene.world.nodes()[0][0].index
    assert scene.ask(left, f"RESPKV RECOVER WITHOUT {' '.join(process.me for process in lost)}") == [b"OK"]
    scene.run(20.0)
    assert scene.ask(left, "GET k0", "SET other v", "DEL other") == [None, b"OK", 1]
    scene.run(20.0)
    for process in lost:
        process.start()
    scene.run(20.0)
    assert read(scene, left) == {b"v"}


@pytest.mark.slow
def test_fewer_replicas_do_not_mean_smaller_quorums_before_the_data_has_moved() -> None:
    """No partition moves while a node is away."""
    scene = Scene(nodes=4, directives=NO_REPAIRS)
    scene.process(3).kill()
    keys = [key for key in KEYS if scene.process(3) not in scene.world.primaries(key.encode())]
    scene.cut(*both_ways(2, 0, 1))
    scene.run(5.0)
    write(scene, "v", keys)
    scene.mend(*both_ways(2, 0, 1))
    scene.run(3.0)
    assert scene.ask(0, "CONFIG SET replication-factor 1") == [b"OK"]
    scene.run(3.0)
    assert read(scene, 2, keys) == {b"v"}


@pytest.mark.slow
def test_the_replica_that_remains_is_compared_anew_before_it_is_read_alone() -> None:
    scene = Scene(directives={**NO_REPAIRS, **SLOW})
    scene.ask(0, "RESPKV REPAIR")
    scene.run(10.0)
    write_without(scene, 2, "v")
    assert scene.ask(0, "CONFIG SET replication-factor 1") == [b"OK"]
    scene.wait_until(lambda: scene.node(2).cluster.ring.replica_count == 1, within_s=300.0, step_s=0.001)
    assert read(scene, 2) == {b"v"}


@pytest.mark.slow
def test_writes_stop_counting_on_a_newcomer_that_is_away() -> None:
    """While both replica sets count, it uses up the one failure that a strict quorum can bear."""
    scene = Scene(nodes=4, newcomers=1, directives=NO_REPAIRS)
    scene.world.grow()
    scene.wait_until(lambda: scene.node(0).cluster.ring.stage == BOTH, step_s=0.001)
    scene.process(3).kill()
    scene.run(ABSENCE_MAX_S + 5.0)
    scene.process(2).kill()
    scene.run(3.0)
    write(scene, "v")


@pytest.mark.slow
def test_a_node_that_gets_its_partitions_back_brings_back_no_deleted_keys() -> None:
    """It deletes its old copies so slowly that the tombstones could be gone by then."""
    scene = Scene(nodes=4, directives={**NO_REPAIRS, "tombstone-grace": "1"})
    keys, node = [f"k{number}" for number in range(300)], scene.process(3).me
    write(scene, "v", keys)
    assert (
        scene.ask(3, *(f"CONFIG SET {name} {rate}" for name, rate in SLOW.items()), f"RESPKV LEAVE {node}")
        == [b"OK"] * 3
    )
    scene.wait_until(lambda: node not in scene.node(0).cluster.ring.holders, within_s=300.0)
    assert scene.ask(0, f"DEL {' '.join(keys)}") == [300]
    scene.run(15.0)
    assert scene.ask(0, f"RESPKV WEIGHT {node} 1") == [b"OK"]
    scene.wait_until(lambda: scene.node(0).cluster.ring.stage, within_s=300.0)
    scene.wait_until(lambda: not scene.node(0).cluster.ring.stage, within_s=300.0)
    assert read(scene, 3, keys) == {None}


@pytest.mark.slow
@pytest.mark.parametrize("hint_window", ["10800", "0"])
def test_writes_that_a_node_hands_over_after_it_has_left_soon_reach_all_replicas(hint_window):
    """It gives them to the first replica that it reaches: from its hints, or without any in its cleanup."""
    rare = {"anti-entropy-interval": "3600", "gossip-interval": "500", "max-hint-window": hint_window}
    scene = Scene(nodes=4, look_s=0.2, directives={**rare, "write-quorum": "one"})
    key, leaver = scene.key_of(primary=3), scene.process(3).me
    scene.cut(*both_ways(3, 0, 1, 2), breaks=True)
    scene.run(2.0)
    assert scene.ask(3, f"SET {key} alone") == [b"OK"]
    assert scene.ask(0, f"RESPKV LEAVE {leaver}") == [b"OK"]
    scene.wait_until(lambda: leaver not in scene.node(0).cluster.ring.active, within_s=90.0)
    scene.mend(*both_ways(3, 0), breaks=True)
    scene.wait_until(lambda: held_record(scene.process(0), key.encode()))
    scene.mend(*both_ways(3, 1, 2), breaks=True)
    scene.wait_until(lambda: not scene.differences(), within_s=10.0)


def test_a_node_joins_although_each_vote_takes_longer_to_save_than_the_usual_timeout() -> None:
    scene = Scene(nodes=4, newcomers=1, directives={"request-timeout": "200", "ring-size": "16"})
    for index in range(3):
        scene.process(index).disk.sync_s = (0.3, 0.3)
    scene.process(3).start()
    scene.wait_until(lambda: scene.process(3).me in scene.node(0).cluster.members, within_s=9.0)
