"""What `backup`, `restore`, `import` and `archive` share: their reporter, their final reports, and two options."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

import typer
from redis.exceptions import NoPermissionError
from rich.text import Text

from respkv.cli.output import ADVANCED, EXIT_OK, EXIT_PROBLEM, complain, print_parts, progress_bar, say
from respkv.client.redis_node import RedisNode, is_unknown
from respkv.copying.reporter import Reporter
from respkv.copying.tally import Tally
from respkv.databases import DATABASES
from respkv.errors import RefusedError
from respkv.resp.glob import PATTERN_BYTES_MAX

TERMINAL: Final = Reporter(say=say, complain=complain, progress_bar=progress_bar)
SYNC_ATTEMPTS: Final = 10
SYNC_TIMEOUT_MS: Final = 1000
SYNC_INTERVAL_S = 1.0
"""That of `appendfsync everysec`, the default."""

IntoOption = Annotated[
    int | None,
    typer.Option(
        min=0,
        max=DATABASES - 1,
        metavar="N",
        help="Write the keys of a single database into this one.",
        show_default=False,
    ),
]
BitmapsOption = Annotated[
    str,
    typer.Option(
        metavar="PATTERN",
        help="Store long strings whose names match as bitmaps, which need not fit in memory.",
        rich_help_panel=ADVANCED,
        show_default="none",
    ),
]


def pattern_of(bitmaps: str) -> bytes:
    """Return the pattern of `--bitmaps`."""
    pattern = bitmaps.encode("utf-8", "surrogateescape")
    if len(pattern) > PATTERN_BYTES_MAX:
        raise RefusedError(f"the pattern of --bitmaps is longer than {PATTERN_BYTES_MAX} bytes")
    return pattern


@dataclass
class Outcome:
    """What a command has done so far, and how to go on."""

    text: str = "nothing was changed"


@contextmanager
def explaining_interrupts() -> Iterator[Outcome]:
    """Print the outcome if Ctrl-C ends the block. The block updates it before it changes anything."""
    outcome = Outcome()
    try:
        yield outcome
    except KeyboardInterrupt:
        complain(f"interrupted: {outcome.text}")
        raise


@contextmanager
def explaining_interrupts_of_file(path: Path) -> Iterator[None]:
    """Say whether `path` was replaced if Ctrl-C ends the block. That can also happen after the rename."""
    former = _inode_of(path)
    with explaining_interrupts() as outcome:
        try:
            yield
        finally:
            is_new = _inode_of(path) != former
            state = "has the new backup, but its warnings were not shown" if is_new else "was not changed"
            outcome.text = f"{path} {state}. Run the command again"


def _inode_of(path: Path) -> int | None:
    try:
        return path.stat().st_ino
    except OSError:
        return None


def sync_cluster(cluster: RedisNode, tally: Tally) -> None:
    """Make all live nodes sync their logs, so that a power failure loses nothing that they have acknowledged."""
    reply: object = None
    for _ in range(SYNC_ATTEMPTS):
        (reply,) = cluster.ask([b"WAITAOF", 1, 0, SYNC_TIMEOUT_MS])
        if isinstance(reply, list) and reply[0]:
            return
        if "appendonly is disabled" in str(reply):
            complain("warning: the target is a server without a log, so it has synced nothing")
            return
        if isinstance(reply, NoPermissionError) or is_unknown(reply):
            complain("warning: without WAITAOF, the keys are on disk only as soon as appendfsync says")
            time.sleep(2 * SYNC_INTERVAL_S)
            return
    cause = reply if isinstance(reply, Exception) else "too few nodes have confirmed it"
    tally.fail(b"the last keys", f"they may not be synced to disk yet: {cause}")


def report(tally: Tally, place: str, *notes: str) -> int:
    """Print how many keys were copied and what was not, and return the exit code."""
    return report_failures(tally, tally.summary(place), *tally.remarks(), *notes)


def report_failures(tally: Tally, *headings: str) -> int:
    """Print some lines, then all that was not copied. Return the exit code, which is 0 only if everything was."""
    print_parts(*map(Text, [*headings, *tally.all_failures()]))
    return EXIT_PROBLEM if tally.failed_count else EXIT_OK
