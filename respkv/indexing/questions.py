"""What a node asks of the indexes of another one, and how that one refuses. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Final, NamedTuple

import msgspec
import xxhash

from respkv.config.index_definitions import Words
from respkv.resp.budget import Budget
from respkv.search.definitions import Definition
from respkv.search.results import SPARE_MAX, Found, Partial, Statistics
from respkv.transport.rpc_methods import RpcMethod, packed

QUERY_TIMEOUTS: Final = 3
"""How long a node may work on a question, in units of `request-timeout`."""
LOADING: Final = "LOADING"
"""The error of a node that builds the index."""
BEHIND: Final = "BEHIND"
"""That of a node whose answer would be second best. No client gets it: in the end it is asked with `takes_stale`."""


class Question(msgspec.Struct, array_like=True):
    """A request for some partitions."""

    database: int
    name: bytes
    digest: int
    """Of the definition. A node with another one refuses."""
    epoch: int
    """Of the ring. A node with another one refuses."""
    partitions: bytes
    """A bit for each, from the lowest bit of the first byte on."""
    takes_stale: bool
    """Whether the node is to answer even if it may lack writes, because no other replica does."""
    words: list[bytes]
    """Those of the command, behind the name of the index."""
    count: Annotated[int, msgspec.Meta(ge=0)]
    """How many hits are wanted."""
    spare: Annotated[int, msgspec.Meta(ge=0, le=SPARE_MAX)]
    """How many of them are spare. A KNN clause takes as many more."""


class Target(NamedTuple):
    """The index of a command."""

    database: int
    definition: Definition
    digest: int
    partitions: range
    budget: Budget
    """For the documents that the command reads."""

    def question(self, words: list[bytes], *, count: int = 0, spare: int = 0) -> Question:
        """`Coverage` fills in the rest for each node."""
        name, digest = self.definition.name, self.digest
        return Question(self.database, name, digest, 0, b"", takes_stale=False, words=words, count=count, spare=spare)


class Status(msgspec.Struct, array_like=True):
    """What a node knows of an index. It also answers while it builds."""

    statistics: Statistics
    built_share: float


FIND: Final = RpcMethod("index-find", argument=packed(Question), answer=packed(Found))
"""The hits of FT.SEARCH."""
GATHER: Final = RpcMethod("index-gather", argument=packed(Question), answer=packed(Found))
"""Those of an FT.AGGREGATE that needs the documents."""
REDUCE: Final = RpcMethod("index-reduce", argument=packed(Question), answer=packed(Partial))
STATUS: Final = RpcMethod("index-status", argument=packed(Question), answer=packed(Status))


def digest_of(words: Words) -> int:
    return xxhash.xxh64_intdigest(msgspec.msgpack.encode(words))


def pack_partitions(partitions: Iterable[int]) -> bytes:
    bits = sum([1 << partition for partition in set(partitions)])
    return bits.to_bytes((bits.bit_length() + 7) // 8, "little")


def unpack_partitions(packed_bits: bytes) -> frozenset[int]:
    return frozenset(
        [8 * at + bit for at, byte in enumerate(packed_bits) if byte for bit in range(8) if byte >> bit & 1]
    )
