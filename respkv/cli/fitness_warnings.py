"""The lines of `respkv status` about nodes that run but do not work well: cause, effect, and what to check. Pure."""

from __future__ import annotations

from typing import Final

from rich.text import Text

from respkv.cli.output import warning
from respkv.cluster.fitness import CLOCK, CLOCK_IGNORED, DISK, PROBATION
from respkv.commands.cluster.reports import Node, Status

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
    """A probation is only a note, because its cause has gone and it ends by itself."""
    lines = []
    for node in status.nodes:
        problem = node.problem
        if problem is None:
            continue
        if problem.kind == PROBATION:
            lines.append(Text(f"[INFO] {node.name} is unfit to lead: {problem.text}"))
            continue
        verdict = "is unfit to lead" if node.unfit else "has a problem"
        check = _CHECKS.get(problem.kind, _CHECK_OF_LATER_KINDS).format(host=node.host, port=node.cluster_port)
        lines.append(warning(f"{node.name} {verdict}: {problem.text}. {_effect(status, node)}. {check}"))
    return lines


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
