"""An RPC or its answer is lost, although the caller sees no link break after the request."""

import gc

import pytest

from respkv.repair.anti_entropy.collection_sync import BEGIN
from respkv.transport.steps import RpcRequest
from tests.simulation.scene import Scene


@pytest.mark.slow
def test_the_caller_stops_waiting_when_the_link_back_opens_again():
    scene, answers = Scene(nodes=3), []
    caller, called = scene.process(0), scene.process(1)
    scene.world.network.close(called.links[caller.me], "reset by peer")
    asking = BEGIN.to([called.me], (b"key", False), timeout_s=60.0)
    scene.node(0).operations.rpc.make(asking, lambda _, answer: answers.append(answer))
    scene.ask(0, "PING")
    scene.run(1.0)
    assert answers == [None]
    assert called.me in caller.links


def test_the_caller_stops_waiting_when_its_own_link_opens_too_late_for_the_request():
    scene, answers = Scene(nodes=3), []
    caller, called = scene.process(0), scene.process(1)
    scene.world.network.close(caller.links[called.me], "reset by peer")
    scene.run(0.005)
    asking = BEGIN.to([called.me], (b"key", False), timeout_s=60.0)
    scene.node(0).operations.rpc.make(asking, lambda _, answer: answers.append(answer))
    scene.ask(0, "PING")
    scene.run(1.0)
    assert answers == [None]


@pytest.mark.slow
def test_an_answered_request_is_freed_without_the_collector(earlier_objects):
    """A node freezes what has survived a slow collection, so a request in a cycle could stay for ever."""
    scene = Scene(nodes=2)
    gc.collect()
    gc.disable()
    try:
        scene.node(0).operations.rpc.make(BEGIN.to([scene.process(1).me], (b"key", False)), lambda *_: None)
        scene.ask(0, "PING")
        scene.run(0.1)
        requests = [each for each in gc.get_objects() if type(each) is RpcRequest and each.name == BEGIN.name]
        assert {id(each) for each in requests} <= set(map(id, earlier_objects))
    finally:
        gc.enable()
