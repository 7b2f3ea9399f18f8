"""The side of an exchange that answers."""

from __future__ import annotations

import msgspec

from respkv.repair.anti_entropy.differences import RootsRequest
from respkv.repair.anti_entropy.exchange import SILENCE_S
from respkv.transport.steps import RpcRequest
from tests.support.harness import World


def test_only_the_latest_exchange_counts_as_a_comparison_in_the_present_epoch() -> None:
    """Another one may have begun before nodes knew of new replicas."""
    world = World(3, anti_entropy_interval="0")
    node, slow, quick = world.nodes
    answers: list[bytes] = []

    def ask(source: str, name: str, argument: object) -> None:
        node.rpc_server.serve(
            RpcRequest(source, name, msgspec.msgpack.encode(argument), answers.append, came_at=world.now)
        )

    request = RootsRequest(node.cluster.ring.epoch, 0)
    ask(slow.me, "tree-roots", request)
    world.run(SILENCE_S + 0.1)
    ask(quick.me, "tree-roots", request)
    ask(slow.me, "tree-done", True)
    ask(quick.me, "tree-done", True)
    world.run(0.1)
    assert not any(answer.startswith(b"-") for answer in answers)
    assert node.anti_entropy.compared_in(node.cluster.ring.epoch) == {quick.me}
