"""Overloads the cluster of a soak for a moment, so that whatever a flood leaves behind adds up.

A burst writes a fixed set of keys in a database that nothing else uses. It may get -BUSY, but no other error.
"""

from __future__ import annotations

import contextlib
import resource
import time
from collections.abc import Sequence

from tools.benchmarks.overload.crowd import Crowd
from tools.benchmarks.overload.floods import DEPTH, KEYS, LOADS, READS, USUAL_CLIENTS
from tools.cluster.harness import NodeProcess

DATABASE = 10
CONNECTIONS_MAX = 5000
WORK_S = 2.5
"""A burst keeps as many commands under way as the nodes answer in this time. That is half of its clients' timeout."""
CAPACITY_S, BURST_S = 2.0, 10.0
MIX = (LOADS["set"], LOADS["hset"], READS)


class Bursts:
    """Plays the bursts, and collects what has gone wrong in them."""

    def __init__(self) -> None:
        loads = [load.commands() for load in MIX]
        self._commands = [command for together in zip(*loads, strict=True) for command in together]
        self.failures: list[str] = []

    def play(self, nodes: Sequence[NodeProcess]) -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        # A crowd cannot count null replies, so all keys that it reads must exist.
        with nodes[0].connect() as wire:
            wire.ask_all([("SELECT", DATABASE), *(load.create(number) for load in MIX for number in range(KEYS))])
        ports = [node.port for node in nodes]
        crowd = Crowd(ports, self._commands, database=DATABASE, depth=DEPTH, size=CONNECTIONS_MAX)
        with contextlib.closing(crowd):
            capacity = crowd.run(CAPACITY_S, busy=USUAL_CLIENTS).good / CAPACITY_S
            count = min(int(WORK_S * capacity / DEPTH), CONNECTIONS_MAX)
            period = crowd.run(BURST_S, busy=count)
        now, failed = time.strftime("%X"), dict(period.failed)
        print(f"# {now} a burst of {count:,} connections: {period.good:,} replies, failures {failed}", flush=True)
        if not period.good or failed.keys() - {"BUSY"}:
            self.failures.append(f"the burst at {now} has failed")
