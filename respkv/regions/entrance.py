"""Receive the writes of other regions, and replicate them in this one. Pure.

This is the receiving side of replication between regions. `coordinator.relay` is the sending side.

Rule 1: a write from another region enters at the leader of its key, so that the leader is never behind its replicas.
The leader replicates the write with unchanged versions, and acknowledges it when W replicas have it.
Rule 2: a write is never forwarded to a third region. Each region gets a write from the node that coordinated it.
Rule 3: a delta is refused if it would replace an expired copy, or if it adds to a value that this node dropped on
expiry. The sender then stores a hint, which delivers the whole key.
Rule 4: a sender that cannot reach the leader sends to the next replica. That replica also passes the write to the
leader, because blocked commands wait there.
Rule 5: writes of a key that a long script has copied are held back until it ends, as if they were still in transit.
Otherwise each write would restart the script. They are not acknowledged meanwhile, so the sender keeps them, too.
Rule 6: hints and comparisons bring records of any age. `late_repairs` delivers them to the replicas that refuse old
writes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from functools import partial
from typing import Final

import msgspec

from respkv.coordinator.operations import Operations
from respkv.coordinator.replica import NOT_HELD, QUEUE_FULL, Replica, decode_pairs
from respkv.datatypes.packed import outlives
from respkv.errors import ClientError
from respkv.ids import NodeId
from respkv.repair.anti_entropy.far_exchange import OnStored
from respkv.transport import frames
from respkv.transport.steps import Steps, Until
from respkv.versions.records import VERSION_BYTES, expiry_of, floor_of, has_dropped_value, is_collection

TOO_OLD: Final = "a record may be older than a forgotten tombstone"
NEEDS_WHOLE: Final = "a key has expired here, so all of it is needed"
IN_SCRIPT: Final = "a long script uses a key"
HELD_BYTES_MAX: Final = 8 << 20
"""The limit for held-back writes (rule 5), which are all applied in one turn. Further writes are refused."""


class _Entering:
    """Tracks the replication of one message from a far node.

    Calls `on_end` once: when all of its write batches have a quorum, or when the first one fails.
    """

    def __init__(self, batches_count: int, on_end: OnStored) -> None:
        self._batches_left = batches_count
        self._on_end = on_end

    def written(self) -> None:
        self.end_part("")

    def failed(self, error: ClientError) -> None:
        self.end_part(str(error))

    def add_part(self) -> None:
        """Wait for one more call of `end_part`, unless a part has failed."""
        if self._batches_left:
            self._batches_left += 1

    def end_part(self, failure: str) -> None:
        if self._batches_left:
            self._batches_left = 0 if failure else self._batches_left - 1
            if not self._batches_left:
                self._on_end(failure)


def _ignore(_: object) -> None:
    """The callback for callers that do not need the result."""


def _without(pairs: list[bytes], keys: Collection[bytes]) -> list[bytes]:
    return [word for pair in zip(pairs[::2], pairs[1::2], strict=True) if pair[0] not in keys for word in pair]


class Entrance:
    """Handles the writes that other regions relay to this node."""

    def __init__(
        self,
        operations: Operations,
        replica: Replica,
        *,
        isolated: Collection[bytes],
        on_entering: Callable[[list[bytes]], None],
        on_entered: Callable[[list[bytes]], None],
    ) -> None:
        """`isolated` is a live view of the keys that long scripts have copied.

        `on_entering` is called with [key, record, ...] before this node merges them, and `on_entered` with their keys
        afterwards.
        """
        coordinator = self._coordinator = operations.coordinator
        self._operations = operations
        self._replica = replica
        self._turn = coordinator.turn
        self._store = coordinator.store
        self._load_queue = coordinator.load_queue
        self._isolated = isolated
        self._on_entering = on_entering
        self._on_entered = on_entered
        self._held: dict[bytes, list[tuple[NodeId, int, bytes]]] = {}
        """The messages that wait for each isolated key: the sender, the sequence and the body."""
        self._held_bytes = 0

    def on_write(self, peer: NodeId, sequence: int, body: bytes) -> None:
        self._receive(peer, sequence, body, is_hinted=False)

    def on_hinted(self, peer: NodeId, sequence: int, body: bytes) -> None:
        self._receive(peer, sequence, body, is_hinted=True)

    def _receive(self, peer: NodeId, sequence: int, body: bytes, *, is_hinted: bool) -> None:
        pairs, load_queue = decode_pairs(body, wall_ms=self._turn.wall_ms), self._load_queue
        answer = partial(self._answer, peer, sequence)
        if load_queue.is_unneeded():
            self._enter(peer, sequence, pairs, answer, is_hinted=is_hinted)
        elif not load_queue.has_room_for(pairs[::2]):
            self._replica.refuse(peer, sequence, QUEUE_FULL)
        elif is_hinted:
            self._enter_in_pieces(peer, sequence, pairs, size=len(body))
        else:
            load_queue.when_loaded(
                pairs[::2], lambda: self._enter(peer, sequence, pairs, answer, is_hinted=False), len(body)
            )

    def _enter_in_pieces(self, peer: NodeId, sequence: int, pairs: list[bytes], *, size: int) -> None:
        """Enter hinted records a few at a time, because a short message can replace many long values.

        The message is acknowledged only if all pieces are stored.
        """
        # Each piece adds a part. The first one stands for the pieces that are still to come.
        entering = _Entering(1, partial(self._answer, peer, sequence))

        def enter(start: int, end: int) -> None:
            entering.add_part()
            self._enter(peer, sequence, pairs[2 * start : 2 * end], entering.end_part, is_hinted=True)

        self._load_queue.in_pieces(pairs[::2], enter, then=partial(entering.end_part, ""), size=size)

    def _enter(self, peer: NodeId, sequence: int, pairs: list[bytes], on_end: OnStored, *, is_hinted: bool) -> None:
        """Store the records of a message and call `on_end`, unless the message is refused or held back."""
        replica, keys, layout = self._replica, pairs[::2], self._store.layout
        partitions = [layout.partition(key) for key in keys]
        if reason := self._refusal(peer, pairs, partitions, is_hinted=is_hinted):
            replica.refuse(peer, sequence, reason)
            return
        outliving = self._outliving(pairs, partitions)
        if is_hinted:
            replica.gave_way_count += len(outliving)
        elif outliving:
            replica.refuse(peer, sequence, NEEDS_WHOLE)
            self.spread(_without(pairs, outliving.union(self._isolated)))
            return
        if self._isolated and (isolated := [key for key in keys if key in self._isolated]):
            self._hold_back(isolated[0], peer, sequence, pairs, is_hinted=is_hinted)
            return
        if peer not in self._coordinator.table.near:
            self._tell_leaders(partitions, pairs)
        self._write(partitions, pairs, on_end)

    def _hold_back(self, key: bytes, peer: NodeId, sequence: int, pairs: list[bytes], *, is_hinted: bool) -> None:
        """Hold a message back until a long script releases `key`. Records of keys that are not isolated enter now."""
        if others := _without(pairs, self._isolated):
            self.spread(others)
        body = msgspec.msgpack.encode(pairs)
        # Nothing checks whether a hinted record is too old, so it must not wait here.
        if is_hinted or self._held_bytes + len(body) > HELD_BYTES_MAX:
            self._replica.refuse(peer, sequence, IN_SCRIPT)
            return
        self._held_bytes += len(body)
        if key in self._held:
            self._held[key].append((peer, sequence, body))
        else:
            self._held[key] = [(peer, sequence, body)]
            self._operations.start(self._enter_after_script(key), on_done=_ignore)

    def _enter_after_script(self, key: bytes) -> Steps:
        yield Until(lambda: key not in self._isolated, math.inf)
        for peer, sequence, body in self._held.pop(key):
            self._held_bytes -= len(body)
            self.on_write(peer, sequence, body)
        return b""

    def _answer(self, peer: NodeId, sequence: int, failure: str) -> None:
        if failure:
            self._replica.refuse(peer, sequence, failure)
        else:
            self._replica.acknowledge(peer, sequence)

    def _write(self, partitions: list[int], pairs: list[bytes], on_end: OnStored) -> None:
        self._on_entering(pairs)
        batches = self._coordinator.writes.enter(partitions, pairs)
        entering = _Entering(len(batches), on_end)
        for batch in batches:
            batch.operations.append(entering)
        if not batches:
            self._turn.when_logged(partial(on_end, ""))
        self._on_entered(pairs[::2])

    def _tell_leaders(self, partitions: list[int], pairs: list[bytes]) -> None:
        """Forward records to their leaders if the sender has wrongly treated this node as the leader (rule 4)."""
        turn, table, me = self._turn, self._coordinator.table, self._coordinator.me
        shares: dict[NodeId, list[bytes]] = {}
        for index, partition in enumerate(partitions):
            leader = table.first_live[partition]
            if leader != me and not table.routes[partition].is_linearizable:
                shares.setdefault(leader, []).extend(pairs[2 * index : 2 * index + 2])
        for leader, share in shares.items():
            if turn.fits(leader, body := msgspec.msgpack.encode(share)):
                turn.post(leader, frames.RELAY_HINTED, turn.next_sequence(), body)

    def _refusal(self, peer: NodeId, pairs: list[bytes], partitions: list[int], *, is_hinted: bool) -> str:
        replica, holds = self._replica, self._coordinator.table.holds
        for partition in partitions:
            if not holds[partition]:
                return NOT_HELD
        if is_hinted and peer in replica.distrusted:
            return replica.refusal(peer, pairs[::2])
        if not is_hinted and replica.late(pairs):
            return TOO_OLD
        return replica.refusal_to_store(pairs) if replica.writes_disabled else ""

    def _outliving(self, pairs: list[bytes], partitions: list[int]) -> set[bytes]:
        """Return the keys whose deltas must be refused because this node's copy has expired (rule 3).

        Also count the expired records that the merge will discard.
        """
        store = self._store
        found: set[bytes] = set()
        for index, partition in enumerate(partitions):
            key, record = pairs[2 * index], pairs[2 * index + 1]
            if is_collection(record):
                held = store.held(partition, key)
                may_lack_value = has_dropped_value(held) and expiry_of(held) is not None
                if outlives(record, held) or (may_lack_value and floor_of(record) < held[:VERSION_BYTES]):
                    found.add(key)
                elif outlives(held, record):
                    # The merge ignores the expired record, but the other region may still cancel its expiry.
                    self._replica.gave_way_count += 1
        return found

    def spread(self, pairs: list[bytes], on_end: OnStored = _ignore) -> None:
        """Merge and replicate [key, record, ...] from a far node, without the checks of `on_write`.

        This node must be a replica of the keys, and have them in memory.
        """
        partitions = [self._store.layout.partition(key) for key in pairs[::2]]
        holds = self._coordinator.table.holds
        assert all(holds[partition] for partition in partitions), "rule 1: writes enter at a replica"
        self._tell_leaders(partitions, pairs)
        self._write(partitions, pairs, on_end)
