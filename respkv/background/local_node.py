"""This node as background work sees it: its parts, and how to read its records and their hash trees in small steps.

Pure.

Rule 1: a step reads about a hundred records, or applies a few hundred changes to the trees. Then clients are served.
It ends earlier if it has read many bytes: see `LoadQueue.pieces` for records, and `SectionCache.begin_step` for the
sections of large collections.
Rule 2: a leaf is corrected only if none of its keys changed while they were read. If all keys are in memory, they are
read within one turn. Otherwise the leaf's hash is compared before and after the read.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

import msgspec

from respkv.background.pace import Background
from respkv.background.rows import RowReader, Rows, rows_below
from respkv.background.tree_hashes import pack_hashes
from respkv.cluster.gossip import Membership
from respkv.cluster.live_nodes import LiveNodes
from respkv.cluster.state import ClusterState
from respkv.cluster.upgrades import Upgrades
from respkv.config.quorums import Quorums
from respkv.consensus.acceptor import Acceptor
from respkv.coordinator.comparisons import travels_in_pieces
from respkv.coordinator.coordinator import Coordinator
from respkv.coordinator.operations import Operations
from respkv.coordinator.replica import Replica
from respkv.coordinator.route_table import RouteTable
from respkv.ids import NodeId
from respkv.resp.writer import OK
from respkv.storage.direct_rows import DirectRows
from respkv.storage.hints import HintBook
from respkv.storage.load_queue import LoadQueue
from respkv.storage.log_format import LOG_KEYS_DROPPED, LOG_WRITES
from respkv.storage.paged_rows import is_root
from respkv.storage.store import Store
from respkv.transport.steps import Rest, Result, Step, Steps, Until
from respkv.transport.turn import Turn
from respkv.versions.records import ABSENT, identity, is_collection, is_identity

CHANGES_PER_STEP = 200
CHANGES_PER_READ = 500
"""How many pending changes may be applied to the trees to check a leaf that is read anyway: about 0.5 ms of work."""
ROWS_MIN = 16
ROWS_MAX = 500
COST_PER_STEP = 100
BYTES_PER_COST = 64 << 10
"""So the rows of one step take a few megabytes at most, unless a single leaf has more."""
_FAR_PACE = 8
"""A request to another region covers this many times the usual work, because the round trip takes longer than the
work."""
SIDE_BY_SIDE_MAX = 8
OVERDRAFT_SHARE = 8
"""A move waits for the tables while records exceed `maxmemory` by more than this part of it."""
_encode = msgspec.msgpack.Encoder().encode
Leaf = tuple[int, int]
"""(partition, number of the leaf)."""
Leaves = tuple[int, int, int]
"""(partition, first leaf, end): a range of leaves that excludes `end`."""


def is_sendable(turn: Turn, peer: NodeId, key: bytes, record: bytes) -> bool:
    """Return whether a record fits into a frame.

    If not, log a warning. The caller must skip that record, so that the other records can be sent.
    """
    size, size_max = len(key) + len(record), turn.record_bytes_max
    if size > size_max:
        shown = "a key" if turn.hides_user_data else repr(key[:100])
        text = f"cannot send {shown} to {peer[:8]}: it has {size} bytes, and the limit is {size_max}"
        turn.events.append(("warning", f"{text}: resolve its siblings, or write it again"))
    return size <= size_max


def delete_copies(keys: list[bytes], *, store: Store, turn: Turn, by_all: bool = False) -> None:
    """Delete records without a tombstone, and log that. `by_all` means that all replicas delete them."""
    for key in keys:
        store.forget(store.partition(key), key, by_all=by_all)
    if keys:
        turn.log.append((LOG_KEYS_DROPPED, _encode(keys)))


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalNode:
    """The parts of this node that work in the background needs."""

    me: NodeId
    turn: Turn
    store: Store
    load_queue: LoadQueue
    direct_rows: DirectRows
    hints: HintBook
    coordinator: Coordinator
    replica: Replica
    acceptor: Acceptor
    operations: Operations
    cluster: ClusterState
    membership: Membership
    live: LiveNodes
    rows: RowReader
    background: Background
    upgrades: Upgrades
    syncing: set[tuple[NodeId, bytes]] = field(default_factory=set)
    """(peer, key) of the syncs that this node runs. Only `collection_sync` changes it."""
    long_takes: dict[bytes, float] = field(default_factory=dict)
    """The keys of which a sync takes much, each with how far it has come, from 0 to 1. It has the same owner."""

    @property
    def table(self) -> RouteTable:
        """The routes. Their ring has only the replicas of this region, except in linearizable databases."""
        return self.coordinator.table

    def is_far(self, node: NodeId) -> bool:
        """Return whether a node is in another region."""
        return self.table.has_regions and node not in self.table.near

    def pace_for(self, peer: NodeId) -> int:
        """Return how many times the usual amount of work one round trip to a peer should cover."""
        return _FAR_PACE if self.is_far(peer) else 1

    def far_replicas(self, partition: int) -> list[NodeId]:
        """Return the replicas that have all the data of a partition, and that `table` omits because they are far."""
        near = self.table.primaries(partition)
        return [node for node in self.table.whole.placements[partition].present if node not in near]

    def is_with_its_region(self) -> bool:
        """Return whether there are several regions, and this node reaches a majority of its region's data nodes."""
        holders = self.table.whole.holders & self.table.near
        return self.table.has_regions and 2 * len(holders & self.live.usable()) > len(holders)

    def may_merge_from(self, source: NodeId) -> bool:
        """Return whether this node has all its data, and may merge records from `source`."""
        replica = self.replica
        return not (replica.rebuilding or source in replica.distrusted or self.live.has_missed_reaping(source))

    def side_by_side(
        self, works: Iterable[Steps], *, quorum: Quorums | None = None, client: Any = None
    ) -> Generator[Step, Any, bool]:
        """Run up to `SIDE_BY_SIDE_MAX` tasks concurrently, so that their round trips overlap.

        Returns whether all have returned OK. No further task begins after a failure. Tasks of a client's command need
        its `quorum` and `client`, as in `Operations.start`.
        """
        listed = list(works)
        waiting, count = iter(listed), min(len(listed), SIDE_BY_SIDE_MAX)
        replies: list[bytes] = []
        ended: Result[None] = Result()

        def work_off() -> Steps:
            for work in waiting:
                if (yield from work) != OK or any(reply != OK for reply in replies):
                    return b""
            return OK

        def end(reply: bytes) -> None:
            replies.append(reply)
            if len(replies) == count:
                ended.set(None)

        for _ in range(count):
            self.operations.start(work_off(), on_done=end, quorum=quorum, client=client)
        if count:
            yield ended
        return all(reply == OK for reply in replies)

    def shared_with(self, peer: NodeId, only: int | None) -> list[int]:
        """Return the partitions that both nodes are replicas of, or just one partition if `only` names it."""
        both = {self.me, peer}
        shared = chain.from_iterable(
            partitions for placement, partitions in self.table.ring.groups if both.issubset(placement.counting)
        )
        return [partition for partition in sorted(shared) if only in {None, partition}]

    def packed_roots(self, partitions: Sequence[int]) -> bytes:
        roots = self.store.trees.roots
        return pack_hashes(roots[partition] for partition in partitions)

    def follow_changes(
        self, *, look: int | None = None, until: float = math.inf, per_step: int = CHANGES_PER_STEP
    ) -> Generator[Rest, None, bool]:
        """Apply pending changes to the trees: all up to now, or up to `look`, an earlier `tree_changes.rounds`.

        Returns False if the deadline `until` passes first. It does not wait for later changes, because under load they
        never end. At worst, they cause equal keys to be compared.
        """
        store = self.store
        if look is None:
            look = store.tree_changes.rounds
        while not store.update_trees(per_step) and not store.tree_changes.are_up_to_date(look):
            if self.turn.now >= until:
                return False
            yield from self.background.step()
        return True

    # --- reading leaves

    def portions(self, leaves: Sequence[Leaf]) -> Iterator[list[Leaves]]:
        """Divide leaves into portions for one step each. Neighbouring leaves are read together."""
        store = self.store
        portion: list[Leaves] = []
        cost = 0
        for partition, leaf in leaves:
            if portion and (cost >= COST_PER_STEP or portion[-1][0] != partition):
                yield portion
                portion, cost = [], 0
            if portion and portion[-1][2] == leaf:
                portion[-1] = (partition, portion[-1][1], leaf + 1)
            else:
                portion.append((partition, leaf, leaf + 1))
                cost += ROWS_MIN
            cost += 2 + (store.size(partition) >> store.trees.leaf_bits)
            cost += (store.key_counts.live_bytes[partition] >> store.trees.leaf_bits) // BYTES_PER_COST
        if portion:
            yield portion

    def read_portion(self, portion: Sequence[Leaves]) -> Generator[Step, Any, list[Rows]]:
        found: list[Rows] = []
        for partition, first, end in portion:
            rows = yield from self.read(partition, first, end)
            found += self.store.trees.parted(rows, first, end)
        return found

    def read(self, partition: int, first: int, end: int) -> Generator[Step, Any, Rows]:
        """Return the rows of some leaves. While few changes are pending for the trees, check the leaves (rule 2)."""
        store, trees = self.store, self.store.trees
        expected = store.size(partition) * (end - first) >> trees.leaf_bits
        # Two standard deviations more than expected. A second read is rarely needed then.
        limit = min(max(expected + 2 * math.isqrt(expected), ROWS_MIN), ROWS_MAX)
        before = self._up_to_date(partition, first, end)
        rows: Rows = []
        first_hash, end_hash = trees.bounds(first, end)
        next_hash: int | None = first_hash
        while next_hash is not None and next_hash < end_hash:
            found, next_hash = yield from self.rows.fetch(partition, next_hash, limit)
            rows += rows_below(found, end_hash)
        if before is not None and self._up_to_date(partition, first, end) == before:
            trees.correct(partition, first, trees.part_of(rows, first, end))
        return rows

    def _up_to_date(self, partition: int, first: int, end: int) -> list[int] | None:
        """Apply pending changes, and return the hashes of a range of leaves, or None if too many are pending.

        A spoilt or unread partition has none: the startup scan would correct a leaf a second time.
        """
        store = self.store
        is_unsettled = partition in store.trees.spoilt or partition in store.residency.unread
        if is_unsettled or store.tree_changes.count() > CHANGES_PER_READ:
            return None
        return store.trees.part(partition, first, end) if store.update_trees(CHANGES_PER_READ) else None

    # --- records

    def when_loaded[T](self, keys: Sequence[bytes], action: Callable[[], T]) -> Generator[Result[T], Any, T]:
        """Run an action once all these keys are in memory, and return its result."""
        result: Result[T] = Result()
        self.load_queue.when_loaded(keys, lambda: result.set(action()))
        yield result
        return result.value

    def steps_of(self, keys: list[bytes], keys_max: int) -> Iterator[tuple[int, int]]:
        """Yield the start and the end of each step in `keys`. A step has up to `keys_max` keys, and loads one piece."""
        start = 0
        while start < len(keys):
            end = start + len(self.load_queue.pieces(keys[start : start + keys_max])[0])
            yield start, end
            start = end

    def peek(self, keys: Sequence[bytes]) -> Generator[Step, Any, list[bytes]]:
        """Return the records of some keys without bringing them into memory. An open collection lacks its elements.

        A key may have changed since its record was read. So this only shows what this node need not be sent any more.
        """
        store = self.store
        places = [(store.partition(key), key) for key in keys]
        cold = [] if store.residency.resident else [each for each in places if each[1] not in store.partitions[each[0]]]
        found: dict[tuple[int, bytes], bytes | None] = {}
        if cold:
            read: Result[Sequence[bytes | None]] = Result()
            self.load_queue.peek(cold, read.set)
            yield read
            rows = [identity(row) if row and is_root(row) else row for row in read.value]
            found = dict(zip(cold, rows, strict=True))
        return [store.partitions[each[0]].get(each[1], found.get(each) or ABSENT) for each in places]

    def take_new(self, pairs: list[bytes]) -> list[bytes]:
        """Write those of [key, record, ...] straight to the tables whose keys are new. Returns the pairs to merge."""
        left = self.direct_rows.take(pairs, self.turn.log)
        if len(left) < len(pairs):
            merged = set(left[::2])
            self.replica.note_repaired([key for key in pairs[::2] if key not in merged])
        return left

    def has_room(self) -> bool:
        """Return False while memory is over its limit and a freeze is under way. Its end lets records be unloaded."""
        maxmemory = self.cluster.settings.memory_budget
        return self.store.frozen is None or not 0 < maxmemory + maxmemory // OVERDRAFT_SHARE < self.store.used_bytes

    def wait_for_room(self, *, until: float = math.inf) -> Generator[Step, Any]:
        if not self.has_room():
            yield Until(self.has_room, until)

    def whole(self, rows: Rows) -> Generator[Step, Any, Rows]:
        """Complete rows for sending to another node: an open collection's row in memory lacks its elements.

        A collection that is too large to be sent whole is reduced to its identity (the record without elements).
        `collection_sync` sends its elements in pieces.
        """
        is_long = self.store.elements.travels_in_pieces
        keys = [key for key, record in rows if is_identity(record) and not is_long(key, record)]
        rows = [
            (key, identity(record) if is_collection(record) and is_long(key, record) else record)
            for key, record in rows
        ]
        if not keys:
            return rows
        found = yield from self.when_loaded(keys, lambda: {key: self._sendable(key) for key in keys})
        return [(key, whole) for key, record in rows if (whole := found.get(key, record))]

    def _sendable(self, key: bytes) -> bytes:
        """Return the whole record of a key in memory, or the identity of a collection that travels in pieces."""
        return self.store.get(key) if travels_in_pieces(self.store, key) else self.store.get_whole(key)

    def log_writes(self, pairs: list[bytes]) -> None:
        """Append [key, record, ...] to the log, in the turn that has merged them."""
        if pairs:
            self.turn.log.append((LOG_WRITES, _encode(pairs)))
