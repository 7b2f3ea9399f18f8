"""With `appendfsync always`, a waiter is woken once the log is durable, even if its own turn logged nothing."""

from __future__ import annotations

import msgspec
import pytest

from respkv.transport.steps import Rpc, Steps
from tests.support.harness import World


@pytest.fixture(params=["everysec", "always"])
def world(request: pytest.FixtureRequest) -> World:
    return World(3, appendfsync=request.param, write_quorum="3", read_quorum="1")


@pytest.mark.slow_cases
def test_a_write_that_comes_later_than_a_reaped_deletion_is_answered(world: World) -> None:
    """Its replicas keep nothing of it, and say so: it is stamped again."""
    client = world.connect(0)
    client.ask("SET other 1")
    world.run(3.0)
    reaped_below = world.nodes[0].clock.last + (5 << 16)
    for node in world.nodes[1:]:
        node.store.reaped_below = reaped_below.to_bytes(8)
        node.clock.absorb(reaped_below)
    began = world.now
    assert client.ask("SET k v") == b"+OK\r\n"
    assert world.now - began < 0.1
    assert world.connect(1).ask("GET k") == b"$1\r\nv\r\n"


@pytest.mark.slow
def test_a_node_that_is_told_nothing_new_in_a_comparison_answers(world: World) -> None:
    world.run(3.0)
    asking, asked = world.nodes[:2]
    answers: list[bytes] = []

    def ask() -> Steps:
        told = yield Rpc([asked.me], "tree-meet", msgspec.msgpack.encode([]))
        return bytes(told[asked.me] or b"")

    began = world.now
    asking.operations.start(ask(), on_done=answers.append)
    assert world.run_until(lambda: bool(answers))
    assert answers == [msgspec.msgpack.encode([[], 0, 0, []])]
    assert world.now - began < 0.5
