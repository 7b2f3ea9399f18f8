"""Synchronize a large collection between two replicas, by sending only the elements that each one lacks.

Pure. Replica A has found that its copy is not the same as that of replica B:

    large          a key, and whether B may lack data      ->  what B has seen of it
    large-ranges   ranges in which the copies may differ   ->  digests of their parts, or their cells if these are few
    keep           the deltas that B lacks
    large-equal    what A has seen                             B raises its floor, now that it has everything below

`datatypes.comparison` finds the differences. B keeps its copy as it was at the first RPC until no request has come for
`KEPT_S`. Differences that do not fit into memory are spilled to disk (`spilled_runs`), so a key of any size can be
synced.

To *give* is to push deltas to the peer, and to *take* is to pull them. Usually the node that has more gives. In some
cases it asks the peer to take instead:

    large-take   a key   ->  +OK, once the other node has taken and logged all that it lacked

There are three reasons for this. To give, a fallback would have to read the owner's whole collection only to compare it
with its own fragment. The changes of one command form one delta, which may be too long for a frame, whereas a node that
takes reads them range by range. And only a node that takes can follow rules 1, 3 and 4.

A leader in another region always takes, because it has to pass the collection on to the replicas there.

Rule 1: Deltas leave out what the receiver has seen, so they are wrong if the receiver has discarded that since. This
happens when an expired copy *gives way*: it is replaced by later writes. So the node with the expired copy deletes it,
and then takes the other copy as a whole. A copy that gives way during a sync accepts no further delta and no floor, and
is compared again.
Rule 2: A node runs one sync of a key with a peer at a time. B keeps one copy for each node and key, so a second sync
would replace it. The first sync would then mistake newer elements for old ones, and its deltas would remove them.
Rule 3: A delta leaves out elements that later deltas have removed, and a merge ignores a delta whose writes have
arrived by another route meanwhile. So no delta may be merged after an ignored one: the copies are compared again.
Rule 4: Adopting a floor removes nothing. So it must not cover a write that has arrived since the comparison, unless the
deltas cover it, too.
Rule 5: A key is pinned while a `Snapshot` of it is read. Otherwise a freeze would delete sections that have changed
since.
Rule 6: Only one sync at a time pulls a large part of a key. Others wait for it, and then compare again. Otherwise a new
replica would fetch and sort the whole collection from each of its sources.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Container, Generator, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice
from typing import Annotated, Any, Final

import msgspec
from xxhash import xxh64_digest

from respkv.background.local_node import LocalNode, delete_copies
from respkv.coordinator.replica import KEEP_RECORDS, check_pairs, check_records
from respkv.coordinator.rpc import ask_one
from respkv.datatypes.collection import Collection, open_record
from respkv.datatypes.comparison import CELLS_PER_STEP, Comparison, Lack, Snapshot
from respkv.datatypes.elements.causal_context import CausalContext, context_of
from respkv.datatypes.elements.sections import bytes_in
from respkv.datatypes.kinds.table import KINDS
from respkv.errors import PeerProtocolError, RpcFailedError
from respkv.ids import NodeId
from respkv.repair.anti_entropy.spilled_runs import SpilledRuns
from respkv.resp.writer import OK
from respkv.storage.log_format import LOG_HINTS
from respkv.transport.bounds import transfer_s
from respkv.transport.rpc_methods import RAW, UNKNOWN_RPC, RpcHandler, RpcMethod, packed
from respkv.transport.steps import Pause, Rest, Result, Rpc, RpcRequest, Step, Steps, Until
from respkv.versions.records import ABSENT, VERSION_BYTES, is_identity

ANSWER_S: Final = 5.0
KEPT_S: Final = 30.0
"""How long B keeps its snapshot of a collection after the last request for it."""
RANGES_PER_RPC: Final = 64
ANSWER_BYTES: Final = 128 << 10
CELLS_LISTED: Final = 16
"""A range with at most this many cells is sent in full, instead of being divided further."""
CELLS_LISTED_TO_EMPTY: Final = 256
"""Replaces `CELLS_LISTED` for a range in which A has no cells."""
TAKE_S: Final = 600.0
"""The time limit for a peer to pull one collection. If the peer dies, the broken link ends the RPC earlier."""
TAKING: Final = b"-BUSY this node takes this collection from another one\r\n"
FORGOTTEN: Final = b"-ERR it has forgotten what was compared\r\n"
TAKING_PAUSE_S: Final = 0.5
ATTEMPTS: Final = 3
CELLS_COMPARED_PER_STEP: Final = 500
HELD_BYTES_MAX = 4 << 20
"""Differences are spilled to disk once they take this much memory."""
SCATTERED_ENTRIES_PER_DELTA: Final = 100
"""The size of deltas in a sync that has spilled to disk, or whose collection exceeds `SCATTERED_BYTES`. Each field or
member is then in a different section, which may have to be read."""
SCATTERED_BYTES = 2 << 20
"""About how much of a collection one delta may make its receiver read."""
TOO_LONG: Final = "it takes too long"
REPLACED: Final = "the copy was replaced while it was compared"
_encode: Final = msgspec.msgpack.Encoder().encode
_NOTHING: Final = _encode(({}, []))


class SeenVersions(msgspec.Struct, array_like=True):
    """The versions of a collection that the answering replica (B) has seen."""

    identity: bytes
    gone: list[
        tuple[Annotated[int, msgspec.Meta(gt=0)], bytes, Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]]
    ]
    """(type, name, version) of each element that was removed early."""
    kinds: list[int]


class Range(msgspec.Struct, array_like=True):
    """The cells of one type from `start` up to `end`, which is excluded.

    An empty `end` means that there is no upper bound.
    """

    kind: int
    start: bytes
    end: bytes
    cells_max: int


class Division(msgspec.Struct, array_like=True):
    """B's answer for one range: the starts and digests of its parts, or its cells if they are few."""

    starts: list[bytes]
    digests: list[int]
    cells: dict[bytes, bytes | list[list[bytes]]]


BEGIN: Final = RpcMethod("large", argument=packed(tuple[bytes, bool]), answer=packed(SeenVersions))
DIVIDE: Final = RpcMethod("large-ranges", argument=packed(tuple[bytes, list[Range]]), answer=packed(list[Division]))
END: Final = RpcMethod("large-equal", argument=packed(tuple[bytes, bytes]), answer=RAW)
TAKE: Final = RpcMethod("large-take", argument=RAW, answer=RAW)


class _TakenElsewhereError(Exception):
    """Another sync is already pulling a large part of the same key, so this one has to wait (rule 6)."""


def sync_collection(
    local: LocalNode,
    peer: NodeId,
    key: bytes,
    *,
    gives: bool = True,
    may_lack_data: bool = False,
    until: float = math.inf,
) -> Generator[Any, Any, bool]:
    """Pull what this node lacks of a large collection from a peer, and push what the peer lacks.

    Returns whether both copies are equal now. Without `gives`, this node only pulls. A peer that is being rebuilt
    refuses, unless `may_lack_data` is set. Raises RpcFailedError if the pull is not complete by the time `until`.
    Nothing is merged before the whole collection has been compared.
    """
    source = _Peer(local, peer, until)
    alone = partial(_sync_alone, source, key, gives=gives, may_lack_data=may_lack_data)
    is_equal = yield from alone(lets_take=True)
    if is_equal is not None:
        return is_equal
    # This node's own sync has ended by now. Otherwise two nodes that ask each other to pull would deadlock.
    answer = (yield TAKE.to([peer], key, timeout_s=min(TAKE_S, until - local.turn.now)))[peer]
    if answer in {OK, TAKING, None}:
        return bool(answer == OK)
    # The peer does not pull from a node that lacks data or is not a member, so push instead.
    return bool((yield from alone(lets_take=False)))


def _sync_alone(source: _Peer, key: bytes, **options: bool) -> Generator[Any, Any, bool | None]:
    syncing, place = source.local.syncing, (source.node, key)
    while place in syncing:
        if not (yield Until(lambda: place not in syncing, source.until)):
            raise RpcFailedError(TOO_LONG)
    syncing.add(place)
    try:
        while True:
            with suppress(_TakenElsewhereError):
                return (yield from _sync(source, key, **options))
            if not (yield Until(lambda: key not in source.local.long_takes, source.until)):
                raise RpcFailedError(TOO_LONG)
    finally:
        syncing.discard(place)


def _sync(
    source: _Peer, key: bytes, *, gives: bool, may_lack_data: bool, lets_take: bool
) -> Generator[Any, Any, bool | None]:
    """Return whether both copies are equal. With `lets_take`, None means that the peer should pull what it lacks."""
    assert (source.node, key) in source.local.syncing  # A second sync would replace the peer's copy for this one.
    local = source.local
    for _ in range(ATTEMPTS):
        with ExitStack() as stack:
            theirs = yield from source.ask(BEGIN, (key, may_lack_data))
            _check_identity(theirs.identity, wall_ms=local.turn.wall_ms)
            other = open_record(theirs.identity + _encode(({}, theirs.gone)))
            mine, pin = yield from local.when_loaded([key], partial(_snapshot, local, key))
            stack.callback(local.store.elements.dropped_rows.unpin, key, pin)
            seen = open_record(mine.identity + _NOTHING)
            if other.had_expired_before(seen):
                return None if gives and lets_take else False
            gives_way = seen.had_expired_before(other)
            if gives_way:
                mine = Snapshot(open_record(ABSENT))
            comparison = Comparison(mine, other, theirs.kinds)
            kinds = [kind for kind in KINDS.all if kind in theirs.kinds or kind in mine.kinds()]
            incoming = _Incoming(local, key, comparison.incoming, stack)
            outgoing = _Pending(local, comparison.outgoing, stack, keeps_all=gives and not lets_take)
            has_all = gives and lets_take and other.context.is_within(mine.context)
            if not (yield from _compare(source, key, comparison, [incoming, outgoing], kinds=kinds, has_all=has_all)):
                return None
            if gives_way:
                yield from local.when_loaded([key], partial(_give_way, local, key, other))
            deltas = incoming.counted((yield from incoming.deltas(kinds, mine)))
            is_taken = yield from _take_deltas(local, key, deltas, other=other, compared=mine.context)
            incoming.end()
            if not is_taken:
                continue
            if not gives:
                return False
            if lets_take and (outgoing.is_incomplete or incoming.has_new_actor):
                return None
            deltas = yield from outgoing.deltas(kinds, mine)
            first = list(islice(deltas, 2))
            if lets_take and (len(first) > 1 or mine.context.floor > other.context.floor):
                return None
            return (yield from _give(source, key, chain(first, deltas), identity=mine.identity))
    raise RpcFailedError(REPLACED)


def _give(source: _Peer, key: bytes, deltas: Iterator[bytes], *, identity: bytes) -> Generator[Any, Any, bool]:
    try:
        for delta in deltas:
            yield from source.ask(KEEP_RECORDS, [key, delta])
        # While this node is being rebuilt, the peer may drop some of its deltas (`coordinator.old_copies`). The peer
        # must then not adopt this node's floor.
        if not source.local.replica.rebuilding:
            yield from source.ask(END, (key, identity))
    except RpcFailedError:
        return False
    return True


class _Pending:
    """The changes that one of the two copies lacks, in memory or spilled to disk."""

    def __init__(self, local: LocalNode, lack: Lack, stack: ExitStack, *, keeps_all: bool) -> None:
        """Without `keeps_all`, changes that do not fit into memory are discarded. `stack` releases spilled rows."""
        self._local = local
        self._lack = lack
        self._keeps_all = keeps_all
        self._writes, self._removals = SpilledRuns(local), SpilledRuns(local)
        stack.callback(self._writes.release)
        stack.callback(self._removals.release)
        self.is_incomplete = False
        self.has_new_actor = False
        """Whether `deltas` gives the removals deltas of their own, under an actor that the other copy has not seen."""

    def note_compared(self, share: float) -> None:
        """Record which fraction of the collection has been compared."""

    def _is_full(self) -> bool:
        return self._lack.writes_bytes + self._lack.removals_bytes > HELD_BYTES_MAX

    def make_room(self) -> Generator[Step, Any]:
        lack = self._lack
        if not self._is_full():
            return
        if not self._keeps_all:
            self.is_incomplete = True
            lack.take_writes()
            lack.take_removals()
        elif not self._local.store.elements.stored.is_paging:
            # Both copies fit into memory, and an earlier release would not delete scratch rows.
            return
        elif lack.writes_bytes > lack.removals_bytes:
            yield from self._writes.add(lack.take_writes())
        else:
            yield from self._removals.add(lack.take_removals())

    def deltas(self, kinds: list[int], mine: Snapshot) -> Generator[Step, Any, Iterator[bytes]]:
        """Return the deltas. This node's copy, `mine`, tells how much their receiver has to read for each entry."""
        lack = self._lack
        is_large = self._local.store.elements.stored.is_paging and mine.packed_bytes() > SCATTERED_BYTES
        if not self._writes and not self._removals and not is_large:
            return lack.deltas()
        yield from self._writes.reduce()
        entries_max = mine.cells_within(SCATTERED_BYTES)
        if not KINDS.ordered.issuperset(kinds):
            entries_max = min(entries_max, SCATTERED_ENTRIES_PER_DELTA)
        # Otherwise the first delta would have all removals that are in memory.
        held = lack.take_removals() if is_large and lack.removals_count > entries_max else []
        self.has_new_actor = bool(held or self._removals)
        actor = xxh64_digest(_encode([self._local.cluster.actor, self._local.turn.next_sequence()]))
        removals = lack.removal_deltas(chain(*self._removals.readers(), held), actor=actor, entries_max=entries_max)
        return chain(removals, lack.deltas(self._writes.readers(), entries_max=entries_max))


class _Incoming(_Pending):
    """The changes that this node lacks.

    If they outgrow memory, the key is entered in `long_takes`, which makes other large syncs of it wait (rule 6). The
    entry also holds the progress, of which the comparison is the first half.
    """

    def __init__(self, local: LocalNode, key: bytes, lack: Lack, stack: ExitStack) -> None:
        super().__init__(local, lack, stack, keeps_all=True)
        self._key = key
        self._is_long = False
        stack.callback(self.end)

    def make_room(self) -> Generator[Step, Any]:
        if self._is_full() and not self._is_long:
            if self._key in self._local.long_takes:
                raise _TakenElsewhereError
            self._is_long, self._local.long_takes[self._key] = True, 0.0
        yield from super().make_room()

    def note_compared(self, share: float) -> None:
        if self._is_long:
            self._local.long_takes[self._key] = share / 2

    def counted(self, deltas: Iterator[bytes]) -> Iterator[bytes]:
        """Pass on the deltas, and note the progress."""
        writes, removals = self._writes, self._removals
        for delta in deltas:
            if rows_count := writes.rows_count + removals.rows_count:
                self._local.long_takes[self._key] = (1 + (writes.read_count + removals.read_count) / rows_count) / 2
            yield delta

    def end(self) -> None:
        if self._is_long:
            self._is_long = False
            del self._local.long_takes[self._key]


def _compare(
    source: _Peer, key: bytes, comparison: Comparison, pending: list[_Pending], *, kinds: list[int], has_all: bool
) -> Generator[Any, Any, bool]:
    """Find what each copy lacks of the other, for the types in `kinds`.

    `has_all` means that this node has everything that the peer has. In that case, return False as soon as the peer is
    known to lack more than fits into memory.
    """
    local, mine, cache = source.local, comparison.mine, source.local.store.elements.cache
    for _ in mine.prepare():
        yield Rest(local.turn.now)
    # Each range is paired with its fraction of the whole work, for reporting progress.
    ranges = [(_range(mine, kind, b"", b""), 1 / len(kinds)) for kind in kinds]
    work, done = 0, 0.0
    while ranges:
        asked, asked_at = ranges[: RANGES_PER_RPC * local.pace_for(source.node)], local.turn.now
        divisions = yield from source.ask(DIVIDE, (key, [each for each, _ in asked]))
        if not 0 < len(divisions) <= len(asked):
            raise PeerProtocolError("other ranges than it was asked for")
        parts: list[tuple[Range, float]] = []
        for (each, share), division in zip(asked, divisions, strict=False):
            if division.starts:
                unequal = _unequal_parts(mine, each, division)
                parts += [(part, share / len(unequal)) for part in unequal]
                yield Rest(local.turn.now)
                continue
            if any(isinstance(cell, list) and len(cell) != 2 for cell in division.cells.values()):
                raise PeerProtocolError("a malformed cell")
            done += share
            for count in comparison.add(each.kind, each.start, each.end, division.cells):
                # A range that is empty at the peer may have millions of cells here. Send a keep-alive, so that the peer
                # keeps its snapshot.
                if local.turn.now > asked_at + KEPT_S / 3:
                    asked_at = local.turn.now
                    yield from source.ask(DIVIDE, (key, []))
                for lack in pending:
                    lack.note_compared(done)
                    yield from lack.make_room()
                    if has_all and lack.is_incomplete:
                        return False
                work += count
                if work >= CELLS_COMPARED_PER_STEP or cache.is_spent:
                    work = 0
                    yield Rest(local.turn.now)
        # Depth-first order keeps this list short.
        ranges = parts + ranges[len(divisions) :]
    return True


def _give_way(local: LocalNode, key: bytes, other: Collection) -> None:
    """Delete this node's expired copy, unless it has changed meanwhile and must now be merged with `other`."""
    partition = local.store.partition(key)
    if local.replica.holds[partition] and local.store.open(partition, key).had_expired_before(other):
        local.replica.gave_way_count += 1
        delete_copies([key], store=local.store, turn=local.turn)


def _take_deltas(
    local: LocalNode, key: bytes, deltas: Iterator[bytes], *, other: Collection, compared: CausalContext
) -> Generator[Any, Any, bool]:
    """Merge what this node lacks. Returns False if its copy has changed so that the comparison does not apply."""
    has_ignored = False
    told: set[bytes] = set()

    def take(delta: bytes) -> bool:
        nonlocal has_ignored
        partition = local.store.partition(key)
        if not local.replica.holds[partition]:
            return True
        held = local.store.open(partition, key)
        if held.has_forgotten(compared) or held.had_expired_before(other) or other.had_expired_before(held):
            return False
        context = context_of(delta)
        told.update(context.intervals)
        is_known = context.is_within(held.context)
        if has_ignored and not is_known:
            return False
        has_ignored = is_known
        local.replica.take([key, delta])
        return True

    for delta in deltas:
        yield from local.wait_for_room()
        check_pairs([key, delta], wall_ms=local.turn.wall_ms)
        # A copy that is still small may leave memory meanwhile.
        if not (yield from local.when_loaded([key], partial(take, delta))):
            return False
        yield Rest(local.turn.now)
    if told:
        local.replica.note_repaired([key])
    if has_ignored and other.context.floor > compared.floor:
        return False
    return (yield from local.when_loaded([key], partial(_raise_floor, local, key, other, compared=compared, told=told)))


def let_take(local: LocalNode, peer: NodeId, key: bytes) -> Steps:
    """Ask a leader in another region to take what it lacks of a collection. Returns OK once its region has it."""
    give_up_at, timeout_s = local.turn.now + TAKE_S, ANSWER_S
    while peer in local.live.links and local.turn.now < give_up_at:
        answer = (yield TAKE.to([peer], key, timeout_s=timeout_s))[peer]
        if answer is None:
            # The peer is still taking, or its answer was lost with the link back.
            timeout_s *= 2
        elif answer != TAKING:
            return bytes(answer)
        yield Pause(local.turn.now + TAKING_PAUSE_S)
    return b""


@dataclass(frozen=True, slots=True)
class _Peer:
    """The other node of a sync, and the deadline of that sync."""

    local: LocalNode
    node: NodeId
    until: float

    def ask[Argument, Answer](
        self, method: RpcMethod[Argument, Answer], argument: Argument
    ) -> Generator[Rpc, Any, Answer]:
        turn = self.local.turn
        # A single element may be as long as a record.
        timeout_s = min(ANSWER_S + transfer_s(turn.record_bytes_max), self.until - turn.now)
        if timeout_s <= 0:
            raise RpcFailedError(TOO_LONG)
        return ask_one(method.to([self.node], argument, timeout_s=timeout_s))


def _check_identity(identity: bytes, *, wall_ms: int) -> None:
    if not is_identity(identity):
        raise PeerProtocolError("a malformed identity of a collection")
    check_records([identity], wall_ms=wall_ms)


def _range(mine: Snapshot, kind: int, start: bytes, end: bytes) -> Range:
    has_cells = any(mine.digests(kind, [start], end))
    return Range(kind, start, end, CELLS_LISTED if has_cells else CELLS_LISTED_TO_EMPTY)


def _unequal_parts(mine: Snapshot, asked: Range, division: Division) -> list[Range]:
    """Return the parts of a range whose digests differ between the two nodes."""
    starts = division.starts
    is_inside = starts[0] == asked.start and (not asked.end or starts[-1] < asked.end)
    if len(starts) < 2 or len(starts) != len(division.digests) or not is_inside or sorted(set(starts)) != starts:
        raise PeerProtocolError("an impossible division of a range")
    ends = [*starts[1:], asked.end]
    digests = mine.digests(asked.kind, starts, asked.end)
    return [
        Range(asked.kind, start, end, CELLS_LISTED if digest else CELLS_LISTED_TO_EMPTY)
        for start, end, digest, other in zip(starts, ends, digests, division.digests, strict=True)
        if digest != other
    ]


def _snapshot(local: LocalNode, key: bytes) -> tuple[Snapshot, int]:
    """Return a snapshot of a key, and a pin that keeps its sections on disk until the caller releases it."""
    store = local.store
    return Snapshot(store.open(store.partition(key), key)), store.elements.dropped_rows.pin(key)


def _raise_floor(
    local: LocalNode, key: bytes, other: Collection, *, compared: CausalContext, told: Container[bytes] = ()
) -> bool:
    """Adopt the floor of a copy whose elements this node has. Returns False if the copies must be compared again.

    `told` are the actors that the deltas have covered. The new floor need not be logged: if it is lost, the copies are
    compared again.
    """
    store, partition = local.store, local.store.partition(key)
    if not local.replica.holds[partition]:
        return True
    collection = store.open(partition, key)
    if collection.has_forgotten(compared):
        local.replica.gave_way_count += 1
        return False
    if other.had_expired_before(collection):
        # The other copy had expired, so its deltas were ignored.
        return True
    floor, context = other.context.floor, collection.context
    new = context.intervals.keys() - compared.intervals.keys() - other.context.intervals.keys()
    is_late = any(
        context.intervals[actor][0] < other.context.covered_stamp(actor) for actor in new if actor not in told
    )
    if context.floor < floor and (is_late or context.floor > compared.floor):
        return False
    # Settling gives the expiry the version of the floor. No delta can carry that version, and a lower one would be
    # dropped.
    lacks_expiry = other.expiry[:VERSION_BYTES] == floor and other.expiry > collection.expiry
    if lacks_expiry or context.floor < floor:
        if lacks_expiry:
            collection.expiry = other.expiry
        collection.raise_floor(floor)
        store.update(partition, key, collection)
    return True


class CollectionSyncs:
    """Runs the syncs that hinted handoff and leaders request. Only one repair of a key runs with each peer."""

    def __init__(self, local: LocalNode, *, isolated: Container[bytes]) -> None:
        """`isolated` are the keys that long scripts use. They are not pulled from other regions meanwhile.

        See `regions.entrance`.
        """
        self._isolated = isolated
        self._local = local
        self._repairing: set[tuple[NodeId, bytes]] = set()
        self._taking: set[bytes] = set()
        self._awaited: dict[tuple[NodeId, bytes], bool] = {}
        """The syncs that `take` has started, and whether commands have to wait for them."""

    def sync_collection(
        self, peer: NodeId, key: bytes, *, gives: bool, until: float = math.inf
    ) -> Generator[Any, Any, bool]:
        """Pull what this node lacks from a peer. With `gives`, also push what the peer lacks.

        Returns whether that was complete by the time `until`.
        """
        try:
            return (yield from sync_collection(self._local, peer, key, gives=gives, until=until)) or not gives
        except RpcFailedError, PeerProtocolError:
            return False

    def take(self, peer: NodeId, key: bytes, *, until: float) -> Generator[Any, Any, bool]:
        """Pull from a peer, and return whether that was complete by the time `until`. If not, the sync continues."""
        place, turn = (peer, key), self._local.turn
        # A sync that has begun earlier may not get all that the peer has now.
        while place in self._awaited:
            if not (yield Until(lambda: place not in self._awaited, until)):
                return False
        result: Result[bytes] = Result(timeout_s=max(until - turn.now, 0.0))

        def run() -> Steps:
            try:
                return OK if (yield from self.sync_collection(peer, key, gives=False)) else b""
            finally:
                del self._awaited[place]

        self._awaited[place] = True
        self._local.operations.start(run(), on_done=result.set)
        return bool((yield result)) and result.value == OK

    def stop_waiting(self, peer: NodeId, key: bytes) -> None:
        """Let commands run without waiting for the sync that `take` has started. This lasts until that sync ends."""
        if (peer, key) in self._awaited:
            self._awaited[peer, key] = False

    def is_awaited(self, peer: NodeId, key: bytes) -> bool:
        return self._awaited.get((peer, key), True)

    def repair(self, peer: NodeId, key: bytes, then: Callable[[bool], None] = lambda _: None) -> None:
        """Sync a key with a peer in the background. `then` is told whether the peer has all that this node has now."""
        if (peer, key) in self._repairing:
            then(False)
            return
        self._repairing.add((peer, key))
        self._local.operations.start(self._repair(peer, key), on_done=partial(self._repaired, peer, key, then))

    def _repaired(self, peer: NodeId, key: bytes, then: Callable[[bool], None], answer: bytes) -> None:
        self._repairing.discard((peer, key))
        then(answer == OK)

    def _repair(self, peer: NodeId, key: bytes) -> Steps:
        local = self._local
        partition = local.store.partition(key)
        if self._crosses_regions(peer, key):
            return (yield from let_take(local, peer, key))
        if peer not in local.table.stored(partition):
            # The peer is a fallback, which stores only hinted writes. So push nothing to it.
            yield from self.sync_collection(peer, key, gives=False)
            return b""
        is_replica = local.replica.holds[partition]
        if is_replica and (yield from self.sync_collection(peer, key, gives=True)):
            return OK
        answer = (yield TAKE.to([peer], key, timeout_s=TAKE_S))[peer] if peer in local.live.links else None
        if answer == UNKNOWN_RPC and not is_replica and (yield from self.sync_collection(peer, key, gives=True)):
            return OK
        return answer or b""

    def _crosses_regions(self, peer: NodeId, key: bytes) -> bool:
        local = self._local
        return local.is_far(peer) and not local.table.routes[local.store.partition(key)].is_linearizable

    def rpc_handlers(self) -> list[RpcHandler]:
        return [TAKE.served_by(self._serve_take)]

    def _serve_take(self, request: RpcRequest, key: bytes) -> None:
        if key in self._taking or (key in self._isolated and self._crosses_regions(request.source, key)):
            request.answer(TAKING)
        elif not self._may_take(request.source, key):
            request.answer(b"-ERR this node cannot take this collection now\r\n")
        else:
            self._taking.add(key)
            self._local.operations.start(self._take(request.source, key), on_done=partial(self._taken, request, key))

    def _may_take(self, source: NodeId, key: bytes) -> bool:
        return not self._local.replica.refusal(source, [key]) and self._local.live.has_only_current_copies(source)

    def _take(self, source: NodeId, key: bytes) -> Steps:
        is_taken = yield from self.sync_collection(source, key, gives=False)
        if self._crosses_regions(source, key) and self._may_take(source, key):
            is_taken = (yield from self._spread(key)) and is_taken
        return OK if is_taken and self._may_take(source, key) else b"-ERR this node could not take everything\r\n"

    def _spread(self, key: bytes) -> Generator[Any, Any, bool]:
        """Push a collection to the other replicas of this region, and store hints for the replicas that miss it.

        Returns whether W replicas have it, or all that can be reached.
        """
        local = self._local
        partition = local.store.partition(key)
        lacking = set(local.table.stored(partition)) - {local.me}
        live = sorted(lacking & local.live.usable())

        def give(peer: NodeId) -> Steps:
            if (yield from self._repair(peer, key)) == OK:
                lacking.discard(peer)
            return OK

        def keep_hints() -> None:
            pair = [key, local.store.get_for_log(key)]
            for peer in sorted(lacking):
                if pair[1] and local.hints.add(peer, pair, local.turn.now):
                    local.turn.log.append((LOG_HINTS, _encode([peer, pair])))

        yield from local.side_by_side(map(give, live))
        yield from local.when_loaded([key], keep_hints)
        return len(set(live) - lacking) >= min(local.table.quorums(partition).w - 1, len(live))

    def _taken(self, request: RpcRequest, key: bytes, answer: bytes) -> None:
        self._taking.discard(key)
        self._local.turn.when_logged(partial(request.answer, answer))


@dataclass(slots=True)
class _Kept:
    """The snapshot of a collection that a peer is comparing with its own copy."""

    snapshot: Snapshot
    pin: int
    asked_at: float
    is_released: bool = False


class CollectionSyncServer:
    """Answers other nodes that compare large collections with this one's."""

    def __init__(self, local: LocalNode, *, may_set_aside: Callable[[], bool]) -> None:
        """`may_set_aside` returns whether this node's data may be discarded for a rebuild. It then refuses syncs."""
        self._local = local
        self._may_set_aside = may_set_aside
        self._snapshots: dict[tuple[NodeId, bytes], _Kept] = {}
        """The snapshots, by requesting node and key."""
        self._shared: set[tuple[NodeId, bytes]] = set()
        """The copies that a node of an earlier release may use for several comparisons at once. The first one that
        ends must not release them."""
        self._look_at = 0.0

    def rpc_handlers(self) -> list[RpcHandler]:
        return [BEGIN.served_by(self._begin), DIVIDE.served_by(self._divide), END.served_by(self._end)]

    def next_due(self) -> float:
        return self._look_at if self._snapshots else math.inf

    def tick(self) -> None:
        """Release the snapshots that are no longer requested. They take up memory once the collection has changed."""
        now = self._local.turn.now
        self._look_at = now + KEPT_S
        for place in [place for place, kept in self._snapshots.items() if kept.asked_at + KEPT_S <= now]:
            self._release(place)
        self._shared.intersection_update(self._snapshots)

    def _release(self, place: tuple[NodeId, bytes]) -> None:
        kept = self._snapshots.pop(place)
        kept.is_released = True
        self._local.store.elements.dropped_rows.unpin(place[1], kept.pin)

    def _begin(self, request: RpcRequest, argument: tuple[bytes, bool]) -> None:
        local = self._local
        key, may_lack_data = argument
        if (
            self._may_set_aside()
            or request.source in local.replica.distrusted
            or (local.replica.rebuilding and not may_lack_data)
        ):
            request.answer(b"-ERR it lacks data\r\n")
        else:
            local.load_queue.when_loaded([key], partial(self._keep, request, key))

    def _keep(self, request: RpcRequest, key: bytes) -> None:
        local = self._local
        snapshot, pin = _snapshot(local, key)
        if (request.source, key) in self._snapshots:
            self._shared.add((request.source, key))
            self._release((request.source, key))
        self._snapshots[request.source, key] = _Kept(snapshot, pin, local.turn.now)
        local.operations.start(self._prepare(snapshot), on_done=request.answer)

    def _prepare(self, snapshot: Snapshot) -> Steps:
        for _ in snapshot.prepare():
            yield Rest(self._local.turn.now)
        return BEGIN.encode_answer(SeenVersions(snapshot.identity, snapshot.gone, snapshot.kinds()))

    def _divide(self, request: RpcRequest, argument: tuple[bytes, list[Range]]) -> None:
        key, ranges = argument
        kept = self._snapshots.get((request.source, key))
        if kept is None:
            request.answer(FORGOTTEN)
            return
        kept.asked_at = self._local.turn.now
        bytes_max = ANSWER_BYTES * self._local.pace_for(request.source)
        self._local.operations.start(self._divisions(kept, ranges, bytes_max), on_done=request.answer)

    def _divisions(self, kept: _Kept, ranges: list[Range], bytes_max: int) -> Steps:
        snapshot, cache = kept.snapshot, self._local.store.elements.cache
        divisions: list[Division] = []
        size = work = 0
        for each in ranges:
            if kept.is_released:
                return FORGOTTEN
            starts, cells = snapshot.divide(
                each.kind, each.start, each.end, cells_max=min(each.cells_max, CELLS_LISTED_TO_EMPTY)
            )
            divisions.append(Division(starts, snapshot.digests(each.kind, starts, each.end) if starts else [], cells))
            size += 20 * len(starts) + bytes_in(cells)
            if size >= bytes_max:
                break
            work += CELLS_PER_STEP if starts or cache.is_spent else len(cells)
            if work >= CELLS_PER_STEP:
                work = 0
                yield Rest(self._local.turn.now)
        return DIVIDE.encode_answer(divisions)

    def _end(self, request: RpcRequest, argument: tuple[bytes, bytes]) -> None:
        key, identity = argument
        _check_identity(identity, wall_ms=self._local.turn.wall_ms)
        if (request.source, key) not in self._snapshots:
            request.answer(FORGOTTEN)
            return
        compared = self._snapshots[request.source, key].snapshot.context
        if (request.source, key) not in self._shared:
            self._release((request.source, key))

        def answer() -> None:
            is_equal = _raise_floor(self._local, key, open_record(identity + _NOTHING), compared=compared)
            self._local.replica.note_repaired([key])
            request.answer(OK if is_equal else b"-ERR %b\r\n" % REPLACED.encode())

        self._local.load_queue.when_loaded([key], answer)
