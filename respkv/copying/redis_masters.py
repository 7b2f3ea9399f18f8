"""Finds the servers that hold all keys together, and reads them: one server, or the masters of a Redis Cluster.

`Masters` starts from one address, and finds out which master has which slots, so that an import reads every key.

Rule: A slot that is being migrated is read on the node that it leaves, and then on the node that receives it. In the
other order, a key that moves in between would be found on neither. Migrations that begin or end during the reading
cannot be followed, and are reported.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import groupby
from typing import Any, Final, NamedTuple

from redis.exceptions import NoPermissionError

from respkv.client.connection import UnreachableError, pairs_of
from respkv.client.redis_node import RedisNode
from respkv.copying.change_streams import streams_among
from respkv.copying.redis_source import AnyItem, KeyReader
from respkv.copying.tally import Tally
from respkv.errors import RefusedError
from respkv.placement.slots import SLOT_COUNT

RANGES_SHOWN_MAX: Final = 10
_GONE: Final = frozenset(("fail", "noaddr", "handshake"))
_MIGRATION: Final = re.compile(r"\[(\d+)-([<>])-")


class Claim(NamedTuple):
    """The slots of a master. Only the master itself knows of its migrations."""

    owned: frozenset[int]
    leaving: frozenset[int] = frozenset()
    arriving: frozenset[int] = frozenset()


class _Line(NamedTuple):
    """A node in the reply to CLUSTER NODES."""

    id: str
    host: str
    port: int
    flags: frozenset[str]
    claim: Claim


class Masters:
    """The servers behind an address."""

    def __init__(self, first: RedisNode, *, is_whole: bool = False) -> None:
        """`is_whole` says that the first server is known to answer for all keys."""
        self._is_divided = not is_whole and _is_divided(first)
        self._claims = _find_masters(first) if self._is_divided else {}
        self.nodes = list(self._claims) or [first]
        lines = _lines_of(first) if self._claims else []
        self._master_ids = _master_ids(lines)
        self.addresses = [first.address.at(line.host or first.address.host, line.port) for line in lines if line.port]
        """The addresses of all nodes of a cluster, including replicas."""
        self.knows_migrations = bool(lines) or not self._is_divided

    def is_current(self) -> bool:
        """Return whether the same masters answer, and their slots are as they were."""
        for node, claim in self._claims.items():
            try:
                lines = _lines_of(node)
            except UnreachableError:
                return False
            if [line.claim for line in lines if {"myself", "master"} <= line.flags] != [claim]:
                return False
            if not _master_ids(lines) <= self._master_ids:
                return False
        return True

    def found_again(self, first: RedisNode, *, called: str) -> Masters:
        """Return the present masters of a cluster. If `first` does not name them, its other nodes are asked."""
        problems: list[Exception] = []
        for address in (first.address, *self.addresses):
            try:
                masters = Masters(RedisNode(address))
                if masters.addresses and masters.knows_migrations:
                    return masters
            except (UnreachableError, RefusedError) as error:
                problems.append(error)
        raise UnreachableError(str(problems[0]) if problems else f"no node of {called} names its masters")

    def routes(self) -> tuple[dict[int, RedisNode], dict[int, RedisNode]]:
        """Return the master of each slot, and the receiver of each that is moving. A single server has neither.

        The masters were asked one after the other, so a slot that moved in between may be missing.
        """
        claims = self._claims.items()
        # At the end of a migration the receiver already owns the slot, and the other master still claims it.
        owners = {slot: node for node, claim in claims for slot in claim.leaving}
        owners |= {slot: node for node, claim in claims for slot in claim.owned - claim.leaving}
        return owners, {slot: node for node, claim in claims for slot in claim.arriving}

    def count(self) -> int:
        """Return the number of keys, without change streams."""
        streams = streams_among(self.nodes[0])
        return max(sum(int(node.demand(b"DBSIZE")) for node in self.nodes) - len(streams), 0)

    def read(self, match: str | None, tally: Tally, *, expiry: bytes, bitmaps: bytes = b"") -> Iterator[list[AnyItem]]:
        """Yield all keys but change streams, in batches. If some may be missing, the tally says so afterwards."""
        for node in self.nodes:
            yield from KeyReader(node, tally, expiry=expiry, bitmaps=bitmaps).read(
                match, self._claims[node].owned if self._claims else None, find_streams=partial(streams_among, node)
            )
        for node, claim in self._claims.items():
            if claim.arriving:
                asking = RedisNode(node.address, is_asking=True)
                yield from KeyReader(asking, tally, expiry=expiry, bitmaps=bitmaps).read(match, claim.arriving)
        if self._claims:
            self._check_slots(tally)
        elif self._is_divided:
            advice = (
                "Give it +cluster|slots and +cluster|nodes; on respkv with `scan-scope cluster`, "
                "+command|info is enough"
            )
            tally.fail_in_part(b"keys of other nodes, if any", f"the user may not ask where they are. {advice}")

    def _check_slots(self, tally: Tally) -> None:
        """Report the slots that did not have exactly one master during the whole copy."""
        claims = self._claims.values()
        owners = Counter(slot for claim in claims for slot in claim.owned)
        unsure = {slot for slot in range(SLOT_COUNT) if owners[slot] != 1}
        unsure |= {slot for claim in claims for slot in claim.leaving} - {
            slot for claim in claims for slot in claim.arriving
        }
        for node, before in self._claims.items():
            own = _own_line(node)
            if own is None:
                tally.fail(
                    b"keys of slots that are moving, if any",
                    "the user may not run CLUSTER NODES. Give it +cluster|nodes",
                )
                return
            unsure.update(*[earlier ^ later for earlier, later in zip(before, own.claim, strict=True)])
        if unsure:
            reason = "they have moved meanwhile, or have no master. Run again when the slots stay where they are"
            tally.fail(f"perhaps keys of the slots {show_slots(unsure)}".encode(), reason)


def _is_divided(node: RedisNode) -> bool:
    """Return whether SCAN on a server returns only a part of the keys.

    The user may be allowed only some of these commands.
    """
    info, scope, commands = node.ask(
        [b"INFO"], [b"CONFIG", b"GET", b"scan-scope"], [b"COMMAND", b"INFO", b"RESPKV", b"DBSIZE"]
    )
    # Every node of respkv has all keys, unless its `scan-scope` says otherwise. Then it advises clients to send DBSIZE
    # to all nodes. That only concerns database 0, and only with `cluster-enabled yes`.
    if isinstance(scope, list) and scope:
        return scope[1] != b"cluster" and not node.database and _is_cluster(node, info)
    if isinstance(commands, list) and commands and all(commands):
        return b"request_policy:all_shards" in commands[1][7] and not node.database and _is_cluster(node, info)
    return _is_cluster(node, info)


def _is_cluster(node: RedisNode, info: Any) -> bool:
    if isinstance(info, bytes):
        return pairs_of(info).get("cluster_enabled") == "1"
    hello, slots = node.ask([b"HELLO", 2], [b"CLUSTER", b"SLOTS"])
    return isinstance(slots, list) or (isinstance(hello, list) and b"cluster" in hello)


def _find_masters(first: RedisNode) -> dict[RedisNode, Claim]:
    """Connect to all masters, also to those that are receiving their first slot.

    Returns none if the user may not ask for them.
    """
    (ranges,) = first.ask([b"CLUSTER", b"SLOTS"])
    if isinstance(ranges, NoPermissionError):
        return {}
    if isinstance(ranges, Exception) or not ranges:
        raise RefusedError(
            f"{first.address} is a part of a cluster, but does not name its masters: {ranges or 'no slot has one'}"
        )
    places: dict[str, list[tuple[str, int]]] = {}
    owned: dict[str, set[int]] = {}
    for start, end, (endpoint, port, *more), *_ in ranges:
        # Without an endpoint, clients are meant to use the host that they have asked.
        host = first.address.host if endpoint in {None, b"", b"?"} else endpoint.decode("utf-8", "replace")
        master = more[0].decode("utf-8", "replace") if more else f"{host}:{port}"
        places[master] = [(host, port)]
        owned.setdefault(master, set()).update(range(start, end + 1))
    lines = _lines_of(first)
    master_ids = _master_ids(lines)
    for line in lines:
        if line.id in places or line.id in master_ids:
            places.setdefault(line.id, []).append((line.host or first.address.host, line.port))
    if not lines:
        return {
            RedisNode(first.address.at(*found[0])): Claim(frozenset(owned[master]))
            for master, found in sorted(places.items())
        }
    known = {line.id: line for line in lines}
    masters = [
        (first, known[each]) if "myself" in known[each].flags else _reach(first, each, places[each])
        for each in places
        if each in known
    ]
    return {
        node: line.claim
        for node, line in sorted(masters, key=lambda master: (master[0].address.host, master[0].address.port))
    }


def _reach(first: RedisNode, master: str, places: list[tuple[str, int]]) -> tuple[RedisNode, _Line]:
    """Connect to a master at the first of its addresses where that very node answers.

    Behind a load balancer another node may answer.
    """
    problems: list[str] = []
    for place in dict.fromkeys(places):
        node = RedisNode(first.address.at(*place))
        try:
            own = _own_line(node)
        except UnreachableError as error:
            problems.append(str(error))
            continue
        if own and own.id == master:
            return node, own
        problems.append(f"{node.address} does not answer CLUSTER NODES as this node")
    raise UnreachableError(f"cannot reach the master {master}: {'; '.join(problems)}")


def _master_ids(lines: list[_Line]) -> set[str]:
    return {line.id for line in lines if "master" in line.flags and not line.flags & _GONE}


def _own_line(node: RedisNode) -> _Line | None:
    return next((line for line in _lines_of(node) if "myself" in line.flags), None)


def _lines_of(node: RedisNode) -> list[_Line]:
    """Return the nodes that a node knows: none if the user may not ask."""
    reply: Any = node.ask([b"CLUSTER", b"NODES"])[0]
    return (
        [_parse_line(line) for line in reply.decode("utf-8", "replace").splitlines()]
        if isinstance(reply, bytes)
        else []
    )


def _parse_line(line: str) -> _Line:
    words = line.split()
    host, _, port = words[1].partition("@")[0].rpartition(":")
    owned: set[int] = set()
    migrations: dict[str, set[int]] = {">": set(), "<": set()}
    for word in words[8:]:
        if migration := _MIGRATION.match(word):
            migrations[migration[2]].add(int(migration[1]))
        else:
            start, _, end = word.partition("-")
            owned.update(range(int(start), int(end or start) + 1))
    claim = Claim(frozenset(owned), leaving=frozenset(migrations[">"]), arriving=frozenset(migrations["<"]))
    return _Line(words[0], host, int(port), frozenset(words[2].split(",")), claim)


def show_slots(slots: Iterable[int]) -> str:
    runs = [[slot for _, slot in run] for _, run in groupby(enumerate(sorted(slots)), lambda pair: pair[1] - pair[0])]
    shown = " ".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs[:RANGES_SHOWN_MAX])
    return f"{shown} and others" if len(runs) > RANGES_SHOWN_MAX else shown
