"""Finds the databases of a source that hold keys, and checks that the cluster can take them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final

import msgspec
from redis.exceptions import NoPermissionError

from respkv import formats
from respkv.client.connection import explained
from respkv.client.redis_node import REPEATED, RedisNode, is_unknown
from respkv.config.database_directives import AVAILABLE, LINEARIZABLE
from respkv.copying.change_streams import streams_among
from respkv.copying.reporter import Reporter
from respkv.copying.tally import Tally
from respkv.databases import DATABASES
from respkv.errors import RefusedError

PROBED_MAX: Final = 1024
"""How many databases are tried if the user may not run INFO."""
CONSISTENCY_UNKNOWN: Final = (
    "the user may not ask which databases are linearizable. Give it +respkv|status, or +info for nodes after 0.8.0"
)


class _Database(msgspec.Struct):
    number: int
    consistency: str = AVAILABLE


class _Status(msgspec.Struct):
    """The part of RESPKV STATUS that has the consistency of the databases."""

    databases: list[_Database] = []


def find_databases(nodes: Iterable[RedisNode], reporter: Reporter, tally: Tally | None = None) -> dict[int, int] | None:
    """Return the number of keys in each database that has some, or None if the servers do not tell.

    Change streams are not counted, but noted in `tally`.
    """
    counts: Counter[int] = Counter()
    for node in nodes:
        found = databases_of(node, warn=reporter.complain)
        if found is None:
            return None
        for number in +Counter(found):
            streams = streams_among(node, database=number)
            found[number] -= len(streams)
            if tally is not None:
                tally.skip_streams(streams)
        counts += +Counter(found)
    return dict(sorted(counts.items()))


def databases_with_keys(cluster: RedisNode) -> list[int] | None:
    """Return the databases that have keys, or None if the server does not tell. It gives no warnings."""
    numbers: set[int] = set()
    for part in cluster.parts():
        counts = databases_of(part, warn=lambda _: None)
        if counts is None:
            return None
        numbers |= {number for number, count in counts.items() if count}
    return sorted(numbers)


def databases_of(node: RedisNode, *, warn: Callable[[str], None]) -> dict[int, int] | None:
    """Return the numbers of keys on one server, or None if it does not tell. Those of respkv include zeros."""
    fields = node.info()
    if fields and "respkv_version" not in fields:
        return counts_in(fields)
    if fields and not formats.DATABASES.is_in(int(fields.get("respkv_format", formats.BASE))):
        # SELECT would switch the format, after which the cluster cannot be downgraded.
        return {0: node.demand(b"DBSIZE")}
    counts: dict[int, int] = {}
    for number in range(PROBED_MAX):
        selected, count, _ = node.ask([b"SELECT", number], [b"DBSIZE"], [b"SELECT", 0], together=3)
        if isinstance(selected, NoPermissionError) or is_unknown(selected) or isinstance(count, NoPermissionError):
            return None
        if isinstance(selected, Exception):
            if "respkv_version" in fields and number < DATABASES:
                _check_hidden(node, counts_in(fields), selectable_count=number, warn=warn)
            return counts
        if isinstance(count, Exception) and str(count).startswith(REPEATED):
            raise RefusedError(f"database {number} cannot be read: {node.address} answered: {count}")
        counts[number] = node.checked(count)
    return None


def counts_in(info: dict[str, str], field: str = "keys") -> dict[int, int]:
    """Return the numbers of `keys` or `expires` in INFO keyspace. On respkv, they count the copies of one node."""
    lines = {name[2:]: text for name, text in info.items() if name[:2] == "db" and name[2:].isdigit()}
    return {int(number): int(text.partition(f"{field}=")[2].partition(",")[0]) for number, text in lines.items()}


def _check_hidden(
    node: RedisNode, listed: dict[int, int], *, selectable_count: int, warn: Callable[[str], None]
) -> None:
    """Refuse a node that has keys in databases beyond its `databases` directive. Otherwise warn: other nodes may."""
    limit = f"the configuration of {node.address} says `databases {selectable_count}`"
    if hidden := [number for number, count in listed.items() if number >= selectable_count and count]:
        raise RefusedError(f"database {hidden[0]} has keys, but {limit}. Remove that line, or use another node")
    warn(f"warning: {limit}, so keys that clients of other nodes keep in further databases are left out")


def find_linearizable(cluster: RedisNode) -> set[int] | None:
    """Return the linearizable databases, or None if the user may not ask."""
    (reply,) = cluster.ask([b"CONFIG", b"GET", b"db*-consistency"])
    if not isinstance(reply, list):
        return _linearizable_in_status(cluster)
    kinds = dict(zip(reply[::2], reply[1::2], strict=True))
    return {number for number in range(DATABASES) if kinds.get(b"db%d-consistency" % number) == b"linearizable"}


def _linearizable_in_status(cluster: RedisNode) -> set[int] | None:
    """RESPKV STATUS is not in @admin, so most users without CONFIG may run it."""
    (reply,) = cluster.ask([b"RESPKV", b"STATUS"])
    if not isinstance(reply, bytes):
        return _linearizable_in_info(cluster.info())
    with explained(cluster.address):
        status = msgspec.json.decode(reply, type=_Status)
    return {each.number for each in status.databases if each.consistency == LINEARIZABLE}


def _linearizable_in_info(fields: dict[str, str]) -> set[int] | None:
    """A user with only +@read and +info may ask this way. Nodes up to 0.8.0 lack the field."""
    if (numbers := fields.get("respkv_linearizable_databases")) is not None:
        return {int(number) for number in numbers.split(",") if number}
    return set() if fields and "respkv_version" not in fields else None


def show_databases(counts: dict[int, int]) -> str:
    return ", ".join(f"{number} ({count} keys)" for number, count in sorted(counts.items()))


def check_target(
    cluster: RedisNode, numbers: Iterable[int], *, advice: str, outcome: str = "nothing was written"
) -> None:
    """Raise RefusedError unless the cluster has all these databases. `advice` says how to copy one into another."""
    for number in sorted(set(numbers) - {0}, reverse=True):
        if number >= DATABASES:
            reason = f"respkv has the databases 0 to {DATABASES - 1}"
        else:
            selected, _ = cluster.ask([b"SELECT", number], [b"SELECT", 0], together=2)
            if not isinstance(selected, Exception):
                continue
            reason = f"{cluster.address} answered to SELECT: {str(selected).rstrip('.')}"
        raise RefusedError(f"{outcome}, because database {number} cannot be used: {reason}. {advice}")
