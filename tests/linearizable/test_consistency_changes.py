"""A change of `dbN-consistency` loses no acknowledged write, whatever is under way and whoever fails meanwhile."""

from __future__ import annotations

import itertools

import msgspec
import pytest

from respkv.cluster.ring_paxos import VOTE
from respkv.consensus.ballots import Kind
from respkv.leader.internal_names import PATCH
from respkv.linearizable.closings import CLOSE, CLOSED_S, Action
from respkv.transport import frames
from tests.simulation.ballot_scene import BallotScene, argument_of, is_action
from tests.simulation.scene import Scene

KINDS = ["available", "linearizable"]
LONG_SCRIPT = "EVAL for--[[]]_=1,5000--[[]]do--[[]]redis.call('PING')end;return(redis.call('SET',KEYS[1],1)) 1 k"


def other(kind: str) -> str:
    return KINDS[1 - KINDS.index(kind)]


def scene_of(kind: str, **scenario) -> BallotScene:
    """Return three replicas of database 2, and `outsider`, which is none."""
    scene = BallotScene(nodes=4, **scenario)
    (scene.outsider,) = set(range(4)) - set(scene.replicas)
    assert scene.ask(0, f"CONFIG SET db2-consistency {kind}") == [b"OK"]
    return scene


def reply_to(scene: Scene, reader) -> str:
    scene.wait_until(lambda: not reader.waiting, step_s=0.005)
    assert scene.world.trace.problems == []
    reply = reader.replies[-1]
    return reply.decode() if isinstance(reply, bytes) else str(reply)


def kind_at(scene: Scene, index: int) -> str:
    return scene.ask(index, "CONFIG GET db2-consistency")[0][1].decode()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "lines"),
    [
        *itertools.product(KINDS, ["SET k 1", "INCR k", "MULTI; INCR k; EXEC", LONG_SCRIPT]),
        ("available", "SELECT 1; MOVE k 2"),
        ("available", "SELECT 1; COPY k k DB 2"),
        ("available", "SELECT 1; MULTI; INCR n; SELECT 2; INCR k; EXEC"),
    ],
)
def test_a_write_under_way_is_waited_for(kind, lines):
    scene, ticks = scene_of(kind), itertools.count()
    for _, node in scene.world.nodes():
        node.scripts.clock = lambda: next(ticks) / 1000
    scene.ask(0, "SELECT 1", "SET k 1")
    # A long script is held when it writes its changes back.
    mark = PATCH if lines == LONG_SCRIPT else b""
    trap = scene.trap(
        lambda sent: (
            sent.source == scene.outsider
            and mark in sent.body
            and (sent.rpc == "commands" or sent.kind == frames.WRITE)
        )
    )
    writer = scene.begin(scene.outsider)
    scene.run(0.01)
    writer.send([line.encode().split(b" ") for line in lines.split("; ")])
    scene.wait_until(lambda: trap.caught, step_s=0.001)
    change = scene.send(scene.replicas[1], f"CONFIG SET db2-consistency {other(kind)}")
    scene.run(0.5)
    assert scene.call(scene.replicas[0], "SET new 1") == "BUSY"
    trap.deliver()
    assert reply_to(scene, writer) in {"OK", "1", "[1]", "[1, b'OK', 1]"}
    assert "has keys" in reply_to(scene, change)
    assert scene.end(scene.begin(0, "GET k", "SET new 1")) == [b"1", b"OK"]


@pytest.mark.slow
def test_nothing_is_moved_into_a_closed_database():
    scene = scene_of("available")
    scene.trap(lambda sent: is_action(sent, Action.SEAL))
    scene.send(0, "CONFIG SET db2-consistency linearizable")
    scene.run(0.2)
    lines = ["SELECT 1", "SET k 1", "MOVE k 2", "COPY k k DB 2", "MULTI", "DEL k", "SELECT 2", "SET k 1", "EXEC"]
    replies = scene.end(scene.begin(1, *lines, "MOVE k 3"))
    assert [replies[index] for index in (2, 3, 8, 9)] == ["BUSY", "BUSY", "BUSY", 1]


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_blocked_commands_end_only_if_the_database_is_empty(kind):
    scene = scene_of(kind)
    blocked = scene.begin(scene.outsider, "BLPOP jobs 0")
    assert scene.call(0, "SET k 1") == b"OK"
    assert "has keys" in str(scene.ask(1, f"CONFIG SET db2-consistency {other(kind)}")[0])
    assert blocked.waiting
    assert scene.end(scene.begin(0, "DEL k", f"CONFIG SET db2-consistency {other(kind)}")) == [1, b"OK"]
    assert scene.end(blocked) == ["BUSY"]


@pytest.mark.slow_cases
@pytest.mark.parametrize("kind", KINDS)
def test_a_deletion_on_its_way_to_another_region_is_waited_for(kind):
    scene = Scene(regions="eu us", round_trip_s=0.15, directives={"db2-consistency": kind})
    assert scene.ask(0, "SELECT 2", "SET k 1") == [b"OK", b"OK"]
    scene.run(2.0)
    assert scene.ask(0, "DEL k", f"CONFIG SET db2-consistency {other(kind)}") == [1, b"OK"]


@pytest.mark.slow
def test_a_decided_write_counts_although_it_is_in_no_store():
    scene = scene_of("linearizable")
    leader = scene.replicas[0]
    assert scene.call(leader, "SET k 1") == b"OK"
    trap = scene.trap(lambda sent: sent.asks(Kind.CANVASS))
    scene.process(leader).kill()
    scene.process(leader).start()
    scene.run(1.0)
    assert not any(scene.held(index, "k") for index in scene.replicas)
    assert "still under way" in str(scene.ask(scene.outsider, "CONFIG SET db2-consistency available")[0])
    trap.remove()
    scene.wait_until(lambda: scene.call(leader, "GET k") == b"1")


@pytest.mark.slow
def test_a_replica_that_has_missed_the_last_proposals_does_not_prevent_a_change():
    scene = scene_of("linearizable", directives={"anti-entropy-interval": "60"})
    assert scene.end(scene.begin(scene.replicas[0], "SET k 1", "GET k", "DEL k")) == [b"OK", b"1", 1]
    scene.run(0.01)
    scene.process(scene.replicas[2]).kill()
    scene.run(5.0)
    scene.process(scene.replicas[2]).start()
    scene.run(3.0)
    assert scene.ask(scene.outsider, "CONFIG SET db2-consistency available") == [b"OK"]


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_a_member_that_has_opened_the_database_meanwhile_ends_the_change(restarts):
    scene = scene_of("available", directives={"request-timeout": "30000"})
    trap = scene.trap(lambda sent: sent.target == 1 and is_action(sent, Action.LOOK))
    change = scene.send(0, "CONFIG SET db2-consistency linearizable")
    scene.wait_until(lambda: trap.caught, step_s=0.01)
    scene.run(0.05)
    if restarts:
        scene.process(2).kill()
        scene.process(2).start()
    scene.run(3.0 if restarts else CLOSED_S + 1)
    assert scene.end(scene.begin(2, "SET k 1", "DEL k")) == [b"OK", 1]
    trap.deliver()
    assert "restarted meanwhile, or waited too long" in reply_to(scene, change)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_accepted", [False, True])
def test_members_stay_closed_until_they_know_the_next_ring_even_if_all_restart(kind, is_accepted):
    scene = scene_of(kind)
    # Only the coordinator accepts the ring, or it is not even proposed.
    trap = scene.trap(lambda sent: sent.rpc == VOTE.name and bool(argument_of(sent, VOTE).ring or not is_accepted))
    scene.send(0, f"CONFIG SET db2-consistency {other(kind)}")
    scene.wait_until(lambda: trap.caught, step_s=0.01)
    scene.run(0.1)
    for index in range(4):
        scene.process(index).kill(power_lost=True)
        scene.process(index).start()
    scene.run(2 * CLOSED_S)
    assert [scene.call(index, "SET k 1") for index in range(4)] == ["BUSY"] * 4
    trap.remove()
    scene.wait_until(lambda: scene.call(1, "SET k 1") == b"OK")
    scene.run(CLOSED_S)
    assert kind_at(scene, 1) == (other(kind) if is_accepted else kind)
    assert [scene.call(index, "GET k") for index in range(4)] == [b"1"] * 4


@pytest.mark.slow
def test_a_command_that_comes_after_its_timeout_leaves_no_key_behind():
    scene = scene_of("available", directives={"request-timeout": "100"})
    late = scene.trap(lambda sent: sent.rpc == "commands")
    assert scene.call(scene.outsider, "INCR k") == "TIMEOUT"
    votes = scene.trap(lambda sent: sent.rpc == VOTE.name)
    change = scene.send(0, "CONFIG SET db2-consistency linearizable")
    scene.wait_until(lambda: votes.caught, step_s=0.001)
    late.deliver()
    scene.run(0.01)
    votes.deliver()
    assert reply_to(scene, change) == "OK"
    assert scene.call(0, "KEYS *") == []


@pytest.mark.slow
def test_no_change_is_made_with_a_member_that_cannot_wait_for_its_writes():
    scene = scene_of("available")

    def as_in_0_5_0(request, closing):
        request.answer(msgspec.msgpack.encode([closing.epoch, 0]))

    scene.node(1).rpc_server._handlers[CLOSE.name] = CLOSE.served_by(as_in_0_5_0)
    refusal = str(scene.ask(0, "CONFIG SET db2-consistency linearizable")[0])
    assert f"{scene.process(1).me[:8]} must be upgraded" in refusal
    assert scene.call(0, "SET k 1") == b"OK"


@pytest.mark.slow
def test_a_change_begins_again_if_the_ring_changes_meanwhile():
    """Nodes also change the ring by themselves, for instance to name a copied directory."""
    scene = scene_of("available")
    trap = scene.trap(lambda sent: sent.source == 0 and is_action(sent, Action.LOOK))
    change = scene.send(0, "CONFIG SET db2-consistency linearizable")
    scene.run(0.03)
    assert scene.ask(1, "CONFIG SET db3-consistency linearizable") == [b"OK"]
    assert change.waiting
    trap.deliver()
    assert reply_to(scene, change) == "OK"
    assert [kind_at(scene, index) for index in range(4)] == ["linearizable"] * 4
