"""A Celery app, and its producer."""

from __future__ import annotations

import os
import time
from pathlib import Path

from celery import Celery

from tools.faults.queues import runs

BATCH = 10
PATIENCE_S = 60

app = Celery("jobs", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
double = app.task(name="double")(runs.double)


def main() -> None:
    """Add jobs and check their results until `stop` exists."""
    count = 0
    while not Path("stop").exists():
        results = {number: double.delay("celery", number) for number in range(count, count + BATCH)}
        for number, result in results.items():
            # This waits for a published message, which has to survive the leader too.
            assert result.get(timeout=PATIENCE_S) == 2 * number, f"job {number} is {result.state}"
            result.forget()
        count += BATCH
        time.sleep(float(os.environ["PAUSE_S"]))
    print(count)


if __name__ == "__main__":
    main()
