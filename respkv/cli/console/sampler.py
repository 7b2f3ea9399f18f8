"""Asks all nodes how they are, every other second, and keeps the answers of the last minutes."""

from __future__ import annotations

import random
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

import msgspec
import redis
import trio

from respkv.cli.connection import Address, connect, pairs_of, report_of
from respkv.cli.console.history import History, Reading
from respkv.cli.console.staleness import Cost, Delays, predict
from respkv.cli.console.traffic import Traffic
from respkv.commands.cluster.reports import Database, Node, Status

INTERVAL_S: Final = 2.0
TIMEOUT_S: Final = 1.5
PREDICT_EVERY_S: Final = 10.0
MEASURED_S: Final = 60.0
"""The measured costs are those of this time, or of the time since the quorums were changed."""
SECTIONS: Final = ("server", "clients", "memory", "stats", "cpu", "respkv", "quorum", "hints", "repair", "ring")
FAILURES: Final = (redis.RedisError, OSError, msgspec.DecodeError)


class Sampler:
    """What is known about the cluster."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self.history = History()
        self.traffic = Traffic(self.client_of)
        self.status: Status | None = None
        self.problem = ""
        """Why no node answers, or empty."""
        self.holders: list[tuple[int, int, list[str]]] = []
        """The first slot, the last slot, and the nodes of each part of the ring."""
        self.can_cut = False
        """Whether `enable-debug-command` allows to cut the network between nodes."""
        self.costs: list[Cost] = []
        self._clients: dict[tuple[str, int, int], Any] = {}
        self._quorums: tuple[Any, ...] = ()
        self._quorums_since = 0.0
        self._predicted_at = 0.0
        self._holders_of: object = None
        self._rng = random.Random()

    def client_of(self, host: str, port: int, database: int = 0) -> Any:
        """Return the redis-py client for a node. Threads can share it."""
        client = self._clients.get((host, port, database))
        if client is None:
            address = replace(self.address, host=host, port=port).in_database(database)
            client = self._clients[host, port, database] = connect(address, timeout_s=TIMEOUT_S)
        return client

    def ask(self, *words: str | bytes, database: int = 0) -> Any:
        """Run a command on the first node that answers. Raises one of `FAILURES` if none does."""
        known = [(node.host, node.port) for node in self.nodes if node.state != "down" and not node.has_left]
        problems: list[Exception] = []
        for place in dict.fromkeys([(self.address.host, self.address.port), *known]):
            try:
                return self.client_of(*place, database).execute_command(*words)
            except (redis.ConnectionError, redis.TimeoutError, OSError) as error:
                problems.append(error)
        raise problems[0]

    async def run(self) -> None:
        while True:
            await self.refresh()
            await trio.sleep(INTERVAL_S)

    async def refresh(self) -> None:
        await self.refresh_status()
        readings: dict[str, Reading] = {}
        async with trio.open_nursery() as nursery:
            for node in self.nodes:
                if node.state != "down":
                    nursery.start_soon(self._read_node, node, readings)
        now = time.time_ns() / 1e9
        self.history.add(now, readings, hints=sum(node.hints_held_for or 0 for node in self.nodes))
        self._note_quorums(now)
        if self.status is not None and now - self._predicted_at >= PREDICT_EVERY_S:
            self._predicted_at = now
            self.costs = await trio.to_thread.run_sync(partial(self._predict, self.status))

    async def refresh_status(self) -> None:
        """Ask one node for the state of the cluster."""
        try:
            self.status = await trio.to_thread.run_sync(self._read_status)
        except FAILURES as error:
            self.problem = str(error)
        else:
            self.problem = ""

    @property
    def nodes(self) -> Sequence[Node]:
        """All members, whether they answer or not."""
        return self.status.nodes if self.status else ()

    @property
    def databases(self) -> Sequence[Database]:
        return self.status.databases if self.status else ()

    def measured(self) -> Mapping[str, float | None]:
        """Return what reads and writes have cost with the present quorums."""
        return self.history.percentiles(since=max(self._quorums_since, time.time_ns() / 1e9 - MEASURED_S))

    def _predict(self, status: Status) -> list[Cost]:
        reads, writes, network = (
            self.history.latencies(name, since=0) for name in ("replica_reads", "replica_writes", "network")
        )
        members = sum(node.standing == "member" for node in status.nodes)
        # With R=1 or W=1 few round trips of one kind are measured. Both kinds are similar.
        return predict(
            Delays(reads or writes, writes or reads, network),
            replicas=status.cluster.n,
            nodes=max(members, 1),
            rng=self._rng,
        )

    def _note_quorums(self, now: float) -> None:
        """Begin to measure anew after a change of the quorums."""
        cluster = self.status.cluster if self.status else None
        quorums = (cluster.n, cluster.r, cluster.w, cluster.sloppy) if cluster else ()
        if quorums != self._quorums:
            self._quorums, self._quorums_since = quorums, now
            self.traffic.forget()

    def _read_status(self) -> Status:
        status = msgspec.json.decode(self.ask("RESPKV", "STATUS"), type=Status)
        seen = (status.cluster.epoch, status.cluster.n, [node.state for node in status.nodes])
        if seen != self._holders_of:
            ranges = self.ask("CLUSTER", "SLOTS") if status.cluster.is_spread else []
            self.holders = [(first, last, [entry[2].decode() for entry in nodes]) for first, last, *nodes in ranges]
            _, allowed = self.ask("CONFIG", "GET", "enable-debug-command")
            self.can_cut = allowed != b"no"
            self._holders_of = seen
        return status

    async def _read_node(self, node: Node, readings: dict[str, Reading]) -> None:
        def read() -> Reading:
            client = self.client_of(node.host, node.port)
            info = pairs_of(client.execute_command("INFO", *SECTIONS))
            return Reading(info, report_of(client, dict[str, list[tuple[int, int]]], "LATENCY"))

        try:
            readings[node.id] = await trio.to_thread.run_sync(read)
        except FAILURES:
            return
