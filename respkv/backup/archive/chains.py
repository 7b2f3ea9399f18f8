"""Lists the chains of an archive, and finds missing and foreign objects in them.

The names of pieces tell enough, so pieces are downloaded only if they overlap.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from respkv.backup.archive import layout
from respkv.backup.archive.layout import BASE, DIGEST, ID, INDEX, LOG, Base, ChainIndex, LogPiece, PieceName
from respkv.backup.archive.runs import Run, Sorted, row_of, sort_into_runs
from respkv.backup.archive.storage import Folder, Storage
from respkv.errors import DamageError
from respkv.ids import NodeId
from respkv.moments.notes import Clocks, NodeState

THREADS: Final = 8


class Fault(NamedTuple):
    """A damaged or missing object of the archive, or a foreign one, which respkv has not written there."""

    text: str
    first: int = 0
    last: int = 1 << 64
    """A restore of a moment between the stamps `first` and `last` may be affected."""


class Span(NamedTuple):
    """A base, and the pieces that follow it without a gap."""

    chain: Chain
    base: Base
    run: Run
    """The run can begin before the base."""

    @property
    def end(self) -> Clocks:
        """The last clock note of the span, which can restore only the moments before that note."""
        return self.run.clocks(-1)

    def has(self, moment: int) -> bool:
        return self.base.clocks.stamp <= moment < self.run.stamps[-1]

    def pieces(self, moment: int) -> Iterator[PieceName]:
        """Yield the pieces from the base up to the first note after a moment."""
        first = bisect_left(self.run.ends, self.base.position + 1)
        return self.run.names(first, bisect_right(self.run.stamps, moment, first) + 1)


@dataclass(eq=False)
class Chain:
    """What the listing and the index say about a chain."""

    path: str
    index: ChainIndex = field(default_factory=lambda: ChainIndex(0))
    runs: list[Run] = field(default_factory=list)
    spans: list[Span] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
    size_bytes: int = 0
    is_mixed: bool = False
    """Whether a node and a copy of its directory have both written into this chain."""

    @property
    def node(self) -> NodeId:
        return self.path.split("/")[1]

    @property
    def id(self) -> str:
        return self.path.split("/")[2]

    @property
    def reach(self) -> tuple[Clocks, Clocks] | None:
        """The clocks of the chain's first and last piece. Pieces before the first clock note do not count."""
        noted = [run for run in self.runs if run.stamps[-1]]
        return (noted[0].clocks(bisect_right(noted[0].stamps, 0)), noted[-1].clocks(-1)) if noted else None

    def standing_at(self, moment: int) -> NodeState | None:
        return next((each.state for each in reversed(self.index.standings) if each.clocks.stamp <= moment), None)


def clusters_in(storage: Storage) -> list[str]:
    """Return the ids of the clusters in the archive. Other folders, such as `lost+found`, are skipped."""
    return [name for name in storage.folders("") if ID.fullmatch(name)]


def chains_of(storage: Storage, cluster: str) -> Iterator[str]:
    for node in filter(ID.fullmatch, storage.folders(cluster)):
        yield from (f"{cluster}/{node}/{name}" for name in storage.folders(f"{cluster}/{node}") if ID.fullmatch(name))


def list_cluster(storage: Storage, cluster: str) -> tuple[list[Chain], list[Fault]]:
    """Return the chains of a cluster, and the faults that belong to no chain."""
    nodes = [f"{cluster}/{node}" for node in storage.folders(cluster) if ID.fullmatch(node)]
    faults = [
        _foreign(folder, name)
        for folder in (cluster, *nodes)
        for name in (
            *(listed.name for listed in storage.objects(folder)),
            *(name for name in storage.folders(folder) if not ID.fullmatch(name)),
        )
    ]
    # Listing a folder releases the GIL for each file, so several threads would only slow each other down.
    with ThreadPoolExecutor(1 if isinstance(storage, Folder) else THREADS) as threads:
        listings = list(threads.map(partial(_Listing, storage), chains_of(storage, cluster)))
        # A long listing takes a while. Without this step, the nodes that were listed first would seem to have stopped.
        list(threads.map(_Listing.add_new_pieces, listings))
        chains = list(threads.map(_checked_twice, listings))
    return chains, faults


def _foreign(folder: str, name: str) -> Fault:
    return Fault(f"{folder}/{name} is foreign: respkv writes no such name")


class _Listing:
    """The objects of one chain."""

    def __init__(self, storage: Storage, path: str) -> None:
        self.storage = storage
        self.path = path
        self._chain = chain = Chain(path)
        self._rows: list[bytes] = []
        self._last_piece = ""
        try:
            chain.index = layout.unpack(f"{path}/{INDEX}", storage.get(f"{path}/{INDEX}"), ChainIndex)
        except DamageError as error:
            chain.faults.append(Fault(str(error)))
        self.add_new_pieces()
        own, chunks = storage.objects(path), storage.objects(f"{path}/{BASE}")
        self._chunks = {listed.name for listed in chunks}
        self._has_others = bool(own or chunks)
        chain.size_bytes += sum(listed.size_bytes for listed in (*own, *chunks))
        chain.faults += [
            *(_foreign(path, listed.name) for listed in own if listed.name != INDEX),
            *(_foreign(f"{path}/{BASE}", listed.name) for listed in chunks if not DIGEST.fullmatch(listed.name)),
        ]

    def add_new_pieces(self) -> None:
        folder, chain = f"{self.path}/{LOG}", self._chain
        known = set(chain.faults)
        for name, size_bytes, _ in self.storage.names(folder, self._last_piece):
            if row := row_of(name):
                self._rows.append(row)
                self._last_piece = max(self._last_piece, name)
                chain.size_bytes += size_bytes
            elif (fault := _foreign(folder, name)) not in known:
                chain.faults.append(fault)

    def finish(self) -> Chain:
        if not self._has_others and not self._rows:
            # The chain is being created or deleted right now.
            return Chain(self.path)
        rows, self._rows = self._rows, []
        add_pieces(self._chain, sort_into_runs(rows, differ=self._differ), chunks=self._chunks)
        return self._chain

    def _differ(self, earlier: PieceName, later: PieceName) -> bool:
        """Return whether two overlapping pieces have different bytes at the same positions.

        A damaged piece counts as equal. A restore that needs the piece reports the damage.
        """
        try:
            first, second = (get_piece(self.storage, f"{self.path}/{LOG}/{name}") for name in (earlier, later))
        except DamageError:
            return False
        shared = first.data[second.start - first.start :][: len(second.data)]
        return not second.data.startswith(shared)


def _checked_twice(listing: _Listing) -> Chain:
    """Return the listed chain. List it again if it has faults: its node may have added or deleted objects meanwhile."""
    chain = listing.finish()
    return _Listing(listing.storage, listing.path).finish() if chain.faults else chain


def get_piece(storage: Storage, name: str) -> LogPiece:
    return layout.unpack(name, storage.get(name), LogPiece)


def add_pieces(chain: Chain, pieces: Sorted, *, chunks: AbstractSet[str]) -> None:
    """Fill in the runs, the spans and the faults of a chain whose index is loaded. Pure."""
    runs, bases = pieces.runs, chain.index.bases
    chain.runs, chain.is_mixed = runs, pieces.mixed_at is not None
    for base, following in zip(bases, [*bases[1:], None], strict=False):
        last = following.clocks.stamp if following else 1 << 64
        lacking = [f"{chain.path}/{BASE}/{chunk} is missing" for chunk in sorted(base.chunks() - chunks)]
        chain.faults += [Fault(text, base.clocks.stamp, last) for text in lacking]
        run = next((run for run in runs if run.starts[0] <= base.position <= run.ends[-1]), None)
        if run and not lacking:
            chain.spans.append(Span(chain, base, run))
        end, stamp = (run.ends[-1], run.stamps[-1]) if run else (base.position, base.clocks.stamp)
        resumed = next((later.starts[0] for later in runs if later.starts[0] > end), None)
        has_gap = run is None or (resumed is not None and (following is None or end < following.position))
        if has_gap and not chain.is_mixed:
            until = "on" if resumed is None else f"to {resumed}"
            chain.faults.append(
                Fault(f"{chain.path}/{LOG}: the pieces from position {end} {until} are missing", stamp, last)
            )
    if pieces.mixed_at is not None:
        first = max([run.stamps[-1] for run in runs if run.ends[-1] <= pieces.mixed_at], default=0)
        last = min([span.base.clocks.stamp for span in chain.spans if span.base.clocks.stamp > first], default=1 << 64)
        text = f"{chain.path}/{LOG}: the node and a copy of it have both written pieces from position {pieces.mixed_at}"
        chain.faults.append(Fault(text, first, last - 1))
