"""`respkv backup` writes all keys of a running cluster into an RDB file."""

from __future__ import annotations

import mmap
import sys
from pathlib import Path
from typing import Annotated, cast

import typer

from respkv.backup.backups import write_backup
from respkv.backup.cut_file import NoKeysError
from respkv.cli.copy_commands import TERMINAL, explaining_interrupts_of_file, report
from respkv.cli.ring_changes import is_confirmed
from respkv.client.connection import Address
from respkv.client.redis_node import RedisNode
from respkv.client.units import show_bytes
from respkv.config.quoting import printable
from respkv.copying.tally import Tally
from respkv.datatypes.rdb import files
from respkv.errors import ClientError, RefusedError


def run_backup(
    address: Address,
    path: Annotated[Path, typer.Argument(metavar="FILE", help="It is replaced once the new one is complete.")],
) -> int:
    """Write a snapshot of the whole cluster into an RDB file.

    The file has the keys of all databases with their TTLs, the functions, and the index definitions. Redis and its
    tools can read it, too. It holds one point in time, with all writes that were acknowledged before. If the cluster or
    the user's permissions do not allow that, the keys are read one by one, and a warning says why. Settings and the
    members of the cluster are not saved.

    If too many nodes are down, the backup fails after half a minute of retries, and FILE stays as it was. The format
    has no place for siblings (concurrent values): FILE gets the newest one, and such keys are reported.

    Exit code 0: everything was saved; 1: something was not, and the reason was shown; 2: the node did not answer.
    """
    if path.exists() and not path.is_file():
        raise RefusedError(f"cannot write {path}: it exists, and is not a regular file")
    tally = Tally("saved")
    with explaining_interrupts_of_file(path):
        start = _start_of(path) if _has_terminal() else b""
        if start and not files.is_rdb(start):
            _confirm(path, f"{path} is not a backup. Overwrite it?")
        try:
            warnings = write_backup(RedisNode(address), path.resolve(), tally, TERMINAL, needs_keys=files.is_rdb(start))
        except NoKeysError:
            if _may_have_keys(path):
                _confirm(path, f"The cluster has no keys; `respkv restore` would load those of {path}. Overwrite it?")
            tally = Tally("saved")
            warnings = write_backup(RedisNode(address), path.resolve(), tally, TERMINAL)
        return report(tally, f"in {path} ({show_bytes(path.stat().st_size)})", *warnings)


def _has_terminal() -> bool:
    """Return whether a question can be seen and answered. A script with redirected output must not wait for that."""
    return all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stdout, sys.stderr))


def _confirm(path: Path, question: str) -> None:
    if not is_confirmed(printable(question)):
        raise RefusedError(f"{path} was not changed")


def _start_of(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(files.START_BYTES)
    except OSError:
        return b""


def _may_have_keys(path: Path) -> bool:
    try:
        with path.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as data:
            file = files.File(cast("bytes", data), whole_bytes_max=0)
            has_keys = any(not isinstance(record, files.Library | files.Index) for record in file.records())
            return has_keys or file.command_bytes > 0
    except OSError, ClientError, ValueError:
        return True
