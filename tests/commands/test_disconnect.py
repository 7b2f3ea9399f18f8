"""RESPKV DISCONNECT closes the connections of a user on all nodes that it reaches."""

from __future__ import annotations

import pytest

from tests.simulation.scene import Scene, both_ways

pytestmark = pytest.mark.slow


def logged_in(scene):
    """Return a connection of the user at each node."""
    assert scene.ask(0, "ACL SETUSER shop on >leaked +@all") == [b"OK"]
    scene.wait_for_one_config()
    thieves = [scene.send(index, "AUTH shop leaked") for index in range(len(scene.world.nodes()))]
    scene.run(0.1)
    assert [each.replies for each in thieves] == [[b"OK"]] * len(thieves)
    return thieves


@pytest.mark.parametrize("scenario", [{"nodes": 3}, {"regions": "eu eu us"}, {"directives": {"cluster-enabled": "no"}}])
def test_all_nodes_close_them_except_that_of_the_caller(scenario):
    scene = Scene(**scenario)
    thieves, other = logged_in(scene), scene.send(1, "PING")
    replies, took_s = scene.timed(0, "AUTH shop leaked", "RESPKV DISCONNECT shop", "PING")
    assert (replies, took_s < 1) == ([b"OK", len(thieves), b"PONG"], True)
    assert [each.is_open for each in (*thieves, other)] == [False] * len(thieves) + [True]
    assert str(scene.ask(0, "RESPKV DISCONNECT shpo")[0]) == "ERR No such user 'shpo'"


@pytest.mark.parametrize(("wait_s", "reason"), [(0, "it did not answer in time"), (10, "it is down")])
def test_without_a_majority_the_other_nodes_are_named(wait_s, reason):
    scene = Scene(nodes=5)
    thieves = logged_in(scene)
    scene.cut(*both_ways(0, 2, 3, 4), *both_ways(1, 2, 3, 4), breaks=bool(wait_s))
    scene.run(wait_s)
    caller = scene.send(0, "RESPKV DISCONNECT shop")
    scene.run(0.1)
    assert [each.is_open for each in thieves] == [False, False, True, True, True]
    scene.run(1.0)
    said = str(caller.replies[0])
    assert said.startswith("TIMEOUT ")
    assert [scene.process(index).me[:8] in said for index in range(5)] == [False, False, True, True, True]
    assert said.count(reason) == 3
