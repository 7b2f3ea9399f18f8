"""Unchanged libraries on a linearizable database: database 0 of a cluster with `cluster-enabled no`."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from tests.support.client_programs import PATIENT, running_program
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


@pytest.mark.parametrize(
    "name", ["with_rq.py", "with_celery.py", pytest.param("with_bullmq.cjs", marks=pytest.mark.stock("node", "bullmq"))]
)
def test_a_queue_runs_its_jobs(urls, name, tmp_path):
    with running_program(name, tmp_path, REDIS_URL=f"{urls[len(name) % 3]}/0") as program:
        assert program.read() == "queued"
        program.write("go on")
        assert program.finish() == 0
