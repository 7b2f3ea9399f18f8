"""A linearizable database goes on while the replica that should lead it lacks part of a large collection."""

from __future__ import annotations

import pytest

from respkv.databases import key_of_group
from respkv.datatypes.elements import sections
from respkv.repair.anti_entropy import collection_sync
from respkv.simulation.clients import Reader
from tests.simulation.ballot_scene import PREFIX, BallotScene, Message
from tests.simulation.scene import Scene

PAUSE_S_MAX = 0.4


@pytest.fixture(autouse=True)
def _small_sections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)


def is_sync(message: Message) -> bool:
    return message.rpc == collection_sync.DIVIDE.name


class Queue:
    """A list with consecutive numbers, and a client of a node that is no replica."""

    def __init__(self, **scenario) -> None:
        self.scene = scene = BallotScene(**{"nodes": 4, "directives": {"anti-entropy-interval": "60"}} | scenario)
        self.outsider = min(set(range(len(scene.world.processes))) - set(scene.replicas))
        self._client: Reader = scene.begin(self.outsider)
        self._popped, self._pushed = 0, 50
        assert scene.call(self.outsider, "RPUSH q " + " ".join(map(str, range(50)))) == 50
        scene.rest()

    def work(self, seconds: float) -> None:
        """Push and pop for a while, without an error or a long pause."""
        schedule = self.scene.world.schedule
        end = schedule.now + seconds
        while (began := schedule.now) < end:
            replies = self._client.ask([b"RPUSH", b"q", b"%d" % self._pushed], [b"LPOP", b"q"])
            assert replies == [51, b"%d" % self._popped]
            assert schedule.now - began < PAUSE_S_MAX
            self._pushed, self._popped = self._pushed + 1, self._popped + 1
            self.scene.run(0.05)

    def leaders(self) -> list[int]:
        return [process.index for process, node in self.scene.world.nodes() if node.linearizable.leaderships.led()]

    def leave_behind(self, *indexes: int) -> None:
        """Let replicas miss some writes."""
        trap = self.scene.trap(lambda sent: sent.target in indexes and sent.rpc == "ballot")
        self.work(0.3)
        trap.remove()


@pytest.mark.slow
@pytest.mark.parametrize("is_orderly", [True, False])
def test_a_node_that_returns_leads_only_when_it_has_caught_up(is_orderly):
    queue = Queue()
    scene, (first, second, _) = queue.scene, queue.scene.replicas
    syncs = scene.trap(is_sync)
    if is_orderly:
        scene.process(first).terminate(restart_after_s=2.0)
    else:
        scene.process(first).kill()
        scene.run(0.5)
        scene.world.schedule.after(2.0, scene.process(first).start)
    queue.work(4.0)
    assert queue.leaders() == [second]
    syncs.deliver()
    for _ in range(30):
        if queue.leaders() != [first]:
            queue.work(1.0)
    assert queue.leaders() == [first]
    queue.work(0.5)
    assert scene.node(first).linearizable.leaderships.takeovers_total == 2


@pytest.mark.slow
def test_replicas_that_are_behind_are_passed_over_when_the_leader_dies():
    queue = Queue(count=5, nodes=6)
    scene, (first, second, third, fourth, _) = queue.scene, queue.scene.replicas
    scene.trap(is_sync)
    queue.leave_behind(second, third)
    scene.process(first).kill()
    scene.run(0.5)
    queue.work(1.0)
    assert queue.leaders() == [fourth]


@pytest.mark.slow
def test_a_replica_that_is_behind_is_passed_over_when_a_move_makes_it_the_first():
    queue = Queue()
    scene, (first, second, third) = queue.scene, queue.scene.replicas

    def has_moved() -> bool:
        return scene.process(first).me not in scene.node(third).cluster.ring.holders

    scene.trap(lambda sent: is_sync(sent) and has_moved())
    scene.trap(lambda sent: sent.target == third and sent.rpc == "ballot" and not has_moved())
    assert scene.ask(first, f"RESPKV LEAVE {scene.process(first).me}") == [b"OK"]
    while not has_moved():
        queue.work(0.3)
    queue.work(1.0)
    assert scene.world.primaries(PREFIX)[0].index == third
    assert queue.leaders() == [second]


@pytest.mark.slow
def test_without_a_deputy_only_the_commands_on_the_collection_fail_and_hold_up_others_once():
    queue = Queue()
    scene, (first, second, third) = queue.scene, queue.scene.replicas
    syncs = scene.trap(is_sync)
    scene.node(third).linearizable.leaderships._of(2)._abstention.follow("a test says so", applies=True)
    queue.leave_behind(second)
    scene.process(first).kill()
    scene.run(0.5)
    assert scene.call(queue.outsider, "LLEN q") == "NOQUORUM"
    began = scene.world.schedule.now
    assert scene.end(scene.begin(queue.outsider, "LLEN q", "INCR n")) == ["NOQUORUM", 1]
    assert scene.world.schedule.now - began < 0.1
    syncs.deliver()
    scene.wait_until(lambda: scene.call(queue.outsider, "LLEN q") == 50)


@pytest.mark.slow
def test_a_leader_whose_clock_is_wrong_lets_the_next_one_lead():
    queue = Queue()
    scene, (first, second, _) = queue.scene, queue.scene.replicas
    # A larger error would make the node adopt the time of the others.
    assert scene.ask(first, "CONFIG SET max-clock-skew 200") == [b"OK"]
    scene.skew(first, -800)
    scene.wait_until(lambda: scene.node(first).clock_watch.is_off, step_s=0.1)
    scene.run(0.5)
    queue.work(0.2)
    assert queue.leaders() == [second]
    scene.skew(first, 800)
    scene.wait_until(lambda: queue.leaders() == [first])


@pytest.mark.slow
def test_a_takeover_does_not_expire_the_key_with_the_empty_name_by_an_outdated_copy():
    """Internal commands use that key to find the leader, which does not read it from a majority for them."""
    scene = Scene(nodes=3, linearizable=2, directives={"anti-entropy-interval": "0", "max-hint-window": "1"})
    leader, other, _ = scene.world.primaries(key_of_group(2))
    client = scene.send(other.index, "SELECT 2")
    scene.run(0.1)
    assert client.ask([b"SET", b"", b"v", b"PX", b"8000"]) == [b"OK"]
    scene.run(2)
    leader.kill()
    scene.run(5)
    assert client.ask([b"PERSIST", b""]) == [1]
    scene.run(4)
    leader.start()
    scene.run(15)
    assert client.ask([b"GET", b""]) == [b"v"]
