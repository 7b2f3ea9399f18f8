"""Celery as broker and result backend, with a worker of the default kind."""

import os
import subprocess
import sys

from celery import Celery, chord

app = Celery("with_celery", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])


@app.task(name="double")
def double(number):
    return 2 * number


@app.task(name="total")
def total(numbers):
    return sum(numbers)


if __name__ == "__main__":
    results = [double.delay(number) for number in range(10)]
    summed = chord(double.s(number) for number in range(10))(total.s())
    later = double.apply_async([21], countdown=0.1)
    input("queued\n")
    subprocess.Popen([sys.executable, "-m", "celery", "--quiet", "--app", "with_celery", "worker", "-c", "2"])
    assert [result.get() for result in results] == list(range(0, 20, 2))
    assert (summed.get(), later.get()) == (90, 42)
    assert app.control.ping(timeout=60, limit=1)
