"""A Celery worker with no setting but its address. Each task increments `done`, and adds the next, so it stays busy."""

import os

import redis
from celery import Celery
from kombu import Connection

host, port, database = (os.environ[name] for name in ("REDIS_HOST", "REDIS_PORT", "REDIS_DB"))
url = f"redis://{host}:{port}/{database}"
app = Celery("busy_celery", broker=url, backend=url)


def collect_and_forget_channel(connection, *, collect=Connection.collect, **options):
    """Work around a bug of Celery 5.7.0, which also ends its workers on Redis.

    If the server dies during a BRPOP while tasks are prefetched, Celery discards the transport and then closes a
    channel that needs it. That raises an AttributeError. Error replies of a node still end the worker.
    """
    collect(connection, **options)
    connection._default_channel = None


Connection.collect = collect_and_forget_channel


@app.task(name="count", rate_limit="20/s")
def count():
    count.delay()
    return redis.Redis.from_url(url).incr("done")


if __name__ == "__main__":
    for _ in range(100):
        count.delay()
    app.worker_main(["--quiet", "worker", "-c", "1"])
