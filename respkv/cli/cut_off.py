"""Keeps an operator from giving up nodes that the cluster considers down, but that run behind a network cut."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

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
    with ThreadPoolExecutor(THREADS_MAX) as pool:
        answers = list(pool.map(partial(_is_running, address), down))
    running = [f"{node.name} ({Address(node.host, node.port)})" for node, up in zip(down, answers, strict=True) if up]
    if running:
        raise RefusedError(
            f"the cluster cannot reach {', '.join(running)}, but this machine can: the network is cut, and clients may "
            "still write there. Repair the network, or first stop the nodes that you give up. Nothing was changed"
        )


def _is_running(address: Address, node: Node) -> bool:
    try:
        with connect(address.at(node.host, node.port), timeout_s=TIMEOUT_S) as client:
            info = pairs_of(client.execute_command("INFO", "respkv"))
    except (redis.RedisError, OSError):
        return False
    # After a disk was lost, another node has this address.
    return info.get("respkv_node_id") == node.id
