"""Nodes join, leave, die and return while the ring changes."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import cast

import pytest

from respkv.placement.ring import BOTH, COPY
from respkv.repair.rebuilding.downtime import LOST_S
from respkv.simulation.checks.copies import held_record
from tests.simulation.scene import Scene, both_ways

SIX = {"replication-factor": "3", "sloppy-quorum": "no", "max-downtime": "600", "tombstone-grace": "1"}
KEYS = [f"k{number}" for number in range(60)]


def fill(scene: Scene) -> None:
    assert scene.ask(0, *(f"SET {key} v" for key in KEYS)) == [b"OK"] * len(KEYS)
    scene.wait_for_rest()


@pytest.mark.slow
def test_a_node_that_was_removed_while_it_was_away_returns_without_deleted_keys() -> None:
    scene = Scene(nodes=6, directives=SIX)
    fill(scene)
    unreachable = scene.process(5)
    mine = [key for key in KEYS if unreachable in scene.world.primaries(key.encode())]
    unreachable.kill()
    scene.run(8.0)
    assert scene.ask(0, f"RESPKV LEAVE {unreachable.me}") == [b"OK"]
    scene.run(20.0)
    assert scene.ask(0, f"RESPKV FORGET {unreachable.me}") == [b"OK"]
    assert scene.ask(0, *(f"DEL {key}" for key in mine[:5])) == [1] * 5
    scene.run(60.0)
    # The tombstones are gone, and only the node that is away still has the values.
    assert not any(held_record(process, mine[0].encode()) for process in scene.world.processes[:5])
    unreachable.start()
    scene.run(20.0)
    scene.wait_for_rest()
    for index in range(6):
        assert scene.ask(index, "DBSIZE", f"GET {mine[0]}", f"GET {mine[5]}") == [55, None, b"v"]
    assert sum(scene.node(5).replica.holds) > 0
    assert scene.differences() + scene.strays() == []


@pytest.mark.slow
def test_two_operators_at_once_change_the_ring_one_after_the_other() -> None:
    scene = Scene(nodes=6, directives=SIX)
    fill(scene)
    plans = [
        json.loads(cast("bytes", scene.ask(index, f"RESPKV LEAVE {scene.process(5).me} PLAN")[0])) for index in (0, 1)
    ]
    assert plans[0] == plans[1]
    leaving = [scene.process(4).me, scene.process(5).me]
    readers = [
        scene.send(index, f"RESPKV LEAVE {node} EPOCH {plans[0]['epoch']}") for index, node in enumerate(leaving)
    ]
    scene.run(3.0)
    replies = sorted(str(reader.replies[0]) for reader in readers)
    assert replies[1] == "b'OK'" or replies[0] == "b'OK'"
    assert sum("the ring is now of epoch" in reply for reply in replies) == 1
    scene.wait_for_rest()
    assert sorted(sum(node.replica.holds) == 0 for _, node in scene.world.nodes()) == [False] * 5 + [True]


@pytest.mark.slow
def test_a_minority_changes_nothing_and_goes_on_serving() -> None:
    scene = Scene(nodes=5, directives={**SIX, "sloppy-quorum": "yes"})
    fill(scene)
    cut = both_ways(0, 2, 3, 4) + both_ways(1, 2, 3, 4)
    scene.cut(*cut)
    scene.run(8.0)
    (refused,) = scene.ask(0, f"RESPKV LEAVE {' '.join(process.me for process in scene.world.processes[2:])}")
    assert str(refused).startswith("NOQUORUM 3 of the 5 nodes that choose the ring have to answer")
    assert scene.ask(3, f"RESPKV LEAVE {scene.process(0).me} {scene.process(1).me}") == [b"OK"]
    assert scene.ask(0, "SET k0 minority", "GET k0") == [b"OK", b"minority"]
    scene.run(30.0)
    assert scene.node(3).cluster.ring.epoch > scene.node(0).cluster.ring.epoch
    scene.mend(*cut)
    scene.run(5.0)
    scene.wait_for_rest()
    assert {node.cluster.ring for _, node in scene.world.nodes()} == {scene.node(3).cluster.ring}
    assert [scene.ask(index, "GET k0", "DBSIZE") for index in range(5)] == [[b"minority", 60]] * 5
    assert scene.differences() + scene.strays() == []


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["proposer", "newcomer"])
def test_a_change_goes_on_when_a_node_dies_in_the_middle(victim: str) -> None:
    scene = Scene(nodes=6, newcomers=1, directives={**SIX, "handoff-rate-min": "2000", "handoff-rate-max": "2000"})
    fill(scene)
    scene.world.grow()
    while scene.node(0).cluster.ring.stage != COPY:
        scene.run(0.05)
    leader = min(scene.world.processes[:5], key=lambda process: process.me)
    process = leader if victim == "proposer" else scene.process(5)
    process.kill()
    scene.run(4.0)
    process.start()
    scene.wait_for_rest()
    assert scene.ask(5, "DBSIZE", *(f"GET {key}" for key in KEYS)) == [60, *[b"v"] * 60]
    assert sum(scene.node(5).replica.holds) > 0
    assert scene.differences() + scene.strays() == []


@pytest.mark.slow
def test_replicas_are_divided_among_new_zones() -> None:
    """A node kept the zone with which it had joined."""
    scene = Scene(nodes=4, directives={**SIX, "replication-factor": "2"})
    fill(scene)
    for process in scene.world.processes:
        process.kill()
        process._address = replace(process._address, zone="ab"[process.index % 2])
        process.start()
        scene.wait_for_rest()
    scene.wait_until(lambda: [member.zone for member in scene.node(0).cluster.ring.members].count("") == 0)
    assert scene.ask(0, "RESPKV REBALANCE") == [b"OK"]
    scene.run(3.0)
    scene.wait_for_rest()
    ring = scene.node(0).cluster.ring
    assert all({ring.members[place].zone for place in replicas} == {"a", "b"} for replicas in ring.sets)
    assert scene.ask(0, *(f"GET {key}" for key in KEYS)) == [b"v"] * 60


@pytest.mark.slow
def test_of_two_nodes_a_dead_one_leaves() -> None:
    """The other one was no majority of the two.

    So it waited for the data of the dead one for ever, and refused clients.
    """
    scene = Scene(nodes=2, directives={"sloppy-quorum": "no"})
    fill(scene)
    older, younger = sorted(scene.world.processes, key=lambda process: process.me)
    younger.kill()
    scene.run(6.0)
    assert scene.ask(older.index, f"RESPKV LEAVE {older.me}") == [b"OK"]
    (refused,) = scene.ask(older.index, f"RESPKV LEAVE {younger.me}")
    assert "RESPKV CANCEL" in str(refused)
    assert scene.ask(older.index, "RESPKV CANCEL", f"RESPKV LEAVE {younger.me}") == [b"OK"] * 2
    scene.run(LOST_S + 10.0)
    assert scene.ask(older.index, "SET k0 w", *(f"GET {key}" for key in KEYS)) == [b"OK", b"w", *[b"v"] * 59]
    assert scene.node(older.index).cluster.ring.holders == {older.me}


@pytest.mark.slow
def test_clients_go_on_while_two_dead_nodes_of_five_leave() -> None:
    """The three others were no quorum of both replica sets, and nobody was left to stand in.

    Earlier tests only read after the change.
    """
    scene = Scene(nodes=5)
    fill(scene)
    for index in (3, 4):
        scene.process(index).kill()
    scene.run(3.0)
    assert scene.ask(0, f"RESPKV LEAVE {scene.process(3).me} {scene.process(4).me}") == [b"OK"]
    scene.wait_until(lambda: scene.node(0).cluster.ring.stage == BOTH, step_s=0.01)
    scene.run(2.0)
    waits_for = json.loads(cast("bytes", scene.ask(0, "RESPKV STATUS")[0]))["cluster"]["change"]["waits_for"]
    assert waits_for == sorted(scene.process(index).me[:8] for index in (3, 4))
    count = 0
    while scene.node(0).cluster.ring.stage:
        count += 1
        assert (
            scene.ask(count % 3, *(f"GET {key}" for key in KEYS), *(f"INCR n{key}" for key in KEYS))
            == [b"v"] * 60 + [count] * 60
        )
        scene.run(10.0)


@pytest.mark.slow
@pytest.mark.parametrize("stage", [COPY, BOTH])
def test_clients_go_on_if_two_of_five_nodes_die_while_all_become_replicas(stage: int) -> None:
    """New replicas neither counted nor were fallbacks. Seeds allow any request to be refused while nodes are away."""
    scene = Scene(nodes=5)
    fill(scene)
    assert scene.ask(0, *(f"SADD {{{key}}} a" for key in KEYS)) == [1] * 60
    assert scene.ask(0, "CONFIG SET replication-factor 5") == [b"OK"]
    scene.wait_until(lambda: scene.node(0).cluster.ring.stage == stage, step_s=0.001)
    for index in (3, 4):
        scene.process(index).kill()
    for count in range(2, 8):
        scene.run(3.0)
        replies = scene.ask(count % 3, *(f"GET {key}" for key in KEYS), *(f"SADD {{{key}}} {count}" for key in KEYS))
        assert replies + scene.ask(2, *(f"SCARD {{{key}}}" for key in KEYS)) == [b"v"] * 60 + [1] * 60 + [count] * 60


@pytest.mark.slow
def test_a_whole_zone_can_die() -> None:
    scene = Scene(nodes=6, zones=3, directives=SIX)
    for index in (1, 4):
        scene.process(index).kill()
    scene.run(6.0)
    assert (
        scene.ask(0, *(f"SET {key} v" for key in KEYS), *(f"GET {key}" for key in KEYS)) == [b"OK"] * 60 + [b"v"] * 60
    )


@pytest.mark.slow
def test_new_replicas_are_not_read_before_they_were_compared() -> None:
    slow = {"handoff-rate-min": "1024", "handoff-rate-max": "1024"}
    scene = Scene(
        nodes=4,
        newcomers=1,
        directives={**SIX, **slow, "max-hint-window": "0", "anti-entropy-interval": "0", "read-repair": "off"},
    )
    cut = both_ways(2, 0, 1)
    scene.cut(*cut)
    scene.run(5.0)
    assert scene.ask(0, *(f"SET {key} v" for key in KEYS)) == [b"OK"] * len(KEYS)
    scene.mend(*cut)
    scene.run(3.0)
    scene.world.grow()
    while scene.node(0).cluster.ring.stage != BOTH:
        scene.run(0.01)
    while scene.node(0).cluster.ring.stage:
        scene.run(0.001)
    found = [reply for index in (2, 3) for reply in scene.ask(index, *(f"GET {key}" for key in KEYS))]
    assert None not in found


@pytest.mark.slow
def test_a_node_that_cannot_be_rebuilt_can_leave() -> None:
    """No partition moved while a node lacked data, even if that node was to leave."""
    scene = Scene(nodes=5, directives=SIX)
    fill(scene)
    process = scene.process(4)
    process.kill(emptied=True)
    process.start()
    process.press(free_bytes=1000)
    scene.run(3.0)
    assert scene.node(4).rebuild.needed
    assert scene.ask(0, f"RESPKV LEAVE {process.me}") == [b"OK"]
    scene.wait_for_rest()
    assert not any(scene.node(4).replica.holds)
    assert scene.ask(0, "DBSIZE") == [60]
    assert scene.differences() + scene.strays() == []


@pytest.mark.slow
@pytest.mark.parametrize(("full", "newcomers"), [((4,), 0), ((4,), 1), (range(5), 1)])
def test_data_moves_away_from_nodes_whose_disks_are_nearly_full(full: Sequence[int], newcomers: int) -> None:
    """Nobody compared anything with a node that stores no writes, so the change of the ring waited for it for ever."""
    scene = Scene(nodes=5 + newcomers, newcomers=newcomers, directives=SIX)
    fill(scene)
    assert scene.ask(0, "RPUSH l a b", "SADD s a b") == [2, 2]
    for index in full:
        scene.process(index).press(free_bytes=1000)
    scene.run(1.5)
    rows_count = len(scene.process(4).disk.row_keys())
    if newcomers:
        scene.world.grow()
    else:
        assert scene.ask(0, f"RESPKV LEAVE {scene.process(4).me}") == [b"OK"]
    scene.wait_until(lambda: scene.node(0).cluster.ring.stage == BOTH, step_s=0.01)
    if len(full) == 1:
        # The node lacks what is written from now on.
        assert scene.ask(0, *(f"SET {key} w" for key in KEYS), "RPUSH l c", "SADD s c") == [b"OK"] * len(KEYS) + [3, 1]
    scene.wait_until(lambda: not scene.node(0).cluster.ring.stage)
    scene.wait_until(lambda: len(scene.process(4).disk.row_keys()) < rows_count)
    for index in full:
        scene.process(index).press(free_bytes=1 << 40)
    scene.wait_for_rest()
    assert scene.ask(1, "DBSIZE", "LLEN l", "GET k0") == [
        62,
        3 if len(full) == 1 else 2,
        b"w" if len(full) == 1 else b"v",
    ]
    assert scene.differences() + scene.strays() == []


@pytest.mark.slow
def test_a_lost_node_that_was_forgotten_joins_anew() -> None:
    """If it heard of the present ring before it had asked to join, it stayed outside for ever."""
    scene = Scene(nodes=5, directives=SIX)
    fill(scene)
    lost = [scene.process(index) for index in range(3)]
    for process in lost:
        process.kill()
    scene.run(8.0)
    assert scene.ask(3, f"RESPKV RECOVER WITHOUT {' '.join(process.me for process in lost)}") == [b"OK"]
    scene.run(5.0)
    assert scene.ask(3, f"RESPKV FORGET {lost[0].me}") == [b"OK"]
    scene.run(20.0)
    # Its first turn has the present ring already.
    lost[0].start()
    scene.node(0).cluster.on_ring(scene.node(3).me, 0, scene.node(3).cluster.ring.encoded)
    scene.wait_until(lambda: any(scene.node(0).replica.holds))
    scene.run(10.0)
    assert scene.node(0).cluster.ring == scene.node(3).cluster.ring
    assert scene.ask(0, "SET k0 w") == [b"OK"]
    assert scene.ask(3, "GET k0") == [b"w"]


@pytest.mark.slow
def test_a_node_that_has_died_since_it_asked_to_join_is_not_added() -> None:
    """It was added ten seconds later, and then no partition could move.

    In earlier tests, the node that decides had heard it too.
    """
    scene = Scene(nodes=4, newcomers=1)
    (deciding,) = [process.index for process, node in scene.world.nodes() if node.cluster.decides_changes()]
    scene.cut(*both_ways(3, deciding))
    scene.process(3).start()
    scene.run(1.0)
    scene.process(3).kill()
    scene.run(15.0)
    assert len(scene.node(0).cluster.ring.members) == 3
