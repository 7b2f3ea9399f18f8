"""`respkv backup` writes all keys of a running cluster into a file of Redis's format, and `respkv restore` reads such a file.

The file has values, not the versions that replicas compare. Restored keys are new writes. So they win over everything that nodes remember,
and a node that comes back with old data cannot undo them.
"""

from __future__ import annotations

import mmap
import struct
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Annotated, Final, cast

import typer

from respkv.cli.connection import Address
from respkv.cli.output import RefusedError, progress_bar
from respkv.cli.redis_source import GROUP_BYTES_MAX, RAISE_LIMITS, Item, Large, RedisNode, Tally, Writer, grouped, show_keys
from respkv.cli.units import show_bytes
from respkv.config.settings import Settings
from respkv.datatypes import rdb_files
from respkv.datatypes.dumps import dumped_elements
from respkv.datatypes.parts import pack_score
from respkv.errors import ClientError
from respkv.storage.files import replace_file
from respkv.versions.records import HASH, LIST, SET, SORTED_SET

PAYLOAD_BYTES_DEFAULT_MAX: Final = Settings().proto_max_bulk_len
"""The longest RESTORE that a new cluster accepts."""


def run_backup(
    address: Address, path: Annotated[Path, typer.Argument(metavar="FILE", help="It is replaced once the new one is complete.")]
) -> int:
    """Write all keys of the running cluster, with their expiry, and its functions into a file. Redis and its tools can read it, too.

    Each key is read with the quorum of the cluster. Keys that change meanwhile are in the file as they were at some moment during the
    backup. Sets, hashes and sorted sets over 4 MB are read in pieces, so there this holds for each element. Settings and the members of the
    cluster are not saved.

    The backup ends at the first key that cannot be read, after half a minute of retries if nodes are down. FILE then stays as it was.

    Exit code 0: everything was saved; 1: nothing was, and the reason was shown; 2: the node did not answer.
    """
    if path.exists() and not path.is_file():
        raise RefusedError(f"cannot write {path}: it exists, and is not a regular file")
    node, tally = RedisNode(address), Tally("saved")
    long_keys: list[bytes] = []
    with progress_bar("saving", total=node.count()) as show:

        def records() -> Iterator[bytes]:
            yield rdb_files.packed_libraries(node.demand(b"FUNCTION", b"DUMP"))
            for items in node.read(None, tally, expiry=b"PEXPIRETIME"):
                if tally.failed:
                    raise RefusedError(f"the backup has failed, and {path} was not changed. {'; '.join(tally.failures())}")
                for key, expire_at_ms, value in items:
                    if payload := _payload_of(value):
                        yield rdb_files.packed_entry(key, expire_at_ms, payload)
                        tally.count += 1
                    if isinstance(value, bytes) and len(value) > PAYLOAD_BYTES_DEFAULT_MAX:
                        long_keys.append(key)
                show(advance=len(items), said=f"{tally.count} keys")

        try:
            replace_file(path.resolve(), rdb_files.packed_file(records()))
        except OSError as error:
            raise RefusedError(f"cannot write {path}: {error.strerror}") from None
    warning = f"warning: {show_keys(long_keys)} can only be restored after `{RAISE_LIMITS}`: too long for the default limits"
    return tally.report(f"in {path} ({show_bytes(path.stat().st_size)})", *([warning] if long_keys else []))


def _payload_of(value: bytes | Large) -> bytes | None:
    """Return what DUMP would return: None for a collection that is gone."""
    if isinstance(value, bytes):
        return value
    elements: list[bytes] | dict[bytes, bytes]
    if value.kind == LIST:
        elements = [word for (word,) in value.elements]
    elif value.kind == SET:
        elements = {name: b"" for (name,) in value.elements}
    else:
        elements = {name: pack_score(float(text)) if value.kind == SORTED_SET else text for name, text in value.elements}
    return dumped_elements(value.kind, elements) if elements else None


def run_restore(
    address: Address,
    path: Annotated[Path, typer.Argument(metavar="FILE", help="A file of `respkv backup`, or a dump.rdb of Redis.")],
    *,
    may_replace: Annotated[
        bool, typer.Option("--replace", help="Allow it in a cluster that holds keys. Those in the file replace them.")
    ] = False,
) -> int:
    """Write the keys of a file into the running cluster. It has to be empty, because deleted keys would return.

    Restored keys are new writes: nodes that were away, and return with older data, do not undo them. The command can be run again.

    Exit code 0: everything was restored; 1: something was not, and the reason was shown; 2: the node did not answer.
    """
    cluster, tally = RedisNode(address), Tally("restored")
    held_count = cluster.count()
    if held_count and not may_replace:
        raise RefusedError(
            f"the cluster holds {held_count} keys. Keys that were deleted since the backup would return, and others would become "
            "older. `--replace` accepts that; FLUSHALL deletes everything first."
        )
    writer = Writer(cluster, tally, is_expiry_absolute=True)
    try:
        if not path.stat().st_size:
            raise RefusedError(f"{path}: the file is empty")
        with path.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as data:
            file = rdb_files.File(cast("bytes", data))
            with progress_bar("restoring", total=len(data)) as show:
                for entries in grouped(file.entries(), lambda entry: len(entry.payload), GROUP_BYTES_MAX):
                    writer.write(_items(entries, tally))
                    show(completed=file.position, said=f"{tally.count} keys")
    except OSError as error:
        raise RefusedError(f"cannot read {path}: {error.strerror}") from None
    except (ClientError, ValueError) as error:
        raise RefusedError(f"{path}: {error}; {tally.count} keys were restored") from None
    for reply in cluster.ask(*[[b"FUNCTION", b"RESTORE", library, b"REPLACE"] for library in file.libraries]):
        if isinstance(reply, Exception):
            tally.failed[f"the cluster answered: {reply}"].append(b"a library of functions")
    return tally.report(f"from {path}")


def _items(entries: Iterable[rdb_files.Entry], tally: Tally) -> Iterator[Item]:
    for entry in entries:
        if entry.database:
            tally.failed[f"it is in database {entry.database}, and respkv has only one"].append(entry.key)
        else:
            yield Item(entry.key, entry.expire_at_ms, _value_of(entry))


def _value_of(entry: rdb_files.Entry) -> bytes | Large:
    kind, elements = entry.value
    if len(entry.payload) > GROUP_BYTES_MAX:
        if kind in {LIST, SET} and isinstance(elements, list | dict):
            return Large(kind, zip(elements))
        if isinstance(elements, dict):
            pairs = elements.items()
            return Large(kind, pairs if kind == HASH else ((name, b"%r" % struct.unpack(">d", score)) for name, score in pairs))
    return entry.payload
