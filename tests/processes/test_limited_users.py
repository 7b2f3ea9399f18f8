"""The tools and the ports, with a user who is limited to one database."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from respkv.client.connection import Address
from respkv.client.redis_node import RedisNode
from respkv.copying.follow.cluster_source import LiveCluster
from tests.support.command_line import respkv
from tests.support.copy_servers import Server
from tests.support.following import following
from tests.support.stock import stock_server
from tools.cluster.harness import HOST, Cluster, free_ports, running_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

LIBRARY = "#!lua name=lib\nredis.register_function('f', function() return 1 end)"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One node, whose users come from its configuration. Its last argument is the shard port."""
    directives = ["--replication-factor", "1", "--ring-size", "16"]
    for name, databases in (("team", "db=1,2"), ("first", "db=0")):
        directives += ["--user", name, "on", ">p", "~*", "+@all", databases]
    with running_cluster(tmp_path_factory.mktemp("limited"), count=1, directives=directives, start=False) as found:
        found[0].arguments += ["--shard-port", str(free_ports(1)[0])]
        found.start()
        found[0].ask("FUNCTION", "LOAD", LIBRARY)
        for number in (0, 1, 3):
            with found[0].client(db=number) as client:
                client.set("k", number)
        yield found


@pytest.fixture
def run(cluster, monkeypatch, capsys):
    def run_as(user: str, *arguments: object) -> tuple[int, str]:
        monkeypatch.setenv("RESPKV_USER", user)
        code = respkv(*arguments, "-p", cluster[0].port, "-a", "p")
        said = capsys.readouterr()
        return code, " ".join((said.out + said.err).split())

    return run_as


@pytest.mark.parametrize(("user", "number"), [("team", 0), ("first", 1)])
def test_a_backup_is_refused_and_leaves_the_file(run, tmp_path, user, number):
    path = tmp_path / "dump.rdb"
    path.write_bytes(b"the last one")
    code, said = run(user, "backup", path)
    assert (code, path.read_bytes()) == (1, b"the last one")
    assert f"may not use database {number}" in said


def test_a_restore_and_an_import_write_only_where_the_user_may(cluster, run, tmp_path):
    path = tmp_path / "dump.rdb"
    assert respkv("backup", path, "-p", cluster[0].port) == 0
    code, said = run("team", "restore", path, "--replace")
    assert (code, "nothing was written, because database 3" in said) == (1, True), said
    code, said = run("team", "restore", path, "--database", 0, "--replace")
    assert (code != 0, "No permissions to access database" in said) == (True, True), said
    assert run("team", "restore", path, "--database", 3, "--into", 2)[0] == 0
    with cluster[0].client(db=2) as client:
        assert client.getdel("k") == b"3"
        url = f"redis://team:p@{HOST}:{cluster[0].port}"
        code, said = run("team", "import", f"{url}/1", "--into", 2)
        assert (code, client.get("k")) == (0, b"1"), said
    code, said = run("team", "import", f"{url}/3", "--into", 2)
    assert (code, "No permissions to access database 3" in said) == (2, True), said


def test_a_key_is_shown_only_in_the_databases_of_the_user(run):
    assert run("team", "key", "k", "--db", 1)[0] == run("team", "status")[0] == 0
    for number in (0, 3):
        code, said = run("team", "key", "k", "--db", number)
        assert (code, f"No permissions to access database {number}" in said) == (2, True), said


@pytest.mark.parametrize("command", ["hot", "large"])
def test_a_refused_list_of_keys_names_the_database(run, command):
    code, said = run("team", command, "--db", 3)
    assert (code, said.endswith("No permissions to access database 3")) == (2, True), said


@pytest.fixture
def other(tmp_path: Path) -> Iterator[Server]:
    (port,) = free_ports(1)
    with stock_server(tmp_path, "--port", str(port), program="valkey-9"):
        yield Server(port)


@pytest.mark.stock("valkey-9")
def test_an_export_says_how_to_copy_the_databases_of_the_user(run, other, monkeypatch):
    monkeypatch.setattr(LiveCluster, "quiet_s", lambda _: 0)
    for user in ("team", "first"):
        code, said = run(user, "export", other.url)
        assert (code, "alldbs" in said, "--database" in said, other.data(0)) == (1, True, True, [{}]), said
    other.run("ACL SETUSER writer on >p ~* &* +@all db=5")
    code, said = run("team", "export", f"redis://writer:p@{HOST}:{other.port}/5", "--database", 1)
    assert (code, other[5].get("k"), other[5].fcall("f", 0)) == (0, b"1", 1), said


@pytest.mark.stock("valkey-9")
@pytest.mark.parametrize("path", ["", "/0"])
def test_following_into_a_database_needs_no_other(cluster, other, monkeypatch, path):
    other.run("SET followed 1")
    other[0].function_load("#!lua name=more\nredis.register_function('g', function() return 2 end)")
    monkeypatch.setenv("RESPKV_USER", "team")
    with following(other.url + path, cluster[0].port, "-a", "p", "--into", 2, "--replace") as follower:
        follower.wait_for("caught up")
        follower.end()
    with cluster[0].client(db=2) as client:
        assert (client.getdel("followed"), client.fcall("g", 0)) == (b"1", 2)
        client.function_delete("more")


def test_a_tool_does_not_stay_in_a_database_that_it_has_only_tried(cluster):
    node = RedisNode(Address(HOST, cluster[0].port, "p", options={"username": "team"}))
    with node.client:
        node.ask([b"SELECT", 1], [b"SELECT", 0], together=2)
        assert isinstance(node.ask([b"GET", b"k"])[0], redis.exceptions.NoPermissionError)


def test_the_shard_port_is_no_way_into_database_0(cluster):
    port = int(cluster[0].arguments[-1])
    client = redis.Redis(HOST, port, username="team", password="p")
    with client, pytest.raises(redis.exceptions.NoPermissionError, match="access database"):
        client.get("k")
