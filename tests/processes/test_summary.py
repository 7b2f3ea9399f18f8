"""Real processes: a clean stop saves a summary, which only counts for the very RocksDB files that it describes."""

from __future__ import annotations

import signal

import pytest

from respkv.node.upkeep.startup_scan import OTHER_ROWS
from respkv.storage.disk.directory import SUMMARY_NAME
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

COUNT = 3000
COUNTED = "The summary of the last stop has counted them"


def test_a_start_uses_the_summary_unless_it_is_damaged_or_old(tmp_path):
    with running_cluster(tmp_path, count=1, directives=("--maxmemory", "20mb", "--ring-size", "16")) as cluster:
        node = cluster[0]
        path = node.folder / SUMMARY_NAME

        def restart(change=None):
            """Return whether the start has used a summary."""
            node.signal(signal.SIGTERM)
            assert node.wait_ended() == 0
            if change is not None:
                path.write_bytes(change(path.read_bytes()))
            before = len(node.log())
            cluster.start()
            wait_until("all rows are read", lambda: node.info("respkv")["respkv_unread_percent"] == "0")
            assert not path.exists()
            return COUNTED in node.log()[before:]

        with node.connect() as wire:
            assert {wire.ask("SET", f"k{number}", bytes(100_000), "EX", 9000) for number in range(COUNT)} == {b"OK"}
        kept = []
        assert restart(lambda content: kept.append(content) or content)
        assert not restart(lambda content: content[:-1] + bytes([content[-1] ^ 1]))
        with node.connect() as wire:
            assert {wire.ask("SET", f"new{number}", bytes(100_000)) for number in range(50)} == {b"OK"}
        assert not restart(lambda _: kept[0])
        assert restart()
        assert node.info("keyspace")["db0"].startswith(f"keys={COUNT + 50},expires={COUNT},")
        assert "no clean stop has left a valid summary" in node.log()
        assert node.ask("CONFIG", "SET", "shutdown-timeout", 1) == b"OK"
        assert not restart()
        assert "saved no summary, so the next start must count all keys: too little of shutdown-timeout" in node.log()
        assert OTHER_ROWS not in node.log()
        assert "missing or damaged" not in node.log()
