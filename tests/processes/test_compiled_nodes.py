"""The nodes of these tests run the code that was asked for."""

from __future__ import annotations

from pathlib import Path

import pytest

from tools.cluster.forks import wants_compiled
from tools.cluster.harness import PROGRAM, running_cluster

pytestmark = pytest.mark.cluster


def test_forks_and_programs_are_compiled_exactly_if_that_was_asked_for(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=2, start=False) as cluster:
        cluster[1].entry = PROGRAM
        cluster.start()
        codes = [node.info("respkv")["respkv_code"] for node in cluster.nodes]
    assert codes == ["compiled" if wants_compiled() else "interpreted"] * 2
