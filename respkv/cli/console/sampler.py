"""Asks all nodes how they are, every other second, and keeps the answers of the last minutes.

`Sampler` is the console's view of the cluster. The page and the metrics are built from its samples.

Rule 1: No reply of a node ends the sampling.
Rule 2: A figure is never older than the last sample. What no node has confirmed in it is unknown.
"""

from __future__ import annotations

import contextlib
import random
import time
import traceback
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec
import redis
import trio

from respkv.cli.console.events import Events
from respkv.cli.console.history import History, Reading
from respkv.cli.console.slow_commands import SlowCommands
from respkv.cli.console.staleness import Cost, Delays, predict
from respkv.cli.console.traffic import Traffic
from respkv.cli.console.views import Picture, is_covered, joined, unanswered
from respkv.client.connection import Address, connect, pairs_of, report_of
from respkv.commands.cluster.reports import Database, Node, Status

INTERVAL_S: Final = 2.0
TIMEOUT_S: Final = 1.5
READERS_MAX: Final = 64
"""How many nodes are read at once. A node that hangs occupies a thread until the timeout."""
ATTEMPTS_MAX: Final = 8
"""How many nodes are tried in turn for one command. Each sample reads all nodes, so it finds any other that answers."""
PREDICT_EVERY_S: Final = 10.0
MEASURED_S: Final = 60.0
"""The measured costs are those of this time, or of the time since the quorums were changed."""
SECTIONS: Final = (
    "server",
    "clients",
    "memory",
    "stats",
    "errorstats",
    "cpu",
    "respkv",
    "quorum",
    "hints",
    "repair",
    "ring",
    "tls",
)
FAILURES: Final = (redis.RedisError, OSError, msgspec.DecodeError)

Holders = list[tuple[int, int, list[str]]]
"""The first slot, the last slot, and the nodes of each part of the ring."""


def _status_of(ask: Callable[..., Any]) -> Status:
    return msgspec.json.decode(ask("RESPKV", "STATUS"), type=Status)


def in_asking_order(nodes: Sequence[Node], *, answering: Collection[str]) -> list[Node]:
    """Put the nodes that have just answered first. Zones take turns, so that a lost one costs few timeouts."""
    seen: Counter[tuple[bool, bool, str, str]] = Counter()
    ranks = {}
    for node in nodes:
        group = (node.id not in answering, node.state == "down", node.region, node.zone)
        seen[group] += 1
        ranks[node.id] = (*group[:2], seen[group])
    return sorted((node for node in nodes if not node.has_left), key=lambda node: ranks[node.id])


class Sampler:
    """What is known about the cluster."""

    def __init__(self, address: Address, *, reads_slowlog: bool = False) -> None:
        self.address = address
        self.history = History()
        self.events = Events()
        self.slow_commands = SlowCommands()
        self._reads_slowlog = reads_slowlog
        self.traffic = Traffic(self.client_of)
        self.picture: Picture | None = None
        """None until a node has answered."""
        self.problem = ""
        """Why no node answers, or empty."""
        self.can_cut = False
        """Whether `enable-debug-command` allows to cut the network between nodes."""
        self.costs: list[Cost] = []
        self._clients: dict[tuple[str, int, int], Any] = {}
        self._silent: set[tuple[str, int]] = set()
        """The addresses that have failed since this sample began. Each further try could take the whole timeout."""
        self._quorums: tuple[Any, ...] = ()
        self._quorums_since = 0.0
        self._predicted_at = 0.0
        self._holders: dict[str, tuple[object, Holders]] = {}
        """For each region the state of the cluster for which they were asked, and the answer."""
        self._rng = random.Random()
        # With the default limiter, nodes that hang would also delay the requests of the page.
        self._readers = trio.CapacityLimiter(READERS_MAX)

    def client_of(self, host: str, port: int, database: int = 0) -> Any:
        """Return the redis-py client for a node. Threads can share it."""
        client = self._clients.get((host, port, database))
        if client is None:
            # Port 0 stands for the Unix socket of the command line.
            address = (self.address.at(host, port) if port else self.address).in_database(database)
            client = self._clients[host, port, database] = connect(address, timeout_s=TIMEOUT_S)
        return client

    def ask(self, *words: str | bytes, database: int = 0) -> Any:
        """Run a command on the first node that answers. Raises one of `FAILURES` if none does."""
        known = [(node.host, node.port) for node in in_asking_order(self.nodes, answering=self.history.latest)]
        problems: list[Exception] = []
        places = dict.fromkeys([(self.address.host, self.address.port), *known])
        for place in sorted(places, key=self._silent.__contains__)[:ATTEMPTS_MAX]:
            try:
                return self.client_of(*place, database).execute_command(*words)
            except (redis.ConnectionError, redis.TimeoutError, OSError) as error:
                self._silent.add(place)
                problems.append(error)
        raise problems[0]

    async def run(self) -> None:
        """Take samples for ever. One that fails unexpectedly is reported once, and counts as no answer."""
        reported = ""
        while True:
            try:
                await self.refresh()
            except Exception as error:
                self._show_failure(f"a sample has failed: {error!r}")
                self.history.add(time.time_ns() / 1e9, {}, hints=0)
                if self.problem != reported:
                    reported = self.problem
                    traceback.print_exception(error)
            await trio.sleep(INTERVAL_S)

    async def refresh(self) -> None:
        first: Status | None = None
        self._silent = set()
        try:
            first = await trio.to_thread.run_sync(self._read_view, self.ask)
        except FAILURES as error:
            self._show_failure(str(error))
        readings: dict[str, Reading] = {}
        async with trio.open_nursery() as nursery:
            # Nodes that the first one considers down are asked, too. They may only be cut off from it.
            for node in first.nodes if first else self.nodes:
                if (node.host, node.port) not in self._silent:
                    nursery.start_soon(self._read_node, node, readings)
        if first is not None:
            self._show(await trio.to_thread.run_sync(self._with_other_views, first, readings))
        now = time.time_ns() / 1e9
        self.history.add(now, readings, hints=sum(node.hints_held_for or 0 for node in self.nodes))
        self.events.compare(now, None if self.problem else self.status, readings)
        self.slow_commands.keep_only({node.id for node in self.nodes})
        self._note_quorums(now)
        if self.status is not None and now - self._predicted_at >= PREDICT_EVERY_S:
            self._predicted_at = now
            self.costs = await trio.to_thread.run_sync(partial(self._predict, self.status))

    async def refresh_status(self) -> None:
        """Ask for the state of the cluster only, after a change of it. Raises one of `FAILURES`."""
        first = await trio.to_thread.run_sync(self._read_view, self.ask)
        self._show(await trio.to_thread.run_sync(self._with_other_views, first, self.history.latest))

    def _show(self, picture: Picture) -> None:
        self.picture, self.problem = picture, ""
        regions = {node.region for node in self.nodes}
        self._holders = {region: known for region, known in self._holders.items() if region in regions}

    def _show_failure(self, problem: str) -> None:
        self.picture, self.problem = unanswered(self.status) if self.status else None, problem or "no reason is given"

    @property
    def status(self) -> Status | None:
        return self.picture.status if self.picture else None

    @property
    def nodes(self) -> Sequence[Node]:
        """All members, whether they answer or not."""
        return self.status.nodes if self.status else ()

    @property
    def holders(self) -> Holders:
        """The parts of the ring, once for each region."""
        return [part for _, parts in list(self._holders.values()) for part in parts]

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
        members = sum(node.standing == "member" and node.region == status.cluster.region for node in status.nodes)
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

    def _with_other_views(self, first: Status, readings: Mapping[str, Reading]) -> Picture:
        """Ask one of the answering nodes in each further region, and on each further side of a cut."""
        views = [first]
        for node in first.nodes:
            if node.id in readings and not node.has_left and not is_covered(node, views):
                with contextlib.suppress(*FAILURES):
                    ask = self.client_of(node.host, node.port).execute_command
                    is_new_region = all(view.cluster.region != node.region for view in views)
                    views.append(self._read_view(ask) if is_new_region else _status_of(ask))
        return joined(views)

    def _read_view(self, ask: Callable[..., Any]) -> Status:
        """Return the status of a node, and note who holds what in its region."""
        status = _status_of(ask)
        seen = (status.cluster.epoch, status.cluster.n, [node.state for node in status.nodes])
        if seen != self._holders.get(status.cluster.region, (None,))[0]:
            is_served = all(each.copies for each in status.regions if each.name == status.cluster.region)
            holders: Holders = []
            # Only the page needs these two, and the user of `respkv metrics` may lack the permissions.
            with contextlib.suppress(redis.ResponseError):
                ranges = ask("CLUSTER", "SLOTS") if status.cluster.is_distributed and is_served else []
                holders = [(first, last, [entry[2].decode() for entry in nodes]) for first, last, *nodes in ranges]
                self.can_cut = ask("CONFIG", "GET", "enable-debug-command")[1] != b"no"
            self._holders[status.cluster.region] = (seen, holders)
        return status

    async def _read_node(self, node: Node, readings: dict[str, Reading]) -> None:
        def read() -> Reading:
            client = self.client_of(node.host, node.port)
            info = pairs_of(client.execute_command("INFO", *SECTIONS))
            if self._reads_slowlog:
                self.slow_commands.read(node.id, client, now=time.monotonic())
            return Reading(info, report_of(client, dict[str, list[tuple[int, int]]], "LATENCY"))

        try:
            reading = await trio.to_thread.run_sync(read, limiter=self._readers)
        except FAILURES:
            return
        # After a disk was lost, another node has this address.
        if reading.info.get("respkv_node_id", node.id) == node.id:
            readings[node.id] = reading
