"""`respkv backup` writes all keys of a running cluster into an RDB file."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from respkv.backup.backups import write_backup
from respkv.cli.copy_commands import TERMINAL, explaining_interrupts_of_file, report
from respkv.client.connection import Address
from respkv.client.redis_node import RedisNode
from respkv.client.units import show_bytes
from respkv.copying.tally import Tally
from respkv.errors import RefusedError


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
        warnings = write_backup(RedisNode(address), path.resolve(), tally, TERMINAL)
        return report(tally, f"in {path} ({show_bytes(path.stat().st_size)})", *warnings)
