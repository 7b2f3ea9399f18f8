"""A producer for `rq worker`."""

from __future__ import annotations

import os
from pathlib import Path

import redis
import rq

from tools.faults.queues import runs

BATCH = 3
PATIENCE_S = 60


def main() -> None:
    """Add jobs and check their results until `stop` exists."""
    # The socket timeout of redis-py, 5 s by default, also limits the wait for a result.
    queue = rq.Queue(connection=redis.Redis.from_url(os.environ["REDIS_URL"], socket_timeout=2 * PATIENCE_S))
    count = 0
    while not Path("stop").exists():
        jobs = {number: queue.enqueue(runs.double, "rq", number) for number in range(count, count + BATCH)}
        for number, job in jobs.items():
            result = job.latest_result(timeout=PATIENCE_S)
            assert result is not None, f"job {number} has no result"
            assert result.return_value == 2 * number
        count += BATCH
    print(count)


if __name__ == "__main__":
    main()
