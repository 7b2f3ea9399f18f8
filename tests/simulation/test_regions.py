"""Scenes of what seeds with regions have found, and the scenes of the planted bugs in `bugs/relays.py`."""

from __future__ import annotations

import pytest

from tests.simulation.scene import Scene

TWO = "eu eu eu us us us"
LOCAL_S = 0.02


@pytest.mark.parametrize("head_start_s", [0.0, 0.01])
def test_a_write_that_waits_for_another_region_holds_up_no_other_client(head_start_s):
    """Later commands on its partition waited for it, and those in its batch shared its quorum."""
    scene = Scene(regions=TWO, turn_s=(0.002, 0.002))
    leader = scene.replicas("k", "eu")[0]
    scene.cut(*scene.around("us"))
    careful = scene.send(leader, "RESPKV QUORUM REGIONS 2", "HINCRBY k n 1")
    scene.run(head_start_s)
    others = [scene.send(leader, line) for line in ("HLEN k", "HSET k f v", "INCR {k}n")]
    scene.run(0.1)
    assert [isinstance(other.replies[0], int) for other in others] == [True] * 3
    assert careful.replies == [b"OK", None]
    scene.run(1.0)
    assert "TIMEOUT write needed 2 regions" in str(careful.replies[1])


def test_with_write_regions_a_read_waits_for_the_own_replicas_only():
    scene = Scene(regions=TWO, directives={"write-regions": "2", "read-quorum": "one"})
    leader, *others = scene.replicas("k", "eu")
    scene.cut(*scene.around("us"))
    for index in others:
        scene.process(index).stop(0.2)
    scene.send(leader, "HSET k f v")
    scene.run(0.01)
    replies, seconds = scene.timed(leader, "HLEN k")
    assert (replies, seconds) == ([1], pytest.approx(0.2, abs=LOCAL_S))
