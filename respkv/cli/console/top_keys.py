"""Asks the cluster for its hot and its large keys when the page does. They are never sampled, and are no metrics."""

from __future__ import annotations

from typing import Any

import msgspec
import redis
import trio
from starlette.requests import Request

from respkv.cli.console.sampler import ATTEMPTS_MAX, Sampler, in_asking_order
from respkv.client.connection import connect


async def top_keys(sampler: Sampler, subcommand: str, request: Request) -> object:
    """Return the reply to RESPKV HOT or RESPKV LARGE, for all keys or for those of one node."""
    node = request.query_params.get("node")
    words = ["RESPKV", subcommand, *(["NODE", node] if node else [])]
    return msgspec.Raw(await trio.to_thread.run_sync(_ask, sampler, words))


def _ask(sampler: Sampler, words: list[str]) -> Any:
    """Ask the console's node, or else one that is up. The sampler's connections time out before the reply comes."""
    nodes = in_asking_order(sampler.nodes, answering=sampler.history.latest)
    others = [sampler.address.at(node.host, node.port) for node in nodes if node.state == "up"]
    problems: list[Exception] = []
    for address in [sampler.address, *others][:ATTEMPTS_MAX]:
        try:
            with connect(address) as client:
                return client.execute_command(*words)
        except (redis.ConnectionError, redis.TimeoutError, OSError) as error:
            problems.append(error)
    raise problems[0]
