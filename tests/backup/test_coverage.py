"""Which nodes may be missing from a cut."""

from __future__ import annotations

from functools import cache

import pytest
from msgspec.structs import replace

from respkv.backup.coverage import Coverage, coverage_of
from tests.simulation.scene import Scene

SCENES = {
    "three": {},
    "linearizable": {"linearizable": 1},
    # Each key is on an even and an odd node.
    "zones": {"nodes": 4, "zones": 2, "directives": {"replication-factor": "2"}},
    "regions": {"regions": "eu eu eu us"},
}
scene_of = cache(lambda name: Scene(**SCENES[name]))


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("name", "directives", "missing", "expected"),
    [
        ("three", {}, [0], Coverage.WHOLE),
        ("three", {}, [0, 1], Coverage.DOUBTFUL),
        ("three", {}, [0, 1, 2], Coverage.NONE),
        ("three", {"write-quorum": "all"}, [0, 1], Coverage.WHOLE),
        ("three", {"db3-write-quorum": "one"}, [0], Coverage.DOUBTFUL),
        ("linearizable", {}, [0], Coverage.WHOLE),
        ("linearizable", {"write-quorum": "all"}, [0, 1], Coverage.NONE),
        ("zones", {}, [0, 2], Coverage.DOUBTFUL),
        ("zones", {"sloppy-quorum": "no"}, [0, 2], Coverage.WHOLE),
        ("zones", {"primary-write-quorum": "2"}, [0, 2], Coverage.WHOLE),
        ("regions", {}, [0], Coverage.WHOLE),
        ("regions", {}, [3], Coverage.DOUBTFUL),
    ],
)
def test_coverage(name, directives, missing, expected):
    scene = scene_of(name)
    cluster = scene.node(0).cluster
    config = replace(cluster.config, settings=cluster.config.settings | directives)
    nodes = {process.me for process in scene.world.processes if process.index not in missing}
    assert coverage_of(nodes, ring=cluster.ring, config=config) == expected
