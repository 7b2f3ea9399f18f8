"""KEYS, SCAN, RANDOMKEY, DBSIZE, FLUSHDB and FLUSHALL: the commands that concern all keys of a database.

The keys of a database are spread over the nodes, so the client's node asks the others for them (`partition_walk`).
Usually it answers for the whole cluster. On a port for cluster clients, it answers only for its own hash slots of
database 0, because such a client sends the command to every node and adds up the replies (`engine.modes`).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Generator, Iterable, Sequence
from functools import partial
from itertools import compress
from typing import Any

from respkv import formats
from respkv.commands.keys import on_leader
from respkv.commands.keys.key_counts import count_keys, estimate_sizes
from respkv.commands.keys.listings import PIECE_ROWS_MAX, RANDOM_ROWS, SPAN_ROWS_MAX
from respkv.commands.keys.pages import Page
from respkv.commands.keys.partition_walk import Walk, distributed_in_scope, partitions_in_scope
from respkv.commands.shared.cursors import cursor_of, parse_position
from respkv.commands.shared.options import parse_mode
from respkv.commands.shared.scan_options import SCAN_OPTIONS, parse_pattern, parse_scan, scan_reply
from respkv.coordinator.refusals import in_part, may_have_effect
from respkv.databases import DATABASES, database_of, is_single_leader, key_of_group, shown
from respkv.datatypes.elements.names import CURSOR_BITS
from respkv.engine.context import Request
from respkv.engine.declare import at_leader, command
from respkv.engine.plans.cross_partition import lead_or_raise
from respkv.errors import ClientError, Outcome, OverloadedError, QuorumTimeoutError, error_from
from respkv.leader.internal_names import BARRIER
from respkv.leader.renewals import end_totals
from respkv.resp.writer import OK, bulk, integer
from respkv.transport.steps import Step, Steps, Write

FLUSHED_PER_WRITE = 500


@command(
    "KEYS pattern:pattern",
    flags="readonly",
    group="generic",
    categories="dangerous",
    tips="nondeterministic_output_order request_policy:all_shards",
    lists_keys=True,
    covers_cluster=True,
)
def keys(request: Request) -> Steps:
    """Searches the whole database for names that fit a glob, in one reply. SCAN does that in pages."""
    context, partitions = request.context, partitions_in_scope(request)
    yield from pass_barrier(request, partitions)
    walk = Walk(request, pattern=parse_pattern(request.words[1]))
    size_max = context.settings.client_output_buffer_limit.normal.hard_bytes
    count = size = 0
    parts: list[bytes] = []

    def add(found: list[bytes]) -> None:
        nonlocal count, size
        parts.append(b"".join(map(bulk, map(shown, found))))
        count, size = count + len(found), size + len(parts[-1])
        if 0 < size_max < size:
            raise OverloadedError("the reply would be longer than client-output-buffer-limit allows; use SCAN")

    index = first_hash = 0
    while index < len(partitions):
        piece = yield from walk.list_at_once(
            partitions, partition=partitions[index], first_hash=first_hash, limit=SPAN_ROWS_MAX
        )
        if piece is None:
            break
        add(piece.keys)
        index, first_hash = bisect_left(partitions, piece.partition) + (piece.next_hash is None), piece.next_hash or 0
    pending = dict.fromkeys(partitions[index:], 0)
    if pending:
        pending[partitions[index]] = first_hash
    while pending:
        add([key for each in (yield from walk.next_pieces(pending)) for key in each.keys])
    return b"*%d\r\n" % count + b"".join(parts)


@command(
    f"SCAN cursor:integer {SCAN_OPTIONS} [TYPE type]",
    flags="readonly",
    group="generic",
    since="2.8.0",
    tips="nondeterministic_output request_policy:special response_policy:special",
    lists_keys=True,
    covers_cluster=True,
)
def scan(request: Request) -> Steps:
    """Lists the keys of a database page by page. Any node can continue from the cursor, which is 0 at the end.

    The cursor stands for a position: the partition within the database, and the first bits of the hash in it.
    """
    context = request.context
    start = parse_position(request.words[1], context.upgrades)
    pattern, wanted_count, kind = parse_scan(request.words[2:])
    hash_bits = CURSOR_BITS - (context.cluster.ring.size.bit_length() - 1)
    base = context.store.layout.partitions_behind(request.prefix).start
    first, prefix = base + (start >> hash_bits), start & (1 << hash_bits) - 1
    walk = Walk(request, pattern=pattern, kind=kind)
    page = Page(
        walk,
        partitions_in_scope(request),
        partition=first,
        first_hash=prefix << 64 - hash_bits,
        pass_barrier=partial(pass_barrier, request),
    )
    yield from page.read(wanted_count)
    end = 0
    if position := page.position():
        number, first_hash = position
        end = number - base << hash_bits | first_hash >> 64 - hash_bits
    return scan_reply(cursor_of(end, context.upgrades, start=start), page.names)


@command(
    "DBSIZE",
    flags="readonly fast",
    group="server",
    waits=True,
    categories="keyspace",
    tips="request_policy:all_shards response_policy:agg_sum",
    lists_keys=True,
    covers_cluster=True,
)
def dbsize(request: Request) -> Steps:
    """Counts the keys that the selected database has in the cluster, each once however many replicas it has."""
    partitions = partitions_in_scope(request)
    yield from pass_barrier(request, partitions)
    return integer((yield from count_keys(Walk(request), partitions)))


@command(
    "RANDOMKEY",
    flags="readonly",
    group="generic",
    tips="nondeterministic_output request_policy:all_shards response_policy:special",
    lists_keys=True,
    covers_cluster=True,
)
def randomkey(request: Request) -> Steps:
    """Picks one of the selected database's keys by chance. The reply is nil if it has none."""
    walk, rng, partitions = Walk(request), request.context.rng, partitions_in_scope(request)
    yield from pass_barrier(request, partitions)
    if found := (yield from _sample_by_own_sizes(walk, partitions)):
        return bulk(shown(rng.choice(found)))
    sizes = yield from estimate_sizes(walk, partitions)
    weights = dict(compress(sizes.items(), sizes.values()))
    if not weights:
        return request.nil
    (first,) = rng.choices(list(weights), weights=list(weights.values()))
    if found := (yield from _sample(walk, partitions, first, size=weights[first])):
        return bulk(shown(rng.choice(found)))
    # The keys may be deleted or expired. Then go on through all partitions, in growing steps.
    pending = dict.fromkeys([first, *rng.sample(list(weights), len(weights))], 0)
    limit = RANDOM_ROWS
    while not found and pending:
        found = [key for piece in (yield from walk.next_pieces(pending, limit=limit)) for key in piece.keys]
        limit = min(2 * limit, PIECE_ROWS_MAX)
    return bulk(shown(rng.choice(found))) if found else request.nil


def _sample_by_own_sizes(walk: Walk, partitions: Sequence[int]) -> Generator[Step, Any, list[bytes]]:
    """Return some keys of a random partition, if this node is a replica of all and so need not ask for their sizes."""
    context, route = walk.context, walk.only_route(partitions)
    if route is None or not route.local_confirms or context.store.residency.has_uncounted(partitions):
        return []
    sizes = context.store.key_counts.sizes_of(range(partitions[0], partitions[-1] + 1))
    if not sizes.total or context.me in context.live.behind():
        return []
    (chosen,) = context.rng.choices(partitions, cum_weights=sizes.cumulative())
    return (yield from _sample(walk, partitions, chosen, size=sizes.counts[chosen - partitions[0]]))


def _sample(walk: Walk, database: Sequence[int], partition: int, *, size: float) -> Generator[Step, Any, list[bytes]]:
    """Return the keys among a few rows at a random place of a partition with about `size` keys."""
    if size <= RANDOM_ROWS:
        piece = yield from walk.piece_of(database, partition=partition, first_hash=0, limit=2 * RANDOM_ROWS)
        # If tombstones have filled the piece, the keys behind it need a chance as well.
        if piece and piece.next_hash is None:
            return piece.keys
    # The random hash may be behind the last key.
    for first_hash in (walk.context.rng.getrandbits(64), 0):
        piece = yield from walk.piece_of(database, partition=partition, first_hash=first_hash, limit=RANDOM_ROWS)
        if piece and piece.keys:
            return piece.keys
    return []


at_leader("KEYS")(on_leader.keys)
at_leader("SCAN")(on_leader.scan)
at_leader("DBSIZE")(on_leader.dbsize)
at_leader("RANDOMKEY")(on_leader.randomkey)

_flush_command = partial(
    command,
    flags="write",
    group="server",
    categories="dangerous keyspace",
    tips="request_policy:all_shards response_policy:all_succeeded",
    covers_cluster=True,
    audited=True,
)


@_flush_command("FLUSHALL [ASYNC | SYNC]", uses_all=True)
def flushall(request: Request) -> Steps:
    """Empties every database in the whole cluster. Nodes that are down follow when they return."""
    has_databases = yield from request.context.upgrades.learn(formats.DATABASES)
    return (yield from _flush(request, range(DATABASES if has_databases else 1)))


@_flush_command("FLUSHDB [ASYNC | SYNC]", lists_keys=True, in_script=on_leader.flushdb, further_keys=on_leader.all_keys)
def flushdb(request: Request) -> Steps:
    """Empties the selected database in the whole cluster. Nodes that are down follow when they return."""
    return _flush(request, [database_of(request.prefix)])


def _flush(request: Request, databases: Sequence[int]) -> Steps:
    parse_mode(request.words[1:], (b"SYNC", b"ASYNC"))
    catalog = request.context.indexing.catalog
    before = catalog.entries_in(databases)
    reply = yield from _flush_keys(request, databases)
    # A flush stamp has removed the indexes of its database already.
    left = [(entry.database, entry.name) for entry in catalog.entries_in(databases) if entry in before]
    return (yield from catalog.drop(left)) if reply == OK else reply


def _flush_keys(request: Request, databases: Sequence[int]) -> Steps:
    cluster = request.context.cluster
    databases = yield from _empty_linearizable(request, databases)
    pending = dict.fromkeys(distributed_in_scope(request), 0)
    if 0 in databases and cluster.is_distributed and len(pending) < cluster.ring.size:
        # A flush stamp removes everything. To remove a part of the keys, delete each of them.
        request.context.archiving.note_flush(0)
        walk = Walk(request)
        while pending:
            pieces = yield from walk.next_pieces(pending, limit=FLUSHED_PER_WRITE)
            found = [key for piece in pieces for key in piece.keys]
            if found:
                yield Write([(key, request.tombstone()) for key in found])
        databases = yield from _empty_linearizable(request, databases[1:])
    if not databases:
        return OK
    yield from end_totals(request.context.coordinator, databases)
    _check_client(request)
    return (yield from cluster.flush(databases))


def _check_client(request: Request) -> None:
    """A flush gets its stamp only now. For a stale client, it would remove what it has written since."""
    if not request.connection.state.may_finish_commands:
        raise QuorumTimeoutError("this node was cut off during the flush", outcome=Outcome.MAY_HAVE_TAKEN_EFFECT)


def _empty_linearizable(request: Request, databases: Sequence[int]) -> Generator[Step, Any, Sequence[int]]:
    """Empty the databases that are linearizable, or become so meanwhile. Returns the others."""
    while found := [database for database in databases if database in request.context.cluster.ring.linearizable]:
        yield from _delete_all(request, request.context.prefix_for(found[0]))
        databases = [other for other in databases if other != found[0]]
    return databases


def _delete_all(request: Request, prefix: bytes) -> Generator[Step, Any]:
    """Delete the keys of a linearizable database through its leader. A flush stamp is no decided write."""
    layout = request.context.store.layout
    partitions = layout.partitions_behind(prefix) if is_single_leader(prefix) else distributed_in_scope(request)
    yield from pass_barrier(request, partitions)
    request.context.archiving.note_flush(database_of(prefix))
    walk, pending = Walk(request), dict.fromkeys(partitions, 0)
    while pending:
        pieces = yield from walk.next_pieces(pending, limit=FLUSHED_PER_WRITE)
        deletions: dict[int, list[bytes]] = {}
        for key in [key for piece in pieces for key in piece.keys if key.startswith(prefix)]:
            deletions.setdefault(layout.home_of(key), [b"DEL"]).append(key)
        if deletions:
            yield from _delete_piece(list(deletions.values()))
    yield from pass_barrier(request, partitions)


def _delete_piece(deletions: list[list[bytes]]) -> Generator[Step, Any]:
    """A deletion that times out takes effect wholly or not at all, but the flush does not."""
    try:
        yield from lead_or_raise(deletions)
    except ClientError as error:
        if may_have_effect(error.reply()):
            raise error_from(in_part(error.reply())) from None
        raise


def pass_barrier(request: Request, partitions: Iterable[int]) -> Generator[Step, Any]:
    """Bring the last writes of linearizable partitions into the stores of their replicas, which list the keys."""
    ring = request.context.cluster.ring
    if not ring.linearizable:
        return
    if isinstance(partitions, range) and partitions:
        # The groups of a database have consecutive partitions and consecutive numbers.
        groups = set(range(ring.group_of(partitions[0]), ring.group_of(partitions[-1]) + 1))
    else:
        groups = set(map(ring.group_of, partitions))
    if barriers := [[BARRIER, key_of_group(group)] for group in ring.deciding if group in groups]:
        yield from lead_or_raise(barriers)
