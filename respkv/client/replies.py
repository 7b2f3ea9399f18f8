"""Parses what a node reports about itself. It imports no library, so that `cli.probe` starts quickly."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from respkv.databases import DATABASES


def pairs_of(reply: bytes) -> dict[str, str]:
    """Return the fields of an INFO reply. Only CR LF ends a line: clients can get other line breaks into some."""
    return dict(line.split(":", 1) for line in reply.decode("utf-8", "replace").split("\r\n") if ":" in line)


def refusal_of(error: Exception | str) -> str:
    """Return the text of a server's error, with the likely cause if it lacks the command."""
    unknown, found, _ = str(error).partition(", with args beginning with")
    return f"{unknown}. This tool needs it; see whether rename-command has taken it away" if found else str(error)


def password_refusal(error: str, *, server: str, advice: str) -> str:
    """Return the message for a server that has refused a login. `advice` says where the password comes from."""
    if "without any password configured" in error:
        return f"{server} has no password, but one was given. Leave it out, or set requirepass there"
    return f"{server} refused the password: {error.rstrip('.')}. {advice}"


def with_tls_advice(error: str, *, has_tls: bool) -> str:
    """Return the text of a failed connection, with the likely cause if that is TLS."""
    if "WRONG_VERSION_NUMBER" in error:
        advice = "The port has no TLS"
    elif "CERTIFICATE_REQUIRED" in error:
        advice = "The server asks for a certificate: give --cert and --key"
    elif "CERTIFICATE_VERIFY_FAILED" in error and any(cause in error for cause in ("signed certificate", "issuer")):
        advice = "Give the CA that signed the server's certificate with --cacert"
    elif not has_tls and "Connection closed by server" in error:
        advice = "If the port needs TLS, use --tls or a URL with rediss://"
    else:
        return error
    return f"{error.rstrip('.')}. {advice}"


def service_of(client: Any) -> dict[str, str]:
    """Return the fields of CLUSTER INFO that say what a node serves.

    With `cluster-enabled no` and on a standalone port there is no such command, so they count databases instead.
    """
    if pairs_of(client.execute_command("INFO", "cluster")).get("cluster_enabled") != "0":
        return pairs_of(client.execute_command("CLUSTER", "INFO"))
    import json

    status = json.loads(client.execute_command("RESPKV", "STATUS"))
    served = status["cluster"].get("databases_with_quorum", 0)
    # A distributed database 0 is not among those that are counted.
    count = DATABASES - status["cluster"].get("is_spread", False)
    return {
        "cluster_state": "ok" if served == count else "fail",
        "cluster_known_nodes": str(len(status["nodes"])),
        "cluster_slots_assigned": str(count if status["cluster"]["epoch"] else 0),
        "cluster_slots_ok": str(served),
        "unit": "databases",
    }


def why_not_ready(fields: Mapping[str, str]) -> str:
    """Judge the fields of INFO and of `service_of`. Returns an empty string if the node is ready."""
    # Only the nodes of this region matter for what it serves.
    members = int(fields.get("respkv_near_nodes") or fields["cluster_known_nodes"])
    counting = int(fields.get("respkv_near_nodes_counting") or fields["respkv_nodes_counting"])
    served, slots = int(fields["cluster_slots_ok"]), int(fields["cluster_slots_assigned"])
    if not slots:
        return "this node belongs to no cluster"
    if fields.get("respkv_stopping") == "1":
        return "this node is stopping"
    # A rolling upgrade must not stop the next node while this one does not count towards quorums.
    if int(fields["respkv_rebuilding"]):
        return "this node is being rebuilt from the other replicas"
    if int(fields.get("respkv_surveying_since_start", 0)):
        return f"this node has just started, and has yet to count {fields['respkv_survey_percent_left']} % of its keys"
    if int(fields.get("respkv_indexes_building_since_start", 0)):
        return "this node has just started, and builds its indexes"
    if "respkv_near_nodes" in fields and fields.get("respkv_n") == "0":
        return f"region {fields['respkv_region']} has no copy of the data: it is still being added, or has left"
    # A node in the majority stays ready even if some slots lack a quorum. No other node could serve these, and without
    # any ready node, clients would lose all other keys as well.
    # Few shards can all lose their majority at once, while the other databases go on.
    has_shards = fields.get("respkv_shards", "0") != "0"
    if served == slots or ((served or has_shards) and 2 * counting > members):
        return ""
    unit = fields.get("unit", "slots")
    return f"{slots - served} of {slots} {unit} have no quorum, and {counting} of {members} nodes count"
