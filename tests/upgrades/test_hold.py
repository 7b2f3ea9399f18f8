"""Real processes: `hold-format` keeps the way back open after the last node is upgraded."""

from __future__ import annotations

import signal

import pytest

from respkv.storage.disk.format_file import read_format
from tests.support.command_line import respkv
from tests.upgrades.releases import FORMAT_7, FORMAT_8
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def restart(cluster, node, entry, *directives):
    node.signal(signal.SIGTERM)
    node.wait_ended()
    node.entry = entry
    node.start(*directives)
    cluster.wait_ready()


def test_one_node_holds_the_format_against_later_releases(tmp_path, release, capsys):
    oldest, last = [*release(FORMAT_7), "server"], [*release(FORMAT_8), "server"]
    user = ("ACL", "SETUSER", "ada", "on", "db=1")
    with running_cluster(tmp_path, count=2, start=False) as cluster:
        holder, other = cluster.nodes
        present = holder.entry
        holder.entry = other.entry = oldest
        cluster.start()
        restart(cluster, holder, present, "--hold-format", "yes")
        restart(cluster, other, last)
        # This release does not know the directive, and gets as far as asking for the marks.
        wait_until("the refusal", lambda: f"confirm that they read it: {holder.id[:8]}" in str(other.ask(*user)))
        wait_until("the mark is removed", lambda: read_format(other.folder) == 7)

        restart(cluster, other, present)
        held = f"needs format 8, but the switch is held by hold-format on {holder.id[:8]} at "
        for node in cluster.nodes:
            wait_until("the refusal", lambda node=node: held in str(node.ask(*user)))
            assert "CONFIG SET hold-format no" in str(node.ask("RESPKV", "FORMAT", 8))
        respkv("status", "-p", other.port)
        assert (
            f"[INFO] the cluster stays in format 7 because of hold-format on {holder.id[:8]}."
            in capsys.readouterr().out
        )

        wait_until("no mark is left", lambda: read_format(other.folder) == 7)
        restart(cluster, other, oldest)
        restart(cluster, other, present)
        assert holder.ask("CONFIG", "SET", "hold-format", "no") == b"OK"
        wait_until("the switch", lambda: other.ask(*user) == b"OK")
        assert other.info("respkv")["respkv_format"] == "8"
