"""Real processes: what `respkv ready --wait` and `respkv status --strict` check for a deployment script."""

from __future__ import annotations

import json

import pytest

from tests.support.certificates import Authority
from tests.support.command_line import respkv
from tools.cluster.harness import PATIENCE_S, free_ports, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_the_wait_ends_only_when_a_restarted_node_has_all_writes(tmp_path, capsys):
    def wait(node, timeout_s, *options):
        code = respkv("ready", "--wait", "-p", node.port, "--timeout", int(timeout_s), *options)
        return code, "".join(capsys.readouterr())

    directives = ("--max-hints-size", "2kb", "--anti-entropy-interval", "0", "--ring-size", "16")
    with running_cluster(tmp_path, count=3, directives=directives) as cluster:
        first, second, third = cluster.nodes
        third.kill()
        cluster.wait_seen_down(third)
        assert wait(third, 0)[0] == 2
        code, text = wait(first, 0)
        assert (code, text.startswith(f"not ready after 0 s: node {third.id[:8]} is ")) == (1, True)
        with first.connect() as wire:
            assert wire.ask_all([("SET", f"k{number}", "v") for number in range(600)]) == [b"OK"] * 600
        third.start()
        # Most hints were dropped, and nothing repairs the node by itself. No attempt may pass, not even the first.
        behind = f"node {third.id[:8]} has missed writes"

        def is_behind():
            code, text = wait(third, 1)
            assert code, text
            return behind in text

        wait_until("it is found to be behind", is_behind)
        # That was the view of the restarted node. The repair also needs the links of the others to it.
        cluster.wait_ready()
        assert respkv("repair", "-p", first.port) == 0

        # Without writes, a full disk leaves no hints. Stopping another node would still cost the write quorum.
        assert first.ask("CONFIG", "SET", "min-free-disk", "1000000gb") == b"OK"
        wait_until("the disk counts as full", lambda: f"node {first.id[:8]} stores no writes" in wait(third, 0)[1])
        assert first.ask("CONFIG", "SET", "min-free-disk", "0") == b"OK"

        assert second.ask("CONFIG", "SET", "requirepass", "other") == b"OK"
        code, text = wait(third, PATIENCE_S)
        assert (code, text.splitlines()[-1]) == (0, "ready: the next node may be restarted")
        assert f"node {second.id[:8]} was checked by gossip" in text
        assert f"node {first.id[:8]} was checked" not in text
        code, text = wait(second, PATIENCE_S, "-a", "wrong")
        assert (code, "waiting" in text, "refused the password" in text) == (2, False, True)


def test_status_warns_until_the_cluster_has_what_a_file_asks_for(tmp_path, capsys):
    conf = tmp_path / "respkv.conf"
    with running_cluster(tmp_path, count=3) as cluster:
        first, _, edited = cluster.nodes

        def strict(*options):
            return respkv("status", "--strict", "-p", first.port, *options), capsys.readouterr()

        edited.kill()
        conf.write_text("db0-consistency linearizable\ndb0-shards 32\ndb2-consistency linearizable\n")
        edited.arguments.insert(0, str(conf))
        cluster.start()
        wait_until("the warning", lambda: f"[WARN] the configuration of {edited.id[:8]} asks" in strict()[1].out)
        wait_until("only --strict fails", lambda: respkv("status", "-p", first.port) == 0)
        capsys.readouterr()
        code, (out, err) = strict("--json")
        assert (code, len(json.loads(out)["nodes"])) == (1, 3)
        assert "send CONFIG SET db2-consistency linearizable." in err
        advice = "CONFIG SET db0-shards 32 db0-consistency linearizable"
        assert f"send {advice}." in err

        wait_until("the change", lambda: first.ask(*advice.split()) == b"OK")
        code, (out, _) = strict()
        assert (code, "CONFIG SET db0" in out, "CONFIG SET db2" in out) == (1, False, True)
        assert edited.ask("CONFIG", "REWRITE") == b"OK"
        assert "db2-consistency linearizable" not in conf.read_text()
        wait_until("no warning", lambda: strict()[0] == 0)


@pytest.mark.stock("openssl")
def test_an_expired_certificate_holds_restarts_back_until_it_is_renewed(tmp_path, capsys):
    authority = Authority(tmp_path / "ca")
    authority.issue("node", days=-1)
    files = {"cert": "node.crt", "key": "node.key", "ca-cert": "ca.crt"}
    directives = [word for kind, name in files.items() for word in (f"--tls-{kind}-file", authority.path(name))]
    with running_cluster(tmp_path, count=1, directives=[*directives, "--tls-port", str(*free_ports(1))]) as cluster:

        def run(*words):
            return respkv(*words, "-p", cluster[0].port), capsys.readouterr().out

        wait_until("status warns", lambda: "has expired" in run("status")[1])
        wait_until("the wait fails", lambda: "has expired" in run("ready", "--wait", "--timeout", 0)[1])
        # The CA expires first, after 30 days.
        authority.issue("node", days=90)
        assert cluster[0].ask("CONFIG", "SET", "tls-cert-file", authority.path("node.crt")) == b"OK"
        wait_until("no warning", lambda: run("status", "--strict")[0] == 0)
        (node,) = json.loads(run("status", "--json")[1])["nodes"]
        assert 29 * 86400 < node["certificate_left_s"] <= 30 * 86400
        code, text = run("ready", "--wait", "--timeout", "9" * 401)
        assert (code, "[WARN] commands on database 0 fail while" in text) == (0, True)
