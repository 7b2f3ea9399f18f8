"""Notices that a copy of a node's directory has uploaded into the archive of the original. Pure.

The copy has the same cluster, the same node id and the same log up to the time of copying. Nothing in the archive says
which of the two is the original, so the user has to choose.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from respkv.backup.archive.chains import Chain
from respkv.backup.archive.times import LAG_MS
from respkv.ids import NodeId
from respkv.versions.clock import LOGIC_BITS


class _Reach(NamedTuple):
    """The first and the last stamp of a chain, and the log positions at which it starts and ends."""

    first: int
    last: int
    start: int
    end: int


def _successive(chains: Sequence[Chain]) -> Iterator[tuple[NodeId, _Reach, _Reach]]:
    """Yield each pair of consecutive chains of the same node, the earlier one first."""
    reaches = sorted(
        (chain.node, _Reach(reach[0].stamp, reach[1].stamp, chain.runs[0].starts[0], chain.runs[-1].ends[-1]))
        for chain in chains
        if (reach := chain.reach)
    )
    return ((node, earlier, later) for (node, earlier), (other, later) in pairwise(reaches) if node == other)


def overlapping_nodes(chains: Sequence[Chain]) -> set[NodeId]:
    """Return the nodes that have written two chains at the same time."""
    return {node for node, earlier, later in _successive(chains) if later.first < earlier.last}


def copied_nodes(chains: Sequence[Chain]) -> set[NodeId]:
    """Return the nodes that have more than one history.

    A chain that starts at a log position before the end of the previous chain comes from a copy, too. But if the
    cluster kept running between the two chains, the copy has replaced the original as a member, and there is still only
    one history.
    """
    set_back = {
        node
        for node, earlier, later in _successive(chains)
        if later.start < earlier.end
        and not _has_cluster_run(
            [chain for chain in chains if chain.node != node], first=earlier.last, last=later.first
        )
    }
    return set_back | overlapping_nodes(chains) | {chain.node for chain in chains if chain.is_mixed}


def _has_cluster_run(chains: Sequence[Chain], *, first: int, last: int) -> bool:
    """Return whether some node ran from stamp `first` to `last`, or retention has deleted the evidence."""
    reaches = [(chain.node, reach[0].stamp) for chain in chains if (reach := chain.reach)]
    is_deleted = {node for node, _ in reaches} > {node for node, began in reaches if began <= first}
    return is_deleted or any(_runs_through(chain, first=first, last=last) for chain in chains)


def _runs_through(chain: Chain, *, first: int, last: int) -> bool:
    """Return whether the node of a chain was running at stamp `first`, and the chain goes on until `last`."""
    if chain.reach is None or chain.reach[1].stamp < last:
        return False
    margin = LAG_MS << LOGIC_BITS
    return any(
        bisect_left(run.stamps, first - margin) < bisect_left(run.stamps, min(first + margin, last))
        for run in chain.runs
    )
