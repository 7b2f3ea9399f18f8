"""Anti-entropy between regions: send a leader in another ("far") region the records that it lacks. Pure.

    far-leaves   partitions with their roots  ->  the leaves of those whose roots differ
    tree-keys    as in `differences`
    far-give     records that differ          ->  how many were new, once W replicas in the leader's region have them
    large-take   as in `collection_sync`

Rule 1: records go one way only, because the leader of a key is the only node that accepts writes from other regions.
The other region sends its records in an exchange of its own.
Rule 2: a record is sent even if the peer's record has a later stamp. Only a merge can tell whether the peer needs it.
Rule 3: round trips dominate the time. So each RPC covers many keys, and the leader keeps no state and serves several
nodes at once.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, Final

from respkv.background.local_node import CHANGES_PER_STEP, Leaf, LocalNode, is_sendable
from respkv.background.pace import WORK_PIECE_BYTES, PeerBackoffs
from respkv.background.tree_hashes import pack_hashes, unpack_hashes
from respkv.coordinator.comparisons import travels_in_pieces
from respkv.coordinator.replica import check_pairs
from respkv.datatypes.packed import outlives
from respkv.ids import NodeId
from respkv.repair.anti_entropy.collection_sync import let_take
from respkv.repair.anti_entropy.differences import Difference, differing, record_hash
from respkv.repair.anti_entropy.exchange import (
    FOLLOW_S,
    OFFERS_PER_RPC,
    Exchange,
    ExchangeFailedError,
    ExchangeStats,
)
from respkv.resp.writer import OK
from respkv.transport.rpc_methods import RpcHandler, RpcMethod, packed
from respkv.transport.steps import Rest, Result, RpcRequest, Steps
from respkv.versions.records import is_plain

ROOTS_PER_RPC: Final = 1024

FAR_LEAVES: Final = RpcMethod("far-leaves", argument=packed(list[tuple[int, int]]), answer=packed(list[bytes | None]))
"""The answer may cover only the first few partitions. None stands for an equal root."""
GIVE: Final = RpcMethod("far-give", argument=packed(list[bytes]), answer=packed(int))

OnStored = Callable[[str], None]
"""A callback that gets an empty string once W replicas have stored the records, or else the reason for the failure."""


class FarExchange(Exchange):
    """An exchange with a node of another region."""

    def __init__(
        self,
        local: LocalNode,
        peer: NodeId,
        partitions: Sequence[int],
        *,
        backoff: PeerBackoffs,
        sharers: Callable[[], int] = lambda: 1,
    ) -> None:
        """`sharers` returns how many exchanges share the rate limit."""
        super().__init__(local, peer, backoff=backoff)
        self._pace = local.pace_for(peer)
        self._sharers = sharers
        self.partitions = partitions
        self.has_left_out = False
        """Whether a record was too long to be sent."""

    def _rest(self, size: int, *, is_prompt: bool = True) -> Generator[Rest]:
        return self._local.background.rest(size, since=self._asked_at, is_prompt=False, sharers=self._sharers())

    def _run(self) -> Generator[Any, Any]:
        left = list(self.partitions)
        self.figures.partitions_compared = len(left)
        while left:
            count, leaves = yield from self._compare_leaves(left[:ROOTS_PER_RPC])
            del left[:count]
            while leaves:
                leaves = yield from self._compare_keys(leaves)
            self.figures.partitions_repaired = self.figures.partitions_differed
        yield from self._repair()
        yield from self._repair_young()

    def _compare_leaves(self, partitions: list[int]) -> Generator[Any, Any, tuple[int, list[Leaf]]]:
        """Return how many of the partitions were compared, and their leaves in which this node may have more."""
        trees = self._local.store.trees
        # Writes that arrive while the trees catch up look like differences, and have to cross the link between the
        # regions.
        yield from self._local.follow_changes(per_step=self._pace * CHANGES_PER_STEP)
        answer = yield from self._ask(FAR_LEAVES, [(partition, trees.roots[partition]) for partition in partitions])
        if not 0 < len(answer) <= len(partitions):
            raise ExchangeFailedError("it has sent the leaves of other partitions")
        leaves: list[Leaf] = []
        for partition, theirs in zip(partitions, answer, strict=False):
            if partition in trees.spoilt:
                raise ExchangeFailedError("the hash trees of this node are being rebuilt")
            if theirs is not None and (mine := trees.leaves(partition)):
                self.figures.partitions_differed += 1
                leaves += [(partition, number) for number in differing(mine, unpack_hashes(theirs)) if mine[number]]
        yield from self._rest(self._answer_bytes)
        return len(answer), leaves

    def _repair(self) -> Generator[Any, Any]:
        """Give the records of the keys that were found to differ."""
        local = self._local
        found, self._found = [each for each in self._found if each.mine], []
        pairs: list[bytes] = []
        for start, end in local.steps_of([each.key for each in found], OFFERS_PER_RPC):
            some = found[start:end]
            pairs += yield from local.when_loaded([each.key for each in some], partial(self._records, some))
            if len(pairs) >= 2 * self._pace * OFFERS_PER_RPC or sum(map(len, pairs)) >= WORK_PIECE_BYTES:
                yield from self._give(pairs)
                pairs = []
            yield from local.background.step()
        yield from self._give(pairs)
        large, self._large = self._large, {}
        if not (yield from local.side_by_side(let_take(local, self.peer, key) for key in large)):
            raise ExchangeFailedError("it could not take a large collection")
        self.figures.keys_given += len(large)

    def _records(self, found: list[Difference]) -> list[bytes]:
        """Return [key, record, ...] to send, and queue the large collections for a sync."""
        store = self._local.store
        pairs: list[bytes] = []
        for each in found:
            if travels_in_pieces(store, each.key):
                self._large[each.key] = None
                continue
            record = store.get_whole(each.key)
            # Skip a plain record that was overwritten since the comparison. The coordinator of that write sends it.
            if not record or (is_plain(record) and record_hash(each.key, record) != each.mine):
                continue
            if is_sendable(self._local.turn, self.peer, each.key, record):
                pairs += (each.key, record)
            else:
                self.has_left_out = True
        return pairs

    def _give(self, pairs: list[bytes]) -> Generator[Any, Any]:
        start = size = 0
        for end in range(2, len(pairs) + 2, 2):
            size += len(pairs[end - 2]) + len(pairs[end - 1])
            if end == len(pairs) or size + len(pairs[end + 1]) > self._pace * WORK_PIECE_BYTES:
                self.figures.keys_given += yield from self._ask(GIVE, pairs[start:end])
                yield from self._rest(size)
                start, size = end, 0


class FarExchangeServer:
    """Answers the nodes of other regions."""

    def __init__(
        self, local: LocalNode, *, spread: Callable[[list[bytes], OnStored], None], figures: ExchangeStats
    ) -> None:
        """`spread` writes [key, record, ...] to the replicas of this region. `figures` counts what was repaired."""
        self._local = local
        self._spread = spread
        self._figures = figures

    def rpc_handlers(self) -> list[RpcHandler]:
        return [FAR_LEAVES.served_by(self._serve_leaves), GIVE.served_by(self._serve_give)]

    def _serve_leaves(self, request: RpcRequest, roots: list[tuple[int, int]]) -> None:
        local = self._local
        holds = local.replica.holds
        if not 0 < len(roots) <= ROOTS_PER_RPC or not all(0 <= each < len(holds) and holds[each] for each, _ in roots):
            request.answer(b"-ERR it does not hold these partitions\r\n")
        elif not local.may_merge_from(request.source):
            request.answer(b"-ERR one of the two lacks data\r\n")
        else:
            local.operations.start(self._leaves(roots, local.pace_for(request.source)), on_done=request.answer)

    def _leaves(self, roots: list[tuple[int, int]], pace: int) -> Steps:
        local, trees = self._local, self._local.store.trees
        # Trees that are behind show too many differences, but hide none.
        yield from local.follow_changes(per_step=pace * CHANGES_PER_STEP, until=local.turn.now + 2 * FOLLOW_S)
        if trees.spoilt:
            return b"-ERR its hash trees are being rebuilt\r\n"
        answer: list[bytes | None] = []
        size = 0
        for partition, root in roots:
            leaves = None if trees.roots[partition] == root else pack_hashes(trees.leaves(partition))
            answer.append(leaves)
            size += len(leaves or b"")
            if size >= WORK_PIECE_BYTES:
                break
        return FAR_LEAVES.encode_answer(answer)

    def _serve_give(self, request: RpcRequest, pairs: list[bytes]) -> None:
        check_pairs(pairs, wall_ms=self._local.turn.wall_ms)
        self._local.operations.start(self._take(request, pairs))

    def _take(self, request: RpcRequest, pairs: list[bytes]) -> Steps:
        local = self._local
        taken = 0
        failures: list[Result[str]] = []
        for start, end in local.steps_of(pairs[::2], OFFERS_PER_RPC):
            yield from local.background.step()
            some = pairs[2 * start : 2 * end]
            failures.append(Result())
            count = yield from local.when_loaded(
                some[::2], partial(self._merge, request.source, some, failures[-1].set)
            )
            if count is None:
                request.answer(b"-ERR it cannot keep these records\r\n")
                return b""
            taken += count
        for failure in failures:
            yield failure
            if failure.value:
                request.answer(b"-ERR too few of its replicas have stored these records\r\n")
                return b""
        local.turn.when_logged(lambda: request.answer(GIVE.encode_answer(taken)))
        return OK

    def _merge(self, source: NodeId, pairs: list[bytes], on_end: OnStored) -> int | None:
        """Merge records, and replicate the new ones in this region. Returns their number, or None if refused."""
        local, store = self._local, self._local.store
        if not local.may_merge_from(source) or local.replica.refusal(source, pairs[::2]):
            return None
        new: list[bytes] = []
        for key, record in zip(pairs[::2], pairs[1::2], strict=True):
            before = record_hash(key, store.get(key))
            local.replica.gave_way_count += outlives(record, store.held(store.partition(key), key))
            store.merge(store.partition(key), key, record)
            if record_hash(key, store.get(key)) != before:
                new += (key, record)
        self._spread(new, on_end)
        self._figures.keys_repaired += len(new) >> 1
        return len(new) >> 1
