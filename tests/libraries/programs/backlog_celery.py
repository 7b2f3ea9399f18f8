"""Celery with a queue that does not fit in memory."""

import os
import subprocess
import sys

from celery import Celery

COUNT, JOB_BYTES = int(os.environ["JOBS"]), int(os.environ["JOB_BYTES"])

app = Celery("backlog_celery", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])


@app.task(name="measure")
def measure(number, text):
    return number + len(text)


def fill():
    return [measure.delay(number, "x" * JOB_BYTES) for number in range(COUNT)]


def waiting_count():
    with app.connection_for_read() as connection:
        return connection.default_channel.queue_declare("celery").message_count


if __name__ == "__main__":
    fill()
    assert app.control.purge() == COUNT
    results = fill()
    print("filled", flush=True)
    assert waiting_count() == COUNT

    # Only a running worker learns of a revocation, so it begins on another queue.
    words = ["--quiet", "--app", "backlog_celery", "worker", "--pool", "solo", "--queues", "idle"]
    subprocess.Popen([sys.executable, "-m", "celery", *words, "--without-mingle"], stdout=sys.stderr)
    revoked = results.pop(COUNT // 2)
    while not app.control.revoke(revoked.id, reply=True, timeout=1, limit=1):
        pass
    app.control.add_consumer("celery")
    assert results[-1].get() == COUNT - 1 + JOB_BYTES
    print("drained", flush=True)
    assert [result.get() - JOB_BYTES for result in results] == [each for each in range(COUNT) if each != COUNT // 2]
    assert (revoked.state, waiting_count()) == ("REVOKED", 0)
