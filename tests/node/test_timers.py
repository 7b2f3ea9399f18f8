"""When a node wants its next turn, and when it looks at its timers."""

from __future__ import annotations

import math

import pytest

from respkv.node import turns
from respkv.node.node import ASK_ALL_S, LOOK_S
from tests.support.harness import World, packed


@pytest.mark.slow
def test_a_frame_that_is_held_for_a_closed_link_does_not_keep_the_node_busy() -> None:
    world = World(2, write_quorum="one", read_quorum="one")
    client = world.connect(0)
    client.ask("SET a 1")
    world.run(0.5)
    node, now = world.processes[0].node, world.now
    wall_ms = world.wall_ms
    for _ in range(2):
        now += 0.0003
        node.turn(now, wall_ms, [(turns.CLIENT_DATA, client.client_id, packed("SET k v"))])
    node.turn(now, wall_ms, [turns.PeerClosed(world.processes[1].address.node, "refused")])
    turns_count = 0
    end = now + 1
    while now < end:
        now = max(node.wake_at(), now + 0.0001)
        node.turn(now, wall_ms + round((now - end + 1) * 1000), [])
        turns_count += 1
    assert turns_count < 200


@pytest.mark.slow
def test_requests_time_out_while_the_node_never_waits() -> None:
    world = World(3, request_timeout="20")
    client, other = world.connect(0), world.connect(0)
    node = world.processes[0].node
    for trial in range(10):
        # The node may be about to look at its timers, or not for a while.
        world.run(0.5 + 0.0137 * trial)
        began = now = world.now
        node.wake_at()
        data, replies = [(turns.CLIENT_DATA, client.client_id, packed("GET a"))], b""
        while not replies and now < began + 1:
            out = node.turn(now, world.wall_ms + int((now - began) * 1000), data)
            replies = b"".join(b"".join(found) for client_id, found in out.replies if client_id == client.client_id)
            data = [(turns.CLIENT_DATA, other.client_id, packed("PING"))]
            now += 0.0001
        assert replies.startswith(b"-TIMEOUT")
        assert now < began + 0.025


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_hash_trees_take_in_changes_once_there_are_no_clients(nodes: int) -> None:
    world = World(nodes, anti_entropy_interval="0")
    client = world.connect()
    for _ in range(30):
        client.ask(*[f"SET {number} v" for number in range(500)])
        world.run(0.1)
    changes = [process.node.store.tree_changes for process in world.processes]
    assert all(each.count() == 500 for each in changes)
    world.run(3.0)
    assert not any(each.count() for each in changes)


@pytest.mark.slow
def test_hash_trees_follow_clients_while_partitions_move() -> None:
    world = World(4, anti_entropy_interval="0")
    client = world.connect()
    waiting: dict[bool, list[int]] = {False: [], True: []}
    for round_number in range(60):
        if round_number == 30:
            assert client.ask(f"RESPKV LEAVE {world.processes[3].address.node}").startswith(b"+OK")
        client.ask(*[f"SET {number} v" for number in range(500)])
        world.run(0.1)
        node = world.processes[0].node
        waiting[bool(node.cluster.ring.stage)].append(node.store.tree_changes.count())
    assert min(waiting[False][-3:]) > 300
    # The trees are brought up to date in every second round.
    assert min(waiting[True][-3:]) == 0


def test_an_idle_node_wakes_only_for_gossip() -> None:
    world = World(1)
    world.run(10.0)
    node, now, wakes = world.processes[0].node, world.now, 0
    while (now := node.wake_at()) < world.now + 10:
        node.turn(now, world.wall_ms + round((now - world.now) * 1000), [])
        wakes += 1
    assert wakes <= 55


def test_a_pause_ends_in_time_for_the_timeout_of_a_request() -> None:
    world = World(3, request_timeout="20", speculative_retry="0")
    client = world.connect(0)
    world.run(0.5)
    node, began = world.processes[0].node, world.now
    node.turn(began, world.wall_ms, [(turns.CLIENT_DATA, client.client_id, packed("GET a"))])
    now, replies = began, b""
    while not replies and now < began + 1:
        now = max(node.pause_until(), now + 0.0001)
        out = node.turn(now, world.wall_ms + int((now - began) * 1000), [])
        replies = b"".join(b"".join(found) for _, found in out.replies)
    assert replies.startswith(b"-TIMEOUT")
    assert now < began + 0.0225


@pytest.mark.slow
def test_a_node_does_not_pause_between_the_steps_of_background_work() -> None:
    world = World(1)
    client = world.connect()
    client.ask(*[f"SET {number} v" for number in range(10_000)])
    node, now = world.processes[0].node, world.now + 0.01
    node.turn(now, world.wall_ms, [(turns.CLIENT_DATA, client.client_id, packed("FLUSHALL"))])
    steps_count = 0
    while node.flush.next_due() <= now:
        now += 0.005
        node.turn(now, world.wall_ms, [])
        if node.flush.next_due() <= now:
            assert node.pause_until() <= now
            steps_count += 1
    assert steps_count


class Alarm:
    """A task that notes when it runs, and how often it is asked."""

    def __init__(self) -> None:
        self.due = math.inf
        self.asked_count = 0

    def next_due(self) -> float:
        self.asked_count += 1
        return self.due

    def tick(self) -> None:
        self.due = math.inf


class BusyNode:
    """A node that never waits, with one more task."""

    STEP_S = 0.0005

    def __init__(self, *, is_awaited: bool) -> None:
        self.alarm, self._world = Alarm(), World(1)
        self._ping = (turns.CLIENT_DATA, self._world.connect().client_id, packed("PING"))
        self.node, self.now = self._world.processes[0].node, self._world.now
        self.node.tasks += (self.alarm,)
        self.node.awaited += (self.alarm,) * is_awaited

    def ask(self, line: str) -> None:
        assert self._world.connect().ask(line) == b"+OK\r\n"
        self._world.run(1.5)
        self.now = self._world.now

    def turn(self, *arrivals: turns.Arrival) -> None:
        self.now += self.STEP_S
        self.node.turn(self.now, self._world.wall_ms, [self._ping, *arrivals])

    def lateness_s(self, *, after_s: float) -> float:
        """Set the alarm, and return by how much it runs too late."""
        due = self.alarm.due = self.now + after_s
        while self.alarm.due == due and self.now < due + 1:
            self.turn()
        return self.now - due


@pytest.mark.parametrize(
    ("is_awaited", "after_s", "late_s_max"),
    [(False, 0.0, ASK_ALL_S + LOOK_S), (True, 0.0, LOOK_S), (False, 1.5 * ASK_ALL_S, LOOK_S)],
)
def test_tasks_run_in_time_while_the_node_never_waits(*, is_awaited: bool, after_s: float, late_s_max: float) -> None:
    busy = BusyNode(is_awaited=is_awaited)
    for trial in range(10):
        for _ in range(1 + 3 * trial):
            busy.turn()
        assert 0 <= busy.lateness_s(after_s=after_s) < late_s_max + 2 * busy.STEP_S


def test_a_busy_node_seldom_asks_all_tasks_unless_something_else_than_requests_arrives() -> None:
    busy = BusyNode(is_awaited=False)
    for _ in range(round(10 * ASK_ALL_S / busy.STEP_S)):
        busy.turn()
    assert 9 <= busy.alarm.asked_count <= 20
    for _ in range(5):
        busy.alarm.due = busy.now
        busy.turn(turns.ThreadEnded(lambda: None))
        for _ in range(round(LOOK_S / busy.STEP_S) + 1):
            busy.turn()
        assert busy.alarm.due == math.inf


@pytest.mark.slow
def test_a_busy_node_with_an_index_asks_its_task_at_each_look(monkeypatch: pytest.MonkeyPatch) -> None:
    busy = BusyNode(is_awaited=False)
    busy.ask("FT.CREATE idx SCHEMA title TEXT")
    assert busy.node.indexing.parts is not None
    busy.node.tasks = busy.node.tasks[:-1]
    monkeypatch.setattr(busy.node.indexing, "next_due", busy.alarm.next_due)
    monkeypatch.setattr(busy.node.indexing, "tick", busy.alarm.tick)
    for _ in range(10):
        assert busy.lateness_s(after_s=0.0) < LOOK_S + 2 * busy.STEP_S
