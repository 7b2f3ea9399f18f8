"""The node calls its parts from lists that are written by hand. A part that is missing there fails silently."""

from __future__ import annotations

import gc
import math
from functools import partial
from types import MethodType

import pytest

from respkv.node import turns
from respkv.node.node import Node
from respkv.search.cluster.indexing import Indexing
from tests.support.harness import World

HOOKS = ("tick", "follow_routes", "link_opened", "on_free_disk")
TICK_OTHERS = (Indexing,)
CONTAINERS = (dict, list, tuple, set, frozenset, MethodType, partial)


def parts_of(node: Node) -> list[object]:
    """Return all objects of respkv's own classes that a node refers to, however indirectly."""
    found: dict[int, object] = {}
    left: list[object] = [node]
    while left:
        each = left.pop()
        if id(each) not in found and (isinstance(each, CONTAINERS) or type(each).__module__.startswith("respkv.")):
            found[id(each)] = each
            left += gc.get_referents(each)
    return [each for each in found.values() if not isinstance(each, (*CONTAINERS, type))]


@pytest.fixture
def world() -> World:
    """Two nodes with an index and a Sentinel port, because some parts are only built for these."""
    world = World(2, of_node=lambda index: {"sentinel-port": f"2600{index}", "standalone-port": f"600{index}"})
    client = world.connect()
    assert client.ask("FT.CREATE index SCHEMA name TAG") == b"+OK\r\n"
    assert world.run_until(lambda: world.nodes[0].indexing.parts is not None)
    return world


@pytest.mark.slow
def test_the_node_calls_each_hook_of_each_part(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    node, peer = world.nodes[0], world.nodes[1].me
    uncalled = {(id(part), hook): type(part) for part in parts_of(node) for hook in HOOKS if hasattr(part, hook)}
    assert {hook for _, hook in uncalled} == set(HOOKS)

    def spy_on(owner: type, hook: str) -> None:
        usual = getattr(owner, hook)
        is_task = hook == "tick" and callable(getattr(owner, "next_due", None))

        def noting(part: object, *arguments: object, **named: object) -> object:
            uncalled.pop((id(part), hook), None)
            # A task is made due although it has no work, so its `tick` only runs if it has to call other parts.
            return None if is_task and owner not in TICK_OTHERS else usual(part, *arguments, **named)

        monkeypatch.setattr(owner, hook, noting)
        if is_task:
            monkeypatch.setattr(owner, "next_due", lambda _: -math.inf)

    for owner, hook in {(owner, hook) for (_, hook), owner in uncalled.items()}:
        spy_on(owner, hook)
    reopened = [turns.PeerClosed(peer, "refused")], [turns.PeerOpened(peer), turns.Pressure(1 << 40)]
    for seconds, arrivals in enumerate([*reopened, []], start=1):
        node.turn(world.now + seconds, world.wall_ms + 1000 * seconds, arrivals)
    assert sorted(f"{owner.__name__}.{hook}" for (_, hook), owner in uncalled.items()) == []


def test_the_node_serves_the_rpcs_of_each_part(world: World) -> None:
    node = world.nodes[0]
    serving = [part for part in parts_of(node) if hasattr(part, "rpc_handlers")]
    assert {handler.name for part in serving for handler in part.rpc_handlers()} <= node.rpc_server._handlers.keys()
    assert node.cluster in serving
