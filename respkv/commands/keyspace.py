"""Commands on all keys. They cover the whole cluster, or the part that this node leads: see `scan-scope`."""

from __future__ import annotations

from collections.abc import Generator
from itertools import islice
from typing import Any

from respkv.commands.context import Request
from respkv.commands.options import parse_mode
from respkv.commands.partition_walk import Piece, Walk, partitions_in_scope
from respkv.commands.scan_options import SCAN_OPTIONS, parse_pattern, parse_scan
from respkv.commands.table import command
from respkv.datatypes.names import CURSOR_BITS
from respkv.resp.numbers import INTEGER_MAX, parse_cursor
from respkv.resp.writer import OK, array, bulk, integer
from respkv.transport.steps import Step, Steps, Write

WINDOW_MIN = 32
WINDOW_MAX = 256
"""The most partitions to ask for in one round."""
SCAN_KEYS_MAX = 100_000
SCAN_BYTES_MAX = 4 << 20
"""A reply of SCAN ends beyond these limits, whatever COUNT says."""
RANDOM_TRIES = 16
FLUSHED_PER_WRITE = 500


@command("KEYS pattern:pattern", flags="readonly", group="generic")
def keys(request: Request) -> Steps:
    """Returns all key names that match a pattern."""
    walk = Walk(request.context, pattern=parse_pattern(request.args[1]))
    pending = dict.fromkeys(partitions_in_scope(request.context), 0)
    count = 0
    parts: list[bytes] = []
    while pending:
        for piece in (yield from _next_pieces(walk, pending, limit=INTEGER_MAX)):
            count += len(piece.keys)
            parts.append(b"".join([bulk(key) for key in piece.keys]))
    return b"*%d\r\n" % count + b"".join(parts)


def _next_pieces(walk: Walk, pending: dict[int, int], *, limit: int) -> Generator[Step, Any, list[Piece]]:
    """Read pieces of the first pending partitions (partition: first hash), and remove those that are complete from `pending`."""
    pieces = yield from walk.round(dict(islice(pending.items(), WINDOW_MAX)), limit=limit)
    for piece in pieces:
        if piece.next_hash is None:
            del pending[piece.partition]
        else:
            pending[piece.partition] = piece.next_hash
    return pieces


@command(f"SCAN cursor:integer {SCAN_OPTIONS} [TYPE type]", flags="readonly", group="generic", since="2.8.0")
def scan(request: Request) -> Steps:
    """Iterates over the key names in the database.

    The cursor is a position: the partition, and the first bits of the hash in it.
    """
    context = request.context
    cursor = parse_cursor(request.args[1])
    pattern, wanted_count, kind = parse_scan(request.args[2:], of_keys=True)
    hash_bits = CURSOR_BITS - (context.cluster.ring.size.bit_length() - 1)
    first, prefix = cursor >> hash_bits, cursor & (1 << hash_bits) - 1
    walk = Walk(context, pattern=pattern, kind=kind)
    left = {number: 0 for number in partitions_in_scope(context) if number >= first}
    if first in left:
        left[first] = prefix << 64 - hash_bits
    parts: list[bytes] = []
    count = looked_at = found_bytes = 0
    window = WINDOW_MIN
    while left and looked_at < min(wanted_count, SCAN_KEYS_MAX) and found_bytes < SCAN_BYTES_MAX:
        asked = dict(islice(left.items(), window))
        window = min(2 * window, WINDOW_MAX)
        pieces = {piece.partition: piece for piece in (yield from walk.round(asked, limit=wanted_count - looked_at))}
        # The cursor can only stand at one place. So take the pieces in order, up to the first partition that is not complete.
        for number in asked:
            piece = pieces.get(number)
            if piece is None:
                break
            parts.append(b"".join([bulk(key) for key in piece.keys]))
            count += len(piece.keys)
            found_bytes += len(parts[-1])
            looked_at += piece.looked_at
            if piece.next_hash is not None:
                left[number] = piece.next_hash
                break
            del left[number]
            if looked_at >= wanted_count:
                break
    cursor = 0
    if left:
        number, first_hash = next(iter(left.items()))
        cursor = number << hash_bits | first_hash >> 64 - hash_bits
    return array([bulk(b"%d" % cursor), b"*%d\r\n" % count + b"".join(parts)])


@command("DBSIZE", flags="readonly fast", group="server", waits=True)
def dbsize(request: Request) -> Steps:
    """Returns the number of keys in the database."""
    counted = yield from Walk(request.context).counts(partitions_in_scope(request.context))
    return integer(sum(count for count, _ in counted.values()))


@command("RANDOMKEY", flags="readonly", group="generic")
def randomkey(request: Request) -> Steps:
    """Returns a random key name from the database."""
    context = request.context
    walk = Walk(context)
    for _ in range(RANDOM_TRIES):
        counted = yield from walk.counts(partitions_in_scope(context))
        nodes = [node for node, (count, _) in counted.items() if count]
        if not nodes:
            break
        node = context.rng.choices(nodes, weights=[counted[node][0] for node in nodes])[0]
        found = yield from walk.random_of(node, counted[node][1])
        if found is not None:
            return bulk(found)
    return request.nil


@command("FLUSHDB [ASYNC | SYNC]", flags="write", group="server")
@command("FLUSHALL [ASYNC | SYNC]", flags="write", group="server")
def flushall(request: Request) -> Steps:
    """Removes all keys. There is only one database."""
    parse_mode(request.args[1:], (b"SYNC", b"ASYNC"))
    context = request.context
    pending = dict.fromkeys(partitions_in_scope(context), 0)
    if len(pending) == context.cluster.ring.size:
        return (yield from context.cluster.flush_all())
    # A flush of the cluster removes everything. To remove a part of the keys, delete each of them.
    walk = Walk(context)
    while pending:
        pieces = yield from _next_pieces(walk, pending, limit=FLUSHED_PER_WRITE)
        found = [key for piece in pieces for key in piece.keys]
        if found:
            yield Write([(key, request.tombstone()) for key in found])
    return OK
