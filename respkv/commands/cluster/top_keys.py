"""RESPKV HOT and RESPKV LARGE: ask all nodes for their hottest or largest keys, and merge the answers.

`node.peers.top_keys` answers. Each node applies the permissions of the user before it ranks its keys.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

import msgspec

from respkv.commands.cluster.members import find_node, members_by_id, ports_for, why_unanswered
from respkv.commands.cluster.top_reports import (
    COUNT_DEFAULT,
    COUNT_MAX,
    SECONDS_DEFAULT,
    SECONDS_MAX,
    Gap,
    Hot,
    HotKey,
    Large,
    LargeKey,
)
from respkv.commands.shared.options import Options, Parsers, parse_options
from respkv.config.founders import host_and_port
from respkv.config.quoting import printable
from respkv.databases import database_of, shown
from respkv.engine.context import Context, Request
from respkv.engine.declare import command
from respkv.errors import ClientError, PeerProtocolError
from respkv.ids import NodeId
from respkv.keyspace.heat import NAME_BYTES_MAX, Counter
from respkv.placement.ring import Placement
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import bulk
from respkv.transport.rpc_methods import Answers, RpcMethod, packed
from respkv.transport.steps import Steps


class Scope(msgspec.Struct, array_like=True):
    """Which keys a request is about."""

    permissions: bytes | None
    """`User.permissions` of a restricted user."""
    database: int | None
    node: NodeId | None
    """Only keys of which this node is a replica."""


class HotRequest(msgspec.Struct, array_like=True):
    """Count uses for some time."""

    scope: Scope
    seconds: int


class HotAnswer(msgspec.Struct, array_like=True):
    """What a node has counted."""

    counters: list[Counter]
    total: int
    milliseconds: int


class Measured(msgspec.Struct, array_like=True):
    """A large key on one node."""

    name: bytes
    """The `short_name` of the stored key."""
    partition: int
    type: str
    value_bytes: int
    elements: int


class LargeAnswer(msgspec.Struct, array_like=True):
    """The largest keys of which a node is a replica."""

    keys: list[Measured]
    missed_bytes: int
    missed_elements: int
    """Keys up to these sizes may be missing."""
    gap: str
    """Why keys of any size may be missing, or empty."""


HOT_KEYS: Final = RpcMethod("hot-keys", argument=packed(HotRequest), answer=packed(HotAnswer))
LARGE_KEYS: Final = RpcMethod("large-keys", argument=packed(Scope), answer=packed(LargeAnswer))
_FLAGS: Final = "loading stale"
_OPTIONS: Final = "[COUNT count:integer] [DB database:integer] [NODE node]"


def _databases(words: list[bytes]) -> list[bytes]:
    return [words[place + 1] for place in range(2, len(words) - 1, 2) if words[place].upper() == b"DB"]


@command(f"RESPKV|HOT [SECONDS seconds:integer] {_OPTIONS}", flags=f"{_FLAGS} skip_slowlog", names_databases=_databases)
def respkv_hot(request: Request) -> Steps:
    """Counts for some seconds, and returns as JSON the keys of the cluster that were read and written most often."""
    context = request.context
    options = _options(request, {b"SECONDS": partial(_number, "SECONDS", SECONDS_MAX)})
    seconds = options.get(b"SECONDS", SECONDS_DEFAULT)
    replies = yield from HOT_KEYS.ask(
        _reachable(context),
        HotRequest(_scope(request, options), seconds),
        timeout_s=seconds + context.coordinator.request_timeout_s,
        check=lambda answer: _check_partitions(context, answer.counters),
    )
    answers, gaps = replies.good, _gaps(context, replies)
    rates: dict[tuple[bytes, int], list[float]] = {}
    total_per_s = 0.0
    for answer in answers.values():
        per_s = 1000 / max(answer.milliseconds, 1)
        total_per_s += answer.total * per_s
        for counter in answer.counters:
            rate = rates.setdefault((counter.name, counter.partition), [0.0, 0.0])
            rate[0] += counter.reads * per_s
            rate[1] += counter.writes * per_s
    ranked = sorted(rates.items(), key=lambda item: (-sum(item[1]), item[0]))[: options.get(b"COUNT", COUNT_DEFAULT)]
    keys = [
        HotKey(**_listed(context, *key), reads_per_s=round(reads, 2), writes_per_s=round(writes, 2))
        for key, (reads, writes) in ranked
    ]
    report = Hot(
        is_partial=bool(gaps),
        gaps=gaps,
        addresses=_addresses(request),
        seconds=seconds,
        total_per_s=round(total_per_s, 2),
        keys=keys,
    )
    return bulk(msgspec.json.encode(report))


@command(f"RESPKV|LARGE {_OPTIONS}", flags=_FLAGS, names_databases=_databases)
def respkv_large(request: Request) -> Steps:
    """Returns as JSON the keys of the cluster that have the most bytes, and those that have the most elements."""
    context, options = request.context, _options(request, {})
    scope, count = _scope(request, options), options.get(b"COUNT", COUNT_DEFAULT)
    replies = yield from LARGE_KEYS.ask(
        _reachable(context), scope, check=lambda answer: _check_partitions(context, answer.keys)
    )
    answers, gaps = replies.good, _gaps(context, replies)
    gaps += [Gap(node, answer.gap) for node, answer in answers.items() if answer.gap]
    complete = {node for node, answer in answers.items() if not answer.gap}
    found = _from_best_replicas(context, answers, complete)
    by_bytes = sorted(found, key=lambda each: (-each.value_bytes, each.name))[:count]
    by_elements = sorted([each for each in found if each.elements], key=lambda each: (-each.elements, each.name))[
        :count
    ]
    missed_bytes = max([answer.missed_bytes for answer in answers.values()], default=0)
    missed_elements = max([answer.missed_elements for answer in answers.values()], default=0)
    report = Large(
        is_partial=not _is_covered(context, scope, complete),
        gaps=gaps,
        addresses=_addresses(request),
        by_bytes=[_large_key(context, each) for each in by_bytes],
        by_elements=[_large_key(context, each) for each in by_elements],
        unlisted_bytes_max=_unlisted(missed_bytes, [each.value_bytes for each in by_bytes], count),
        unlisted_elements_max=_unlisted(missed_elements, [each.elements for each in by_elements], count),
    )
    return bulk(msgspec.json.encode(report))


def _options(request: Request, further: Parsers) -> Options:
    parsers: Parsers = {
        b"COUNT": partial(_number, "COUNT", COUNT_MAX),
        b"DB": request.context.parse_database,
        b"NODE": partial(find_node, request.context),
    }
    return parse_options(request.words[2:], parsers | further)


def _number(name: str, highest: int, word: bytes) -> int:
    number = parse_integer(word)
    if not 1 <= number <= highest:
        raise ClientError(f"{name} must be between 1 and {highest}")
    return number


def _scope(request: Request, options: Options) -> Scope:
    client = request.connection
    return Scope(client.user.permissions() if client.is_restricted else None, options.get(b"DB"), options.get(b"NODE"))


def _reachable(context: Context) -> list[NodeId]:
    return sorted({context.me, *(members_by_id(context).keys() & context.live.usable())})


def _check_partitions(context: Context, keys: list[Counter] | list[Measured]) -> None:
    if not all(0 <= each.partition < context.store.layout.count for each in keys):
        raise PeerProtocolError("names a partition that does not exist")


def _gaps[T](context: Context, replies: Answers[T]) -> list[Gap]:
    """Return which members have given no answer, and why."""
    nodes = dict.fromkeys([*members_by_id(context), *replies.nodes])
    return [Gap(node, why_unanswered(node, replies)) for node in nodes if node not in replies.good]


def _replicas(context: Context, partition: int) -> list[NodeId]:
    """Return the replicas of a partition: its leader, those of this region, and then the others."""
    table = context.coordinator.table
    stored = table.whole.placements[partition].stored
    return sorted(stored, key=lambda node: (node != table.first_live[partition], node in table.far_members))


def _from_best_replicas(
    context: Context, answers: Mapping[NodeId, LargeAnswer], complete: set[NodeId]
) -> list[Measured]:
    """Take the keys of each partition from one replica, so that one which has missed a deletion is not heard.

    If no replica of a partition has a complete answer, take what any of them has.
    """
    behind = context.live.behind()
    found: dict[bytes, Measured] = {}
    for node, answer in answers.items():
        for each in answer.keys:
            able = [replica for replica in _replicas(context, each.partition) if replica in complete]
            if node == min(able, key=behind.__contains__, default=node):
                found[each.name] = each
    return list(found.values())


def _is_covered(context: Context, scope: Scope, complete: set[NodeId]) -> bool:
    """Return whether each partition of a scope has a replica with a complete answer."""
    table = context.coordinator.table
    return context.cluster.is_bootstrapped and all(
        not complete.isdisjoint(placement.counting)
        for database, placement in context.cached("placements by database", table, partial(_placements, context))
        if placement.stored and scope.database in {None, database} and scope.node in {None, *placement.stored}
    )


def _placements(context: Context) -> set[tuple[int, Placement]]:
    """Return each database with each of its different placements."""
    layout, placements = context.store.layout, context.coordinator.table.whole.placements
    return {(layout.database(home), placements[home]) for home in set(map(layout.home, range(layout.count)))}


def _unlisted(missed: int, listed: list[int], count: int) -> int:
    """Return the size of the largest key that nodes may have forgotten, or 0 if it would not be in the list."""
    return missed if len(listed) < count or listed[-1] < missed else 0


def _listed(context: Context, name: bytes, partition: int) -> dict[str, Any]:
    """Return the fields of `ListedKey`."""
    escaped = shown(name[:NAME_BYTES_MAX]).replace(b"\\", b"\\\\").replace(b'"', b'\\"')
    return {
        "key": printable(escaped),
        "is_cut": len(name) > NAME_BYTES_MAX,
        "database": database_of(name),
        "nodes": _replicas(context, partition),
    }


def _large_key(context: Context, key: Measured) -> LargeKey:
    fields = _listed(context, key.name, key.partition)
    return LargeKey(**fields, type=key.type, bytes=key.value_bytes, elements=key.elements or None)


def _addresses(request: Request) -> dict[str, str]:
    members = members_by_id(request.context)
    return {node: host_and_port(members[node].address.host, port) for node, port in ports_for(request, members).items()}
