"""What stopping one node of a healthy cluster would break, and why that node might not return. Pure.

`respkv ready --wait` does not know which node is next, so a risk of any member counts.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from respkv.cli.link_warnings import TEXTS, expiry_problems
from respkv.cli.node_lists import show_names
from respkv.client.units import show_databases
from respkv.commands.cluster.reports import Node, Status

RETURN_S: Final = 300
"""How long certificates must remain valid, so that a node can stop, start and connect again."""
REDUNDANT_COPIES_MIN: Final = 3
"""With fewer replicas, the stop of one leaves no majority."""


class Risk(NamedTuple):
    """A reason not to restart a node."""

    text: str
    is_avoidable: bool = True
    """False if every restart has it, because there are too few replicas. Such a cluster must still be restartable."""


def risks_in(status: Status, fields: Mapping[str, str]) -> list[Risk]:
    """Judge the replies of one node to RESPKV STATUS and INFO."""
    members = [_with_own_certificate(node, fields) for node in status.nodes if not node.has_left]
    texts = expiry_problems(node for node in members if (node.certificate_left_s or 0) <= RETURN_S)
    for word in ("renewal", "rewrite"):
        names = show_names(node.name for node in members if word in node.unfinished.split(","))
        if names:
            texts.append(TEXTS[word].format(names))
    return [Risk(text) for text in texts] + _lost_quorums(status)


def _with_own_certificate(node: Node, fields: Mapping[str, str]) -> Node:
    """Releases up to 0.8.0 report the expiry only in INFO, and an upgrade restarts such nodes."""
    if node.id != fields["respkv_node_id"] or node.certificate_left_s is not None:
        return node
    roles = [role for role in ("server", "client") if fields.get(f"tls_{role}_cert_serial", "none") != "none"]
    left_s = [int(fields[f"tls_{role}_cert_expires_in_seconds"]) for role in roles]
    return replace(node, certificate_left_s=min(left_s, default=None))


def _lost_quorums(status: Status) -> list[Risk]:
    risks = []
    for is_avoidable, cause in (
        (True, "the quorums leave no replica to spare. Lower write-quorum, read-quorum or the like for the restarts"),
        (False, f"there are fewer than {REDUNDANT_COPIES_MIN} replicas"),
    ):
        margins = [
            each
            for each in status.margins
            if each.nodes <= 0 and (each.current_copies >= REDUNDANT_COPIES_MIN) == is_avoidable
        ]
        if margins:
            names = " or ".join(sorted({name for each in margins for name in each.critical})) or "any node"
            databases = show_databases([each.database for each in margins])
            risks.append(Risk(f"commands on {databases} fail while {names} is down, because {cause}", is_avoidable))
    return risks
