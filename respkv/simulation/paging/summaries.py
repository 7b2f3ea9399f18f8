"""Saves the summary at a clean stop, with the faults of a real file, and compares each installed one with a scan."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Final

from respkv.node.startup import Startup
from respkv.simulation.disk import Disk
from respkv.storage import summary
from respkv.storage.store import Store

CRASH_RATIO: Final = 0.1
"""How often the process dies while it writes the file, and again how often the file is damaged."""
KEPT_RATIO: Final = 0.3
"""How often a crash undoes the deletion of the file by a start."""
_ALL: Final = 1 << 40


class Summaries:
    """The summaries of one machine."""

    def __init__(self, disk: Disk, rng: random.Random) -> None:
        self._disk, self._rng = disk, rng

    def save(self, store: Store) -> None:
        self._disk.close()
        content, chance = summary.encode(store, tables_state=self._disk.state()), self._rng.random()
        if chance >= CRASH_RATIO:
            self._disk.summary = content if chance >= 2 * CRASH_RATIO else content[: len(content) // 2]

    def take(self, store: Store, *, is_known: bool) -> summary.Summary | None:
        """Return the summary for a starting store. An earlier release leaves the file alone."""
        disk, content = self._disk, self._disk.summary
        if content is None or not is_known:
            return None
        disk.summary = content if self._rng.random() < KEPT_RATIO else None
        return None if disk.damages else summary.decode(content, store, tables_state=disk.state())

    def scan(self, startup: Startup, *, now: float) -> Store:
        """Return the store of a start that reads all rows."""
        disk = self._disk
        restoration = startup.restore(disk.records(), now=now, connect=lambda each: each.connect(disk))
        restoration.read_tables(disk, rows_max=_ALL)
        return restoration.store


def differences(store: Store, scanned: Store, saved: summary.Summary) -> Iterator[str]:
    """Describe where a store that has installed a summary differs from one that has read all rows."""
    for each in (store, scanned):
        each.update_trees(_ALL)
    for partition in saved.partitions:
        counts, expected = (each.key_counts.totals_of(partition).as_tuple()[:4] for each in (store, scanned))
        if counts != expected:
            yield f"the summary counts {counts} in partition {partition}, and a scan {expected}"
        leaves_count = 1 << store.trees.leaf_bits
        if store.trees.part(partition, 0, leaves_count) != scanned.trees.part(partition, 0, leaves_count):
            yield f"the summary has another tree of partition {partition} than a scan"
