"""rq with jobs, a queue and a registry of finished jobs that each do not fit in memory.

The long IDs in the queue and the registry are those of jobs that have expired. rq repeats the ID of a job that it runs
in dozens of commands, so long ones would take minutes.
"""

import os
import random

import redis
import rq
from rq.job import JobStatus

COUNT, JOB_BYTES = int(os.environ["JOBS"]), int(os.environ["JOB_BYTES"])
FEW = COUNT // 8
FINISHED_ID_BYTES = 2048
FINISHED_COUNT = COUNT * JOB_BYTES // FINISHED_ID_BYTES
BATCH = 1280
DUE_COUNT = 2 * BATCH
"""More than one step may remove."""

client = redis.Redis.from_url(os.environ["REDIS_URL"], socket_timeout=120)
queue = rq.Queue(connection=client)
finished, now_s = queue.finished_job_registry, client.time()[0]
for number in range(COUNT):
    queue.push_job_id(f"{number}-".ljust(JOB_BYTES, "x"))
for first in range(0, FINISHED_COUNT, BATCH):
    ids = [f"{number}-".ljust(FINISHED_ID_BYTES, "x") for number in range(first, first + BATCH)]
    client.zadd(finished.key, dict.fromkeys(ids, now_s - 1 if first < DUE_COUNT else now_s + 3600))
# rq compresses the arguments.
jobs = [queue.enqueue(len, random.Random(0).randbytes(8 * JOB_BYTES), result_ttl=3600) for _ in range(FEW)]
print("filled", flush=True)

assert queue.count == COUNT + FEW
assert jobs[-1].get_position() == COUNT + FEW - 1
assert queue.get_job_ids(COUNT, 2) == [job.id for job in jobs[:2]]
canceled, deleted = jobs.pop(), jobs.pop()
canceled.cancel()
deleted.delete()
assert (queue.count, canceled.get_position()) == (COUNT + len(jobs), None)

# The worker cleans the registry at its start. Too much is kept to replace the set, so it removes slices.
rq.SimpleWorker([queue], connection=client).work(burst=True, logging_level="WARNING")
print("drained", flush=True)
assert (queue.count, client.zcard(finished.key)) == (0, FINISHED_COUNT - DUE_COUNT + len(jobs))
assert {job.return_value() for job in jobs} == {8 * JOB_BYTES}
assert canceled.get_status() == JobStatus.CANCELED
finished.cleanup(now_s + 86_400)
assert finished.count == 0
