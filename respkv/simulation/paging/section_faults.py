"""What happens to the sections of one process: they leave memory early, and their reads take time or fail.

`Paging` in the scenario says how often. The checks of what a process reads are here, too.

- rows: no row that is needed is missing, and no number is used for a second row.
- a failed read: the process logs and sends nothing of that turn.
- a start: it reads no unit of a key that neither the log nor a flush changes.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Final

from respkv import formats
from respkv.errors import DamageError, StorageError
from respkv.node import turns
from respkv.node.node import Node
from respkv.node.restore import Restoration
from respkv.simulation.disk import Disk, ProcessDied
from respkv.simulation.paging.stored_units import rows_of
from respkv.simulation.scenario import Paging
from respkv.storage import store_unloading
from respkv.storage.freeze import UNITS_PARTITION, from_tables
from respkv.storage.store import Store

DEATHS_MAX: Final = 3
"""The most deaths of each machine in one run, so that the load makes progress."""
ALL_BYTES: Final = 1 << 60


class SectionFaults:
    """Stands between the section cache of each process of a machine and its disk."""

    def __init__(
        self, paging: Paging, disk: Disk, rng: random.Random, *, die: Callable[[], None], report: Callable[[str], None]
    ) -> None:
        """`die` kills the process, and starts another one later. `report` is called with each violation."""
        self._paging = paging
        self._disk = disk
        self._rng = rng
        self._die = die
        self._report = report
        self.is_armed = False
        """Whether reads may fail now, and the process may crash during a freeze."""
        self.read_s = paging.read_s
        """How long the read of a section takes."""
        self.wants_pages = False
        """Whether the node is to switch the cluster to the format in which sections can leave memory."""
        self.failures_count = 0
        self.has_ended_process = False
        """Whether a failed read has ended the process in this turn."""
        self.crashes_count = 0
        self._has_failed = False
        self._read_s = 0.0
        self._read_at_start: set[int] = set()
        self._dirtied_seen = 0
        disk.after_units = self._perhaps_crash

    # --- A start.

    def connect(self, restoration: Restoration) -> None:
        self._read_at_start.clear()
        restoration.store.elements.cache.connect(self._read_for_start)

    def _read_for_start(self, partition: int, key: bytes) -> bytes | None:
        if partition == UNITS_PARTITION:
            self._read_at_start.add(int.from_bytes(key))
        return self._disk.row(partition, key)

    def guard(self, store: Store) -> None:
        """Check what the start has read, and take over the reads of the node."""
        for (number, key), root in self._disk.roots().items():
            read = self._read_at_start.intersection(rows_of(root, self._disk))
            # A flush that has removed some of a collection changes it, too.
            is_flushed = bool(store.flush_stamps[from_tables(number)[0]])
            if read and not is_flushed and not any(key in body for _, body in self._disk.log):
                self._report(f"the start has read {len(read)} rows of {key!r}, which the log does not change")
        self._has_failed, self.has_ended_process, self._dirtied_seen = False, False, 0
        store.elements.cache.connect(self._read)
        store.elements.cache.guard(clock=lambda: self._read_s, on_failure=self._on_failure)

    # --- Reads.

    def _read(self, partition: int, key: bytes) -> bytes | None:
        if self.has_ended_process:
            # A `finally` of the dead process must not read the disk, which has lost rows in the crash.
            raise ProcessDied
        self._read_s += self.read_s
        if self._happens(self._paging.failure_ratio):
            self.failures_count += 1
            self._has_failed = True
            raise StorageError("a simulated read has failed")
        return self._disk.row(partition, key)

    def _on_failure(self, error: StorageError) -> None:
        if isinstance(error, DamageError):
            self._report(str(error))
        self.has_ended_process = True
        self._die()
        raise ProcessDied

    def _perhaps_crash(self) -> None:
        if self._happens(self._paging.crash_ratio):
            self.crashes_count += 1
            self._die()

    def _happens(self, ratio: float) -> bool:
        return self.is_armed and self.failures_count + self.crashes_count < DEATHS_MAX and self._rng.random() < ratio

    # --- Turns.

    def arrivals(self, node: Node) -> list[turns.Arrival]:
        """Return what to add to the arrivals of a turn."""
        if self.wants_pages and not node.upgrades.has(formats.PAGES):
            return [turns.ThreadEnded(partial(node.upgrades.want, formats.PAGES))]
        return []

    def end_turn(self, node: Node) -> float:
        """Let memory be as short as it can be. Returns how many seconds the reads of the turn have taken."""
        paging, store = self._paging, node.store
        if self._has_failed:
            self._has_failed = False
            self._report("the process has gone on after a failed read")
        has_changes = store.elements.unstored_bytes > 0 or store.elements.stored.has_dropped_root
        if has_changes and store.frozen is None and self._dirtied_seen != node.persistence.appends_count:
            self._dirtied_seen = node.persistence.appends_count
            if self._rng.random() < paging.freeze_ratio:
                node.persistence.freeze_soon()
        if paging.unloads_keys and store.elements.stored.roots and store.residency.bounded:
            _unload_keys(node)
        cache = store.elements.cache
        if paging.unloads_units:
            cache.unload(ALL_BYTES)
        is_behind = paging.is_behind and self.is_armed and has_changes and store.frozen is not None
        cache.end_turn(bytes_max=1 if paging.unloads_units else cache.bytes_max, is_behind=is_behind or cache.is_behind)
        read_s, self._read_s = self._read_s, 0.0
        return read_s


def _unload_keys(node: Node) -> None:
    store = node.store
    if store_unloading.prepare_unloading(store):
        keep = node.load_queue.keys.keys() | node.coordinator.reads.compared_keys()
        for key in sorted(store.elements.stored.roots):
            if key in store.partitions[store.partition(key)]:
                node.statistics.unloaded_records_total += store_unloading.unload_keys(
                    store, store.partition(key), [key], keep=keep
                )
