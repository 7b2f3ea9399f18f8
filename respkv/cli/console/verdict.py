"""Says in one line what is wrong with the cluster, and whether clients are served. Pure.

`judge` turns what the console knows about the cluster into a `Verdict`: the headline at the top of the page, and the
details below it.

Rule 1: A running node is never called lost. `respkv recover` on one side of a network cut would split the cluster.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import cache
from itertools import product
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from respkv.cli.console.views import Picture
from respkv.cli.fitness_warnings import harms_commands
from respkv.cli.node_lists import SMALL_CLUSTER_MAX
from respkv.cli.status_warnings import release_notes, warnings
from respkv.client.units import show_count, show_databases, show_nodes
from respkv.cluster.published import refuses_scripts
from respkv.commands.cluster.reports import Node, Status

CUTS_SHOWN_MAX: Final = 3


class Verdict(msgspec.Struct, frozen=True):
    """The line at the top of the page, and the details below it."""

    level: Literal["ok", "warning", "critical"]
    """Critical means that clients get errors."""
    headline: str
    notes: list[str]


def judge(picture: Picture, separated: Sequence[tuple[str, str]], *, problem: str = "") -> Verdict:
    """`separated` are the pairs of running nodes that cannot reach each other. `problem`: why no node answers."""
    if problem:
        return Verdict("critical", "No node answers.", [problem])
    status = _without_losses(picture.status)
    lines = [line.plain.partition("] ") for line in warnings(status) + release_notes(status)]
    notes = [text for _, _, text in lines]
    if not status.cluster.epoch:
        return Verdict("critical", "This node belongs to no cluster yet.", notes)
    present = [node for node in status.nodes if not node.has_left]
    cuts = _cuts(present, separated)
    if cuts:
        hints = show_count(sum(node.hints_held_for or 0 for node in present if node.state != "down"))
        advice = "both sides are running, so check the network. Each keeps the writes that the other one misses"
        notes.insert(0, f"{advice} ({hints} hints)")
    causes = [*cuts, *_absences(status, present), *_unfitness(present)]
    is_troubled = causes or any(kind == "[WARN" for kind, _, _ in lines)
    cause = "; ".join(causes) or ("The node is up" if len(present) == 1 else f"All {len(present)} nodes are up")
    level: Literal["ok", "warning", "critical"] = "critical" if picture.refusals else "warning" if is_troubled else "ok"
    return Verdict(level, f"{cause}. {_effect(picture)}.", notes)


def _without_losses(status: Status) -> Status:
    """Remove the claims that a running node or its region is lost, which one side of a cut makes (rule 1)."""
    running = [node for node in status.nodes if node.state != "down" and not node.has_left]
    regions = [
        replace(region, is_unreachable=region.is_unreachable and all(node.region != region.name for node in running))
        for region in status.regions
    ]
    called_away = status.cluster.problem.partition("that choose the ring are away")[2]
    is_wrong = any(node.name in called_away for node in running)
    return replace(status, regions=regions, cluster=replace(status.cluster, problem="") if is_wrong else status.cluster)


def _cuts(present: Sequence[Node], separated: Sequence[tuple[str, str]]) -> list[str]:
    """Name the sides of each cut: two regions if none of their nodes hear each other, and otherwise two nodes."""
    nodes, apart = {node.id: node for node in present}, {frozenset(pair) for pair in separated}

    def running_in(region: str) -> list[str]:
        return [node.id for node in present if node.region == region and node.state != "down"]

    @cache
    def are_apart(*regions: str) -> bool:
        return all(frozenset(pair) in apart for pair in product(*map(running_in, regions)))

    def sides(one: Node, other: Node) -> str:
        are_regions = one.region != other.region and are_apart(one.region, other.region)
        return " and ".join(sorted((one.region, other.region) if are_regions else (one.name, other.name)))

    pairs = [(nodes[one], nodes[other]) for one, other in separated if one in nodes and other in nodes]
    found = sorted({sides(*pair) for pair in pairs})
    if len(found) > CUTS_SHOWN_MAX:
        return [f"Network partition: {len(found)} pairs of nodes cannot reach each other{_place_of(pairs, present)}"]
    return [f"{each} cannot reach each other" for each in found]


def _place_of(pairs: Sequence[tuple[Node, Node]], present: Sequence[Node]) -> str:
    """In a large cluster, name the node or the zones that all pairs have on one side."""
    if len(present) <= SMALL_CLUSTER_MAX:
        return ""
    if names := set.intersection(*({one.name, other.name} for one, other in pairs)):
        return f", all with {min(names)}"
    zones = sorted(set.intersection(*({one.zone} ^ {other.zone} for one, other in pairs)) - {""})
    return f", all between zone {zones[0]} and {f'zone {zones[1]}' if zones[1:] else 'other zones'}" if zones else ""


def _absences(status: Status, present: Sequence[Node]) -> list[str]:
    unreachable = [region.name for region in status.regions if region.is_unreachable]
    states = Counter(node.state for node in present if node.state != "up" and node.region not in unreachable)
    nodes = [f"{show_nodes(count)} {'is' if count == 1 else 'are'} {state}" for state, count in sorted(states.items())]
    return [f"Region {name} is down" for name in unreachable] + nodes


def _unfitness(present: Sequence[Node]) -> list[str]:
    names = [node.name for node in present if node.unfit]
    return (
        [f"{names[0]} is unfit to lead" if len(names) == 1 else f"{len(names)} nodes are unfit to lead"]
        if names
        else []
    )


def _effect(picture: Picture) -> str:
    by_place: dict[str, list[int]] = {}
    for number, place in picture.refusals.items():
        by_place.setdefault(place, []).append(number)
    if by_place:
        parts = [f"{show_databases(numbers)} {place}".rstrip() for place, numbers in by_place.items()]
        return f"Commands are refused for {'; '.join(parts)}"
    if any(node.refuses_writes for node in picture.status.nodes):
        return "Not all nodes store writes"
    if any(harms_commands(node) for node in picture.status.nodes):
        return "Some commands can be slow or fail"
    if any(node.queue for node in picture.status.nodes):
        return "Commands queue because of overload"
    if any(refuses_scripts(node.unfinished) for node in picture.status.nodes):
        return "Some scripts are refused with -CROSSSLOT, or for listing keys"
    return "Every database in use can be read and written" if picture.status.databases else "No database has keys"
