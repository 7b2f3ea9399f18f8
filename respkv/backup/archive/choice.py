"""Chooses what to restore from an archive: the cluster, its chains, and the moment. Pure.

An archive can hold several clusters, and each can be restored only to certain times. `choose` turns the user's
`Request` into a `Choice`, or says why it is refused.

Rule 1: An ambiguous request is refused, and the refusal lists the choices.
Rule 2: The cluster is chosen before the time. A cluster is not chosen merely because no other one covers the time.
Rule 3: `latest` is the last moment with all acknowledged writes, and is refused if the archive has later writes.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from respkv.backup.archive import times
from respkv.backup.archive.chains import Chain
from respkv.backup.archive.copies import copied_nodes, overlapping_nodes
from respkv.backup.archive.times import NotesOf, Tail
from respkv.backup.archive.wall_times import occurrences_of, wall_time_at
from respkv.backup.coverage import Coverage
from respkv.moments.notes import Clocks

NEW_CLUSTER_MS: Final = 24 * 3_600_000
"""Up to this age, an empty cluster can count as the replacement of a lost one."""
SILENT_MS: Final = 60_000
"""A cluster that has uploaded nothing for this long counts as ended."""


class Target(NamedTuple):
    """The running cluster into which the keys are restored."""

    cluster: str
    is_empty: bool
    now_ms: int


class Request(NamedTuple):
    """What the user has asked for. Ids may be shortened."""

    wall_ms: int | None = None
    """None means `latest`."""
    cluster: str | None = None
    chains: Sequence[str] = ()
    """The ids of the chains to use. Empty means all chains."""
    occurrence: int | None = None
    """If the time can mean several moments: which of them to restore, counted from 1."""
    target: Target | None = None


class Choice(NamedTuple):
    """What to restore."""

    cluster: str
    chains: Sequence[Chain]
    clocks: Clocks
    is_ragged: bool = False
    """For `latest`: some nodes have uploaded writes of the next seconds, but too few to restore them."""


class Reason(enum.Enum):
    """Why a request is refused."""

    WHICH_CLUSTER = enum.auto()
    UNKNOWN_CHAIN = enum.auto()
    WHICH_CHAINS = enum.auto()
    """Copies of directories have uploaded beside the originals."""
    WHICH_OCCURRENCE = enum.auto()
    """Clocks have jumped around the wanted time. `Refusal.moments` lists the moments that the time can mean."""
    LATER_WRITES = enum.auto()
    """`Refusal.moments` has the last moment with all acknowledged writes, and a later one if that can be restored."""
    NO_DATA = enum.auto()


class Refusal(NamedTuple):
    """Why nothing is restored, and what the user can choose from."""

    reason: Reason
    cluster: str = ""
    chains: Sequence[Chain] = ()
    moments: Sequence[Clocks] = ()


def choose(archive: Mapping[str, Sequence[Chain]], request: Request, notes_of: NotesOf) -> Choice | Refusal:
    """Return what to restore for a request, or why the request is refused.

    `archive` maps each cluster to its chains. `notes_of` is called for a few pieces, and for some of them repeatedly.
    """
    cluster = _choose_cluster(archive, request, notes_of)
    if cluster is None:
        return Refusal(Reason.WHICH_CLUSTER)
    chains = archive[cluster]
    if any(sum(chain.id.startswith(prefix) for chain in chains) != 1 for prefix in request.chains):
        return Refusal(Reason.UNKNOWN_CHAIN, cluster, chains)
    chains = named_chains(chains, request.chains)
    if overlapping_nodes(chains) if request.chains else copied_nodes(chains):
        return Refusal(Reason.WHICH_CHAINS, cluster, chains)
    if request.wall_ms is None:
        return _choose_latest(cluster, chains, notes_of)
    found = occurrences_of(chains, request.wall_ms, notes_of)
    moments = [Clocks(each.moment, request.wall_ms) for each in found]
    number = 1 if request.occurrence is None and found and found[0].is_certain else request.occurrence or 0
    if found and not 1 <= number <= len(found):
        return Refusal(Reason.WHICH_OCCURRENCE, cluster, chains, moments)
    if not found or times.coverage_at(chains, moments[number - 1].stamp) == Coverage.NONE:
        return Refusal(Reason.NO_DATA, cluster, chains)
    return Choice(cluster, chains, moments[number - 1])


def named_chains(chains: Sequence[Chain], prefixes: Sequence[str]) -> Sequence[Chain]:
    """Return the chains whose ids begin with one of the prefixes, or all chains if there is no prefix."""
    return [chain for chain in chains if chain.id.startswith(tuple(prefixes))] if prefixes else chains


def _choose_latest(cluster: str, chains: Sequence[Chain], notes_of: NotesOf) -> Choice | Refusal:
    stretches = times.stretches_of(chains)
    whole = [stretch for stretch in stretches if stretch.coverage == Coverage.WHOLE]
    if not whole:
        return Refusal(Reason.NO_DATA, cluster, chains)
    clocks = wall_time_at(chains, whole[-1].last, notes_of)
    if (tail := times.tail_of(chains, clocks, notes_of)) < Tail.LATER_WRITES:
        return Choice(cluster, chains, clocks, is_ragged=tail == Tail.RAGGED)
    later = [] if stretches[-1] == whole[-1] else [wall_time_at(chains, stretches[-1].last, notes_of)]
    return Refusal(Reason.LATER_WRITES, cluster, chains, [clocks, *later])


def _choose_cluster(archive: Mapping[str, Sequence[Chain]], request: Request, notes_of: NotesOf) -> str | None:
    clusters = [cluster for cluster in archive if cluster.startswith(request.cluster or "")]
    if len(clusters) == 1:
        return clusters[0]
    target = request.target
    if target is None or target.cluster not in clusters:
        return None
    own, others = archive[target.cluster], [cluster for cluster in clusters if cluster != target.cluster]
    if len(others) == 1 and _replaces(target, own=own, lost=archive[others[0]]):
        is_own_time = request.wall_ms is not None and occurrences_of(own, request.wall_ms, notes_of)
        return target.cluster if is_own_time else others[0]
    if request.wall_ms is None:
        return None
    having = [cluster for cluster in clusters if occurrences_of(archive[cluster], request.wall_ms, notes_of)]
    return target.cluster if having == [target.cluster] else None


def _replaces(target: Target, *, own: Sequence[Chain], lost: Sequence[Chain]) -> bool:
    """Return whether the target was started after the other cluster had ended, and is empty because it is new.

    A flushed cluster is empty, too. But its archive lists the flush, until retention deletes that entry.
    """
    if not target.is_empty or times.flushes_in(own):
        return False
    began_ms = min([reach[0].wall_ms for chain in own if (reach := chain.reach)], default=target.now_ms - SILENT_MS)
    ended_ms = max([max(run.walls_ms) for chain in lost for run in chain.runs], default=began_ms)
    young_ms = min([NEW_CLUSTER_MS, *(1000 * chain.index.retention_s for chain in own if chain.runs)])
    return ended_ms < began_ms and target.now_ms - began_ms < young_ms
