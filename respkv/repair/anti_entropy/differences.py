"""Find the keys of which two replicas hold different versions. Pure.

Replica A starts an exchange, and replica B answers its RPCs:

    tree-roots    the digest of A's roots    ->  B's roots, or nothing if they have the same digest
    tree-leaves   partitions that differ     ->  their leaves
    tree-keys     leaves that differ         ->  their keys, with the stamp and the hash of each version
    tree-meet     keys that differ, with A's records unless B's are newer
                                             ->  the records that A lacks
    tree-done     whether A has compared everything, and given B what it lacked

Rule 1: a write that is still in flight does not count as a difference. A version younger than a second is compared
again later, and a key that has a new plain record by then is left alone. Otherwise a busy cluster would send its hot
keys back and forth. Collections and siblings are sent all the same: their writes do not carry what was written before.
Rule 2: a replica merges what it receives. So any message may be lost, duplicated or reordered.
Rule 3: every answer has a size limit. A asks again for what did not fit.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec
from xxhash import xxh64_intdigest

from respkv.errors import PeerProtocolError
from respkv.storage.hash_trees import item_hash
from respkv.transport.rpc_methods import RAW, RpcMethod, packed
from respkv.versions.clock import milliseconds
from respkv.versions.records import ABSENT, is_plain, newest_stamp_of

YOUNG_MS = 1000
_VERSION = struct.Struct("<QQ")


class RootsRequest(msgspec.Struct, array_like=True):
    """A asks for the roots of all partitions that both replicas hold, or of a single one."""

    epoch: int
    digest: int
    partition: int | None = None


class Listing(msgspec.Struct, array_like=True):
    """The keys of one leaf."""

    keys: list[bytes]
    versions: bytes
    """The stamp and the hash of each key."""


class Offer(msgspec.Struct, array_like=True):
    """A key that differs, sent from A to B."""

    key: bytes
    record: bytes
    """A's record; empty if B's is newer."""
    expected: int
    """The hash of the version that A has seen at B. If B holds another plain record now, it leaves the key alone."""


class OfferReply(msgspec.Struct, array_like=True):
    """B's answer to a list of offers."""

    pairs: list[bytes]
    """[key, record, ...] that A lacks."""
    done: int
    """How many of the offers B has dealt with, from the first on."""
    taken: int
    """How many of A's records were new to B."""
    large: list[bytes]
    """Large collections, which `collection_sync` has to compare."""


ROOTS: Final = RpcMethod("tree-roots", argument=packed(RootsRequest), answer=packed(bytes))
LEAVES: Final = RpcMethod("tree-leaves", argument=packed(list[int]), answer=packed(list[bytes]))
KEYS: Final = RpcMethod("tree-keys", argument=packed(list[tuple[int, int]]), answer=packed(list[Listing]))
MEET: Final = RpcMethod("tree-meet", argument=packed(list[Offer]), answer=packed(OfferReply))
DONE: Final = RpcMethod("tree-done", argument=packed(bool), answer=RAW)


@dataclass(frozen=True, slots=True)
class Difference:
    """A key of which A and B hold different versions. A hash of 0 means that the key is absent."""

    key: bytes
    mine: int
    theirs: int
    their_stamp: int
    """The newest stamp in B's record, or 0 to send A's record in any case."""
    newest_stamp: int

    def is_young(self, clock: int) -> bool:
        """Return whether the newer version may still be in flight to the other replica."""
        return milliseconds(clock) - milliseconds(self.newest_stamp) < YOUNG_MS


# --- roots and leaves


def digest(roots: bytes) -> int:
    return xxh64_intdigest(roots)


def differing(mine: Sequence[int], theirs: Sequence[int]) -> list[int]:
    """Return the indices at which two lists of hashes differ. An empty list stands for zeros."""
    if not mine or not theirs:
        return [number for number, found in enumerate(mine or theirs) if found]
    if len(mine) != len(theirs):
        raise PeerProtocolError(f"{len(theirs)} hashes instead of {len(mine)}")
    return [number for number, (left, right) in enumerate(zip(mine, theirs, strict=True)) if left != right]


# --- keys


def record_hash(key: bytes, record: bytes) -> int:
    """Return the hash of a key's version, or 0 if there is no record."""
    return item_hash(xxh64_intdigest(key), record) if record else 0


def listing_of(rows: Iterable[tuple[bytes, bytes]]) -> Listing:
    rows = list(rows)
    versions = [_VERSION.pack(newest_stamp_of(record), record_hash(key, record)) for key, record in rows]
    return Listing([key for key, _ in rows], b"".join(versions))


def check_listing(listing: Listing) -> None:
    """Raise PeerProtocolError unless each key has a version."""
    if len(listing.versions) != _VERSION.size * len(listing.keys):
        raise PeerProtocolError("a listing has more keys than versions, or fewer")


def unequal_part(listing: Listing, records: Sequence[bytes]) -> Listing:
    """Return the entries of a listing whose versions differ from `records`, which has one record for each key."""
    listed = zip(listing.keys, records, _VERSION.iter_unpack(listing.versions), strict=True)
    unequal = [(key, version) for key, record, version in listed if record_hash(key, record) != version[1]]
    return Listing([key for key, _ in unequal], b"".join([_VERSION.pack(*version) for _, version in unequal]))


def differences(rows: Iterable[tuple[bytes, bytes]], listing: Listing) -> list[Difference]:
    """Compare the rows of a leaf at A with B's listing of it. Raises PeerProtocolError."""
    check_listing(listing)
    theirs = dict(zip(listing.keys, _VERSION.iter_unpack(listing.versions), strict=True))
    found = []
    for key, record in rows:
        stamp, mine = newest_stamp_of(record), record_hash(key, record)
        their_stamp, other = theirs.pop(key, (0, 0))
        if other != mine:
            found.append(Difference(key, mine, other, their_stamp, max(stamp, their_stamp)))
    return found + [Difference(key, 0, other, stamp, stamp) for key, (stamp, other) in theirs.items()]


# --- records


def offer_of(difference: Difference, record: bytes, *, gives: bool = True) -> Offer | None:
    """Return what A sends to B for a key, or None if A's plain record was overwritten since the comparison.

    Without `gives`, the offer only asks for B's record.
    """
    if is_plain(record) and record_hash(difference.key, record) != difference.mine:
        return None
    # A plain record with a lower stamp than B's is not sent, because it usually loses. `still_differs` finds the rest.
    is_useful = gives and record and (not is_plain(record) or newest_stamp_of(record) >= difference.their_stamp)
    return Offer(difference.key, record if is_useful else ABSENT, difference.theirs)


def still_differs(key: bytes, merged: bytes, received: bytes) -> Difference | None:
    """Return the difference that is left once A has merged B's record. Usually there is none.

    A's record may hold siblings that B lacks. Or it is a later version with an earlier stamp than B's record: setting
    an expiry raises the stamp of an old version.
    """
    if not merged or (is_plain(merged) and newest_stamp_of(merged) >= newest_stamp_of(received)):
        return None
    mine, theirs = record_hash(key, merged), record_hash(key, received)
    if mine == theirs:
        return None
    return Difference(key, mine, theirs, 0, max(newest_stamp_of(merged), newest_stamp_of(received)))
