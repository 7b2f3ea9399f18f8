"""Lists the chains of an archive, and finds what is missing or foreign in them without reading their pieces."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from respkv.archive import layout
from respkv.archive.layout import BASE, DIGEST, ID, INDEX, LOG, Base, Index, PieceName, parse_piece_name
from respkv.archive.storage import Storage
from respkv.errors import DamageError
from respkv.ids import NodeId
from respkv.moments.notes import Clocks, NodeState

THREADS: Final = 8


class Fault(NamedTuple):
    """Something that is damaged, missing or foreign."""

    text: str
    first: int = 0
    last: int = 1 << 64
    """The moments between these stamps may lack something because of it."""


class Span(NamedTuple):
    """A base, and the pieces that follow it without a gap."""

    chain: Chain
    base: Base
    run: list[PieceName]
    """It can begin before the base."""

    @property
    def end(self) -> Clocks:
        """It has the moments before this stamp."""
        return self.run[-1].clocks

    def has(self, moment: int) -> bool:
        return self.base.clocks.stamp <= moment < self.end.stamp

    def pieces(self) -> list[PieceName]:
        """Return those behind the base."""
        return self.run[bisect_left(self.run, self.base.position + 1, key=lambda name: name.end) :]


@dataclass(eq=False)
class Chain:
    """What the listing and the index say about a chain."""

    path: str
    index: Index = field(default_factory=lambda: Index(0))
    pieces: list[PieceName] = field(default_factory=list)
    spans: list[Span] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
    size_bytes: int = 0

    @property
    def node(self) -> NodeId:
        return self.path.split("/")[1]

    def standing_at(self, moment: int) -> NodeState | None:
        return next((each.state for each in reversed(self.index.standings) if each.clocks.stamp <= moment), None)


def clusters_in(storage: Storage) -> list[str]:
    """Other things may be at the top, such as `lost+found`."""
    return [name for name in storage.folders("") if ID.fullmatch(name)]


def chains_of(storage: Storage, cluster: str) -> Iterator[str]:
    for node in filter(ID.fullmatch, storage.folders(cluster)):
        yield from (f"{cluster}/{node}/{name}" for name in storage.folders(f"{cluster}/{node}") if ID.fullmatch(name))


def list_cluster(storage: Storage, cluster: str) -> tuple[list[Chain], list[Fault]]:
    """Return the chains of a cluster, and all faults, which include those of the chains."""
    nodes = [f"{cluster}/{node}" for node in storage.folders(cluster) if ID.fullmatch(node)]
    faults = [
        _foreign(folder, name)
        for folder in (cluster, *nodes)
        for name in (
            *(listed.name for listed in storage.objects(folder)),
            *(name for name in storage.folders(folder) if not ID.fullmatch(name)),
        )
    ]
    with ThreadPoolExecutor(THREADS) as threads:
        chains = list(threads.map(partial(list_chain, storage), chains_of(storage, cluster)))
    return chains, [*faults, *(fault for chain in chains for fault in chain.faults)]


def list_chain(storage: Storage, path: str) -> Chain:
    """The node may add and delete objects meanwhile, so a fault counts only if a second look finds one, too."""
    chain = _list_chain(storage, path)
    return _list_chain(storage, path) if chain.faults else chain


def _foreign(folder: str, name: str) -> Fault:
    return Fault(f"{folder}/{name} is foreign: respkv writes no such name")


def _list_chain(storage: Storage, path: str) -> Chain:
    chain, name = Chain(path), f"{path}/{INDEX}"
    try:
        chain.index = layout.unpack(name, storage.get(name), Index)
    except DamageError as error:
        chain.faults.append(Fault(str(error)))
    own, log, chunks = (storage.objects(folder) for folder in (path, f"{path}/{LOG}", f"{path}/{BASE}"))
    if not own and not log and not chunks:
        # It is just being begun or deleted.
        return Chain(path)
    chain.size_bytes = sum(listed.size_bytes for listed in (*own, *log, *chunks))
    names = {listed.name: parse_piece_name(listed.name) for listed in log}
    chain.pieces = sorted(filter(None, names.values()))
    chain.faults += [
        *(_foreign(path, listed.name) for listed in own if listed.name != INDEX),
        *(_foreign(f"{path}/{LOG}", name) for name, parsed in names.items() if parsed is None),
        *(_foreign(f"{path}/{BASE}", listed.name) for listed in chunks if not DIGEST.fullmatch(listed.name)),
    ]
    _find_spans(chain, {listed.name for listed in chunks})
    return chain


def _runs_in(pieces: Iterable[PieceName]) -> list[list[PieceName]]:
    """Divide sorted pieces at the gaps, and leave out those that add nothing."""
    runs: list[list[PieceName]] = []
    for piece in pieces:
        if not runs or piece.start > runs[-1][-1].end:
            runs.append([piece])
        elif piece.end > runs[-1][-1].end:
            runs[-1].append(piece)
    return runs


def _find_spans(chain: Chain, chunks: set[str]) -> None:
    runs, bases = _runs_in(chain.pieces), chain.index.bases
    for base, following in zip(bases, [*bases[1:], None], strict=False):
        last = following.clocks.stamp if following else 1 << 64
        lacking = [f"{chain.path}/{BASE}/{chunk} is missing" for chunk in sorted(base.chunks() - chunks)]
        chain.faults += [Fault(text, base.clocks.stamp, last) for text in lacking]
        run = next((run for run in runs if run[0].start <= base.position <= run[-1].end), None)
        if run and not lacking:
            chain.spans.append(Span(chain, base, run))
        end, stamp = (run[-1].end, run[-1].clocks.stamp) if run else (base.position, base.clocks.stamp)
        resumed = next((later[0].start for later in runs if later[0].start > end), None)
        if run is None or (resumed is not None and (following is None or end < following.position)):
            until = "on" if resumed is None else f"to {resumed}"
            chain.faults.append(
                Fault(f"{chain.path}/{LOG}: the pieces from position {end} {until} are missing", stamp, last)
            )
