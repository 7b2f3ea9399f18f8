"""The consumer of docs/change-streams.md with a real node, and a node whose file asks for an impossible stream."""

from __future__ import annotations

import contextlib
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.markdown import BLOCK
from tools.cluster.harness import running_cluster, wait_until
from tools.generate_readme import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

WATCH = ("--db0-change-stream", "cart:*")


@contextlib.contextmanager
def consumer(folder: Path, port: int) -> Iterator[None]:
    """Run the guide's program, and kill it at the end."""
    blocks = BLOCK.finditer((ROOT / "docs/change-streams.md").read_text())
    (program,) = [block["body"] for block in blocks if block["language"] == "python"]
    program = program.replace("7001", str(port)).replace("sleep(1)", "sleep(0.1)")
    with subprocess.Popen([sys.executable, "-c", program], cwd=folder) as process:
        try:
            yield
        finally:
            process.kill()


def copy_in(folder: Path) -> dict[bytes, bytes] | None:
    with contextlib.closing(sqlite3.connect(folder / "copy.db")) as copy, contextlib.suppress(sqlite3.OperationalError):
        return dict(copy.execute("SELECT name, value FROM carts"))
    return None


def test_the_consumer_of_the_guide_keeps_an_equal_copy(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=1, directives=[*WATCH, "--db15-consistency", "linearizable"]) as cluster:
        node = cluster[0]
        data, streams = node.client(), node.client(db=15)

        def wait_for_copy(expected: dict[bytes, bytes]) -> None:
            wait_until(f"the copy is {expected}", lambda: copy_in(tmp_path) == expected)

        def wait_for_reports() -> None:
            wait_until("the backlog is empty", lambda: node.info("repair")["respkv_change_stream_backlog_names"] == "0")

        data.mset({"cart:1": "a", "cart:2": "b", "other": "c"})
        data.sadd("cart:set", "is skipped")
        wait_for_reports()
        with consumer(tmp_path, node.port):
            wait_for_copy({b"cart:1": b"a", b"cart:2": b"b"})
            data.delete("cart:1")
            data.set("cart:2", "changed")
            wait_for_copy({b"cart:2": b"changed"})
            data.config_resetstat()
            with streams.pipeline() as other_nodes:
                for _ in range(15):
                    other_nodes.xadd("changes:0", {"cart:*": "rescan"})
                other_nodes.execute()
            data.set("cart:9", "scanned")
            wait_for_copy({b"cart:2": b"changed", b"cart:9": b"scanned"})
            scans = data.info("commandstats")["cmdstat_scan"]["calls"]
            list(data.scan_iter("cart:*", count=1000))
            assert data.info("commandstats")["cmdstat_scan"]["calls"] == 2 * scans
            data.flushdb()
            wait_for_copy({})

        # The consumer has taken an entry, and died before it stored the key.
        data.set("cart:3", "pending")
        wait_for_reports()
        streams.xreadgroup("sqlite", "only", {"changes:0": ">"})
        with consumer(tmp_path, node.port):
            wait_for_copy({b"cart:3": b"pending"})
            wait_until("all entries are acknowledged", lambda: not streams.xpending("changes:0", "sqlite")["pending"])

        data.delete("cart:3")
        data.set("cart:4", "missed")
        wait_for_reports()
        streams.xgroup_destroy("changes:0", "sqlite")
        with consumer(tmp_path, node.port):
            wait_for_copy({b"cart:4": b"missed"})
            data.flushall()
            data.set("cart:5", "new")
            wait_for_copy({b"cart:5": b"new"})


def test_a_founder_refuses_a_stream_without_a_linearizable_database(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=1, directives=WATCH, start=False) as cluster:
        cluster[0].start()
        assert cluster[0].wait_ended() == 1
        assert "db0-change-stream needs db15-consistency linearizable" in cluster[0].log()
