"""The nodes of these tests run the code that was asked for."""

from __future__ import annotations

from pathlib import Path

import pytest

from tools.cluster.forks import wants_compiled
from tools.cluster.harness import PROGRAM, running_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_forks_and_programs_are_compiled_exactly_if_that_was_asked_for(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=2, start=False) as cluster:
        cluster[1].entry = PROGRAM
        cluster.start()
        codes = [node.info("respkv")["respkv_code"] for node in cluster.nodes]
    assert codes == ["compiled" if wants_compiled() else "interpreted"] * 2


def test_commands_for_any_key_take_each_type(tmp_path: Path) -> None:
    """Only compiled code checks annotations, and `Kind[Any, Any]` hides from mypy what they would refuse."""
    values = {
        "RPUSH k e": b"listpack",
        "SADD k e": b"listpack",
        "ZADD k 1 e": b"listpack",
        "HSET k f v": b"listpack",
        "XADD k 1-1 f v": b"stream",
        "SETBIT k 999 1": b"raw",
        "BF.ADD k e": b"raw",
        "JSON.SET k $ [1]": b"raw",
    }
    with running_cluster(tmp_path, count=1) as cluster, cluster[0].client() as client:
        for line, encoding in values.items():
            client.execute_command(*line.split())
            assert client.restore("restored", 0, client.dump("k"))
            assert client.copy("restored", "copied")
            assert client.rename("copied", "renamed")
            for key in ("k", "restored", "renamed"):
                assert client.object("ENCODING", key) == encoding, line
                assert client.memory_usage(key) > 0
                assert client.delete(key) == 1
