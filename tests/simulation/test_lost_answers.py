"""An RPC or its answer is lost, although the caller sees no link break after the request."""

from respkv.repair.collection_sync import BEGIN
from tests.simulation.scene import Scene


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
