"""Real nodes start with directories that the cluster has left behind: snapshots, and those of forgotten nodes."""

import os
import shutil
import signal

import pytest

from tools.cluster.harness import running_cluster, wait_until
from tools.cluster.wire import is_error

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

KEYS = [b"key:%d" % number for number in range(200)]


def ask_all(node, commands):
    with node.connect() as wire:
        return wire.ask_all(commands)


def stop(node):
    node.signal(signal.SIGTERM)
    assert node.wait_ended() == 0


def wait_reaped(cluster):
    for node in cluster.running:
        wait_until("it has reaped", lambda node=node: node.info()["respkv_remains"] == "0", within_s=90)


def test_a_restored_snapshot_brings_no_deleted_key_back(tmp_path):
    """Hard links keep the inode numbers and birth times of the files, as a snapshot of the volume does."""
    with running_cluster(tmp_path, count=3, directives=["--tombstone-grace", "1"]) as cluster:
        first, second, _ = cluster.nodes
        assert set(ask_all(first, [("SET", key, "v") for key in [*KEYS, b"kept"]])) == {b"OK"}
        cluster.wait_replicated()
        stop(second)
        snapshot = shutil.copytree(second.folder, tmp_path / "snapshot", copy_function=os.link)
        cluster.start()
        assert set(ask_all(first, [("DEL", key) for key in KEYS])) == {1}
        cluster.wait_replicated()
        wait_reaped(cluster)
        stop(second)
        shutil.rmtree(second.folder)
        snapshot.rename(second.folder)
        second.start()
        wait_until("it is rebuilt", lambda: "rebuild complete" in second.log().partition("old copy or snapshot")[2])
        cluster.wait_ready()
        assert "this directory is a copy" not in second.log()
        for values in cluster.holdings(KEYS).values():
            assert values == [None] * 3
        assert cluster.holdings([b"kept"]) == {b"kept": [b"v"] * 3}


def test_a_forgotten_node_serves_nothing_from_its_old_directory(tmp_path):
    with running_cluster(tmp_path, count=3, directives=["--read-quorum", "one", "--write-quorum", "one"]) as cluster:
        first, last = cluster[0], cluster[2]
        assert set(ask_all(first, [("SET", key, "old") for key in KEYS])) == {b"OK"}
        cluster.wait_replicated()
        its_id = last.id
        stop(last)
        snapshot = shutil.copytree(last.folder, tmp_path / "snapshot", copy_function=os.link)
        cluster.start()
        assert first.ask("RESPKV", "LEAVE", its_id) == b"OK"
        wait_until("it has no keys", lambda: last.info("ring")["respkv_partitions_held"] == "0")
        stop(last)
        wait_until("it is forgotten", lambda: first.ask("RESPKV", "FORGET", its_id) == b"OK")
        assert set(ask_all(first, [("DEL", key) for key in KEYS])) == {1}
        cluster.wait_replicated()
        shutil.rmtree(last.folder)
        snapshot.rename(last.folder)
        last.start()
        questions = [*[("GET", key) for key in KEYS], ("KEYS", "*"), ("RANDOMKEY",), ("DBSIZE",), ("MGET", *KEYS)]

        def serves():
            replies = ask_all(last, questions)
            for reply in replies:
                assert is_error(reply) or not reply or set(reply) == {None}
            return not any(map(is_error, replies))

        wait_until("it has joined again", serves)
