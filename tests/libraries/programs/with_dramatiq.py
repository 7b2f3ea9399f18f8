"""dramatiq, with results and a delayed message. Its script makes up the names of its keys."""

import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

broker = RedisBroker(url=os.environ["REDIS_URL"])
broker.add_middleware(Results(backend=RedisBackend(url=os.environ["REDIS_URL"])))
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True)
def double(number):
    return 2 * number


messages = [double.send(number) for number in range(10)]
messages.append(double.send_with_options(args=(10,), delay=100))
input("queued\n")
worker = dramatiq.Worker(broker, worker_threads=2, worker_timeout=100)
worker.start()
assert [message.get_result(block=True, timeout=120_000) for message in messages] == list(range(0, 22, 2))
broker.join(double.queue_name)
worker.stop()
broker.flush_all()
