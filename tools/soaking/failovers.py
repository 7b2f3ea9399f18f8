"""Finds the failovers in the logs of the nodes, and tells those that the run has caused from false ones."""

from __future__ import annotations

import datetime as dt
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

LINE = re.compile(r"^\d+:M (\d+ \w+ \d+ [\d:.]+) . node (\w{8}) is (unfit|fit) to lead.*$", re.MULTILINE)
AFTERMATH_S = 2.0
"""A verdict can follow the end of its fault, because a complaint outlasts its cause."""


class Fault(NamedTuple):
    """Something that the run has done to a node. The times are unix times."""

    node: str
    """Its name in the logs."""
    cause: str
    began: float
    ended: float


class Failover(NamedTuple):
    """A node has become unfit."""

    cause: str
    """Empty if the failover is false."""
    line: str
    """The first log line about it."""


def find_failovers(logs: Mapping[str, str], faults: Sequence[Fault]) -> list[Failover]:
    """`logs` has the log of each node. All nodes log a failover, and it counts once."""
    lines = sorted(
        (_unix_time(match[1]), match[2], match[3] == "unfit", f"{name}: {match[0]}")
        for name, log in logs.items()
        for match in LINE.finditer(log)
    )
    found = []
    were_unfit: dict[str, bool] = {}
    for at, node, is_unfit, line in lines:
        if is_unfit and not were_unfit.get(node):
            causes = [
                each.cause for each in faults if each.node == node and each.began <= at <= each.ended + AFTERMATH_S
            ]
            found.append(Failover(causes[-1] if causes else "", line))
        were_unfit[node] = is_unfit
    return found


def _unix_time(stamp: str) -> float:
    return dt.datetime.strptime(stamp, "%d %b %Y %H:%M:%S.%f").astimezone().timestamp()


def describe_failovers(failovers: Sequence[Failover]) -> str:
    counts = Counter(each.cause for each in failovers)
    parts = [f"{counts.pop('', 0)} false", *(f"{count} after {cause}" for cause, count in sorted(counts.items()))]
    false_lines = [f"FALSE FAILOVER {each.line}" for each in failovers if not each.cause]
    return "\n".join([f"failovers: {', '.join(parts)}", *false_lines])
