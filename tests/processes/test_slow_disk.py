"""A command that waits for a slow disk for many seconds makes no node seem dead."""

from __future__ import annotations

import shutil
import subprocess
import sys
import time
from pathlib import Path
from random import Random

import pytest

import tools.faults
from tests.support.large_collections import freeze, run
from tools.cluster.harness import PROGRAM, running_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.skipif(not shutil.which("cc"), reason="needs cc")]

DIRECTIVES = ("--ring-size", "16", "--memtable-size", "1mb", "--maxmemory", "200kb", "--request-timeout", "20000")
VALUES = [Random(number).randbytes(17_000) for number in range(100)]
"""Each has a section, and a block of the tables, of its own."""
READ_US = 60_000
VERDICT_S = 4.5
"""A silent node is down after less than this."""


def start_on_slow_disks(cluster, folder: Path) -> Path:
    """Returns the file that holds the delay of each read."""
    delay, library = folder / "delay", folder / "slow_disk.so"
    source = Path(tools.faults.__file__).with_name("slow_disk.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
    delay.write_bytes(bytes(8))
    for node in cluster.nodes:
        node.entry = ["env", f"LD_PRELOAD={library}", f"CHAOS_DISK={delay}", *(node.entry or PROGRAM)]
    cluster.start()
    return delay


def test_a_long_read_makes_no_node_seem_dead(tmp_path):
    with running_cluster(tmp_path, count=3, directives=DIRECTIVES, start=False) as cluster:
        delay = start_on_slow_disks(cluster, tmp_path)
        run(cluster[0], [("RPUSH", "list", *VALUES, *range(300))])
        cluster.wait_settled()
        freeze(cluster)
        lengths = [len(node.log()) for node in cluster.nodes]
        with delay.open("r+b") as file:
            file.write(READ_US.to_bytes(8, sys.byteorder))

        began = time.monotonic()
        assert run(cluster[0], [("LRANGE", "list", 0, 99)]) == [VALUES]
        assert time.monotonic() - began > VERDICT_S

        cluster.wait_ready()
        logs = "".join(node.log()[length:] for node, length in zip(cluster.nodes, lengths, strict=True))
        assert " is suspect (was up): is busy with a long command, or waits for its disk" in logs
        assert " is down" not in logs
        assert "the link to it broke" not in logs
