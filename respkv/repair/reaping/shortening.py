"""Fold totals, and shorten the contexts of collections that are too busy for `reaper`. See `datatypes.folding`. Pure.

Each restart of a leader leaves metadata in the collections that it has written: an interval in the causal context, and
a total in each number that it has incremented. A *fold* replaces old totals by their sum. The leader of a key notes
when the key needs this, and shortens it while the cluster is calm:

    shorten-look    keys                   ->  what each member has seen of them, unless it holds a hint, and its actor
    a write         the folds
    shorten-floor   what the leader has seen up to a new floor. Each replica that has seen it too raises its floor

Rule 1: The leader shortens a key only if it has seen all that any member has, and no member holds a hint for the key.
Rule 2: A floor is older than `tombstone-grace`, so that no request can still bring a write below it.
Rule 3: A replica that misses either step differs from the others, and is repaired like any other.
Rule 4: A fold has a stamp from before the look. So it cannot outlive a FLUSHALL or an expiry that the members get after
they have answered.
Rule 5: From its look to its fold, a node lets no other node shorten the key. So of two leaders, one knows the other's
fold.
Rule 6: Folds need a newer format. Switching to it rules out a downgrade, so a few totals do not trigger the switch.
Rule 7: Unused receipts are removed by the node that has noted them, even if it no longer leads the key, as after a
network partition.
Rule 8: The leaders of several regions pause for different times. Otherwise they could refuse each other for ever.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Iterator
from functools import partial
from itertools import chain, islice
from typing import Annotated, Any, Final

import msgspec

from respkv import formats
from respkv.background.local_node import LocalNode
from respkv.coordinator.comparisons import travels_in_pieces
from respkv.coordinator.replica import check_records
from respkv.coordinator.route_table import RouteTable
from respkv.datatypes.collection import Collection, identity_of
from respkv.datatypes.elements.causal_context import FOLDER, context_of
from respkv.datatypes.elements.receipts import RECEIPTS
from respkv.datatypes.folding import FoldBasis, FoldCandidates, Place, floor_for, fold, totals_count, unused_receipts
from respkv.datatypes.kinds.table import numbers_of
from respkv.errors import PeerProtocolError
from respkv.ids import ACTOR_BYTES, NodeId
from respkv.resp.writer import OK
from respkv.transport.rpc_methods import RAW, RpcHandler, RpcMethod, packed
from respkv.transport.steps import RpcRequest, Step, Steps, Write
from respkv.versions.clock import LOGIC_BITS
from respkv.versions.records import ABSENT, NO_EXPIRY, holds_value, is_collection, is_visible, stamp_at

PAUSE_S: Final = 1.0
ANSWER_S: Final = 5.0
CELLS_PER_STEP: Final = 100
RECEIPTS_PER_STEP: Final = 500
TOTALS_BEFORE_SWITCH_MAX: Final = 6
"""Up to this many totals in a number do not trigger the format switch. A rolling upgrade adds two or three."""


class LookAnswer(msgspec.Struct, array_like=True):
    """A member's answer to "shorten-look"."""

    actor: Annotated[bytes, msgspec.Meta(min_length=ACTOR_BYTES, max_length=ACTOR_BYTES)]
    contexts: list[bytes | None]
    """For each key, an identity with the member's causal context. None if the member holds a hint or is about to fold
    the key."""


Floor = tuple[bytes, bytes, Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]]
"""A key, an identity with what the leader has seen up to the new floor, and that floor."""
LOOK: Final = RpcMethod("shorten-look", argument=packed(list[bytes]), answer=packed(LookAnswer))
RAISE_FLOORS: Final = RpcMethod("shorten-floor", argument=packed(list[Floor]), answer=RAW)


class Shortening:
    """Shortens the collections that this node has noted as their leader."""

    def __init__(
        self,
        local: LocalNode,
        *,
        fold_candidates: FoldCandidates,
        send_changes: Callable[[], None],
        members: Callable[[], list[NodeId]],
        ripe_age_ms: Callable[[], int | None],
    ) -> None:
        """`members` returns the nodes that have to agree.

        `ripe_age_ms` returns how old a write must be so that no older one is in flight, or None while the cluster is
        not calm.
        """
        self._local = local
        self._fold_candidates = fold_candidates
        self._send_changes = send_changes
        """Sends what the commands of this turn have changed."""
        self._members = members
        self._ripe_age_ms = ripe_age_ms
        self._due = 0.0
        self._folding: frozenset[bytes] = frozenset()
        """The keys for which this node has asked the members, until their folds are written."""
        self._postponed: dict[bytes, list[Place]] = {}
        """The cells that the present step has left to the next one, because it has read enough."""
        self._has_progress = False
        """Whether the present step has handled a cell."""
        self._is_switching = False
        """Whether a fold of this pass waits for a switch of the format that can succeed."""

    def next_due(self) -> float:
        return self._due if self._fold_candidates.places or self._fold_candidates.with_receipts else math.inf

    def tick(self) -> None:
        self._fold_candidates.far_leaders_count = len(self._local.table.far_regions)
        if self._ripe_age_ms() is None:
            self._pause()
        else:
            self._due = math.inf
            self._local.operations.start(self._pass(self._fold_candidates.take()), on_done=lambda _: self._pause())

    def _pause(self) -> None:
        ring = self._local.table.whole
        self._due = self._local.turn.now + PAUSE_S * (1 + ring.regions.index(ring.region_of(self._local.me)) / 2)

    def _pass(self, fold_candidates: dict[bytes, set[Place]]) -> Steps:
        """Shorten the candidates. If the pass ends early, the remaining keys are noted again at their next change."""
        local = self._local
        table = local.table
        folded: dict[bytes, int] = {}
        self._is_switching = False
        unused = yield from self._find_unused_receipts()
        for step in chain(_steps(fold_candidates, CELLS_PER_STEP), _steps(unused, RECEIPTS_PER_STEP)):
            led = {
                key: places
                for key, places in step.items()
                if table.first_live[local.store.partition(key)] == local.me or (places and places[0][0] == RECEIPTS)
            }
            if not (yield from self._shorten_all(led, table, folded)):
                break
        if self._is_switching or local.table.ring is not table.ring:
            # A format switch makes a new ring. Queue the keys again, so that their folds do not depend on another
            # write.
            for key, places in fold_candidates.items():
                for place in [None, *places]:
                    self._fold_candidates.add(key, place)
        return b""

    def _shorten_all(
        self, places: dict[bytes, list[Place]], table: RouteTable, folded: dict[bytes, int]
    ) -> Generator[Step, Any, bool]:
        """Shorten some keys in as many steps as their reads need. Returns whether the cluster is still calm."""
        local = self._local
        while places:
            piece = {key: places.pop(key) for key in local.load_queue.pieces(list(places))[0]}
            assert not self._folding  # Rule 5: a second pass would release the keys of the first.
            self._folding, self._postponed, self._has_progress = frozenset(piece), {}, False
            try:
                if not (yield from self._shorten(piece, table, folded)):
                    return False
            finally:
                self._folding = frozenset()
            places = self._postponed | places
            yield from local.background.step()
        return True

    def _ripe_stamp(self, age_ms: int) -> int:
        return max(self._local.coordinator.clock.last - (age_ms << LOGIC_BITS), 0)

    def _find_unused_receipts(self) -> Generator[Step, Any, dict[bytes, set[Place]]]:
        """Return the old receipts that apply to no total. A key stays queued until it has no unused receipts."""
        local, store, age_ms = self._local, self._local.store, self._ripe_age_ms()
        ripe = 0 if age_ms is None else self._ripe_stamp(age_ms)
        found: dict[bytes, set[Place]] = {}
        work = 0
        for key in self._fold_candidates.take_with_receipts(ripe):
            collection = yield from local.when_loaded([key], partial(self._open_unless_reaped, key, ripe))
            for unused in (
                [{}] if collection is None else unused_receipts(collection, store.elements.cache.begin_step())
            ):
                if unused:
                    self._fold_candidates.note_receipts(key, local.coordinator.clock.last)
                if places := {(RECEIPTS, name) for name, stamp in unused.items() if stamp <= ripe}:
                    found.setdefault(key, set()).update(places)
                work += 1 + len(unused)
                if work >= CELLS_PER_STEP or store.elements.is_divided(key):
                    work = 0
                    yield from local.background.step()
                    if store.elements.get(key) is not collection:
                        # The collection was packed or dropped meanwhile, and its sections may have been freed.
                        if collection is not None and collection.is_divided():
                            self._fold_candidates.note_receipts(key, local.coordinator.clock.last)
                        break
        return found

    def _open_unless_reaped(self, key: bytes, ripe: int) -> Collection | None:
        """Return a collection, unless it is an old tombstone. The reaper deletes those together with their receipts."""
        store = self._local.store
        partition, record = store.partition(key), store.get(key)
        if not self._local.replica.holds[partition] or not is_collection(record):
            return None
        return store.open(partition, key) if holds_value(record) or stamp_at(record, 0) > ripe else None

    def _shorten(
        self, places: dict[bytes, list[Place]], table: RouteTable, folded: dict[bytes, int]
    ) -> Generator[Step, Any, bool]:
        """Ask the members about some keys, and shorten them. Returns whether the cluster is still calm."""
        local, keys = self._local, list(places)
        stamp = local.coordinator.clock.next()
        answers = yield from LOOK.ask(self._members(), keys, timeout_s=ANSWER_S, check=partial(self._check, len(keys)))
        if answers.failed():
            return False
        yield from local.when_loaded(keys, lambda: None)
        age_ms = self._ripe_age_ms()
        if age_ms is None or local.table.ring is not table.ring or local.table.first_live != table.first_live:
            return False
        # Commands that ran in this turn send their changes first.
        self._send_changes()
        living = frozenset(seen.actor for seen in answers.good.values())
        ripe = self._ripe_stamp(age_ms)
        bases: dict[bytes, FoldBasis] = {}
        for index, key in enumerate(keys):
            if self._has_seen(key, [seen.contexts[index] for seen in answers.good.values()]):
                stored = table.whole.placements[local.store.partition(key)].stored
                replicas = [answers.good[node] for node in stored if node in answers.good]
                contexts = [context_of(seen.contexts[index] or b"") for seen in replicas]
                bases[key] = FoldBasis(stamp, living, ripe, contexts)
        self._raise_floors(list(bases), ripe)
        pairs = [(key, delta) for key, basis in bases.items() if (delta := self._fold(key, places[key], basis, folded))]
        if pairs:
            yield Write(pairs)
        return True

    def _check(self, count: int, seen: LookAnswer) -> None:
        if len(seen.contexts) != count:
            raise PeerProtocolError("answers for other keys than were asked")
        check_records([context for context in seen.contexts if context], wall_ms=self._local.turn.wall_ms)

    def _has_seen(self, key: bytes, others: list[bytes | None]) -> bool:
        """Return whether a key is an unexpired collection, and this node has seen all that the members have."""
        record = self._local.store.get(key)
        if not is_collection(record) or (holds_value(record) and not is_visible(record, self._local.turn.wall_ms)):
            return False
        mine = context_of(record)
        return all(other is not None and context_of(other).is_within(mine) for other in others)

    def _fold(self, key: bytes, places: list[Place], basis: FoldBasis, folded: dict[bytes, int]) -> bytes:
        """Return the delta of a fold, or b"". `folded` has the stamp of the last fold of each key in this pass."""
        assert key in self._folding  # No other node may shorten the key meanwhile.
        store, upgrades = self._local.store, self._local.upgrades
        collection = store.open(store.partition(key), key)
        if not upgrades.has(formats.FOLDS):
            places = [place for place in places if totals_count(collection, place) > TOTALS_BEFORE_SWITCH_MAX]
        # The folds of a pass share an interval in the context, unless another node has made one between them.
        is_next = key in folded and collection.context.intervals.get(FOLDER, [0])[-1] == folded[key]
        delta = fold(
            collection, self._within_step(key, places), basis, after=folded[key] if is_next else basis.stamp - 1
        )
        if delta is None:
            return b""
        if not upgrades.want(formats.FOLDS):
            self._is_switching = not upgrades.obstacle(formats.FOLDS)
            return b""
        folded[key] = basis.stamp
        for kind, part in delta.parts.items():
            for name, cell in part.cells.items():
                if numbers_of(kind).replaced_by(cell[1][0]):
                    # The new sum lists the totals that it has replaced. The next pass drops that list.
                    self._fold_candidates.add(key, (kind, name))
        return delta.pack()

    def _within_step(self, key: bytes, places: list[Place]) -> Iterator[Place]:
        """Yield the cells of a key until the step has to end, and postpone the others. The step's first cell passes."""
        elements = self._local.store.elements
        ends_step = elements.cache.begin_step()
        for index, place in enumerate(places):
            if self._has_progress and ends_step() and elements.is_divided(key):
                self._postponed[key] = places[index:]
                return
            self._has_progress = True
            yield place

    def _raise_floors(self, keys: list[bytes], stamp: int) -> None:
        local, store = self._local, self._local.store
        floors: list[Floor] = []
        for key in keys:
            collection = store.open(store.partition(key), key)
            if floor := floor_for(collection, stamp):
                seen = collection.context.between(0, stamp_at(floor, 0))
                seen.floor = collection.context.floor
                floors.append((key, identity_of(seen, NO_EXPIRY, 0), floor))
        if floors:
            local.operations.rpc.make(RAISE_FLOORS.to(self._members(), floors, timeout_s=ANSWER_S), lambda *_: None)

    # --- the part of all members

    def rpc_handlers(self) -> list[RpcHandler]:
        return [LOOK.served_by(self._serve_look), RAISE_FLOORS.served_by(self._serve_floor)]

    def _serve_look(self, request: RpcRequest, keys: list[bytes]) -> None:
        local = self._local
        contexts: list[bytes | None] = [None] * len(keys)

        def look(start: int, end: int) -> None:
            taken = frozenset() if request.source == local.me else self._folding
            contexts[start:end] = [
                None if key in taken or local.hints.is_held(key) else _context_only(local.store.get(key))
                for key in keys[start:end]
            ]

        def answer() -> None:
            request.answer(LOOK.encode_answer(LookAnswer(local.coordinator.actor, contexts)))

        if local.replica.rebuilding:
            request.answer(b"-ERR this node lacks data\r\n")
        else:
            local.load_queue.in_pieces(keys, look, then=answer)

    def _serve_floor(self, request: RpcRequest, floors: list[Floor]) -> None:
        local = self._local
        check_records([seen for _, seen, _ in floors], wall_ms=local.turn.wall_ms)
        keys = [key for key, _, _ in floors]
        local.load_queue.in_pieces(keys, lambda start, end: self._take_floors(floors[start:end]), then=lambda: None)
        request.answer(OK)

    def _take_floors(self, floors: list[Floor]) -> None:
        local, store = self._local, self._local.store
        for key, seen, floor in floors:
            partition, record = store.partition(key), store.get(key)
            if (
                local.replica.holds[partition]
                and is_collection(record)
                and floor < record
                and context_of(seen).is_within(context_of(record))
            ):
                collection = store.open(partition, key)
                collection.raise_floor(floor)
                store.update(partition, key, collection)
                if not travels_in_pieces(store, key):
                    local.log_writes([key, store.get_whole(key)])


def _context_only(record: bytes) -> bytes:
    """Return a record header that has only the causal context of `record`: no expiry and no value."""
    return identity_of(context_of(record), NO_EXPIRY, 0) if record else ABSENT


def _steps(fold_candidates: dict[bytes, set[Place]], size: int) -> Iterator[dict[bytes, list[Place]]]:
    """Split the candidates into batches of `size` items. Each key and each of its cells counts as one item."""
    work = ((key, place) for key, places in fold_candidates.items() for place in [None, *sorted(places)])
    while items := list(islice(work, size)):
        step: dict[bytes, list[Place]] = {}
        for key, place in items:
            step.setdefault(key, []).extend([] if place is None else [place])
        yield step
