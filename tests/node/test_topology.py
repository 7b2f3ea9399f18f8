"""Routes follow what a node believes about the others."""

from __future__ import annotations

from tests.support.harness import World


def test_no_request_is_routed_to_a_node_that_is_known_to_be_down() -> None:
    """A timer notices the silence. Requests that arrive before the next timer must not go there."""
    world = World(3)
    stopped, watching = world.processes[0], world.processes[1]
    stopped.is_alive = False
    node = watching.node
    while stopped.address.node in node.live.usable():
        assert world.now < 1100.0
        world.now = max(world.next_due(), world.now)
        world.step()
    assert stopped.address.node not in node.coordinator.table.usable
