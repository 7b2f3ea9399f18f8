"""The data of a database 0 in shards gets in and out with the usual tools, which send no step across slots."""

import pytest

from respkv.backup.archive_words import show_time
from respkv.cli import following
from respkv.copying.follow.cluster_source import LiveCluster
from tests.support.archives import now_ms, wait_archived
from tests.support.client_programs import PATIENT
from tests.support.command_line import respkv
from tools.cluster.harness import HOST, free_ports, running_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
STRINGS = [f"k{number}" for number in range(20)]


def fill(client):
    """The collections are large enough to be written in pieces."""
    client.execute_command("FT.CREATE", "books", "PREFIX", 1, "book:", "SCHEMA", "year", "NUMERIC")
    client.mset(dict.fromkeys(STRINGS, "v"))
    client.hset("book:1", "year", 1999)
    client.hset("hash", mapping={number: number for number in range(2200)})
    client.rpush("list", *range(2200))
    client.setbit("bitmap", 9_000_000, 1)


def contents(node, database=0):
    with node.client(db=database) as client:
        values = [client.mget(STRINGS), client.hgetall("hash"), client.lrange("list", 0, -1), client.get("bitmap")]
        found = client.execute_command("FT.SEARCH", "books", "@year:[1999 1999]", "NOCONTENT")
        return sorted(client.keys()), values, found


def convert(node, backup, *directives):
    """Follow the advice of the refusal."""
    assert "`respkv restore FILE --database 0 --into 0`" in str(node.ask("CONFIG", "SET", *directives))
    assert respkv("backup", backup, "-p", node.port) == 0
    assert node.ask("FLUSHDB") == node.ask("CONFIG", "SET", *directives) == b"OK"


def test_convert_export_import_and_go_back(tmp_path, capsys, monkeypatch):
    # An export would otherwise wait for as long as a fault could stay unnoticed.
    monkeypatch.setattr(LiveCluster, "quiet_s", lambda _: 0)
    monkeypatch.setattr(following, "QUIET_S", 0)
    url, backup, (shard_port,) = tmp_path / "archive", tmp_path / "backup.rdb", free_ports(1)
    directives = [*PATIENT, "--ring-size", "16", "--replication-factor", "1", "--archive-url", str(url)]
    with (
        running_cluster(tmp_path / "cluster", count=2, directives=directives, start=False) as cluster,
        running_cluster(tmp_path / "other", count=1, directives=[*PATIENT, "--ring-size", "16"]) as (other,),
    ):
        node, port, other_url = cluster[0], cluster[0].port, f"redis://{HOST}:{other.port}"
        node.arguments += ["--shard-port", str(shard_port)]
        cluster.start()
        wait_archived(cluster)
        with node.client() as client:
            fill(client)
        expected = contents(node)
        convert(node, backup, "db0-shards", 4, "db0-consistency", "linearizable")
        assert respkv("restore", backup, "-p", shard_port) == 0
        assert contents(cluster[1]) == expected
        at = show_time(now_ms())

        # Out of the shards, and into them again. An export compares and deletes keys in batches, as --follow does.
        assert respkv("export", other_url, "-p", shard_port) == 0
        assert contents(other) == expected
        assert node.ask("DEL", *STRINGS[:9]) == 9
        assert node.ask("SET", "surplus", "v") == node.ask("SET", "another", "v") == b"OK"
        assert respkv("export", f"redis://{HOST}:{shard_port}", "--replace", "-p", other.port) == 0
        assert contents(node) == expected
        assert node.ask("FLUSHDB") == b"OK"
        assert respkv("import", other_url, "-p", shard_port) == 0
        assert contents(node) == expected

        convert(node, backup, "db0-consistency", "available")
        wait_archived(cluster)
        capsys.readouterr()
        assert respkv("restore", backup, "-p", port) == 1
        assert "`--database 0 --into 0`" in " ".join(capsys.readouterr().err.split())
        assert respkv("restore", url, "--at", at, "--database", 0, "--into", 0, "--yes", "-p", port) == 0
        assert contents(cluster[1]) == expected
        capsys.readouterr()
        assert respkv("archive", url, "--at", at, "--conf") == 0
        assert "db0-shards 4\ndb0-consistency linearizable\n" in capsys.readouterr().out
