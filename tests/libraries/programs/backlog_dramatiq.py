"""dramatiq with a hash of messages that does not fit in memory. It cancels a message only by its age."""

import os

import dramatiq
import redis
from dramatiq.brokers.redis import RedisBroker

COUNT, JOB_BYTES = int(os.environ["JOBS"]), int(os.environ["JOB_BYTES"])


class PatientRedis(redis.Redis):
    """Repeats a script that has exceeded its time limit, as any script may on a busy machine."""

    def execute_command(self, *words, **options):
        for _ in range(10):
            try:
                return super().execute_command(*words, **options)
            except redis.ResponseError as error:
                if "it took longer than" not in str(error):
                    raise
        return super().execute_command(*words, **options)


broker = RedisBroker(client=PatientRedis.from_url(os.environ["REDIS_URL"], socket_timeout=120))
dramatiq.set_broker(broker)
done = []


@dramatiq.actor
def note(number, text):
    done.append((number, len(text)))


def fill():
    for number in range(COUNT):
        note.send(number, "x" * JOB_BYTES)


fill()
broker.flush(note.queue_name)
assert broker.do_qsize(note.queue_name) == 0
fill()
note.send_with_options(args=(COUNT, ""), max_age=1)
print("filled", flush=True)
assert broker.do_qsize(note.queue_name) == COUNT + 1

worker = dramatiq.Worker(broker, worker_threads=2, worker_timeout=100)
worker.start()
broker.join(note.queue_name)
worker.stop()
print("drained", flush=True)
assert sorted(done) == [(number, JOB_BYTES) for number in range(COUNT)]
assert broker.client.zcard("dramatiq:default.XQ") == 1
