"""Keeps an operator from giving up nodes that the cluster considers down, but that run behind a network cut."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

import redis

from respkv.client.connection import Address, connect, pairs_of
from respkv.commands.cluster.reports import Node
from respkv.errors import RefusedError

TIMEOUT_S: Final = 2.0
THREADS_MAX: Final = 32


def refuse_if_running(nodes: Sequence[Node], address: Address) -> None:
    """Ask those of the nodes that are down directly, with the login of `address`. Raises RefusedError if any answers.

    Silence proves nothing, because this machine may be on the same side of the cut.
    """
    down = [node for node in nodes if node.state == "down"]
    cluster = _info(address).get("respkv_cluster_id") if down else None
    with ThreadPoolExecutor(THREADS_MAX) as pool:
        answers = list(pool.map(partial(_is_running, address, cluster), down))
    running = [f"{node.name} ({Address(node.host, node.port)})" for node, up in zip(down, answers, strict=True) if up]
    if running:
        raise RefusedError(
            f"the cluster cannot reach {', '.join(running)}, but this machine can: there is a network partition, "
            "and clients may still write there. Repair the network, or first stop the nodes that you give up. "
            "Nothing was changed"
        )


def _is_running(address: Address, cluster: str | None, node: Node) -> bool:
    info = _info(address.at(node.host, node.port))
    # After a disk was lost, another node has this address. After `respkv adopt`, the original cluster has the node.
    return info.get("respkv_node_id") == node.id and cluster in {None, info.get("respkv_cluster_id")}


def _info(address: Address) -> dict[str, Any]:
    """Return the section `respkv` of INFO, or nothing if no node answers."""
    try:
        with connect(address, timeout_s=TIMEOUT_S) as client:
            return pairs_of(client.execute_command("INFO", "respkv"))
    except redis.RedisError, OSError:
        return {}
