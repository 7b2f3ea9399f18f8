"""Real processes: database 0 gets shards only once no node runs an earlier release."""

from __future__ import annotations

import signal

import pytest

from tests.support.command_line import respkv
from tests.upgrades.releases import FORMAT_7
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
SWITCH = ("CONFIG", "SET", "db0-shards", "2", "db0-consistency", "linearizable")


def test_the_switch_is_refused_beside_an_earlier_release_and_works_after_its_upgrade(tmp_path, release, capsys):
    with running_cluster(tmp_path, count=2, directives=("--request-timeout", "20000"), start=False) as cluster:
        new, other = cluster.nodes
        present, other.entry = other.entry, [*release(FORMAT_7), "server"]
        cluster.start()
        assert f"must be upgraded: {other.id[:8]}" in str(new.ask(*SWITCH))
        assert new.ask("CONFIG", "GET", "db0-shards") == [b"db0-shards", b"16"]
        other.signal(signal.SIGTERM)
        assert other.wait_ended() == 0
        other.entry = present
        cluster.start()
        wait_until("the switch is accepted", lambda: new.ask(*SWITCH) == b"OK")
        assert other.ask("INCR", "k") == 1
        respkv("status", "--shards", "-p", other.port)
        assert "8192-16383" in capsys.readouterr().out
