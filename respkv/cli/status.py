"""`respkv status`: shows the cluster as one node sees it."""

from __future__ import annotations

from collections import Counter
from typing import Annotated

import redis
import typer
from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from respkv.cli.compilation import UNCOMPILED
from respkv.cli.node_lists import in_shown_order, show_names
from respkv.cli.output import (
    EXIT_OK,
    EXIT_PROBLEM,
    JsonOption,
    addressed,
    addressed_parts,
    complain,
    is_warning,
    new_table,
    print_json,
    print_parts,
)
from respkv.cli.status_shards import shard_table, show_shards
from respkv.cli.status_summary import summary
from respkv.cli.status_warnings import release_notes, warnings
from respkv.client.connection import Address, UnreachableError, connect, explained, report_of
from respkv.client.units import UNKNOWN, show_bytes, show_count, show_duration, show_share
from respkv.cluster.overview import DISABLED, INTERPRETED
from respkv.commands.cluster.reports import Node, Status
from respkv.compilation import SWITCH
from respkv.placement.ring import DEFAULT_REGION

STYLES = {"up": "green", "suspect": "yellow", "down": "bold red"}
LAG_MS_SHOWN_MAX = 10_000


def show_status(
    address: Address,
    *,
    with_shards: Annotated[
        bool, typer.Option("--shards", help="Also list the shards of database 0, with slots, leader and replicas.")
    ] = False,
    is_strict: Annotated[
        bool, typer.Option("--strict", help="Exit with 1 if there is any warning. With --json, print those to stderr.")
    ] = False,
    as_json: JsonOption = False,
) -> int:
    """Show the health of the nodes and the databases.

    The first table has each node: state, share of the ring, keys, bytes, hints stored for it, phi (how strongly the
    failure detector suspects it), uptime, release and archive. A second table has the databases in use: consistency,
    leader, replicas, quorums, keys, and the size of one copy. With several regions, another one has their replicas,
    keys, and replication lag. The last lines show how many failures each database survives, memory, indexes, and the
    points in time that can be restored.

    With more than ten nodes, the unhealthy ones come first, and warnings shorten their lists of names. The output of
    --json keeps its order, and has the details of every node.

    Exit code 0: all nodes are up; 1: some are not, an internal error repeats on one, or --strict has found a warning;
    2: the node did not answer.
    """
    with explained(address), connect(address) as client:
        try:
            status = report_of(client, Status, "STATUS")
        except redis.TimeoutError as error:
            advice = "The node may hang: ask another one with -h or -p"
            raise UnreachableError(f"no answer from {address}: {error}. {advice}") from None
    alarms = [line.plain for line in warnings(status) if is_warning(line)] if is_strict else []
    if as_json:
        print_json(status)
        for line in alarms:
            complain(addressed(line, address))
    else:
        listed = shard_table(status) if with_shards else []
        tables = table(status), *regions(status), *databases(status), *listed, *summary_lines(status)
        notes = *release_notes(status), *code_notes(status)
        print_parts(headline(status), *tables, *addressed_parts(warnings(status), address), *notes)
    return EXIT_PROBLEM if alarms else exit_code(status)


def exit_code(status: Status) -> int:
    """Return 0 if every node is up and repeats no internal error, apart from those that have left.

    A node without a cluster is a problem, too.
    """
    are_well = all((node.state == "up" and not node.internal_error) or node.has_left for node in status.nodes)
    return EXIT_OK if are_well and status.cluster.epoch else EXIT_PROBLEM


def headline(status: Status) -> RenderableType:
    cluster = status.cluster
    states = Counter("left" if node.has_left else node.state for node in status.nodes)
    counts = [(states[state], state) for state in (*STYLES, "left")]
    nodes = ", ".join(f"{count} {state}" for count, state in counts if count)
    return Text(
        f"Cluster respkv (N={cluster.n} R={cluster.r} W={cluster.w} sloppy={cluster.sloppy})   {nodes}   "
        f"ring of epoch {cluster.epoch} agreed by {cluster.agreed}   format {cluster.format}"
        + (f"   seen from {cluster.region}" if status.regions else "")
    )


def table(status: Status) -> Table:
    """Return a table with one line per node. Regions, zones and archives appear only if there are any."""
    has_zones = any(node.zone for node in status.nodes)
    has_regions = any(node.region != DEFAULT_REGION for node in status.nodes)
    titles = ("State", "Node", "Address", *(["Region"] if has_regions else []), *(["Zone"] if has_zones else []))
    grid = new_table(titles, ("Owns", "Load", "Keys", "Hints", "phi", "Uptime", "Release"))
    if has_archive := any(node.archive for node in status.nodes):
        grid.add_column("Archive", justify="right", no_wrap=True)
    for node in in_shown_order(status.nodes):
        grid.add_row(
            Text(shown_state(node), style=_style_of(node)),
            node.name,
            str(Address(node.host, node.port)),
            *([node.region] if has_regions else []),
            *([node.zone or "-"] if has_zones else []),
            show_share(node.owns_ratio),
            show_bytes(node.bytes),
            show_count(node.keys),
            show_count(node.hints_held_for),
            UNKNOWN if node.phi is None else f"{node.phi:.1f}",
            show_duration(node.uptime_s) if node.state != "down" else "-",
            node.release or UNKNOWN,
            *([shown_archive(node)] if has_archive else []),
        )
    return grid


def _style_of(node: Node) -> str:
    return "" if node.has_left else STYLES.get("suspect" if node.unfit else node.state, "")


def shown_archive(node: Node) -> str:
    if node.archive is None:
        return "-"
    return f"{show_duration(node.archive.age_s)} old" if node.archive.has_base else "empty"


def regions(status: Status) -> list[RenderableType]:
    """Return a table of the regions, if there are several."""
    if not status.regions:
        return []
    names = [region.name for region in status.regions]
    grid = new_table(("Region",), ("Up", "Copies", "Keys", "Size", *(f"Lag to {name}" for name in names)))
    for region in status.regions:
        grid.add_row(
            Text(region.name, style=STYLES["down"] if region.is_unreachable else ""),
            f"{region.up}/{region.nodes}",
            str(region.copies),
            show_count(region.keys),
            show_bytes(region.bytes),
            *("-" if name == region.name else show_lag(region.lags_ms.get(name)) for name in names),
        )
    return [Text(""), grid]


def show_lag(lag_ms: int | None) -> str:
    return UNKNOWN if lag_ms is None else f"{lag_ms} ms" if lag_ms < LAG_MS_SHOWN_MAX else show_duration(lag_ms // 1000)


def databases(status: Status) -> list[RenderableType]:
    """Return a table of the databases, unless only a distributed one without settings is in use."""
    if not any(database.leader or database.settings or database.shards for database in status.databases):
        return []
    grid = new_table(("Database", "Consistency", "Leader", "Replicas"), ("R", "W", "Keys", "Size"))
    grid.add_column("Settings")
    for database in status.databases:
        leaders = " ".join(node[:8] for node in (database.leader, *database.far_leaders) if node) or "distributed"
        grid.add_row(
            str(database.number),
            database.consistency,
            show_shards(len(database.shards)) if database.shards else "none" if database.is_leaderless else leaders,
            " ".join(node[:8] for node in database.replicas) or "distributed",
            *("majority" if database.is_linearizable else str(count) for count in (database.r, database.w)),
            show_count(database.keys),
            show_bytes(database.bytes),
            ", ".join(f"{name} {text}" for name, text in database.settings.items()) or "-",
        )
    return [Text(""), grid]


def summary_lines(status: Status) -> list[Text]:
    return [
        Text(f"{line.title}: {line.text}", style="yellow" if line.needs_attention else "") for line in summary(status)
    ]


def code_notes(status: Status) -> list[Text]:
    """Return one line if nodes report that they run the sources. It is no warning, so `--strict` ignores it."""
    present = [node for node in status.nodes if not node.has_left]
    slow = [node for node in present if node.code in {INTERPRETED, DISABLED}]
    if not slow:
        return []
    names = "all nodes" if len(slow) == len(present) else show_names(node.name for node in slow)
    remedies = {INTERPRETED: "run `respkv compile` in their installation", DISABLED: f"unset {SWITCH}"}
    steps = ", ".join(text for code, text in remedies.items() if any(node.code == code for node in slow))
    return [Text(f"[INFO] {UNCOMPILED}, runs on {names}: {steps}, and restart them")]


def shown_state(node: Node) -> str:
    """Return the state of a node, or what it is doing if it is up."""
    if node.has_left or (node.state == "up" and node.standing != "member"):
        return node.standing
    if node.state != "up":
        return node.state
    return "rebuilding" if node.rebuilding else "unfit" if node.unfit else node.state
