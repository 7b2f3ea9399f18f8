"""Scans a database, and queues its existing keys for new indexes. Pure.

The change feed reports every change after an index is created. So the scan only has to find the keys that exist during
the whole scan.
"""

from __future__ import annotations

import math
from collections.abc import Generator
from functools import partial
from typing import Any, Final

from respkv.background.local_node import LocalNode
from respkv.background.rows import Rows
from respkv.databases import shown
from respkv.search.cluster.local_index import LocalIndex
from respkv.transport.steps import Pause, Step, Steps, Until

NAMES_PER_TURN: Final = 20_000
ROWS_PER_TURN: Final = 2000
"""The limits of one turn: key names in memory to compare with the prefixes, and rows to read or queue."""
NAMES_PER_VISIT: Final = 8
"""The fixed cost of a partition for each index, counted in names. It applies even if no key matches."""
BACKLOG_MAX: Final = 5000


class Build:
    """One scan of a database, shared by several of its indexes."""

    def __init__(self, local: LocalNode, indexes: list[LocalIndex]) -> None:
        self._local = local
        self._indexes = indexes
        self._prefixes = tuple({prefix for index in indexes for prefix in index.definition.prefixes})
        self._turn_share = 0.0

    def run(self) -> Steps:
        store = self._local.store
        partitions = [each for ranged in store.layout.ranges_of(self._indexes[0].database) for each in ranged]
        for count, partition in enumerate(partitions):
            if not store.is_unused(partition):
                if not self._wanted():
                    return b""
                yield from self._walk(partition)
                for index in self._indexes:
                    index.built_share = count / len(partitions)
        for index in self._wanted():
            yield from self._finish(index, index.noted_total)
        return b""

    def _finish(self, index: LocalIndex, noted_total: int) -> Generator[Step, Any]:
        if not index.has_read(noted_total):
            yield Until(partial(index.has_read, noted_total), math.inf)
        index.is_built, index.built_share = True, 1.0

    def _wanted(self) -> list[LocalIndex]:
        self._indexes = [index for index in self._indexes if not index.is_closed]
        return self._indexes

    def _walk(self, partition: int) -> Generator[Step, Any]:
        store, prefixes = self._local.store, self._prefixes
        if store.residency.has_all_values:
            held = store.records(partition)
            rows = [(key, record) for key, record in held.items() if shown(key).startswith(prefixes)]
            self._turn_share += len(held) / NAMES_PER_TURN
            yield from self._note(partition, rows)
            return
        first_hash: int | None = 0
        while first_hash is not None and self._wanted():
            rows, first_hash = yield from self._local.rows.fetch(partition, first_hash, ROWS_PER_TURN // 4)
            yield from self._note(partition, rows)

    def _note(self, partition: int, rows: Rows) -> Generator[Step, Any]:
        """Queue the keys that each index covers.

        The records may be stale. That is safe: the index reads each key again, and the feed reports later changes.
        """
        for start in range(0, len(rows) or 1, ROWS_PER_TURN):
            some = rows[start : start + ROWS_PER_TURN]
            for index in self._wanted():
                for key, record in some:
                    if index.definition.covers(shown(key)) and not index.skips(record):
                        index.follow(partition, key, record)
                self._turn_share += len(some) / ROWS_PER_TURN + NAMES_PER_VISIT / NAMES_PER_TURN
                if self._turn_share >= 1:
                    self._turn_share = 0.0
                    yield Pause(self._local.turn.now)
                yield from self._wait_for(index)

    def _wait_for(self, index: LocalIndex) -> Generator[Step, Any]:
        """Pause the scan while the index has a long backlog.

        The wait is for keys that are queued now. Clients may write faster than the index reads, so the backlog itself
        may never get short.
        """
        if index.backlog > BACKLOG_MAX:
            noted_total = index.noted_total - BACKLOG_MAX // 2
            yield Until(partial(index.has_read, noted_total), math.inf)
