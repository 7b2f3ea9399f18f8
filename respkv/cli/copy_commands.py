"""What `backup`, `restore`, `import` and `archive` share: their reporter, their final report, and two options."""

from __future__ import annotations

from typing import Annotated, Final

import typer
from rich.text import Text

from respkv.cli.output import EXIT_OK, EXIT_PROBLEM, complain, print_parts, progress_bar, say
from respkv.copying.reporter import Reporter
from respkv.copying.tally import Tally
from respkv.databases import DATABASES
from respkv.errors import RefusedError
from respkv.resp.glob import PATTERN_BYTES_MAX

TERMINAL: Final = Reporter(say=say, complain=complain, progress_bar=progress_bar)

IntoOption = Annotated[
    int | None,
    typer.Option(
        min=0, max=DATABASES - 1, help="Write the keys of a single database into this one.", show_default=False
    ),
]
BitmapsOption = Annotated[
    str,
    typer.Option(
        metavar="PATTERN",
        help="Store long strings whose names match as bitmaps, which need not fit in memory.",
        show_default="none",
    ),
]


def pattern_of(bitmaps: str) -> bytes:
    """Return the pattern of `--bitmaps`."""
    pattern = bitmaps.encode("utf-8", "surrogateescape")
    if len(pattern) > PATTERN_BYTES_MAX:
        raise RefusedError(f"the pattern of --bitmaps is longer than {PATTERN_BYTES_MAX} bytes")
    return pattern


def report(tally: Tally, place: str, *notes: str) -> int:
    """Print how many keys were copied and what was not, and return the exit code."""
    return report_failures(tally, tally.summary(place), *notes)


def report_failures(tally: Tally, *headings: str) -> int:
    """Print some lines, then all that was not copied. Return the exit code, which is 0 only if everything was."""
    print_parts(*map(Text, [*headings, *tally.all_failures()]))
    return EXIT_PROBLEM if tally.failed_count else EXIT_OK
