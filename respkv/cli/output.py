"""Lines and tables for the user."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from pathlib import Path

from rich.console import Console, RenderableType
from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn
from rich.table import Table
from rich.text import Text

# Wider than any table here. A pipe must not cut lines.
PIPE_WIDTH = 250
EXIT_OK = 0
EXIT_PROBLEM = 1
"""Something was refused, was not done completely, or is not as it should be. The help of each command says what this means."""


def own_command() -> str:
    """Return how the user called respkv, so that the shown commands can be copied."""
    installed = Path(sys.argv[0]).name == "respkv"
    return os.environ.get("RESPKV_COMMAND") or ("respkv" if installed else f"{sys.executable} -m respkv")


def refuse(reason: object) -> int:
    """Print why a command does not go on, and return its exit code."""
    print(f"respkv: {reason}", file=sys.stderr)
    return EXIT_PROBLEM


def print_parts(*parts: RenderableType) -> None:
    """Print sentences without line breaks, and tables as wide as the terminal. NO_COLOR is respected."""
    console = Console(highlight=False)
    if not console.is_terminal:
        console.width = PIPE_WIDTH
    for part in parts:
        console.print(part, soft_wrap=isinstance(part, Text))


def warning(sentence: str) -> Text:
    return Text(f"[WARN] {sentence}", style="yellow")


def new_table(left: Iterable[str], right: Iterable[str]) -> Table:
    """Return an empty table with these titles above texts and above numbers."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    for title in left:
        table.add_column(title, no_wrap=True)
    for title in right:
        table.add_column(title, justify="right", no_wrap=True)
    return table


def progress_bar() -> Progress:
    """Return a bar on standard error, if that is a terminal. The field `said` of a task stands behind it."""
    columns = (TextColumn("{task.description}"), BarColumn(), TextColumn("{task.fields[said]}"), TimeElapsedColumn())
    console = Console(stderr=True)
    return Progress(*columns, console=console, transient=True, disable=not console.is_terminal)
