"""`respkv ready`: says whether clients should be sent to a node.

For probes of Kubernetes, Docker and load balancers.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Annotated

import typer

from respkv.cli.connection import Address, connect, explained, pairs_of
from respkv.cli.output import EXIT_OK, EXIT_PROBLEM, RefusedError, say
from respkv.cli.readiness import service_of
from respkv.config.conf_file import settings_in
from respkv.server.config_file import read_files

TIMEOUT_S = 3.0

ConfOption = Annotated[
    str | None,
    typer.Option(
        "--conf", metavar="CONF_FILE", help="Use the requirepass of this configuration file, unless -a is given."
    ),
]


def with_password_from(conf: str | None, address: Address) -> Address:
    """Return the address with the password in a configuration file. Raises ConfigurationError."""
    if conf is None or address.password:
        return address
    password = settings_in(conf, read=read_files).requirepass or None
    return replace(address, password=password, password_advice=f"It was taken from requirepass in {conf}.")


def check_ready(address: Address, conf: ConfOption = None) -> int:
    """Check whether this node serves clients: it belongs to a cluster, has its data, and reaches quorums.

    If some keys have no quorum because a minority of the nodes is down, the others stay ready.

    Exit code 0: it is ready; 1: it is not, for the reason that is printed; 2: it did not answer, or refused the
    password.
    """
    address = with_password_from(conf, address)
    with explained(address), connect(address, timeout_s=TIMEOUT_S) as client:
        fields = pairs_of(client.execute_command("INFO", "respkv", "quorum"))
        if "respkv_rebuilding" not in fields:
            raise RefusedError(f"{address} is no node of respkv")
        fields |= service_of(client)
    reason = why_not_ready(fields)
    say(f"not ready: {reason}" if reason else "ready")
    return EXIT_PROBLEM if reason else EXIT_OK


def why_not_ready(fields: Mapping[str, str]) -> str:
    """Judge the fields of INFO and of `service_of`. Returns an empty string if the node is ready."""
    # Other regions have no part in what this one serves.
    members = int(fields.get("respkv_near_nodes") or fields["cluster_known_nodes"])
    counting = int(fields.get("respkv_near_nodes_counting") or fields["respkv_nodes_counting"])
    served, slots = int(fields["cluster_slots_ok"]), int(fields["cluster_slots_assigned"])
    if not slots:
        return "this node belongs to no cluster"
    if fields.get("respkv_stopping") == "1":
        return "this node is stopping"
    # A rolling upgrade must not stop the next node while this one does not count.
    if int(fields["respkv_rebuilding"]):
        return "this node is being rebuilt from the other replicas"
    if "respkv_near_nodes" in fields and fields.get("respkv_n") == "0":
        return f"region {fields['respkv_region']} has no copy of the data: it is still being added, or has left"
    # What the majority cannot serve, no other node can. Without any ready node, clients would lose all other keys as
    # well.
    if served == slots or (served and 2 * counting > members):
        return ""
    unit = fields.get("unit", "slots")
    return f"{slots - served} of {slots} {unit} have no quorum, and {counting} of {members} nodes count"
