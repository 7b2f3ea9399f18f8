"""`rq worker` without options, and more jobs than it can finish. Each one increments `done`."""

import os
import time

import redis
import rq
from rq.cli import main

client = redis.Redis(host=os.environ["REDIS_HOST"], port=int(os.environ["REDIS_PORT"]), db=int(os.environ["REDIS_DB"]))


def count():
    time.sleep(0.05)
    return client.incr("done")


if __name__ == "__main__":
    rq.Queue(connection=client).enqueue_many([rq.Queue.prepare_data("busy_rq.count") for _ in range(500)])
    main(["worker"])
