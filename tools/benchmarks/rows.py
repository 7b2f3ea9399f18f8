"""Prints figures beside their goals, as tables in Markdown. A row that fails does not stop the others."""

from __future__ import annotations

import shutil
import signal
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

ROW_S_MAX = 1800
"""Writing ten million keys for a backup takes over ten minutes on two cores."""
VERDICTS = {True: "met", False: "MISSED", None: ""}


class Figure(NamedTuple):
    """A line of the table."""

    name: str
    measured: str | tuple[str, ...]
    """One cell, or several."""
    goal: str = ""
    is_met: bool | None = None
    """None if there is no goal."""

    def at_most(self, bound: float | None, value: float) -> Figure:
        """Add the goal that a value stays within a bound, if there is one."""
        return self if bound is None else self._replace(goal=f"at most {bound}", is_met=value <= bound)


Figures = Iterator[Figure]
Row = Callable[[Path], Figures]
"""It is given a folder for the data and logs of its servers."""


class Table(NamedTuple):
    """Rows whose figures have the same columns."""

    rows: Mapping[str, Row]
    heads: Sequence[str] = ("figure", "measured")
    """Of the name and of the measured cells."""
    has_goals: bool = True
    row_s_max: int = ROW_S_MAX


class RowTimeoutError(Exception):
    """A row takes too long. It is no `OSError`, which those that wait for a node would ignore."""


def percentile(values: Sequence[float], ratio: float) -> float:
    return sorted(values)[min(int(len(values) * ratio), len(values) - 1)]


def _show(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def _give_up(limit_s: int, *_: object) -> None:
    raise RowTimeoutError(f"the row has taken more than {limit_s} s")


def _play(name: str, table: Table, folder: Path) -> bool:
    """Print the figures of a row, and return whether it has ended and met all goals."""
    is_good = True
    before = signal.signal(signal.SIGALRM, partial(_give_up, table.row_s_max))
    signal.alarm(table.row_s_max)
    try:
        for figure in table.rows[name](folder):
            measured = (figure.measured,) if isinstance(figure.measured, str) else figure.measured
            _show(figure.name, *measured, *((figure.goal, VERDICTS[figure.is_met]) if table.has_goals else ()))
            is_good &= figure.is_met is not False
    except Exception as error:
        (folder / "error.txt").write_text(traceback.format_exc())
        _show(name, f"FAILED: {type(error).__name__}: {error}")
        return False
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, before)
    return is_good


def print_tables(*tables: Table) -> bool:
    """Print each figure as soon as it is measured, and return whether all goals are met.

    Rows that fail or miss a goal keep the logs of their nodes.
    """
    bad, began = [], time.monotonic()
    for table in tables:
        heads = [*table.heads, *(("goal", "verdict") if table.has_goals else ())]
        print()
        _show(*heads)
        print(f"|{'---|' * len(heads)}", flush=True)
        for name in table.rows:
            folder = Path(tempfile.mkdtemp(prefix=f"respkv-{name}-"))
            is_good = _play(name, table, folder)
            if is_good or not any(folder.iterdir()):
                shutil.rmtree(folder)
            for data in folder.glob("*/*/"):
                shutil.rmtree(data)
            if not is_good:
                bad.append(f"not met: {name}" + (f"; logs: {folder}" if folder.exists() else ""))
    print("", *bad or ["all goals are met"], f"{time.monotonic() - began:.0f} s", sep="\n")
    return not bad
