"""Keeps what `respkv status` and the console say about many nodes short, and puts unhealthy nodes first. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from respkv.commands.cluster.reports import Node

SMALL_CLUSTER_MAX: Final = 10
"""Up to this many nodes can be read at a glance, so they keep their order, and lists name all of them."""
NAMES_SHOWN_MAX: Final = 5
ALIKE_LINES_MAX: Final = 3
"""More lines than this that say the same about different nodes are folded into one."""


def show_names(names: Iterable[str]) -> str:
    """Join names with commas, and shorten a long list. Not for the arguments of a suggested command."""
    listed = list(names)
    if len(listed) <= SMALL_CLUSTER_MAX:
        return ", ".join(listed)
    return f"{', '.join(listed[:NAMES_SHOWN_MAX])} and {len(listed) - NAMES_SHOWN_MAX} more"


def show_by_zone(some: Sequence[Node], *, among: Sequence[Node]) -> str:
    """Name some nodes, and whole zones in place of their nodes: `all of zone b, and 1f0c22ab`."""
    ids = {node.id for node in some}
    whole = {node.zone for node in some} - {node.zone for node in among if node.id not in ids and not node.has_left}
    zones = show_names(f"all of zone {zone}" for zone in sorted(whole) if zone)
    names = show_names(node.name for node in some if not node.zone or node.zone not in whole)
    return ", and ".join(part for part in (zones, names) if part)


def in_shown_order(nodes: Sequence[Node]) -> list[Node]:
    """Return the nodes as tables list them. In a large cluster, the worst come first."""
    return sorted(nodes, key=_rank) if len(nodes) > SMALL_CLUSTER_MAX else list(nodes)


def _rank(node: Node) -> int:
    signs = (
        node.state == "down",
        node.state != "up",
        node.unfit,
        node.problem or node.refuses_writes or node.internal_error or node.memory_full or node.memory_exceeded,
        node.rebuilding or node.must_rebuild,
        node.behind or node.indexes_lacking or node.set_aside or (node.archive and node.archive.problem),
        node.standing != "member",
        True,
    )
    return len(signs) if node.has_left else next(rank for rank, sign in enumerate(signs) if sign)
