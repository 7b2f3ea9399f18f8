"""Measures the tombstones that cannot be purged while nodes are down, and moves them from memory to disk. Pure.

*Dead keys* are tombstones, and collections that have expired and cannot be deleted yet (`storage.overdue`). To *reap*
them is to purge them. To *unload* them is to keep them only in RocksDB (the *tables*).

Rule 1: they leave memory only if they take more than `max-dead-keys-size`, and will not be reaped soon. Unloading has a
price: each write of a new key must look into the tables, until `reloading` has brought all records back.
Rule 2: so they stay in memory during the first `min-downtime` of an absence. They stay twice as long if the absent
nodes are about to be marked for a rebuild of their data from the other replicas, after which reaping goes on (see
`repair.rebuilding.early_marks`).
Rule 3: a small file tells the node to leave them in the tables after a restart, too.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from itertools import compress, islice
from typing import Final, NamedTuple

from respkv.background.local_node import LocalNode
from respkv.cluster import published
from respkv.metrics import NodeStatistics
from respkv.node.upkeep.dead_hints import DeadHints
from respkv.node.upkeep.reloading import reload
from respkv.repair.rebuilding.early_marks import EarlyMarks
from respkv.resp.writer import OK
from respkv.storage import store_unloading
from respkv.storage.key_counts import ENTRY_OVERHEAD_BYTES
from respkv.transport.steps import Pause, Steps
from respkv.versions.records import holds_value

DEAD_KEYS_FILE: Final = "dead-keys"
"""The file that keeps dead keys on disk after a restart. It holds `Overdue.before_ms` while they are unloaded, and is
empty otherwise."""
LOOK_S: Final = 1.0
LISTS_BYTES: Final = 100
"""What a tombstone costs besides its `entry_bytes`, for its places in the lists of the store."""
ROW_OVERHEAD_BYTES: Final = 16
SAMPLED_PARTITIONS: Final = 4
SAMPLED_PER_PARTITION: Final = 100
SAMPLES_KEPT: Final = 4
KEYS_PER_STEP: Final = 1000
PAUSE_S: Final = 0.002
FREEZE_PAUSE_S: Final = 5.0
GROWTH_LOOKS: Final = 120
GROWTH_LOOKS_MIN: Final = 10
"""Growth on the disk is measured over the last `GROWTH_LOOKS` ticks, once there are at least this many."""


def left_in_tables(content: bytes) -> int | None:
    """Return `Overdue.before_ms` if the small file says that dead keys are to stay in the tables."""
    return int(content) if content.isdigit() and len(content) < 20 else None


class _Sample(NamedTuple):
    """A sample of the records in memory that wait for the reaper."""

    size: int
    dead_count: int
    """The tombstones among them. The others are siblings and collections, which the reaper only shortens."""
    old_count: int
    """The tombstones that would long have been reaped in a healthy cluster."""
    dead_bytes: int


class DeadKeys:
    """Keeps the dead keys in memory within `max-dead-keys-size` while they cannot be reaped."""

    def __init__(
        self,
        local: LocalNode,
        *,
        early_marks: EarlyMarks,
        statistics: NodeStatistics,
        unrest: Callable[[], str],
        freeze_soon: Callable[[], None],
    ) -> None:
        """`unrest` returns why nothing can be reaped at present, or an empty string."""
        self._local = local
        self._store = local.store
        self._settings = local.cluster.settings
        self._early_marks = early_marks
        self._statistics = statistics
        self._unrest = unrest
        self._freeze_soon = freeze_soon
        self._hints = DeadHints(local)
        self._look_at = 0.0
        self._calm_at = local.turn.now
        self._freeze_at = 0.0
        self._is_working = False
        self._sampled_partition = self._unloaded_partition = 0
        self._samples: deque[_Sample] = deque(maxlen=SAMPLES_KEPT)
        self._sample = _Sample(0, 0, 0, 0)
        """The sum of `_samples`."""
        self._record_bytes = 0
        """The mean size of a tombstone with its key."""
        self._in_memory_count = self._dropped_count = 0
        """How many tombstones are in memory, and how many only in the tables."""
        self._disk_bytes: deque[tuple[float, int]] = deque(maxlen=GROWTH_LOOKS)
        """The time and the estimated size of dead keys in the tables, for each recent tick while reaping is blocked."""
        self._free_bytes: int | None = None

    def on_free_disk(self, free_bytes: int) -> None:
        self._free_bytes = free_bytes

    def next_due(self) -> float:
        return self._look_at

    def tick(self) -> None:
        now, store, limit = self._local.turn.now, self._store, self._settings.max_dead_keys_size
        self._look_at = now + LOOK_S
        if not self._unrest():
            self._calm_at = now
            self._disk_bytes.clear()
        self._measure()
        self._publish()
        is_stuck = self._is_stuck()
        if is_stuck:
            self._hints.give_up_some(dead_count=self._count())
        memory_bytes = self._memory_bytes()
        is_crowded = memory_bytes > limit and not self._local.live.usable() >= self._local.cluster.members
        if (is_crowded or store.residency.unloads_dead) and store.dirty.count() * ENTRY_OVERHEAD_BYTES > limit:
            # Until a freeze, memory and the log also keep the names of reaped keys and of dropped hints.
            self._freeze()
        if self._is_working:
            return
        if memory_bytes > limit and (is_stuck or self._old_bytes() > limit):
            self._start(self._unload(memory_bytes - limit // 2))
        elif store.residency.unloads_dead and not self._unrest() and self._dropped_bytes() <= limit // 2:
            self._start(self._reload())

    def _is_stuck(self) -> bool:
        """Return whether nothing has been reaped for a while, and will not be soon."""
        marks, waited_s = self._early_marks, self._local.turn.now - self._calm_at
        if not self._unrest() or waited_s < self._settings.min_downtime:
            return False
        return waited_s >= 2 * self._settings.min_downtime or bool(marks.obstacle()) or not marks.is_worthwhile()

    def _start(self, steps: Steps) -> None:
        self._is_working = True
        self._local.operations.start(steps, on_done=self._ended)

    def _ended(self, _: bytes) -> None:
        self._is_working = False

    # --- measuring

    def _measure(self) -> None:
        key_counts = self._store.key_counts
        count, self._dropped_count = key_counts.reapable_count, key_counts.cold_reapable.count()
        if count:
            self._samples.append(self._take_sample())
            sample = self._sample = _Sample(*map(sum, zip(*self._samples, strict=True)))
            count = count * sample.dead_count // sample.size
            if sample.dead_count:
                self._record_bytes = sample.dead_bytes // sample.dead_count
        self._in_memory_count = count
        if self._unrest():
            overdue = key_counts.overdue
            rows_count = count + self._dropped_count
            overdue_count = overdue.total
            rows_bytes = rows_count * self._record_bytes + overdue.memory_bytes + overdue.dropped_bytes
            rows_bytes += ROW_OVERHEAD_BYTES * (rows_count + overdue_count) - ENTRY_OVERHEAD_BYTES * overdue_count
            self._disk_bytes.append((self._local.turn.now, rows_bytes))

    def _take_sample(self) -> _Sample:
        store, settings, reapable = self._store, self._settings, self._store.key_counts.reapable
        old_ms = self._local.turn.wall_ms - 2000 * (settings.tombstone_grace + settings.min_downtime)
        size = old_count = 0
        dead: list[int] = []
        # No partition is sampled twice, because skipping over its keys takes long if one partition has them all.
        filled = list(compress(range(len(reapable)), reapable))
        first = bisect_right(filled, self._sampled_partition)
        for partition in (filled[first:] + filled[:first])[:SAMPLED_PARTITIONS]:
            self._sampled_partition, records = partition, store.records(partition)
            stride = len(reapable[partition]) // SAMPLED_PER_PARTITION + 1
            for key, since_ms in islice(reapable[partition].items(), 0, None, stride):
                size += 1
                if not holds_value(record := records.get(key, b"")):
                    dead.append(len(key) + len(record))
                    old_count += since_ms < old_ms
        return _Sample(size, len(dead), old_count, sum(dead))

    def _tombstone_bytes(self) -> int:
        return self._record_bytes + ENTRY_OVERHEAD_BYTES + LISTS_BYTES

    def _memory_bytes(self) -> int:
        return self._in_memory_count * self._tombstone_bytes() + self._store.key_counts.overdue.memory_bytes

    def _dropped_bytes(self) -> int:
        """Return what the dead keys that are only in the tables would take in memory."""
        return self._dropped_count * self._tombstone_bytes() + self._store.key_counts.overdue.dropped_bytes

    def _old_bytes(self) -> int:
        """Return the memory that old tombstones take. A node that returns may receive those of several days."""
        sample = self._sample
        return self._in_memory_count * self._tombstone_bytes() * sample.old_count // max(sample.dead_count, 1)

    def _count(self) -> int:
        return self._in_memory_count + self._dropped_count + self._store.key_counts.overdue.total

    def _disk_left_s(self) -> int | None:
        """Return when the disk will be full if dead keys go on growing as they do, or None if they do not."""
        if len(self._disk_bytes) < GROWTH_LOOKS_MIN or self._free_bytes is None:
            return None
        (first_at, first_bytes), (last_at, last_bytes) = self._disk_bytes[0], self._disk_bytes[-1]
        room_bytes = max(self._free_bytes - self._settings.min_free_disk, 0)
        return int(room_bytes * (last_at - first_at) / (last_bytes - first_bytes)) if last_bytes > first_bytes else None

    def _publish(self) -> None:
        text = ""
        if self._unrest() and (count := self._count()):
            size = self._memory_bytes() + self._dropped_bytes()
            text = published.encode_dead_keys(published.DeadKeys(count, size, self._disk_left_s()))
        self._local.membership.publish(published.DEAD_KEYS, text)

    # INFO dead_keys: Tombstones, and expired collections that have to stay.
    # INFO dead_keys_memory_bytes: Memory of the tombstones and expired collections.
    # INFO dead_keys_disk_left_s: Time until tombstones fill the disk at their present growth, or empty.
    # INFO dead_keys_kept_because: Why all tombstones have to wait for the nodes that are down, or empty.
    def figures(self) -> dict[str, int | str]:
        left_s = self._disk_left_s()
        return {
            "dead_keys": self._count(),
            "dead_keys_memory_bytes": self._memory_bytes(),
            "dead_keys_disk_left_s": "" if left_s is None else left_s,
            "dead_keys_kept_because": self._early_marks.obstacle() if self._early_marks.awaited() else "",
        }

    # --- moving them

    def _unload(self, excess_bytes: int) -> Steps:
        """Free this many bytes. If too few dead keys are in the tables yet, ask for a freeze for the next try."""
        local, store = self._local, self._store
        if not store.residency.unloads_dead:
            text = "tombstones cannot be purged and exceed max-dead-keys-size, so they move from memory to the disk"
            local.turn.events.append(("notice", text))
            store.residency.begin_unloading_dead()
        self._local.turn.save(DEAD_KEYS_FILE, b"%d" % store.key_counts.overdue.before_ms)
        while not store_unloading.prepare_unloading(store):
            yield Pause(local.turn.now + PAUSE_S)
        for _ in range(store.layout.count):
            partition = self._unloaded_partition = (self._unloaded_partition + 1) % store.layout.count
            keys = [*store.key_counts.reapable[partition], *store.key_counts.overdue.in_memory(partition)]
            for start in range(0, len(keys), KEYS_PER_STEP):
                before_bytes = store.used_bytes
                keep = local.load_queue.keys.keys() | local.coordinator.reads.compared_keys()
                count = store_unloading.unload_keys(
                    store, partition, keys[start : start + KEYS_PER_STEP], keep=keep, only_dead=True
                )
                self._statistics.unloaded_records_total += count
                excess_bytes -= before_bytes - store.used_bytes + count * LISTS_BYTES
                if excess_bytes <= 0:
                    return b""
                yield Pause(local.turn.now + PAUSE_S * min(len(keys), KEYS_PER_STEP) / KEYS_PER_STEP)
        self._freeze()
        return b""

    def _freeze(self) -> None:
        if self._store.frozen is None and self._local.turn.now >= self._freeze_at:
            self._freeze_at = self._local.turn.now + FREEZE_PAUSE_S
            self._freeze_soon()

    def _reload(self) -> Steps:
        """Go back to having all records in memory, unless `maxmemory` limits them."""
        local, store = self._local, self._store
        if self._settings.memory_budget or (yield from reload(local, self._statistics)) == OK:
            store.residency.end_unloading_dead(self._settings.memory_budget)
            self._local.turn.save(DEAD_KEYS_FILE, b"")
            for partition in range(store.layout.count):
                if store_unloading.forget_absent(store, partition):
                    yield from local.background.step()
        return b""
