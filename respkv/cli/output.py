"""Lines and tables for the user.

Everything that is printed here passes through `printable`, and is never read as markup. `say` and `complain` keep line
breaks, so a name or a value that is part of their text has to be made `printable` by the caller.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer
from rich.console import Console, RenderableType
from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn
from rich.table import Table
from rich.text import Text

from respkv.client.connection import LOOPBACK, Address
from respkv.config.quoting import printable, printable_lines

# Wider than any table here. A pipe must not cut lines.
PIPE_WIDTH = 250
EXIT_OK = 0
EXIT_PROBLEM = 1
"""Something was refused, was not done completely, or is not as it should be. The help of each command says what this
means."""
EXIT_UNREACHABLE = 2
_SUGGESTED = re.compile(r"(?<![^\s`])respkv (status|repair|leave|cancel|recover|forget|join|weight)\b")
_TLS_FLAGS = {"ssl_ca_certs": "--cacert", "ssl_certfile": "--cert", "ssl_keyfile": "--key"}

ADVANCED = "Advanced"
"""The heading in the help for options that are rarely needed."""
JsonOption = Annotated[bool, typer.Option("--json", help="Print the node's reply as JSON.")]


def own_command() -> str:
    """Return how the user called respkv, so that the shown commands can be copied."""
    if command := os.environ.get("RESPKV_COMMAND"):
        return command
    program, on_path = Path(sys.argv[0]), shutil.which("respkv")
    if program.name != "respkv":
        return shlex.join([sys.executable, "-m", "respkv"])
    is_on_path = on_path is not None and Path(on_path).resolve() == program.resolve()
    return "respkv" if is_on_path else shlex.quote(str(program.absolute()))


def addressed(text: str, address: Address) -> str:
    """Make the commands that a text suggests, such as `respkv leave`, go to this node when they are pasted.

    The password is never shown.
    """
    is_usual_host = address.host == LOOPBACK and "RESPKV_HOST" not in os.environ
    words = [*([] if is_usual_host else ["-h", address.host]), "-p", str(address.port)]
    if "path" in address.options:
        words = ["-s", address.options["path"]]
    if "ssl_check_hostname" in address.options:
        words += ["--tls", *(word for name, path in address.tls_files.items() for word in (_TLS_FLAGS[name], path))]
    if (user := address.options.get("username")) and user != os.environ.get("RESPKV_USER"):
        words += ["--user", user]
    return _SUGGESTED.sub(lambda found: f"{own_command()} {found[1]} {shlex.join(words)}", text)


def addressed_parts(parts: Iterable[RenderableType], address: Address) -> list[RenderableType]:
    """Add the options for `address` to the commands that the text parts suggest (see `addressed`)."""
    return [
        Text(addressed(each.plain, address), style=each.style) if isinstance(each, Text) else each for each in parts
    ]


def say(text: str) -> None:
    """Print without delay, because a program may wait for the line."""
    print(printable_lines(text), flush=True)


def complain(text: object) -> None:
    print(printable_lines(f"respkv: {text}"), file=sys.stderr, flush=True)


def print_json(report: msgspec.Struct) -> None:
    """Print a report. JSON allows DEL and the C1 controls in strings; here they are escaped, too."""
    text = msgspec.json.format(msgspec.json.encode(report), indent=2).decode()
    print("".join(each if each.isprintable() or each == "\n" else json.dumps(each)[1:-1] for each in text))


def print_parts(*parts: RenderableType) -> None:
    """Print each sentence on one line, and tables as wide as the terminal. NO_COLOR is respected."""
    console = Console(highlight=False)
    if not console.is_terminal:
        console.width = PIPE_WIDTH
    for part in parts:
        console.print(_plain(part), soft_wrap=isinstance(part, str | Text))


def _plain(part: RenderableType) -> RenderableType:
    if isinstance(part, Text):
        return Text(printable(part.plain), style=part.style)
    return Text(printable(part)) if isinstance(part, str) else part


class _PlainTable(Table):
    def add_row(self, *cells: RenderableType | None, **options: Any) -> None:
        super().add_row(*(_plain(cell or "") for cell in cells), **options)


def warning(sentence: str) -> Text:
    return Text(f"[WARN] {sentence}", style="yellow")


def is_warning(line: Text) -> bool:
    return line.plain.startswith("[WARN] ")


def new_table(left: Iterable[str], right: Iterable[str]) -> Table:
    """Return an empty table with these titles above texts and above numbers."""
    table = _PlainTable(box=None, pad_edge=False, header_style="bold")
    for title in left:
        table.add_column(title, no_wrap=True)
    for title in right:
        table.add_column(title, justify="right", no_wrap=True)
    return table


@contextmanager
def progress_bar(title: str, *, total: int | None = None) -> Iterator[Callable[..., None]]:
    """Show a bar on standard error, if that is a terminal.

    The yielded function takes `completed`, `total`, and the text `said` behind the bar.
    """
    columns = (TextColumn(title), BarColumn(), TextColumn("{task.fields[said]}", markup=False), TimeElapsedColumn())
    console = Console(stderr=True)
    # Lines that are printed meanwhile appear above the bar, unless they are meant for a file.
    with Progress(
        *columns, console=console, transient=True, disable=not console.is_terminal, redirect_stdout=sys.stdout.isatty()
    ) as progress:
        yield partial(progress.update, progress.add_task(title, total=total, said=""))
