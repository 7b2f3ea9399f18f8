"""Formats the times of an archive, and explains why a requested time cannot be restored."""

from __future__ import annotations

import datetime as dt
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from respkv.backup.archive import times
from respkv.backup.archive.chains import Chain
from respkv.backup.archive.choice import Reason, Refusal, Request
from respkv.backup.archive.copies import copied_nodes
from respkv.backup.coverage import Coverage
from respkv.moments.notes import Clocks

STRETCHES_SHOWN_MAX: Final = 5


def show_time(wall_ms: int) -> str:
    """Return a local time in the form that `--at` takes."""
    time = dt.datetime.fromtimestamp(0, dt.UTC) + dt.timedelta(milliseconds=wall_ms)
    return time.astimezone().isoformat(timespec="milliseconds").replace("+00:00", "Z")


def show_stretches(chains: Sequence[Chain]) -> list[str]:
    """Describe the periods that can be restored.

    Nodes begin and end uploading a few seconds apart. The short, incomplete periods that result are left out.
    """
    stretches = times.stretches_of(chains)
    worth = [
        each
        for each in stretches
        if each.coverage == Coverage.WHOLE or each.last.wall_ms - each.first.wall_ms > times.TOGETHER_MS
    ]
    return [_show_stretch(each) for each in worth or stretches]


def _show_stretch(stretch: times.Stretch) -> str:
    doubt = "" if stretch.coverage == Coverage.WHOLE else ", perhaps without some writes: too many nodes are missing"
    return f"from {show_time(stretch.first.wall_ms)} to {show_time(stretch.last.wall_ms)}{doubt}"


def explain(refusal: Refusal, request: Request, archive: Mapping[str, Sequence[Chain]]) -> list[str]:
    """Return a line with the reason, and lines with the choices."""
    name = f"cluster {refusal.cluster[:8]}"
    match refusal.reason:
        case Reason.WHICH_CLUSTER:
            own = request.target.cluster if request.target else None
            names = {each: f"{each[:8]} (the running cluster)" if each == own else each[:8] for each in archive}
            return [
                "the archive has several clusters: choose one with --cluster:",
                *(f"  --cluster {names[each]}: {_show_last_stretches(chains)}" for each, chains in archive.items()),
                "INFO shows a cluster's id as respkv_cluster_id, and `respkv status` shows the ids of its nodes:",
                *(f"  cluster {each[:8]} has the nodes {_show_nodes(chains)}" for each, chains in archive.items()),
            ]
        case Reason.UNKNOWN_CHAIN:
            return [f"each id in --chains has to name one of the chains of {name}:", *_show_chains(refusal.chains)]
        case Reason.WHICH_CHAINS:
            nodes = ", ".join(sorted(node[:8] for node in copied_nodes(refusal.chains)))
            return [
                f"{name} has more than one history, because copies of the directories of these nodes have uploaded "
                f"to its archive, too: {nodes}. Name the chains of one history with --chains ID,ID,...:",
                *_show_chains(refusal.chains),
                "  The file holds/archive/progress in the directory of a node has the path of its present chain",
            ]
        case Reason.WHICH_OCCURRENCE:
            return [
                f"the clocks of {name} have jumped or disagreed around {show_time(request.wall_ms or 0)}. "
                "Give another time, or choose what this one means:",
                *(
                    f"  --occurrence {number}: {_show_place(refusal.chains, clocks.stamp)}"
                    for number, clocks in enumerate(refusal.moments, start=1)
                ),
            ]
        case Reason.LATER_WRITES:
            whole, *later = (show_time(clocks.wall_ms) for clocks in refusal.moments)
            return [
                f"the last time of {name} with all acknowledged writes is {whole}, but some nodes have uploaded "
                "later writes. Choose a time:",
                f"  --at {whole}: without the later writes",
                *(
                    f"  --at {each}: with later writes, but perhaps not all: too many nodes are missing"
                    for each in later
                ),
                *_show_missing(refusal.chains, refusal.moments[1:]),
                *_show_faults(refusal.chains),
            ]
        case Reason.NO_DATA:
            at = request.wall_ms
            wanted = "no time with all acknowledged writes" if at is None else f"no data of {show_time(at)}"
            return [
                f"the archive has {wanted}. These times can be restored:",
                f"  {name}: {_show_last_stretches(refusal.chains)}",
                *_show_faults(refusal.chains),
            ]


def show_missing_archive(node: str) -> str:
    return f"the archive of node {node[:8]} is missing. Has that node an archive-url? Does it differ from this one?"


def _show_nodes(chains: Sequence[Chain]) -> str:
    return ", ".join(sorted({chain.node[:8] for chain in chains})) or "-"


def _show_last_stretches(chains: Sequence[Chain]) -> str:
    return "; ".join(show_stretches(chains)[-STRETCHES_SHOWN_MAX:]) or "nothing"


def _show_missing(chains: Sequence[Chain], moments: Sequence[Clocks]) -> Iterator[str]:
    for cut in filter(None, (times.attendance_at(chains, clocks.stamp) for clocks in moments)):
        names = ", ".join(node[:8] for node in cut.missing)
        yield f"  The later time lacks {names}. With the lowest W of any database, these can acknowledge a write alone"


def _show_faults(chains: Sequence[Chain]) -> list[str]:
    return [f"  {fault.text}" for chain in chains for fault in chain.faults]


def _show_chains(chains: Sequence[Chain]) -> Iterator[str]:
    for chain in sorted(chains, key=lambda chain: (chain.node, chain.reach or ())):
        reach = " to ".join(show_time(clocks.wall_ms) for clocks in chain.reach or ()) or "empty"
        mixed = ", without the part that two processes have written" * chain.is_mixed
        yield f"  node {chain.node[:8]}, chain {chain.id[:8]}: {reach}{mixed}"


def _show_place(chains: Sequence[Chain], moment: int) -> str:
    """Describe a moment by the wall clock of one node in the log pieces before and after it."""
    places = (
        f"when the clock of node {chain.node[:8]} went from {show_time(run.walls_ms[max(index - 1, 0)])} to "
        f"{show_time(run.walls_ms[index])}, in piece {index + 1} of {len(run)}"
        for chain in chains
        for run in chain.runs
        if (index := bisect_right(run.stamps, moment)) < len(run) and (index or run is chain.runs[0])
    )
    return next(places, "before a gap in the archive")
