"""The subcommands of CLUSTER about the keys in hash slots. They list the client's database, as SCAN does."""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator, Sequence
from functools import partial
from typing import Any

from respkv.commands.keys.partition_walk import Walk, partitions_in_scope
from respkv.commands.keys.scan import pass_barrier
from respkv.commands.shared.options import parse_options
from respkv.databases import is_single_leader, shown
from respkv.engine.context import Request
from respkv.engine.declare import command
from respkv.engine.table import wrong_subcommand
from respkv.errors import ClientError, OverloadedError, SyntaxProblemError
from respkv.placement.slots import SLOT_COUNT, key_slot
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import bulks, encode, integer
from respkv.transport.steps import Step, Steps

LIMIT_DEFAULT = 16
"""How many slots CLUSTER SLOT-STATS ORDERBY returns."""


def _partition_of(request: Request, slot: int) -> int:
    """Return the partition of a slot in the distributed database."""
    return slot * request.context.store.layout.ring_size // SLOT_COUNT


def _begin(request: Request, slots: Sequence[int]) -> Generator[Step, Any, dict[int, int]]:
    """Return where a walk for these slots begins. A single-leader database does not divide its keys by slots."""
    has_slots = not is_single_leader(request.prefix)
    partitions = [_partition_of(request, slot) for slot in slots] if has_slots else partitions_in_scope(request)
    yield from pass_barrier(request, partitions)
    return dict.fromkeys(partitions, 0)


def _next_names(walk: Walk, pending: dict[int, int]) -> Generator[Step, Any, list[bytes]]:
    return [shown(key) for piece in (yield from walk.next_pieces(pending)) for key in piece.keys]


def _count(request: Request, slots: Sequence[int]) -> Generator[Step, Any, Counter[int]]:
    """Return the number of keys in these slots, and in others of the same partitions."""
    walk, pending = Walk(request), (yield from _begin(request, slots))
    counts: Counter[int] = Counter()
    while pending:
        counts.update(map(key_slot, (yield from _next_names(walk, pending))))
    return counts


@command("CLUSTER|COUNTKEYSINSLOT slot:integer", flags="stale", since="3.0.0", uses_selected=True)
def cluster_countkeysinslot(request: Request) -> Steps:
    """Counts by a scan how many keys of the selected database fall into a slot, whichever nodes hold it."""
    slot = parse_integer(request.words[2])
    if not 0 <= slot < SLOT_COUNT:
        raise ClientError("Invalid slot")
    return integer((yield from _count(request, [slot]))[slot])


@command(
    "CLUSTER|GETKEYSINSLOT slot:integer count:integer",
    flags="stale",
    since="3.0.0",
    tips="nondeterministic_output",
    uses_selected=True,
)
def cluster_getkeysinslot(request: Request) -> Steps:
    """Scans the selected database for up to count keys of a slot, whichever nodes hold it."""
    slot, count = map(parse_integer, request.words[2:])
    if not 0 <= slot < SLOT_COUNT or count < 0:
        raise ClientError("Invalid slot or number of keys")
    walk, pending, size = Walk(request), (yield from _begin(request, [slot])), 0
    found: list[bytes] = []
    while pending and len(found) < count:
        names = [name for name in (yield from _next_names(walk, pending)) if key_slot(name) == slot]
        found += names[: count - len(found)]
        size += len(bulks(names))
        if 0 < request.context.settings.client_output_buffer_limit.normal.hard_bytes < size:
            raise OverloadedError("the reply would be longer than client-output-buffer-limit allows; use SCAN")
    return bulks(found)


def _parse_between(word: bytes, *, least: int, most: int, text: str) -> int:
    number = parse_integer(word, text)
    if not least <= number <= most:
        raise ClientError(text)
    return number


_parse_slot = partial(_parse_between, least=0, most=SLOT_COUNT - 1, text="Invalid or out of range slot")
_parse_limit = partial(
    _parse_between,
    least=1,
    most=SLOT_COUNT,
    text=f"Limit has to lie in between 1 and {SLOT_COUNT} (maximum number of slots).",
)


@command(
    "CLUSTER|SLOT-STATS <SLOTSRANGE (start-slot:integer end-slot:integer) "
    "| ORDERBY (metric [LIMIT limit:integer] [ASC | DESC])>",
    arity=-4,
    flags="loading stale",
    since="8.2.0",
    tips="nondeterministic_output request_policy:all_shards",
    covers_cluster=True,
    uses_selected=True,
)
def cluster_slot_stats(request: Request) -> Steps:
    """Returns the number of keys in a range of hash slots, or in those with the most or the fewest keys."""
    form, *arguments = request.words[2:]
    first, last, order = 0, SLOT_COUNT - 1, None
    if form.upper() == b"SLOTSRANGE" and len(arguments) == 2:
        first, last = map(_parse_slot, arguments)
        if first > last:
            raise ClientError(f"Start slot number {first} is greater than end slot number {last}")
    elif form.upper() == b"ORDERBY":
        if arguments[0].upper() != b"KEY-COUNT":
            raise ClientError("Unrecognized sort metric for ORDERBY.")
        order = parse_options(arguments[1:], {b"LIMIT": _parse_limit, b"ASC": None, b"DESC": None})
        if b"ASC" in order and b"DESC" in order:
            raise SyntaxProblemError
    else:
        raise wrong_subcommand(request.words)
    scope = set(partitions_in_scope(request))
    slots = [
        slot
        for slot in range(first, last + 1)
        if is_single_leader(request.prefix) or _partition_of(request, slot) in scope
    ]
    counts = yield from _count(request, slots)
    if order is not None:
        slots = sorted(slots, key=counts.__getitem__, reverse=b"ASC" not in order)[: order.get(b"LIMIT", LIMIT_DEFAULT)]
    return encode([[slot, {"key-count": counts[slot]}] for slot in slots], request.resp)
