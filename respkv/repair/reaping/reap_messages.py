"""The RPCs with which the leader of a partition purges tombstones. `tombstones` describes the steps. Pure."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from respkv.transport.rpc_methods import RAW, RpcMethod, packed

KEYS_PER_BATCH: Final = 200


class Candidate(msgspec.Struct, array_like=True, gc=False):
    """A record that its leader wants to delete or shorten."""

    key: bytes
    hash: int
    """The hash of the key with its record."""
    plan: int
    """REAP, END_EXPIRY or SETTLE, and in a `Reap` also RAISE_FLOOR."""


Batch = Annotated[list[Candidate], msgspec.Meta(max_length=KEYS_PER_BATCH)]
pack_batch: Final = msgspec.msgpack.Encoder().encode
unpack_batch: Final = msgspec.msgpack.Decoder(list[Candidate]).decode


class Look(msgspec.Struct, array_like=True):
    """The leader's request to all members to confirm some records."""

    epoch: int
    batch: Batch


class Reap(msgspec.Struct, array_like=True):
    """The leader's request to delete or shorten the records on which all agreed."""

    epoch: int
    below: bytes
    """A stamp that is higher than the stamps of all deleted records."""
    batch: Batch
    living: list[bytes]
    """The present actors of all members."""


LOOK_RPC: Final = RpcMethod("reap-look", argument=packed(Look), answer=RAW)
"""The answer has one byte for each key, 1 if it may be deleted, and then the member's actor."""
REAP_RPC: Final = RpcMethod("reap", argument=packed(Reap), answer=RAW)
