"""`--user`, `respkv weight` and `respkv rebuild` on real nodes."""

from __future__ import annotations

import pytest

from tests.support.command_line import respkv
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_a_user_rebuilds_a_node_and_sets_its_weight(tmp_path, capsys, monkeypatch):
    with running_cluster(tmp_path, count=3) as cluster:
        first, last = cluster[0], cluster[2]
        assert first.ask("ACL", "SETUSER", "operator", "on", ">secret", "~*", "+@all") == b"OK"
        monkeypatch.setenv("RESPKV_USER", "nobody")
        login = ("-p", first.port, "-a", "secret")
        assert respkv("ready", *login) == respkv("status", *login) == 2
        login += ("--user", "operator")
        wait_until("all nodes are ready", lambda: respkv("ready", "--wait", "--timeout", 1, *login) == 0)

        assert respkv("weight", last.id, 1001, "-y", *login) == 1
        assert "between 1 and 1000" in capsys.readouterr().err
        assert respkv("rebuild", "unknown", "-y", *login) == 1
        assert "no member has the id or address unknown" in capsys.readouterr().err

        logged = len(last.log())
        wait_until("the rebuild is accepted", lambda: respkv("rebuild", last.id, "-y", *login) == 0)
        assert f"status -p {first.port} --user operator" in capsys.readouterr().out
        wait_until("the node rebuilds", lambda: "rebuil" in last.log()[logged:].lower())
        wait_until("the weight is accepted", lambda: respkv("weight", last.id, 2, "-y", *login) == 0)
