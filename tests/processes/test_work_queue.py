"""A work queue: producers push jobs to two lists, and workers take them with BRPOP and with BLMOVE."""

from __future__ import annotations

from collections import Counter
from itertools import chain

import pytest

from tests.processes.load import Client, Clients, ports_from
from tools.cluster.harness import Cluster, wait_until
from tools.cluster.wire import Wire

pytestmark = pytest.mark.cluster

WORKERS = 10
BLOCK_S = "0.5"


class Producer(Client):
    """Pushes each job to both queues."""

    def __init__(self, name: str, ports: list[int], queues: tuple[str, str]) -> None:
        super().__init__(name, ports, pause_s=0.005)
        self.queues = queues
        self.pushed: dict[str, set[bytes]] = {queue: set() for queue in queues}
        """The acknowledged jobs."""
        self.number = 0

    def act(self, wire: Wire) -> None:
        self.number += 1
        job = f"{self.name}:{self.number}"
        for queue in self.queues:
            if self.count(wire.ask("LPUSH", queue, job)) == "acknowledged":
                self.pushed[queue].add(job.encode())


class Popper(Client):
    """Takes jobs with BRPOP. A job whose reply does not arrive is lost."""

    def __init__(self, name: str, ports: list[int], queue: str) -> None:
        super().__init__(name, ports)
        self.queue = queue
        self.taken: list[bytes] = []

    def act(self, wire: Wire) -> None:
        reply = wire.ask("BRPOP", self.queue, BLOCK_S)
        if self.count(reply) == "acknowledged" and reply is not None:
            self.taken.append(reply[1])


class Mover(Client):
    """Moves jobs into a list of its own, where it would find them again after a failure."""

    def __init__(self, name: str, ports: list[int], queue: str) -> None:
        super().__init__(name, ports)
        self.queue = queue

    def act(self, wire: Wire) -> None:
        self.count(wire.ask("BLMOVE", self.queue, self.name, "RIGHT", "LEFT", BLOCK_S))


class Work:
    """Ten producers, and ten workers for each of two queues.

    The lists of the workers that move jobs have the same hash tag as their queue. So the leader moves a job in one
    step.
    """

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.popped, self.moved = self.queues = f"{name}:popped", f"{{{name}}}:moved"
        ports = [ports_from(cluster.nodes, index) for index in range(WORKERS)]
        self.producers = Clients([Producer(f"{name}:{index}", ports[index], self.queues) for index in range(WORKERS)])
        self.poppers = Clients([Popper(f"{name}:popper{index}", ports[index], self.popped) for index in range(WORKERS)])
        self.movers = Clients([Mover(f"{{{name}}}:mover{index}", ports[index], self.moved) for index in range(WORKERS)])

    def finish(self) -> tuple[Counter[bytes], Counter[bytes]]:
        """Let the workers take all jobs. Returns the jobs that were taken from each queue, and how often."""
        self.producers.stop()
        with self.cluster[0].connect() as wire:
            wait_until(
                "both queues are empty", lambda: wire.ask_all([("LLEN", queue) for queue in self.queues]) == [0, 0]
            )
            self.poppers.stop()
            self.movers.stop()
            lists = wire.ask_all([("LRANGE", mover.name, 0, -1) for mover in self.movers.clients])
        return Counter(chain(*[popper.taken for popper in self.poppers.clients])), Counter(chain(*lists))

    def pushed(self, queue: str) -> set[bytes]:
        return set().union(*[producer.pushed[queue] for producer in self.producers.clients])


@pytest.mark.slow
def test_no_job_that_is_moved_is_lost_when_nodes_die(cluster: Cluster) -> None:
    work = Work(cluster, "rough")
    with work.producers, work.poppers, work.movers:
        for queue in work.queues:
            leader = cluster.preference_list(queue.encode())[0]
            work.producers.wait_more(200)
            leader.kill()
            work.producers.wait_more(200)
            leader.start()
            cluster.wait_ready()
        popped, moved = work.finish()
    assert work.pushed(work.moved) <= set(moved)
    # As in Redis, what the leader has just taken for the waiting workers is lost with it.
    lost = work.pushed(work.popped) - set(popped)
    assert len(lost) <= 2 * WORKERS, lost
    # Two nodes can lead a key for a moment. Then both may take the same job.
    twice = popped.total() - len(popped) + moved.total() - len(moved)
    assert twice <= 2 * WORKERS
