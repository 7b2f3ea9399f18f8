"""saq, with a retry and the statistics of its worker."""

import asyncio  # noqa: TID251 - a client of respkv may run under it
import os

from saq import Queue, Worker


async def double(context, *, number):
    if number == 0 and context["job"].attempts == 1:
        raise RuntimeError("try again")
    return 2 * number


async def main():
    queue = Queue.from_url(os.environ["REDIS_URL"])
    jobs = [await queue.enqueue("double", number=number, retries=2, timeout=120) for number in range(10)]
    await asyncio.to_thread(input, "queued\n")
    # This takes the lock for a minute. A worker's first sweep could abort a job that the worker has just taken.
    assert await queue.sweep() == []
    worker = Worker(queue, functions=[double])
    running = asyncio.create_task(worker.start())
    for job in jobs:
        while not job.completed:
            await asyncio.sleep(0.02)
            await job.refresh()
    assert [job.result for job in jobs] == list(range(0, 20, 2))
    assert await queue.apply("double", number=21) == 42
    assert (await queue.info())["queued"] == 0
    await worker.stop()
    await running


asyncio.run(main())
