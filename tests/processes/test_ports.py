"""The ports with one mode on real sockets: TLS, and the tools of `respkv`."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import redis

from respkv.config.ports import SENTINEL, SHARD, STANDALONE
from respkv.datatypes.rdb import files
from tests.support.certificates import Authority
from tests.support.command_line import respkv
from tests.support.snapshots import forbid_moments
from tools.cluster.harness import HOST, Cluster, NodeProcess, free_ports, running_cluster, wait_until

pytestmark = pytest.mark.cluster

KEYS = sorted(b"key:%d" % number for number in range(50))


def open_ports(cluster: Cluster, *options: str) -> None:
    for node in cluster.nodes:
        for kind, port in zip((STANDALONE, SENTINEL, SHARD), free_ports(3), strict=True):
            node.arguments += [f"--{kind}-port", str(port), *options]
    cluster.start()


def keys_in(path: Path) -> list[bytes]:
    return sorted(record.key for record in files.File(path.read_bytes()).records() if isinstance(record, files.Entry))


def port_of(node: NodeProcess, kind: str) -> int:
    return int(node.arguments[node.arguments.index(f"--{kind}-port") + 1])


@pytest.fixture(scope="module")
def filled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Two nodes, each with its half of database 0. The directives for `port` must not mislead the tools."""
    directives = ["--replication-factor", "1", "--scan-scope", "primary", "--ring-size", "16"]
    with running_cluster(tmp_path_factory.mktemp("ports"), count=2, directives=directives, start=False) as cluster:
        open_ports(cluster)
        assert cluster[0].ask("MSET", *[word for key in KEYS for word in (key, 1)]) == b"OK"
        assert cluster[0].client(db=3).set("other", 3)
        yield cluster


@pytest.mark.slow
@pytest.mark.parametrize("kind", [STANDALONE, SHARD])
def test_tools_see_all_keys_and_databases(
    filled: Cluster, kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port, path, expected = port_of(filled[0], kind), tmp_path / "dump.rdb", sorted([*KEYS, b"other"])
    wait_until("the node is ready", lambda: respkv("ready", "-p", port) == 0)
    assert respkv("status", "-p", port) == 0
    assert respkv("backup", path, "-p", port) == 0
    assert keys_in(path) == expected
    with running_cluster(tmp_path / "target", count=1, start=False) as target:
        open_ports(target)
        assert respkv("import", f"redis://{HOST}:{port}", "-p", port_of(target[0], kind)) == 0
        assert (sorted(target[0].ask("KEYS", "*")), target[0].client(db=3).get("other")) == (KEYS, b"3")
    forbid_moments(filled, monkeypatch)
    assert respkv("backup", path, "-p", port) == 0
    assert keys_in(path) == expected


@pytest.mark.slow
def test_tools_say_that_a_sentinel_port_has_no_data(
    filled: Cluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    port, path = port_of(filled[0], SENTINEL), tmp_path / "dump.rdb"
    for words in (
        ("status", "-p", port),
        ("backup", path, "-p", port),
        ("import", f"redis://{HOST}:{port}", "--prefix", "copy:", "-p", filled[0].port),
        ("import", f"redis://{HOST}:{filled[0].port}", "--prefix", "copy:", "-p", port),
    ):
        assert respkv(*words) != 0, words
        assert f"serves data on port {port_of(filled[0], STANDALONE)}" in "".join(capsys.readouterr()), words
    assert not path.exists()
    assert respkv("ready", "-p", port) != 0
    assert "is a sentinel-port" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.stock("openssl")
def test_ports_with_tls_name_each_other(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    authority.issue("node")
    options = ["--tls-cert-file", authority.path("node.crt"), "--tls-key-file", authority.path("node.key")]
    with running_cluster(tmp_path, count=2, directives=[*options, "--tls-auth-clients", "no"], start=False) as cluster:
        open_ports(cluster, "tls")
        tls = {"ssl": True, "ssl_ca_certs": authority.path("ca.crt")}
        sentinel = redis.Sentinel([(HOST, port_of(cluster[0], SENTINEL))], sentinel_kwargs=tls, **tls)
        with closing(sentinel.sentinels[0]), sentinel.master_for("db1", db=1) as master:
            assert master.set("k", "v")
            assert master.info("server")["redis_mode"] == "standalone"
        with redis.RedisCluster(host=HOST, port=port_of(cluster[0], SHARD), **tls) as shards:
            assert shards.mset_nonatomic(dict.fromkeys(KEYS, 1))
            assert sorted(shards.scan_iter()) == KEYS
            assert {node.port for node in shards.get_nodes()} == {port_of(node, SHARD) for node in cluster.nodes}
