"""Purge ("reap") tombstones and expired records once all replicas have them. `tombstones` says when that is safe. Pure.

A leader reaps only while the cluster is calm: all members are up and have their data. Members that were down for too
long do not count, because they are rebuilt when they return. `tombstone-grace` and the pause between two steps are
measured in calm time (see `calm`).

A pass goes through the partitions. It finds reapable records in memory, and those that are only on disk in a list of
their keys (`storage.cold_reapable`). It scans a partition on disk only if that list has overflowed. The next pass
begins when all batches of this one have ended, so no key is in two batches.

All replicas delete only what is still exactly what the leader asked about, and log each deletion.

With several regions, one node reaps a partition for all of them: its first primary in the oldest region. A leader in
another region may change a collection just before the last step reaches it. Then the regions hold the same elements
with different contexts, which no read repairs. So both sides compare them.

In a linearizable database a tombstone is purged only if no replica's proposal names its key, and all have the same
promise on their disks. Otherwise a later leader could apply an older write again. Its collections are never settled,
because that could undo a proposed removal.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from xxhash import xxh64_intdigest

from respkv import formats
from respkv.background.local_node import LocalNode, delete_copies
from respkv.background.pace import Arrears
from respkv.config.shared_config import marked_nodes
from respkv.consensus.ballots import writes_in
from respkv.databases import is_linearizable
from respkv.datatypes.folding import FoldCandidates
from respkv.ids import ACTOR_BYTES, NodeId
from respkv.placement.ring import NO_GROUP
from respkv.repair.anti_entropy.differences import record_hash
from respkv.repair.reaping import tombstones
from respkv.repair.reaping.calm import LOOK_S, Calm
from respkv.repair.reaping.reap_messages import (
    KEYS_PER_BATCH,
    LOOK_RPC,
    REAP_RPC,
    Candidate,
    Look,
    Reap,
    pack_batch,
    unpack_batch,
)
from respkv.repair.reaping.tombstones import END_EXPIRY, KEEP, RAISE_FLOOR, REAP, SETTLE
from respkv.resp.writer import OK
from respkv.storage.cold_reapable import stays_as_it_is
from respkv.storage.key_counts import is_for_reaper
from respkv.transport.rpc_methods import RpcHandler
from respkv.transport.steps import Pause, Rest, RpcRequest, Step, Steps, Until
from respkv.versions.clock import milliseconds
from respkv.versions.records import is_collection, is_plain, traits, without_expiry
from respkv.versions.vectors import settled

ANSWER_S: Final = 5.0
REST_S: Final = 6.0
"""The pause between the look and the deletion. Links that are silent for this long are closed, so no older message can
still arrive."""
PASS_PAUSE_S: Final = 5.0
LONG_PASS_S: Final = 60.0
BATCH_BYTES_MAX: Final = 256 << 10
ASKING_MAX: Final = 32
"""How many batches may wait for the answers of the members at once."""
LOADING_MIN: Final = 2
OWED_PER_BATCH: Final = 2000
"""One more batch may be in flight for each this many keys of backlog. Under `maxmemory` the members have to load the
keys, and clients wait behind those loads."""
UNDER_WAY_BYTES_MAX: Final = 256 << 20
UNDER_WAY_BYTES_MIN: Final = 8 << 20
UNDER_WAY_SHARE: Final = 64
"""Under `maxmemory`, batches may take `maxmemory // UNDER_WAY_SHARE`, within the limits above. Most of them are
resting, and packed. The lower limit lets a leader reap 40,000 short keys a second."""
KEY_OVERHEAD_BYTES: Final = 200
"""What a candidate costs besides its key while it is not packed."""
BATCH_OVERHEAD_BYTES: Final = 500
LISTED_PER_KEY: Final = 50
SCANNED_PER_KEY: Final = 2
"""Listing this many keys in memory, or reading this many rows of the tables, counts as reaping one key."""
SCAN_ROWS: Final = 500
SCAN_PAUSE_S: Final = 0.05
RESTS: Final = b"rests"
"""The result of a look that found agreement. The batch then waits for `REST_S`."""
CHANGED: Final = b"+CHANGED\r\n"
"""With several regions, the answer of a member that skipped a collection in the last step because it had changed."""
HINTS_ARE_HELD: Final = "hints are held"


@dataclass(slots=True)
class _Batch:
    """Keys that go through the steps look, rest and reap together (see `tombstones`)."""

    candidates: list[Candidate]
    """The records on which all members have agreed so far."""
    keys_count: int
    """How many keys the batch began with."""
    size: int
    """The memory that the batch takes, in bytes."""
    members: list[NodeId]
    epoch: int
    living: list[bytes] | None = None
    """The actors of the members at the first look."""
    disturbances: int = 0
    rested_at_s: float = 0.0
    """When the rest ends, in calm time."""
    packed: bytes = b""
    """The candidates while the batch rests."""


class Reaper:
    """Goes through the partitions that this node leads, again and again, and reaps in batches."""

    def __init__(
        self, local: LocalNode, *, fold_candidates: FoldCandidates, compare_far: Callable[[list[bytes]], None]
    ) -> None:
        """`compare_far` schedules a comparison of some keys with the other regions."""
        self._local = local
        self._compare_far = compare_far
        self._fold_candidates = fold_candidates
        self._look_at = 0.0
        self._calm = Calm()
        self._hinted_count = 0
        """How many times hints were seen in the cluster."""
        self._sharers_count = 1
        """This node leads about one in this many of the partitions that it holds."""
        self._arrears = Arrears(
            lambda: local.store.key_counts.reapable_total // self._sharers_count, step_min=KEYS_PER_BATCH
        )
        self._step_left = 0
        self._pass_began: float | None = None
        """When the present pass through the partitions began."""
        self._pass_members: list[NodeId] = []
        self._pass_epoch = 0
        self._pass_at = 0.0
        self._found: deque[Candidate] = deque()
        self._scan_at: dict[int, float] = {}
        """When the tables may be scanned again, by partition."""
        self._asking_count = 0
        self._resting: deque[_Batch] = deque()
        self._under_way_count = 0
        """How many keys are in unfinished batches."""
        self._bytes_under_way = 0
        self._obstacle = self._last_obstacle = ""
        """Why some keys could not be reaped in this pass, and in the last one."""
        self.unrest = "a node is away"
        """Why nothing may be reaped now, or "" if the cluster is calm."""
        self.reaped_total = 0
        """Records that this node deleted."""
        self.settled_total = 0
        """Records with siblings, and collections, that this node shortened."""
        self.unconfirmed_total = 0
        """Keys that this node asked about as their leader, and whose replicas were not all equal."""

    def tick(self) -> None:
        """Observe the cluster, finish batches that have rested, and start a pass if it is time."""
        now = self._local.turn.now
        if now >= self._look_at:
            self._look_at = now + LOOK_S
            self.unrest = self._find_unrest()
            self._calm.observe(now, is_calm=not self.unrest)
            self._hinted_count += self._are_hints_held()
        while self._rested_at() <= now:
            batch = self._resting.popleft()
            batch.candidates = unpack_batch(batch.packed)
            self._start(self._reap, batch)
        if self._is_idle() and now >= self._pass_at and self.ripe_age_ms() is not None:
            self._pass_began = now
            self._local.operations.start(self._pass(), on_done=self._pass_ended)

    def _is_idle(self) -> bool:
        return self._pass_began is None and not self._under_way_count

    def next_due(self) -> float:
        return min(self._look_at, self._rested_at()) if self._resting else self._look_at

    def _rested_at(self) -> float:
        """Return when the next batch can be finished."""
        now = self._local.turn.now
        if not self._resting or self._asking_count >= self._asking_max() or not self._calm.is_running(now):
            return math.inf
        return now + self._resting[0].rested_at_s - self._calm.seconds(now)

    def _asking_max(self) -> int:
        """Return how many batches may be in flight. Each asks all members, so the farthest member decides."""
        return ASKING_MAX * max(map(self._local.pace_for, self._local.table.far_members), default=1)

    # INFO tombstones_reaped: Tombstones purged so far.
    # INFO siblings_settled: Records so far whose version vectors were shortened.
    # INFO reaping_unconfirmed: Purges put off so far because not all replicas confirmed the record.
    # INFO reaping_waits: What blocks the purging of tombstones, or empty.
    # INFO reaping_under_way: Records that are being purged or shortened.
    # INFO remains: Tombstones to purge and version vectors to shorten, in memory. Restarts also raise the count.
    # INFO remains_on_disk: Tombstones to purge and version vectors to shorten that are only on disk.
    def figures(self) -> dict[str, int | str]:
        key_counts = self._local.store.key_counts
        in_memory, on_disk = key_counts.reapable_count, key_counts.cold_reapable.count()
        return {
            "tombstones_reaped": self.reaped_total,
            "siblings_settled": self.settled_total,
            "reaping_unconfirmed": self.unconfirmed_total,
            "reaping_waits": self.unrest or (self._find_delay() if in_memory or on_disk else ""),
            "reaping_under_way": self._under_way_count + len(self._found),
            "remains": in_memory,
            "remains_on_disk": on_disk,
        }

    def _find_delay(self) -> str:
        """Return why tombstones stay for longer than `tombstone-grace` although the cluster is calm, or nothing."""
        now, grace_s = self._local.turn.now, self._grace_s()
        if self._calm.age_s(grace_s, now) > 2 * grace_s + REST_S:
            return "all nodes have to be up for tombstone-grace"
        if self._pass_began is not None and now - self._pass_began > LONG_PASS_S:
            return "a backlog is being worked off"
        return self._obstacle or self._last_obstacle

    # --- is the cluster calm?

    def members(self) -> list[NodeId]:
        """Return the members that have to agree: all except those that are away and will be rebuilt."""
        gone = marked_nodes(self._local.cluster.config) - self._local.live.usable()
        return [node for node in self._local.cluster.ring.places if node not in gone]

    def _find_unrest(self) -> str:
        members, me = self.members(), self._local.me
        if not self._local.live.usable().issuperset(members):
            return "a region is away" if self._local.table.unreachable_regions else "a node is away"
        if self._local.replica.rebuilding or any(
            self._local.live.lacks_data(member) for member in members if member != me
        ):
            return "a node lacks data"
        if self._local.cluster.ring.stage:
            return "partitions are moving"
        return "this node is short of room" if self._cannot_delete() else ""

    def _cannot_delete(self) -> bool:
        return bool(self._local.replica.writes_disabled) and not self._local.replica.takes_deletions

    def _grace_s(self) -> float:
        settings = self._local.cluster.settings
        return float(max(settings.tombstone_grace, 2 * settings.request_timeout / 1000))

    def ripe_age_ms(self) -> int | None:
        """Return how old reapable records have to be, or None if none may be reaped now."""
        now = self._local.turn.now
        age_s = self._calm.age_s(self._grace_s(), now)
        return math.ceil(age_s * 1000) if self._calm.is_running(now) and age_s < math.inf else None

    def is_relay_late(self) -> bool:
        """Return whether a write in flight to another region may be older than a record that is ready to be reaped.

        Such a write can still become a hint. Under load some writes are always in flight, but they are recent.
        """
        sent_since = min(self._local.coordinator.writes.relay.sent_since().values(), default=math.inf)
        return self._local.turn.now - sent_since >= self._grace_s() / 2

    def _is_current(self, members: list[NodeId], epoch: int) -> bool:
        """Return whether nothing has changed that decides which node leads a partition."""
        return epoch == self._local.cluster.ring.epoch and members == self.members()

    def _are_hints_held(self) -> bool:
        return not self._local.live.hints_outstanding().keys().isdisjoint(self.members())

    def _disturbances(self) -> int:
        """Return a number that changes whenever a node was down or hints were held."""
        return self._calm.interruptions_total + self._hinted_count

    # --- find what can be reaped

    def _pass_ended(self, _: bytes) -> None:
        self._pass_began = None
        self._pass_at = self._local.turn.now + PASS_PAUSE_S

    def _pass(self) -> Steps:
        local, key_counts = self._local, self._local.store.key_counts
        self._last_obstacle, self._obstacle = self._obstacle, ""
        self._pass_members, self._pass_epoch, led = self.members(), local.cluster.ring.epoch, self._led_partitions()
        self._sharers_count = max(sum(local.table.holds) // max(len(led), 1), 1)
        self._arrears.clear()
        for partition in led:
            if not key_counts.reapable[partition] and not key_counts.cold_reapable.has_any(partition):
                continue
            age_ms = yield from self._wait_for_calm()
            if not self._is_current(self._pass_members, self._pass_epoch):
                break
            yield from self._search(partition, milliseconds(local.coordinator.clock.last) - age_ms)
        yield from self._begin_batches(1)
        return b""

    def _search(self, partition: int, before_ms: int) -> Generator[Step, Any]:
        """Find the records of a partition that have been reapable since `before_ms` or earlier."""
        local, key_counts = self._local, self._local.store.key_counts
        # Both lists are made in one turn, so that a record which is loaded or unloaded meanwhile is in only one.
        in_memory = key_counts.reapable[partition]
        keys = [key for key, since_ms in in_memory.items() if since_ms <= before_ms]
        named = [key for key in key_counts.cold_reapable.older_than(partition, before_ms) if key not in in_memory]
        yield from self._spend(len(in_memory) // LISTED_PER_KEY)
        for start in range(0, len(keys), KEYS_PER_BATCH):
            some = keys[start : start + KEYS_PER_BATCH]
            self._select(some)
            yield from self._spend(len(some))
        for start in range(0, len(named), KEYS_PER_BATCH):
            for piece in local.load_queue.pieces(named[start : start + KEYS_PER_BATCH]):
                yield from local.when_loaded(piece, partial(self._select_loaded, partition, piece))
                yield from self._spend(len(piece))
        is_due = local.turn.now >= self._scan_at.get(partition, 0.0) and partition not in local.store.residency.unread
        if is_due and partition in key_counts.cold_reapable.unscanned:
            yield from self._scan(partition, {*keys, *named})

    def _select_loaded(self, partition: int, keys: list[bytes]) -> None:
        # A key that was already in memory still has a stale entry in `cold_reapable`.
        for key in keys:
            self._local.store.key_counts.cold_reapable.drop_name(partition, key)
        self._select(keys)

    def _wait_for_calm(self) -> Generator[Step, Any, int]:
        """Wait until the cluster is calm, and return `ripe_age_ms`.

        A pass that ended at each interruption might never reach the last partitions.
        """
        while (age_ms := self.ripe_age_ms()) is None:
            yield Pause(self._local.turn.now + LOOK_S)
            self._arrears.clear()
        return age_ms

    def _spend(self, keys_count: int) -> Generator[Step, Any]:
        """Start the batches that are full, and yield to clients if this step has handled enough keys."""
        local, arrears = self._local, self._arrears
        yield from self._begin_batches(KEYS_PER_BATCH)
        arrears.pay(keys_count)
        self._step_left -= keys_count
        if self._step_left > 0:
            return
        if arrears.owed:
            yield Pause(local.turn.now)
        elif local.background.foreground.is_strained:
            yield Pause(local.turn.now + SCAN_PAUSE_S)
        else:
            yield from local.background.step()
        self._step_left = arrears.step_size()

    def _led_partitions(self) -> list[int]:
        """Return the partitions whose first primary is this node, not counting members that will be rebuilt."""
        ring, members = self._local.table.whole, set(self.members())
        return [
            number
            for number in ring.partitions
            if next((node for node in ring.placements[number].present if node in members), None) == self._local.me
        ]

    def _select(self, keys: Iterable[bytes]) -> None:
        """Add the keys whose records are old enough to be reaped to `_found`."""
        store, hints, age_ms = self._local.store, self._local.hints, self.ripe_age_ms()
        if age_ms is None:
            return
        for key in keys:
            record = store.get(key)
            decided = self._decide(record, age_ms)
            if decided == SETTLE and is_linearizable(key):
                continue
            if decided != KEEP and hints.rows and hints.is_held(key):
                self._obstacle = HINTS_ARE_HELD
            elif decided != KEEP:
                self._found.append(Candidate(key, self._hash(key, record), decided))

    def _group_of(self, key: bytes) -> int:
        """Return the group whose ballot and proposal matter for a key, or NO_GROUP."""
        return self._local.cluster.ring.group_of(self._local.store.partition(key)) if is_linearizable(key) else NO_GROUP

    def _hash(self, key: bytes, record: bytes) -> int:
        """Return what all replicas must have in common: the record, and in a linearizable database the ballot."""
        group = self._group_of(key)
        ballot = b"" if group == NO_GROUP else self._local.acceptor.ballot(group)
        found = record_hash(key, record)
        return found ^ xxh64_intdigest(ballot) if ballot else found

    def _decide(self, record: bytes, age_ms: int) -> int:
        """Return what to do with a record now: KEEP, REAP, END_EXPIRY or SETTLE."""
        wall_ms = self._local.turn.wall_ms
        decided = tombstones.plan(record, wall_ms=wall_ms)
        if decided != KEEP and tombstones.is_ripe(
            record, clock=self._local.coordinator.clock.last, wall_ms=wall_ms, grace_ms=age_ms
        ):
            return decided
        return KEEP

    def _scan(self, partition: int, seen: set[bytes]) -> Generator[Step, Any]:
        """Scan a partition on disk for records to reap, and list the keys that are not ready yet.

        `seen` are the keys that this pass has already handled.
        """
        local, store = self._local, self._local.store
        self._scan_at[partition] = local.turn.now + self._grace_s() / 2
        cold_reapable = store.key_counts.cold_reapable
        cold_reapable.begin_scan(partition)
        first_hash: int | None = 0
        while first_hash is not None:
            rows, first_hash = yield from local.rows.fetch_tables(partition, first_hash, SCAN_ROWS)
            age_ms = yield from self._wait_for_calm()
            records = store.records(partition)
            ripe: list[bytes] = []
            for key, record in rows:
                if key in records or record < store.flush_stamps[partition] or not is_for_reaper(key, traits(record)):
                    continue
                if key not in seen and self._decide(record, age_ms) != KEEP:
                    ripe.append(key)
                elif not stays_as_it_is(record):
                    cold_reapable.note_scanned(partition, key, record)
            # Load them before they are judged, because the tables may lack later writes.
            yield from local.when_loaded(ripe, partial(self._select, ripe))
            yield from self._spend(len(ripe) + len(rows) // SCANNED_PER_KEY)
            # Most rows of a large table may not be reapable, so scan slowly unless there is much to reap.
            if not self._arrears.owed and SCANNED_PER_KEY * len(ripe) <= len(rows):
                yield Rest(local.turn.now + SCAN_PAUSE_S * max(len(rows), 1) / SCAN_ROWS)
        cold_reapable.end_scan(partition)

    # --- look, rest, reap: see `tombstones`

    def _begin_batches(self, size_min: int) -> Generator[Step, Any]:
        """Start batches from `_found`, as long as it has at least `size_min` keys."""
        while len(self._found) >= size_min:
            if not self._has_room():
                yield Until(self._has_room, math.inf)
            candidates: list[Candidate] = []
            size = 0
            while self._found and len(candidates) < KEYS_PER_BATCH and size < BATCH_BYTES_MAX:
                candidates.append(self._found.popleft())
                size += len(candidates[-1].key) + KEY_OVERHEAD_BYTES
            self._bytes_under_way += size
            self._under_way_count += len(candidates)
            self._start(self._look, _Batch(candidates, len(candidates), size, self._pass_members, self._pass_epoch))

    def _has_room(self) -> bool:
        """Return whether another batch may begin. Batches that have finished their rest take priority."""
        asking_max = self._asking_max() // 2
        if not self._local.store.residency.resident:
            asking_max = min(asking_max, LOADING_MIN + self._arrears.owed // OWED_PER_BATCH)
        return self._asking_count < asking_max and self._bytes_under_way < self._bytes_max() and not self.unrest

    def _bytes_max(self) -> int:
        maxmemory = self._local.cluster.settings.memory_budget
        if not maxmemory:
            return UNDER_WAY_BYTES_MAX
        return min(max(maxmemory // UNDER_WAY_SHARE, UNDER_WAY_BYTES_MIN), UNDER_WAY_BYTES_MAX)

    def _start(self, step: Callable[[_Batch], Steps], batch: _Batch) -> None:
        self._asking_count += 1
        self._local.operations.start(step(batch), on_done=partial(self._step_ended, batch))

    def _step_ended(self, batch: _Batch, result: bytes) -> None:
        self._asking_count -= 1
        self._bytes_under_way -= batch.size
        if result == RESTS:
            batch.packed, batch.candidates = pack_batch(batch.candidates), []
            batch.size = len(batch.packed) + BATCH_OVERHEAD_BYTES
            self._bytes_under_way += batch.size
            self._resting.append(batch)
        else:
            self._under_way_count -= batch.keys_count

    def _look(self, batch: _Batch) -> Steps:
        batch.disturbances = self._disturbances()
        if not (yield from self._find_agreement(batch)):
            return b""
        batch.rested_at_s = self._calm.seconds(self._local.turn.now) + REST_S
        return RESTS

    def _find_agreement(self, batch: _Batch) -> Generator[Step, Any, bool]:
        """Ask all members, and keep the candidates on which they agree. Returns whether any are left."""
        candidates = batch.candidates
        answers = yield from LOOK_RPC.ask(batch.members, Look(batch.epoch, candidates), timeout_s=ANSWER_S)
        agreements = list(answers.good.values())
        for node in answers.nodes:
            if len(answers.good.get(node, b"")) != len(candidates) + ACTOR_BYTES:
                self._obstacle = f"node {node[:8]} " + (
                    "does not answer" if node in answers.missing else "lacks data or disk space"
                )
                return False
        living = [answer[-ACTOR_BYTES:] for answer in agreements]
        if batch.living is not None and batch.living != living:
            return False
        batch.living = living
        batch.candidates = [each for each, *votes in zip(candidates, *agreements, strict=False) if all(votes)]
        if len(batch.candidates) < len(candidates):
            self.unconfirmed_total += len(candidates) - len(batch.candidates)
            self._obstacle = HINTS_ARE_HELD if self._are_hints_held() else "replicas differ"
        return bool(batch.candidates)

    def _reap(self, batch: _Batch) -> Steps:
        assert batch.living is not None  # Rule 2 of `tombstones`: all members have answered a look.
        while batch.candidates and self._is_current(batch.members, batch.epoch):
            if batch.disturbances != self._disturbances() and not (yield from self._find_agreement(batch)):
                break
            count = len(self._local.load_queue.pieces([each.key for each in batch.candidates])[0])
            piece, batch.candidates = batch.candidates[:count], batch.candidates[count:]
            yield from self._reap_piece(batch, piece)
        return b""

    def _reap_piece(self, batch: _Batch, candidates: list[Candidate]) -> Generator[Step, Any]:
        local = self._local
        # Skip the keys that this node has written since the look, even in this turn. Such a write may reach the others
        # after the request.
        get, keys = local.store.get, [each.key for each in candidates]
        records = yield from local.when_loaded(keys, lambda: {key: get(key) for key in keys})
        agreed = [each for each in candidates if self._hash(each.key, records[each.key]) == each.hash]
        for each in agreed:
            if each.plan == SETTLE and is_collection(records[each.key]):
                each.plan = RAISE_FLOOR
        if agreed:
            below = max(tombstones.stamp_above(records[each.key]) for each in agreed)
            reap = Reap(batch.epoch, below, agreed, batch.living or [])
            answers = yield REAP_RPC.to(batch.members, reap, timeout_s=ANSWER_S)
            if any(answer != OK for answer in answers.values()):
                self._compare_far([each.key for each in agreed if each.plan != REAP])

    # --- the part of all members

    def rpc_handlers(self) -> list[RpcHandler]:
        return [LOOK_RPC.served_by(self._serve_look), REAP_RPC.served_by(self._serve_reap)]

    def _serve_look(self, request: RpcRequest, look: Look) -> None:
        """Answer with one byte for each key, 1 if it may be deleted, and this node's actor.

        The answer is sent once the log is durable.
        """
        if look.epoch != self._local.cluster.ring.epoch or self._local.replica.rebuilding or self._cannot_delete():
            request.answer(b"-ERR this node has another ring, or lacks data or disk space\r\n")
            return

        groups = sorted({self._group_of(each.key) for each in look.batch} - {NO_GROUP})
        votes = bytearray(len(look.batch))

        def vote(start: int, end: int) -> None:
            proposals = [writes_in(self._local.acceptor.proposal(group)) for group in groups]
            named = {key for proposal in proposals for write in proposal for key in write[::2]}
            named |= self._local.coordinator.writes.entering_keys()
            is_late = self.is_relay_late()
            votes[start:end] = bytes([not is_late and self._agrees(each, named) for each in look.batch[start:end]])

        def answer() -> None:
            agreements = bytes(votes) + self._local.coordinator.actor
            self._local.turn.when_durable(lambda: request.answer(agreements))

        self._local.load_queue.in_pieces([each.key for each in look.batch], vote, then=answer)

    def _agrees(self, candidate: Candidate, named: set[bytes]) -> bool:
        """Return whether this node agrees to reap a record.

        `named` are the keys in this node's proposals, and in the writes that it passes on for other regions.
        """
        local, key = self._local, candidate.key
        partition = local.store.partition(key)
        record = local.store.held(partition, key)
        if local.hints.rows and local.hints.is_held(key):
            return False
        if not local.replica.holds[partition]:
            return not record
        return (
            self._hash(key, record) == candidate.hash
            and key not in named
            and tombstones.plan(record, wall_ms=local.turn.wall_ms) == candidate.plan
        )

    def _serve_reap(self, request: RpcRequest, reap: Reap) -> None:
        """Delete or shorten the records that have not changed."""
        tombstones.check_reaped_stamp(reap.below, clock=self._local.coordinator.clock)
        if reap.epoch != self._local.cluster.ring.epoch:
            request.answer(b"-ERR this node has another ring\r\n")
            return

        changed: list[bytes] = []

        def carry_out(start: int, end: int) -> None:
            piece = Reap(reap.epoch, reap.below, reap.batch[start:end], reap.living)
            if self._local.table.has_regions:
                changed.extend(self._changed_collections(piece))
            self._carry_out(piece)

        def answer() -> None:
            self._compare_far(changed)
            request.answer(CHANGED if changed else OK)

        self._local.load_queue.in_pieces([each.key for each in reap.batch], carry_out, then=answer)

    def _changed_collections(self, reap: Reap) -> list[bytes]:
        records = [(each, self._local.store.get(each.key)) for each in reap.batch]
        return [
            each.key
            for each, record in records
            if record and not is_plain(record) and self._hash(each.key, record) != each.hash
        ]

    def _carry_out(self, reap: Reap) -> None:
        store = self._local.store
        dropped: list[bytes] = []
        shortened: list[bytes] = []
        ended: list[bytes] = []
        living = frozenset(reap.living)
        tombstones.raise_reaped_stamp(reap.below, store=store, turn=self._local.turn)
        for each in reap.batch:
            key, expected, decided = each.key, each.hash, each.plan
            partition = store.partition(key)
            record = store.held(partition, key)
            if not self._local.replica.holds[partition] or self._hash(key, record) != expected:
                continue
            if decided == REAP:
                dropped.append(key)
            elif decided == END_EXPIRY:
                ended += (key, without_expiry(store.get_whole(key)))
                store.merge(partition, key, ended[-1])
            elif decided in {SETTLE, RAISE_FLOOR}:
                if not is_collection(record):
                    store.replace(partition, key, settled(record))
                elif decided == SETTLE:
                    collection = store.open(partition, key)
                    collection.collapse(living)
                    store.update(partition, key, collection)
                else:
                    self._settle(partition, key)
                # A large collection is not logged. If the change does not reach the tables either, the replicas are
                # compared again.
                shortened += (key, store.get_for_log(key))
        delete_copies(dropped, store=store, turn=self._local.turn, by_all=True)
        self._local.log_writes(shortened + ended)
        self.reaped_total += len(dropped)
        self.settled_total += len(shortened) >> 1

    def _settle(self, partition: int, key: bytes) -> None:
        """Shorten the context of a collection. Its totals are left to `shortening`, and no format switch is begun."""
        local = self._local
        collection = local.store.open(partition, key)
        collection.settle()
        if local.upgrades.has(formats.FOLDS) and local.table.first_live[partition] == local.me:
            self._fold_candidates.note_all(key, collection)
        local.store.update(partition, key, collection)
