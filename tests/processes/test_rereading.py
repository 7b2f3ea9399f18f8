"""Real processes: warnings about the files of a node end once the files are updated, without a restart."""

from __future__ import annotations

import pytest

from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_warnings_follow_what_a_restart_would_read(tmp_path):
    conf, included = tmp_path / "respkv.conf", tmp_path / "secret.conf"
    conf.write_text(f"ring-size 16\ninclude {included}\n")
    included.write_text(f"cluster-secret {'a' * 32}\nuser shop on >leaked +@all\n")
    with running_cluster(tmp_path, count=1, start=False) as cluster:
        (node,) = cluster.nodes
        node.arguments.insert(0, str(conf))
        cluster.start()

        def wait_for(*words):
            wait_until(f"it says {words}", lambda: node.status()["nodes"][0]["unfinished"] == ",".join(words))

        assert node.ask("CONFIG", "SET", "cluster-secret", "b" * 32) == b"OK"
        assert node.ask("ACL", "SETUSER", "shop", ">fresh", "<leaked") == b"OK"
        wait_for("rewrite", "revoked-line")
        # An edit that only prepares the next restart is no risk.
        included.write_text(f"cluster-secret {'b' * 32}\nrequirepass next\nuser shop on >leaked +@all\n")
        wait_for("revoked-line")
        included.write_text(f"cluster-secret {'c' * 32}\nuser shop on >fresh +@all\n")
        wait_for("rewrite")
        included.write_text("a typo\n")
        wait_for("rewrite", "revoked-line")
