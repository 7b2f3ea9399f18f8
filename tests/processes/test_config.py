"""CONFIG on a running cluster: settings reach all nodes, survive restarts, and change without a failed write."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.processes.load import Load
from tools.cluster.harness import Cluster, NodeProcess, running_cluster, wait_until

pytestmark = pytest.mark.cluster


def values_of(node: NodeProcess, *names: str) -> list[str]:
    reply = node.ask("CONFIG", "GET", *names)
    found = dict(zip(reply[::2], reply[1::2], strict=True))
    return [found[name.encode()].decode() for name in names]


@pytest.mark.slow
def test_quorums_change_under_load_and_no_write_fails(cluster: Cluster) -> None:
    with Load(cluster.nodes, name="tuned") as load:
        load.wait_more(100)
        for r, w in (("1", "3"), ("3", "1"), ("2", "2"), ("1", "1"), ("quorum", "quorum")):
            assert cluster[0].ask("CONFIG", "SET", "r", r, "w", w) == b"OK"
            load.wait_more(100)
        load.stop()
    assert set(load.outcomes()) == {"acknowledged"}, load.outcomes()
    cluster.wait_replicated()
    load.check_replicas(cluster)


@pytest.mark.slow
def test_settings_survive_restarts_and_reach_nodes_that_were_down(tmp_path: Path) -> None:
    conf = tmp_path / "respkv.conf"
    conf.write_text("# a comment\nloglevel notice\ntimeout 0\n")
    with running_cluster(tmp_path / "cluster", count=3, start=False) as cluster:
        node, _, unreachable = cluster.nodes
        node.arguments.insert(0, str(conf))
        cluster.start()
        assert node.ask("CONFIG", "SET", "timeout", "77") == b"OK"
        assert node.ask("CONFIG", "REWRITE") == b"OK"
        wait_until(
            "the file is rewritten", lambda: conf.read_text().startswith("# a comment\nloglevel notice\ntimeout 77\n")
        )
        assert str(unreachable.ask("CONFIG", "REWRITE")) == "ERR The server is running without a config file"
        unreachable.kill()
        cluster.wait_seen_down(unreachable)
        assert node.ask("CONFIG", "SET", "read-quorum", "one", "write-quorum", "all", "request-timeout", "750") == b"OK"
        unreachable.start()
        wait_until(
            "it learns the settings", lambda: values_of(unreachable, "read-quorum", "request-timeout") == ["one", "750"]
        )
        cluster.kill_all()
        for each in cluster.nodes:
            each.start("--max-siblings", "7")
        cluster.wait_ready()
        for each in cluster.nodes:
            # A node may have died before it had saved them. Then the others tell it.
            wait_until(
                f"{each.name} has the settings",
                lambda each=each: values_of(each, "read-quorum", "write-quorum", "max-siblings") == ["one", "all", "7"],
            )
        assert values_of(node, "timeout") == ["77"]
        assert "max-siblings is now 7 (was 100), by an edit of the files" in node.log()


@pytest.mark.slow
def test_a_read_does_not_overtake_the_write_before_it(cluster: Cluster) -> None:
    """With R=1 and W=1, a client writes to one replica and reads from another, whose socket holds the write."""
    assert cluster[0].ask("CONFIG", "SET", "read-quorum", "one", "write-quorum", "one") == b"OK"
    writer, reader, _ = cluster.preference_list(b"k")[:3]
    with writer.connect() as writing, reader.connect() as reading:
        found = [(writing.ask("SET", "k", str(number)), reading.ask("GET", "k")) for number in range(1000)]
    stale = [number for number, reply in enumerate(found) if reply != (b"OK", str(number).encode())]
    # A frame may wait for the answer to an earlier one, for at most 2 ms.
    assert len(stale) <= 3, stale
