"""redis-py through Sentinel. For each line of its input, it adds that job to the list `jobs`, and prints the line."""

import json
import os
import sys

import redis

login = {"username": os.environ["REDIS_USER"], "password": os.environ["REDIS_PASSWORD"]}
sentinel = redis.Sentinel(json.loads(os.environ["SENTINELS"]), sentinel_kwargs=login, **login)
client = sentinel.master_for(os.environ["MASTER_NAME"], db=int(os.environ["DATABASE"]))

for job in map(str.strip, sys.stdin):
    try:
        client.rpush("jobs", job)
    except redis.RedisError as error:
        print(f"failed: {error}", flush=True)
    else:
        print(job, flush=True)
