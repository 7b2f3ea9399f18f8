"""A Celery worker with no setting but its address, and more tasks than it can finish. Each one increments `done`."""

import os

import redis
from celery import Celery

host, port, database = (os.environ[name] for name in ("REDIS_HOST", "REDIS_PORT", "REDIS_DB"))
url = f"redis://{host}:{port}/{database}"
app = Celery("busy_celery", broker=url, backend=url)


@app.task(name="count", rate_limit="20/s")
def count():
    return redis.Redis.from_url(url).incr("done")


if __name__ == "__main__":
    for _ in range(1000):
        count.delay()
    app.worker_main(["--quiet", "worker", "-c", "1"])
