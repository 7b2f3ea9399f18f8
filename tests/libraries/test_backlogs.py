"""Job libraries fill, inspect, cancel, clean and drain a backlog of five times `maxmemory`.

Long IDs and arguments stand for many jobs, so that a few hundred make each queue too large to be read at once.
"""

from __future__ import annotations

import pytest

from respkv.keyspace.limits import GATHERED_BYTES_MIN
from tests.support.client_programs import PATIENT, running_program
from tools.cluster.harness import HOST, running_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

MEMORY_BYTES = 4 << 20
JOBS_COUNT = 320
JOB_BYTES = 5 * MEMORY_BYTES // JOBS_COUNT
NAMES = ["backlog_rq.py", "backlog_celery.py", "backlog_dramatiq.py", "backlog_bullmq.cjs"]
CASES = [
    pytest.param(name, marks=[pytest.mark.stock("node", "bullmq")] if name.endswith(".cjs") else []) for name in NAMES
]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """One node, because each replica would take as much CPU time again."""
    assert JOBS_COUNT * JOB_BYTES > GATHERED_BYTES_MIN
    directives = ["--maxmemory", str(MEMORY_BYTES), *PATIENT]
    with running_cluster(tmp_path_factory.mktemp("backlogs"), count=1, directives=directives) as cluster:
        yield cluster[0]


@pytest.mark.parametrize("name", CASES)
def test_a_library_works_off_a_backlog_above_memory(node, name, tmp_path):
    url = f"redis://{HOST}:{node.port}/{NAMES.index(name) + 1}"
    with running_program(name, tmp_path, REDIS_URL=url, JOBS=str(JOBS_COUNT), JOB_BYTES=str(JOB_BYTES)) as program:
        assert program.read() == "filled"
        assert program.read() == "drained"
        assert program.finish() == 0
