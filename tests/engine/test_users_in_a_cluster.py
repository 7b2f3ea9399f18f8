"""Users outlast the processes that know them, and reach nodes that were away."""

from __future__ import annotations

from respkv.simulation.clients import Reader
from tests.simulation.scene import Scene


def test_nodes_know_users_after_restarts_and_after_being_down() -> None:
    scene = Scene(nodes=3)
    scene.ask(0, "ACL SETUSER bob on nopass")
    scene.process(2).kill()
    scene.run(5.0)
    assert scene.ask(0, "ACL SETUSER alice on >p ~a +@all", "ACL DELUSER bob") == [b"OK", 1]
    scene.process(2).start()
    scene.wait_for_rest()
    scene.wait_for_one_config()
    assert scene.ask(2, "ACL USERS") == [[b"alice", b"default"]]
    for process in scene.world.processes:
        process.kill()
    for process in scene.world.processes:
        process.start()
    scene.wait_for_rest()
    for process in scene.world.processes:
        refused, allowed = Reader(scene.world, process).ask(
            b"AUTH alice p".split(), b"GET b".split(), b"GET a".split()
        )[1:]
        assert str(refused).startswith("NOPERM")
        assert allowed is None
