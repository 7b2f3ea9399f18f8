from __future__ import annotations

from functools import partial

import pytest

from respkv.building.training import LOADS, Cluster, TrainingError, profile

pytestmark = pytest.mark.slow


def test_every_load_runs_without_an_error() -> None:
    cluster = Cluster()
    cluster.fill()
    for load in LOADS:
        cluster.run(load, rounds=2)
    cluster.copy_collections()
    cluster.grow()
    with pytest.raises(TrainingError, match="GET: WRONGTYPE"):
        cluster.run("GET h", rounds=1)


def test_the_profile_names_the_functions_of_a_load() -> None:
    heats = profile(partial(Cluster().run, "HSET h f #", rounds=2))
    paths = {heat.path for heat in heats}
    assert "respkv/commands/hashes.py" in paths
    assert "respkv/commands/lists.py" not in paths
    assert sum(heat.share for heat in heats) == pytest.approx(1)
