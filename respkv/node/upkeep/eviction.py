"""Chooses keys that this node leads, and deletes them from all replicas, until they fit a quota. Pure.

This is eviction as in a Redis cache: the keys are lost. A `Quota` limits the bytes of some partitions, and `Eviction`
enforces it in short steps.

Rule 1: A key is evicted by a command on its leader, like any deletion. A dropped copy would only be repaired.
Rule 2: A key that was written after it was chosen stays. See also `Keyspace.evict`.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from respkv.background.rows import RowReader
from respkv.config.settings import Settings
from respkv.coordinator.operations import Operations
from respkv.errors import ClientError
from respkv.keyspace.keyspace import Keyspace
from respkv.keyspace.usage import Usage
from respkv.leader.executor import Executor
from respkv.leader.internal_names import EVICT
from respkv.leader.jobs import Job
from respkv.metrics import NodeStatistics
from respkv.resp.writer import OK
from respkv.storage.key_counts import entry_bytes
from respkv.storage.paged_rows import cells_bytes, is_root
from respkv.storage.timetables import NEVER_MS
from respkv.transport.steps import Steps
from respkv.versions.records import HOLDS_VALUE, WILL_EXPIRE, identity, traits

VICTIMS_PER_STEP: Final = 400
CANDIDATES_MIN: Final = 64
CANDIDATES_MAX: Final = 2500
VISITED_PER_STEP: Final = 20_000
"""Records that one step passes over, most of which may be tombstones. These limits keep it at a few milliseconds."""
UNDER_WAY_MAX: Final = 4000
SCANS_PER_STEP: Final = 32
ROWS_PER_SCAN: Final = 200


class Quota:
    """How many bytes some of the partitions that this node leads may take, and the search for keys to evict there."""

    def __init__(self, partitions: list[int], *, bytes_max: int, policy: str) -> None:
        self.partitions = partitions
        self.bytes_max = bytes_max
        self.policy = policy
        self.place = 0
        """The index of the partition that was searched last."""
        self.candidates: dict[bytes, tuple[int, bytes, int]] = {}
        """The partition, the identity and the size of each key that the present step has found."""
        self.scans_count = 0
        self.barren_count = 0
        """How many partitions were searched since the last candidate was found."""
        self.has_failed = False
        """Whether the last deletion was refused, or has timed out."""

    @property
    def wanted_traits(self) -> int:
        return HOLDS_VALUE | WILL_EXPIRE if self.policy.startswith("volatile") else HOLDS_VALUE


class _Deletion(Job):
    """Evicts keys that have the same home."""

    __slots__ = ("_then", "quota")

    def __init__(
        self,
        run: Callable[[Keyspace, list[bytes]], bytes],
        keys: list[bytes],
        *,
        quota: Quota,
        then: Callable[[_Deletion], None],
    ) -> None:
        super().__init__(run, [EVICT, *keys], keys, is_write=True, is_blind=False, resp=2, quorum=None)
        self.quota = quota
        self._then = then

    def finish(self) -> None:
        self._then(self)


class Eviction:
    """Evicts keys in short steps."""

    def __init__(
        self,
        *,
        executor: Executor,
        operations: Operations,
        rows: RowReader,
        usage: Usage,
        settings: Settings,
        statistics: NodeStatistics,
        rng: random.Random,
    ) -> None:
        self._executor = executor
        self._operations = operations
        self._store = operations.coordinator.store
        self._turn = operations.coordinator.turn
        self._rows = rows
        self._usage = usage
        self._settings = settings
        self._statistics = statistics
        self._rng = rng
        self._chosen: dict[bytes, tuple[int, bytes, int]] = {}
        """The candidates that are about to be deleted."""
        self._chosen_bytes: list[int] = [0] * self._store.layout.count
        self._under_way_count = 0
        """Keys whose deletion has no quorum yet."""
        self._scan_from: dict[int, int] = {}
        """The hash at which the next scan of each partition's tables begins."""

    def used_bytes(self, partitions: list[int]) -> int:
        """Return what some partitions take, without the keys that are about to be evicted."""
        chosen = sum([self._chosen_bytes[partition] for partition in partitions]) if self._chosen else 0
        return self._store.live_bytes(partitions) - chosen

    def is_exhausted(self, quota: Quota) -> bool:
        """Return whether the policy allows none of the keys to be evicted."""
        return quota.barren_count >= len(quota.partitions) and not self._under_way_count

    def step(self, quota: Quota, excess_bytes: int) -> None:
        """Begin to free some of the bytes by which a quota is exceeded."""
        if quota.scans_count or self._under_way_count >= UNDER_WAY_MAX:
            return
        if not quota.candidates:
            live = self._store.key_counts.live
            keys_count = sum([live[partition] for partition in quota.partitions])
            victims_count = min(excess_bytes * keys_count // (quota.bytes_max + excess_bytes) + 1, VICTIMS_PER_STEP)
            wanted = victims_count * self._settings.maxmemory_samples
            self._search(quota, min(max(wanted, CANDIDATES_MIN), CANDIDATES_MAX))
        if quota.candidates and not quota.scans_count:
            self._delete(quota, self._choose(quota, excess_bytes))

    # --- Find candidates.

    def _search(self, quota: Quota, wanted: int) -> None:
        """Take candidates from the next partitions. Each is a random share of the keys."""
        store, is_volatile = self._store, quota.wanted_traits != HOLDS_VALUE
        key_counts, cold = store.key_counts, store.key_counts.cold_timetable
        has_cold = not store.residency.resident and (
            not is_volatile or min(cold.first_ms(), cold.complete_before_ms) < NEVER_MS
        )
        visited = 0
        for _ in range(len(quota.partitions)):
            if wanted <= 0 or visited >= VISITED_PER_STEP or quota.scans_count >= SCANS_PER_STEP:
                return
            quota.place = (quota.place + 1) % len(quota.partitions)
            partition = quota.partitions[quota.place]
            quota.barren_count += 1
            live_count = key_counts.live[partition]
            if live_count <= 0:
                continue
            records, volatile = store.records(partition), key_counts.volatile[partition]
            keys: Iterable[bytes] = key_counts.expiring(partition) if is_volatile else records
            stride = max((key_counts.expiring_count(partition) if is_volatile else live_count) // wanted, 1)
            some = islice(keys, self._rng.randrange(stride), None, stride)
            found_count = self._consider(quota, partition, [(key, records[key]) for key in some])
            visited += len(volatile) if is_volatile else len(records)
            wanted -= found_count
            if has_cold and found_count < live_count:
                quota.scans_count += 1
                quota.barren_count = max(quota.barren_count - 1, 0)
                wanted -= min(live_count - found_count, ROWS_PER_SCAN)
                self._operations.start(self._scan(quota, partition))

    def _scan(self, quota: Quota, partition: int) -> Steps:
        """Take candidates from the next rows of a partition's tables."""
        try:
            first_hash = self._scan_from.pop(partition, 0)
            rows, next_hash = yield from self._rows.fetch_tables(partition, first_hash, ROWS_PER_SCAN)
        finally:
            quota.scans_count -= 1
        if next_hash is None:
            quota.barren_count += 1
        else:
            self._scan_from[partition] = next_hash
        in_memory = self._store.records(partition)
        self._consider(quota, partition, [row for row in rows if row[0] not in in_memory])
        return b""

    def _consider(self, quota: Quota, partition: int, rows: list[tuple[bytes, bytes]]) -> int:
        """Add those records to the candidates that the policy allows. Returns how many."""
        store, reserved = self._store, self._executor.reservations.reserved
        wanted, flush_stamp, count = quota.wanted_traits, store.flush_stamps[partition], 0
        for key, record in rows:
            if (
                traits(record) & wanted == wanted
                and record >= flush_stamp
                and not (key in self._chosen or key in reserved)
            ):
                size = entry_bytes(key, record)
                size += cells_bytes(record) if is_root(record) else store.elements.counted_bytes(key)
                quota.candidates[key] = partition, identity(record), size
                count += 1
        if count:
            quota.barren_count = 0
        return count

    # --- Delete the worst of them.

    def _choose(self, quota: Quota, excess_bytes: int) -> list[bytes]:
        """Return one in `maxmemory-samples` of the candidates, or fewer if that frees enough."""
        candidates, quota.candidates = quota.candidates, {}
        order, now_ms = quota.policy.partition("-")[2], self._turn.wall_ms
        ranked = [
            (self._usage.rank(order, key, version, now_ms=now_ms), key)
            for key, (_, version, _) in candidates.items()
            if key not in self._chosen
        ]
        ranked.sort()
        victims: list[bytes] = []
        for _, key in ranked[: min(max(len(ranked) // self._settings.maxmemory_samples, 1), VICTIMS_PER_STEP)]:
            if excess_bytes <= 0:
                break
            partition, _version, size = self._chosen[key] = candidates[key]
            self._chosen_bytes[partition] += size
            excess_bytes -= size
            victims.append(key)
        return victims

    def _delete(self, quota: Quota, victims: list[bytes]) -> None:
        by_home: dict[int, list[bytes]] = {}
        for key in victims:
            by_home.setdefault(self._store.layout.home(self._chosen[key][0]), []).append(key)
        pieces = self._operations.coordinator.load_queue.pieces
        for keys in [piece for of_home in by_home.values() for piece in pieces(of_home)]:
            job = _Deletion(self._evict, keys, quota=quota, then=self._ended)
            self._under_way_count += len(keys)
            try:
                self._executor.submit(job)
            except ClientError as error:
                job.fail(error)

    def _evict(self, db: Keyspace, words: list[bytes]) -> bytes:
        """Run on the leader, once it knows what the replicas have of the keys."""
        for key in words[1:]:
            if self._release(key) == db.version(key):
                db.evict(key)
                self._usage.forget(key)
                self._statistics.evicted_keys += 1
        return OK

    def _release(self, key: bytes) -> bytes | None:
        """Take a key from the chosen ones, and return the identity that it had then."""
        if key not in self._chosen:
            return None
        partition, version, size = self._chosen.pop(key)
        self._chosen_bytes[partition] -= size
        return version

    def _ended(self, job: _Deletion) -> None:
        self._under_way_count -= len(job.keys)
        job.quota.has_failed = job.reply != OK
        if job.quota.has_failed:
            for key in job.keys:
                self._release(key)
