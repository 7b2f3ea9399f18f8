"""The two hidden records of a group (see `databases`), and the requests about them. Pure.

They are stored, compared and copied like keys, and of two the greater one wins.

    promise   the highest ballot that a replica has heard of, and the node that it belongs to
    proposal  a ballot, a stamp, the last write that was decided, the write that is proposed, and `ledgers`

A ballot is a version: a stamp and an actor. A proposal has the form of a string whose expiry was removed. Its ballot is
the version and its stamp is that of the expiry, so proposals are ordered by ballot, and then by stamp.
"""

from __future__ import annotations

import enum
from typing import Final, NamedTuple

import msgspec

from respkv.consensus.tickets import Ledger, ProposalBody
from respkv.databases import hidden_key
from respkv.ids import NodeId
from respkv.transport import codec
from respkv.versions import records
from respkv.versions.records import ACTOR_AT, EXPIRING_HEADER_BYTES, FOREVER, HEADER_BYTES, VERSION_BYTES

Write = list[bytes]
"""All that a batch of commands has changed: [key, record, ...]."""
NO_BALLOT: Final = b""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = codec.decoder(ProposalBody)


class Kind(enum.IntEnum):
    """What a replica is asked."""

    CANVASS = 0
    """Would it promise? This changes nothing."""
    PROMISE = 1
    PROPOSE = 2
    CONFIRM = 3
    """Has it promised no higher ballot?"""
    SHOW = 4
    """Return both records, for a node that is becoming a replica."""


class Request(NamedTuple):
    """What a leader asks of all replicas. The record is a proposal for PROPOSE, and otherwise a promise."""

    kind: Kind
    record: bytes


class Proposal(NamedTuple):
    """The two writes of a proposal."""

    decided: Write
    proposed: Write


def promise_key(group: int) -> bytes:
    return hidden_key(group, b"promise")


def proposal_key(group: int) -> bytes:
    return hidden_key(group, b"proposal")


def ballot_of(record: bytes) -> bytes:
    """Return the ballot of a promise or a proposal, or NO_BALLOT if there is no record."""
    return record[:VERSION_BYTES]


def new_promise(ballot: bytes, node: NodeId) -> bytes:
    return ballot + records.string(node.encode(), stamp=0, actor=ballot[ACTOR_AT:])[VERSION_BYTES:]


def node_of(promise: bytes) -> NodeId:
    """Return the node to which a promise was given, or nothing if there is none."""
    return promise[HEADER_BYTES:].decode("ascii", "replace")


def new_proposal(ballot: bytes, stamp: int, proposal: Proposal, ledgers: dict[NodeId, Ledger]) -> bytes:
    body = _encode((proposal.decided, proposal.proposed, ledgers) if ledgers else proposal)
    record = records.string(body, stamp=stamp, actor=ballot[ACTOR_AT:], expire_at_ms=FOREVER)
    return ballot + record[VERSION_BYTES:]


def both_writes(record: bytes) -> tuple[Write, Write]:
    """Return the decided and the proposed write of a proposal. This is faster than `writes_in`."""
    body = _decode(record[EXPIRING_HEADER_BYTES:])
    return body.decided, body.proposed


def ledgers_in(record: bytes) -> dict[NodeId, Ledger]:
    return _decode(record[EXPIRING_HEADER_BYTES:]).ledgers if record else {}


def writes_in(record: bytes) -> Proposal:
    """Return the writes of a proposal, which are empty if there is none. Raises PeerProtocolError."""
    return Proposal(*both_writes(record)) if record else Proposal([], [])
