"""rq, with a retry and a job that depends on others."""

import os

import redis
import rq

queue = rq.Queue(connection=redis.Redis.from_url(os.environ["REDIS_URL"]))
jobs = [queue.enqueue(pow, number, 2) for number in range(3)]
failing = queue.enqueue(ord, "too long", retry=rq.Retry(max=1))
last = queue.enqueue(len, "done", depends_on=rq.job.Dependency([*jobs, failing], allow_failure=True))
input("queued\n")
rq.Worker([queue], connection=queue.connection).work(burst=True)
assert [job.return_value() for job in [*jobs, last]] == [0, 1, 4, 4]
assert queue.failed_job_registry.get_job_ids() == [failing.id]
queue.enqueue(len, "never")
assert queue.empty() == 1
