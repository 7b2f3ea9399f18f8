"""What leaders and replicas of a group send each other. Pure."""

from __future__ import annotations

import enum
from typing import Annotated, Final

import msgspec

from respkv.consensus.ballots import Kind
from respkv.databases import GROUPS
from respkv.transport.rpc_methods import RpcMethod, packed


class Verdict(enum.IntEnum):
    """Whether a request was granted, or why not."""

    GRANTED = 0
    OUTBID = 1
    """The replica has promised a higher ballot."""
    OTHER_LEADER = 2
    OTHER_RING = 3
    UNABLE = 4
    """The node is not a replica, lacks data or disk space, or must not merge what the caller holds."""


class Question(msgspec.Struct, array_like=True):
    """A request about one group, by the ring of an epoch."""

    group: Annotated[int, msgspec.Meta(ge=0, lt=GROUPS)]
    epoch: int
    kind: Kind
    record: bytes


class Answer(msgspec.Struct, array_like=True):
    """`promise` comes with OUTBID and for SHOW, `proposal` for PROMISE and SHOW."""

    verdict: Verdict
    promise: bytes = b""
    proposal: bytes = b""


BALLOT: Final = RpcMethod("ballot", argument=packed(Question), answer=packed(Answer))
