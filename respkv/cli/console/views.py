"""Joins what the sides of a network cut report into one picture of the cluster. Pure.

A *view* is the status that one node reports. It shows the nodes behind a cut as down, and knows the quorums of its own
region only. So each region, and each side of a cut, is asked for a view of its own.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from respkv.cli.node_lists import show_names
from respkv.commands.cluster.reports import Database, Margin, Node, Status


class Picture(NamedTuple):
    """The cluster, as all views together show it."""

    status: Status
    """A node is down only if no view hears it, and a database lacks a quorum only if it does so in all views."""
    refusals: dict[int, str]
    """The databases that refuse commands, and where: `in us`, `on 1f0c22ab`, or empty for everywhere."""


def is_covered(node: Node, views: Sequence[Status]) -> bool:
    """Return whether one of the views comes from the node's own region and side."""
    return any(node.id in (each.id for each in _side_of(view)) for view in views)


def joined(views: Sequence[Status]) -> Picture:
    """Merge some views. The first is the base, and each other one adds what it knows of its own side."""
    status = views[0]
    for view in views[1:]:
        status = _with_view(status, view)
    # A new region refuses clients until it has a copy, which is no fault.
    serving = [view for view in views if all(each.copies for each in view.regions if each.name == view.cluster.region)]
    refusals = {}
    for number in sorted({number for view in serving for number in _without_quorum(view)}):
        refusing = [view for view in serving if number in _without_quorum(view)]
        places = [_place_of(view, views) for view in refusing]
        refusals[number] = "" if len(refusing) == len(serving) else " and ".join(places)
    return Picture(replace(status, margins=_least_margins(serving)), refusals)


def _least_margins(views: Sequence[Status]) -> list[Margin]:
    """Return for each database and region the smallest margin that any side of a cut reports."""
    margins = sorted((each for view in views for each in view.margins), key=lambda each: -each.nodes)
    least = {(each.region, each.database): each for each in margins}
    return [least[place] for place in sorted(least)]


def unanswered(status: Status) -> Picture:
    """Return the picture while no node answers. It keeps the nodes, regions and databases, without their figures."""
    unknown = {"keys": None, "bytes": None}
    down = {"state": "down", "hints_held_for": None, "uptime_s": None, "memory": None, "unfit": False, "problem": None}
    nodes = [replace(node, **down, **unknown) for node in status.nodes]
    databases = [
        replace(each, has_quorum=False, shards=[replace(shard, leader=None) for shard in each.shards], **unknown)
        for each in status.databases
    ]
    regions = [replace(each, up=0, lags_ms={}, **unknown) for each in status.regions]
    refusals = dict.fromkeys((each.number for each in databases), "")
    return Picture(replace(status, nodes=nodes, databases=databases, regions=regions, margins=[], indexes=[]), refusals)


def _side_of(view: Status) -> list[Node]:
    """Return the members that a view hears in its own region."""
    near = [node for node in view.nodes if node.region == view.cluster.region]
    return [node for node in near if node.state != "down" and not node.has_left]


def _place_of(view: Status, views: Sequence[Status]) -> str:
    is_whole_region = sum(each.cluster.region == view.cluster.region for each in views) == 1
    return f"in {view.cluster.region}" if is_whole_region else f"on {show_names(node.name for node in _side_of(view))}"


def _without_quorum(view: Status) -> set[int]:
    """A view lists no empty database, but clients use database 0 before it has keys."""
    found = {each.number for each in view.databases if not each.has_quorum}
    is_listed = any(each.number == 0 for each in view.databases)
    return found if is_listed or len(_side_of(view)) >= max(view.cluster.r, view.cluster.w) else found | {0}


def _with_view(status: Status, view: Status) -> Status:
    """Return a status in which the nodes of a further view, and its region, are as they see themselves."""
    theirs, side = {node.id: node for node in view.nodes}, {node.id for node in _side_of(view)}
    figures = {region.name: region for region in view.regions if region.name == view.cluster.region}
    serving = {each.number: each for each in view.databases if each.has_quorum}

    def node_of(node: Node) -> Node:
        other = theirs.get(node.id, node)
        # Behind a cut, a node does not know how many hints wait for it.
        hints = max(node.hints_held_for or 0, other.hints_held_for or 0)
        return replace(other if node.id in side else node, hints_held_for=hints)

    def database_of(database: Database) -> Database:
        if database.has_quorum:
            return database
        # Each side of a cut may have the majority of other shards.
        led = {(shard.first_slot, shard.last_slot): shard for each in view.databases for shard in each.shards}
        shards = [each if each.leader else led.get((each.first_slot, each.last_slot), each) for each in database.shards]
        return serving.get(database.number, replace(database, shards=shards))

    nodes = [node_of(node) for node in status.nodes]
    regions = [
        replace(
            figures.get(each.name, each),
            is_unreachable=each.is_unreachable,
            up=sum(node.region == each.name and node.state == "up" and not node.has_left for node in nodes),
        )
        for each in status.regions
    ]
    return replace(status, nodes=nodes, regions=regions, databases=[database_of(each) for each in status.databases])
