"""Delete tombstones and other remains once all replicas have them. `remains` explains when that is safe. Pure.

A leader reaps only while the whole cluster has been calm for `tombstone-grace`: all members are up and have their data, and nobody holds
hints. Members that were away for too long do not count, because they are rebuilt when they return.

All replicas delete only what is still exactly what the leader asked about, and log each deletion.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Iterable
from functools import partial
from typing import Any

import msgspec

from respkv.config.cluster_value import marked_nodes
from respkv.coordinator.calls import is_error
from respkv.ids import ACTOR_BYTES, NodeId
from respkv.repair import remains
from respkv.repair.differences import record_hash
from respkv.repair.local_node import LocalNode, delete_copies
from respkv.repair.remains import KEEP, KEYS_PER_BATCH, REAP, SETTLE, Candidate, Look, Reap
from respkv.transport import border
from respkv.transport.steps import Ask, Call, Rest, Step, Steps, Until
from respkv.versions.records import is_collection, is_remains
from respkv.versions.vectors import settled

LOOK_S = 0.5
ANSWER_S = 5.0
REST_S = 6.0
"""Links that are silent for this long are closed, and messages that were still on their way there are lost."""
PASS_PAUSE_S = 5.0
KEYS_PER_STEP = 250
BATCHES_MAX = 400
"""Batches under way. Most of them are resting, so a leader reaps up to 13,000 keys per second. Clients may delete as many."""
SCAN_ROWS = 500
SCAN_PAUSE_S = 0.05
_encode = msgspec.msgpack.Encoder().encode
_decode_look = border.reader(Look)
_decode_reap = border.reader(Reap)


class Reaping:
    """Goes through the partitions that this node leads, again and again, and reaps in batches."""

    def __init__(self, local: LocalNode) -> None:
        self._local = local
        self._look_at = 0.0
        self._calm_since: float | None = None
        self._is_passing = False
        """Whether a pass through the partitions is under way."""
        self._pass_at = 0.0
        self._found: list[Candidate] = []
        self._scan_at: dict[int, float] = {}
        """When the tables may be scanned again, by partition."""
        self._batches_count = 0
        self._keys_under_way: set[bytes] = set()
        self.unrest = "a node is away"
        """Why nothing may be reaped now, or "" if the cluster is calm."""
        self.reaped_total = 0
        """Records that this node deleted."""
        self.settled_total = 0
        """Records with siblings, and collections, that it shortened."""
        self.unconfirmed_total = 0
        """Keys that it asked about as their leader, and whose replicas were not all equal."""

    def tick(self) -> None:
        """Start a pass if the cluster has been calm for long enough."""
        now = self._local.turn.now
        self._look_at = now + LOOK_S
        self.unrest = self._find_unrest()
        if self.unrest:
            self._calm_since = None
        elif self._calm_since is None:
            self._calm_since = now
        if not self._is_passing and now >= self._pass_at and self._is_calm():
            self._is_passing = True
            self._local.operations.start(self._pass(), on_done=self._pass_ended)

    def next_due(self) -> float:
        return self._look_at

    def figures(self) -> dict[str, int | str]:
        return {
            "tombstones_reaped": self.reaped_total,
            "siblings_settled": self.settled_total,
            "reaping_unconfirmed": self.unconfirmed_total,
            "reaping_waits": self.unrest,
            "remains": sum(map(len, self._local.store.census.remains)),
            "remains_on_disk": sum(self._local.store.census.remains_dropped),
        }

    # --- is the cluster calm?

    def _members(self) -> list[NodeId]:
        """Return the members that have to agree: all except those that are away and will be rebuilt."""
        gone = marked_nodes(self._local.cluster.value) - self._local.live.usable()
        return [node for node in self._local.cluster.ring.places if node not in gone]

    def _find_unrest(self) -> str:
        members, me = self._members(), self._local.me
        if not self._local.live.usable().issuperset(members):
            return "a node is away"
        if self._local.replica.rebuilding or any(self._local.live.lacks_data(member) for member in members if member != me):
            return "a node lacks data"
        if not self._local.live.hints_outstanding().keys().isdisjoint(members):
            return "hints are held"
        if self._local.cluster.ring.stage:
            return "partitions are moving"
        return "this node is short of room" if self._local.replica.writes_disabled else ""

    def _grace_s(self) -> float:
        settings = self._local.cluster.settings
        return float(max(settings.tombstone_grace, 2 * settings.request_timeout / 1000))

    def _is_calm(self) -> bool:
        return self._calm_since is not None and self._local.turn.now - self._calm_since >= self._grace_s()

    # --- find what can be reaped

    def _pass_ended(self, _: bytes) -> None:
        self._is_passing = False
        self._pass_at = self._local.turn.now + PASS_PAUSE_S

    def _pass(self) -> Steps:
        store = self._local.store
        visited = 0
        for partition in self._led_partitions():
            keys = list(store.census.remains[partition])
            for start in range(0, len(keys), KEYS_PER_STEP):
                step_keys = keys[start : start + KEYS_PER_STEP]
                self._select(step_keys)
                yield from self._begin_batches(KEYS_PER_BATCH)
                visited += len(step_keys)
                if visited >= KEYS_PER_STEP:
                    visited = 0
                    yield from self._local.background.step()
            if store.census.remains_dropped[partition] and self._local.turn.now >= self._scan_at.get(partition, 0.0):
                yield from self._scan(partition)
            if not self._is_calm():
                self._found.clear()
                return b""
        yield from self._begin_batches(1)
        return b""

    def _led_partitions(self) -> list[int]:
        """Return the partitions whose first primary is this node, not counting members that will be rebuilt."""
        table, members = self._local.table, set(self._members())
        leaders = [next((node for node in table.primaries(number) if node in members), None) for number in range(len(table.holds))]
        return [number for number, leader in enumerate(leaders) if leader == self._local.me]

    def _select(self, keys: Iterable[bytes]) -> None:
        """Add the keys that are ripe to those that were found."""
        for key in keys:
            record = self._local.store.get(key)
            decided = self._decide(record)
            if decided != KEEP and key not in self._keys_under_way and not self._local.hints.is_held(key):
                self._found.append(Candidate(key, record_hash(key, record), decided))

    def _decide(self, record: bytes) -> int:
        """Return what to do with a record now: KEEP, REAP or SETTLE."""
        wall_ms, grace_ms = self._local.turn.wall_ms, int(self._grace_s() * 1000)
        decided = remains.plan(record, wall_ms=wall_ms)
        if decided != KEEP and remains.is_ripe(record, clock=self._local.coordinator.clock.last, wall_ms=wall_ms, grace_ms=grace_ms):
            return decided
        return KEEP

    def _scan(self, partition: int) -> Generator[Step, Any, None]:
        """Find ripe remains that are only in the tables."""
        store = self._local.store
        self._scan_at[partition] = self._local.turn.now + self._grace_s()
        store.census.count_dropped_remains(partition, 0, anew=True)
        first_hash: int | None = 0
        while first_hash is not None:
            rows, first_hash = yield from self._local.rows.fetch_tables(partition, first_hash, SCAN_ROWS)
            cold = [(key, record) for key, record in rows if is_remains(record) and key not in store.records(partition)]
            ripe = [key for key, record in cold if self._decide(record) != KEEP]
            store.census.count_dropped_remains(partition, len(cold) - len(ripe))
            # Load them before they are judged, because the tables may lack later writes.
            self._local.parking.when_loaded(ripe, partial(self._select, ripe))
            yield from self._begin_batches(KEYS_PER_BATCH)
            yield Rest(self._local.turn.now + SCAN_PAUSE_S)

    # --- reap

    def _begin_batches(self, size_min: int) -> Generator[Step, Any, None]:
        """Reap what was found in batches, as long as there are at least `size_min` keys."""
        while len(self._found) >= size_min:
            if self._batches_count >= BATCHES_MAX:
                yield Until(lambda: self._batches_count < BATCHES_MAX, math.inf)
            batch, self._found = self._found[:KEYS_PER_BATCH], self._found[KEYS_PER_BATCH:]
            keys = {candidate.key for candidate in batch}
            self._keys_under_way |= keys
            self._batches_count += 1
            self._local.operations.start(self._reap(batch), on_done=partial(self._batch_ended, keys))
            # Start one batch per turn, and fewer while clients wait longer than usual.
            yield Rest(self._local.turn.now + (LOOK_S if self._local.background.foreground.is_strained else 0.0))

    def _batch_ended(self, keys: set[bytes], _: bytes) -> None:
        self._keys_under_way -= keys
        self._batches_count -= 1

    def _reap(self, batch: list[Candidate]) -> Steps:
        """Look, rest, reap: see `remains`."""
        members, calm_since = self._members(), self._calm_since
        epoch = self._local.cluster.ring.epoch
        answers = yield Ask(members, "reap-look", _encode(Look(epoch, batch)), timeout_s=ANSWER_S)
        agreements = list(answers.values())
        if any(answer is None or is_error(answer) or len(answer) != len(batch) + ACTOR_BYTES for answer in agreements):
            return b""
        agreed = [each for index, each in enumerate(batch) if all(answer[index] for answer in agreements)]
        self.unconfirmed_total += len(batch) - len(agreed)
        if not agreed:
            return b""
        yield Rest(self._local.turn.now + REST_S)
        if calm_since is None or self._calm_since != calm_since or epoch != self._local.cluster.ring.epoch:
            return b""
        # What this node has written since, even in this turn, may reach the others after the request.
        get = self._local.store.get
        records = yield from self._local.when_loaded([each.key for each in agreed], lambda: {each.key: get(each.key) for each in agreed})
        agreed = [each for each in agreed if record_hash(each.key, records[each.key]) == each.hash]
        if agreed:
            below = max(remains.stamp_above(records[each.key]) for each in agreed)
            living = [answer[-ACTOR_BYTES:] for answer in agreements]
            yield Ask(members, "reap", _encode(Reap(epoch, below, agreed, living)), timeout_s=ANSWER_S)
        return b""

    # --- the part of all members

    def table(self) -> dict[str, Callable[[Call], None]]:
        return {"reap-look": self._serve_look, "reap": self._serve_reap}

    def _serve_look(self, call: Call) -> None:
        """The call "reap-look": return one byte for each key, 1 if it may be deleted, and this node's actor.

        It answers when its log is durable.
        """
        look = _decode_look(call.argument)
        if look.epoch != self._local.cluster.ring.epoch or self._local.replica.rebuilding or self._local.replica.writes_disabled:
            call.answer(b"-ERR this node has another ring, or lacks data or disk space\r\n")
            return

        def answer() -> None:
            agreements = bytes(map(self._agrees, look.batch)) + self._local.coordinator.actor
            self._local.turn.when_durable(lambda: call.answer(agreements))

        self._local.parking.when_loaded([each.key for each in look.batch], answer)

    def _agrees(self, candidate: Candidate) -> bool:
        key = candidate.key
        record = self._local.store.get(key)
        if self._local.hints.is_held(key):
            return False
        if not self._local.replica.holds[self._local.store.partition(key)]:
            return not record
        return record_hash(key, record) == candidate.hash and remains.plan(record, wall_ms=self._local.turn.wall_ms) == candidate.plan

    def _serve_reap(self, call: Call) -> None:
        """The call "reap": delete or shorten the records that have not changed."""
        reap = _decode_reap(call.argument)
        remains.check_reaped_stamp(reap.below, clock=self._local.coordinator.clock)
        if reap.epoch != self._local.cluster.ring.epoch:
            call.answer(b"-ERR this node has another ring\r\n")
            return

        def carry_out() -> None:
            self._carry_out(reap)
            call.answer(b"+OK\r\n")

        self._local.parking.when_loaded([each.key for each in reap.batch], carry_out)

    def _carry_out(self, reap: Reap) -> None:
        store = self._local.store
        dropped: list[bytes] = []
        shortened: list[bytes] = []
        living = frozenset(reap.living)
        remains.raise_reaped_stamp(reap.below, store=store, turn=self._local.turn)
        for key, expected, decided in map(msgspec.structs.astuple, reap.batch):
            partition, record = store.partition(key), store.get(key)
            if not self._local.replica.holds[partition] or record_hash(key, record) != expected:
                continue
            if decided == REAP:
                dropped.append(key)
            elif decided == SETTLE:
                if is_collection(record):
                    collection = store.open(partition, key)
                    collection.settle(living)
                    store.update(partition, key, collection)
                else:
                    store.replace(partition, key, settled(record))
                # A large collection is not logged. If the tables do not get it either, it is compared with the others again.
                shortened += (key, store.get_for_log(key))
        delete_copies(dropped, store=store, turn=self._local.turn, by_all=True)
        self._local.log_writes(shortened)
        self.reaped_total += len(dropped)
        self.settled_total += len(shortened) >> 1
