"""Lists the matching keys of some partitions when another node runs SCAN or KEYS (the `DIGEST_*` RPCs). Pure.

This is the replica's side. It filters keys by pattern and type, and returns a digest with which the coordinator sees
whether the replicas agree (see `commands.keys.listings`). A *row* is a key with its stored version and contents.

Rule 1: The pattern is applied first. A row that does not match costs nothing more.
Rule 2: The digest covers all matching rows, also those of deleted and expired keys and of other types. So replicas
with equal digests would give equal answers to `LIST_VERSIONS`.
"""

from __future__ import annotations

from collections.abc import Generator
from itertools import compress
from typing import Any

from xxhash import xxh64_intdigest

from respkv.background.rows import RowReader, Rows
from respkv.commands.keys.listings import (
    PIECE_BYTES_MAX,
    PIECE_ROWS_MAX,
    SPAN_ROWS_MAX,
    WINDOW_MAX,
    DigestedPartitions,
    DigestedPiece,
    PartitionsRequest,
    PiecesRequest,
    SpanRequest,
)
from respkv.databases import shown
from respkv.resp.glob import literal_ending, longest_literal, matches
from respkv.storage.hash_trees import item_hash
from respkv.storage.store import Store
from respkv.transport.steps import Step
from respkv.transport.turn import Turn
from respkv.versions.records import is_visible, kind_of


class Sieve:
    """Answers one request."""

    def __init__(
        self, wanted: PiecesRequest | SpanRequest | PartitionsRequest, *, store: Store, reader: RowReader, turn: Turn
    ) -> None:
        self._store = store
        self._reader = reader
        self._turn = turn
        self._pattern: bytes | None = wanted.pattern
        self._literal = b"" if self._pattern is None else longest_literal(self._pattern)
        self._ending = b"" if self._pattern is None else literal_ending(self._pattern)
        self._kind: int = wanted.kind
        self._rows_left: int = min(wanted.limit, PIECE_ROWS_MAX)
        self._bytes_left: int = PIECE_BYTES_MAX
        # The piece that is being built:
        self._is_named = False
        self._keys: list[bytes] = []
        self._digest = 0
        self._looked_at = 0

    def pieces(self, wanted: PiecesRequest) -> Generator[Step, Any, list[DigestedPiece]]:
        """Return a piece of each partition, as far as the limits allow."""
        found: list[DigestedPiece] = []
        named = set(wanted.named)
        for partition, first_hash in wanted.positions:
            if self._rows_left <= 0 or self._bytes_left <= 0:
                break
            self._is_named = partition in named
            self._keys, self._digest, self._looked_at = [], 0, 0
            next_hash: int | None = None
            if first_hash or not self._add_whole(partition, rows_max=self._rows_left):
                next_hash = yield from self._add_part(partition, first_hash)
            found.append(DigestedPiece(partition, next_hash, self._looked_at, self._keys, self._digest))
        return found

    def one_piece(self, wanted: SpanRequest) -> Generator[Step, Any, DigestedPiece]:
        """Return a single piece for consecutive partitions, as far as the limits allow."""
        partition: int = wanted.span.first
        end: int = wanted.span.end
        first_hash: int = wanted.first_hash
        if self._store.residency.resident:
            self._rows_left = min(wanted.limit, SPAN_ROWS_MAX)
        else:
            end = min(end, partition + WINDOW_MAX)
        self._is_named = wanted.is_named
        next_hash: int | None = None
        while True:
            if first_hash or not self._add_whole(partition, rows_max=self._rows_left):
                next_hash = yield from self._add_part(partition, first_hash)
            if next_hash is not None or partition + 1 >= end or self._rows_left <= 0 or self._bytes_left <= 0:
                return DigestedPiece(partition, next_hash, self._looked_at, self._keys, self._digest)
            partition, first_hash = self._next_to_read(partition + 1, end=end), 0

    def _next_to_read(self, first: int, *, end: int) -> int:
        """Return the first partition of a range that may have rows, or else its last one."""
        partitions = self._store.partitions
        if partitions[first] or not self._store.residency.resident:
            return first
        for partition in filter(partitions.__getitem__, range(first, end)):
            return partition
        return end - 1

    def whole_partitions(self, wanted: PartitionsRequest) -> DigestedPartitions:
        """Read partitions until the limits are reached, or one is too large. This never waits."""
        if not self._store.residency.resident:
            return DigestedPartitions([], [], {})
        partitions: list[int] = wanted.partitions
        limit: int = min(wanted.limit, SPAN_ROWS_MAX)
        named, count = set(wanted.named), len(partitions)
        looked_at, digests = [0] * count, [0] * count
        keys: dict[int, list[bytes]] = {}
        self._rows_left = limit
        for index in compress(range(count), map(self._store.partitions.__getitem__, partitions)):
            partition = partitions[index]
            self._is_named = partition in named
            self._keys, self._digest, self._looked_at = [], 0, 0
            if self._rows_left <= 0 or self._bytes_left <= 0 or not self._add_whole(partition, rows_max=limit):
                return DigestedPartitions(looked_at[:index], digests[:index], keys)
            looked_at[index], digests[index] = self._looked_at, self._digest
            if self._keys:
                keys[partition] = self._keys
        return DigestedPartitions(looked_at, digests, keys)

    def _add_whole(self, partition: int, *, rows_max: int) -> bool:
        """Read a partition if it is in memory and within the limit. Then only the keys that are named are sorted."""
        records = self._store.partitions[partition]
        if not self._store.residency.resident or len(records) > min(rows_max, PIECE_ROWS_MAX):
            return False
        if records:
            flush_stamp, start = self._store.flush_stamps[partition], len(self._keys)
            for key, record in records.items():
                if record and (not flush_stamp or record >= flush_stamp):
                    self._add(key, record)
            if len(self._keys) > start + 1:
                self._keys[start:] = sorted(self._keys[start:], key=xxh64_intdigest)
        return True

    def _add_part(self, partition: int, first_hash: int) -> Generator[Step, Any, int | None]:
        """Read the rows of a partition from a hash on. Returns the hash of the next piece, or None at the end."""
        scanned = yield from self._reader.fetch(partition, first_hash, min(self._rows_left, PIECE_ROWS_MAX))
        rows: Rows = scanned[0]
        for key, record in rows:
            self._add(key, record)
        return scanned[1]

    def _add(self, key: bytes, record: bytes) -> None:
        self._looked_at += 1
        self._rows_left -= 1
        pattern = self._pattern
        if pattern is None or (
            key.endswith(self._ending) and key.find(self._literal) >= 0 and matches(pattern, shown(key))
        ):
            # As in the hash trees, the digest does not depend on the order of the rows.
            self._digest ^= item_hash(xxh64_intdigest(key), record)
            self._bytes_left -= len(key)
            if self._is_named and is_visible(record, self._turn.wall_ms) and self._has_kind(record):
                self._keys.append(key)

    def _has_kind(self, record: bytes) -> bool:
        return not self._kind or kind_of(record) == self._kind
