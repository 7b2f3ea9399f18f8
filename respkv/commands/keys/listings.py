"""What replicas answer about the keys of a partition, and how the answers of a read quorum are merged. Pure.

Commands such as SCAN and KEYS ask several replicas, because one replica alone may miss a key or still have a deleted
one. This file has their requests and answers. These RPCs list keys:

`DIGEST_SPAN`        one digest for consecutive partitions that have the same readers
`DIGEST_PARTITIONS`  a digest for each of many small partitions, which are read whole
`DIGEST_PIECES`      a digest for a piece of each partition, from any position on
`LIST_VERSIONS`      every key with its version, including tombstones, for when the digests differ
`LIST_LIVE_KEYS`     only the names of existing keys, for nodes of release 0.1.0

Rule 1: a replica lists deleted and expired keys as well, because another one may still have their values.
Rule 2: values are not sent. The identities of two copies nearly always show which one is newer. If they do not, the key
is disputed, and has to be read like any other.
Rule 3: nearly always the replicas agree. So at first only one of them sends names, and all send digests.
Rule 4: if a range of partitions has the same readers, each answers once for the whole range. The
partitions are asked one by one only if these answers differ, or if a reader does not know the RPC.
Rule 5: small partitions with different readers are asked for together, and their digests are compared as whole lists.
If these differ, the partitions are asked piece by piece.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate, chain
from typing import Annotated, Final

import msgspec
from xxhash import xxh64_intdigest

from respkv.datatypes.elements.causal_context import context_of
from respkv.errors import PeerProtocolError
from respkv.storage.hash_trees import HASH_MAX
from respkv.transport.rpc_methods import Codec, RpcMethod, packed
from respkv.versions.records import is_collection, is_plain, newest_stamp_of

PIECE_ROWS_MAX = 500
"""The most rows that a node looks at in one round."""
SPAN_ROWS_MAX = 2500
"""The same for `DIGEST_SPAN` and `DIGEST_PARTITIONS`, if all rows are in memory."""
WINDOW_MAX: Final = 256
"""The most partitions to ask for one by one in a round, or to read from disk."""
PIECE_BYTES_MAX = 256 * 1024
"""After this many bytes of keys a node ends its part of a round."""
RANDOM_ROWS = 16
"""Among this many rows a random key is chosen."""
COUNT_DIGITS_MAX = 18


class LiveKeysRequest(msgspec.Struct, array_like=True):
    """Asks for the keys that exist on a node."""

    positions: list[tuple[int, int]]
    """(partition, first hash)"""
    limit: int
    """The number of rows to look at."""
    pattern: bytes | None = None
    kind: int = 0
    """The type of the keys, or 0 for all types."""


class Role(msgspec.Struct, array_like=True):
    """Why a node is asked."""

    epoch: int
    """The epoch of the caller's ring."""
    stands_in: list[int]
    """The partitions for which it is asked as a fallback. It has to hold all others."""


class VersionsRequest(msgspec.Struct, array_like=True):
    """Asks for a `Listing` for each partition as far as the limit allows."""

    role: Role
    positions: list[tuple[int, int]]
    limit: int
    pattern: bytes | None


class PiecesRequest(msgspec.Struct, array_like=True):
    """Asks for a `DigestedPiece` for each partition as far as the limit allows."""

    role: Role
    positions: list[tuple[int, int]]
    limit: int
    pattern: bytes | None
    kind: int
    named: list[int]
    """The partitions of which the caller wants the names from this node."""


class Span(msgspec.Struct, array_like=True):
    """The partitions from `first` to before `end`. The node that is asked has to hold them all."""

    epoch: int
    """The epoch of the caller's ring."""
    first: int
    end: int


class SpanRequest(msgspec.Struct, array_like=True):
    """Asks for one `DigestedPiece` for consecutive partitions, as far as the limit allows.

    The `partition` of the answer is the last one that was looked at.
    """

    span: Span
    first_hash: int
    limit: int
    pattern: bytes | None
    kind: int
    is_named: bool
    """Whether the caller wants the names from this node."""


class PartitionsRequest(msgspec.Struct, array_like=True):
    """Asks for whole partitions that are in memory. The node that is asked has to hold them all."""

    epoch: int
    """The epoch of the caller's ring."""
    partitions: list[int]
    limit: int
    pattern: bytes | None
    kind: int
    named: list[int]
    """The partitions of which the caller wants the names from this node."""


class DigestedPartitions(msgspec.Struct, array_like=True):
    """The fields of `DigestedPiece` for the first partitions of a `PartitionsRequest`.

    The lists end at the limit, or before a partition that is too large or not in memory.
    """

    looked_at: list[Annotated[int, msgspec.Meta(ge=0)]]
    digests: list[int]
    keys: dict[int, list[bytes]]
    """By partition. Those without names are left out."""


class Tally(msgspec.Struct, array_like=True):
    """The sum of a `PartitionCount`, and digests of its two lists."""

    count: Annotated[int, msgspec.Meta(ge=0)]
    counts_digest: int
    roots_digest: int | None
    """None if a tree is not up to date."""


class CountRequest(msgspec.Struct, array_like=True):
    """The RPC that lists or counts the keys of partitions."""

    role: Role
    partitions: list[int]
    is_thorough: bool
    """Whether the hash trees have to take in all changes first, for up to half of `request-timeout`."""


class PartitionCount(msgspec.Struct, array_like=True):
    """The number of keys and the root of the hash tree of each partition.

    A root is None if the tree is not up to date.
    """

    counts: list[Annotated[int, msgspec.Meta(ge=0)]]
    roots: list[int | None]


class KeysAnswer(msgspec.Struct, array_like=True):
    """The matching keys of a part of a partition."""

    partition: int
    next_hash: int | None
    """Where the next piece begins, or None at the end of the partition."""
    looked_at: int
    """The number of rows that were looked at."""
    keys: list[bytes]


class Listing(KeysAnswer, array_like=True):
    """A piece with all keys that have a record."""

    identities: list[bytes]
    kinds: bytes
    """The type that clients see of each key, or 0 if they see none."""


class DigestedPiece(KeysAnswer, array_like=True):
    """A piece with the existing keys of the wanted type, or without keys if another node names them."""

    digest: int
    """A digest of the keys and identities that a `Listing` of this piece would have."""


def _encode_sum(count: int) -> bytes:
    return b"%d" % count


def _decode_sum(answer: bytes) -> int:
    if not answer.isdigit() or len(answer) > COUNT_DIGITS_MAX:
        raise PeerProtocolError("answers with something other than a count")
    return int(answer)


DIGEST_PIECES: Final = RpcMethod("sift", argument=packed(PiecesRequest), answer=packed(list[DigestedPiece]))
DIGEST_SPAN: Final = RpcMethod("skim", argument=packed(SpanRequest), answer=packed(DigestedPiece))
DIGEST_PARTITIONS: Final = RpcMethod("glean", argument=packed(PartitionsRequest), answer=packed(DigestedPartitions))
TALLY: Final = RpcMethod("tally", argument=packed(Span), answer=packed(Tally))
LIST_VERSIONS: Final = RpcMethod("list", argument=packed(VersionsRequest), answer=packed(list[Listing]))
COUNT: Final = RpcMethod("census", argument=packed(CountRequest), answer=packed(PartitionCount))
# Nodes of release 0.1.0 know only these:
LIST_LIVE_KEYS: Final = RpcMethod("scan", argument=packed(LiveKeysRequest), answer=packed(list[KeysAnswer]))
SUM: Final = RpcMethod("count", argument=packed(list[int]), answer=Codec(encode=_encode_sum, decode=_decode_sum))
RANDOM: Final = RpcMethod("random", argument=packed(list[int]), answer=packed(list[bytes]))


def agreed_start(
    window: Sequence[int], answers: Sequence[tuple[PartitionsRequest, DigestedPartitions]], *, limit: int
) -> tuple[KeysAnswer | None, bool]:
    """Join the first partitions of a sorted window, as far as all their readers have answered and agree.

    Returns a piece of about `limit` rows whose `partition` is the last one that it covers, or None if it would cover
    none. Also returns whether any answers differ.
    """
    end = window[-1] + 1
    digests: dict[int, int] = {}
    rows: dict[int, int] = {}
    keys: dict[int, list[bytes]] = {}
    for asked, answer in answers:
        if len(answer.digests) < len(asked.partitions):
            end = min(end, asked.partitions[len(answer.digests)])
        digests.update(zip(asked.partitions, answer.digests, strict=False))
        rows.update(zip(asked.partitions, answer.looked_at, strict=False))
        keys.update(answer.keys)
    do_differ = False
    for asked, answer in answers:
        if answer.digests != list(map(digests.__getitem__, asked.partitions[: len(answer.digests)])):
            differing = set(zip(asked.partitions, answer.digests, strict=False)) - digests.items()
            end, do_differ = min(end, min(differing)[0]), True
    totals = list(accumulate(map(rows.__getitem__, window[: bisect_left(window, end)])))
    if not totals:
        return None, do_differ
    last = min(bisect_left(totals, limit), len(totals) - 1)
    names = chain.from_iterable(filter(None, map(keys.get, window[: last + 1])))
    return KeysAnswer(window[last], None, totals[last], list(names)), do_differ


def merged(listings: Sequence[Listing], *, kind: int) -> tuple[KeysAnswer, list[bytes]]:
    """Return the existing keys of one type (0: any) in the range that all listings cover, and the disputed keys."""
    first, piece = listings[0], _common_range(listings)
    disputed: list[bytes] = []
    if all(
        (each.next_hash, each.keys, each.identities) == (first.next_hash, first.keys, first.identities)
        for each in listings[1:]
    ):
        piece.keys = [key for key, found in zip(first.keys, first.kinds, strict=True) if found and kind in {0, found}]
        return piece, disputed
    copies: dict[bytes, dict[bytes, int]] = {}
    for each in listings:
        for key, identity, found in zip(each.keys, each.identities, each.kinds, strict=True):
            copies.setdefault(key, {}).setdefault(identity, found)
    for key, kinds in copies.items():
        if _covers(piece, key):
            newest = _newest(list(kinds))
            if newest is None:
                disputed.append(key)
            elif kinds[newest] and kind in {0, kinds[newest]}:
                piece.keys.append(key)
    return piece, disputed


def merged_names(pieces: Sequence[KeysAnswer]) -> tuple[KeysAnswer, list[bytes]]:
    """Return the keys that all answers to "scan" have, and the disputed keys, which some of them lack."""
    piece, everywhere = _common_range(pieces), set(pieces[0].keys).intersection(*(each.keys for each in pieces))
    keys = [key for key in dict.fromkeys(key for each in pieces for key in each.keys) if _covers(piece, key)]
    piece.keys = [key for key in keys if key in everywhere]
    return piece, [key for key in keys if key not in everywhere]


def _common_range(pieces: Sequence[KeysAnswer]) -> KeysAnswer:
    """Return an empty piece that ends with the shortest of some that begin at the same hash."""
    shortest = min(
        pieces, key=lambda each: (HASH_MAX + 1 if each.next_hash is None else each.next_hash, -each.looked_at)
    )
    return KeysAnswer(shortest.partition, shortest.next_hash, shortest.looked_at, [])


def _covers(piece: KeysAnswer, key: bytes) -> bool:
    return piece.next_hash is None or xxh64_intdigest(key) < piece.next_hash


def _newest(identities: list[bytes]) -> bytes | None:
    """Return the identity of the copy that includes all others, or None if they would have to be merged."""
    if len(identities) == 1 or all(map(is_plain, identities)):
        return max(identities)
    if not all(is_plain(each) or is_collection(each) for each in identities):
        return None
    newest = max(identities, key=newest_stamp_of)
    seen = context_of(newest)
    return newest if all(context_of(each).is_within(seen) for each in identities) else None
