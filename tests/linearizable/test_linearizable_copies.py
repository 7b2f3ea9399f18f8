"""The rules by which the copies of a linearizable database are reaped, rebuilt and moved.

Each scene fails with a planted bug, see `planted.SCENES`.
"""

from __future__ import annotations

import pytest

from respkv.consensus.ballots import Kind
from respkv.placement.ring import BOTH
from respkv.repair.reaping.reaper import PASS_PAUSE_S, REST_S
from respkv.transport import frames
from respkv.versions.records import INTERVALS_KEPT, holds_value
from tests.simulation.ballot_scene import BallotScene, Trap
from tests.simulation.scene import both_ways

OK = b"OK"
GRACE = {"tombstone-grace": "2"}
REAPING_S = 2.0 + 2 * PASS_PAUSE_S + REST_S
"""In this time a tombstone is reaped, if it may be."""
PATIENT = {"request-timeout": "20000"}


# --- Reaping.


def delete_with_a_late_proposal(scene: BallotScene) -> Trap:
    """Set and delete a key. The proposal of the deletion, which carries the value, is delayed to the last replica."""
    a, _, c = scene.replicas
    assert scene.call(a, "SET k v") == OK
    late = scene.trap(lambda message: message.target == c and message.proposes("k"))
    assert scene.call(a, "DEL k") == 1
    late.remove()
    return late


@pytest.mark.slow
@pytest.mark.parametrize("shards", [0, pytest.param(4, marks=pytest.mark.slow)])
def test_a_tombstone_stays_while_a_proposal_carries_the_deleted_value(shards: int) -> None:
    scene = BallotScene(shards=shards, directives=GRACE)
    a, b, c = scene.replicas
    assert [scene.call(a, "SET k v"), scene.call(a, "DEL k")] == [OK, 1]
    scene.follow(b, a)  # No node sees itself as the leader.
    for target in (b, c):
        scene.repair("k", source=a, target=target)
    scene.run(REAPING_S)
    later = scene.trap(lambda message: message.asks(Kind.PROPOSE) and not message.proposes("k"))
    scene.lead(b, c)
    scene.wait_until(lambda: later.caught, step_s=0.01)
    assert not holds_value(scene.held(c, "k"))


@pytest.mark.slow
@pytest.mark.parametrize("shards", [0, 4])
def test_a_tombstone_stays_while_a_replica_would_follow_a_former_leader(shards: int) -> None:
    scene = BallotScene(shards=shards, directives=GRACE)
    a, b, c = scene.replicas
    assert scene.call(a, "GET k") is None
    unheard = scene.trap(lambda message: message.target == c and message.rpc == "ballot")
    assert [scene.call(a, "SET k v"), scene.call(a, "DEL k")] == [OK, 1]
    late = unheard.caught[-1]
    scene.follow(b, a, b, c)
    scene.repair("k", source=a, target=c)
    scene.run(REAPING_S)
    scene.deliver(late)
    unheard.remove()
    scene.lead(c, b)
    assert scene.call(c, "GET k") is None


@pytest.mark.slow
def test_a_tombstone_stays_until_earlier_proposals_have_arrived() -> None:
    scene = BallotScene(directives=GRACE)
    _, b, c = scene.replicas
    late = delete_with_a_late_proposal(scene)
    looks = scene.trap(lambda message: message.rpc == "reap-look")
    scene.wait_until(lambda: looks.caught, step_s=0.01)
    looks.deliver()
    scene.run(REST_S / 2)
    late.deliver()
    scene.lead(c, b)
    assert scene.call(c, "GET k") is None


@pytest.mark.slow
def test_a_collection_is_not_settled_under_a_proposed_removal() -> None:
    scene = BallotScene(directives={"tombstone-grace": "2", "request-timeout": "10000"})
    a, _, _ = scene.replicas
    for _ in range(INTERVALS_KEPT + 1):
        scene.node(a).local.coordinator.local_actor.renew_actor()
        scene.call(a, "HINCRBY h f 1")
    looks = scene.trap(lambda message: message.rpc == "reap-look")
    end = scene.world.schedule.now + 20.0 + REAPING_S
    scene.wait_until(lambda: looks.caught or scene.world.schedule.now > end)
    looks.deliver()
    scene.run(1.0)
    proposals = scene.trap(lambda message: message.proposes("h"))
    removing = scene.begin(a, "HDEL h f", "HGET h f")
    scene.run(REST_S + 1.0)
    proposals.deliver()
    assert scene.end(removing) == [1, None]
    assert scene.call(a, "HGET h f") is None


@pytest.mark.slow
@pytest.mark.parametrize("maxmemory", ["0", "1"])
def test_a_collection_of_several_leaders_does_not_wait_for_the_reaper(maxmemory: str) -> None:
    """Nothing is ever done with it. So it is neither counted as remains, nor loaded from the tables."""
    scene = BallotScene(directives={"tombstone-grace": "2", "maxmemory": maxmemory})
    a, _, _ = scene.replicas

    def remains() -> int:
        figures = [node.reaper.figures() for _, node in scene.world.nodes()]
        return sum(each["remains"] + each["remains_on_disk"] for each in figures)

    for number in range(INTERVALS_KEPT + 1):
        scene.node(a).local.coordinator.local_actor.renew_actor()
        assert scene.call(a, f"SADD s {number}") == 1
    assert [scene.call(a, line) for line in ("SET k v", "DEL k")] == [OK, 1]
    for _, node in scene.world.nodes():
        node.freeze_soon()
    scene.run(2 * REAPING_S)
    assert scene.node(a).reaper.reaped_total == 1
    unloaded = scene.node(a).statistics.unloaded_records_total
    assert bool(unloaded) == (maxmemory != "0")
    scene.run(REAPING_S)
    assert scene.node(a).statistics.unloaded_records_total == unloaded
    assert remains() == 0
    assert scene.call(a, "DEL s") == 1
    scene.wait_until(lambda: all(node.reaper.reaped_total == 2 for _, node in scene.world.nodes()))


# --- Lost disks.


def test_a_replica_that_has_lost_its_data_waits_for_the_only_other_copy() -> None:
    """By R and W of the cluster, any one replica would have all writes."""
    scene = BallotScene(directives={"read-quorum": "1", "write-quorum": "3"})
    a, b, c = scene.replicas
    scene.lead(a, b)
    assert scene.call(a, "SET k v") == OK
    scene.rest()
    scene.lead(c, b)
    scene.process(a).kill()
    scene.process(b).kill(emptied=True)
    scene.process(b).start()
    scene.run(8.0)
    assert scene.call(c, "GET k") == "NOQUORUM"


@pytest.mark.slow
def test_a_replica_gets_back_a_proposal_for_which_the_leader_still_counts_it() -> None:
    scene = BallotScene(5, directives=PATIENT)
    a, b, c, d, e = scene.replicas
    assert scene.call(a, "GET k") is None
    delayed = scene.trap(lambda message: message.target == c and message.proposes("k"))
    scene.trap(lambda message: message.source == a and message.target in {d, e} and message.rpc == "ballot")
    writing = scene.begin(a, "SET k v")
    scene.run(0.1)
    scene.trap(lambda message: message.source == a and message.rpc == "ballot")
    scene.cut(*both_ways(a, b))
    scene.process(b).kill(emptied=True)
    scene.process(b).start()
    scene.run(8.0)
    delayed.deliver()
    assert scene.end(writing) == [OK]
    scene.mend(*both_ways(a, b))
    scene.wait_for_rest()
    scene.lead(d, b, e)
    scene.process(a).kill()
    scene.run(4.0)
    scene.lead(d, b, e)
    assert scene.call(d, "GET k") == b"v"


# --- Moves.


@pytest.mark.slow
def test_a_moving_database_needs_a_majority_of_its_next_replicas() -> None:
    """The new replicas have finished copying, and then miss a write."""
    scene = BallotScene(1, nodes=3)
    (a,) = scene.replicas
    b, c = sorted({0, 1, 2} - {a})
    votes = scene.trap(
        lambda message: message.rpc == "ring-vote" and scene.node(message.source).cluster.ring.stage == BOTH
    )
    assert scene.ask(a, "CONFIG SET replication-factor 3") == [OK]
    scene.wait_until(lambda: votes.caught, step_s=0.1)
    assert scene.call(a, "GET k") is None
    scene.trap(lambda message: message.source == a and message.rpc == "ballot")
    reply = scene.call(a, "SET k v")
    votes.remove()
    scene.wait_until(lambda: all(node.cluster.ring.replica_count == 3 for _, node in scene.world.nodes()))
    scene.run(1.0)
    scene.lead(b, c)
    assert (reply, scene.call(b, "GET k")) == ("TIMEOUT", None)


@pytest.mark.slow
@pytest.mark.parametrize("shards", [0, 4])
def test_a_write_that_is_only_in_a_proposal_moves_with_the_keys(shards: int) -> None:
    """Its leader dies, and no other one takes over before the database has moved."""
    scene = BallotScene(shards=shards, nodes=6, newcomers=3)
    a, b, c = scene.replicas
    assert scene.call(a, "SET k v") == OK
    canvass = scene.trap(lambda message: message.asks(Kind.CANVASS))
    scene.process(a).kill()
    for index in (3, 4, 5):
        scene.process(index).start()
    scene.wait_until(lambda: len(scene.node(b).cluster.ring.members) == 6)
    old = {scene.process(index).me for index in (a, b, c)}
    assert scene.ask(b, f"RESPKV LEAVE {' '.join(sorted(old))}") == [OK]
    scene.wait_until(lambda: old.isdisjoint(scene.node(3).cluster.ring.holders), within_s=300.0)
    scene.run(2.0)
    canvass.remove()
    assert scene.call(3, "GET k") == b"v"


@pytest.mark.slow
def test_a_leader_with_an_older_ring_finds_no_majority() -> None:
    """One of its former replicas is still a replica, and has not heard of the next leader."""
    scene = BallotScene(nodes=5)
    a, b, c = scene.replicas
    d, e = sorted(set(range(5)) - {a, b, c})
    # Otherwise the old leader would hear that it is unfit, and not try to lead.
    scene.pose_as_earlier_release(b)
    assert scene.call(a, "GET lock") is None
    canvass = scene.trap(lambda message: message.asks(Kind.CANVASS))
    scene.trap(lambda message: message.target == a and message.kind == frames.RING)
    scene.cut(*both_ways(a, b, c, d, e), breaks=True)
    scene.run(5.0)
    old = {scene.process(a).me, scene.process(c).me}
    assert scene.ask(b, f"RESPKV LEAVE {' '.join(sorted(old))}") == [OK]
    scene.wait_until(lambda: all(old.isdisjoint(scene.node(index).cluster.ring.holders) for index in (b, d, e)))
    scene.run(2.0)
    scene.lead(d, e)
    canvass.remove()
    assert scene.call(d, "SET lock d NX") == OK
    scene.trap(lambda message: message.source == b and message.kind == frames.REQUEST)
    scene.lead(a, b)
    scene.mend(*both_ways(a, b), breaks=True)
    scene.wait_until(lambda: scene.process(b).me in scene.node(a).local.table.usable)
    scene.run(3.0)
    assert scene.call(a, "SET lock a NX") in {"TIMEOUT", "NOQUORUM"}
