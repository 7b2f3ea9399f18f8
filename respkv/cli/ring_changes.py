"""The commands that change the ring, such as `respkv leave`: show what would change, ask, and start it.

Data moves afterwards, while clients continue. A plan is only carried out if the ring is still the one that it was made
for.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Callable, Sequence
from typing import Annotated, Any, NamedTuple

import msgspec
import redis
import typer
from rich.console import RenderableType
from rich.text import Text

from respkv.cli.cut_off import refuse_if_running
from respkv.cli.machine_warnings import shared_data
from respkv.cli.output import EXIT_OK, addressed, addressed_parts, new_table, print_parts, say, warning
from respkv.cli.status_warnings import progress
from respkv.client.connection import Address, connect, explained, refusal_of, report_of
from respkv.client.units import show_bytes, show_databases, show_share
from respkv.commands.cluster.reports import Node, Plan, Status
from respkv.config.founders import parse_founder
from respkv.errors import RefusedError

EXIT_CODES = "Exit code 0: started, or only shown; 1: nothing was changed; 2: the node did not answer."
NODE_HELP = "Give a node's id, a prefix of the id, or HOST:PORT."
NODES_HELP = f"{NODE_HELP} The name of a region stands for all its nodes."


class Proposal(NamedTuple):
    """What to show, what to ask, and the command that makes the change."""

    shown: Sequence[RenderableType]
    question: str
    command: Sequence[str]
    """Empty if there is nothing to do."""
    done: str
    given_up: Sequence[Node] = ()
    """The change is refused if one of these is considered down, but runs."""


class Chosen(NamedTuple):
    """The nodes that an operator has named, one by one or by their regions."""

    nodes: list[Node]
    regions: list[str]
    words: list[str]
    """How a RESPKV command names them."""
    shown: str


def run_change(
    propose: Callable[..., Proposal],
    *,
    address: Address,
    only_plan: Annotated[bool, typer.Option("--plan", help="Only show what would change.")] = False,
    is_sure: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> int:
    """Show what a command proposes, ask the user, and make the change."""
    with explained(address), connect(address) as client:
        try:
            proposal = propose(client=client)
            print_parts(*addressed_parts(proposal.shown, address))
            if only_plan or not proposal.command:
                return EXIT_OK
            refuse_if_running(proposal.given_up, address)
            if not is_sure and not is_confirmed(proposal.question):
                raise RefusedError("nothing was changed")
            client.execute_command("RESPKV", *proposal.command)
        except redis.ResponseError as error:
            raise RefusedError(addressed(refusal_of(error), address)) from None
        except RefusedError as error:
            raise RefusedError(addressed(str(error), address)) from None
    say(addressed(proposal.done, address))
    return EXIT_OK


def is_confirmed(question: str) -> bool:
    if not sys.stdin.isatty():
        raise RefusedError("nothing was changed, because there is no terminal to ask on; --yes goes on without asking")
    try:
        return input(f"{question} [y/N] ").strip().lower() in {"y", "yes"}
    except EOFError:
        return False


# --- The commands. `run_change` supplies their client.


def leave(client: Any, nodes: Annotated[list[str], typer.Argument(metavar="NODE...", help=NODES_HELP)]) -> Proposal:
    """Decommission nodes: move their data to the others, so that they can be stopped.

    The cluster stays available meanwhile. A whole region can leave, too. Move its clients to another region first.
    Nodes that are down can leave, too: the other replicas have their data.
    """
    members = status_of(client).nodes
    chosen = choose(members, nodes)
    wanted = [node.id for node in chosen.nodes]
    plan = report_of(client, Plan, "LEAVE", *chosen.words, "PLAN")
    shown = plan_table(plan)
    if earlier := [node.name for node in members if node.standing == "leaving" and node.id not in wanted]:
        shown.append(
            Text(
                f"{', '.join(earlier)} was told to leave before. The data of all of them moves together.",
                style="yellow",
            )
        )
    if affected := part_of_data(plan, partitions=plan.lost, databases=plan.databases_lost):
        shown.append(warning(f"all replicas of {affected} leave and are down. That data is lost unless one returns"))
    awaited, moves = when_data_moves([node for node in members if node.id not in wanted])
    shown += awaited
    done = f"{moves} Stop a node only when it is shown as `left`: respkv status" + forgetting(chosen)
    command = ["LEAVE", *chosen.words, "EPOCH", str(plan.epoch)]
    return Proposal(shown, f"Let {chosen.shown} leave?", command, done, chosen.nodes)


def replace(
    client: Any,
    old: Annotated[str, typer.Argument(metavar="OLD", help=f"The node that leaves. {NODE_HELP}")],
    new: Annotated[str, typer.Argument(metavar="NEW", help="The node that takes its place.")],
) -> Proposal:
    """Decommission a node, after checking that its replacement has joined.

    Start the new node first, with the address of a member in `cluster-nodes`. If the old node is down, the new one gets
    its data in one step.
    """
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


def weight(
    client: Any,
    name: Annotated[str, typer.Argument(metavar="NODE", help=NODE_HELP)],
    value: Annotated[int, typer.Argument(metavar="WEIGHT", help="From 1 to 1000. A new node has 1.")],
) -> Proposal:
    """Set how much data a node holds, relative to the others.

    A node with weight 2 gets about twice the share of a node with weight 1, but at most one replica of each key.
    A node that has left joins again when it is given a weight.
    """
    if value == 0:
        raise RefusedError("the weight must be at least 1. To move all data off a node, use `respkv leave`")
    members = status_of(client).nodes
    node = find(members, name)
    command = ["WEIGHT", node.id, str(value)]
    plan = report_of(client, Plan, *command, "PLAN")
    shown = plan_table(plan)
    if node.standing in {"leaving", "left"}:
        shown.append(warning(f"{node.name} was told to leave. This makes it a member again"))
        members = [msgspec.structs.replace(each, standing="joining") if each is node else each for each in members]
    awaited, moves = when_data_moves(members)
    outcome = f"{moves} To watch it: respkv status" if plan.copies or plan.database_copies else "No data has to move."
    return Proposal(
        shown + awaited,
        f"Set the weight of {node.name} to {value}?",
        [*command, "EPOCH", str(plan.epoch)],
        f"{node.name} has weight {value}. {outcome}",
    )


def rebalance(client: Any) -> Proposal:
    """Give each node its share of the data, and separate replicas that share a machine.

    The cluster rebalances by itself when nodes join or leave.
    """
    plan = report_of(client, Plan, "REBALANCE", "PLAN")
    if not plan.copies and not plan.database_copies:
        return Proposal([Text("All nodes hold their share already.")], "", [], "")
    awaited, moves = when_data_moves(status_of(client).nodes)
    return Proposal(
        plan_table(plan) + awaited,
        "Move this data?",
        ["REBALANCE", "EPOCH", str(plan.epoch)],
        f"{moves} To watch it: respkv status",
    )


def cancel(client: Any) -> Proposal:
    """Cancel the membership change that is in progress.

    Nodes that were joining stay out, and nodes that were leaving stay in. This is possible until reads use the new
    replicas.
    """
    status = status_of(client)
    change = status.cluster.change
    if change is None and not status.cluster.waits:
        left = [node.name for node in status.nodes if node.has_left]
        raise RefusedError(
            "no data is moving"
            + (f". To let a node join again that has left: RESPKV WEIGHT {left[0]} 1" if left else "")
        )
    done = "All data stays where it was."
    for node in status.nodes:
        if node.standing == "joining":
            done += (
                f"\n{node.name} does not join. Stop it when it has left, "
                f"or let it join after all: RESPKV WEIGHT {node.name} 1"
            )
    shown = progress(change) if change else "waiting for nodes that are down"
    return Proposal([Text(f"The present change: {shown}.")], "Take it back?", ["CANCEL"], done)


def forget(client: Any, name: Annotated[str, typer.Argument(metavar="NODE", help=NODES_HELP)]) -> Proposal:
    """Remove a node or a region that has left from the list of members."""
    chosen = choose(status_of(client).nodes, [name])
    if leaving := [node.name for node in chosen.nodes if node.standing == "leaving"]:
        raise RefusedError(f"{leaving[0]} is still leaving. Forget it when `respkv status` shows it as `left`")
    shown = [
        Text(f"{node.name} ({Address(node.host, node.port)}) {'has left' if node.has_left else 'holds data'}.")
        for node in chosen.nodes
    ]
    if any(node.state == "down" for node in chosen.nodes):
        advice = "Kill its process or power off its machine, and empty its directory once it is forgotten"
        shown.append(warning(f"a node that is down may only hang, and joins again when it wakes or restarts. {advice}"))
    done = f"{chosen.shown} is no member any more."
    return Proposal(shown, "Remove it from the list of members?", ["FORGET", *chosen.words], done, chosen.nodes)


def recover(
    client: Any,
    names: Annotated[list[str], typer.Argument(metavar="NODE...", help=f"All lost nodes. {NODES_HELP}")],
    *,
    is_without: Annotated[
        bool,
        typer.Option(
            "--without", help="Required. It confirms that these nodes are the lost ones, not those that remain."
        ),
    ] = False,
) -> Proposal:
    """Continue without permanently lost nodes or regions, if no majority remains.

    Run it as `respkv recover --without NODE...`. Data whose replicas were all on those nodes is lost. Stop their
    machines first, to prevent a split brain: the command refuses if one of them answers.
    """
    if not is_without:
        raise typer.BadParameter("say --without before the nodes that are lost")
    status = status_of(client)
    lost = choose(status.nodes, names)
    command = ["RECOVER", "WITHOUT", *lost.words]
    plan = report_of(client, Plan, *command, "PLAN")
    parts: list[RenderableType] = [
        Text(f"{node.name} ({Address(node.host, node.port)}) is {node.state}.") for node in lost.nodes
    ]
    revived = "A password that was removed, or a user that was deleted, while the remaining nodes were out of reach"
    parts.append(warning(f"this may undo changes of users. {revived} can be valid again. Check ACL LIST afterwards"))
    if affected := part_of_data(plan, partitions=plan.lost, databases=plan.databases_lost):
        gone = f"All replicas were there, and the data is lost, of {affected}."
    else:
        gone = "Other nodes have replicas of all data. Only writes that reached none of them are lost."
    parts.append(Text(gone, style="yellow"))
    if linearizable := [database.number for database in status.databases if database.is_linearizable]:
        risk = "Acknowledged writes may be lost: a lock may get a second holder, and a fencing token may be given twice"
        parts.append(warning(f"this ends the promise of linearizable {show_databases(linearizable)}. {risk}"))
    done = "The cluster goes on without them, and new nodes can join: respkv status" + forgetting(lost)
    question = "Are they lost for ever, and not just out of reach?"
    return Proposal(parts, question, command, done, lost.nodes)


def found(client: Any) -> Proposal:
    """Bootstrap a new cluster from one empty node.

    Other nodes that know its address then join it. Nodes that can reach each other create a cluster by themselves. This
    command is needed for a first node that knows no others, and if a node in `cluster-nodes` is permanently lost.
    """
    status = status_of(client)
    if status.cluster.epoch:
        raise RefusedError("this node belongs to a cluster already")
    shown = Text(status.cluster.problem or "This node belongs to no cluster.")
    done = "The cluster has one node. Empty nodes that know its address join it: respkv status"
    return Proposal([shown], "Begin a new, empty cluster with this node?", ["FOUND"], done)


def join(
    client: Any,
    member: Annotated[str, typer.Argument(metavar="MEMBER", help="Any node of the cluster: HOST:PORT[@CLUSTER-PORT].")],
) -> Proposal:
    """Add the empty node at --host and --port to the cluster of MEMBER.

    Nodes that have a member in their `cluster-nodes` join by themselves.
    """
    try:
        address = parse_founder(member)
    except ValueError as error:
        raise RefusedError(f"{member}: {error}") from None
    nodes = status_of(client).nodes
    if len(nodes) > 1:
        raise RefusedError("this node belongs to a cluster already. Use --port to name the node that joins")
    done = "It asks to join until it is added. Then data moves to it: respkv status"
    command = ["JOIN", address.host, str(address.port), str(address.cluster_port)]
    return Proposal(
        [Text(f"{nodes[0].name} belongs to no cluster with other nodes.")],
        f"Let it join the cluster of {member}?",
        command,
        done,
    )


def matching(nodes: Sequence[Node], name: str) -> list[Node]:
    """Return the nodes with this address, or whose ids begin with this name."""
    return [
        node for node in nodes if node.id.startswith(name.lower()) or str(Address(node.host, node.port)) == name
    ] or [node for node in nodes if str(Address(node.host, node.port)) in resolved(name)]


def resolved(name: str) -> set[str]:
    """Return the numeric forms of HOST:PORT.

    Members may announce addresses, while people use names such as localhost.
    """
    host, _, port = name.rpartition(":")
    if not host or not port.isdecimal():
        return set()
    try:
        found = socket.getaddrinfo(host, int(port), type=socket.SOCK_STREAM)
    except OSError, OverflowError, UnicodeError:
        return set()
    return {str(Address(str(place[0]), int(port))) for *_, place in found}


def find(nodes: Sequence[Node], name: str) -> Node:
    """Return the only node with this name."""
    found = matching(nodes, name)
    if len(found) != 1:
        ids = ", ".join(f"{node.name} ({node.state}, {node.standing})" for node in found)
        raise RefusedError(
            f"{'several members have' if found else 'no member has'} the id or address {name}; "
            "`respkv status` shows them" + (f". Give one of these ids: {ids}" if found else "")
        )
    return found[0]


def choose(nodes: Sequence[Node], names: Sequence[str]) -> Chosen:
    """Return the nodes and regions with these names. The name of a region goes before the beginning of an id."""
    known = list(dict.fromkeys(node.region for node in nodes))
    regions = [name for name in known if name in names]
    for name in names:
        if len(known) > 1 and name not in known and not matching(nodes, name):
            raise RefusedError(
                f"no member has the id or address {name}, and the regions are {', '.join(known)}; "
                "`respkv status` shows them"
            )
    single = [find(nodes, name) for name in names if name not in regions]
    return Chosen(
        nodes=[node for node in nodes if node.region in regions and node not in single] + single,
        regions=regions,
        words=[*regions, *(node.id for node in single)],
        shown=", ".join([*(f"region {name}" for name in regions), *sorted(node.name for node in single)]),
    )


def when_data_moves(others: Sequence[Node]) -> tuple[list[RenderableType], str]:
    """Return a warning if a change has to wait for some of the nodes that it does not name, and when it begins."""
    down = [node.name for node in others if node.state == "down" and node.standing in {"member", "joining"}]
    if not down:
        return [], "Data moves now."
    names, (are, were) = ", ".join(down), ("is", "was") if len(down) == 1 else ("are", "were")
    text = f"no data moves while {names} {are} down, because this plan counts on {'it' if len(down) == 1 else 'them'}"
    return [warning(text)], f"Data moves once {names} {are} back, or {were} told to leave."


def forgetting(chosen: Chosen) -> str:
    """Return what to do about regions that are gone. While they are members, the others keep their tombstones."""
    return "".join(
        f"\nOnce the nodes of {name} are stopped for good, remove them: respkv forget {name}" for name in chosen.regions
    )


def status_of(client: Any) -> Status:
    return report_of(client, Status, "STATUS")


def part_of_data(plan: Plan, *, partitions: int, databases: list[int]) -> str:
    """Name some distributed partitions and whole databases, or return an empty string if there are none."""
    parts = [f"{show_share(partitions / plan.partitions)} of database 0"] if partitions and plan.is_distributed else []
    return " and ".join(parts + ([show_databases(databases)] if databases else []))


def show_replicas(count: int) -> str:
    return "1 replica" if count == 1 else f"{count} replicas"


def fewer_copies(plan: Plan) -> list[RenderableType]:
    """Warn of the regions that will hold fewer copies of each key."""
    parts: list[RenderableType] = []
    for region in dict.fromkeys(share.region for share in plan.nodes):
        shares = [share for share in plan.nodes if share.region == region]
        before = sum(share.partitions_before for share in shares) // plan.partitions
        after = sum(share.partitions_after for share in shares) // plan.partitions
        if before and not after:
            parts.append(warning(f"region {region} will hold no data. Move its clients to another region first"))
        elif after < before:
            parts.append(
                warning(f"too few nodes remain in {region}: it will have {show_replicas(after)} instead of {before}")
            )
    return parts


def plan_table(plan: Plan) -> list[RenderableType]:
    """Show how much each node holds before and after, and what is copied."""
    has_zones = any(share.zone for share in plan.nodes)
    has_databases = any(share.databases_before for share in plan.nodes)
    titles = ["Holds", "Afterwards"] * plan.is_distributed + ["Databases", "Afterwards"] * has_databases
    has_regions = len({share.region for share in plan.nodes}) > 1
    grid = new_table(("Node", "Address", *["Region"] * has_regions, *["Zone"] * has_zones), titles)
    for share in plan.nodes:
        held = [show_share(count / plan.partitions) for count in (share.partitions_before, share.partitions_after)]
        cells = held * plan.is_distributed + [str(share.databases_before), str(share.databases_after)] * has_databases
        grid.add_row(share.name, share.address, *[share.region] * has_regions, *[share.zone or "-"] * has_zones, *cells)
    count, unit = (
        (plan.copies * plan.shards // plan.partitions, "shards") if plan.shards else (plan.copies, "partitions")
    )
    copies = [f"{count} copies of {unit}"] * plan.is_distributed
    copies += [f"{sum(plan.database_copies.values())} copies of databases"] * has_databases
    parts: list[RenderableType] = [grid, Text(f"{' and '.join(copies)} are made, with about {show_bytes(plan.bytes)}.")]
    if plan.database_copies:
        parts.append(Text(f"Copied whole: {show_databases(sorted(plan.database_copies))}."))
    before = sum(each.partitions_before for each in plan.nodes) // plan.partitions
    if has_regions:
        parts += fewer_copies(plan)
    elif plan.replicas < before:
        after = show_replicas(plan.replicas)
        parts.append(warning(f"too few nodes remain: each key will have {after} instead of {before}"))
    if crowded := part_of_data(plan, partitions=plan.crowded, databases=plan.databases_crowded):
        parts.append(warning(f"{crowded} cannot be kept in as many zones as now"))
    if plan.sharing:
        parts.append(warning(f"afterwards, {shared_data(plan.sharing)}"))
    return parts
