"""Real processes: nodes whose disks are full take writes again once their keys are gone."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
from contextlib import ExitStack

import pytest

from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

DIRECTIVES = ("--ring-size", "16", "--memtable-size", "2mb", "--min-free-disk", "1mb", "--request-timeout", "10000")


def mount_small_disk(folder, stack):
    folder.mkdir()
    words = ["mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", folder]
    if os.geteuid() or subprocess.run(words, capture_output=True, check=False).returncode:
        pytest.skip("this process may not mount a disk")
    stack.callback(subprocess.run, ["umount", "--lazy", folder], check=True)


def refuses_writes(node):
    said = [line for line in node.log().splitlines() if "refuses writes" in line or "takes writes again" in line]
    return bool(said) and "refuses" in said[-1]


def log_bytes(node):
    return int(node.info()["respkv_disk_log_bytes_on_disk"])


@pytest.mark.parametrize(("full_count", "way_out"), [(1, "DEL"), (3, "expiry"), (3, "FLUSHDB")])
def test_a_full_node_takes_writes_again(tmp_path, full_count, way_out):
    with ExitStack() as stack:
        cluster = stack.enter_context(running_cluster(tmp_path, count=3, directives=DIRECTIVES, start=False))
        full, rng, keys = cluster.nodes[-full_count:], random.Random(1), [f"k{number}" for number in range(100)]
        for node in full:
            mount_small_disk(node.folder, stack)
        cluster.start()
        wire = stack.enter_context(cluster[0].connect())
        # The purge of tombstones would free the space too, but only later, and not while a node is down.
        assert wire.ask("CONFIG", "SET", "tombstone-grace", 3600) == b"OK"
        assert [wire.ask("SET", key, rng.randbytes(100_000)) for key in keys] == [b"OK"] * len(keys)
        if way_out == "expiry":
            assert wire.ask_all([("EXPIRE", key, 6) for key in keys]) == [1] * len(keys)
        for node in full:
            # The data takes 10 MB, and as much is reserved for its compaction.
            assert node.ask("CONFIG", "SET", "min-free-disk", "52mb") == b"OK"
        wait_until("the disks are full", lambda: all("refuses writes" in node.log() for node in full))
        wait_until("the logs are deleted", lambda: all(log_bytes(node) < 100_000 for node in full))
        if way_out != "expiry":
            assert all(map(refuses_writes, full))
            assert not isinstance(wire.ask(*(["DEL", *keys[:80]] if way_out == "DEL" else ["FLUSHDB"])), Exception)
        wait_until("all nodes take writes", lambda: not any(map(refuses_writes, full)), within_s=60)
        wait_until("a write is stored", lambda: wire.ask("SET", "new", 1) == b"OK")
        if way_out == "DEL":
            assert wire.ask("DEL", *keys[80:]) == 20
        wait_until("all space is free", lambda: all(shutil.disk_usage(node.folder).used < 1 << 20 for node in full))
