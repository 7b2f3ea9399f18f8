"""SAVE and BGSAVE with their child process. `commands/test_snapshots.py` has the rules of their state."""

from __future__ import annotations

import os
import resource
import signal
import ssl
from contextlib import ExitStack, suppress

import pytest
import redis

from tests.support.certificates import Authority
from tests.support.sample_data import LIBRARY, contents, fill
from tests.support.snapshots import SERVER_WITH_STOPPING_CHILDREN, begin_stopped_snapshot, is_running, keys_in
from tests.support.stock import stock_server
from tools.cluster.harness import free_ports, running_cluster, wait_until
from tools.cluster.wire import packed

pytestmark = pytest.mark.cluster

OF_REDIS = b"REDIS0003\xfe\x00\x00\x04name\x05value\xff"


@pytest.fixture
def node(tmp_path):
    with running_cluster(tmp_path, count=1, start=False) as cluster:
        cluster[0].entry = SERVER_WITH_STOPPING_CHILDREN
        cluster.start()
        yield cluster[0]


def begin_stuck_snapshot(node):
    """Return the id of a stopped child whose file is begun."""
    with node.connect() as wire:
        child = begin_stopped_snapshot(node, wire)
    (node.folder / "dump.rdb.tmp").touch()
    return child


@pytest.mark.stock("redis-server")
@pytest.mark.slow
def test_redis_reads_what_bgsave_has_written_of_a_whole_cluster(tmp_path):
    directives = ["--replication-factor", "1", "--scan-scope", "primary", "--cluster-redirect", "yes"]
    with running_cluster(tmp_path, count=2, directives=[*directives, "--dbfilename", "all.rdb"]) as cluster:
        with cluster[0].client(single_connection_client=True) as ours:
            ours.execute_command("RESPKV", "REDIRECT", "NO")
            ours.config_set("cluster-redirect", "no", "scan-scope", "cluster")
            fill(ours)
            ours.function_load(LIBRARY)
            written = contents(ours)
        with cluster[1].client() as ours:
            before = ours.lastsave()
            assert ours.bgsave()
            wait_until("LASTSAVE changes", lambda: ours.lastsave() != before)
            info = ours.info("persistence")
            assert (info["rdb_bgsave_in_progress"], info["rdb_last_bgsave_status"], info["rdb_saves"]) == (0, "ok", 1)
            for name in ("dir", "dbfilename"):
                with pytest.raises(redis.ResponseError, match="can't set protected config"):
                    ours.config_set(name, "other")
    (port,) = free_ports(1)
    options = ("--port", str(port), "--dir", str(cluster[1].folder), "--dbfilename", "all.rdb")
    with stock_server(tmp_path, *options), redis.Redis(port=port) as theirs:
        assert contents(theirs) == written
        assert theirs.fcall("hello", 0) == b"hi"


@pytest.mark.slow
def test_the_file_of_bgsave_has_the_data_as_of_its_reply(tmp_path):
    flush, later = ("FLUSHALL",), ("SET", "later", 1)
    with running_cluster(tmp_path, count=3, start=False) as cluster, ExitStack() as stack:
        node = cluster[0]
        node.entry = SERVER_WITH_STOPPING_CHILDREN
        cluster.start()
        wire = stack.enter_context(node.connect())

        def saved():
            wait_until("the save has ended", lambda: node.info("persistence")["rdb_bgsave_in_progress"] == "0")
            return node.info("persistence")["rdb_last_bgsave_status"], keys_in(node.folder / "dump.rdb")

        wire.ask_all([("SELECT", 1), ("SET", "a", 1), ("BGSAVE", "SCHEDULE"), flush, later])
        assert saved() == ("ok", [b"a"])
        wire.ask_all([flush, ("MULTI",), ("RPUSH", "b", 1), ("BGSAVE",), flush, later, ("EXEC",)])
        assert saved() == ("ok", [b"b"])

        # The child starts slowly, and meanwhile a node fails.
        wire.ask_all([flush, ("SET", "c", 1)])
        child = begin_stopped_snapshot(node, wire)
        wire.ask_all([flush, later])
        cluster[2].kill()
        os.kill(child, signal.SIGCONT)
        assert saved() == ("ok", [b"c"])

        # Without enough shares of its moment, it fails rather than take a later one.
        wire.ask("SET", "d", 1)
        child = begin_stopped_snapshot(node, wire)
        cluster[1].kill()
        cluster[1].start()
        wait_until("writes have a quorum", lambda: wire.ask(*later) == b"OK")
        os.kill(child, signal.SIGCONT)
        assert saved() == ("err", [b"c"])


@pytest.mark.slow
@pytest.mark.stock("openssl")
def test_no_setting_for_clients_keeps_a_snapshot_from_the_keys(tmp_path):
    authority = Authority(tmp_path / "ca")
    authority.issue("own")
    ca, cert, key = map(authority.path, ("ca.crt", "own.crt", "own.key"))
    with running_cluster(tmp_path, count=1, start=False) as cluster:
        node = cluster[0]
        node.start(
            *("--port", "0", "--tls-port", str(node.port), "--maxclients", "1"),
            *("--tls-ca-cert-file", ca, "--tls-cert-file", cert, "--tls-key-file", key),
            *("--user", "default", "off", "--user", "saver", "on", ">x", "~a", "+set", "+save", "+ping"),
            *[word for name in ("SCAN", "DUMP", "INFO", "SELECT") for word in ("--rename-command", name, f"my{name}")],
        )
        tls = {"ssl_ca_certs": ca, "ssl_certfile": cert, "ssl_keyfile": key, "ssl_check_hostname": False}
        tls |= {"ssl_exclude_verify_flags": [ssl.VERIFY_X509_STRICT]}
        wait_until("the node serves", lambda: "serves clients" in node.log())
        with node.client(ssl=True, username="saver", password="x", **tls) as client:
            client.set("a", 1)
            assert client.save()
    assert keys_in(node.folder / "dump.rdb") == [b"a"]


@pytest.mark.slow
def test_a_file_of_redis_is_kept_and_the_own_one_is_mentioned_only_if_it_was_put_back(node):
    path, aside = node.folder / "dump.rdb", node.folder / "dump.rdb.set-aside"
    node.ask("SET", "a", 1)
    path.write_bytes(b"port 7001")
    assert "is no RDB file" in str(node.ask("SAVE"))
    assert path.read_bytes() == b"port 7001"
    path.write_bytes(OF_REDIS)
    assert node.ask("SAVE") == b"OK"
    node.ask("SET", "b", 1)
    with node.connect() as wire:
        wire.send(packed("SHUTDOWN", "SAVE"))
        assert node.wait_ended() == 0
    assert (keys_in(path), aside.read_bytes()) == ([b"a", b"b"], OF_REDIS)
    node.start()
    wait_until("the node answers", lambda: node.ask("DBSIZE") == 2)
    assert "is not loaded" not in node.log()
    node.kill()
    path.write_bytes(path.read_bytes())
    node.start()
    wait_until("it mentions the file that was put back", lambda: node.ask("PING") and "is not loaded" in node.log())
    path.write_bytes(OF_REDIS)
    assert "Move one of them away" in str(node.ask("SAVE"))


@pytest.mark.slow
def test_a_failed_write_leaves_the_former_file(node):
    node.ask("SET", "a", 1)
    assert node.ask("SAVE") == b"OK"
    node.ask("SET", "b", 1)
    child = begin_stuck_snapshot(node)
    resource.prlimit(child, resource.RLIMIT_FSIZE, (1, 1))
    os.kill(child, signal.SIGCONT)
    wait_until("it has failed", lambda: node.info("persistence")["rdb_last_bgsave_status"] == "err")
    wait_until("the log says why", lambda: "File too large" in node.log())
    assert [(each.name, keys_in(each)) for each in node.folder.glob("dump*")] == [("dump.rdb", [b"a"])]


@pytest.mark.slow
@pytest.mark.parametrize("end", ["cancel", "stop", "kill"])
def test_an_unfinished_snapshot_leaves_nothing_behind(node, end):
    node.ask("SET", "a", 1)
    assert node.ask("SAVE") == b"OK"
    node.ask("SET", "b", 1)
    child = begin_stuck_snapshot(node)
    if end == "cancel":
        node.ask("BGSAVE", "CANCEL")
        wait_until("it has ended", lambda: node.info("persistence")["rdb_bgsave_in_progress"] == "0")
    else:
        node.ask("CONFIG", "SET", "shutdown-timeout", 1)
        node.signal(signal.SIGTERM if end == "stop" else signal.SIGKILL)
        node.wait_ended()
    if end == "kill":
        with suppress(ProcessLookupError):
            os.kill(child, signal.SIGCONT)
    wait_until("the child has ended", lambda: not is_running(child))
    if end == "kill":
        node.start()
        wait_until("the rest is removed", lambda: not (node.folder / "dump.rdb.tmp").exists())
    assert [(each.name, keys_in(each)) for each in node.folder.glob("dump*")] == [("dump.rdb", [b"a"])]
