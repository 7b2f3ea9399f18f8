"""A Celery worker with the settings that the manual names for network partitions.

That of the majority side begins a chord with one part for each side. The parts wait for the file `go`.
"""

import os
import time
from pathlib import Path

from celery import Celery, chord

url, side = os.environ["REDIS_URL"], os.environ["SIDE"]
app = Celery("partition_celery", broker=url, backend=url)
# By default, workers look for timed-out tasks only every 100 seconds.
options = {"visibility_timeout": 3, "unacked_restore_interval": 1, "unacked_restore_throttle": 1}
app.conf.update(task_acks_late=True, broker_transport_options=options)


@app.task(name="part")
def part():
    Path(f"began-{side}").touch()
    while not Path("go").exists():
        time.sleep(0.05)
    Path(f"ended-{side}").touch()
    return side


@app.task(name="callback")
def callback(sides):
    Path("callback").write_text(" ".join(sides))


if __name__ == "__main__":
    if side == "majority":
        chord([part.s().set(queue=each) for each in ("majority", "minority")], callback.s()).apply_async()
    app.worker_main(["--quiet", "worker", "-P", "solo", "-Q", f"celery,{side}", "-n", side, "--without-mingle"])
