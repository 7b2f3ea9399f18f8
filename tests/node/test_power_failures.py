"""A machine that returns from a power failure resets the links to its former process."""

from __future__ import annotations

import pytest

from tests.simulation.scene import Scene


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_that_is_not_held_against_the_new_process(seed):
    scene = Scene(nodes=5, seed=seed)
    scene.run(2.0)
    scene.process(0).kill(power_lost=True)
    scene.run(0.8)
    assert scene.process(0).me in scene.node(1).membership.fitness.unfit
    scene.process(0).start()
    scene.run(3.0)
    assert scene.node(0).membership.fitness.term == 0
    assert not any(node.membership.fitness.unfit for _, node in scene.world.nodes())
