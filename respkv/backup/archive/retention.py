"""Deletes from an archive what is older than `archive-retention`.

Each node deletes old bases and log pieces while it uploads new ones. A wrong deletion cannot be undone, so the rules
below guard against wrong clocks and incomplete listings.

Rule 1: An object is old only if both the storage's clock and the node's say so. One wrong clock deletes nothing.
Rule 2: An object is removed from the index before it is deleted, unless the storage refuses the new index.
Rule 3: A node keeps its newest base, and never touches the archive of another cluster.
Rule 4: A listing may lack objects. Nothing is deleted only because something else is not listed.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from respkv.backup.archive import layout
from respkv.backup.archive.chains import chains_of
from respkv.backup.archive.layout import (
    BASE,
    DIGEST,
    INDEX,
    LOG,
    Base,
    ChainIndex,
    LaterFormatError,
    PieceName,
    parse_piece_name,
)
from respkv.backup.archive.shipping import Place, Uploader, give_up_chain
from respkv.backup.archive.storage import Listed, Storage, StorageUnreachableError
from respkv.errors import DamageError
from respkv.placement.decoding import decode_ring

DELETIONS_MAX: Final = 1000
"""How many objects are deleted at once. This limits the names in memory."""


class NodeClocks(NamedTuple):
    """The present time on this machine."""

    monotonic_s: float
    wall_s: float


class _ChainTotals:
    """Totals from one pass over the pieces of a chain. Their memory does not grow with the number of pieces."""

    def __init__(self, storage: Storage, chain: str, index: ChainIndex) -> None:
        positions = [base.position for base in index.bases]
        self.newest_s = -math.inf
        self.end = 0
        self.first_end = math.inf
        self.oldest_s = [math.inf] * (len(positions) + 1)
        """The time of the oldest piece before the first base, and then of the oldest piece after each base."""
        self.tail_bytes = 0
        """The size of the pieces that the newest base does not need."""
        for name, listed in _pieces(storage, chain):
            self.newest_s, self.end = max(self.newest_s, listed.modified_s), max(self.end, name.end)
            self.first_end = min(self.first_end, name.end)
            slot = bisect_left(positions, name.end)
            self.oldest_s[slot] = min(self.oldest_s[slot], _time_of(name, listed))
            if positions and name.start > positions[-1]:
                self.tail_bytes += listed.size_bytes


class Retention:
    """Applies the retention for one node. Methods raise StorageUnreachableError. No base may be added meanwhile."""

    def __init__(self, storage: Storage, place: Place, *, retention_s: int, clocks: Callable[[], NodeClocks]) -> None:
        self._storage = storage
        self._place = place
        self._retention_s = retention_s
        self._clocks = clocks
        self._storage_ahead_s = -math.inf
        """The storage's clock is at least this far ahead of this machine's monotonic clock."""

    def delete_old(self, uploader: Uploader) -> None:
        """Shorten the node's current chain, and delete the chains that ended long ago."""
        totals, _ = self._shorten_own(uploader, is_full=False)
        if uploader.index.bases:
            # While this node cannot write to the storage, other nodes may be unable to as well. So the age of their
            # chains is measured against this node's newest piece.
            now_s = min(totals.newest_s, self._clocks().wall_s)
            for chain in chains_of(self._storage, self._place.cluster):
                if chain != uploader.chain:
                    self._delete_if_ended(chain, now_s=self._now_s() if self._is_own(chain) else now_s)

    def make_room(self, uploader: Uploader | None) -> None:
        """Delete everything that has expired from a full storage.

        `uploader` is None if the storage had no room to begin a chain. Raises DamageError if the uploader's chain had
        to be given up.
        """
        chains = [
            each for each in chains_of(self._storage, self._place.cluster) if not uploader or each != uploader.chain
        ]
        indexes = {chain: index for chain in filter(self._is_own, chains) if (index := self._last_index_of(chain))}
        deleted_count = sum(self._shorten_ended(chain, index) for chain, index in indexes.items())
        totals = None
        if uploader:
            totals, count = self._shorten_own(uploader, is_full=True)
            deleted_count, indexes[uploader.chain] = deleted_count + count, uploader.index
        with_bases = [chain for chain, index in indexes.items() if index.bases]
        newest = max(with_bases, key=lambda chain: indexes[chain].bases[-1].clocks, default=None)
        rings = [decode_ring(each.state.ring) for each in indexes[newest].standings[-1:]] if newest else []
        members = {member.node for ring in rings for member in ring.members}
        for chain in chains:
            if chain != newest and (chain in indexes or (members and chain.split("/")[1] not in members)):
                deleted_count += self._delete_if_ended(chain, now_s=self._now_s())
        if uploader and totals and not deleted_count:
            self._end_if_stuck(uploader, totals)

    def _is_own(self, chain: str) -> bool:
        return chain.split("/")[1] == self._place.node

    def _totals_of(self, chain: str, index: ChainIndex) -> _ChainTotals:
        totals = _ChainTotals(self._storage, chain, index)
        self._storage_ahead_s = max(self._storage_ahead_s, totals.newest_s - self._clocks().monotonic_s)
        return totals

    def _now_s(self) -> float:
        """Return the present time by the storage's clock or the node's, whichever is earlier.

        The storage's time is estimated from its newest object, so it advances even while nothing can be stored.
        """
        clocks = self._clocks()
        return min(clocks.monotonic_s + self._storage_ahead_s, clocks.wall_s)

    def _is_old(self, time_s: float) -> bool:
        return time_s <= self._now_s() - self._retention_s

    def _shorten_own(self, uploader: Uploader, *, is_full: bool) -> tuple[_ChainTotals, int]:
        """Shorten the uploader's chain. Returns its totals, and how many objects were deleted.

        Recent chunks of an unfinished base are kept for the next try, unless `is_full`.
        """
        chain, before = uploader.chain, uploader.index
        totals = self._totals_of(chain, before)
        if is_full and totals.end and totals.oldest_s[-1] == math.inf:
            # The storage has refused every piece after the newest base. That base is as old as the piece before it.
            totals.oldest_s[-1] = totals.newest_s
        if (first := self._first_base(before, totals)) and first is not before.bases[0]:
            uploader.shorten_index(partial(_beginning_with, first))
        if is_refused := uploader.index.bases != before.bases:
            with suppress(StorageUnreachableError):
                uploader.change_index(lambda index: index)
                is_refused = False
        needed = _chunks_of(uploader.index)

        def is_unneeded(chunk: Listed) -> bool:
            is_begun = not is_full and chunk.name in uploader.unnamed_chunks and not self._is_old(chunk.modified_s)
            if chunk.name in needed or is_begun:
                return False
            uploader.unnamed_chunks.discard(chunk.name)
            return True

        count = self._delete_before(chain, first, totals) + self._delete_chunks(chain, is_unneeded)
        if is_full and first is None:
            # No restore can use the log before the first base, and that log takes the room which the base needs.
            count += self._delete(f"{chain}/{LOG}/{each.name}" for _, each in _pieces(self._storage, chain))
        if is_refused:
            uploader.change_index(lambda index: index)
        return totals, count

    def _shorten_ended(self, chain: str, index: ChainIndex) -> int:
        """Shorten an earlier chain of this node, and return how many objects were deleted."""
        totals = self._totals_of(chain, index)
        first = self._first_base(index, totals)
        if first is None:
            return 0
        shorter, name = _beginning_with(first, index), f"{chain}/{INDEX}"
        if is_refused := shorter.bases != index.bases:
            with suppress(StorageUnreachableError):
                self._storage.put(name, layout.pack(shorter))
                is_refused = False
        unneeded = _chunks_of(index) - _chunks_of(shorter)
        count = self._delete_before(chain, first, totals)
        count += self._delete_chunks(chain, lambda chunk: chunk.name in unneeded)
        if not count and self._is_tail_in_the_way(chain, index, totals):
            count = self._delete_tail(chain, index)
        if is_refused:
            self._storage.put(name, layout.pack(shorter))
        return count

    def _first_base(self, index: ChainIndex, totals: _ChainTotals) -> Base | None:
        """Return the oldest base to keep: the one that restores the first second of the retention period."""
        old = [base for base, time_s in zip(index.bases, totals.oldest_s[1:], strict=True) if self._is_old(time_s)]
        return [None, *index.bases[:1], *old][-1]

    def _delete_before(self, chain: str, first: Base | None, totals: _ChainTotals) -> int:
        """Delete the pieces before the base `first`. If the chain has no base, delete its expired pieces."""
        if first and totals.first_end >= first.position:
            return 0
        # The piece that ends exactly at the base is kept: its name tells how far the base's copy of the log reaches.
        return self._delete(
            f"{chain}/{LOG}/{listed.name}"
            for name, listed in _pieces(self._storage, chain)
            if (name.end < first.position if first else self._is_old(_time_of(name, listed)))
        )

    def _delete_chunks(self, chain: str, is_unneeded: Callable[[Listed], bool]) -> int:
        chunks = (each for each in self._storage.names(f"{chain}/{BASE}") if DIGEST.fullmatch(each.name))
        return self._delete(f"{chain}/{BASE}/{each.name}" for each in chunks if is_unneeded(each))

    def _end_if_stuck(self, uploader: Uploader, totals: _ChainTotals) -> None:
        """Give up the chain if a full storage has deadlocked it.

        A new base needs the waiting log to be uploaded, and that log needs room which only a new base would free.
        """
        with uploader.paused():
            if totals.end >= uploader.progress.position and self._is_tail_in_the_way(
                uploader.chain, uploader.index, totals
            ):
                give_up_chain(uploader.directory)
                with suppress(StorageUnreachableError):
                    self._delete_tail(uploader.chain, uploader.index)
                raise DamageError("the storage has been full for longer than archive-retention")

    def _is_tail_in_the_way(self, chain: str, index: ChainIndex, totals: _ChainTotals) -> bool:
        """Return whether all pieces after the newest base have expired, and take at least as much room as that base."""
        if not index.bases or not self._is_old(totals.newest_s) or self._has_later_piece(chain, totals.end):
            return False
        needed = index.bases[-1].chunks()
        sizes = {each.name: each.size_bytes for each in self._storage.names(f"{chain}/{BASE}") if each.name in needed}
        return len(sizes) == len(needed) and totals.tail_bytes >= sum(sizes.values())

    def _delete_tail(self, chain: str, index: ChainIndex) -> int:
        position = index.bases[-1].position
        tail = (listed for name, listed in _pieces(self._storage, chain) if name.start > position)
        return self._delete(f"{chain}/{LOG}/{each.name}" for each in tail if self._is_old(each.modified_s))

    def _has_later_piece(self, chain: str, position: int) -> bool:
        """Return whether a piece starts at a position or later. It lists again, because a listing may end too early."""
        return any(parse_piece_name(each.name) for each in self._storage.names(f"{chain}/{LOG}", f"{position:020d}"))

    def _last_index_of(self, chain: str) -> ChainIndex | None:
        """Return the newest index of a chain, or None if it is damaged.

        An outdated index from a cache would lack the newest bases, and their objects would seem unneeded.
        """
        with suppress(DamageError):
            return layout.unpack(INDEX, self._storage.get_newest(f"{chain}/{INDEX}"), ChainIndex)
        return None

    def _index_of(self, chain: str) -> ChainIndex | None:
        """Return the index of a chain, an empty one if it is damaged, or None if a later release has written it."""
        try:
            return layout.unpack(INDEX, self._storage.get(f"{chain}/{INDEX}"), ChainIndex)
        except LaterFormatError:
            return None
        except DamageError:
            # Nothing can be restored from such a chain. Unless it is deleted, every restore reports it for ever.
            return ChainIndex(self._retention_s)

    def _delete_if_ended(self, chain: str, *, now_s: float) -> int:
        """Delete a chain whose newest object has expired, and return how many objects were deleted.

        For another node's chain, the longer of the two nodes' retention periods counts.
        """
        index, name = self._index_of(chain), f"{chain}/{INDEX}"
        if index is None:
            return 0
        limit_s = now_s - max(self._retention_s, 0 if self._is_own(chain) else index.retention_s)
        own = self._storage.objects(chain)
        is_index_old = bool(own) and all(each.modified_s < limit_s for each in own)
        # A running node replaces its index with each base, so most chains need not be listed.
        if index.bases and not is_index_old and not (own and self._is_own(chain)):
            return 0
        count, end = 0, 0
        for part in (BASE, LOG):
            for each in self._storage.names(f"{chain}/{part}"):
                if each.modified_s >= limit_s:
                    return 0
                count, end = count + 1, max(end, piece.end if (piece := parse_piece_name(each.name)) else 0)
        if not (count or is_index_old) or self._has_later_piece(chain, end):
            return 0
        if index.bases and not is_index_old and end < index.bases[-1].position:
            return 0
        with suppress(StorageUnreachableError):
            self._storage.put(name, layout.pack(ChainIndex(index.retention_s)))
        for folder in (f"{chain}/{BASE}", f"{chain}/{LOG}"):
            self._delete(f"{folder}/{each.name}" for each in self._storage.names(folder) if each.modified_s < limit_s)
        self._storage.delete([name])
        self._storage.end_chain(chain)
        return count + 1

    def _delete(self, names: Iterable[str]) -> int:
        count, rest = 0, iter(names)
        while batch := list(islice(rest, DELETIONS_MAX)):
            self._storage.delete(batch)
            count += len(batch)
        return count


def _pieces(storage: Storage, chain: str) -> Iterator[tuple[PieceName, Listed]]:
    return ((name, each) for each in storage.names(f"{chain}/{LOG}") if (name := parse_piece_name(each.name)))


def _time_of(name: PieceName, listed: Listed) -> float:
    return max(listed.modified_s, name.clocks.wall_ms / 1000)


def _chunks_of(index: ChainIndex) -> set[str]:
    return {chunk for base in index.bases for chunk in base.chunks()}


def _beginning_with(first: Base, index: ChainIndex) -> ChainIndex:
    stamp = first.clocks.stamp
    outdated = sum(each.clocks.stamp <= stamp for each in index.standings) - 1
    return replace(
        index,
        bases=index.bases[index.bases.index(first) :],
        standings=index.standings[max(outdated, 0) :],
        flushes=[flush for flush in index.flushes if flush.stamp > stamp],
    )
