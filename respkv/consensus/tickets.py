"""The messages and stored forms of `ledgers`. Pure."""

from __future__ import annotations

import msgspec

from respkv.ids import NodeId
from respkv.keyspace.events import Message


class Ticket(msgspec.Struct, array_like=True):
    """Travels with the commands of one origin to one group, and acknowledges earlier replies."""

    origin: NodeId
    series: int
    floor: int
    """The origin has all replies below this number."""
    received: list[int]
    """Further replies that have arrived since its last ticket. A blocked command can hold the floor for seconds."""


class Ledger(msgspec.Struct, array_like=True):
    """What a group knows of the last series of one origin."""

    series: int
    is_closed: bool = False
    dropped: int = 0
    """Up to this number, a command without a reply may have run nevertheless."""
    replies: dict[int, bytes] = {}
    """By the number of their command. One that was too long to keep is empty."""
    messages: dict[int, list[Message]] = {}
    """What these commands publish, until a leader has done that."""


class ProposalBody(msgspec.Struct, array_like=True):
    """The value of a proposal. Before format 9, and while there are no ledgers, it has only the two writes."""

    decided: list[bytes]
    proposed: list[bytes]
    ledgers: dict[NodeId, Ledger] = {}
