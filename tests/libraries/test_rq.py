"""rq with a worker in a process of its own."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import redis
import rq

from tools.cluster.harness import HOST, Cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@contextmanager
def running_worker(url: str, name: str) -> Iterator[tuple[rq.Queue, subprocess.Popen[bytes]]]:
    """Run a worker. Yields its queue and its process."""
    # If a node dies, the commands that it was running fail. Without this option, workers end then.
    url += "?retry_on_error=ResponseError"
    worker = subprocess.Popen([sys.executable, "-m", "rq.cli", "worker", "--url", url, name])
    try:
        with redis.Redis.from_url(url, socket_timeout=60) as client:
            yield rq.Queue(name, connection=client), worker
    finally:
        worker.kill()
        worker.wait()


def test_jobs_retries_and_dependencies(url: str) -> None:
    with running_worker(url, "mail") as (queue, _):
        jobs = [queue.enqueue(pow, number, 2) for number in range(3)]
        failing = queue.enqueue(ord, "too long", retry=rq.Retry(max=1))
        last = queue.enqueue(len, "done", depends_on=rq.job.Dependency([*jobs, failing], allow_failure=True))
        result = last.latest_result(timeout=60)
        assert result
        assert result.return_value == 4
        assert [job.return_value() for job in jobs] == [number**2 for number in range(3)]
        assert failing.get_status() == rq.job.JobStatus.FAILED


def test_a_worker_goes_on_when_a_node_dies(cluster: Cluster) -> None:
    leader, *others = cluster.preference_list(b"{rq}")
    with running_worker(f"redis://{HOST}:{others[0].port}", "post") as (queue, worker):
        jobs = [queue.enqueue(pow, number, 2) for number in range(30)]
        wait_until("some jobs are done", lambda: jobs[5].is_finished, within_s=60)
        leader.kill()
        # The one in the middle of a command when the node dies may fail.
        wait_until(
            "the others are done, too", lambda: sum(job.is_finished for job in jobs) >= len(jobs) - 1, within_s=60
        )
        assert worker.poll() is None
