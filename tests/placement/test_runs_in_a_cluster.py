"""A ring that keeps runs serves through a failure and a leave. The rings of the seeds are too small to keep any."""

from itertools import groupby

import pytest

from respkv import formats
from tests.simulation.scene import Scene

KEYS = [f"k{number}" for number in range(60)]


@pytest.mark.slow
def test_fallbacks_stand_in_and_a_node_leaves():
    scene = Scene(nodes=5, ring_size=128, first_format=formats.RUNS.format)
    leaving = scene.process(4)
    leaving.kill(power_lost=False)
    scene.run(3.0)
    assert scene.ask(0, "CONFIG SET write-quorum all") == [b"OK"]
    assert set(scene.ask(0, *(f"SET {key} {key}" for key in KEYS))) == {b"OK"}
    leaving.start()
    scene.wait_for_rest()
    assert scene.differences() == scene.strays() == []

    scene.ask(0, f"RESPKV LEAVE {leaving.me}")
    scene.wait_until(lambda: leaving.me not in scene.node(0).cluster.ring.holders)
    assert scene.ask(1, *(f"GET {key}" for key in KEYS)) == [key.encode() for key in KEYS]
    assert len(list(groupby(scene.node(0).cluster.ring.sets[:128]))) <= 40
