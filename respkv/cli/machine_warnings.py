"""What `respkv status` and plans say about replicas that share a machine."""

from __future__ import annotations

from rich.text import Text

from respkv.cli.node_lists import show_names
from respkv.cli.output import warning
from respkv.client.units import show_databases, show_share
from respkv.commands.cluster.reports import Part, Sharing, Status

_MEND = "To see what has to move, and then move it: respkv rebalance"
_GROW = "To avoid this, use as many machines as copies, each in one zone and with a similar number of nodes"


def machine_warnings(status: Status) -> list[Text]:
    """Name the data that depends on one machine, and the running nodes whose machine is unknown."""
    cluster, running = status.cluster, [node for node in status.nodes if node.state == "up" and not node.has_left]
    unknown = [node.name for node in running if node.machine is None]
    lines = []
    if cluster.sharing:
        # Neither advice would hold while data moves, or before all machines are known.
        is_settled = not (cluster.change or cluster.waits) and all(n.machine or n.has_left for n in status.nodes)
        advice = f". {_MEND if cluster.sharing.can_be_mended else _GROW}" if is_settled else ""
        lines.append(warning(shared_data(cluster.sharing) + advice))
    if 0 < len(unknown) < len(running):
        text = f"[INFO] copies may share a machine: that of {show_names(unknown)} is unknown until an upgrade"
        lines.append(Text(text))
    return lines


def shared_data(sharing: Sharing) -> str:
    parts = {"all copies": _named(sharing.every_copy), "a quorum": _named(sharing.majority)}
    if sharing.every_copy == sharing.majority:
        del parts["a quorum"]
    return "a single machine holds " + "; and ".join(f"{what} of {data}" for what, data in parts.items() if data)


def _named(part: Part) -> str:
    names = [f"{show_share(part.ratio)} of the partitions"] if part.ratio else []
    return " and of ".join(names + ([show_databases(part.databases)] if part.databases else []))
