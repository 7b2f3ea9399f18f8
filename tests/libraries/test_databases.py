"""Libraries that are set up as their guides say, with nothing but a URL. Each has a program in `programs`."""

from __future__ import annotations

import pytest
from django.core.cache.backends.redis import RedisCache

from tests.support.client_programs import PATIENT, running_program
from tools.cluster.harness import HOST, running_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

QUEUES = ["with_celery.py", "with_rq.py", "with_dramatiq.py", "with_saq.py", "with_bullmq.cjs"]
"""They print a line when their jobs are queued, and start their workers when they have read one."""
OTHERS = ["with_django_redis.py", "with_cacheops.py", "with_channels.py", "with_redis_lock.py", "with_limits.py"]
NAMES = QUEUES + OTHERS
CASES = [
    pytest.param(name, marks=[pytest.mark.stock("node", "bullmq")] if name.endswith(".cjs") else []) for name in NAMES
]
CACHE_DATABASE = 15
# A busy machine must not make a command fail, because these programs repeat none.


@pytest.fixture(
    scope="module",
    params=[
        pytest.param("yes", id="own database"),
        pytest.param("no", id="cluster-enabled no", marks=pytest.mark.release),
    ],
)
def nodes(request, tmp_path_factory):
    directives = ["--cluster-enabled", request.param, *PATIENT]
    with running_cluster(tmp_path_factory.mktemp("libraries"), count=5, directives=directives) as cluster:
        yield cluster.nodes, request.param == "yes"


def clear_cache(url):
    cache = RedisCache(url, {})
    cache.set("page", "cached")
    cache.clear()
    assert cache.get("page") is None
    # Django's `close` leaves the sockets open.
    cache._cache.get_client().connection_pool.disconnect()


@pytest.mark.parametrize("name", CASES)
def test_a_library_needs_only_a_url(nodes, name, tmp_path):
    processes, has_own_database = nodes
    number = NAMES.index(name)
    # Some are connected to the leader of their database, and most are not.
    server = f"redis://{HOST}:{processes[number // 2].port}"
    with running_program(name, tmp_path, REDIS_URL=f"{server}/{number + 1 if has_own_database else 0}") as program:
        if name in QUEUES:
            assert program.read() == "queued"
            clear_cache(f"{server}/{CACHE_DATABASE}")
            program.write("go on")
        assert program.finish() == 0
