"""A fallback leads a key while all its replicas are down."""

from __future__ import annotations

import pytest

from respkv.simulation.checks.copies import held_record
from tests.simulation.scene import Scene


@pytest.mark.slow
def test_a_fallback_keeps_no_copy_of_what_it_has_merged_for_a_refused_command() -> None:
    """The copy comes from another fallback. Without a hint for it, nothing would remove it."""
    scene = Scene(nodes=5, directives={"anti-entropy-interval": "0"})
    replicas = scene.world.primaries(b"k")
    preferred = scene.node(0).cluster.ring.preference_list(scene.node(0).store.partition(b"k"))
    # The first fallback misses the write, and leads later.
    leader, holder = (scene.process(scene.world.index_of[node]) for node in preferred[3:])
    for process in (leader, replicas[2]):
        process.kill()
    scene.run(3.0)
    assert scene.ask(replicas[0].index, "SADD k a") == [1]
    scene.run(0.5)
    for process in replicas[:2]:
        process.kill()
    leader.start()
    scene.run(6.0)
    assert held_record(holder, b"k")
    assert not held_record(leader, b"k")
    assert str(scene.ask(leader.index, "SADD k b")[0]).startswith("NOQUORUM")
    assert held_record(leader, b"k")
    for process in replicas:
        process.start()
    scene.wait_for_rest()
    assert scene.strays() == []
    assert scene.ask(leader.index, "SMEMBERS k") == [[b"a"]]
