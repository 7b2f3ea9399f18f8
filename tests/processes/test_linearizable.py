"""A linearizable database on real nodes. `tools/chaos.py --histories` has more faults."""

import math
import shutil

import pytest

from tools.cluster.harness import running_cluster, wait_until
from tools.cluster.wire import is_error
from tools.faults.scenes import kill, start
from tools.faults.systems import DATABASE, SHARDS, running
from tools.faults.workloads import recording

pytestmark = pytest.mark.cluster

LINEARIZABLE = [f"--db{DATABASE}-consistency", "linearizable"]
SUCCESSES = 100


@pytest.mark.slow
@pytest.mark.parametrize(("name", "directives"), [("respkv", LINEARIZABLE), (SHARDS, ["--db0-shards", "4"])])
def test_locks_names_transfers_and_jobs_survive_the_death_of_the_leader(tmp_path, name, directives):
    with running(name, tmp_path, directives, count=3) as system, recording(system) as history:

        def wait_for_work():
            wanted = history.successes_count() + SUCCESSES
            wait_until("the clients have worked", lambda: history.successes_count() >= wanted)

        wait_for_work()
        kill(system.machines[0])
        wait_for_work()
        start(system.machines[0])
        system.wait_healed()
        wait_for_work()
    # With any error of the clocks allowed, the verdict does not depend on the speed of this machine.
    assert [finding.text for finding in history.findings(clock_error_s=math.inf) if finding.is_violation] == []
    assert not any(history.anomalies().values())


def ask(node, *words):
    with node.connect() as wire:
        return wire.ask_all([("SELECT", DATABASE), words])[1]


def copy_of(node):
    return shutil.copytree(node.folder, node.folder.with_suffix(".copy"))


def put_back(node, copy):
    shutil.rmtree(node.folder)
    copy.rename(node.folder)


def wait_locked(node):
    wait_until("the lock is set", lambda: ask(node, "SET", "lock", "one") == b"OK")


@pytest.mark.slow
def test_an_old_copy_of_a_directory_does_not_count_until_it_is_rebuilt(tmp_path):
    with running_cluster(tmp_path, count=3, directives=LINEARIZABLE) as cluster:
        first, second, third = cluster.nodes
        kill([second, third])
        copy = copy_of(second)
        second.start()
        wait_locked(first)
        kill([first, second])
        put_back(second, copy)
        start([second, third])
        wait_until("they have met", lambda: third.info("respkv")["respkv_nodes_up"] == "2")
        wait_until("it waits for the first", lambda: second.info("respkv")["respkv_rebuilding"] == "1")
        assert is_error(ask(third, "GET", "lock"))
        first.start()
        wait_until("it is rebuilt", lambda: second.info("respkv")["respkv_rebuilding"] == "0")
        first.kill()
        wait_until("the two have the lock", lambda: ask(third, "GET", "lock") == b"one")


@pytest.mark.slow_cases
@pytest.mark.parametrize("count", [1, 3])
def test_a_cluster_whose_directories_are_all_copies_serves(tmp_path, count):
    with running_cluster(tmp_path, count=count, directives=LINEARIZABLE) as cluster:
        wait_locked(cluster[0])
        cluster.kill_all()
        for node in cluster.nodes:
            put_back(node, copy_of(node))
        cluster.start()
        wait_until("it has the lock", lambda: ask(cluster[0], "GET", "lock") == b"one")
        assert all("this directory is a copy" in node.log() for node in cluster.nodes)
