"""Compare this node with another replica, and bring both to the same state. Pure. `differences` describes the RPCs.

An *exchange* is one anti-entropy session between two replicas. It compares their hash trees from the roots down to the
keys, and then sends the records that differ in both directions. `Exchange` is the side that starts it, and
`ExchangeServer` the side that answers.

Rule 1: an RPC covers many partitions, leaves or keys, but is processed in small steps. After each RPC the exchange
pauses, like all background work. While partitions move, or after one of the two nodes was down, it is throttled like a
move instead.
Rule 2: a node that lacks data does not take part, and neither does one with another ring. A node that refuses writes
because its disk is nearly full only sends records.
Rule 3: records that this side merges are logged in the same turn. The other side logs records before it answers.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any

import msgspec

from respkv.background.local_node import Leaf, LocalNode, is_sendable
from respkv.background.pace import ROW_COST_BYTES, PeerBackoffs
from respkv.background.rows import Rows
from respkv.background.tree_hashes import pack_hashes, unpack_hashes
from respkv.cluster.published import REFUSES
from respkv.coordinator.comparisons import travels_in_pieces
from respkv.coordinator.replica import check_pairs
from respkv.errors import PeerProtocolError, RpcFailedError
from respkv.ids import NodeId
from respkv.repair.anti_entropy.collection_sync import sync_collection
from respkv.repair.anti_entropy.differences import (
    DONE,
    KEYS,
    LEAVES,
    MEET,
    ROOTS,
    YOUNG_MS,
    Difference,
    Listing,
    Offer,
    OfferReply,
    RootsRequest,
    differences,
    differing,
    digest,
    listing_of,
    offer_of,
    record_hash,
    still_differs,
)
from respkv.transport.rpc_methods import RpcHandler, RpcMethod
from respkv.transport.steps import Rest, Rpc, RpcRequest, Step, Steps, Until
from respkv.versions.records import is_plain

BUSY = b"-BUSY it compares itself with another node\r\n"
NOT_YET = b"-NOTYET its hash trees follow what has changed\r\n"
ROOTS_S = 60.0
"""How long to wait for the other side's hash trees to catch up with its writes. Under load it has little time for
that."""
PARTITIONS_PER_RPC = 16
LEAVES_PER_RPC = 256
OFFERS_PER_RPC = 50
REPLY_BYTES_MAX = 128 * 1024
"""The limit of keys or records in one message, unless a single record is longer."""
YOUNG_KEYS_MAX = 20_000
KEY_COST_BYTES = 32
"""Reading and comparing a key takes as long as sending this many bytes."""
OFFER_COST_BYTES = 3 * ROW_COST_BYTES
"""During a move, offering a key takes as long as sending this many bytes: both nodes load it, and one merges it."""
ROOM_S = 1.0
"""How long offers wait for room in memory. The other node must get its answer in time."""
SILENCE_S = 2.0
"""An exchange counts as ended if the other node sends no request for this long."""
FOLLOW_S = 1.0
"""How long an RPC for roots waits until the trees are up to date. Then the other node has to ask again."""
KEYS_PER_LISTING_MAX = 1000
LISTING_S = 2.0
"""Leaves that take longer to read are sent in several answers."""


class ExchangeFailedError(Exception):
    """The exchange cannot continue."""


# INFO exchanges: Anti-entropy comparisons with another node so far.
# INFO exchanges_failed: Anti-entropy comparisons so far that failed.
# INFO exchange_bytes: Size of the requests and answers of anti-entropy so far.
# INFO partitions_compared: Partitions compared by anti-entropy so far.
# INFO partitions_differed: Compared partitions so far whose Merkle trees differed.
# INFO partitions_repaired: Differing partitions so far whose repair was completed.
# INFO keys_compared: Keys compared by anti-entropy so far.
# INFO keys_repaired: Records so far that this node lacked, and got by anti-entropy.
# INFO keys_given: Records so far that other nodes lacked, and got from this one by anti-entropy.
class ExchangeStats(msgspec.Struct):
    """What one exchange has done, or all exchanges since the start of the process. INFO shows these names."""

    exchanges: int = 0
    exchanges_failed: int = 0
    exchange_bytes: int = 0
    partitions_compared: int = 0
    partitions_differed: int = 0
    partitions_repaired: int = 0
    keys_compared: int = 0
    keys_repaired: int = 0
    """Records that this node lacked."""
    keys_given: int = 0
    """Records that other nodes lacked."""

    def add(self, other: ExchangeStats) -> None:
        for name in self.__struct_fields__:
            setattr(self, name, getattr(self, name) + getattr(other, name))


OnExchanged = Callable[[NodeId, str, ExchangeStats], None]
"""A callback that gets the peer, the reason for a failure (empty after a success), and the statistics of the
exchange."""


def _is_move(local: LocalNode, peer: NodeId) -> bool:
    """Return whether to throttle like a move: the ring is changing, or one of the nodes may lack many writes."""
    return not local.is_far(peer) and bool(local.table.ring.stage or not local.live.are_in_step((local.me, peer)))


def _reading_cost_bytes(leaves: list[Rows]) -> int:
    return (sum(map(len, leaves)) + len(leaves)) * ROW_COST_BYTES


class Exchange:
    """An exchange that this node has started."""

    def __init__(self, local: LocalNode, peer: NodeId, *, backoff: PeerBackoffs, only: int | None = None) -> None:
        """Compare all partitions that both nodes hold, or `only` one of them."""
        self._local = local
        self._backoff = backoff
        self._pace = 1
        """How many times the usual number of leaves and keys each RPC covers."""
        self._found: list[Difference] = []
        self._young: list[Difference] = []
        """Differences that may only be writes in flight."""
        self._large: dict[bytes, None] = {}
        """Large collections that differ."""
        self._asked_at = 0.0
        self._answer_bytes = 0
        self._is_move = _is_move(local, peer)
        self.peer = peer
        self.only = only
        self.epoch = 0
        """The epoch of the ring when the roots were compared."""
        self.gives = not local.membership.application_value(peer, REFUSES)
        """Whether the other node stores what it lacks."""
        self.is_refused = False
        """Whether the other node was busy with another exchange."""
        self.failure = "internal error"
        """Why the exchange ended early; empty if it is complete."""
        self.has_begun = False
        """Whether the other node has accepted the exchange. Until then this node may accept an exchange that another
        node starts."""
        self.figures = ExchangeStats(exchanges=1)

    def run(self) -> Steps:
        """Run the whole exchange. Afterwards `is_refused` and `failure` tell how it ended."""
        try:
            yield from self._run()
        except RpcFailedError as error:
            self.is_refused, self.failure = error.answer == BUSY, str(error)
        except (ExchangeFailedError, PeerProtocolError) as error:
            self.failure = str(error)
        else:
            self.failure = ""
        return b""

    def _run(self) -> Generator[Any, Any]:
        local = self._local
        yield from local.follow_changes()
        if local.cluster.ring.stage and not local.cluster.is_ring_saved():
            # Save the ring first. A comparison must not count for a stage that this node could forget in a power
            # failure.
            yield Until(local.cluster.is_ring_saved, local.turn.now + ROOTS_S)
        partitions = local.shared_with(self.peer, self.only)
        self.figures.partitions_compared = len(partitions)
        mine, theirs = yield from self._compare_roots(partitions)
        if theirs and local.replica.writes_disabled:
            yield from self._ask(DONE, False)
            raise ExchangeFailedError("this node may lack something, and stores no writes")
        if theirs:
            found = [partitions[number] for number in differing(unpack_hashes(mine), unpack_hashes(theirs))]
            self.figures.partitions_differed = len(found)
            for start in range(0, len(found), PARTITIONS_PER_RPC):
                yield from self._compare(found[start : start + PARTITIONS_PER_RPC])
            yield from self._repair()
            yield from self._repair_young()
        yield from self._ask(DONE, self.only is None and self.gives)

    def _ask[Argument, Answer](
        self, method: RpcMethod[Argument, Answer], argument: Argument
    ) -> Generator[Rpc, Any, Answer]:
        """Ask the other node, and count the bytes. Raises RpcFailedError."""
        if self.peer not in self._local.live.links:
            raise ExchangeFailedError("the link broke")
        self._asked_at = self._local.turn.now
        self._answer_bytes = 0

        def decode_and_measure(body: bytes) -> tuple[Answer]:
            # Wrap the answer in a tuple, so that hashes that begin like an error reply are not mistaken for one.
            self._answer_bytes = len(body)
            return (method.decode_answer(body),)

        step = method.to([self.peer], argument)
        step.decode = decode_and_measure
        answer: tuple[Answer] = yield from self._backoff.ask(step)
        self.figures.exchange_bytes += len(step.argument) + self._answer_bytes
        return answer[0]

    def _rest(self, size: int, *, is_prompt: bool = True) -> Generator[Step, Any]:
        if self._is_move:
            return self._local.background.rest_in_move(size, since=self._asked_at)
        return self._local.background.rest(size, since=self._asked_at, is_prompt=is_prompt)

    def _compare_roots(self, partitions: Sequence[int]) -> Generator[Any, Any, tuple[bytes, bytes]]:
        """Return the roots of both sides; b"" for the other side if they are equal."""
        local = self._local
        give_up_at = self._local.turn.now + ROOTS_S
        while True:
            mine, self.epoch = local.packed_roots(partitions), local.table.ring.epoch
            try:
                theirs = yield from self._ask(ROOTS, RootsRequest(local.table.ring.epoch, digest(mine), self.only))
            except RpcFailedError as error:
                if error.answer != NOT_YET or self._local.turn.now >= give_up_at:
                    raise
            else:
                self.has_begun = True
                return mine, theirs

    def _compare(self, partitions: Sequence[int]) -> Generator[Any, Any]:
        """Compare the leaves of some partitions, then the keys of the leaves that differ."""
        answer = yield from self._ask(LEAVES, list(partitions))
        if len(answer) != len(partitions):
            raise ExchangeFailedError("it has sent the leaves of other partitions")
        yield from self._rest(self._answer_bytes)
        trees = self._local.store.trees
        leaves: list[Leaf] = []
        for partition, theirs in zip(partitions, answer, strict=True):
            numbers = differing(trees.leaves(partition), unpack_hashes(theirs))
            if numbers and numbers[-1] >> trees.leaf_bits:
                raise ExchangeFailedError("it has sent too many leaves")
            leaves += [(partition, number) for number in numbers]
        while leaves:
            leaves = yield from self._compare_keys(leaves)
        self.figures.partitions_repaired += len(partitions)

    def _compare_keys(self, leaves: list[Leaf]) -> Generator[Any, Any, list[Leaf]]:
        """Compare the keys of some leaves. Returns the leaves that the answer did not cover."""
        local = self._local
        listings = yield from self._ask(KEYS, leaves[: self._pace * LEAVES_PER_RPC])
        if not 0 < len(listings) <= len(leaves):
            raise ExchangeFailedError("it has sent the keys of other leaves")
        compared, clock = 0, local.coordinator.clock.last
        unread = iter(listings)
        for number, portion in enumerate(local.portions(leaves[: len(listings)])):
            if number and not self._is_move:
                yield from local.background.step()
            began = local.turn.now
            read = yield from local.read_portion(portion)
            for rows in read:
                listing = next(unread)
                compared += max(len(rows), len(listing.keys))
                for found in differences(rows, listing):
                    (self._young if found.is_young(clock) else self._found).append(found)
            if self._is_move:
                yield from local.background.rest_in_move(
                    _reading_cost_bytes(read), since=began, is_limited=False, takes_turns=True
                )
        self.figures.keys_compared += compared
        if self._is_move:
            # Both sides have paused after each of their steps, so only `handoff-rate-max` remains to be enforced.
            self._asked_at = local.turn.now
        yield from self._rest(self._answer_bytes + compared * KEY_COST_BYTES, is_prompt=False)
        if len(self._found) >= self._pace * OFFERS_PER_RPC:
            yield from self._repair()
        if len(self._young) >= YOUNG_KEYS_MAX:
            yield from self._repair_young()
        return leaves[len(listings) :]

    def _repair_young(self) -> Generator[Any, Any]:
        """Wait until the writes in flight have arrived, and then repair the recently written keys that still differ."""
        if self._young:
            yield Rest(self._local.turn.now + YOUNG_MS / 1000)
            self._found, self._young = self._young, []
            yield from self._repair()

    def _repair(self) -> Generator[Any, Any]:
        """Exchange the records of the keys that were found to differ."""
        while self._found:
            found = self._found[:OFFERS_PER_RPC]
            del found[len(self._local.load_queue.pieces([each.key for each in found])[0]) :]
            yield from self._local.wait_for_room(until=self._local.turn.now + ROOM_S)
            # Keys that this node lacks are not loaded, so that their records can go straight to the tables.
            used, offers = yield from self._local.when_loaded(
                [each.key for each in found if each.mine], partial(self._offers, found)
            )
            del self._found[:used]
            while offers:
                offers = yield from self._send(offers)
        while self._large:
            key, _ = self._large.popitem()
            yield from sync_collection(self._local, self.peer, key, gives=self.gives)
            self.figures.keys_repaired += 1

    def _offers(self, found: list[Difference]) -> tuple[int, list[Offer]]:
        """Return how many of these differences fit into a message, and the offers for them."""
        offers: list[Offer] = []
        size = used = 0
        for difference in found:
            if size >= REPLY_BYTES_MAX:
                break
            used += 1
            if travels_in_pieces(self._local.store, difference.key):
                self._large[difference.key] = None
                continue
            offer = offer_of(difference, self._local.store.get_whole(difference.key), gives=self.gives)
            if offer is not None and is_sendable(self._local.turn, self.peer, offer.key, offer.record):
                offers.append(offer)
                size += len(offer.key) + len(offer.record)
        return used, offers

    def _send(self, offers: list[Offer]) -> Generator[Any, Any, list[Offer]]:
        """Send offers and merge the records that come back. Returns the offers that the answer did not cover."""
        reply = yield from self._ask(MEET, offers)
        check_pairs(reply.pairs, wall_ms=self._local.turn.wall_ms)
        if not 0 < reply.done <= len(offers):
            raise ExchangeFailedError("it has answered offers that it was not sent")
        self.figures.keys_given += reply.taken
        self.figures.keys_repaired += len(reply.pairs) >> 1
        self._large |= dict.fromkeys(reply.large)
        if pairs := self._local.take_new(self._local.replica.held_among(reply.pairs)):
            left = yield from self._local.when_loaded(pairs[::2], partial(self._take, pairs))
            # Send each record only once. A hot key would differ again every time.
            given = {offer.key for offer in offers if offer.record}
            self._found += [each for each in left if each.key not in given]
        size = self._answer_bytes + sum(len(offer.record) for offer in offers[: reply.done])
        yield from self._rest(size + (reply.done * OFFER_COST_BYTES if self._is_move else 0))
        return offers[reply.done :]

    def _take(self, pairs: list[bytes]) -> list[Difference]:
        """Merge records of the other node. Returns the keys that still differ."""
        # The number of replicas may have changed since the comparison.
        taken, get = self._local.replica.held_among(pairs), self._local.store.get
        self._local.replica.take_repaired(taken)
        left = [still_differs(key, get(key), record) for key, record in zip(taken[::2], taken[1::2], strict=True)]
        return [each for each in left if each is not None] if self.gives else []


class ExchangeServer:
    """The answering side of an exchange. It serves one peer at a time."""

    def __init__(
        self,
        local: LocalNode,
        *,
        is_busy_for: Callable[[NodeId], bool],
        on_complete: Callable[[NodeId, int], None],
        figures: ExchangeStats,
    ) -> None:
        """`is_busy_for` returns whether an exchange that this node has started takes priority over a peer's.

        `figures` counts what the RPCs repair. `on_complete` is called with the other node, and with the epoch of the
        ring when the exchange began.
        """
        self._local = local
        self._is_busy_for = is_busy_for
        self._on_complete = on_complete
        self._figures = figures
        self._peer: NodeId | None = None
        """The node that asked last."""
        self._asked_at = 0.0
        self._epoch = 0
        self._look: int | None = None
        """The round of `tree_changes` up to which the trees must be updated before the roots are sent. Waiting for
        later changes too would never end."""

    def rpc_handlers(self) -> list[RpcHandler]:
        return [
            ROOTS.served_by(self._roots),
            LEAVES.served_by(self._leaves),
            KEYS.served_by(self._keys),
            MEET.served_by(self._offers),
            DONE.served_by(self._done),
        ]

    def _is_busy(self, source: NodeId) -> bool:
        now = self._local.turn.now
        is_over = now - self._asked_at >= SILENCE_S
        if self._is_busy_for(source) or (self._peer not in {None, source} and not is_over):
            return True
        if self._peer != source or is_over:
            self._look = None
        self._peer, self._asked_at = source, now
        return False

    def _roots(self, request: RpcRequest, wanted: RootsRequest) -> None:
        local = self._local
        if not local.may_merge_from(request.source) or local.store.trees.spoilt:
            request.answer(b"-ERR it lacks data, or its hash trees are being rebuilt\r\n")
        elif wanted.epoch != local.table.ring.epoch:
            request.answer(b"-ERR it has another ring\r\n")
        elif self._is_busy(request.source):
            request.answer(BUSY)
        else:
            self._local.operations.start(self._current_roots(request.source, wanted), on_done=request.answer)

    def _current_roots(self, source: NodeId, wanted: RootsRequest) -> Steps:
        local = self._local
        if self._look is None:
            self._look = local.store.tree_changes.rounds
        is_current = yield from local.follow_changes(look=self._look, until=local.turn.now + FOLLOW_S)
        self._asked_at = local.turn.now
        if not is_current or (local.cluster.ring.stage and not local.cluster.is_ring_saved()):
            return NOT_YET
        self._look = None
        self._epoch = wanted.epoch if wanted.epoch == local.table.ring.epoch else 0
        roots = local.packed_roots(local.shared_with(source, wanted.partition))
        return ROOTS.encode_answer(b"" if digest(roots) == wanted.digest else roots)

    def _leaves(self, request: RpcRequest, partitions: list[int]) -> None:
        local = self._local
        self._asked_at = local.turn.now
        count = local.store.layout.count
        if len(partitions) > PARTITIONS_PER_RPC or not all(0 <= partition < count for partition in partitions):
            request.answer(b"-ERR there are no such partitions\r\n")
            return
        request.answer(
            LEAVES.encode_answer([pack_hashes(local.store.trees.leaves(partition)) for partition in partitions])
        )

    def _keys(self, request: RpcRequest, leaves: list[Leaf]) -> None:
        store = self._local.store
        pace = self._local.pace_for(request.source)
        if not self._local.is_far(request.source) or request.source == self._peer:
            self._asked_at = self._local.turn.now
        partitions, count = store.layout.count, 1 << store.trees.leaf_bits
        if not leaves or not all(0 <= partition < partitions and 0 <= leaf < count for partition, leaf in leaves):
            request.answer(b"-ERR there are no such leaves\r\n")
            return
        listings = self._listings(leaves[: pace * LEAVES_PER_RPC], pace, is_move=_is_move(self._local, request.source))
        self._local.operations.start(listings, on_done=request.answer)

    def _listings(self, leaves: list[Leaf], pace: int, *, is_move: bool) -> Steps:
        local = self._local
        listings: list[Listing] = []
        size = keys_count = 0
        enough_at = local.turn.now + LISTING_S
        for portion in local.portions(leaves):
            if listings and not is_move:
                yield from local.background.step()
            began = local.turn.now
            read = yield from local.read_portion(portion)
            for rows in read:
                listing = listing_of(rows)
                listings.append(listing)
                keys_count += len(rows)
                size += len(listing.versions) + sum(map(len, listing.keys))
            if is_move:
                yield from local.background.rest_in_move(
                    _reading_cost_bytes(read), since=began, is_limited=False, takes_turns=True
                )
            is_full = size >= pace * REPLY_BYTES_MAX or keys_count >= pace * KEYS_PER_LISTING_MAX
            if is_full or local.turn.now >= enough_at:
                break
        return KEYS.encode_answer(listings)

    def _offers(self, request: RpcRequest, offers: list[Offer]) -> None:
        local = self._local
        self._asked_at = local.turn.now
        check_pairs(
            [word for offer in offers if offer.record for word in (offer.key, offer.record)], wall_ms=local.turn.wall_ms
        )
        has_no_room = local.replica.writes_disabled and any(offer.record for offer in offers)
        if has_no_room or not local.may_merge_from(request.source):
            request.answer(b"-ERR it lacks data or disk space\r\n")
            return
        self._local.operations.start(self._take_offers(request, offers))

    def _take_offers(self, request: RpcRequest, offers: list[Offer]) -> Steps:
        local = self._local
        if not _is_move(local, request.source):
            yield from local.background.step()
        yield from local.wait_for_room(until=local.turn.now + ROOM_S)
        # The answer says how many offers were dealt with, and the other node sends the rest again.
        offers = offers[: len(local.load_queue.pieces([offer.key for offer in offers])[0])]
        stored = self._take_new(offers)
        keys = [offer.key for offer in offers if offer.key not in stored]
        local.load_queue.when_loaded(keys, partial(self._merge_offers, request, offers, stored))
        return b""

    def _take_new(self, offers: list[Offer]) -> set[bytes]:
        """Write the offered records of keys that this node lacks straight to the tables. Returns those keys."""
        new = [word for offer in offers if offer.record and not offer.expected for word in (offer.key, offer.record)]
        new = self._local.replica.held_among(new)
        return set(new[::2]).difference(self._local.take_new(new)[::2])

    def _merge_offers(self, request: RpcRequest, offers: list[Offer], stored: set[bytes]) -> None:
        """Merge the offered records that are not `stored` yet, and answer with those that the other node lacks."""
        local = self._local
        store, holds, figures = local.store, local.replica.holds, self._figures
        lacking: list[bytes] = []
        large: list[bytes] = []
        taken: list[bytes] = []
        size = done = 0
        for offer in offers:
            if size >= REPLY_BYTES_MAX:
                break
            done += 1
            if offer.key in stored:
                continue
            key, record, partition = offer.key, offer.record, store.partition(offer.key)
            before = record_hash(key, store.get(key))
            if (before != offer.expected and is_plain(store.get(key))) or not holds[partition]:
                continue
            if travels_in_pieces(store, key):
                large.append(key)
                continue
            if record:
                store.merge(partition, key, record)
            after = store.get_whole(key)
            after_hash = record_hash(key, after)
            if after_hash != before:
                taken += (key, record)
            if after and after_hash != record_hash(key, record) and is_sendable(local.turn, request.source, key, after):
                lacking += (key, after)
                size += len(key) + len(after)
        local.log_writes(taken)
        local.replica.note_repaired(taken[::2])
        taken_count = len(stored) + (len(taken) >> 1)
        figures.keys_repaired += taken_count
        figures.keys_given += len(lacking) >> 1
        answer = MEET.encode_answer(OfferReply(lacking, done, taken_count, large))
        local.turn.when_logged(lambda: request.answer(answer))

    def _done(self, request: RpcRequest, is_whole: bool) -> None:  # noqa: FBT001
        # If another node has begun an exchange meanwhile, `_epoch` belongs to that exchange.
        if self._peer == request.source:
            self._peer = None
            if is_whole:
                self._on_complete(request.source, self._epoch)
        request.answer(b"+OK\r\n")
