"""Clusters in which scripts take long without using real time."""

from __future__ import annotations

from tests.support.harness import World

ENDLESS = b"function(keys) redis.call('SET', keys[1], 2) while true do redis.call('INCR', keys[1]) end end"


def with_slow_scripts(nodes: int, **directives: str) -> World:
    """Return a cluster whose clocks advance by a millisecond with each command of a script."""
    world, ticks = World(nodes, **directives), iter(range(10**9))
    for node in world.nodes:
        node.scripts.clock = lambda: next(ticks) / 1000
    return world
