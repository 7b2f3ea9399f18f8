"""Copy whole partitions from their replicas: for a node that lost its data, and for one that becomes a replica. Pure.

Rule 1: a partition is complete once enough replicas were read from end to end, and none of these lacks data itself. If
all replicas that are not lost were read, there is nothing more to copy.
Rule 2: copies are merged, so writes that arrive meanwhile are safe.
Rule 3: a node that may have to set aside its own data sends none of it: it may be older than tombstones that were
deleted everywhere, and a copy would bring deleted values back.
Rule 4: a replica in another region is read only if this region may lack acknowledged writes, and then a single one.
Comparisons bring what that one lacks.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable
from functools import partial
from typing import Any, Final

import msgspec
from xxhash import xxh64_intdigest

from respkv.background.local_node import LocalNode, is_sendable
from respkv.background.pace import ROW_COST_BYTES, WORK_PIECE_BYTES, PeerBackoffs
from respkv.config.quorums import Quorums
from respkv.coordinator.replica import check_pairs
from respkv.coordinator.route_table import RouteTable
from respkv.errors import PeerProtocolError, RpcFailedError
from respkv.ids import NodeId
from respkv.repair.collection_sync import sync_collection
from respkv.repair.tombstones import check_reaped_stamp, raise_reaped_stamp
from respkv.resp.writer import OK
from respkv.storage.hash_trees import HASH_MAX
from respkv.transport.rpc_methods import RpcHandler, RpcMethod, packed
from respkv.transport.steps import Pause, Result, RpcRequest, Step, Steps, Until
from respkv.versions.records import is_identity

PIECE_ROWS = 150
"""How many rows an answer has at most. That takes one to two milliseconds on both sides."""
SPARING_ROWS = 40
"""How many it has while there are clients. Their requests wait behind a piece."""
FAR_PIECES_MAX = 64
"""An answer to another region has as many pieces as the pace allows in two round trips, up to this number."""
LONG_PIECES_MAX = 4
"""However many pieces it has, it ends at this many times `WORK_PIECE_BYTES`."""
PARTITIONS_PER_RPC = 256
ANSWER_S = 5.0
RETRY_S = 0.1
PIECE_S = 2.0
"""An answer is sent after this time even if it is not full."""


class Wanted(msgspec.Struct, array_like=True):
    """The argument of the RPC "rows"."""

    epoch: int
    cluster: bytes
    partitions: list[int]
    first_hash: int
    """Where to go on in the first partition."""


class RowsAnswer(msgspec.Struct, array_like=True):
    """The answer to an RPC "rows"."""

    pairs: list[bytes]
    done: int
    """How many of the partitions it has sent to their end."""
    next_hash: int
    """Where to go on in the next one."""
    is_whole: bool
    """Whether the source has all its data, and could send all of it."""
    reaped_below: bytes
    """The source has deleted tombstones below this stamp, so they cannot be copied."""
    large: list[bytes]
    """Large collections, which `collection_sync` copies."""


ROWS: Final = RpcMethod("rows", argument=packed(Wanted), answer=packed(RowsAnswer))


def sources_needed(quorum: Quorums) -> int:
    """Return how many replicas together have every acknowledged write, and every value that a read has returned."""
    return max(quorum.n - quorum.w + 1, quorum.r)


def _rows_per_step(local: LocalNode) -> int:
    return SPARING_ROWS if local.background.pace().is_sparing else PIECE_ROWS


class PartitionTransfer:
    """Copies some partitions from the replicas that are read at present."""

    def __init__(self, local: LocalNode, partitions: Iterable[int], *, sources_needed: Callable[[int], int]) -> None:
        """`sources_needed` says from how many replicas a partition is read. If there are fewer, all are read."""
        self._local = local
        self._needed = sources_needed
        self._left = list(partitions)
        """The partitions that are not complete yet."""
        self._total = len(self._left)
        self._read: defaultdict[int, set[NodeId]] = defaultdict(set)
        """For each partition the sources that were read from end to end. Their records are in the log, but perhaps not
        on the disk yet."""
        self._whole: defaultdict[int, set[NodeId]] = defaultdict(set)
        """Those of them that had all their data."""
        self._backoffs: dict[NodeId, PeerBackoffs] = {}
        self._running: dict[NodeId, frozenset[int]] = {}
        """The sources that are being read, with their partitions."""
        self._assigned_by: tuple[RouteTable, frozenset[NodeId]] | None = None
        """The routes and the lost nodes when partitions were last assigned to sources. None after a source was read, or
        has failed."""
        self.keys_total = 0
        self.is_over = False
        """Set by the owner to cancel the transfer."""

    def tick(self) -> bool:
        """Every 0.1 s or so: start to read from sources that can be reached. Return whether everything is copied."""
        state = self._local.table, self._local.live.lost
        if self._left and self._assigned_by != state:
            self._assigned_by = state
            for source, partitions in sorted(self._assign().items()):
                if source not in self._running:
                    self._running[source] = frozenset(partitions)
                    self._local.operations.start(self._copy(source, partitions), on_done=partial(self._ended, source))
        return not self._left

    def _ended(self, source: NodeId, _: bytes) -> None:
        del self._running[source]
        self._assigned_by = None

    def percent(self) -> int:
        return 100 * len(self._read) // max(self._total, 1)

    def copied(self) -> set[int]:
        """Return the partitions that were read from end to end, from a source that had all its data."""
        return {partition for partition, sources in self._whole.items() if sources}

    def _assign(self) -> dict[NodeId, list[int]]:
        """Return what to read from whom now, and forget the partitions that are complete.

        Nodes that lack data are only read if there are not enough others. What they still have may be older than
        tombstones that were deleted everywhere.
        """
        local = self._local
        usable = local.live.usable()
        lacking = {node for node in usable if node != local.me and local.live.lacks_data(node)}
        assigned: dict[NodeId, list[int]] = {node: [] for node in sorted(usable - {local.me})}
        distances_s = self._distances_s(usable)
        # What another region is sending already must not cross the wide link twice.
        crossing = {each for source, some in self._running.items() if local.is_far(source) for each in some}
        left = []
        for partition in self._left:
            unread, missing = self._sources(partition)
            if not unread or missing <= 0:
                continue
            left.append(partition)
            unread &= usable
            whole = sorted(unread - lacking, key=lambda node: (distances_s[node], len(assigned[node]), node))
            for source in whole[:missing] if len(whole) >= missing else sorted(unread):
                if partition not in crossing or not local.is_far(source):
                    assigned[source].append(partition)
        self._left = left
        return {source: partitions for source, partitions in assigned.items() if partitions}

    def _sources(self, partition: int) -> tuple[set[NodeId], int]:
        """Return the replicas that may still be read, and how many with all their data are needed."""
        local = self._local
        read, whole = self._read.get(partition, set()), self._whole.get(partition, set())
        useless = {local.me, *local.live.lost, *read}
        near, needed = set(local.table.primaries(partition)) - useless, self._needed(partition)
        if near or not local.table.has_regions:
            return near, needed - len(whole)
        quorums, far = local.table.quorums(partition), set(local.far_replicas(partition))
        is_enough = len(whole) >= min(needed, max(quorums.n - quorums.w + 1, 1)) or not far.isdisjoint(whole)
        return far - useless, int(not is_enough)

    def _distances_s(self, nodes: frozenset[NodeId]) -> dict[NodeId, float]:
        """Return the round trip to the region of each node. Inside a region all nodes are equally good."""
        ring, far_peers = self._local.table.whole, self._local.membership.far_peers
        by_region = {
            name: min((far_peers[node] for node in ring.members_in(name) if node in far_peers), default=math.inf)
            for name in ring.regions
        }
        return {node: by_region[ring.region_of(node)] if self._local.is_far(node) else 0.0 for node in nodes}

    def _copy(self, source: NodeId, partitions: list[int]) -> Steps:
        """Read partitions from one source, until it fails."""
        local, turn = self._local, self._local.turn
        backoff = self._backoffs.setdefault(source, PeerBackoffs(turn, ANSWER_S))
        next_hash, is_whole = 0, True
        while partitions:
            # Copies are writes, so they have to wait while the disk is nearly full.
            yield Until(lambda: self.is_over or not local.replica.writes_disabled, math.inf)
            if source not in local.live.links:
                return b""
            ring, asked_at = local.cluster.ring, turn.now
            wanted = Wanted(ring.epoch, ring.cluster, partitions[:PARTITIONS_PER_RPC], next_hash)
            try:
                piece = yield from backoff.ask(ROWS.to([source], wanted, check=partial(self._check, wanted)))
            except RpcFailedError:
                piece = None
            # A node that has to be rebuilt may not know it yet.
            if piece is None or self.is_over or source in local.replica.distrusted:
                yield Pause(turn.now + RETRY_S * backoff.factor)
                backoff.failed()
                return b""
            backoff.reset()
            raise_reaped_stamp(piece.reaped_below, store=local.store, turn=turn)
            if not (yield from self._take(source, piece)):
                return b""
            self.keys_total += len(piece.large)
            is_whole = is_whole and piece.is_whole
            for partition in partitions[: piece.done]:
                self._read[partition].add(source)
                if is_whole and not local.live.lacks_data(source):
                    self._whole[partition].add(source)
                is_whole = piece.is_whole
            partitions, next_hash = partitions[piece.done :], piece.next_hash
            size = sum(map(len, piece.pairs)) + (len(piece.pairs) >> 1) * ROW_COST_BYTES
            yield from local.background.rest(
                size, since=asked_at, is_prompt=not local.is_far(source), sharers=len(self._running)
            )
        return b""

    def _take(self, source: NodeId, piece: RowsAnswer) -> Generator[Step, Any, bool]:
        """Merge the records of a piece, and copy its large collections. Returns whether that was possible."""
        local = self._local
        if not local.is_far(source):
            yield from self._merge(piece.pairs)
            for key in piece.large:
                if (yield from self._copy_large(source, key)) != OK:
                    return False
            return True
        count = 2 * _rows_per_step(local)
        for start in range(0, len(piece.pairs), count):
            if start:
                yield from local.background.step()
            if self.is_over:
                return False
            yield from self._merge(piece.pairs[start : start + count])
        return (yield from local.side_by_side(self._copy_large(source, key) for key in piece.large))

    def _copy_large(self, source: NodeId, key: bytes) -> Steps:
        try:
            yield from sync_collection(self._local, source, key, gives=False, may_lack_data=True)
        except (RpcFailedError, PeerProtocolError):
            return b""
        return OK

    def _check(self, wanted: Wanted, piece: RowsAnswer) -> None:
        """Check an answer. Each one has to make progress, or copying would never end."""
        check_pairs(piece.pairs, wall_ms=self._local.turn.wall_ms)
        check_reaped_stamp(piece.reaped_below, clock=self._local.coordinator.clock)
        has_progress = piece.done > 0 or piece.next_hash > wanted.first_hash
        if not has_progress or not 0 <= piece.done <= len(wanted.partitions) or not 0 <= piece.next_hash <= HASH_MAX:
            raise PeerProtocolError("an impossible position to copy from")

    def _merge(self, pairs: list[bytes]) -> Generator[Result[None], Any, None]:
        """Merge the records, and wait until they are merged.

        Otherwise a slow disk would have an endless queue in front of it.
        """
        if pairs:
            self.keys_total += len(pairs) >> 1
            self._local.replica.keep(pairs, lambda: None)
        merged: Result[None] = Result()
        self._local.load_queue.behind_all(lambda: merged.set(None))
        yield merged


class TransferServer:
    """Serves the RPC "rows"."""

    def __init__(self, local: LocalNode, *, may_set_aside: Callable[[], bool]) -> None:
        """`may_set_aside` tells whether this node may have to set aside its own data."""
        self._local = local
        self._may_set_aside = may_set_aside

    def rpc_handlers(self) -> list[RpcHandler]:
        return [ROWS.served_by(self._serve)]

    def _serve(self, request: RpcRequest, wanted: Wanted) -> None:
        """Return rows of the partitions that the caller wants."""
        local = self._local
        ring, table = local.cluster.ring, local.table
        if (
            not all(partition in ring.partitions for partition in wanted.partitions)
            or not 0 <= wanted.first_hash <= HASH_MAX
        ):
            raise PeerProtocolError("an impossible position to copy from")
        if (wanted.epoch, wanted.cluster) != (ring.epoch, ring.cluster):
            request.answer(b"-ERR this node has another ring\r\n")
        elif not all(local.me in table.primaries(partition) for partition in wanted.partitions):
            request.answer(b"-ERR this node does not hold these partitions\r\n")
        else:
            local.operations.start(self._collect(request.source, wanted), on_done=request.answer)

    def _pieces_count(self, source: NodeId, step_rows: int) -> int:
        local = self._local
        round_trip_s = local.membership.far_peers.get(source, 0.0) if local.is_far(source) else 0.0
        allowed = 2 * round_trip_s * local.background.pace().rate / (step_rows * ROW_COST_BYTES)
        return min(max(int(allowed), 1), FAR_PIECES_MAX)

    def _collect(self, source: NodeId, wanted: Wanted) -> Steps:
        """Collect one answer from as many partitions as fit into it."""
        local = self._local
        yield from local.background.step()
        step_rows = _rows_per_step(local)
        pieces_count = self._pieces_count(source, step_rows)
        rows_max, bytes_max = pieces_count * step_rows, min(pieces_count, LONG_PIECES_MAX) * WORK_PIECE_BYTES
        give_up_at = local.turn.now + PIECE_S
        pairs: list[bytes] = []
        large: list[bytes] = []
        size = done = stepped = 0
        first_hash = wanted.first_hash
        is_whole = True
        while (
            done < len(wanted.partitions)
            and size < bytes_max
            and len(pairs) < 2 * rows_max
            and local.turn.now < give_up_at
        ):
            if len(pairs) - stepped >= 2 * step_rows:
                stepped = len(pairs)
                yield from local.background.step()
            rows, next_hash = yield from local.rows.fetch(
                wanted.partitions[done], first_hash, min(rows_max - len(pairs) // 2, step_rows)
            )
            for key, record in (yield from local.whole(rows)):
                if size >= bytes_max and (place := xxh64_intdigest(key)) != xxh64_intdigest(pairs[-2]):
                    next_hash = place
                    break
                if is_identity(record):
                    large.append(key)
                elif is_sendable(local.turn, source, key, record):
                    pairs += (key, record)
                    size += len(key) + len(record)
                else:
                    is_whole = False
            done += next_hash is None
            first_hash = next_hash or 0
        if self._may_set_aside():
            return b"-ERR this node may have to set aside its data\r\n"
        return ROWS.encode_answer(
            RowsAnswer(
                pairs, done, first_hash, is_whole and not local.replica.rebuilding, local.store.reaped_below, large
            )
        )
