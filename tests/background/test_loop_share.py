"""Background work gets its share of the event loop on a saturated node, and takes nothing from a node that is not."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from respkv.background.loop_share import OWED_S_MAX, STARTUP_SCAN_SHARE, USUAL_SHARE, LoopShare
from respkv.node import turns
from respkv.node.upkeep.reloading import reload
from respkv.storage import store_loading
from respkv.transport.steps import Steps, Until
from respkv.versions import records
from tests.coordinator.lab import ACTOR
from tests.support.harness import World

CLIENT_TURN_S, STEP_S = 0.1, 0.0005
LONE_COUNT = 500
IsDone = Callable[[], bool]


def background_ratio(*, clients_s: float, idle_s: float, is_scanning: bool) -> float:
    share, now, given_s = LoopShare(), 0.0, 0.0
    for _ in range(50_000):
        now += idle_s + clients_s
        owed_s = share.take(now, clients_s=clients_s, is_scanning=is_scanning)
        now, given_s = now + owed_s, given_s + owed_s
        share.paid(now)
    return given_s / now


@pytest.mark.slow_cases
@pytest.mark.parametrize("clients_s", [0.0005, 0.004, 0.1])
@pytest.mark.parametrize(("is_scanning", "expected"), [(False, USUAL_SHARE), (True, STARTUP_SCAN_SHARE)])
def test_the_share_does_not_depend_on_the_length_of_turns(clients_s, is_scanning, expected):
    ratio = background_ratio(clients_s=clients_s, idle_s=0.0, is_scanning=is_scanning)
    # However long their turn was, clients wait for at most `OWED_S_MAX`.
    assert ratio == pytest.approx(min(expected, OWED_S_MAX / (OWED_S_MAX + clients_s)), rel=0.02)


@pytest.mark.parametrize(("is_scanning", "idle_s"), [(False, 0.0002), (True, 0.0006)])
def test_clients_that_leave_some_time_free_are_never_held_up(is_scanning, idle_s):
    assert background_ratio(clients_s=0.001, idle_s=idle_s, is_scanning=is_scanning) == 0


@pytest.mark.parametrize(("clients_s", "owed_s"), [(0.1, 0.0), (0.5, OWED_S_MAX), (5.0, 0.0)])
def test_a_single_long_turn_holds_up_the_sockets_briefly_or_not_at_all(clients_s, owed_s):
    assert LoopShare().take(10.0, clients_s=clients_s, is_scanning=True) == owed_s


def saturate(world: World, is_done: IsDone, *, within_s: float) -> bool:
    """Run the first node as the reactor does if a write is waiting whenever it looks, and takes `CLIENT_TURN_S`."""
    process, client, share, end = world.processes[0], world.connect(), LoopShare(), world.now + within_s
    node = process.node

    def spend(seconds: float) -> None:
        until = world.now + seconds
        while world.now < until:
            world.now = min(world.now + 0.01, until)
            world.step(busy=process)

    while not is_done() and world.now < end:
        client.post("SET busy 1")
        spend(CLIENT_TURN_S)
        until = world.now + share.take(world.now, clients_s=CLIENT_TURN_S, is_scanning=node.startup_scan.is_under_way)
        while world.now < until and (node.rows.scanned or node.has_background_work(world.now)):
            unread = [each for each in process.arrivals if not isinstance(each, turns.Scanned)]
            process.arrivals = [each for each in process.arrivals if isinstance(each, turns.Scanned)]
            process.turn(is_background=True)
            process.arrivals[:0] = unread
            spend(STEP_S)
        share.paid(world.now)
    return is_done()


def fill(world: World, command: str, count: int) -> None:
    client = world.connect()
    for first in range(0, count, 500):
        assert b"-" not in client.ask(*[command.format(number) for number in range(first, first + 500)])


def startup_scan() -> tuple[World, IsDone]:
    world = World()
    fill(world, "SET k{} v", 2000)
    world.processes[0].flush_to_tables()
    store = world.nodes[0].store
    store_loading.begin_startup_scan(store, list(range(world.ring.size)))
    return world, lambda: not store.residency.unread


def reloading() -> tuple[World, IsDone]:
    world = World(ring_size=16)
    fill(world, "SET k{} v", 2000)
    world.processes[0].flush_to_tables()
    node, ended = world.nodes[0], []
    node.operations.start(reload(node.local, node.statistics), on_done=ended.append)
    return world, lambda: bool(ended)


def expiry() -> tuple[World, IsDone]:
    world = World()
    fill(world, "SET k{} v PX 1000", 4000)
    world.now += 1
    return world, lambda: world.nodes[0].store.keys_count() <= 1


def reaping() -> tuple[World, IsDone]:
    world = World(tombstone_grace="1")
    fill(world, "SET k{} v", 2000)
    fill(world, "DEL k{}", 2000)
    return world, lambda: world.nodes[0].reaper.reaped_total >= 2000


def indexing() -> tuple[World, IsDone]:
    world = World()
    fill(world, "HSET k{0} n {0}", 3000)
    assert world.connect().ask("FT.CREATE numbers SCHEMA n NUMERIC") == b"+OK\r\n"
    return world, lambda: not any(world.nodes[0].indexing.unready())


def join_and_cleanup() -> tuple[World, IsDone]:
    world = World(ring_size=16)
    fill(world, "SET k{} v", 2000)
    stores = [world.nodes[0].store, world.add(replication_factor="1").node.store]
    return world, lambda: stores[1].keys_count() > 0 and sum(store.keys_count() for store in stores) <= 2001


def write_on_first_node_only(world: World) -> list[bytes]:
    """Return [key, record, ...] of what the second node lacks."""
    node, pairs = world.nodes[0], []
    for number in range(LONE_COUNT):
        key, record = b"k%d" % number, records.string(b"v", stamp=node.clock.last, actor=ACTOR)
        node.store.merge(node.store.partition(key), key, record)
        pairs += (key, record)
    return pairs


def hints() -> tuple[World, IsDone]:
    world = World(2, anti_entropy_interval="0")
    world.nodes[0].hints.add(world.nodes[1].me, write_on_first_node_only(world), world.now)
    return world, lambda: world.nodes[1].store.keys_count() > LONE_COUNT


def anti_entropy() -> tuple[World, IsDone]:
    world = World(2, ring_size=16, anti_entropy_interval="1")
    write_on_first_node_only(world)
    return world, lambda: world.nodes[1].store.keys_count() > LONE_COUNT


@pytest.mark.slow
@pytest.mark.parametrize(
    ("begin", "within_s"),
    [
        # One step after each turn of the clients would take twice as long, or more.
        (startup_scan, 1),
        (expiry, 0.8),
        (indexing, 1),
        # These wait for a load, a peer or a timer after each step, and so for the next turn of the clients.
        (reloading, 10),
        (reaping, 20),
        (hints, 10),
        (anti_entropy, 30),
        (join_and_cleanup, 20),
    ],
)
def test_each_task_ends_on_a_saturated_node(begin, within_s):
    world, is_done = begin()
    assert not is_done()
    assert saturate(world, is_done, within_s=within_s)


def test_nothing_times_out_while_the_sockets_are_unread():
    world, found = World(), []

    def waiter() -> Steps:
        found.append((yield Until(lambda: False, world.now + 0.01)))
        return b""

    world.nodes[0].operations.start(waiter())
    world.now += 0.1
    world.processes[0].turn(is_background=True)
    assert found == []
    world.processes[0].turn()
    assert found == [False]


@pytest.mark.parametrize(("is_urgent", "rests_count"), [(False, 2), (True, 1)])
def test_only_urgent_work_does_not_pause_beside_clients(is_urgent, rests_count):
    world = World(1)
    client = world.connect()
    for _ in range(15):
        client("SET", "k", "v")
        world.run(0.1)
    background = world.nodes[0].background
    assert background.pace().is_sparing
    assert len(list(background.step(is_urgent=is_urgent))) == rests_count
