"""`respkv restore` writes the keys of an RDB file into a running cluster.

The file has values, not the versions that replicas compare. Restored keys are new writes. So they win over everything
that nodes remember, and a node that comes back with old data cannot undo them.
"""

from __future__ import annotations

import mmap
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import groupby
from pathlib import Path
from typing import Annotated, cast

import typer

from respkv.cli.connection import Address, UnreachableError
from respkv.cli.output import RefusedError, progress_bar
from respkv.cli.redis_databases import IntoOption, check_target, find_linearizable, show_databases
from respkv.cli.redis_masters import Masters
from respkv.cli.redis_node import RedisNode, batched
from respkv.cli.redis_source import BATCH_BYTES_MAX, Item
from respkv.cli.redis_target import Bitmap, Writer
from respkv.cli.tally import Tally
from respkv.datatypes.rdb import files
from respkv.errors import ClientError


def run_restore(
    address: Address,
    path: Annotated[
        Path, typer.Argument(metavar="FILE", help="A file of `respkv backup`, or a dump.rdb of Redis or Valkey.")
    ],
    *,
    may_replace: Annotated[
        bool, typer.Option("--replace", help="Allow it in databases that hold keys. Those in the file replace them.")
    ] = False,
    database: Annotated[
        int | None,
        typer.Option(min=0, help="Only this database of the file.", show_default="all"),
    ] = None,
    into: IntoOption = None,
) -> int:
    """Write the keys of a file into the running cluster, each into the database of the same number.

    These databases have to be empty, because deleted keys would return. Restored keys are new writes: nodes that were
    away, and return with older data, do not undo them. The command can be run again.
    What respkv cannot hold, such as the values of modules, is named, and the rest is restored.

    Exit code 0: everything was restored, whole; 1: something was not, and the reason was shown; 2: the node did not
    answer.
    """
    cluster, tally = RedisNode(address), Tally("restored")
    cluster.demand(b"DBSIZE")  # A wrong address is noticed before a long file is read.
    try:
        if not path.stat().st_size:
            raise RefusedError(f"{path}: the file is empty")
        with path.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as data:
            file = files.File(cast("bytes", data))
            targets = _choose_targets(file, database=database, into=into)
            check_target(cluster, targets.values(), advice="`--database N --into M` restores one database into another")
            if into is None:
                _check_linearizable(cluster, file.linearizable.intersection(targets))
            if not may_replace:
                _check_empty(cluster, targets.values())
            with progress_bar("restoring", total=len(data)) as show:
                for _ in _restore(file, cluster, targets, tally):
                    show(completed=file.position, said=f"{tally.count} keys")
    except OSError as error:
        raise RefusedError(f"cannot read {path}: {error.strerror}") from None
    except (ClientError, ValueError) as error:
        raise RefusedError(f"{path}: {error}; {tally.count} keys were restored") from None
    except UnreachableError:
        tally.report(f"from {path}", "the restore has not come to its end")
        raise
    return tally.report(f"from {path}")


def _choose_targets(file: files.File, *, database: int | None, into: int | None) -> dict[int, int]:
    """Return, for each database of the file that is restored, the one that gets its keys."""
    counts = Counter(record.database for record in file.records() if isinstance(record, files.Entry))
    held = f"the file has keys in these databases: {show_databases(counts) or 'none'}"
    if database is not None and database not in counts:
        raise RefusedError(f"there is nothing to restore from database {database}; {held}")
    numbers = list(counts) if database is None else [database]
    if into is not None and len(numbers) > 1:
        raise RefusedError(f"{held}. --into takes one of them: name it with --database")
    return {number: number if into is None else into for number in numbers}


def _check_linearizable(cluster: RedisNode, numbers: set[int]) -> None:
    """Refuse to make databases available unasked. Once they have keys, that cannot be corrected."""
    if numbers and (found := find_linearizable(cluster)) is not None and (lacking := sorted(numbers - found)):
        pairs = " ".join(f"db{number}-consistency linearizable" for number in lacking)
        raise RefusedError(
            "nothing was written, because the file has keys of linearizable databases that are available in the "
            f"cluster. Send `CONFIG SET {pairs}` first. `--database N --into M` restores into a database of any kind"
        )


def _check_empty(cluster: RedisNode, numbers: Iterable[int]) -> None:
    counts = {number: count for number in numbers if (count := Masters(cluster.in_database(number)).count())}
    if counts:
        raise RefusedError(
            f"the cluster holds {sum(counts.values())} keys in the databases to restore: {show_databases(counts)}. "
            "Keys that were deleted since the backup would return, and others would become older. "
            "`--replace` accepts that; FLUSHDB deletes the keys of a database first."
        )


def _restore(file: files.File, cluster: RedisNode, targets: dict[int, int], tally: Tally) -> Iterator[None]:
    """Write the libraries of a file and the keys of some databases. Yields after each batch."""
    writers = {
        number: Writer(cluster.in_database(number), tally, is_expiry_absolute=True) for number in {0, *targets.values()}
    }
    for number, records in groupby(
        file.records(), lambda each: each.database if isinstance(each, files.Entry) else None
    ):
        tally.enter(number or 0)
        if number is None or number in targets:
            writer = writers[0 if number is None else targets[number]]
            for items in batched(_items(records, writer, tally), lambda item: len(item.payload), BATCH_BYTES_MAX):
                writer.write(items)
                yield


def _items(
    records: Iterable[files.Entry | files.Library | files.Omission], writer: Writer, tally: Tally
) -> Iterator[Item]:
    """Yield the keys. Libraries are written at once, and everything else is noted as not restored."""
    for record in records:
        if isinstance(record, files.Library):
            writer.write_library(record.source)
        elif isinstance(record, files.Omission):
            tally.fail(record.name, record.reason)
        else:
            yield (Bitmap if record.is_bitmap else Item)(record.key, record.expire_at_ms, record.payload)
