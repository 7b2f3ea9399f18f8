"""`CONFIG SET cluster-enabled no` gives an empty database 0 a single leader, whichever nodes crash meanwhile."""

from __future__ import annotations

import random

import msgspec
import pytest

from respkv.cli.status_warnings import warnings
from respkv.cluster.ring_paxos import VOTE
from respkv.commands.cluster.reports import Status
from respkv.linearizable.closings import Action
from respkv.simulation.backups.archives import Archive
from respkv.simulation.backups.backups import Backups
from tests.simulation.ballot_scene import BallotScene, argument_of, is_action
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow
OK = b"OK"
CHANGE = "CONFIG SET cluster-enabled no"
SCRIPT = "EVAL redis.call('SET','a',1)return(redis.call('INCR','b')) 0"


def is_distributed(scene: Scene) -> bool:
    """Return what all nodes agree on."""
    (value,) = {scene.ask(process.index, "CONFIG GET cluster-enabled")[0][1] for process, _ in scene.world.nodes()}
    return value == b"yes"


@pytest.mark.parametrize("scenario", [{"nodes": 4}, {"regions": "eu eu us"}], ids=["one region", "two regions"])
def test_open_connections_go_on_as_with_one_redis(scenario):
    scene = Scene(**scenario)
    assert "CROSSSLOT" in str(scene.ask(1, SCRIPT)[0])
    blocked = [scene.send(2, "BLPOP jobs 0"), scene.send(2, "XREAD BLOCK 0 STREAMS events $")]
    scene.run(0.5)
    assert scene.ask(0, CHANGE, CHANGE) == [OK, OK]
    scene.wait_until(lambda: not any(each.waiting for each in blocked))
    assert all("BUSY" in str(each.replies) for each in blocked)
    assert scene.ask(1, SCRIPT) == [1]
    scene.wait_for_rest()
    assert scene.ask(2, "MGET a b", "DEL a b") == [[b"1", b"1"], 2]
    assert not is_distributed(scene)
    assert "only change to `no`" in str(scene.ask(0, "CONFIG SET cluster-enabled yes")[0])
    assert scene.ask(2, "CONFIG SET db0-consistency linearizable", SCRIPT) == [OK, 1]


def test_transactions_that_began_before_the_change_lose_no_write():
    scene = Scene()
    assert scene.ask(1, "WATCH k") == [OK]
    scene.ask(2, "MULTI", "SET queued 1")
    assert scene.ask(0, CHANGE, "SET k theirs") == [OK, OK]
    assert scene.ask(1, "MULTI", "SET k mine", "EXEC")[2] != [OK]
    is_done = scene.ask(2, "EXEC") == [[OK]]
    assert scene.ask(0, "MGET k queued", "DBSIZE") == [[b"theirs", b"1" if is_done else None], 1 + is_done]


def test_refusals_name_their_cause_and_keep_the_format():
    scene = Scene(first_format=8)

    def refusal(line=CHANGE):
        text = str(scene.ask(0, line)[0])
        assert "argument 'cluster-enabled'" in text
        return text

    assert "with other directives" in refusal(f"{CHANGE} read-quorum 1")
    assert scene.ask(0, "SET k v") == [OK]
    assert "cluster-enabled can only change while it is empty" in refusal()
    assert scene.ask(0, "DEL k", "CONFIG SET db0-consistency linearizable") == [1, OK]
    assert "has shards" in refusal()
    assert scene.ask(0, "CONFIG SET db0-consistency available", "CONFIG SET hold-format yes") == [OK, OK]
    scene.wait_for_rest()
    assert "needs format 9" in refusal()
    assert scene.node(0).cluster.ring.format == 8
    assert scene.ask(0, "CONFIG SET hold-format no", "RESPKV FORMAT 9") == [OK, OK]
    scene.process(2).kill()
    assert "all members must be up to change cluster-enabled" in refusal()
    assert scene.ask(0, "SET k v") == [OK]


def test_the_change_switches_the_format():
    scene = Scene(first_format=8)
    assert scene.ask(0, CHANGE, SCRIPT) == [OK, 1]
    assert {node.cluster.ring.format for _, node in scene.world.nodes()} == {9}


PHASES = {
    "close": lambda scene, sent: is_action(sent, Action.CLOSE),
    "drain": lambda scene, sent: is_action(sent, Action.UNBLOCK),
    "seal": lambda scene, sent: is_action(sent, Action.SEAL),
    "prepare": lambda scene, sent: sent.rpc == VOTE.name,
    "accept": lambda scene, sent: sent.rpc == VOTE.name and bool(argument_of(sent, VOTE).ring),
    "confirm": lambda scene, sent: not scene.node(0).cluster.is_distributed,
}


@pytest.mark.parametrize("victims", [[0], [1], [0, 1, 2, 3]], ids=["coordinator", "member", "all"])
@pytest.mark.parametrize("phase", PHASES)
def test_a_crash_in_any_phase_loses_no_acknowledged_write(phase, victims):
    scene = BallotScene(nodes=4, directives={"appendfsync": "always"})
    # Node 1 misses this phase, which the others go through.
    trap = scene.trap(lambda sent: sent.target == 1 and PHASES[phase](scene, sent))
    scene.send(0, CHANGE)
    scene.wait_until(lambda: trap.caught, step_s=0.0002, within_s=2.0)
    trap.remove()
    for index in victims:
        scene.process(index).kill(power_lost=True)
    scene.run(0.2)
    for index in victims:
        scene.process(index).start()
    written = []
    # The first writes meet nodes that do not know the outcome yet.
    for number in range(12):
        scene.run(0.05)
        if number == 8:
            scene.wait_until(lambda: not any(node.linearizable.closings.closed for _, node in scene.world.nodes()))
            scene.wait_for_rest()
        if scene.ask(number % 4, f"SET k{number} v") == [OK]:
            written.append(f"k{number}")
    assert written[-4:] == ["k8", "k9", "k10", "k11"]
    assert [scene.ask(index, f"EXISTS {' '.join(written)}") for index in range(4)] == [[len(written)]] * 4
    assert ("CROSSSLOT" in str(scene.ask(1, SCRIPT)[0])) == is_distributed(scene)
    assert scene.ask(2, "FLUSHDB", CHANGE, SCRIPT) == [OK, OK, 1]


def test_moments_before_and_after_the_change_are_restored_from_a_base_before_it():
    scene = Scene(nodes=4)
    archive, moments = Archive(scene.world, random.Random(1)), []
    scene.run(2.0)
    for lines in (["SET before 1"], ["DEL before", CHANGE], ["SET after 1"]):
        assert all(reply in {OK, 1} for reply in scene.ask(0, *lines))
        scene.run(0.1)
        moments.append((archive.now(), scene.world.schedule.now))
        scene.run(0.1)
    backup = Backups(scene.world).back_up(scene.process(1))
    restored = [archive.restore(moment, began=began) for moment, began in moments]
    assert [list(each.values) for each in (*restored, backup)] == [[(0, b"before")], [], *[[(0, b"after")]] * 2]
    assert [each.cut.ring.is_distributed for each in restored] == [True, False, False]


def test_status_names_both_remedies_while_scripts_are_refused():
    scene = Scene(directives={"db2-consistency": "linearizable"})

    def shown():
        scene.run(4.0)
        status = msgspec.json.decode(scene.ask(0, "RESPKV STATUS")[0], type=Status)
        return "".join(line.plain for line in warnings(status) if "CROSSSLOT" in line.plain)

    assert "CROSSSLOT" in str(scene.ask(1, "MOVE k 2")[0])
    assert not shown()
    listing, reset = "EVAL return(redis.call('KEYS','*')) 0", "CONFIG RESETSTAT"
    for script, ending in ((SCRIPT, reset), (listing, reset), ("EVAL return(1) 2 a b", CHANGE)):
        refusal = str(scene.ask(1, script)[0])
        assert all(remedy in refusal for remedy in ("redis://HOST:PORT/1", CHANGE))
        text = shown()
        assert text.startswith("[INFO]")
        assert all(part in text for part in (scene.process(1).me[:8], "redis://HOST:PORT/1", CHANGE))
        assert scene.ask(1, ending) == [OK]
        assert not shown()
