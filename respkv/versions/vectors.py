"""Dotted version vector sets: they keep all concurrent writes of a key until somebody replaces them.

Source: Preguiça et al., "Dotted Version Vectors" (2010), and the way Riak merges contents by their dots.

A dot is the version (stamp, actor) of one write. The stamps of an actor only rise, so the vector's entry (stamp, actor)
stands for all writes of that actor up to the stamp. A coordinator merges its write into its own copy of the record, so
an actor never claims to have seen a write that it has not. A node that lost a copy continues as a new actor.

A record has three parts:

    floor     a version: every write below it has been replaced
    vector    the highest stamp seen of each actor, unless it is below the floor
    siblings  the values that nobody has replaced, by their dots. None is below the floor

Rule 1: A plain record with version v means floor v, vector {v} and siblings {v}, or no siblings if it is a tombstone.
Merging two plain records by these rules gives the greater one, so a key may change between last-write-wins and siblings
at any time.
Rule 2: A sibling that only one copy has stays if the other copy has not seen its dot. A deletion is a write without a
sibling, so it removes what its writer has seen and spares concurrent writes.
Rule 3: A record that means the same as a plain one is stored as the plain one. So equal copies have equal bytes.
"""

from __future__ import annotations

import struct
from base64 import b64decode, urlsafe_b64encode
from typing import NamedTuple
from zlib import crc32

from respkv.errors import ClientError
from respkv.versions.records import (
    ABSENT,
    ACTOR_AT,
    COLLECTION,
    FLOOR_AT,
    FLOOR_END,
    FORM_AT,
    NO_FLOOR,
    SIBLINGS,
    STAMP_BYTES,
    STRING,
    TOMBSTONE,
    VERSION_BYTES,
    check_form,
    describe_version,
    is_plain,
    is_well_formed,
    siblings_in,
    vector_in,
    with_siblings,
)

_COUNTS = struct.Struct(">HH")
_CONTEXT_FORMAT = b"\x02"
"""The first byte of a context that a client gets. The checksum of the key follows, then a record without values."""
_CONTEXT_HEADER_BYTES = 5
ACTORS_MAX = 2048
"""A client's context that would make a vector longer than this was made up, and is refused."""

Version = bytes
"""16 bytes: stamp, actor. Their order is the order in time."""


class Dotted(NamedTuple):
    """The three parts of a record."""

    floor: Version
    vector: dict[bytes, bytes]
    """Actor -> stamp."""
    siblings: dict[Version, bytes]
    """Dot -> plain record."""

    def has_seen(self, version: Version) -> bool:
        return version < self.floor or self.vector.get(version[ACTOR_AT:], b"") >= version[:STAMP_BYTES]


def take_apart(record: bytes) -> Dotted:
    """The parts of a record. A collection has no siblings: who writes a string over it has seen all of it."""
    if not record:
        return Dotted(NO_FLOOR, {}, {})
    if is_plain(record) or record[FORM_AT] == COLLECTION:
        version = record[:VERSION_BYTES]
        return Dotted(
            version,
            {version[ACTOR_AT:]: version[:STAMP_BYTES]},
            {} if record[FORM_AT] in {TOMBSTONE, COLLECTION} else {version: record},
        )
    check_form(record)
    vector = {version[ACTOR_AT:]: version[:STAMP_BYTES] for version in vector_in(record)}
    return Dotted(
        record[FLOOR_AT:FLOOR_END], vector, {sibling[:VERSION_BYTES]: sibling for sibling in siblings_in(record)}
    )


def put_together(dotted: Dotted) -> bytes:
    """The only record that has these parts."""
    floor, vector, siblings = dotted
    entries = sorted(stamp + actor for actor, stamp in vector.items() if stamp + actor >= floor)
    if entries == [floor]:
        if not siblings:
            return floor + bytes((TOMBSTONE, 0))
        if list(siblings) == [floor]:
            return siblings[floor]
    if not entries and not siblings:
        return ABSENT if floor == NO_FLOOR else floor + bytes((TOMBSTONE, 0))
    newest = entries[-1] if entries else floor
    header = newest + bytes((SIBLINGS, STRING if siblings else 0)) + floor + _COUNTS.pack(len(entries), len(siblings))
    return with_siblings(header + b"".join(entries), [siblings[dot] for dot in sorted(siblings, reverse=True)])


def merge(left: bytes, right: bytes) -> bytes:
    """Merge two records of a key. The result does not depend on the order in which records are merged, or how often."""
    if left == right or not right:
        return left
    if not left:
        return right
    if is_plain(left) and is_plain(right):
        return max(left, right)
    return put_together(merge_parts(take_apart(left), take_apart(right)))


def merge_parts(left: Dotted, right: Dotted) -> Dotted:
    """Merge two records that were taken apart."""
    floor = max(left.floor, right.floor)
    siblings = {dot: record for dot, record in left.siblings.items() if not right.has_seen(dot)}
    siblings |= {dot: record for dot, record in right.siblings.items() if not left.has_seen(dot)}
    for dot in left.siblings.keys() & right.siblings.keys():
        # The same write, but one copy may have got another expiry since.
        siblings[dot] = max(left.siblings[dot], right.siblings[dot])
    siblings = {dot: record for dot, record in siblings.items() if dot >= floor}
    return Dotted(floor, _merged_vectors(left.vector, right.vector), siblings)


def _merged_vectors(left: dict[bytes, bytes], right: dict[bytes, bytes]) -> dict[bytes, bytes]:
    return left | {actor: max(stamp, left.get(actor, b"")) for actor, stamp in right.items()}


def successor(held: bytes, context: bytes, new: bytes) -> bytes:
    """The record after a write that replaces exactly what its writer has seen.

    `held` is the coordinator's record, `context` a record or context that stands for what the writer has seen, and
    `new` a plain record with a version above all others. Raises ClientError for a context that no node can have given
    out.
    """
    mine, seen = take_apart(held), take_apart(context)
    version = new[:VERSION_BYTES]
    vector = _merged_vectors(mine.vector, seen.vector)
    if len(vector) > max(ACTORS_MAX, len(mine.vector)):
        raise ClientError("invalid context: it names more writers than there can have been")
    assert vector.get(version[ACTOR_AT:], b"") < version[:STAMP_BYTES]
    vector[version[ACTOR_AT:]] = version[:STAMP_BYTES]
    floor = max(mine.floor, seen.floor)
    siblings = {dot: record for dot, record in mine.siblings.items() if dot >= floor and not seen.has_seen(dot)}
    if new[FORM_AT] != TOMBSTONE:
        siblings[version] = new
    return put_together(Dotted(floor, vector, siblings))


def without_values(record: bytes) -> bytes:
    """A record that has seen the same writes and holds no values."""
    return put_together(take_apart(record)._replace(siblings={}))


def settled(record: bytes) -> bytes:
    """The record with the shortest vector. All replicas must have it, and no older copy may exist anywhere.

    Then no write below the oldest sibling exists any more, so the vector need not remember the actors of those writes.
    """
    if is_plain(record):
        return record
    parts = take_apart(record)
    return put_together(parts._replace(floor=min(parts.siblings) if parts.siblings else record[:VERSION_BYTES]))


def without_flushed(record: bytes, flush_stamp: bytes) -> bytes:
    """What FLUSHALL leaves of a record: nothing that was written below a flush stamp (8 bytes, or none)."""
    if record < flush_stamp:
        return ABSENT
    if not flush_stamp or is_plain(record):
        return record
    low, vector, siblings = take_apart(record)
    lifted = max(low, flush_stamp + bytes(8))
    return put_together(Dotted(lifted, vector, {dot: sibling for dot, sibling in siblings.items() if dot >= lifted}))


def encode_context(key: bytes, record: bytes) -> bytes:
    """A word with which a client can say later what it has seen. It is never empty and needs no quoting in a shell."""
    return urlsafe_b64encode(_context_header(key) + without_values(record))


def decode_context(key: bytes, context: bytes) -> bytes:
    """The record without values behind a client's context.

    Raises ClientError for words that `encode_context` did not make. The context of another key is refused, because it
    might cover values of this key that the client has not seen.
    """
    try:
        data = b64decode(context, altchars=b"-_", validate=True)
    except ValueError:
        data = b""
    header, record = data[:_CONTEXT_HEADER_BYTES], data[_CONTEXT_HEADER_BYTES:]
    is_whole = len(header) == _CONTEXT_HEADER_BYTES and header.startswith(_CONTEXT_FORMAT)
    is_valid = not record or (
        is_well_formed(record) and record[FORM_AT] in {TOMBSTONE, SIBLINGS} and not take_apart(record).siblings
    )
    if not is_whole or not is_valid:
        raise ClientError("invalid context: give back what RESPKV SIBLINGS answered, byte for byte")
    if header != _context_header(key):
        raise ClientError("invalid context: it was given for another key")
    return record


def _context_header(key: bytes) -> bytes:
    return _CONTEXT_FORMAT + crc32(key).to_bytes(4)


def describe_vector(record: bytes) -> list[str]:
    """The versions that a record has seen, the newest first, for people."""
    floor, vector, siblings = take_apart(record)
    versions = sorted({stamp + actor for actor, stamp in vector.items()} | {floor} | set(siblings), reverse=True)
    return [describe_version(version) for version in versions if version != NO_FLOOR]
