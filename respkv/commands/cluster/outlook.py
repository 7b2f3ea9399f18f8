"""The parts of RESPKV STATUS that show trouble before it comes: margins, memory, queues, certificates, indexes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from msgspec.structs import replace

from respkv.cluster.overview import CERTIFICATE_WARNING_S_MAX, decode_overview, mark_of_index
from respkv.cluster.published import OVERVIEW
from respkv.commands.cluster.margins import STOPPED, Nodes, margin_of
from respkv.commands.cluster.reports import Database, Index, Margin, Memory, Node, Queue, SetAside
from respkv.engine.context import Context
from respkv.ids import NodeId


def margins(context: Context, nodes: Sequence[Node], databases: Sequence[Database]) -> list[Margin]:
    """Return the margins of the databases in use, or that of database 0 if none is."""
    table = context.coordinator.table
    if not table.ring.epoch or table.region not in table.whole.complete_regions:
        return []
    groups = _groups([node for node in nodes if not node.has_left])
    found = [
        margin_of(
            number,
            table,
            partitions=table.ring.layout.partitions_behind(context.prefix_for(number)),
            refusing=frozenset(node.id for node in nodes if node.refuses_writes),
            behind=frozenset(node.id for node in nodes if node.behind),
            groups=groups,
        )
        for number in [each.number for each in databases] or [0]
    ]
    # This node may reach replicas that do not reach each other.
    leaderless = {each.number for each in databases if each.is_leaderless}
    return [
        replace(each, nodes=STOPPED, critical=[], stopped_by=[]) if each.database in leaderless else each
        for each in found
    ]


def _groups(nodes: Sequence[Node]) -> dict[str, Nodes]:
    """Return the regions, zones and machines. One that has all nodes is left out, because its loss needs no mention."""
    found: defaultdict[str, set[NodeId]] = defaultdict(set)
    for node in nodes:
        for kind, name in (("region", node.region), ("zone", node.zone), ("machine", node.machine)):
            if name:
                found[f"{kind} {name}"].add(node.id)
    return {name: frozenset(group) for name, group in sorted(found.items()) if len(group) < len(nodes)}


def set_aside_in(text: object) -> SetAside | None:
    overview = decode_overview(text)
    if overview is None or not overview.set_aside_bytes:
        return None
    return SetAside(bytes=overview.set_aside_bytes, is_redundant=overview.is_set_aside_redundant)


def queue_in(text: object) -> Queue | None:
    overview = decode_overview(text)
    if overview is None or overview.queue is None:
        return None
    clients, delay_ms, database, leader = overview.queue
    return Queue(clients=clients, delay_ms=delay_ms, database=database, leader=leader or None)


def code_in(text: object) -> str | None:
    overview = decode_overview(text)
    return None if overview is None else overview.code


def certificate_warning_s_in(text: object) -> int:
    overview = decode_overview(text)
    return CERTIFICATE_WARNING_S_MAX if overview is None else overview.certificate_warning_s


def certificate_left_s_in(text: object, *, wall_ms: int) -> int | None:
    overview = decode_overview(text)
    if overview is None or not overview.certificate_expires_unix_s:
        return None
    return max(overview.certificate_expires_unix_s - wall_ms // 1000, 0)


def memory_in(text: object) -> Memory | None:
    overview = decode_overview(text)
    return overview and Memory(
        used_bytes=overview.used_bytes,
        used_bytes_max=overview.used_bytes_max,
        process_bytes=overview.process_bytes,
        process_bytes_max=overview.process_bytes_max,
    )


def indexes(context: Context, nodes: Sequence[Node]) -> list[Index]:
    """Return each search index, with the running nodes on which it is not ready."""
    found = {
        place: Index(database=place[0], name=place[1].decode("utf-8", "replace"))
        for place in sorted(context.indexing.catalog.defined)
    }
    for node in nodes:
        if node.state == "down" or node.has_left or not node.indexes_building + node.indexes_lacking:
            continue
        overview = decode_overview(context.membership.application_value(node.id, OVERVIEW))
        building, lacking = (overview.building, overview.lacking) if overview else ((), ())
        is_complete = len(building) + len(lacking) >= node.indexes_building + node.indexes_lacking
        for place, index in found.items():
            if mark_of_index(place) in lacking:
                index.lacking_on.append(node.name)
            elif mark_of_index(place) in building:
                index.building_on.append(node.name)
            elif not is_complete:
                index.unknown_on.append(node.name)
    return list(found.values())
