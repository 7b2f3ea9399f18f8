"""Blocked clients are served in the order of waiting while the leader of their key changes.

Earlier tests pushed long after the takeover, or at one fixed moment. Their nodes all gave up the leader at the same
time, no leader came back from a pause, and no client waited for several leaders.
"""

from __future__ import annotations

import random

import pytest

from respkv.leader.takeovers import DISPUTE_MAX_S
from tests.simulation.scene import Scene, both_ways

COMMANDS = ("BLPOP %s 0", "BLPOP %s 30", "BLMOVE %s moved LEFT LEFT 0", "BLPOP empty %s 0", "BLMPOP 0 1 %s LEFT")
ELEMENTS = [b"%d" % number for number in range(6)]
FAULTS = ("dies", "hangs", "is cut off", "pauses", "restarts", "returns", "wakes")


def change_leader(scene: Scene, fault: str, *, rng: random.Random, others: range) -> None:
    """Let something happen to node 0, and run until about the moment at which others notice it."""
    leader = scene.process(0)
    if fault in {"dies", "hangs", "is cut off"} and rng.random() < 0.6:
        # A node that was slow itself is more patient with others.
        pause_s = rng.uniform(0.2, 2.0)
        scene.process(rng.choice(others)).stop(pause_s)
        scene.run(pause_s + 0.1)
    noticed_s = 0.0
    match fault:
        case "dies":
            leader.kill()
        case "hangs" | "pauses":
            pause_s = 60.0 if fault == "hangs" else rng.uniform(2.3, 4.0)
            leader.stop(pause_s)
            noticed_s = rng.uniform(1.5, 2.5) if fault == "hangs" else pause_s - 0.3
        case "is cut off":
            scene.cut(*both_ways(0, *others))
            noticed_s = rng.uniform(1.5, 2.5)
        case "restarts":
            leader.kill()
            scene.run(rng.uniform(0.0, 0.5))
            leader.start()
        case "returns":
            leader.start()
        case _:
            noticed_s = 1.0
    scene.run(noticed_s + rng.uniform(0.0, 0.6))


def served(seed: int) -> list[object]:
    """Let five clients wait before the fault and one after it. Returns what they get of the elements 0 to 5."""
    rng = random.Random(seed)
    others = range(1, rng.choice((3, 5)))
    scene = Scene(nodes=others.stop, delay_s=(0.001, rng.choice((0.002, 0.02, 0.06))))
    key, fault = scene.key_of(primary=0), FAULTS[seed % len(FAULTS)]
    command = rng.choice(COMMANDS) % key
    if fault == "returns":
        scene.process(0).kill()
        scene.run(5.0)
    if fault == "wakes":
        scene.process(0).stop(8.0)
        scene.run(5.0)
    clients = []
    for _ in range(5):
        clients.append(scene.send(rng.choice(others), command))
        scene.run(0.4)
    change_leader(scene, fault, rng=rng, others=others)
    index = rng.choice(others)
    pushing = scene.send(index, f"RPUSH {key} 0 1 2 3 4 5")
    clients.append(scene.send(index, command))
    scene.wait_until(
        lambda: not any(client.waiting for client in clients) or pushing.replies[0] not in {None, 6}, within_s=8.0
    )
    assert pushing.replies == [6], "the push went to the former leader, so this seed tests nothing: choose another one"
    return [last_of(client.replies) for client in clients]


def last_of(reply: object) -> object:
    return last_of(reply[-1]) if isinstance(reply, list) else reply


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2 * len(FAULTS)))
def test_waiting_clients_are_served_in_order(seed: int) -> None:
    assert served(seed) == ELEMENTS


@pytest.mark.slow
def test_a_new_leader_serves_nobody_before_the_slowest_node_has_given_up_the_old_one() -> None:
    """A node that was paused itself is more patient with the silent leader, so the oldest wait moves last."""
    # Nodes of an earlier release have no verdicts, which would reach all of them at once.
    scene = Scene(nodes=5, newest_format=7, first_format=7)
    key = scene.key_of(primary=0)
    successor = successor_of(scene, key)
    patient = next(index for index in range(1, 5) if index != successor)
    clients = []
    for index in (patient, successor):
        clients.append(scene.send(index, f"BLPOP {key} 0"))
        scene.run(0.4)
    scene.process(patient).stop(1.5)
    scene.run(1.6)
    scene.process(0).stop(60.0)
    scene.wait_until(lambda: scene.node(successor).executor.leader_of(key.encode()) != scene.process(0).me, step_s=0.01)
    assert scene.ask(successor, f"RPUSH {key} 0 1") == [2]
    scene.run(0.3)
    assert scene.node(patient).executor.leader_of(key.encode()) == scene.process(0).me
    scene.wait_until(lambda: not any(client.waiting for client in clients), within_s=8.0)
    assert [last_of(client.replies) for client in clients] == ELEMENTS[:2]


@pytest.mark.slow
@pytest.mark.sources
def test_a_new_client_does_not_overtake_a_wait_that_is_being_renewed() -> None:
    scene = Scene(nodes=3)
    key = scene.key_of(primary=0)
    older, waits = scene.send(1, f"BLPOP {key} 0"), scene.node(0).executor.waits._waits
    scene.wait_until(lambda: any(each.is_away for each in waits.on(key.encode())), step_s=0.0005)
    # The leader has asked for the renewal. A pause of the client's node delays it.
    scene.process(1).stop(0.2)
    newer = scene.send(0, f"RPUSH {key} 0 1", f"BLPOP {key} 0")
    scene.wait_until(lambda: not older.waiting and not newer.waiting, step_s=0.01)
    assert [last_of(older.replies), last_of(newer.replies)] == ELEMENTS[:2]


@pytest.mark.slow
@pytest.mark.parametrize("is_cut_off", [False, True])
def test_a_leader_that_was_given_up_takes_nothing_for_the_waits_that_it_had(*, is_cut_off: bool) -> None:
    """It sent the element in answer to a call that had failed long ago."""
    scene = Scene(nodes=3)
    key = scene.key_of(primary=0)
    client = scene.send(1, f"BLPOP {key} 0")
    scene.run(0.1)
    if is_cut_off:
        scene.cut(*both_ways(0, 1, 2))
    else:
        scene.process(0).stop(5.0)
    scene.run(4.5)
    scene.ask(1, f"RPUSH {key} 0")
    scene.wait_until(lambda: not client.waiting, step_s=0.01)
    if is_cut_off:
        scene.mend(*both_ways(0, 1, 2))
    scene.run(3.0)
    assert scene.ask(0, f"RPUSH {key} 0", f"LLEN {key}") == [1, 1]


@pytest.mark.slow
def test_waits_from_the_other_side_of_a_cut_are_served_in_order() -> None:
    """The links of the other side's leader return last. Its waits were served after those of the other nodes."""
    scene = Scene(nodes=5, delay_s=(0.001, 0.02))
    key, clients = scene.key_of(primary=0), []
    successor = successor_of(scene, key)
    near = next(index for index in range(1, 5) if index != successor)
    far = [index for index in range(1, 5) if index != near]
    # Otherwise the first leader would be unfit until all links are back.
    scene.pose_as_earlier_release(0)
    scene.cut(*both_ways(0, *far), *both_ways(near, *far))
    scene.run(6.0)
    for index in far * 2:
        clients.append(scene.send(index, f"BLPOP {key} 0"))
        scene.run(0.2)
    assert scene.ask(0, f"RPUSH {key} 0 1 2 3 4 5") == [6]
    early = [index for index in far if index != successor]
    scene.mend(*both_ways(0, *early), *both_ways(near, *early))
    executors = [scene.node(index).executor for index in early]
    scene.wait_until(lambda: {each.leader_of(key.encode()) for each in executors} == {scene.process(0).me}, step_s=0.01)
    scene.run(1.0)
    scene.mend(*both_ways(successor, 0, near))
    scene.run(5.0)
    assert [last_of(client.replies) for client in clients] == ELEMENTS


@pytest.mark.slow
def test_a_node_that_returns_does_not_delay_the_waits_of_others() -> None:
    scene = Scene(nodes=5)
    key = scene.key_of(primary=0, without=4)
    scene.cut(*both_ways(4, 0, 1, 2, 3), breaks=True)
    scene.run(9.0)
    assert scene.ask(1, f"RPUSH {key} 0") == [1]
    scene.mend(*both_ways(4, 0), breaks=True)
    scene.wait_until(lambda: scene.process(4).me in scene.node(0).coordinator.table.usable, step_s=0.01)
    client = scene.send(1, f"BLPOP {key} 0")
    # The nodes never agree, so collecting would take four seconds. One version check may time out on the new link.
    scene.run(1.5)
    assert last_of(client.replies) == ELEMENTS[0]


@pytest.mark.slow
def test_waits_keep_their_order_if_the_replicas_do_not_answer_for_a_moment() -> None:
    """The first client got an error. This happens to a leader that wakes just when its peers dial it again."""
    scene = Scene(nodes=5)
    key = scene.key_of(primary=0)
    replicas = [primary.index for primary in scene.world.primaries(key.encode())[1:]]
    index = next(index for index in range(1, 5) if index not in replicas)
    assert scene.ask(index, f"RPUSH {key} 0 1") == [2]
    silent = [(replica, 0) for replica in replicas]
    scene.cut(*silent, breaks=True)
    first = scene.send(index, f"BLPOP {key} 0")
    scene.run(0.2)
    scene.mend(*silent, breaks=True)
    second = scene.send(index, f"BLPOP {key} 0")
    scene.wait_until(lambda: first.replies[0] and second.replies[0], within_s=6.0)
    assert [last_of(first.replies), last_of(second.replies)] == ELEMENTS[:2]


def test_a_short_timeout_does_not_end_before_a_leader_has_looked() -> None:
    """It returned nil although the list had elements.

    Other tests of silent leaders wait for long, or for an empty list.
    """
    scene = Scene(nodes=3)
    key = scene.key_of(primary=0)
    assert scene.ask(1, f"RPUSH {key} 0") == [1]
    scene.process(0).stop(60.0)
    assert scene.ask(1, f"BLPOP {key} 0.1") == [[key.encode(), b"0"]]


@pytest.mark.slow
def test_busy_consumers_of_several_queues_leave_no_key_reserved() -> None:
    """A wait survived its release while it was held, and reserved its key for nobody.

    Other tests have one producer at a time.
    """
    scene, rng = Scene(nodes=3, delay_s=(0.0005, 0.004)), random.Random(0)
    keys = [scene.key_of(primary=index) for index in range(3)]
    consumers = [scene.send(index % 3, *[f"BRPOP {' '.join(keys)} 0"] * 12) for index in range(10)]
    for number in range(120):
        scene.send(number % 3, f"LPUSH {rng.choice(keys)} {number}")
        scene.run(rng.uniform(0.0, 0.008))
    scene.run(1.0)
    assert not any(consumer.waiting for consumer in consumers)
    assert not any(node.executor.reservations.reserved for _, node in scene.world.nodes())


def successor_of(scene: Scene, key: str) -> int:
    return scene.world.primaries(key.encode())[1].index


@pytest.mark.slow
def test_a_leader_with_which_others_never_agree_serves_waiting_clients_in_the_end() -> None:
    scene = Scene(nodes=5)
    key = scene.key_of(primary=0)
    successor = successor_of(scene, key)
    scene.cut(*both_ways(0, successor), breaks=True)
    scene.wait_until(lambda: scene.node(successor).executor.leader_of(key.encode()) != scene.process(0).me, step_s=0.01)
    # While there is nothing to take, a timeout ends in time.
    early = scene.send(successor, f"BLPOP {key} 0.1")
    scene.run(0.2)
    assert not early.waiting
    client = scene.send(successor, f"RPUSH {key} 0", f"BLPOP {key} 0.1")
    scene.run(DISPUTE_MAX_S + 1.0)
    assert client.replies == [1, [key.encode(), b"0"]]
