"""Clients that find their node through SENTINEL go on when it ends. Each has a program in `programs`."""

from __future__ import annotations

import json
import signal

import pytest

from tests.support.client_programs import running_program
from tools.cluster.harness import HOST, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

JOBS = 10
IOREDIS = pytest.mark.stock("node", "ioredis")


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    # A busy machine must not make a command fail. An ended process is noticed by its closed port.
    directives = ["--request-timeout", "20000", "--lua-time-limit", "20000", "--gossip-interval", "500"]
    with running_cluster(tmp_path_factory.mktemp("sentinel"), count=3, directives=directives) as cluster:
        assert cluster[0].ask("ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all", "-@admin") == b"OK"
        for node in cluster.nodes:
            wait_until("all nodes know the user", lambda node=node: node.ask("AUTH", "app", "secret") == b"OK")
        yield cluster


def master(asked, name):
    reply = asked.ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)
    return int(reply[1]) if isinstance(reply, list) else None


def lose_master(cluster, program_name, folder, *, database, number):
    """Let a program do jobs before and after its master gets a signal. Returns those that it has acknowledged."""
    cluster.start()
    cluster.wait_settled()
    name = f"db{database}"
    leader = wait_until(
        "all nodes name the same master",
        lambda: [node for node in cluster.nodes if all(master(each, name) == node.port for each in cluster.nodes)],
    )[0]
    # The first Sentinel that the program asks is lost, too.
    sentinels = [(HOST, node.port) for node in sorted(cluster.nodes, key=lambda node: node is not leader)]
    variables = {"SENTINELS": json.dumps(sentinels), "MASTER_NAME": name, "DATABASE": str(database)}
    with running_program(program_name, folder, REDIS_USER="app", REDIS_PASSWORD="secret", **variables) as program:

        def do_job(job):
            program.write(job)
            return program.read() == job

        jobs = [f"job {count}" for count in range(2 * JOBS)]
        assert all(map(do_job, jobs[:JOBS]))
        assert f"db={database} " in leader.ask("CLIENT", "LIST").decode()
        leader.signal(number)
        leader.wait_ended()
        wait_until("the program goes on", lambda: do_job("probe"))
        assert all(map(do_job, jobs[JOBS:]))
    return jobs


@pytest.mark.parametrize(
    ("name", "database", "number"),
    [
        ("sentinel_redis_py.py", 1, signal.SIGKILL),
        ("sentinel_redis_py.py", 2, signal.SIGTERM),
        pytest.param("sentinel_ioredis.cjs", 3, signal.SIGKILL, marks=IOREDIS),
    ],
)
def test_a_client_goes_on_and_keeps_its_jobs(nodes, name, database, number, tmp_path):
    jobs = lose_master(nodes, name, tmp_path, database=database, number=number)
    with nodes.running[0].client(db=database, decode_responses=True) as client:
        assert [job for job in client.lrange("jobs", 0, -1) if job != "probe"] == jobs


def test_celery_goes_on_with_its_worker_and_its_results(nodes, tmp_path):
    jobs = lose_master(nodes, "sentinel_celery.py", tmp_path, database=4, number=signal.SIGKILL)
    with nodes.running[0].client(db=4) as client:
        results = {json.loads(client.get(key))["result"] for key in client.keys("celery-task-meta-*")}
    assert results == {*jobs, "probe"}
