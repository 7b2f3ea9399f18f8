"""`respkv import`: copies the keys of a running Redis into the cluster."""

from __future__ import annotations

from typing import Annotated

import redis
import typer

from respkv.cli.connection import Address
from respkv.cli.output import progress_bar
from respkv.cli.redis_source import RedisNode, Tally, Writer, nodes_of


def run_import(
    address: Address,
    url: Annotated[str, typer.Argument(metavar="URL", help="redis://[user:password@]HOST:PORT[/DATABASE], or rediss:// for TLS.")],
    *,
    match: Annotated[str | None, typer.Option(help="Only keys that match this pattern, as in SCAN.", show_default="all")] = None,
    prefix: Annotated[str, typer.Option(help="Text to put before each name.", show_default="none")] = "",
) -> int:
    """Copy the keys of a running Redis, with their expiry, into the cluster. Of a Redis Cluster, name any node.

    Keys in the cluster that have the same names are replaced. What is written to Redis meanwhile may be missing: run the command again, or
    stop the writers first. Keys that were deleted since the last run stay.

    Exit code 0: everything was copied; 1: something was not, and the reason was shown; 2: a server did not answer.
    """
    nodes, target, tally = nodes_of(url), RedisNode(address), Tally("copied")
    writer = Writer(target, tally, is_expiry_absolute=False)
    with progress_bar("copying", total=None if match else sum(node.count() for node in nodes)) as show:
        for node in nodes:
            for items in node.read(match, tally, expiry=b"PTTL"):
                writer.write(item._replace(key=prefix.encode() + item.key) for item in items)
                show(advance=len(items), said=f"{tally.count} keys")
    count = 0 if match else _copy_functions(nodes[0], target, tally)
    notes = [f"{count} function {'library' if count == 1 else 'libraries'} copied"] if count else []
    return tally.report(f"from {', '.join(str(node.address) for node in nodes)}", *notes)


def _copy_functions(node: RedisNode, target: RedisNode, tally: Tally) -> int:
    """Copy the function libraries, which Redis has had since 7.0. Returns how many there are."""
    libraries, payload = node.ask([b"FUNCTION", b"LIST"], [b"FUNCTION", b"DUMP"])
    if isinstance(libraries, redis.exceptions.NoPermissionError):
        tally.failed[f"the source answered: {libraries}"].append(b"function libraries")
    if isinstance(libraries, Exception) or not libraries:
        return 0
    target.demand(b"FUNCTION", b"RESTORE", payload, b"REPLACE")
    return len(libraries)
