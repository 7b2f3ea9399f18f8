"""Tracks the side that is written to, so that each key which changes there is compared with the source.

The target of an export may refuse tracking, as managed services do. The follower then compares all keys at the end.
"""

from __future__ import annotations

from respkv.client.connection import Address
from respkv.client.redis_node import RedisNode
from respkv.copying.change_streams import streams_among
from respkv.copying.export_target import Target
from respkv.copying.follow.changes import Backlog, Listener
from respkv.copying.follow.source import LiveSource, Selection


def _listener(address: Address, backlog: Backlog, selection: Selection, *, is_optional: bool) -> Listener:
    prefix = selection.prefix + selection.start
    return Listener(
        address, backlog, prefix=prefix, chosen=selection.of_cluster, is_source=False, is_optional=is_optional
    )


class WatchedRedis(LiveSource):
    """A Redis or a Redis Cluster as the target. It hides the same changes as it does as a source."""

    called = "the target"

    def _new_listener(self, address: Address) -> Listener:
        return _listener(address, self._backlog, self._selection, is_optional=True)

    @property
    def refusal(self) -> str:
        """The error with which a master has refused tracking, or an empty string."""
        return next((each.refusal for each in self._listeners.values() if each.refusal), "")


class WatchedCluster:
    """A cluster of respkv as the target. One node names all changes."""

    moves_count = 0

    def __init__(self, cluster: RedisNode, backlog: Backlog, selection: Selection) -> None:
        self._cluster, self._backlog, self._selection = cluster, backlog, selection
        self._listener: Listener | None = None

    @property
    def refusal(self) -> str:
        return self._listener.refusal if self._listener else ""

    def close(self) -> None:
        if self._listener:
            self._listener.close()

    def look(self) -> None:
        former = self._listener
        if former is None or former.is_lost:
            is_export = isinstance(self._cluster, Target)
            self._listener = _listener(self._cluster.address, self._backlog, self._selection, is_optional=is_export)
            if former is not None:
                self._backlog.note_gap(f"the connection to {self._cluster.address} was lost")

    def wait_until_heard(self, moment: float) -> None:
        assert self._listener is not None
        self._listener.wait_until_heard(moment)

    def unnamed_changes(self) -> set[tuple[str, str, str]]:
        return set()

    def count_range(self, database: int) -> tuple[int, int]:
        selected = self._cluster.in_database(database)
        count = selected.demand(b"DBSIZE") - len(streams_among(selected))
        return count, count


def watched(target: RedisNode, backlog: Backlog, selection: Selection) -> WatchedRedis | WatchedCluster:
    if isinstance(target, Target) and not target.is_respkv:
        return WatchedRedis(RedisNode(target.address), backlog, selection)
    return WatchedCluster(target, backlog, selection)
