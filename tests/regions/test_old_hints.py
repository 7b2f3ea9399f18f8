"""Records that reach another region after newer tombstones were reaped there."""

from __future__ import annotations

import math

import pytest

from respkv import formats
from respkv.cluster import published
from respkv.simulation.checks.copies import held_record
from respkv.transport import frames
from tests.simulation.scene import Scene

GRACE = {"tombstone-grace": "5", "anti-entropy-interval": "0"}
KEYS = [f"old{number}" for number in range(60)]


def hints_count(scene: Scene) -> int:
    return scene.node(0).hints.count()


def hold_old_hints(scene: Scene) -> None:
    """Let the first node, which is alone in its region, keep hints that are older than a reaped tombstone."""
    handoff = scene.node(0).handoff
    handoff._owners = list
    scene.cut(*scene.around("us"), breaks=True)
    scene.ask(0, *(f"SET {key} v" for key in KEYS), "SADD set a", "INCR number")
    scene.run(5.0)
    scene.mend(*scene.around("us"), breaks=True)
    scene.run(3.0)
    assert scene.ask(0, "SET newer v", "DEL newer") == [b"OK", 1]
    scene.wait_until(lambda: all(node.store.reaped_below for _, node in scene.world.nodes()))
    assert hints_count(scene) == len(KEYS) + 2


def scene_without_comparisons(regions: str, *, first_format: int = formats.NEWEST, **directives: str) -> Scene:
    scene = Scene(regions=regions, first_format=first_format, directives={**GRACE, **directives})
    for _, node in scene.world.nodes():
        node.regions.comparisons.tick = lambda: None
        node.regions.comparisons.next_due = lambda: math.inf
    return scene


@pytest.mark.slow
@pytest.mark.parametrize(
    ("regions", "down", "directives"),
    [
        ("eu us us us", (), {}),
        ("eu us us us", (), {"maxmemory": "1"}),
        ("eu us us us", (3,), {"sloppy-quorum": "no"}),
        ("eu us us us us us", (4, 5), {}),
    ],
    ids=["all up", "on disk", "strict quorum", "fallbacks"],
)
@pytest.mark.sources
def test_old_hints_enter_at_the_first_attempt(regions: str, down: tuple[int, ...], directives: dict[str, str]) -> None:
    scene = scene_without_comparisons(regions, **directives)
    hold_old_hints(scene)
    for index in down:
        scene.process(index).kill()
    scene.run(5.0)
    del scene.node(0).handoff._owners
    scene.wait_until(lambda: not hints_count(scene), within_s=2.0)
    live = [process for process in scene.world.processes_in("us") if process.node is not None]
    assert min(sum(bool(held_record(process, key.encode())) for process in live) for key in KEYS) >= 2
    assert scene.ask(1, f"MGET {' '.join(KEYS)}", "SMEMBERS set", "GET number") == [[b"v"] * len(KEYS), [b"a"], b"1"]
    scene.start_region("us")
    scene.wait_for_rest()
    assert scene.differences() + scene.strays() == []


@pytest.mark.slow
@pytest.mark.sources
def test_a_fallback_of_an_earlier_release_gets_no_message_that_it_does_not_know() -> None:
    scene = scene_without_comparisons("eu us us us us us", first_format=6)
    for _, node in scene.world.nodes():
        node.membership.publish(published.FORMAT, formats.FALLBACK_REPAIRS.format - 1)
        del node.frame_handlers._handlers[frames.FALLBACK_REPAIR]
    hold_old_hints(scene)
    scene.process(5).kill()
    scene.run(5.0)
    del scene.node(0).handoff._owners
    scene.wait_until(lambda: not hints_count(scene), within_s=2.0)
    scene.start_region("us")
    scene.wait_for_rest()
    assert scene.differences() + scene.strays() == []


@pytest.mark.slow
def test_a_tombstone_stays_while_an_older_record_that_has_entered_is_on_its_way_to_a_replica() -> None:
    """The sender has dropped its hint by then, and the leader makes one of the record when its time is over."""
    scene = scene_without_comparisons("eu eu us us us", **{"request-timeout": "20000", "replication-factor": "3"})
    leader, _, last = scene.replicas("k", "us")
    scene.ask(0, "SET k v")
    scene.run(1.0)
    old = held_record(scene.process(0), b"k")
    scene.ask(0, "DEL k")
    scene.run(32.0)
    scene.node(last).frame_handlers._handlers[frames.WRITE] = lambda *_: None
    scene.node(leader).regions.entrance.spread([b"k", old])
    scene.run(25.0)
    scene.node(last).frame_handlers._handlers[frames.WRITE] = scene.node(last).replica.write
    scene.wait_for_rest()
    assert scene.ask(leader, "GET k") == [None]
    scene.wait_until(lambda: not any(held_record(process, b"k") for process in scene.world.processes))
