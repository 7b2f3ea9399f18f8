"""Celery through Sentinel. For each line of its input, it sends a task and waits for the result, which it prints."""

import json
import os
import subprocess
import sys

from celery import Celery

user, password, database = (os.environ[name] for name in ("REDIS_USER", "REDIS_PASSWORD", "DATABASE"))
nodes = json.loads(os.environ["SENTINELS"])
url = ";".join(f"sentinel://{user}:{password}@{host}:{port}/{database}" for host, port in nodes)
options = {"master_name": os.environ["MASTER_NAME"], "sentinel_kwargs": {"username": user, "password": password}}
app = Celery("sentinel_celery", broker=url, backend=url)
app.conf.update(broker_transport_options=options, result_backend_transport_options=options)
# Otherwise a task fails if its node ends while the result is written.
app.conf.result_backend_always_retry = True


@app.task(name="echo")
def echo(job):
    return job


if __name__ == "__main__":
    subprocess.Popen([sys.executable, "-m", "celery", "--quiet", "--app", "sentinel_celery", "worker", "-c", "1"])
    for job in map(str.strip, sys.stdin):
        print(echo.delay(job).get(), flush=True)
