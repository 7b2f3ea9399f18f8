"""Goes through the rows of partitions for the RPC "sift", which SCAN and KEYS send. Pure.

This is the replica's side. It filters keys by pattern and type, and returns a digest with which the coordinator sees
whether the replicas agree (see `commands.keys.listings`).

Rule 1: The pattern is applied first. A row that does not match costs nothing more.
Rule 2: The digest covers all matching rows, also those of deleted and expired keys and of other types. So replicas
with equal digests would give equal answers to "list".
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from xxhash import xxh64_intdigest

from respkv.background.rows import RowReader, Rows
from respkv.commands.keys.listings import PIECE_BYTES_MAX, PIECE_ROWS_MAX, Sifted, SiftRequest
from respkv.databases import shown
from respkv.resp.glob import longest_literal, matches
from respkv.storage.hash_trees import item_hash
from respkv.storage.store import Store
from respkv.transport.steps import Step
from respkv.transport.turn import Turn
from respkv.versions.records import is_visible, kind_of


class Sieve:
    """Answers one request."""

    def __init__(self, wanted: SiftRequest, *, store: Store, reader: RowReader, turn: Turn) -> None:
        self._store = store
        self._reader = reader
        self._turn = turn
        self._positions: list[tuple[int, int]] = wanted.positions
        self._named: set[int] = set(wanted.named)
        self._pattern: bytes | None = wanted.pattern
        self._literal = b"" if self._pattern is None else longest_literal(self._pattern)
        self._kind: int = wanted.kind
        self._rows_left: int = min(wanted.limit, PIECE_ROWS_MAX)
        self._bytes_left: int = PIECE_BYTES_MAX
        # The piece that is being built:
        self._is_named = False
        self._keys: list[bytes] = []
        self._digest = 0
        self._looked_at = 0

    def pieces(self) -> Generator[Step, Any, list[Sifted]]:
        """Return a piece of each partition, as far as the limits allow."""
        found: list[Sifted] = []
        for partition, first_hash in self._positions:
            if self._rows_left <= 0 or self._bytes_left <= 0:
                break
            piece = None if first_hash else self._whole(partition)
            if piece is None:
                scanned = yield from self._reader.fetch(partition, first_hash, self._rows_left)
                piece = self._part(partition, scanned[0], scanned[1])
            found.append(piece)
        return found

    def _whole(self, partition: int) -> Sifted | None:
        """Sift a partition if it is in memory and within the limit. Then only the keys that are named are sorted."""
        records = self._store.records(partition)
        if not self._store.residency.resident or len(records) > self._rows_left:
            return None
        flush_stamp = self._store.flush_stamps[partition]
        self._begin(partition)
        for key, record in records.items():
            if record and (not flush_stamp or record >= flush_stamp):
                self._add(key, record)
        if len(self._keys) > 1:
            self._keys.sort(key=xxh64_intdigest)
        return self._end(partition, None)

    def _part(self, partition: int, rows: Rows, next_hash: int | None) -> Sifted:
        self._begin(partition)
        for key, record in rows:
            self._add(key, record)
        return self._end(partition, next_hash)

    def _begin(self, partition: int) -> None:
        self._is_named = partition in self._named
        self._keys, self._digest, self._looked_at = [], 0, 0

    def _add(self, key: bytes, record: bytes) -> None:
        self._looked_at += 1
        pattern = self._pattern
        if pattern is None or (key.find(self._literal) >= 0 and matches(pattern, shown(key))):
            # As in the hash trees, the digest does not depend on the order of the rows.
            self._digest ^= item_hash(xxh64_intdigest(key), record)
            self._bytes_left -= len(key)
            if self._is_named and is_visible(record, self._turn.wall_ms) and self._has_kind(record):
                self._keys.append(key)

    def _has_kind(self, record: bytes) -> bool:
        return not self._kind or kind_of(record) == self._kind

    def _end(self, partition: int, next_hash: int | None) -> Sifted:
        self._rows_left -= self._looked_at
        return Sifted(partition, next_hash, self._looked_at, self._keys, self._digest)
