"""KEYS, SCAN, DBSIZE, RANDOMKEY and FLUSHDB inside a script or a transaction, in a single-leader database."""

from __future__ import annotations

from typing import Final

from xxhash import xxh64_intdigest

from respkv.commands.shared.cursors import cursor_of, parse_position
from respkv.commands.shared.options import parse_mode
from respkv.commands.shared.scan_options import parse_pattern, parse_scan, scan_reply
from respkv.databases import shown
from respkv.datatypes.elements.names import CURSOR_BITS
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.host import scripts_in
from respkv.leader.key_names import KeyNames
from respkv.resp.glob import matches
from respkv.resp.writer import OK, bulk, bulks, integer

SCANNED_MAX: Final = 10_000
"""SCAN begins no further partition after this many keys, whatever COUNT says."""


def _open(db: Keyspace, *, lists_all: bool = False) -> tuple[KeyNames, range]:
    """Return the names and the partitions of the database."""
    names = scripts_in(db).names
    names.check(db, lists_all=lists_all)
    return names, names.layout.partitions_behind(db.prefix)


def all_keys(db: Keyspace, _: list[bytes]) -> list[bytes]:
    names, partitions = _open(db, lists_all=True)
    return [key for partition in names.filled(partitions) for key in names.names(db, partition)]


def _matching(found: list[bytes], pattern: bytes | None) -> list[bytes]:
    return found if pattern is None else [key for key in found if matches(pattern, shown(key))]


def keys(db: Keyspace, words: list[bytes]) -> bytes:
    pattern = parse_pattern(words[1])
    return bulks([shown(key) for key in _matching(all_keys(db, words), pattern)])


def scan(db: Keyspace, words: list[bytes]) -> bytes:
    """Return the rest of the cursor's partition, and further whole ones. The cursors are those of `scan.scan`."""
    start = parse_position(words[1], db.features)
    pattern, count, kind = parse_scan(words[2:])
    names, partitions = _open(db)
    hash_bits = CURSOR_BITS - (names.layout.ring_size.bit_length() - 1)
    place, first_hash = start >> hash_bits, (start & (1 << hash_bits) - 1) << 64 - hash_bits
    found: list[bytes] = []
    rest, place = partitions[place:], len(partitions)
    for partition in names.filled(rest):
        least_hash = first_hash if partition == rest.start else 0
        found += [key for key in names.names(db, partition) if xxh64_intdigest(key) >= least_hash]
        if len(found) >= min(count, SCANNED_MAX):
            place = partition + 1 - partitions.start
            break
    found = [key for key in _matching(found, pattern) if not kind or names.kind(db, key) == kind]
    end = place << hash_bits if place < len(partitions) else 0
    return scan_reply(cursor_of(end, db.features, start=start), [shown(key) for key in found])


def dbsize(db: Keyspace, _: list[bytes]) -> bytes:
    names, partitions = _open(db)
    return integer(names.count(db, partitions))


def randomkey(db: Keyspace, _: list[bytes]) -> bytes:
    names, partitions = _open(db)
    left = list(names.filled(partitions))
    while left:
        if found := names.names(db, left.pop(db.rng.randrange(len(left)))):
            return bulk(shown(db.rng.choice(found)))
    return db.nil


def flushdb(db: Keyspace, words: list[bytes]) -> bytes:
    """Delete the keys one by one, because a flush stamp could not be undone with the script."""
    parse_mode(words[1:], (b"SYNC", b"ASYNC"))
    for key in all_keys(db, words):
        db.delete(key)
    return OK
