"""The lines of `respkv status` about nodes that run but do not work well: cause, effect, and what to check. Pure."""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from rich.text import Text

from respkv.cli.node_lists import ALIKE_LINES_MAX, show_names
from respkv.cli.output import warning
from respkv.cluster.fitness import CLOCK, CLOCK_IGNORED, DISK, PROBATION
from respkv.commands.cluster.reports import Node, Problem, Status

_CHECKS: Final = {
    "unreachable": "Check that it runs, and that no firewall blocks port {port} of {host}",
    "silent": "Check whether its process hangs, and the network between these nodes in both directions",
    "slow": "Check its CPU load, swapping and packet loss",
    "cut_off": "Check that it can connect to the cluster ports of these nodes",
    CLOCK: "Check the time synchronization of its machine",
    CLOCK_IGNORED: "Check the time synchronization of its machine",
    DISK: "Check its disk",
}
_CHECK_OF_LATER_KINDS: Final = "See its log"


def fitness_warnings(status: Status) -> list[Text]:
    """Return a line for each node with a problem. Of many with the same kind, one is described and the rest named."""
    alike: defaultdict[tuple[str, bool, str], list[tuple[Node, Problem]]] = defaultdict(list)
    for node in status.nodes:
        if node.problem is not None:
            alike[node.problem.kind, node.unfit, _effect(status, node)].append((node, node.problem))
    lines = []
    for group in alike.values():
        if len(group) <= ALIKE_LINES_MAX:
            lines += [_line(status, node, problem) for node, problem in group]
        else:
            others = show_names(node.name for node, _ in group[1:])
            lines.append(_line(status, *group[0], suffix=f". The same goes for {len(group) - 1} other nodes: {others}"))
    return lines


def _line(status: Status, node: Node, problem: Problem, *, suffix: str = "") -> Text:
    """A probation is only a note, because its cause has gone and it ends by itself."""
    if problem.kind == PROBATION:
        return Text(f"[INFO] {node.name} is unfit to lead: {problem.text}{suffix}")
    verdict = "is unfit to lead" if node.unfit else "has a problem"
    check = _CHECKS.get(problem.kind, _CHECK_OF_LATER_KINDS).format(host=node.host, port=node.cluster_port)
    return warning(f"{node.name} {verdict}: {problem.text}. {_effect(status, node)}. {check}{suffix}")


def harms_commands(node: Node) -> bool:
    """Return whether a node still leads although it has a problem that clients can notice."""
    return node.problem is not None and node.problem.kind != CLOCK_IGNORED and not node.unfit


def _effect(status: Status, node: Node) -> str:
    if harms_commands(node):
        return "It has not been replaced as a leader, so commands on its keys can be slow or fail"
    if not node.unfit:
        return "It serves with the time of the cluster"
    near = [other for other in status.nodes if other.region == node.region and other.standing == "member"]
    if any(other.state == "up" and not other.unfit for other in near):
        return "Its keys are led by their fit replicas"
    return "No other node here is fit and up, so commands can be slow or fail"
