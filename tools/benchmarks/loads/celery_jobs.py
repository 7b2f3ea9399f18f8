"""The program of `libraries` for Celery: a producer that checks each result, and a worker with two processes."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time

from celery import Celery

URL = ";".join(
    f"sentinel://{host}:{port}/{os.environ['DATABASE']}" for host, port in json.loads(os.environ["SENTINELS"])
)
OPTIONS = {"master_name": os.environ["MASTER_NAME"]}
WORKER = ("--quiet", "--app", __spec__.name, "worker", "--concurrency", "2", "--without-mingle", "--without-gossip")
RESULT_S_MAX = 120

app = Celery("jobs", broker=URL, backend=URL)
app.conf.update(broker_transport_options=OPTIONS, result_backend_transport_options=OPTIONS)


def _double(number: int) -> int:
    return 2 * number


double = app.task(_double, name="double")


def main() -> None:
    with subprocess.Popen([sys.executable, "-m", "celery", *WORKER], stdout=sys.stderr) as worker:
        try:
            for count in map(int, sys.stdin):
                began = time.monotonic()
                results = [double.delay(number) for number in range(count)]
                assert [result.get(RESULT_S_MAX) for result in results] == [2 * number for number in range(count)]
                print(time.monotonic() - began, flush=True)
        finally:
            worker.terminate()


if __name__ == "__main__":
    main()
