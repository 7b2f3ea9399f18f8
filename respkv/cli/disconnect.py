"""`respkv disconnect`: closes the connections of a user on all nodes."""

from __future__ import annotations

from typing import Annotated

import redis
import typer

from respkv.cli.output import EXIT_OK, say
from respkv.client.connection import Address, connect, explained
from respkv.errors import RefusedError


def run_disconnect(
    address: Address,
    name: Annotated[str, typer.Argument(metavar="USER", help="The ACL user whose connections are closed.")],
) -> int:
    """Close the connections of a user on all nodes.

    Remove the user's leaked password first, or its clients just connect again. This needs no majority: the nodes that
    can be reached close the connections at once, and the others are named.

    Exit code 0: all nodes have closed them; 1: some nodes could not be reached, or there is no such user; 2: the node
    did not answer.
    """
    with explained(address), connect(address) as client:
        try:
            count = client.execute_command("RESPKV", "DISCONNECT", name)
        except redis.ResponseError as error:
            if str(error).startswith(("TIMEOUT ", "No such user")):
                raise RefusedError(str(error).removeprefix("TIMEOUT ")) from None
            raise
    say(f"Closed {count} {'connection' if count == 1 else 'connections'} of {name}.")
    return EXIT_OK
