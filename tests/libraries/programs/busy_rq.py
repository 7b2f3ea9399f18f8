"""`rq worker` without options, and a queue that never runs empty. Each job increments `done`, and adds the next."""

import os
import time

import redis
import rq
from rq.cli import main

client = redis.Redis(host=os.environ["REDIS_HOST"], port=int(os.environ["REDIS_PORT"]), db=int(os.environ["REDIS_DB"]))


def count():
    time.sleep(0.05)
    rq.Queue(connection=client).enqueue("busy_rq.count")
    return client.incr("done")


if __name__ == "__main__":
    rq.Queue(connection=client).enqueue_many([rq.Queue.prepare_data("busy_rq.count") for _ in range(100)])
    main(["worker"])
