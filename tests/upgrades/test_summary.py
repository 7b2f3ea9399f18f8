"""Real processes: an earlier release opens a directory that has a summary, and its writes make that summary invalid."""

from __future__ import annotations

import signal

import pytest

from respkv.storage.disk.directory import SUMMARY_NAME
from tests.upgrades import releases
from tools.benchmarks.size.keys import LONG_BYTES, Keys
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

COUNT = 3000


@pytest.mark.release
@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL])
def test_a_summary_from_before_the_earlier_release_ran_gives_no_wrong_count(tmp_path, release, how):
    directives = ("--maxmemory", "20mb", "--ring-size", "16", "--appendfsync", "always", "--request-timeout", "15000")
    with running_cluster(tmp_path, count=1, directives=directives) as cluster:
        (node,) = cluster.nodes
        present, keys = node.entry, Keys(node, value_bytes=30 * LONG_BYTES)

        def restart(entry, number):
            node.signal(number)
            node.wait_ended()
            assert (node.folder / SUMMARY_NAME).exists()
            node.entry = entry
            cluster.start()
            size = wait_until("it has counted", lambda: isinstance(found := node.ask("DBSIZE"), int) and found)
            assert size == keys.count()

        keys.grow(COUNT)
        restart([*release(releases.FORMAT_9), "server"], signal.SIGTERM)
        keys.check(keys.numbers[::10])
        deleted = keys.delete(500)
        keys.grow(COUNT - 100)
        restart(present, how)
        keys.check(keys.numbers[::10])
        keys.check(deleted, are_gone=True)
        assert not keys.problems
        assert "The summary of the last stop has counted" not in node.log()
        assert "missing or damaged" not in node.log()
