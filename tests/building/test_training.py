from __future__ import annotations

from functools import partial

import pytest

from respkv.building import stored_profile
from respkv.building.training import (
    APPLICATION_LOADS,
    LOADS,
    WATCHED_LOADS,
    Cluster,
    TrainingError,
    profile,
    unsimulated_functions,
)
from respkv.compilation import PACKAGE, PROFILE_FILE

pytestmark = pytest.mark.slow


def test_every_load_runs_without_an_error() -> None:
    cluster = Cluster()
    cluster.fill()
    for load in LOADS:
        cluster.run(load, rounds=2)
    for load in APPLICATION_LOADS:
        cluster.run_at_once(load, rounds=1)
    cluster.copy_collections()
    cluster.grow()
    with pytest.raises(TrainingError, match="GET: WRONGTYPE"):
        cluster.run("GET h", rounds=1)


def test_the_profile_names_the_functions_of_a_load() -> None:
    shares = profile(partial(Cluster().run, "HSET h f #", rounds=2))
    paths = {function.path for function in shares}
    assert "respkv/commands/hashes.py" in paths
    assert "respkv/commands/lists.py" not in paths
    assert sum(shares.values()) == pytest.approx(1)


def test_watched_loads_reach_the_change_stream() -> None:
    cluster = Cluster()
    cluster.set_change_stream("*")
    for load in WATCHED_LOADS:
        assert {"on_changes", "_gather"} <= {function.name for function in profile(partial(cluster.run, load))}


def test_the_stored_profile_still_fits_the_sources() -> None:
    shares = stored_profile.read(PROFILE_FILE)
    found = stored_profile.locate(shares, PACKAGE.parent)
    advice = "run `python -m respkv.building.training`"
    assert sum(heat.share for heat in found) > 0.95 * sum(shares.values()), advice
    assert set(unsimulated_functions()) <= set(shares), advice
