"""Answer what other nodes ask about the keys on this node. Pure.

A node answers for the partitions that it holds, and not while it is being rebuilt.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence

import msgspec

from respkv.commands.partition_walk import PIECE_BYTES_MAX, PIECE_ROWS_MAX, Piece, ScanRequest
from respkv.commands.respkv_commands import KeyState
from respkv.errors import ClientError, PeerProtocolError
from respkv.repair.local_node import LocalNode
from respkv.repair.rows import Rows
from respkv.resp.glob import matches
from respkv.storage.hash_trees import HASH_MAX
from respkv.transport import border
from respkv.transport.steps import Call, Steps
from respkv.versions.records import STRING, is_collection, is_visible, kind_of

RANDOM_ROWS = 16
_decode_request = border.reader(ScanRequest)
_decode_partitions = border.reader(list[int])
_encode = msgspec.msgpack.Encoder().encode


class Scans:
    """Serves the calls "count", "scan", "random" and "key"."""

    def __init__(self, local: LocalNode, *, rng: random.Random) -> None:
        self._local = local
        self._rng = rng

    def table(self) -> dict[str, Callable[[Call], None]]:
        return {"count": self._count, "scan": self._scan, "random": self._random, "key": self._key}

    def _count(self, call: Call) -> None:
        """Return the number of live keys in some partitions."""
        partitions = _decode_partitions(call.argument)
        self._check_held(partitions)
        live = self._local.store.census.live
        call.answer(b"%d" % sum(live[partition] for partition in partitions))

    def _scan(self, call: Call) -> None:
        """Return keys of some partitions, for `commands.partition_walk`."""
        request = _decode_request(call.argument)
        if not all(0 <= first_hash <= HASH_MAX for _, first_hash in request.positions):
            raise PeerProtocolError("a hash of more than 64 bits")
        if request.pattern is not None:
            # Raise the error for an invalid pattern here, and not later, when rows arrive from the tables.
            matches(request.pattern, b"-")
        self._check_held([partition for partition, _ in request.positions])
        self._local.operations.start(self._find_keys(request), on_done=call.answer)

    def _find_keys(self, request: ScanRequest) -> Steps:
        pieces: list[Piece] = []
        rows_left, bytes_left = min(request.limit, PIECE_ROWS_MAX), PIECE_BYTES_MAX
        for partition, first_hash in request.positions:
            if rows_left <= 0 or bytes_left <= 0:
                break
            rows, next_hash = yield from self._local.rows.fetch(partition, first_hash, rows_left)
            keys = self._visible(rows, request.kind)
            if request.pattern is not None:
                keys = [key for key in keys if matches(request.pattern, key)]
            pieces.append(Piece(partition, next_hash, len(rows), keys))
            rows_left -= len(rows)
            bytes_left -= sum(map(len, keys))
        return _encode(pieces)

    def _random(self, call: Call) -> None:
        """Return a list with a random key of some partitions. It is empty if none was found."""
        partitions = _decode_partitions(call.argument)
        self._check_held(partitions)
        self._local.operations.start(self._find_random_key(partitions), on_done=call.answer)

    def _find_random_key(self, partitions: Sequence[int]) -> Steps:
        live, rng = self._local.store.census.live, self._rng
        filled = [partition for partition in partitions if live[partition] > 0]
        if filled:
            partition = rng.choices(filled, weights=[live[number] for number in filled])[0]
            # A random hash may be behind the last key.
            for first_hash in (rng.getrandbits(64), 0):
                rows, _ = yield from self._local.rows.fetch(partition, first_hash, RANDOM_ROWS)
                if keys := self._visible(rows):
                    return _encode([rng.choice(keys)])
        return _encode([])

    def _visible(self, rows: Rows, kind: int = 0) -> list[bytes]:
        wall_ms = self._local.turn.wall_ms
        return [key for key, record in rows if is_visible(record, wall_ms) and (not kind or kind_of(record) == kind)]

    def _key(self, call: Call) -> None:
        """Return the record and the hints of a key, for RESPKV KEY."""
        key = call.argument

        def answer() -> None:
            owners = [owner for owner, rows in self._local.hints.rows.items() if key in rows]
            store = self._local.store
            record = store.get(key)
            size = None
            if is_collection(record):
                collection = store.open(store.partition(key), key)
                size = collection.count() if kind_of(record) != STRING else len(collection.string() or b"")
            call.answer(_encode(KeyState(record, owners, size)))

        self._local.parking.when_loaded([key], answer)

    def _check_held(self, partitions: Sequence[int]) -> None:
        holds = self._local.replica.holds
        if self._local.replica.rebuilding:
            raise ClientError("this node is being rebuilt")
        if len(partitions) > len(holds) or not all(0 <= partition < len(holds) and holds[partition] for partition in partitions):
            raise ClientError("this node does not hold all of these partitions")
