"""An edited configuration reaches the members of earlier releases, and undoes nothing that they have set."""

from __future__ import annotations

import pytest

from tests.upgrades.releases import FORMAT_2, FORMAT_6
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.mark.parametrize("commit", [FORMAT_2, FORMAT_6])
def test_an_edit_and_a_missed_config_set_of_an_earlier_release_both_stay(tmp_path, release, commit):
    earlier = [*release(commit), "server"]
    with running_cluster(tmp_path, count=2, start=False) as cluster:
        new, old = cluster.nodes
        present, new.entry, old.entry = new.entry, earlier, earlier

        def values_everywhere():
            names = ("write-quorum", "read-repair", "tombstone-grace")
            return {tuple(node.ask("CONFIG", "GET", name)[1] for name in names) for node in cluster.nodes}

        def restart(*directives):
            new.kill()
            new.start(*directives)
            cluster.wait_ready()

        cluster.start()
        new.entry = present
        restart("--tombstone-grace", "99")
        new.kill()
        cluster.wait_seen_down(new)
        assert old.ask("CONFIG", "SET", "read-repair", "async") == b"OK"
        new.start("--tombstone-grace", "99", "--write-quorum", "all")
        wait_until("both have both", lambda: values_everywhere() == {(b"all", b"async", b"60")})
        assert old.ask("CONFIG", "SET", "write-quorum", "one") == b"OK"
        new.entry = earlier
        restart()
        assert values_everywhere() == {(b"one", b"async", b"60")}
