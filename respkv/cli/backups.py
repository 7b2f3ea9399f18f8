"""`respkv backup` writes all keys of a running cluster into an RDB file, and `respkv restore` reads such a file.

The file has values, not the versions that replicas compare. Restored keys are new writes. So they win over everything
that nodes remember, and a node that comes back with old data cannot undo them.
"""

from __future__ import annotations

import mmap
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import groupby
from pathlib import Path
from typing import Annotated, Final, cast

import typer

from respkv.cli.connection import Address, UnreachableError
from respkv.cli.cut_file import write_cut
from respkv.cli.moments import NoMomentError, ShareLostError, shares_of_now, show_reasons
from respkv.cli.output import RefusedError, progress_bar
from respkv.cli.redis_databases import IntoOption, check_target, find_databases, find_linearizable, show_databases
from respkv.cli.redis_masters import Masters
from respkv.cli.redis_node import RedisNode, batched
from respkv.cli.redis_source import BATCH_BYTES_MAX, Item, Large, LeftOutError
from respkv.cli.redis_target import RAISE_LIMITS, Writer
from respkv.cli.tally import Tally, show_keys
from respkv.cli.units import show_bytes
from respkv.config.settings import Settings
from respkv.datatypes.dumps import restored, why_refused
from respkv.datatypes.rdb import files
from respkv.datatypes.rdb.encoding import sealed
from respkv.errors import ClientError, DamageError, MalformedDumpError
from respkv.moments.coverage import Coverage
from respkv.storage.files import replace_file

PAYLOAD_BYTES_DEFAULT_MAX: Final = Settings().proto_max_bulk_len
"""The longest RESTORE that a new cluster accepts."""
MOMENTS_MAX: Final = 3
"""How often a backup begins, if nodes fail while their shares are read."""


def run_backup(
    address: Address,
    path: Annotated[Path, typer.Argument(metavar="FILE", help="It is replaced once the new one is complete.")],
) -> int:
    """Write the keys of all databases of the running cluster, with their expiry, and its functions into a file.

    Redis and its tools can read it, too. The file has the data of one moment, with all writes that were acknowledged
    before. If the cluster or the user does not allow that, the keys are read one by one, and a warning says why.
    Settings and the members of the cluster are not saved.

    If too many nodes are down, the backup fails after half a minute of retries, and FILE stays as it was. The format
    has no place for concurrent values: FILE gets the newest one, and such keys are named.

    Exit code 0: everything was saved, whole; 1: something was not, and the reason was shown; 2: the node did not
    answer.
    """
    if path.exists() and not path.is_file():
        raise RefusedError(f"cannot write {path}: it exists, and is not a regular file")
    tally = Tally("saved")
    warnings = write_backup(RedisNode(address), path.resolve(), tally)
    return tally.report(f"in {path} ({show_bytes(path.stat().st_size)})", *warnings)


def write_backup(node: RedisNode, path: Path, tally: Tally, *, saved_by: str = "") -> list[str]:
    """Replace a file, and return warnings. Raises RefusedError or UnreachableError if the file stays as it was.

    For SAVE, `saved_by` is the id of the node. It answers for all keys then, whatever its `scan-scope` is.
    """
    try:
        long_keys, warnings = _write_moment(node, path, tally, saved_by=saved_by)
    except NoMomentError as error:
        warnings = [f"warning: the keys were read one by one, so they are not of one moment: {error}"]
        long_keys = _write_key_by_key(node, path, tally, saved_by=saved_by)
    except (RefusedError, DamageError) as error:
        raise RefusedError(f"the backup has failed, and {path} was not changed: {error}") from None
    if long_keys:
        warnings.append(
            f"warning: {show_keys(long_keys, len(long_keys))} can only be restored after `{RAISE_LIMITS}`: "
            "too long for the default limits"
        )
    return warnings


def _write_moment(node: RedisNode, path: Path, tally: Tally, *, saved_by: str) -> tuple[list[bytes], list[str]]:
    """Return the keys that are too long for a restore with the default limits, and warnings."""
    lost = ""
    for _ in range(MOMENTS_MAX):
        try:
            with shares_of_now(node) as shares:
                cut = shares.wait_for_cut()
                long = write_cut(cut, path, tally, saved_by=saved_by)
        except ShareLostError as error:
            lost = str(error)
            tally.begin_again()
        except OSError as error:
            raise RefusedError(f"cannot write {path}: {error.strerror}") from None
        else:
            break
    else:
        raise RefusedError(f"it was begun {MOMENTS_MAX} times, and each time a node failed. The last was {lost}")
    if cut.coverage < Coverage.WHOLE:
        tally.fail_in_part(b"writes that only the missing nodes have, if any", "too few replicas took part")
    warnings = [f"warning: made without {show_reasons(shares.absent)}"] if shares.absent else []
    return [key for key, size in long.items() if size > PAYLOAD_BYTES_DEFAULT_MAX], warnings


def _write_key_by_key(node: RedisNode, path: Path, tally: Tally, *, saved_by: str) -> list[bytes]:
    """Return the keys that are too long for a restore with the default limits."""
    first = Masters(node, is_whole=bool(saved_by))
    numbers = find_databases(first.nodes)
    if numbers is None:
        tally.fail_in_part(b"keys of other databases, if any", "the user may not ask for them. Give it +select +dbsize")
    databases = {0: first} | {
        number: Masters(node.in_database(number), is_whole=bool(saved_by)) for number in numbers or () if number
    }
    long_keys: list[bytes] = []
    with progress_bar("saving", total=sum(masters.count() for masters in databases.values())) as show:

        def records() -> Iterator[bytes]:
            if saved_by:
                yield files.packed_author(saved_by)
            yield from map(files.packed_linearizable, sorted(find_linearizable(node) or ()))
            yield files.packed_libraries(node.demand(b"FUNCTION", b"DUMP"))
            for number, masters in databases.items():
                tally.enter(number)
                yield files.packed_database(number)
                for items in masters.read(None, tally, expiry=b"PEXPIRETIME"):
                    yield _packed(items, tally)
                    long_keys.extend(item.key for item in items if _is_too_long(item))
                    if tally.has_gaps:
                        break
                    show(advance=len(items), said=f"{tally.count} keys")
                if tally.has_gaps:
                    failures = "; ".join(tally.failures())
                    raise RefusedError(f"the backup has failed, and {path} was not changed. {failures}")

        try:
            replace_file(path, files.packed_file(records()))
        except OSError as error:
            raise RefusedError(f"cannot write {path}: {error.strerror}") from None
    return long_keys


def _packed(items: list[Item | Large], tally: Tally) -> bytes:
    """Return the records of a batch of keys, and count them."""
    records = [files.packed_entry(*whole) for item in items if (whole := _whole(item, tally))]
    tally.count += len(records)
    return b"".join(records)


def _is_too_long(item: Item | Large) -> bool:
    return isinstance(item, Item) and len(item.payload) > PAYLOAD_BYTES_DEFAULT_MAX


def _whole(item: Item | Large, tally: Tally) -> Item | None:
    """Return a key with what DUMP would return: None for a collection that is gone or cannot be read."""
    if isinstance(item, Item):
        return item
    try:
        body = item.pieces.dump(item.elements)
        expiry = item.expiry()
    except LeftOutError as error:
        tally.fail(item.key, str(error))
        return None
    return Item(item.key, expiry, sealed(body)) if body and expiry is not None else None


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
                writer.write(_in_pieces(items, tally))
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
            yield Item(record.key, record.expire_at_ms, record.payload)


def _in_pieces(items: list[Item], tally: Tally) -> Iterator[Item | Large]:
    for item in items:
        try:
            yield _divided(item) if len(item.payload) > BATCH_BYTES_MAX else item
        except MalformedDumpError:
            tally.fail(item.key, why_refused(item.payload))
        except ClientError as error:
            tally.fail(item.key, str(error))


def _divided(item: Item) -> Item | Large:
    kind, elements = restored(item.payload)
    if kind.pieces is None:
        return item
    return Large(item.key, kind.pieces, kind.pieces.divide(elements), lambda: item.expiry)
