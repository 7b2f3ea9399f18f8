"""Settings for all tests, and the cluster that most tests with real processes share.

Tests that need a missing program are skipped.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.support.stock import stock_server
from tools.cluster.harness import Cluster, running_cluster, wait_until
from tools.programs import PACKAGES, SERVERS, find, redis_version

# Nodes run their sources here, so tracebacks are complete. `RESPKV_COMPILED=yes ./tools/test` tests compiled nodes.
os.environ.setdefault("RESPKV_COMPILED", "no")

# The duration of an example depends on the machine. Every run plays the same examples, so that a failure comes from the
# last change. `--hypothesis-profile explore` looks for new ones, and remembers those that fail in `.hypothesis`.
settings.register_profile(
    "explore",
    settings.get_profile("default"),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    print_blob=True,
)
settings.register_profile("seeded", settings.get_profile("explore"), derandomize=True, database=None)
settings.load_profile("seeded")

NICENESS = 10
SHARES_CLUSTER = pytest.StashKey[bool]()
"""Whether any test of the same file uses the shared cluster."""
SHARED_CLUSTER = pytest.StashKey[Cluster]()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Skip tests that need a missing program, and say what to install. Keep tests with real nodes on one worker."""
    sharing = {item.path for item in items if "shared_cluster" in getattr(item, "fixturenames", ())}
    items.sort(key=lambda item: item.path not in sharing)
    for item in items:
        item.stash[SHARES_CLUSTER] = item.path in sharing
        if item.get_closest_marker("cluster"):
            item.add_marker(pytest.mark.xdist_group("cluster"))
        needed = [program for marker in item.iter_markers("stock") for program in marker.args]
        missing = [program for program in needed if find(program) is None]
        if servers := [program for program in missing if program in SERVERS]:
            item.add_marker(
                pytest.mark.skip(
                    reason=f"{', '.join(servers)} missing: run `python -m tools.programs`, which needs micromamba"
                )
            )
        elif missing:
            # Chromium is not among them: installing it would take too long for every run.
            packages = sorted({PACKAGES.get(program, program) for program in missing})
            item.add_marker(
                pytest.mark.skip(reason=f"{', '.join(missing)} missing: install Debian's {', '.join(packages)}")
            )
        elif any(redis_version() < marker.kwargs.get("since", "") for marker in item.iter_markers("stock")):
            item.add_marker(pytest.mark.skip(reason="redis-server 7.2 missing: install conda-forge's redis-server"))


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Let real nodes have the processor first, because they have timeouts.

    Stop the shared cluster after its tests, which come first.
    """
    if "PYTEST_XDIST_WORKER" in os.environ and not item.get_closest_marker("cluster"):
        # This cannot be undone. The group with real nodes is the largest, so it is the first that its worker gets.
        os.setpriority(os.PRIO_PROCESS, 0, max(NICENESS, os.getpriority(os.PRIO_PROCESS, 0)))
    # Even while it is idle, it takes a fifth of a core.
    if SHARED_CLUSTER in item.config.stash and not item.stash[SHARES_CLUSTER]:
        item.config.stash[SHARED_CLUSTER].kill_all()


@pytest.fixture(scope="session")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config) -> Iterator[Cluster]:
    """Five nodes with default settings. Starting them takes seconds."""
    with running_cluster(tmp_path_factory.mktemp("cluster"), count=5) as found:
        pytestconfig.stash[SHARED_CLUSTER] = found
        yield found


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    """The shared cluster: all nodes up, no hints, default quorums. Keys of earlier tests may be left."""
    shared_cluster.start()
    defaults = {"sloppy-quorum": "yes", "write-quorum": "quorum", "read-quorum": "quorum", "request-timeout": "1000"}
    words = [word for pair in defaults.items() for word in pair]
    wait_until("all nodes have the default quorums", lambda: shared_cluster[0].ask("CONFIG", "SET", *words) == b"OK")
    shared_cluster.wait_settled()
    return shared_cluster


@pytest.fixture(scope="module")
def stock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    # The limit decides about errors, so it is that of respkv.
    with stock_server(tmp_path_factory.mktemp("redis"), "--proto-max-bulk-len", "64mb") as path:
        yield path
