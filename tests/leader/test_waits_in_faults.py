"""Blocking commands while a link loses replies, a node hangs, or a leader is fenced and returns."""

from __future__ import annotations

import pytest

from tests.simulation.scene import Scene


def lose_replies(scene: Scene) -> None:
    """Let the link from n0 to n1 lose everything for a moment, and then be reset."""
    link = scene.process(0).links[scene.process(1).me]
    link.broken = True
    scene.run(0.25)
    scene.world.network.close(link, "reset by peer")


@pytest.mark.slow_cases
@pytest.mark.parametrize("command", ["BLPOP %s 0.2", "XREAD BLOCK 200 STREAMS %s 0"])
@pytest.mark.parametrize(("is_told", "within_s"), [(True, 1.2), (False, 3.0)])
def test_a_short_wait_ends_soon_if_its_reply_is_lost(command: str, *, is_told: bool, within_s: float) -> None:
    """A leader of 0.7.0 does not tell which waits it has answered."""
    scene = Scene(nodes=3)
    key = scene.key_of(primary=0)
    if not is_told:
        scene.node(0).forwarding.on_waits_answered = None
    client = scene.send(1, command % key)
    scene.run(0.05)
    lose_replies(scene)
    scene.wait_until(lambda: not client.waiting, within_s=within_s, step_s=0.05)
    assert client.replies == [None]
    assert scene.ask(0, f"RPUSH {key} 0", f"LLEN {key}") == [1, 1]


@pytest.mark.slow
@pytest.mark.parametrize("has_offer", [False, True])
def test_a_queue_goes_on_while_the_node_of_a_worker_hangs(*, has_offer: bool) -> None:
    scene = Scene(nodes=5)
    key, other = scene.key_of(primary=0, without=4), scene.key_of(primary=1, without=4)
    workers = []
    for index in (4, 4, 2):
        workers.append(scene.send(index, f"BRPOP {key} {other} 0"))
        scene.run(0.05)
    scene.process(4).stop(2.0)  # After a longer pause, it would close its workers.
    scene.run(0.0 if has_offer else 1.0)
    assert scene.ask(0, f"LPUSH {key} 0") == [1]
    scene.wait_until(lambda: not workers[2].waiting, within_s=1.1 if has_offer else 0.1, step_s=0.01)
    assert workers[2].replies == [[key.encode(), b"0"]]
    scene.run(3.5)
    scene.ask(0, f"LPUSH {key} 1 2")
    scene.wait_until(lambda: not any(each.waiting for each in workers), within_s=1.5, step_s=0.05)
    assert {str(each.replies) for each in workers[:2]} == {str([[key.encode(), job]]) for job in (b"1", b"2")}


@pytest.mark.slow
def test_an_element_is_not_popped_while_a_node_that_hangs_is_moving_it() -> None:
    scene = Scene(nodes=5)
    key, other = scene.key_of(primary=0, without=4), scene.key_of(primary=1, without=4)
    scene.ask(0, f"RPUSH {key} 0 1")
    mover = scene.send(4, f"LMOVE {key} {other} LEFT LEFT")
    scene.wait_until(lambda: scene.node(0).executor.reservations.reserved, step_s=0.00002)
    scene.process(4).stop(1.5)
    assert scene.ask(2, f"LPOP {key}") == [b"1"]
    scene.wait_until(lambda: not mover.waiting, step_s=0.05)
    assert scene.ask(2, f"LRANGE {other} 0 -1") == [[b"0"]]


@pytest.mark.slow
@pytest.mark.parametrize("consistency", ["available", "linearizable"])
@pytest.mark.parametrize(
    "command", ["BLPOP q 0", "BLMOVE q done LEFT LEFT 0", "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS q >"]
)
def test_waits_keep_their_order_through_a_verdict_and_a_probation(consistency: str, command: str) -> None:
    scene = Scene(nodes=3, directives={"db2-consistency": consistency})
    leader, *others = (each.index for each in scene.world.primaries_of(scene.node(0).store.layout.first(2)))
    is_stream = command.startswith("X")
    if is_stream:
        scene.ask(leader, "SELECT 2", "XGROUP CREATE q g 0 MKSTREAM")
    scene.process(leader).stop(1.5)
    clients = []
    for number in range(4):
        scene.run(0.9 if number == 0 else 0.05)
        clients.append(scene.send(others[number % 2], "SELECT 2", command))
    for numbers in ((0, 1), (2, 3)):
        pushes = [f"XADD q * f job{number}" if is_stream else f"RPUSH q job{number}" for number in numbers]
        scene.ask(others[0], "SELECT 2", *pushes)
        scene.run(1.0)
        assert all(f"job{number}" in str(clients[number].replies) for number in numbers)
        scene.wait_until(lambda: not scene.node(others[0]).membership.fitness.unfit, step_s=0.01)
