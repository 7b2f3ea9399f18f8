"""Reads one page of SCAN: the keys from a position on, in the order of partitions and hashes."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Any, Final

from respkv.commands.keys.listings import PIECE_ROWS_MAX, WINDOW_MAX, KeysAnswer
from respkv.commands.keys.partition_walk import Walk
from respkv.databases import shown
from respkv.storage.hash_trees import HASH_MAX
from respkv.transport.steps import Step

WINDOW_MIN: Final = 32
"""So many partitions are asked for if nothing is known of their sizes, or once the estimate has been too high."""
SCAN_KEYS_MAX: Final = 100_000
SCAN_BYTES_MAX: Final = 4 << 20
"""A page ends beyond these limits, whatever COUNT says."""
DEAD_ROWS_MAX: Final = 16_000
FILTERED_ROWS_MAX: Final = 2000
"""A page that has fewer than COUNT names looks at up to this many rows, because tombstones are rows too. The second
limit applies with MATCH or TYPE, where a replica does not tell them apart from the keys that it has filtered out."""


class Page:
    """The names that were found so far, and the position behind them."""

    def __init__(
        self,
        walk: Walk,
        partitions: Sequence[int],
        *,
        partition: int,
        first_hash: int,
        pass_barrier: Callable[[Iterable[int]], Generator[Step, Any]],
    ) -> None:
        """Begin at a position, or else at the next of the sorted `partitions`."""
        self._pass_barrier = pass_barrier
        self._passed: set[int] = set()
        """The groups whose barrier this page has passed."""
        self._walk = walk
        self._partitions = partitions
        self._index = bisect_left(partitions, partition)
        self._first_hash = first_hash if self._index < len(partitions) and partitions[self._index] == partition else 0
        self._looked_at = 0
        self._found_bytes = 0
        self.names: list[bytes] = []

    def position(self) -> tuple[int, int] | None:
        """Return the partition and the hash at which the next page begins, or None at the end."""
        return (self._partitions[self._index], self._first_hash) if self._index < len(self._partitions) else None

    def read(self, count: int) -> Generator[Step, Any]:
        """Find about `count` names."""
        wanted, window_min = min(count, SCAN_KEYS_MAX), 1
        rows_max = max(wanted, FILTERED_ROWS_MAX if self._walk.has_filter() else DEAD_ROWS_MAX)
        while self._index < len(self._partitions) and self._found_bytes < SCAN_BYTES_MAX:
            # Names are expected to be as frequent among the next rows as they were so far.
            expected = (wanted - len(self.names)) * (self._looked_at + 1) // (len(self.names) + 1)
            rows = min(expected, rows_max - self._looked_at)
            if rows <= 0:
                break
            if (yield from self._list_at_once(rows)):
                continue
            rows = min(rows, PIECE_ROWS_MAX)
            window = self._window(rows, window_min)
            if self._walk.context.cluster.ring.linearizable:
                window = yield from self._enter_groups(window)
            pieces = yield from self._walk.round(window, limit=rows)
            self._take(pieces, self._looked_at + rows)
            window_min = max(2 * window_min, WINDOW_MIN) if window_min < WINDOW_MAX else WINDOW_MAX

    def _list_at_once(self, rows: int) -> Generator[Step, Any, bool]:
        """Try to read on with one piece for many partitions. Returns whether that worked."""
        ring, partition = self._walk.context.cluster.ring, self._partitions[self._index]
        if ring.linearizable:
            if ring.group_of(partition) != ring.group_of(self._partitions[-1]):
                return False
            yield from self._enter_groups({partition: self._first_hash})
        piece = yield from self._walk.list_at_once(
            self._partitions, partition=partition, first_hash=self._first_hash, limit=rows
        )
        if piece is None:
            return False
        self._index = bisect_left(self._partitions, piece.partition)
        self._take([piece], self._looked_at + rows)
        return True

    def _enter_groups(self, window: dict[int, int]) -> Generator[Step, Any, dict[int, int]]:
        """Pass the barriers of the first groups in a window, and return the positions in these groups.

        A page should not depend on a shard that it does not reach. So a round reads one shard, or as many as the page
        has finished, which keeps the rounds few in a database that is nearly empty.
        """
        group_of = self._walk.context.cluster.ring.group_of
        groups = list(dict.fromkeys(map(group_of, window)))
        finished_count = len([group for group in self._passed if group < groups[0]])
        entered = groups[: max(finished_count, 1)]
        window = {partition: first for partition, first in window.items() if group_of(partition) in entered}
        yield from self._pass_barrier([partition for partition in window if group_of(partition) not in self._passed])
        self._passed.update(entered)
        return window

    def _window(self, rows: int, window_min: int) -> dict[int, int]:
        """Return the next positions that should have so many rows, judging by the partitions that this node holds."""
        context = self._walk.context
        store, holds = context.store, context.coordinator.table.holds
        positions: dict[int, int] = {}
        held_count = held_rows = 0
        for index in range(self._index, min(self._index + WINDOW_MAX, len(self._partitions))):
            partition = self._partitions[index]
            first_hash = positions[partition] = self._first_hash if index == self._index else 0
            if holds[partition]:
                size = store.size(partition)
                held_count += 1
                # Count only half of the expected rest of a partition. One more partition costs less than another round.
                held_rows += size * (HASH_MAX - first_hash) // HASH_MAX // 2 if first_hash else size
            is_enough = held_rows * len(positions) >= rows * held_count if held_count else len(positions) >= WINDOW_MIN
            if is_enough and len(positions) >= window_min:
                break
        return positions

    def _take(self, pieces: list[KeysAnswer], wanted: int) -> None:
        """The cursor can only stand at one place. So take the pieces up to the first partition that is not complete."""
        for piece in pieces:
            if piece.partition != self._partitions[self._index]:
                return
            for key in piece.keys:
                self.names.append(shown(key))
                self._found_bytes += len(key)
            self._looked_at += piece.looked_at
            if piece.next_hash is not None:
                self._first_hash = piece.next_hash
                return
            self._index, self._first_hash = self._index + 1, 0
            if self._looked_at >= wanted:
                return
