"""`respkv restore` writes the keys of an RDB file into a running cluster. From an archive it first makes such a file.

The file has values, not the versions that replicas compare. Restored keys are new writes. So they win over everything
that nodes remember, and a node that comes back with old data cannot undo them.
"""

from __future__ import annotations

import mmap
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import groupby, takewhile
from pathlib import Path
from typing import Annotated, cast

import typer

from respkv.backup import append_only
from respkv.backup.archived import ArchivedMoment
from respkv.backup.cut_file import write_cut
from respkv.cli import going_back
from respkv.cli.archive_options import (
    AtOption,
    ChainsOption,
    ClusterOption,
    OccurrenceOption,
)
from respkv.cli.copy_commands import (
    TERMINAL,
    BitmapsOption,
    IntoOption,
    Outcome,
    explaining_interrupts,
    pattern_of,
    report,
    sync_cluster,
)
from respkv.cli.output import EXIT_PROBLEM, complain, progress_bar, say
from respkv.client.connection import Address, UnreachableError, is_database_refused
from respkv.client.redis_node import RedisNode, batched
from respkv.copying.redis_databases import CONSISTENCY_UNKNOWN, check_target, find_linearizable, show_databases
from respkv.copying.redis_masters import Masters
from respkv.copying.redis_source import BATCH_BYTES_MAX, READ_PIECE_BYTES, Item, LongItem
from respkv.copying.redis_target import Bitmap, Writer
from respkv.copying.tally import Tally
from respkv.datatypes.dumps import long_elements, whole_payload, why_incomplete
from respkv.datatypes.rdb import files
from respkv.errors import INDEXES_TAKE, ClientError, RefusedError
from respkv.resp.glob import matches
from respkv.versions.records import STRING


def run_restore(  # noqa: PLR0913 - one for each option
    address: Address,
    source: Annotated[
        str,
        typer.Argument(
            metavar="FILE|URL",
            help="A file of `respkv backup`, a dump.rdb of Redis or Valkey, or the `archive-url` of a cluster.",
        ),
    ],
    *,
    at: AtOption = None,
    may_replace: Annotated[
        bool, typer.Option("--replace", help="Keep existing keys, and overwrite those that are restored.")
    ] = False,
    database: Annotated[
        int | None,
        typer.Option("--database", "--db", "-n", min=0, metavar="N", help="Only this database.", show_default="all"),
    ] = None,
    into: IntoOption = None,
    bitmaps: BitmapsOption = "",
    is_snapshot_enough: Annotated[
        bool,
        typer.Option("--snapshot-only", help="Restore a snapshot of Redis without the writes in its append-only file."),
    ] = False,
    is_confirmed: Annotated[bool, typer.Option("--yes", "-y", help="With --at: delete without asking.")] = False,
    cluster: ClusterOption = None,
    chains: ChainsOption = None,
    occurrence: OccurrenceOption = None,
) -> int:
    """Restore an RDB file, or a point in time from an archive, into the running cluster.

    Each key and search index goes into the database of the same number. For a file, these databases have to be empty,
    because deleted keys would return. With --at, their keys and indexes are deleted first: the command reads all that
    it needs, lists what it will delete, and asks. That takes disk space for about N + 2 copies of the data in TMPDIR.

    Restored keys are new writes: nodes that were down, and return with older data, do not undo them. The command can be
    run again. What respkv cannot hold, such as time series, is reported, and the rest is restored.

    The commands in an append-only file of Redis are not replayed. A snapshot that may lack such writes is refused.

    Exit code 0: everything was restored, and is synced to disk; 1: something was not, or the archive has a fault, and
    the reason was shown; 2: the node did not answer.
    """
    if at is None:
        append_only.refuse_commands(Path(source))
    request = going_back.request_for(str(source), at=at, cluster=cluster, chains=chains, occurrence=occurrence)
    target = RedisNode(address)
    restore = partial(_restore_file, target, database=database, into=into, bitmaps=pattern_of(bitmaps))
    with explaining_interrupts() as outcome:
        # A wrong address is noticed before a long file is read. The user may not need database 0.
        if not is_database_refused(reply := target.ask([b"DBSIZE"])[0]):
            target.checked(reply)
        if request is None:
            prepare = partial(_prepare_for_file, target, outcome, may_replace=may_replace)
            return restore(Path(source), name=str(source), prepare=prepare, is_snapshot_enough=is_snapshot_enough)
        moment = going_back.choose_moment(source, target, request)
        is_whole = database is None and into is None
        return _restore_moment(
            moment, target, restore, outcome, is_whole=is_whole, may_replace=may_replace, is_confirmed=is_confirmed
        )


def _prepare_for_file(target: RedisNode, outcome: Outcome, counts: dict[int, int], *, may_replace: bool) -> None:
    if not may_replace:
        _check_empty(target, counts)
    outcome.text = "the restore is half done. Run it again with --replace"


def _restore_moment(
    moment: ArchivedMoment,
    target: RedisNode,
    restore: Callable[..., int],
    outcome: Outcome,
    *,
    is_whole: bool,
    may_replace: bool,
    is_confirmed: bool,
) -> int:
    """Write the moment into a temporary file, and pass that to `restore`, a partial of `_restore_file`."""
    saved = Tally("restored")

    def prepare(counts: dict[int, int]) -> None:
        heading = f"restoring {moment} into these databases: {show_databases(counts) or 'none, as all were empty'}"
        say("\n".join([heading, *moment.remarks(), *saved.remarks(), *saved.failures(), going_back.FENCING]))
        doomed = [] if may_replace else going_back.ask(target, None if is_whole else counts, is_confirmed=is_confirmed)
        outcome.text = going_back.half_done(moment)
        for node in doomed:
            node.demand(b"FLUSHDB")

    try:
        with moment.merged() as (cut, folder):
            write_cut(cut, folder / "moment.rdb", saved, TERMINAL)
            # Functions are shared by all databases, so a restore of one database leaves them alone.
            code = restore(folder / "moment.rdb", name=str(moment), prepare=prepare, has_libraries=is_whole)
    except UnreachableError:
        complain(outcome.text)
        raise
    if moment.faults or saved.failed_count:
        complain("see the faults above")
    return EXIT_PROBLEM if moment.faults or saved.failed_count else code


def _restore_file(
    cluster: RedisNode,
    path: Path,
    *,
    name: str,
    database: int | None,
    into: int | None,
    prepare: Callable[[dict[int, int]], None],
    has_libraries: bool = True,
    bitmaps: bytes = b"",
    is_snapshot_enough: bool = False,
) -> int:
    """Restore an RDB file. After all other checks, `prepare` gets the number of keys for each target database."""
    _refuse_part_of_snapshot(path)
    tally = Tally("restored")
    try:
        if path.is_fifo():
            raise RefusedError(f"{name} is a pipe. A restore reads its file more than once, so save it to disk first")
        if not path.stat().st_size:
            raise RefusedError(f"{name}: the file is empty")
        with path.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as data:
            release = partial(data.madvise, mmap.MADV_DONTNEED)
            file = files.File(cast("bytes", data), whole_bytes_max=READ_PIECE_BYTES, release=release)
            _check_append_only(path, file, is_snapshot_enough=is_snapshot_enough)
            counts = _count_keys(file)
            targets = _choose_targets(counts, database=database, into=into)
            check_target(cluster, targets.values(), advice="`--database N --into M` restores one database into another")
            if into is None:
                _check_linearizable(cluster, file.linearizable.intersection(targets))
            prepare({target: counts[number] for number, target in targets.items()})
            with progress_bar("restoring", total=len(data)) as show:
                for _ in _restore(file, cluster, targets, tally, has_libraries=has_libraries, bitmaps=bitmaps):
                    show(completed=file.position, said=f"{tally.count} keys")
            sync_cluster(cluster.in_database(min(targets.values(), default=0)), tally)
    except OSError as error:
        raise RefusedError(f"cannot read {name}: {error.strerror}") from None
    except (ClientError, ValueError) as error:
        raise RefusedError(f"{name}: {error}; {tally.count} keys were restored") from None
    except KeyboardInterrupt, UnreachableError:
        report(tally, f"from {name}", "the restore has not come to its end")
        raise
    return report(tally, f"from {name}")


def _refuse_part_of_snapshot(path: Path) -> None:
    """By default, Dragonfly saves a file for each thread and one without keys. Each looks like a complete snapshot."""
    if path.suffix == ".dfs":
        raise RefusedError(
            f"nothing was written, because {path} is only one of the files of a snapshot of Dragonfly. "
            "Load them into Dragonfly, send it `SAVE RDB`, and restore the *.rdb file"
        )


def _check_append_only(path: Path, file: files.File, *, is_snapshot_enough: bool) -> None:
    missing = append_only.missing_writes(path, file)
    if missing and not is_snapshot_enough:
        raise RefusedError(
            f"nothing was written, because {missing}. {append_only.HOW_TO_MOVE}. "
            "`--snapshot-only` restores the snapshot without those writes"
        )
    if missing:
        say(f"warning: {missing}")


def _count_keys(file: files.File) -> dict[int, int]:
    """Return the number of keys in each database that has keys or indexes. Refuses a file that is too new."""
    counts: Counter[int] = Counter()
    for record in file.records():
        if isinstance(record, files.Entry | files.LongEntry | files.Index):
            counts[record.database] += not isinstance(record, files.Index)
    if file.unknown_type is not None:
        cause = "is from Dragonfly" if file.is_dragonfly else "is too new"
        cause += "" if file.is_verified else ", or damaged"
        raise RefusedError(
            f"nothing was written, because the file {cause}: it has a record of the type {file.unknown_type} at "
            f"byte {file.position}, whose length respkv cannot tell. Load it into its server, and use `respkv import`"
        )
    return counts


def _choose_targets(counts: dict[int, int], *, database: int | None, into: int | None) -> dict[int, int]:
    """Return, for each database of the file that is restored, the one that gets its keys."""
    held = f"the file has keys in these databases: {show_databases(counts) or 'none'}"
    if database is not None and database not in counts:
        raise RefusedError(f"there is nothing to restore from database {database}; {held}")
    numbers = list(counts) if database is None else [database]
    if into is not None and len(numbers) > 1:
        raise RefusedError(f"{held}. --into takes one of them: name it with --database")
    return {number: number if into is None else into for number in numbers}


def _check_linearizable(cluster: RedisNode, numbers: set[int]) -> None:
    """Refuse to restore a linearizable database into an available one, whose kind cannot change once it has keys."""
    found = find_linearizable(cluster) if numbers else set()
    if found is None:
        raise RefusedError(
            f"nothing was written, because the file has keys of linearizable databases, and {CONSISTENCY_UNKNOWN}. "
            f"`--database {min(numbers)} --into {min(numbers)}` restores one of them without this check"
        )
    if lacking := sorted(numbers - found):
        pairs = " ".join(f"db{number}-consistency linearizable" for number in lacking)
        raise RefusedError(
            "nothing was written, because the file has keys of linearizable databases that are available in the "
            f"cluster. Send `CONFIG SET {pairs}` first. To convert a database to an available one, restore it with "
            f"`--database {lacking[0]} --into {lacking[0]}`"
        )


def _check_empty(cluster: RedisNode, numbers: Iterable[int]) -> None:
    counts = {number: count for number in numbers if (count := Masters(cluster.in_database(number)).count())}
    if counts:
        raise RefusedError(
            f"the cluster holds {sum(counts.values())} keys in the databases to restore: {show_databases(counts)}. "
            "Keys that were deleted since the backup would return, and others would become older. "
            "`--replace` accepts that; FLUSHDB deletes the keys of a database first."
        )


def _restore(
    file: files.File,
    cluster: RedisNode,
    targets: dict[int, int],
    tally: Tally,
    *,
    has_libraries: bool = True,
    bitmaps: bytes = b"",
) -> Iterator[None]:
    """Write the libraries of a file, and the indexes and keys of some databases. Yields after each batch.

    Indexes come first, so that they are complete when the last key is. But indexes may fill `maxmemory`, and
    the cluster then refuses further keys. In that case the restore starts over, and creates the indexes last.
    """

    def wanted() -> Iterator[files.Record]:
        for each in file.records():
            if bitmaps and isinstance(each, files.LongEntry) and matches(bitmaps, each.key):
                yield each._replace(is_bitmap=True)
            elif has_libraries or not isinstance(each, files.Library):
                yield each

    yield from takewhile(lambda _: not tally.has_reason(INDEXES_TAKE), _write(wanted(), cluster, targets, tally))
    if not tally.has_reason(INDEXES_TAKE):
        return
    indexes = [each for each in file.records() if isinstance(each, files.Index) and each.database in targets]
    if indexes:
        say("the search indexes fill maxmemory, so they are dropped, and created again after the last key")
    for index in indexes:
        # Errors are ignored. If an index remains, the keys that it blocks are reported.
        cluster.in_database(targets[index.database]).ask([b"FT.DROPINDEX", index.name])
    tally.begin_again()
    yield from _write((each for each in wanted() if not isinstance(each, files.Index)), cluster, targets, tally)
    yield from _write(indexes, cluster, targets, tally)


def _write(wanted: Iterable[files.Record], cluster: RedisNode, targets: dict[int, int], tally: Tally) -> Iterator[None]:
    # Libraries belong to all databases, but the user may be limited to the targets.
    for_libraries = min(targets.values(), default=0)
    writers = {
        number: Writer(cluster.in_database(number), tally, TERMINAL, is_expiry_absolute=True)
        for number in {for_libraries, *targets.values()}
    }
    for number, records in groupby(wanted, _database_of):
        tally.enter(number or 0)
        if number is None or number in targets:
            writer = writers[for_libraries if number is None else targets[number]]
            for items in batched(_items(records, writer, tally), _size_of, BATCH_BYTES_MAX):
                writer.write(items)
                yield


def _size_of(item: Item | LongItem) -> int:
    return len(item.payload) if isinstance(item, Item) else BATCH_BYTES_MAX


def _database_of(record: files.Record) -> int | None:
    return record.database if isinstance(record, files.Entry | files.LongEntry | files.Index) else None


def _items(records: Iterable[files.Record], writer: Writer, tally: Tally) -> Iterator[Item | LongItem]:
    """Yield the keys. Libraries and indexes are written at once, and everything else is noted as not restored."""
    for record in records:
        if isinstance(record, files.Library):
            writer.write_library(record.source)
        elif isinstance(record, files.Index):
            writer.write_index(record)
        elif isinstance(record, files.Omission):
            tally.fail(record.name, record.reason)
        elif isinstance(record, files.LongEntry):
            yield _long_item(record)
        else:
            yield (Bitmap if record.is_bitmap else Item)(record.key, record.expire_at_ms, record.payload)


def _long_item(entry: files.LongEntry) -> Item | LongItem:
    """Leave a value in the file, unless it is short, or has to be written with one command, like a plain string."""
    key, expiry, value = entry.key, entry.expire_at_ms, entry.value
    elements = long_elements(value)
    is_short = bool(value.expiries) and value.size_bytes <= READ_PIECE_BYTES
    if elements is None or is_short or (elements.kind.code == STRING and not entry.is_bitmap):
        return Item(key, expiry, whole_payload(value))
    return LongItem(key, expiry, elements.kind, elements, partial(whole_payload, value), why_incomplete(value))
