"""Celery with respkv as its broker and its result backend."""

from __future__ import annotations

import importlib
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from celery import chord, group

from tools.cluster.harness import HOST, Cluster, wait_until
from tools.faults import celery_shop

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

THREADS = 4


@contextmanager
def running_worker(urls: list[str]) -> Iterator[tuple[Any, subprocess.Popen[bytes]]]:
    """Run a worker.

    Yields the module with its tasks, and its process. The result backend can have only one address: the last one.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CELERY_BROKER_URL", ";".join(urls))
        patch.setenv("CELERY_RESULT_BACKEND", urls[-1])
        # An app keeps its first connections.
        shop = importlib.reload(celery_shop)
        words = ["--quiet", "--app", "tools.faults.celery_shop", "worker", "--pool", "threads", "-c", str(THREADS)]
        worker = subprocess.Popen([sys.executable, "-m", "celery", *words])
        try:
            yield shop, worker
        finally:
            worker.kill()
            worker.wait()


def test_tasks_retries_and_a_chord(urls: list[str]) -> None:
    with running_worker(urls) as (shop, _):
        assert shop.flaky.delay().get(timeout=60) == "third time lucky"
        assert group(shop.double.s(number) for number in range(20))().get(timeout=20) == list(range(0, 40, 2))
        assert chord(shop.double.s(number) for number in range(10))(shop.total.s()).get(timeout=20) == 90


def test_a_worker_goes_on_when_a_node_dies(cluster: Cluster) -> None:
    leader = cluster.preference_list(b"{celery}")[0]
    with running_worker([f"redis://{HOST}:{node.port}" for node in cluster.nodes if node is not leader]) as (
        shop,
        worker,
    ):
        results = [shop.double.delay(number) for number in range(100)]
        wait_until("some tasks are done", results[20].ready, within_s=60)
        leader.kill()
        # Those in the middle of a command when the node dies may have no result.
        wait_until(
            "the others are done, too",
            lambda: sum(result.ready() for result in results) >= len(results) - THREADS,
            within_s=60,
        )
        assert shop.double.delay(21).get(timeout=20) == 42
        assert worker.poll() is None
