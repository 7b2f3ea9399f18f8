"""The RPC that carries commands to the leader of their keys (see `forwarding`). Pure."""

from __future__ import annotations

from typing import Final

import msgspec

from respkv.config.quorums import Quorums
from respkv.consensus.tickets import Ticket
from respkv.transport.rpc_methods import RpcMethod, packed

Passed = tuple[list[bytes], list[list[bytes]], int, Quorums | None, bytes | None, int, bytes | None]
"""A command on its way to the leader of its keys: words, joined calls (see `Job.joined`), version of the protocol,
quorum, what the client has read of a key that keeps siblings, how many nodes have passed it on, and the
`Executor.version_to_forward` of the last one."""
Tickets = list[tuple[Ticket, dict[int, int]]]
"""With each ticket, the `Numbered.number` of its commands, by their places in the RPC."""


class Commands(msgspec.Struct, array_like=True):
    """The argument of `COMMANDS`."""

    epoch: int
    """That of the sender's ring."""
    passed: list[Passed]
    tickets: Tickets = []
    followers: list[int] = []
    """The places of the commands with `Job.follows`."""


COMMANDS: Final = RpcMethod("commands", argument=packed(Commands), answer=packed(list[tuple[int, bool, bytes]]))
"""Each of the answers has some replies: the place of the command, whether it has replaced siblings, and the reply."""
_encode: Final = msgspec.msgpack.Encoder().encode


def encode_commands(epoch: int, passed: list[Passed], tickets: Tickets, followers: list[int]) -> bytes:
    """Return the argument of `COMMANDS`. Releases before 0.9.0 refuse the last two fields, even if they are empty."""
    return _encode((epoch, passed, tickets, followers) if tickets or followers else (epoch, passed))
