"""Finds a moment in an archive, and merges the data that the nodes had then."""

from __future__ import annotations

import datetime as dt
import struct
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property, partial
from pathlib import Path
from shutil import rmtree
from typing import Annotated, BinaryIO, Final

import msgspec
import typer

from respkv.archive import reading, times
from respkv.archive.chains import Chain, Span, clusters_in, list_cluster
from respkv.archive.layout import PieceName
from respkv.archive.storage import Storage
from respkv.archive.urls import open_storage
from respkv.cli.extras import install_command
from respkv.cli.interruptions import signals_as_interrupts
from respkv.cli.output import RefusedError, progress_bar
from respkv.cli.share import build_share
from respkv.errors import DamageError, PeerProtocolError, StorageError
from respkv.ids import NodeId
from respkv.moments.coverage import Coverage
from respkv.moments.cut import Cut, Piece, summary_of
from respkv.moments.notes import Clocks
from respkv.moments.replay import Place, find_place
from respkv.moments.shares import Summary

LATEST: Final = "latest"
STRETCHES_SHOWN_MAX: Final = 5
_RECORD: Final = struct.Struct(">BI")

AtOption = Annotated[
    str | None,
    typer.Option(
        metavar="TIME",
        show_default=False,
        help="`latest`, or a time in ISO 8601 such as 2026-03-01T14:05:00Z. Without a zone it is local time.",
    ),
]
ClusterOption = Annotated[
    str | None,
    typer.Option("--cluster", metavar="ID", show_default=False, help="Whose data, if the archive has several."),
]


def parse_time(text: str) -> int | None:
    """Return unix milliseconds, or None for `latest`."""
    if text.lower() == LATEST:
        return None
    try:
        time = dt.datetime.fromisoformat(text.strip().upper()).astimezone()
    except (ValueError, OverflowError):
        raise RefusedError(f"--at takes `latest`, or a time such as 2026-03-01T14:05:00Z, not '{text}'") from None
    return (time - dt.datetime.fromtimestamp(0, dt.UTC)) // dt.timedelta(milliseconds=1)


def show_time(wall_ms: int) -> str:
    """Return a local time in the form that `--at` takes."""
    time = dt.datetime.fromtimestamp(0, dt.UTC) + dt.timedelta(milliseconds=wall_ms)
    return time.astimezone().isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _show_stretch(stretch: times.Stretch) -> str:
    doubt = "" if stretch.coverage == Coverage.WHOLE else ", perhaps without some writes: too many nodes are missing"
    return f"from {show_time(stretch.first.wall_ms)} to {show_time(stretch.last.wall_ms)}{doubt}"


class Archived:
    """What an archive has of one cluster."""

    def __init__(self, storage: Storage, cluster: str) -> None:
        self.storage = storage
        self.cluster = cluster
        self.chains, self.faults = list_cluster(storage, cluster)

    @cached_property
    def stretches(self) -> list[times.Stretch]:
        with _readable():
            return times.stretches_of(self.chains)

    def find(self, wall_ms: int | None) -> ArchivedMoment | None:
        """Return the moment of a time, or the latest one, unless it cannot be restored."""
        if wall_ms is None:
            return self._latest()
        moment = times.moment_at(self.chains, wall_ms, clocks_of=self._clocks_of)
        is_there = moment is not None and any(each.first.stamp <= moment <= each.last.stamp for each in self.stretches)
        return ArchivedMoment(self, Clocks(moment, wall_ms)) if moment is not None and is_there else None

    def _latest(self) -> ArchivedMoment | None:
        """Later faults count, too: without them, it might be a later moment."""
        if (clocks := times.latest_moment(self.chains, self.stretches)) is None:
            return None
        found = ArchivedMoment(self, clocks, [fault.text for fault in self.faults if fault.first > clocks.stamp])
        end_ms = max(chain.pieces[-1].clocks.wall_ms for chain in self.chains if chain.pieces)
        if end_ms > clocks.wall_ms + 2 * times.TOGETHER_MS:
            found.warnings.append(
                f"warning: some nodes have shipped their logs until {show_time(end_ms)}, but too few for a later time "
                "with all writes. `respkv archive URL` shows the times that --at takes"
            )
        return found

    def _clocks_of(self, chain: Chain, name: PieceName) -> list[Clocks]:
        """The restore names a damaged piece, if it needs that one."""
        try:
            return reading.clocks_of(self.storage, chain, name)
        except DamageError:
            return []

    def show_stretches(self) -> list[str]:
        """The chains of nodes never begin or end in the same instant. Those few seconds are left out."""
        worth = [
            each
            for each in self.stretches
            if each.coverage == Coverage.WHOLE or each.last.wall_ms - each.first.wall_ms > times.TOGETHER_MS
        ]
        return [_show_stretch(each) for each in worth or self.stretches]

    def describe(self) -> str:
        shown = "; ".join(self.show_stretches()[-STRETCHES_SHOWN_MAX:]) or "nothing"
        return "\n".join([f"cluster {self.cluster[:8]}: {shown}", *(f"  {fault.text}" for fault in self.faults)])


@contextmanager
def _readable() -> Iterator[None]:
    try:
        yield
    except (msgspec.DecodeError, PeerProtocolError) as error:
        raise RefusedError(
            f"this release cannot read the archive, which a later one may have written: {error}"
        ) from None


def open_archive(url: str, *, cluster: str | None) -> list[Archived]:
    """List the clusters in an archive, or the one whose id begins in some way."""
    try:
        storage = open_storage(url)
    except ModuleNotFoundError as error:
        raise RefusedError(f"an archive in S3 needs {error.name}: {install_command('s3')}") from None
    clusters = clusters_in(storage)
    if not clusters:
        raise RefusedError(f"there is no archive at {url}. It needs the same URL as `archive-url` of the nodes")
    chosen = [each for each in clusters if each.startswith(cluster or "")]
    if not chosen:
        raise RefusedError(f"the archive has no cluster {cluster}, but {', '.join(each[:8] for each in clusters)}")
    with progress_bar("listing the archive"):
        return [Archived(storage, each) for each in chosen]


def find_moment(archives: Sequence[Archived], at: str) -> ArchivedMoment:
    wall_ms = parse_time(at)
    found = [moment for each in archives if (moment := each.find(wall_ms))]
    if len(found) == 1:
        return found[0]
    wanted = "no time with all acknowledged writes" if wall_ms is None else f"no data of {show_time(wall_ms)}"
    problem = "several clusters: choose one with --cluster" if found else f"{wanted}. These times can be restored"
    raise RefusedError("\n".join([f"the archive has {problem}:", *(each.describe() for each in archives)]))


@dataclass
class ArchivedMoment:
    """One moment of a cluster, and what was noticed while it was read."""

    archived: Archived
    clocks: Clocks
    faults: list[str] = field(default_factory=list)
    """Each of them makes the exit code 1."""
    warnings: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        return f"cluster {self.archived.cluster[:8]} at {show_time(self.clocks.wall_ms)}"

    @contextmanager
    def merged(self, *, has_rows: bool = True) -> Iterator[tuple[Cut, Path]]:
        """Yield the cut, and a temporary folder. Without rows, it only has the ring and the config."""
        try:
            with signals_as_interrupts(), tempfile.TemporaryDirectory(prefix="respkv-") as name, _readable():
                folder, moment = Path(name), self.clocks.stamp
                self.faults += [fault.text for fault in self.archived.faults if fault.first <= moment <= fault.last]
                summaries = {
                    node: summary
                    for node, spans in sorted(times.spans_at(self.archived.chains, moment).items())
                    if (summary := self._share_of(spans, folder, has_rows=has_rows))
                }
                yield self._checked(summaries, folder), folder
        except (OSError, StorageError) as error:
            advice = "" if isinstance(error, DamageError) else ". TMPDIR chooses the folder for temporary files"
            raise RefusedError(f"nothing was restored: {error}{advice}") from None

    def _share_of(self, spans: list[Span], folder: Path, *, has_rows: bool) -> Summary | None:
        """An earlier base may do without a chunk that is damaged."""
        node = spans[0].chain.node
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
        storage, names = self.archived.storage, reading.log_names(span, self.clocks.stamp)
        show(total=len(names) + sum(map(len, span.base.files.values())) * has_rows, said="downloading")
        on_read = partial(show, advance=1)
        for kind, body in reading.read_log(storage, names, on_read=on_read):
            log.writelines([_RECORD.pack(kind, len(body)), body])
        place: Place = find_place(partial(_records_in, log), self.clocks.stamp)
        if not has_rows:
            return Summary(place.state, place.wall_ms, {})
        reading.write_tables(storage, span, path.with_name("tables"), on_read=on_read)
        show(said="merging the log into the tables")
        build_share(path, place, log=partial(_records_in, log), tables=path.with_name("tables"))
        return summary_of(path.name, size=path.stat().st_size, read=partial(_read_shares, path.parent))

    def _checked(self, summaries: dict[NodeId, Summary], folder: Path) -> Cut:
        cut = Cut(summaries, read=partial(_read_shares, folder)) if summaries else None
        if cut is None or cut.coverage == Coverage.NONE:
            raise RefusedError("\n".join([f"too little of {self} can be read:", *self.faults]))
        known = {chain.node for chain in self.archived.chains}
        for node in cut.missing:
            if node not in known:
                self.faults.append(f"the archive of node {node[:8]} is missing. Has that node an archive-url?")
            else:
                reason = cut.left_out.get(node, "its archive lacks that time")
                self.warnings.append(f"warning: made without node {node[:8]}: {reason}")
        if cut.coverage < Coverage.WHOLE:
            self.faults.append("so many nodes are missing that acknowledged writes may be missing, too")
        elif self.faults:
            self.warnings.append("all that was acknowledged until that time was found, but the archive has faults:")
        return cut

    def remarks(self) -> list[str]:
        return [*self.warnings, *dict.fromkeys(self.faults)]


def _records_in(log: BinaryIO) -> Iterator[tuple[int, bytes]]:
    log.seek(0)
    while header := log.read(_RECORD.size):
        kind, size = _RECORD.unpack(header)
        yield kind, log.read(size)


def _read_shares(folder: Path, pieces: Sequence[Piece]) -> list[bytes]:
    found = []
    for node, offset, size in pieces:
        with (folder / node).open("rb") as file:
            file.seek(offset)
            found.append(file.read(size))
    return found
