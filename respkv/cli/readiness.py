"""Checks whether the nodes of a local cluster answer and agree on the ring."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import redis

from respkv.client.connection import Address, connect
from respkv.client.replies import pairs_of, service_of

PROBE_TIMEOUT_S = 1.0
WRONG_PASSWORD = "refuses the password of its respkv.conf"


class View(NamedTuple):
    """What a node says about its cluster."""

    members: int
    counting: int
    """How many members it sees up and complete."""
    state: str


def view_of(address: Address) -> View:
    with connect(address, timeout_s=PROBE_TIMEOUT_S) as client:
        cluster_info = service_of(client)
        respkv_info = pairs_of(client.execute_command("INFO", "respkv", "ring"))
    return View(
        members=int(respkv_info.get("respkv_ring_members", 0)),
        counting=int(respkv_info.get("respkv_nodes_counting", 0)),
        state=cluster_info.get("cluster_state", "unknown"),
    )


def problem_among(addresses: Sequence[Address]) -> tuple[Address, str] | None:
    """Return a node that is not ready, and why. `addresses` are those of all running nodes."""
    views = {}
    for address in addresses:
        try:
            views[address] = view_of(address)
        except redis.AuthenticationError as error:
            return address, f"{WRONG_PASSWORD} ({error}). Give `respkv up` the present one with --requirepass"
        except redis.ConnectionError, redis.TimeoutError, OSError:
            return address, "does not answer yet"
        except redis.ResponseError as error:
            return address, f"answers {error}"
    return next(
        (
            (address, problem)
            for address, view in views.items()
            if (problem := disagreement(view, list(views.values())))
        ),
        None,
    )


def disagreement(view: View, views: Sequence[View]) -> str:
    """Return what a node does not know yet that others know, or an empty string.

    Forgotten nodes may still run, but are not members. `views` may lack some of the members that run.
    """
    members = max(each.members for each in views)
    up = min(len(views), members)
    if view.members != members:
        return f"knows {view.members} of {members} nodes"
    if view.counting < up:
        return f"sees {view.counting} of {up} nodes up and complete"
    return "" if view.state == "ok" else f"says cluster_state:{view.state}"
