"""What `respkv status` and the console say about the shards of database 0. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from rich.console import RenderableType
from rich.text import Text

from respkv.cli.output import new_table, warning
from respkv.commands.cluster.reports import Node, Shard, Status

WARNINGS_MAX: Final = 8
"""How many sets of replicas without a majority get a warning of their own."""
LIST_ALL: Final = "`respkv status --shards` lists all"


def shards_of(status: Status) -> list[Shard]:
    return [shard for database in status.databases for shard in database.shards]


def show_shards(count: int) -> str:
    return f"{count} shard{'' if count == 1 else 's'}"


def shard_table(status: Status) -> list[RenderableType]:
    """Return a table with one line per shard."""
    if not (shards := shards_of(status)):
        return [Text(""), Text("Database 0 has no shards. It only has them while it is distributed and linearizable.")]
    grid = new_table(("Shard", "Slots", "Leader", "Replicas"), ())
    for shard in shards:
        leader = Text(shard.leader[:8]) if shard.leader else Text("none", style="bold red")
        grid.add_row(str(shard.number), _slots([shard]), leader, " ".join(node[:8] for node in shard.replicas))
    return [Text(""), grid]


def shard_warnings(status: Status) -> list[Text]:
    """Name the shards that refuse commands or have a single copy, and the members that hold none."""
    shards = shards_of(status)
    lines = _without_leader(shards) + _without_room(shards, status.nodes)
    if single := sum(len(shard.replicas) == 1 for shard in shards):
        risk = "which is lost with its disk; use three nodes and N=3"
        lines.append(f"database 0 has a single copy of {_part(single, shards)}, {risk}")
    return [*map(warning, lines), *_idle_notes(status, shards)]


def short_of_replicas(status: Status, down: Sequence[Node]) -> str:
    """Say how many shards have a replica on these nodes."""
    shards, ids = shards_of(status), {node.id for node in down}
    count = sum(not ids.isdisjoint(shard.replicas) for shard in shards)
    return f"replicas are missing in {_part(count, shards)} of database 0"


def _without_leader(shards: Sequence[Shard]) -> list[str]:
    by_replicas: defaultdict[tuple[str, ...], list[Shard]] = defaultdict(list)
    for shard in shards:
        if not shard.leader:
            by_replicas[tuple(sorted(shard.replicas))].append(shard)
    lines = [
        f"database 0 refuses all commands on {_named(alike)} until a majority of these replicas is in contact: "
        + ", ".join(node[:8] for node in replicas)
        for replicas, alike in by_replicas.items()
    ]
    rest = sum(map(len, list(by_replicas.values())[WARNINGS_MAX:]))
    return lines[:WARNINGS_MAX] + ([f"a majority is also missing in {show_shards(rest)}; {LIST_ALL}"] if rest else [])


def _without_room(shards: Sequence[Shard], nodes: Sequence[Node]) -> list[str]:
    if not any(node.refuses_writes for node in nodes):
        return []
    storing = {node.id for node in nodes if node.state != "down" and not node.refuses_writes}
    full = [each for each in shards if each.leader and 2 * len(storing & {*each.replicas}) <= len(each.replicas)]
    return [f"database 0 refuses writes to {_named(full)} until most replicas store them"] if full else []


def _idle_notes(status: Status, shards: Sequence[Shard]) -> list[Text]:
    holders = {node for shard in shards for node in shard.replicas}
    members = [node for node in status.nodes if node.standing == "member"]
    idle = sum(node.id not in holders for node in members)
    if not shards or not idle or status.cluster.change or status.cluster.waits:
        return []
    advice = "To use all, raise db0-shards while it is empty: see docs/linearizable.md#shards"
    fact = f"database 0 has {show_shards(len(shards))}, and nothing of it is on {idle} of the {len(members)} nodes"
    return [Text(f"[INFO] {fact}. {advice}")]


def _part(count: int, shards: Sequence[Shard]) -> str:
    return f"{count} of {show_shards(len(shards))}"


def _named(shards: Sequence[Shard]) -> str:
    numbers = _runs((shard.number, shard.number) for shard in shards)
    return f"shard{'' if len(shards) == 1 else 's'} {numbers} (slots {_slots(shards)})"


def _slots(shards: Sequence[Shard]) -> str:
    return _runs((shard.first_slot, shard.last_slot) for shard in shards)


def _runs(ranges: Iterable[tuple[int, int]]) -> str:
    """Format ascending ranges, with adjacent ones joined: `0-3, 7`."""
    joined: list[tuple[int, int]] = []
    for first, last in ranges:
        joined.append((joined.pop()[0] if joined and joined[-1][1] + 1 == first else first, last))
    return ", ".join(str(first) if first == last else f"{first}-{last}" for first, last in joined)
