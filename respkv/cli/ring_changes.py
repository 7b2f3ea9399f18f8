"""`respkv leave`, `replace`, `rebalance`, `cancel`, `forget`, `recover`, `found` and `join`: show what would change, ask, and start it.

Data moves afterwards, while clients go on. A plan is only carried out if the ring is still the one that it was made for.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import msgspec
import redis
from rich.console import RenderableType
from rich.text import Text

from respkv.cli.connection import LOOPBACK, Address, connect, explained
from respkv.cli.output import EXIT_OK, new_table, own_command, print_parts, refuse, warning
from respkv.cli.status import progress
from respkv.cli.units import show_bytes, show_share
from respkv.commands.reports import Node, Plan, Status
from respkv.config.founders import parse_founder
from respkv.errors import RespkvError


class Proposal(NamedTuple):
    """What to show, what to ask, and the command that makes the change."""

    shown: Sequence[RenderableType]
    question: str
    command: Sequence[str]
    """Empty if there is nothing to do."""
    done: str


class RefusedError(RespkvError):
    """Nothing was changed, for the reason in the text."""


def run_change(address: Address, propose: Callable[..., Proposal], *arguments: object, only_plan: bool, is_sure: bool) -> int:
    """Show what `propose(client, *arguments)` returns, ask unless the user `is_sure`, make the change, and return the exit code."""
    with explained(address), connect(address) as client:
        try:
            proposal = propose(client, *arguments)
            print_parts(*proposal.shown)
            if only_plan or not proposal.command:
                return EXIT_OK
            if not is_sure and not is_confirmed(proposal.question):
                raise RefusedError("nothing was changed")
            client.execute_command("RESPKV", *proposal.command)
        except (RefusedError, redis.ResponseError) as error:
            return refuse(error)
    host = "" if address.host == LOOPBACK else f" -h {address.host}"
    print(proposal.done.format(status=f"{own_command()} status{host} -p {address.port}"))
    return EXIT_OK


def is_confirmed(question: str) -> bool:
    if not sys.stdin.isatty():
        raise RefusedError("nothing was changed, because there is no terminal to ask on; --yes goes on without asking")
    try:
        return input(f"{question} [y/N] ").strip().lower() in {"y", "yes"}
    except EOFError:
        return False


# --- The proposals.


def leave(client: Any, nodes: Sequence[str]) -> Proposal:
    members = status_of(client).nodes
    wanted = [find(members, name).id for name in nodes]
    plan = plan_of(client, "LEAVE", *wanted)
    shown = plan_table(plan)
    if earlier := [node.name for node in members if node.standing == "leaving" and node.id not in wanted]:
        shown.append(Text(f"{', '.join(earlier)} was told to leave before. The data of all of them moves together.", style="yellow"))
    names = ", ".join(sorted(node_id[:8] for node_id in wanted))
    done = "Data moves now. Stop a node only when it is shown as `left`: {status}"
    return Proposal(shown, f"Let {names} leave?", ["LEAVE", *wanted, "EPOCH", str(plan.epoch)], done)


def replace(client: Any, old: str, new: str) -> Proposal:
    """Let a node leave after another one has joined."""
    nodes = status_of(client).nodes
    leaver = find(nodes, old)
    if not matching(nodes, new):
        raise RefusedError(
            f"{new} has not joined. Start it with the address of a member in cluster-nodes, and it joins by itself. "
            "Then run this command again"
        )
    successor = find(nodes, new)
    if successor.id == leaver.id:
        raise RefusedError(f"{old} and {new} are the same node, which cannot replace itself; `respkv leave` removes it")
    if leaver.has_left:
        raise RefusedError(f"{old} has left already, and holds no data")
    if successor.standing in {"leaving", "left"}:
        advice = f"To let it join after all: RESPKV WEIGHT {successor.name} 1"
        raise RefusedError(f"{new} cannot replace another node, because it was told to leave. {advice}")
    if successor.state == "down":
        raise RefusedError(f"{new} is down, and no data would move before it is back")
    return leave(client, [old])


def rebalance(client: Any) -> Proposal:
    plan = plan_of(client, "REBALANCE")
    if not plan.copies:
        return Proposal([Text("All nodes hold their share already.")], "", [], "")
    return Proposal(plan_table(plan), "Move this data?", ["REBALANCE", "EPOCH", str(plan.epoch)], "Data moves now. To watch it: {status}")


def cancel(client: Any) -> Proposal:
    status = status_of(client)
    change = status.cluster.change
    if change is None and not status.cluster.waits:
        left = [node.name for node in status.nodes if node.has_left]
        raise RefusedError("no data is moving" + (f". To let a node join again that has left: RESPKV WEIGHT {left[0]} 1" if left else ""))
    done = "All data stays where it was."
    for node in status.nodes:
        if node.standing == "joining":
            done += f"\n{node.name} does not join. Stop it when it has left, or let it join after all: RESPKV WEIGHT {node.name} 1"
    shown = progress(change) if change else "waiting for nodes that are down"
    return Proposal([Text(f"The present change: {shown}.")], "Take it back?", ["CANCEL"], done)


def forget(client: Any, name: str) -> Proposal:
    """Remove a node that has left from the list of members."""
    node = find(status_of(client).nodes, name)
    shown = f"{node.name} ({Address(node.host, node.port)}) {'has left' if node.has_left else 'holds data'}."
    return Proposal([Text(shown)], "Remove it from the list of members?", ["FORGET", node.id], f"{node.name} is no member any more.")


def recover(client: Any, names: Sequence[str]) -> Proposal:
    """Go on without nodes that are lost for ever."""
    members = status_of(client).nodes
    lost = [find(members, name) for name in names]
    plan = plan_of(client, "RECOVER", "WITHOUT", *(node.id for node in lost))
    parts: list[RenderableType] = [Text(f"{node.name} ({Address(node.host, node.port)}) is {node.state}.") for node in lost]
    if plan.lost:
        gone = f"{show_share(plan.lost / plan.partitions)} of the data had all its replicas there, and is lost."
    else:
        gone = "Other nodes have replicas of all data. Only writes that reached none of them are lost."
    parts.append(Text(gone, style="yellow"))
    done = "The cluster goes on without them, and new nodes can join: {status}"
    question = "Are they lost for ever, and not just out of reach?"
    return Proposal(parts, question, ["RECOVER", "WITHOUT", *(node.id for node in lost)], done)


def found(client: Any) -> Proposal:
    """Begin a cluster with the node that was asked."""
    status = status_of(client)
    if status.cluster.epoch:
        raise RefusedError("this node belongs to a cluster already")
    shown = Text(status.cluster.problem or "This node belongs to no cluster.")
    done = "The cluster has one node. Empty nodes that know its address join it: {status}"
    return Proposal([shown], "Begin a new, empty cluster with this node?", ["FOUND"], done)


def join(client: Any, member: str) -> Proposal:
    """Let the node that was asked join the cluster of another one."""
    try:
        address = parse_founder(member)
    except ValueError as error:
        raise RefusedError(f"{member}: {error}") from None
    nodes = status_of(client).nodes
    if len(nodes) > 1:
        raise RefusedError("this node belongs to a cluster already. Use --port to name the node that joins")
    done = "It asks to join until it is added. Then data moves to it: {status}"
    command = ["JOIN", address.host, str(address.port), str(address.cluster_port)]
    return Proposal(
        [Text(f"{nodes[0].name} belongs to no cluster with other nodes.")], f"Let it join the cluster of {member}?", command, done
    )


def matching(nodes: Sequence[Node], name: str) -> list[Node]:
    """Return the nodes with this address, or whose ids begin with this name."""
    return [node for node in nodes if node.id.startswith(name.lower()) or str(Address(node.host, node.port)) == name] or [
        node for node in nodes if str(Address(node.host, node.port)) in resolved(name)
    ]


def resolved(name: str) -> set[str]:
    """Return the numeric forms of HOST:PORT. Members may announce addresses, while people use names such as localhost."""
    host, _, port = name.rpartition(":")
    if not host or not port.isdecimal():
        return set()
    try:
        found = socket.getaddrinfo(host, int(port), type=socket.SOCK_STREAM)
    except (OSError, OverflowError, UnicodeError):
        return set()
    return {str(Address(str(place[0]), int(port))) for *_, place in found}


def find(nodes: Sequence[Node], name: str) -> Node:
    """Return the only node with this name."""
    found = matching(nodes, name)
    if len(found) != 1:
        raise RefusedError(f"{'several members have' if found else 'no member has'} the id or address {name}; `respkv status` shows them")
    return found[0]


def status_of(client: Any) -> Status:
    return msgspec.json.decode(client.execute_command("RESPKV", "STATUS"), type=Status)


def plan_of(client: Any, *words: str) -> Plan:
    return msgspec.json.decode(client.execute_command("RESPKV", *words, "PLAN"), type=Plan)


def plan_table(plan: Plan) -> list[RenderableType]:
    """Show how much each node holds before and after, and what is copied."""
    has_zones = any(share.zone for share in plan.nodes)
    grid = new_table(("Node", "Address", *(["Zone"] if has_zones else [])), ("Holds", "Afterwards"))
    for share in plan.nodes:
        held = [show_share(count / plan.partitions) for count in (share.partitions_before, share.partitions_after)]
        grid.add_row(share.name, share.address, *([share.zone or "-"] if has_zones else []), *held)
    parts: list[RenderableType] = [grid, Text(f"{plan.copies} copies of partitions are made, with about {show_bytes(plan.bytes)}.")]
    before = sum(each.partitions_before for each in plan.nodes) // plan.partitions
    if plan.replicas < before:
        parts.append(warning(f"too few nodes remain: each key will have {plan.replicas} replicas instead of {before}"))
    if plan.crowded:
        share_of_all = show_share(plan.crowded / plan.partitions)
        parts.append(warning(f"{share_of_all} of the data cannot be kept in as many zones as now"))
    return parts
