"""Finds a point in time (a *moment*) in an archive, and merges the data that the nodes had then.

Each node has archived *bases*, which are copies of its tables, and its commit log. A base and the log up to the moment
give the node's *share*: a temporary file with its rows. The merged shares of all nodes are the *cut*.
"""

from __future__ import annotations

import struct
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import lru_cache, partial
from pathlib import Path
from shutil import disk_usage, rmtree
from typing import BinaryIO, Final

import msgspec

from respkv.backup.archive import reading, times
from respkv.backup.archive.chains import Chain, Fault, Span, list_cluster
from respkv.backup.archive.choice import SILENT_MS, Choice, Refusal, Request, choose
from respkv.backup.archive.storage import Storage
from respkv.backup.archive_words import explain, show_missing_archive, show_time
from respkv.backup.coverage import Coverage
from respkv.backup.cut import ConsistentCut, ShareRange, summary_of
from respkv.backup.replay import Place, find_place
from respkv.backup.share_file import build_share
from respkv.backup.shares import Summary
from respkv.client.units import show_bytes
from respkv.copying.interruptions import signals_as_interrupts
from respkv.copying.reporter import Reporter
from respkv.errors import DamageError, PeerProtocolError, RefusedError, StorageError
from respkv.ids import NodeId
from respkv.moments.notes import Clocks

NOTES_CACHED_MAX: Final = 32
RAGGED: Final = (
    "the archive also has writes of the next few seconds, but from too few nodes, so these are left out. "
    "`respkv archive URL` shows the later times, which you can give to --at"
)
CATCH_UP_LOOKS: Final = 3
"""How often the archive of a running cluster is listed again, until all its nodes have uploaded the latest writes."""
_RECORD: Final = struct.Struct(">BI")


class Archived:
    """What an archive holds of some clusters: the chain of bases and log pieces of each node, and the faults found."""

    def __init__(self, storage: Storage, reporter: Reporter, *clusters: str) -> None:
        self.storage = storage
        self.reporter = reporter
        self.chains: dict[str, list[Chain]] = {}
        self._strays: dict[str, list[Fault]] = {}
        for cluster in clusters:
            self._list(cluster)
        self._notes_of = lru_cache(NOTES_CACHED_MAX)(partial(reading.notes_of, storage))

    def _list(self, cluster: str) -> None:
        self.chains[cluster], self._strays[cluster] = list_cluster(self.storage, cluster)

    def faults_of(self, cluster: str, chains: Iterable[Chain]) -> list[Fault]:
        """Return the faults of some chains of a cluster, and those that belong to no chain."""
        return [*self._strays[cluster], *(fault for chain in chains for fault in chain.faults)]

    def choose(self, request: Request) -> Choice | Refusal:
        with readable():
            return choose(self.chains, request, self._notes_of)

    def demand(self, request: Request, *, needs_keys: bool = True) -> ArchivedMoment:
        """Return the requested moment, or raise RefusedError with the possible choices.

        Without `needs_keys`, it is no fault that some nodes have uploaded writes after that moment.
        """
        choice = self.choose(request)
        if isinstance(choice, Refusal):
            with readable():
                raise RefusedError("\n".join(explain(choice, request, self.chains)))
        if choice.is_ragged:
            choice = self._caught_up(choice, request) if needs_keys else choice._replace(is_ragged=False)
        return self._moment_of(choice, request)

    def _caught_up(self, choice: Choice, request: Request) -> Choice:
        """If the cluster still runs, wait for all nodes to upload the writes that some have, and return that moment."""
        end = _end_of(choice.chains)
        for _ in range(CATCH_UP_LOOKS if time.time_ns() // 1_000_000 - end.wall_ms < SILENT_MS else 0):
            with self.reporter.progress_bar("waiting for the nodes to upload their last writes"):
                time.sleep(times.LAG_MS / 2000)
                self._list(choice.cluster)
            later = self.choose(request._replace(cluster=choice.cluster))
            if isinstance(later, Choice) and later.clocks.stamp >= end.stamp:
                return later._replace(is_ragged=False)
        return choice

    def _moment_of(self, choice: Choice, request: Request) -> ArchivedMoment:
        # For `latest`, faults after the chosen moment are reported too, because they may hide a later moment.
        stamp, faults = choice.clocks.stamp, self.faults_of(choice.cluster, choice.chains)
        texts = [
            each.text for each in faults if stamp <= each.last and (each.first <= stamp or request.wall_ms is None)
        ]
        return ArchivedMoment(self, request, choice, [*texts, RAGGED] if choice.is_ragged else texts)


def _end_of(chains: Iterable[Chain]) -> Clocks:
    return max(span.end for chain in chains for span in chain.spans)


@contextmanager
def readable() -> Iterator[None]:
    try:
        yield
    except (msgspec.DecodeError, PeerProtocolError) as error:
        raise RefusedError(
            f"this release cannot read the archive, which a later one may have written: {error}"
        ) from None


@dataclass
class ArchivedMoment:
    """One moment of a cluster, and the faults and warnings that came up while it was read."""

    archived: Archived
    request: Request
    choice: Choice
    faults: list[str] = field(default_factory=list)
    """Each of them makes the exit code 1."""
    warnings: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        return f"cluster {self.choice.cluster[:8]} at {show_time(self.choice.clocks.wall_ms)}"

    @contextmanager
    def merged(self, *, has_rows: bool = True) -> Iterator[tuple[ConsistentCut, Path]]:
        """Yield the cut, and a temporary folder. Without `has_rows`, the cut only has the ring and the config."""
        try:
            with signals_as_interrupts(), tempfile.TemporaryDirectory(prefix="respkv-") as name, readable():
                folder, moment = Path(name), self.choice.clocks.stamp
                spans_by_node = times.spans_at(self.choice.chains, moment)
                if has_rows:
                    self._check_free_space(folder, [spans[0] for spans in spans_by_node.values()])
                summaries = {
                    node: summary
                    for node, spans in sorted(spans_by_node.items())
                    if (summary := self._share_of(spans, folder, has_rows=has_rows))
                }
                yield self._checked(summaries, folder), folder
        except (OSError, StorageError) as error:
            advice = "" if isinstance(error, DamageError) else ". TMPDIR chooses the folder for temporary files"
            raise RefusedError(f"nothing was restored: {error}{advice}") from None

    def _check_free_space(self, folder: Path, spans: list[Span]) -> None:
        """Refuse a folder that cannot hold the tables and the log of one node, and warn if the shares may not fit.

        The size of the shares is only an estimate, which must not block a restore: compression and overwritten keys
        make them smaller.
        """
        moment = self.choice.clocks.stamp
        sizes = [span.base.size_bytes + sum(each.end - each.start for each in span.pieces(moment)) for span in spans]
        least, free = max(sizes, default=0), disk_usage(folder).free
        estimate = sum(sizes) + 2 * least
        shortage = (
            f"{folder.parent} has {show_bytes(free)} free, and the temporary files need about {show_bytes(estimate)}. "
            "Set TMPDIR to a folder with more space"
        )
        if free < least:
            raise RefusedError(f"nothing was restored: {shortage}")
        if free < estimate:
            self.archived.reporter.complain(f"warning: {shortage}")

    def _share_of(self, spans: list[Span], folder: Path, *, has_rows: bool) -> Summary | None:
        """Build the share of one node. If a base is damaged, try an earlier one, which may not need the bad chunk."""
        node, progress_bar = spans[0].chain.node, self.archived.reporter.progress_bar
        for span in spans:
            try:
                with tempfile.TemporaryFile(dir=folder) as log, progress_bar(f"reading node {node[:8]}") as show:
                    return self._build_share(span, folder / node, log, show, has_rows=has_rows)
            except DamageError as error:
                if str(error) in self.faults:
                    break
                self.faults.append(str(error) if span.chain.path in str(error) else f"{span.chain.path}: {error}")
            finally:
                rmtree(folder / "tables", ignore_errors=True)
        return None

    def _build_share(
        self, span: Span, path: Path, log: BinaryIO, show: Callable[..., None], *, has_rows: bool
    ) -> Summary:
        storage, names = self.archived.storage, reading.log_names(span, self.choice.clocks.stamp)
        show(total=len(names) + sum(map(len, span.base.files.values())) * has_rows, said="downloading")
        on_read = partial(show, advance=1)
        for kind, body in reading.read_log(storage, names, on_read=on_read):
            log.writelines([_RECORD.pack(kind, len(body)), body])
        place: Place = find_place(partial(_records_in, log), self.choice.clocks.stamp)
        if not has_rows:
            return Summary(place.state, place.wall_ms, {})
        reading.write_tables(storage, span, path.with_name("tables"), on_read=on_read)
        show(said="merging the commit log into the snapshot")
        build_share(path, place, log=partial(_records_in, log), tables=path.with_name("tables"))
        return summary_of(path.name, size=path.stat().st_size, read=partial(_read_shares, path.parent))

    def _checked(self, summaries: dict[NodeId, Summary], folder: Path) -> ConsistentCut:
        cut = ConsistentCut(summaries, read=partial(_read_shares, folder)) if summaries else None
        if cut is None or cut.coverage == Coverage.NONE:
            raise RefusedError("\n".join([f"too little of {self} can be read:", *self.faults]))
        known = {chain.node for chain in self.archived.chains[self.choice.cluster]}
        # Nodes upload at different times, so `latest` usually lacks a healthy node. That deserves no warning.
        since_ms = self.choice.clocks.wall_ms - times.LAG_MS
        recent = {
            chain.node
            for chain in self.choice.chains
            if self.request.wall_ms is None and chain.spans and chain.spans[-1].end.wall_ms >= since_ms
        }
        for node in cut.missing:
            if node not in known:
                self.faults.append(show_missing_archive(node))
            elif node in cut.left_out or node not in recent:
                reason = cut.left_out.get(node, "its archive lacks that time")
                self.warnings.append(f"warning: made without node {node[:8]}: {reason}")
        if cut.coverage < Coverage.WHOLE:
            self.faults.append("so many nodes are missing that acknowledged writes may be missing, too")
        elif set(self.faults) - {RAGGED}:
            self.warnings.append("all that was acknowledged until that time was found, but the archive has faults:")
        return cut

    def remarks(self) -> list[str]:
        return [*self.warnings, *dict.fromkeys(self.faults)]


def _records_in(log: BinaryIO) -> Iterator[tuple[int, bytes]]:
    log.seek(0)
    while header := log.read(_RECORD.size):
        kind, size = _RECORD.unpack(header)
        yield kind, log.read(size)


def _read_shares(folder: Path, pieces: Sequence[ShareRange]) -> list[bytes]:
    found = []
    for node, offset, size in pieces:
        with (folder / node).open("rb") as file:
            file.seek(offset)
            found.append(file.read(size))
    return found
