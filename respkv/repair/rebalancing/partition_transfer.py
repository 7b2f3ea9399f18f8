"""Copy whole partitions from their replicas: for a node that lost its data, and for one that becomes a replica. Pure.

`PartitionTransfer` chooses the replicas to read from, its *sources*, and pages through their rows with the RPC "rows".
Each answer is a *piece*. `TransferServer` is the source's side.

Rule 1: a partition is complete once enough replicas were read from end to end, and none of these lacks data itself. If
all replicas that are not lost were read, there is nothing more to copy.
Rule 2: copies are merged, so writes that arrive meanwhile are safe.
Rule 3: a node that may have to set aside its own data sends none of it: it may be older than tombstones that were
purged everywhere, and a copy would bring deleted values back.
Rule 4: a replica in another region is read only if this region may lack acknowledged writes, and then a single one.
Anti-entropy brings what that replica lacks.
Rule 5: a piece is collected and stored in short steps, throttled like any move. Between regions the general rate limit
of background work applies instead, because that link also carries the writes of clients.
Rule 6: a *spare* node, which counts for no quorum and has no clients, stores pieces without giving way. Its sources
still do.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Generator, Iterable, Mapping
from functools import partial
from typing import Any, Final

import msgspec
from xxhash import xxh64_intdigest

from respkv.background.local_node import LocalNode, is_sendable
from respkv.background.pace import ROW_COST_BYTES, WORK_PIECE_BYTES, PeerBackoffs
from respkv.cluster.published import SIZES, decode_size
from respkv.config.quorums import Quorums
from respkv.coordinator.replica import check_pairs
from respkv.coordinator.route_table import RouteTable
from respkv.errors import PeerProtocolError, RpcFailedError
from respkv.ids import NodeId
from respkv.repair.anti_entropy.collection_sync import sync_collection
from respkv.repair.reaping.tombstones import check_reaped_stamp, raise_reaped_stamp
from respkv.repair.rebalancing.copy_progress import CopyProgress
from respkv.resp.writer import OK
from respkv.storage.hash_trees import HASH_MAX
from respkv.transport.rpc_methods import RpcHandler, RpcMethod, packed
from respkv.transport.steps import Pause, Result, RpcRequest, Step, Steps, Until
from respkv.versions.records import is_identity

NEAR_ROWS, NEAR_PIECE_S = 1000, 0.05
"""Within its region, a node asks for `NEAR_ROWS` rows at once, or for as many as `handoff-rate-max` allows in
`NEAR_PIECE_S`."""
STEP_BYTES_PER_ROW = 600
"""A step has fewer rows if their average size is above this."""
PIECE_ROWS = 150
"""How many rows an answer has if the request names no number. Releases up to 0.6.0 merge an answer in one turn."""
SPARING_ROWS = 40
"""Replaces `PIECE_ROWS` while there are clients."""
FAR_PIECES_MAX = 64
"""An answer to another region has as many pieces as the pace allows in two round trips, up to this number."""
LONG_PIECES_MAX = 4
"""An answer to another region ends at this many times `WORK_PIECE_BYTES`, however many pieces it has."""
NEAR_PIECES_MAX = 3
"""An answer within a region ends at this many times `WORK_PIECE_BYTES`. That is below a megabyte, so that values of
that size travel one at a time."""
PARTITIONS_PER_RPC = 256
ANSWER_S = 5.0
RETRY_S = 0.1
PIECE_S = 2.0
"""An answer is sent after this time even if it is not full."""
WEIGH_INTERVAL_S = 10.0
"""How often a source is asked for the sizes of its partitions. One that has just started can only estimate them."""
LARGE_SHARE_MAX = 0.99
"""The highest progress that copying large collections can report. A partition is complete only when enough sources have
sent all of it."""
PEEK_SHARE = 4
"""If more than one in this many of a step's keys exist here, they are probably equal, and are compared before a
merge."""


class Wanted(msgspec.Struct, array_like=True):
    """The argument of the RPC "rows"."""

    epoch: int
    cluster: bytes
    partitions: list[int]
    first_hash: int
    """The hash at which to resume in the first partition."""
    rows_max: int = 0
    """How many rows to send at most, or 0 to let the source choose. Releases up to 0.6.0 ignore this and later
    fields."""
    weighed: list[int] = []
    """The partitions whose numbers of keys are wanted."""


class RowsAnswer(msgspec.Struct, array_like=True):
    """The answer to an RPC "rows"."""

    pairs: list[bytes]
    done: int
    """How many of the requested partitions the source has sent completely."""
    next_hash: int
    """The hash at which to resume in the next partition."""
    is_whole: bool
    """Whether the source has all its data, and could send all of it."""
    reaped_below: bytes
    """The source has deleted tombstones below this stamp, so they cannot be copied."""
    large: list[bytes]
    """Large collections, which `collection_sync` copies."""
    sizes: list[int] = []
    """The number of keys in each partition of `Wanted.weighed`. Releases up to 0.6.0 send none."""


ROWS: Final = RpcMethod("rows", argument=packed(Wanted), answer=packed(RowsAnswer))


def sources_needed(quorum: Quorums) -> int:
    """Return how many replicas together have every acknowledged write, and every value that a read has returned."""
    return max(quorum.n - quorum.w + 1, quorum.r)


def _cost_bytes(pairs: list[bytes]) -> int:
    return sum(map(len, pairs)) + (len(pairs) >> 1) * ROW_COST_BYTES


def _rows_like(rows_count: int, size: int, *, bytes_max: int) -> int:
    """Return how many rows fill `bytes_max`, estimated from a sample of `rows_count` rows with `size` bytes."""
    return bytes_max * rows_count // size + 1 if size else bytes_max


def _rows_per_step(local: LocalNode) -> int:
    return SPARING_ROWS if local.background.pace().is_sparing else PIECE_ROWS


class PartitionTransfer:
    """Copies partitions from the replicas that currently serve their reads."""

    def __init__(
        self,
        local: LocalNode,
        partitions: Iterable[int],
        *,
        sources_needed: Callable[[int], int],
        finished: Mapping[int, int],
        earlier_total: int = 0,
    ) -> None:
        """`sources_needed` returns from how many replicas a partition is read. If there are fewer, all are read.

        `finished` has the partitions that an earlier transfer has completed, which are not read again. `earlier_total`
        is how many keys that transfer had to copy.
        """
        partitions = list(partitions)
        self._local = local
        self._needed = sources_needed
        self._left = [partition for partition in partitions if partition not in finished]
        """The partitions that are not complete yet."""
        self.finished = dict(finished)
        """The complete partitions that were read from a source with all its data, each with its number of keys."""
        self.progress = CopyProgress(partitions, finished=finished, earlier_total=earlier_total)
        self._read: defaultdict[int, set[NodeId]] = defaultdict(set)
        """For each partition the sources that were read from end to end. Their records are in the log, but perhaps not
        on the disk yet."""
        self._whole: defaultdict[int, set[NodeId]] = defaultdict(set)
        """For each partition, the sources in `_read` that had all their data."""
        self._backoffs: dict[NodeId, PeerBackoffs] = {}
        self._running: dict[NodeId, frozenset[int]] = {}
        """The sources that are being read, with their partitions."""
        self._assigned_by: tuple[RouteTable, frozenset[NodeId]] | None = None
        """The routes and the lost nodes when partitions were last assigned to sources. None after a source was read, or
        has failed."""
        self._counted_in: tuple[RouteTable, bool] | None = None
        """The routes that were last checked, and whether this node counts for a quorum in them."""
        self._large: dict[NodeId, bytes] = {}
        """The large collection that is being copied from each source."""
        self._large_counts: Counter[tuple[NodeId, int]] = Counter()
        """How many large collections each source has sent of each partition."""
        self.keys_total = 0
        self.is_over = False
        """Set by the owner to cancel the transfer."""

    def tick(self) -> bool:
        """Every 0.1 s or so: start to read from sources that can be reached. Return whether everything is copied."""
        for source, key in self._large.items():
            self._note_large(source, key)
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

    def _assign(self) -> dict[NodeId, list[int]]:
        """Return the partitions to read from each source now, and remove the complete ones from `_left`.

        Nodes that lack data are only read if there are not enough others. Their remaining records may be older than
        tombstones that were purged everywhere.
        """
        local = self._local
        usable = local.live.usable()
        lacking = {node for node in usable if node != local.me and local.live.lacks_data(node)}
        assigned: dict[NodeId, list[int]] = {node: [] for node in sorted(usable - {local.me})}
        distances_s = self._distances_s(usable)
        # A partition that is already being read from another region must not cross that link twice.
        crossing = {each for source, some in self._running.items() if local.is_far(source) for each in some}
        left = []
        for partition in self._left:
            unread, missing = self._sources(partition)
            if not unread or missing <= 0:
                self.progress.weigh(partition, self.progress.size(partition))
                self.progress.advance(partition, 1.0)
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
        """Return the replicas that may still be read, and how many more sources with all their data are needed."""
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
        next_hash, is_whole, weigh_at = 0, True, 0.0
        while partitions:
            # Copies are writes, so they have to wait while the disk is nearly full.
            yield Until(lambda: self.is_over or not local.replica.writes_disabled, math.inf)
            if source not in local.live.links:
                return b""
            ring, asked_at = local.cluster.ring, turn.now
            wanted = Wanted(ring.epoch, ring.cluster, partitions[:PARTITIONS_PER_RPC], next_hash)
            wanted.rows_max = 0 if local.is_far(source) else local.background.rows_within(NEAR_PIECE_S, NEAR_ROWS)
            if asked_at >= weigh_at:
                wanted.weighed, weigh_at = partitions, asked_at + WEIGH_INTERVAL_S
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
            if wanted.weighed:
                for partition, size in zip(partitions, piece.sizes or self._estimates(source, partitions), strict=True):
                    self.progress.weigh(partition, size)
            if not (yield from self._take(source, piece)):
                return b""
            self.keys_total += len(piece.large)
            is_whole = is_whole and piece.is_whole
            for partition in partitions[: piece.done]:
                self._note_read(partition, source, is_whole=is_whole and not local.live.lacks_data(source))
                is_whole = piece.is_whole
            partitions, next_hash = partitions[piece.done :], piece.next_hash
            if partitions:
                self._note_progress(partitions[0], next_hash / HASH_MAX)
            if local.is_far(source):
                size = _cost_bytes(piece.pairs)
                yield from local.background.rest(size, since=asked_at, is_prompt=False, sharers=len(self._running))
        return b""

    def _estimates(self, source: NodeId, partitions: list[int]) -> list[int]:
        """Return the average sizes of partitions on a source, from the sizes of databases that it has published."""
        ring, published_by = self._local.table.whole, self._local.membership.application_value
        database = ring.layout.database
        held = Counter(
            database(each) for placement, some in ring.groups if source in placement.present for each in some
        )
        means = {number: decode_size(published_by(source, SIZES[number]))[0] / count for number, count in held.items()}
        return [math.ceil(means.get(database(partition), 0)) for partition in partitions]

    def _note_read(self, partition: int, source: NodeId, *, is_whole: bool) -> None:
        """Note that a source has sent a partition to its end."""
        self._read[partition].add(source)
        if is_whole:
            self._whole[partition].add(source)
        if self._note_progress(partition, 0.0) and self._whole[partition]:
            self.finished[partition] = self.progress.size(partition)

    def _note_progress(self, partition: int, share: float) -> bool:
        """Record which fraction of a partition the current source has sent. Returns whether it is complete."""
        unread, missing = self._sources(partition)
        read_count, unread_count = len(self._read.get(partition, ())), min(len(unread), missing)
        self.progress.advance(
            partition, (read_count + share) / (read_count + unread_count) if unread_count > 0 else 1.0
        )
        return unread_count <= 0

    def _take(self, source: NodeId, piece: RowsAnswer) -> Generator[Step, Any, bool]:
        """Store the records of a piece, and copy its large collections. Returns whether that was possible."""
        local, is_far = self._local, self._local.is_far(source)
        step_rows, size = local.background.move_rows(), sum(map(len, piece.pairs))
        count = 2 * min(step_rows, _rows_like(len(piece.pairs) >> 1, size, bytes_max=step_rows * STEP_BYTES_PER_ROW))
        for start in range(0, len(piece.pairs), count):
            yield from local.wait_for_room()
            if self.is_over:
                return False
            began, pairs = local.turn.now, piece.pairs[start : start + count]
            yield from self._store(pairs)
            if not is_far and self._is_spare():
                yield from local.background.rest_while_spare(_cost_bytes(pairs), since=began)
            elif not is_far:
                yield from local.background.rest_in_move(_cost_bytes(pairs), since=began)
            elif start + count < len(piece.pairs):
                yield from local.background.step()
        if is_far:
            is_copied = yield from local.side_by_side(self._copy_large(source, key) for key in piece.large)
            return is_copied and not self.is_over
        for key in piece.large:
            if (yield from self._copy_large(source, key)) != OK:
                return False
        return not self.is_over

    def _is_spare(self) -> bool:
        """Return whether no request waits for this node (rule 6)."""
        local = self._local
        if self._counted_in is None or self._counted_in[0] is not local.table:
            groups = local.table.whole.groups
            self._counted_in = local.table, any(local.me in placement.counting for placement, _ in groups)
        return not self._counted_in[1] and not local.background.foreground.has_clients

    def _copy_large(self, source: NodeId, key: bytes) -> Steps:
        self._large[source] = key
        try:
            yield from sync_collection(self._local, source, key, gives=False, may_lack_data=True)
        except RpcFailedError, PeerProtocolError:
            return b""
        finally:
            self._large.pop(source, None)
        self._large_counts[source, self._local.store.partition(key)] += 1
        self._note_large(source, key)
        return OK

    def _note_large(self, source: NodeId, key: bytes) -> None:
        """Note the progress within a piece. Its large collections may take minutes, and so may a single one."""
        partition = self._local.store.partition(key)
        count = self._large_counts[source, partition] + self._local.long_takes.get(key, 0.0)
        self.progress.advance(partition, min(count / max(self.progress.size(partition), 1), LARGE_SHARE_MAX))

    def _check(self, wanted: Wanted, piece: RowsAnswer) -> None:
        """Check an answer. Each one has to make progress, or copying would never end."""
        check_pairs(piece.pairs, wall_ms=self._local.turn.wall_ms)
        check_reaped_stamp(piece.reaped_below, clock=self._local.coordinator.clock)
        if len(piece.sizes) not in {0, len(wanted.weighed)} or min(piece.sizes, default=0) < 0:
            raise PeerProtocolError("impossible sizes of partitions")
        has_progress = piece.done > 0 or piece.next_hash > wanted.first_hash
        if not has_progress or not 0 <= piece.done <= len(wanted.partitions) or not 0 <= piece.next_hash <= HASH_MAX:
            raise PeerProtocolError("an impossible position to copy from")

    def _store(self, pairs: list[bytes]) -> Generator[Step, Any]:
        """Store records, and wait until they are in the log.

        Without this backpressure, the queue of a slow disk would grow without bound.
        """
        local = self._local
        self.keys_total += len(pairs) >> 1
        left = local.take_new(pairs)
        if PEEK_SHARE * len(left) > len(pairs) and not local.store.residency.resident:
            rows = zip(left[::2], left[1::2], (yield from local.peek(left[::2])), strict=True)
            left = [word for key, record, held in rows if record != held for word in (key, record)]
        # `keep` counts the bytes of the records in `left`.
        local.coordinator.statistics.copied_bytes_total += sum(map(len, pairs)) - sum(map(len, left))
        if left and not self.is_over:
            local.replica.keep(left, lambda: None)
            merged: Result[None] = Result()
            local.load_queue.behind_all(lambda: merged.set(None))
            yield merged


class TransferServer:
    """Serves the RPC "rows"."""

    def __init__(self, local: LocalNode, *, may_set_aside: Callable[[], bool]) -> None:
        """`may_set_aside` returns whether this node's data may be discarded for a rebuild. It then sends none."""
        self._local = local
        self._may_set_aside = may_set_aside

    def rpc_handlers(self) -> list[RpcHandler]:
        return [ROWS.served_by(self._serve)]

    def _serve(self, request: RpcRequest, wanted: Wanted) -> None:
        """Return rows of the partitions that the caller wants."""
        local = self._local
        ring, table = local.cluster.ring, local.table
        if (
            not all(map(ring.has_partition, (*wanted.partitions, *wanted.weighed)))
            or wanted.rows_max < 0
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

    def _limits(self, source: NodeId, wanted: Wanted) -> tuple[int, int, int]:
        """Return how many rows a step has, and how many rows and bytes an answer has."""
        background = self._local.background
        if wanted.rows_max:
            pieces_count = 1 if background.pace().is_sparing else NEAR_PIECES_MAX
            return background.move_rows(), min(wanted.rows_max, NEAR_ROWS), pieces_count * WORK_PIECE_BYTES
        step_rows = _rows_per_step(self._local)
        pieces_count = self._pieces_count(source, step_rows)
        return step_rows, pieces_count * step_rows, min(pieces_count, LONG_PIECES_MAX) * WORK_PIECE_BYTES

    def _collect(self, source: NodeId, wanted: Wanted) -> Steps:
        """Collect one answer from as many partitions as fit into it."""
        local = self._local
        step_rows, rows_max, bytes_max = self._limits(source, wanted)
        step_bytes, began = step_rows * STEP_BYTES_PER_ROW, local.turn.now
        give_up_at = local.turn.now + PIECE_S
        pairs: list[bytes] = []
        large: list[bytes] = []
        size = done = stepped = stepped_bytes = 0
        first_hash = wanted.first_hash
        is_whole = True
        while (
            done < len(wanted.partitions)
            and size < bytes_max
            and len(pairs) < 2 * rows_max
            and local.turn.now < give_up_at
        ):
            if local.store.is_unused(wanted.partitions[done]):
                done, first_hash = done + 1, 0
                continue
            # A step ends when it is half full, so that the next read does not double it.
            if len(pairs) - stepped >= step_rows or 2 * (size - stepped_bytes) >= step_bytes:
                cost_bytes = _cost_bytes(pairs[stepped:])
                yield from local.background.rest_in_move(cost_bytes, since=began, is_limited=False, takes_turns=True)
                stepped, stepped_bytes, began = len(pairs), size, local.turn.now
            # Rows that do not fit into the answer would be read twice.
            fitting = _rows_like(len(pairs) >> 1, size, bytes_max=min(bytes_max - size, step_bytes))
            rows, next_hash = yield from local.rows.fetch(
                wanted.partitions[done], first_hash, min(rows_max - len(pairs) // 2, step_rows, fitting)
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
        store, is_whole = local.store, is_whole and not local.replica.rebuilding
        sizes = [store.size(each) + store.residency.unread_keys_count(each) for each in wanted.weighed]
        return ROWS.encode_answer(RowsAnswer(pairs, done, first_hash, is_whole, store.reaped_below, large, sizes))
