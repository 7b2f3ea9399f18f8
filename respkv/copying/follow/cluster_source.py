"""Tracks a cluster of respkv as the source of an export. One node answers for all keys, and names all changes.

Before it reports both sides as equal, an export must know that it has seen every write. This file also decides when
that is so.

Rule 1: Keys are counted with DBSIZE. INFO only counts the copies of one node, and RESPKV STATUS is seconds old.
Rule 2: A node that is cut off reports nothing, so its writes look as if there were none. Both sides only count as equal
if the cluster is *settled*: all nodes of all regions are up, and no write is on its way between them.
Rule 3: A PING only follows the reports of one node. So the cluster has to stay settled and unchanged for `quiet_s`.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from respkv.client.connection import UnreachableError, explained, refusal_of
from respkv.client.redis_node import RedisNode
from respkv.cluster.detector import BEAT_MIN_S, SLACK_MAX_S
from respkv.commands.cluster.reports import Status
from respkv.copying.change_streams import streams_among
from respkv.copying.follow.changes import Backlog
from respkv.copying.follow.equality import EXPIRY_SLACK_MS
from respkv.copying.follow.source import LiveSource, Places, Selection
from respkv.copying.redis_databases import databases_of
from respkv.copying.redis_masters import Masters
from respkv.copying.redis_source import scan_names
from respkv.copying.reporter import Reporter
from respkv.copying.tally import show_skipped_stream
from respkv.errors import RefusedError

SUSPECT_BEATS: Final = 10
"""A silent node is suspected after at most this many intervals of gossip, plus `SLACK_MAX_S`."""
PERMISSIONS: Final = "An export needs a user of the cluster with +info +config|get +respkv|status +select +dbsize"


def why_unsettled(status: Status) -> str:
    """Explain why a node may have writes that the one which answers cannot read. Empty if none can."""
    nodes = [node for node in status.nodes if not node.has_left]
    if absent := [f"{node.name} is {node.state}" for node in nodes if node.state != "up"]:
        return f"node {', '.join(absent)}. Start it, or remove it from the cluster"
    if not status.cluster.epoch:
        return "the node belongs to no cluster"
    if status.cluster.change or status.cluster.agreed != f"{len(nodes)}/{len(nodes)}":
        return "the ring is changing"
    if names := [node.name for node in nodes if node.rebuilding or node.must_rebuild]:
        return f"node {', '.join(names)} is being rebuilt"
    if names := [node.name for node in nodes if node.hints_held_for]:
        return f"hints wait for node {', '.join(names)}"
    if names := [node.name for node in nodes if node.behind]:
        return f"node {', '.join(names)} has missed writes. Run `respkv repair`"
    if names := [region.name for region in status.regions if any(region.lags_ms.values())]:
        return f"writes of region {', '.join(names)} have not reached all other regions"
    return ""


class LiveCluster(LiveSource):
    """A cluster of respkv while it is in use."""

    def __init__(
        self, node: RedisNode, backlog: Backlog, selection: Selection, *, database: int | None, reporter: Reporter
    ) -> None:
        """With a `database`, the others are not counted."""
        super().__init__(node, backlog, selection, is_whole=True)
        self._database, self._reporter = database, reporter
        self._id = node.info().get("respkv_cluster_id")
        self._status: Status | None = None
        self._streams: dict[int, set[bytes]] = {}
        """The change streams of each database, as of the last count."""
        self._counted: deque[tuple[float, Counter[int]]] = deque()
        """The recent numbers of keys, each with its time. The oldest is from before `EXPIRY_SLACK_MS`."""

    def look(self, *, is_ending: bool = False) -> None:
        node = self._first
        if node.info().get("respkv_cluster_id") != self._id:
            # Following it would delete all that was copied.
            raise UnreachableError(
                f"{node.address} belongs to another cluster now, or to none. "
                "After `respkv adopt`, start the export again with --replace"
            )
        if not self._listeners or self._listeners[""].is_lost:
            self._listen("", node.address)
        with explained(node.address):
            status = msgspec.json.decode(self._need(b"RESPKV", b"STATUS"), type=Status)
        self._note_changes(self._status or status, status)
        self._status, self.why_unsettled = status, why_unsettled(status)
        listed = {each.number for each in status.databases if each.keys and self._database in {None, each.number}}
        if is_ending or not self._counted or any(map(self._may_have_keys, listed - self.counts().keys())):
            self._count(listed)

    def _may_have_keys(self, database: int) -> bool:
        """Return False if a database still has only change streams, which saves counting all the others."""
        return not self._streams.get(database) or bool(Masters(self._connection(self._first, database)).count())

    def _note_changes(self, before: Status, after: Status) -> None:
        was_down, down = (
            {n.name for n in each.nodes if n.state == "down" and not n.has_left} for each in (before, after)
        )
        if new := down if before is after else down - was_down:
            names = ", ".join(sorted(new))
            self._reporter.complain(f"warning: node {names} is down. Both sides only count as equal once it is up")
        if was_down - down:
            self._backlog.note_gap("a node of the cluster is no longer down")
        if before.cluster.epoch != after.cluster.epoch:
            self.moves_count += 1

    def _need(self, *command: bytes) -> Any:
        (reply,) = self._first.ask(command)
        self._first.check_serving()
        if isinstance(reply, Exception):
            raise RefusedError(f"{self._first.address} answered: {refusal_of(reply).rstrip('.')}. {PERMISSIONS}")
        return reply

    def quiet_s(self) -> float:
        """Return how long it can take until a write is reported, or a node that was cut off is suspected."""
        timeout_s, beat_s = (
            int(self._need(b"CONFIG", b"GET", name)[1]) / 1000 for name in (b"request-timeout", b"gossip-interval")
        )
        return max(timeout_s, SUSPECT_BEATS * max(beat_s, BEAT_MIN_S) + SLACK_MAX_S)

    # --- keys

    def _count(self, listed: set[int]) -> None:
        """Count the keys of all databases. RESPKV STATUS has `listed` those that it knows to have some."""
        counts = self._count_all() if self._database is None else {self._database: 0}
        if hidden := listed - counts.keys():
            raise RefusedError(
                f"database {min(hidden)} has keys, but the directive `databases` of {self._first.address} hides it. "
                "Remove that line, or use another node"
            )
        for database in [each for each, count in counts.items() if count or each == self._database]:
            streams = streams_among(self._first, database=database)
            for key in sorted(streams - self._streams.get(database, set())):
                self._reporter.say(show_skipped_stream(key))
            self._streams[database] = streams
            counts[database] -= len(streams)
        # With `scan-scope primary`, each node only counts its part of database 0.
        number = self._database or 0
        counts[number] = Masters(self._connection(self._first, number)).count()
        now = time.monotonic()
        self._counted.append((now, +Counter(counts)))
        while len(self._counted) > 1 and self._counted[1][0] < now - EXPIRY_SLACK_MS / 1000:
            self._counted.popleft()

    def _count_all(self) -> dict[int, int]:
        try:
            counts = databases_of(self._first, warn=lambda _: None)
        except RefusedError:
            self._first.check_serving()
            raise
        if counts is None:
            raise RefusedError(
                f"{self._first.address} does not count the keys of all databases. {PERMISSIONS} alldbs. "
                "With a user who is limited by db=, export each of its databases with --database"
            )
        return counts

    def counts(self, field: str = "keys") -> Counter[int]:
        return self._counted[-1][1] if field == "keys" else Counter()

    def count_range(self, database: int) -> tuple[int, int]:
        """Keys expire a little later in the target, so it may have as many as the cluster had a moment ago."""
        now = Masters(self._connection(self._first, database)).count()
        return now, max(now, *(counts[database] for _, counts in self._counted))

    def locate(self, database: int, names: list[bytes]) -> Places:
        """A change stream counts as absent."""
        places = super().locate(database, names)
        node = self._connection(self._first, database)
        for key in streams_among(node, [*places.present.get(node, ()), *places.refused]):
            if places.refused.pop(key, None) is None:
                places.present[node].remove(key)
            places.absent.append(key)
        return places

    def scan(self, database: int) -> Iterator[list[bytes]]:
        masters = Masters(self._connection(self._first, database))
        for node in masters.nodes:
            yield from scan_names(node, self._selection.pattern)
        self.moves_count += not masters.is_current()
