"""The run of `--applications`: the mixed run in all kinds of databases, with real workers and frequent faults.

- Data: The three clients of the mixed run use a distributed, a single-leader and a linearizable database. With
  `--directives '--db0-consistency linearizable --db0-shards 4'`, the first one has shards instead.
- Applications: Celery and BullMQ run jobs in another linearizable database, a consumer follows the change stream of
  database 0, and a cache evicts. They use the first node, which is never harmed.
- Faults: A kill, a pause or a hang at least once a minute (`rounds.Failures`). The ring does not change.
- Further checks: No worker or producer fails, each job runs exactly once, and the consumer's copy ends up right.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import threading
from collections.abc import Callable
from pathlib import Path

from tools import libraries
from tools.cluster.harness import Cluster, wait_until
from tools.cluster.wire import errors_in
from tools.soaking import follower
from tools.soaking.dataset import String, text
from tools.soaking.load import PASSING_ERRORS
from tools.soaking.mixed import MixedRun
from tools.soaking.rounds import Failures

SINGLE_LEADER, LINEARIZABLE, CACHE = 2, 3, 4
ALL_LINEARIZABLE = (libraries.DATABASE, LINEARIZABLE, follower.STREAMS_DATABASE)
CACHED_KEYS_PER_S = 10
JOBS_PAUSE_S = 1.0


class ApplicationsRun(MixedRun):
    """Adds the applications to the phases of the mixed run."""

    ROUNDS = Failures
    DATABASES = (0, SINGLE_LEADER, LINEARIZABLE)

    def __init__(self, options: argparse.Namespace, cluster: Cluster, *, archive: Path) -> None:
        settings = {f"db{number}-consistency": "linearizable" for number in ALL_LINEARIZABLE}
        settings |= {f"db{CACHE}-maxmemory": "1mb", f"db{CACHE}-maxmemory-policy": "allkeys-lru"}
        settings |= {"change-stream-size": "1mb", "db0-change-stream": follower.PATTERN}
        cluster.wait_settled()
        for name, value in settings.items():
            reply = cluster[0].ask("CONFIG", "SET", name, value)
            assert reply == b"OK", f"CONFIG SET {name}: {reply}"
        # The last node gets most faults, so that place goes to the leader of the queues.
        ring = cluster[0].ring()
        leader = ring.placements[ring.layout.first(libraries.DATABASE)].counting[0]
        cluster.nodes.sort(key=lambda node: node.id == leader)
        super().__init__(options, cluster, archive=archive)
        self._folder = archive.with_name("queues")
        self._follower = follower.Follower(cluster[0])

    def _further_jobs(self) -> list[Callable[..., None]]:
        return [self._follower.run, self._fill_cache]

    def _fill_cache(self, *, ended: threading.Event) -> None:
        names = map(str, itertools.count())
        with self._cluster[0].connect() as wire:
            wire.ask("SELECT", CACHE)
            while not ended.wait(1):
                commands = [("SET", name, text(name, 0)) for name in itertools.islice(names, CACHED_KEYS_PER_S)]
                for error in errors_in(wire.ask_all(commands)):
                    assert error.startswith(PASSING_ERRORS), f"the cache has replied {error}"

    def play(self, *, rounds_in_quarter: int, round_s: float) -> None:
        self._follower.scan()
        self._folder.mkdir()
        with contextlib.ExitStack() as stack:
            queues = [
                libraries.Application(
                    name, stack, folder=self._folder, nodes=[self._cluster[0]] * 2, pause_s=JOBS_PAUSE_S
                )
                for name in ("celery", "bullmq")
            ]
            libraries.wait_for_jobs(queues)
            super().play(rounds_in_quarter=rounds_in_quarter, round_s=round_s)
            (self._folder / "stop").touch()
            for each in queues:
                print(f"{each.name}: each of {each.finish():,} jobs ran once", flush=True)

    def _check_end(self) -> None:
        self._clients[0].read_all()
        wait_until("the copy of the change stream's consumer is right", self._is_copy_right)
        evicted_count = sum(int(node.info("stats")["evicted_keys"]) for node in self._rounds.serving)
        print(f"the change stream has named {self._follower.names_count:,} keys; {evicted_count:,} keys were evicted")
        super()._check_end()

    def _is_copy_right(self) -> bool:
        self._follower.catch_up()
        return all(
            self._follower.copy.get(key.name.encode()) == (text(key.name, key.version) if key.exists else None)
            for key in self._clients[0].keys
            if type(key.kind) is String
        )
