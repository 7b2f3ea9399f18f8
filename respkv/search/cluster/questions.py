"""The RPCs with which a coordinator queries the indexes of a replica, and their error codes. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Final, NamedTuple

import msgspec
import xxhash

from respkv.config.index_definitions import Words
from respkv.errors import RefusalError
from respkv.ids import NodeId
from respkv.resp.budget import Budget
from respkv.search.definitions import Definition
from respkv.search.results import SPARE_MAX, Found, Partial, Statistics, Window
from respkv.transport.rpc_methods import RpcMethod, packed

QUERY_TIMEOUTS: Final = 3
"""How long a node may work on a question, in units of `request-timeout`."""
LOADING: Final = "LOADING"
"""The error of a replica that is still building the index, or working off its backlog."""
BEHIND: Final = "BEHIND"
"""The error of a replica that may lack recent writes.

Clients never see it: if no other replica answers, the coordinator asks again with `takes_stale`.
"""


class Question(msgspec.Struct, array_like=True, omit_defaults=True):
    """A request to search some partitions of an index."""

    database: int
    name: bytes
    digest: int
    """The digest of the definition. A replica with a different definition refuses."""
    epoch: int
    """The epoch of the ring. A replica with a different ring refuses."""
    partitions: bytes
    """One bit for each partition, starting with the lowest bit of the first byte."""
    takes_stale: bool
    """Whether the replica must answer even if it may lack writes, because no other replica answers."""
    words: list[bytes]
    """The arguments of the command that follow the name of the index."""
    count: Annotated[int, msgspec.Meta(ge=0)]
    """How many hits are wanted."""
    spare: Annotated[int, msgspec.Meta(ge=0, le=SPARE_MAX)]
    """How many of the `count` hits are spares. The K of a KNN clause is raised by this number."""
    window: Window | None = None
    """Release 0.6.0 ignores this field, so a question with a window needs `Upgrade.REQUIRED`."""


class Target(NamedTuple):
    """The index that a command names, and the partitions to search."""

    database: int
    definition: Definition
    digest: int
    partitions: range
    budget: Budget
    """Limits the bytes of the documents that the command reads."""

    def question(self, words: list[bytes], *, count: int = 0, spare: int = 0) -> Question:
        """Return a question without epoch and partitions. `Coverage` fills those in for each replica."""
        name, digest = self.definition.name, self.digest
        return Question(self.database, name, digest, 0, b"", takes_stale=False, words=words, count=count, spare=spare)


class Status(msgspec.Struct, array_like=True):
    """A replica's statistics of an index. A replica can report them while it is still building the index."""

    statistics: Statistics
    built_share: float


FIND: Final = RpcMethod("index-find", argument=packed(Question), answer=packed(Found))
"""Returns the hits of FT.SEARCH."""
GATHER: Final = RpcMethod("index-gather", argument=packed(Question), answer=packed(Found))
"""Returns the hits of an FT.AGGREGATE that needs the documents."""
REDUCE: Final = RpcMethod("index-reduce", argument=packed(Question), answer=packed(Partial))
STATUS: Final = RpcMethod("index-status", argument=packed(Question), answer=packed(Status))
TAGS: Final = RpcMethod("index-tags", argument=packed(Question), answer=packed(list[bytes]))
"""Returns the tags of the field that the only word names. Release 0.7.0 lacks it."""


def digest_of(words: Words) -> int:
    return xxhash.xxh64_intdigest(msgspec.msgpack.encode(words))


def pack_partitions(partitions: Iterable[int]) -> bytes:
    bits = sum([1 << partition for partition in set(partitions)])
    return bits.to_bytes((bits.bit_length() + 7) // 8, "little")


def unpack_partitions(packed_bits: bytes) -> frozenset[int]:
    return frozenset(
        [8 * at + bit for at, byte in enumerate(packed_bits) if byte for bit in range(8) if byte >> bit & 1]
    )


class OutdatedError(RefusalError):
    """A node runs an earlier release than the query needs."""

    def __init__(self, node: NodeId, release: str = "respkv 0.6.0, which answers this query wrongly") -> None:
        super().__init__(f"node {node[:8]} runs {release}. Upgrade that node")
