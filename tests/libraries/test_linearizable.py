"""Unchanged libraries on a linearizable database."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from tests.support.client_programs import PATIENT
from tools import libraries
from tools.cluster.harness import HOST, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    directives = ["--cluster-enabled", "no", "--db0-consistency", "linearizable", *PATIENT]
    with running_cluster(tmp_path_factory.mktemp("linearizable"), count=3, directives=directives) as cluster:
        wait_until("it is founded", lambda: cluster[0].ring().linearizable == (0,))
        yield [f"redis://{HOST}:{node.port}" for node in cluster.nodes]


def test_a_lock_of_redis_py_has_one_holder(urls):
    def count(url):
        with redis.Redis.from_url(url, socket_timeout=60) as client:
            for _ in range(10):
                with client.lock("lock", timeout=600, sleep=0.01) as lock:
                    client.set("count", int(client.get("count") or 0) + 1)
                    assert lock.extend(1)

    with ThreadPoolExecutor() as pool:
        list(pool.map(count, urls))
    with redis.Redis.from_url(urls[0], socket_timeout=60) as client:
        assert client.mget("count", "lock") == [b"30", None]


@pytest.mark.stock("node", "bullmq")
def test_job_queues_run_each_job_once_while_the_leader_is_paused_and_killed(tmp_path):
    assert all(libraries.run(tmp_path, rounds=1).values())
