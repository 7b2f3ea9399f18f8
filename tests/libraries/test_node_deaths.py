"""With `close-on-timeout`, busy workers of Celery and rq at their defaults outlive the death of each node in turn."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import redis

from respkv.cli.processes import end_group
from tools.cluster.harness import HOST, Cluster, NodeProcess, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PROGRAMS = Path(__file__).parent / "programs"


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Cluster]:
    with running_cluster(tmp_path, count=3, directives=["--close-on-timeout", "port"]) as cluster:
        yield cluster


@contextmanager
def running(words: list[str], *, entry: NodeProcess) -> Iterator[subprocess.Popen[bytes]]:
    """Run a worker that knows only the address of one node. `rq worker` reads these variables by itself."""
    settings = {"REDIS_HOST": HOST, "REDIS_PORT": str(entry.port), "REDIS_DB": "1"}
    inherited = {name: value for name, value in os.environ.items() if name not in {"REDIS_URL", "RQ_KEY_PREFIX"}}
    worker = subprocess.Popen([sys.executable, *words], cwd=PROGRAMS, env=inherited | settings, start_new_session=True)
    try:
        yield worker
    finally:
        end_group(worker)


def leader_of_queue(nodes: Cluster) -> NodeProcess:
    port = int(nodes[0].ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "db1")[1])
    return next(node for node in nodes.nodes if node.port == port)


def progress_of(worker: subprocess.Popen[bytes], node: NodeProcess) -> Callable[[], bool]:
    """Return a condition that holds once the worker has finished further jobs."""
    client = redis.Redis(host=HOST, port=node.port, db=1)
    before = int(client.get("done") or 0)

    def has_progressed() -> bool:
        assert worker.poll() is None, "the worker has ended"
        return int(client.get("done") or 0) >= before + 2

    return has_progressed


@pytest.mark.parametrize("program", ["busy_celery.py", "busy_rq.py"])
def test_a_busy_worker_outlives_each_node(nodes: Cluster, program: str) -> None:
    nodes.wait_settled()
    leader = leader_of_queue(nodes)
    entry, third = (node for node in nodes.nodes if node is not leader)
    with running([program], entry=entry) as worker:
        wait_until("the worker is busy", progress_of(worker, entry), within_s=60)

        def hangs_during_a_write() -> bool:
            """A read or a blocking pop is retried at the next leader instead, and closes no connection."""
            leader.signal(signal.SIGCONT)
            # After a stall, another node leads until the probation ends.
            wait_until("it leads the queue", lambda: leader_of_queue(nodes) is leader)
            leader.signal(signal.SIGSTOP)
            wait_until("the worker goes on", progress_of(worker, entry))
            return entry.info("respkv")["respkv_clients_closed_on_timeout"] != "0"

        # The leader dies with a command of the worker that it has not answered.
        wait_until("a connection was closed", hangs_during_a_write)
        for victim, witness in ((leader, entry), (third, entry), (entry, third)):
            victim.kill()
            if victim is not entry:
                wait_until(f"the worker goes on without {victim.name}", progress_of(worker, witness), within_s=60)
            nodes.start()
            wait_until(f"the worker goes on with {victim.name}", progress_of(worker, witness), within_s=60)
