"""Asks one replica of each partition of a database. Pure.

Each node indexes only the keys that it holds, so a query has to reach all partitions. `Coverage` chooses the replicas,
and retries with others until every partition has an answer.

Rule 1: Each partition is covered by exactly one accepted answer. A round asks only for the partitions still missing.
Rule 2: The leader is asked first, because it has run every acknowledged write of a hash or a document. Another replica
is asked while the leader lacks hinted writes, or if the leader refuses. Fallbacks and replicas that are still copying
data are never asked.
Rule 3: If a partition gets no answer in time, the query fails. A reply is never partial.
Rule 4: A linearizable database has no hints, so nothing shows which writes another replica has missed. Its leader is
skipped only if it does not answer, lacks the index, or has come back after an absence while another replica is known to
be up to date.
Rule 5: If all replicas lack hinted writes, the query waits briefly for the hints, and then accepts stale answers. Later
queries do not wait again while the replicas stay behind.
Rule 6: A query that release 0.6.0 may answer wrongly carries the option `UPGRADED_ONLY`, which a 0.6.0 node refuses.
Another replica is then asked, except in a linearizable database (rule 4). A query without the option means what
it means in 0.6.0, on all replicas. So the answers to one query have one meaning.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Generator, Sequence
from typing import Any, Final

from msgspec.structs import replace

from respkv.background.local_node import LocalNode
from respkv.coordinator.route_table import RouteTable
from respkv.errors import ClientError, NoQuorumError, QuorumTimeoutError, error_from
from respkv.ids import NodeId
from respkv.search.cluster.catalog import Catalog
from respkv.search.cluster.questions import (
    BEHIND,
    LOADING,
    QUERY_TIMEOUTS,
    STATUS,
    OutdatedError,
    Question,
    pack_partitions,
    unpack_partitions,
)
from respkv.search.results import UPGRADED_ONLY, Upgrade
from respkv.transport.backoff import Backoff
from respkv.transport.rpc_methods import UNKNOWN_RPC, RpcMethod
from respkv.transport.steps import Pause, Step

Assignments = dict[NodeId, bytes]
"""For each node, the partitions to ask it for, packed by `pack_partitions`."""
PATIENCE_TIMEOUTS: Final = 4
"""How long a query keeps retrying, in units of `request-timeout`."""
HINTS_TIMEOUTS: Final = 0.5
"""How long a query waits for hints (rule 5), in units of `request-timeout`."""
PLANS_MAX: Final = 64


def choose(
    table: RouteTable, partitions: Collection[int], *, behind: Collection[NodeId], refused: Sequence[NodeId]
) -> Assignments:
    """Choose a replica for each partition.

    The nodes in `refused` are the last choice. Among them, the one that refused earliest is preferred.

    Raises NoQuorumError if a partition has no live replica.
    """
    chosen: dict[NodeId, list[int]] = {}
    best: dict[tuple[NodeId, Sequence[NodeId]], NodeId | None] = {}
    for partition in partitions:
        key = leader, replicas = table.first_live[partition], table.primaries(partition)
        if key not in best:
            ranked = [
                (refused.index(node) if node in refused else -1, node in behind, node != leader, place, node)
                for place, node in enumerate(replicas)
                if node in table.usable
            ]
            best[key] = min(ranked)[-1] if ranked else None
        if (node := best[key]) is None:
            raise NoQuorumError("no replica of some partitions is up; the answer would be incomplete")
        chosen.setdefault(node, []).append(partition)
    return {node: pack_partitions(assignment) for node, assignment in chosen.items()}


class Coverage:
    """Sends the queries of this node's clients to replicas, and retries until all partitions are covered."""

    def __init__(self, local: LocalNode, catalog: Catalog) -> None:
        self._local = local
        self._catalog = catalog
        self._table: RouteTable | None = None
        self._plans: dict[tuple[range, frozenset[NodeId]], Assignments] = {}
        """A cache of the choices for the first round, valid for `_table`."""
        self._stale_at = {False: -math.inf, True: -math.inf}
        """When a query last accepted stale answers: after waiting for hints (key False), or, in a
        linearizable database, after waiting for an anti-entropy comparison (key True)."""

    def ask[Answer](
        self,
        method: RpcMethod[Question, Answer],
        question: Question,
        partitions: range,
        upgrade: Upgrade = Upgrade.NEEDLESS,
    ) -> Generator[Step, Any, list[Answer]]:
        """Return answers that cover the partitions. Raises ClientError, which is an OutdatedError for rule 6."""
        if upgrade is not Upgrade.NEEDLESS:
            question = replace(question, words=[*question.words, UPGRADED_ONLY])
        local, timeout_s = self._local, self._local.coordinator.request_timeout_s
        give_up_at, backoff = local.turn.now + PATIENCE_TIMEOUTS * timeout_s, Backoff(first_s=0.005, longest_s=0.1)
        answers: list[Answer] = []
        refused: dict[NodeId, ClientError] = {}
        is_linearizable = question.database in local.cluster.ring.linearizable
        assignments = self._first_round(partitions, is_linearizable=is_linearizable)
        waits = method is not STATUS and local.turn.now > self._stale_at[is_linearizable] + timeout_s
        stale_from = local.turn.now + waits * HINTS_TIMEOUTS * timeout_s
        while True:
            epoch, stale = local.table.whole.epoch, refused if local.turn.now >= stale_from else ()
            if method is not STATUS and any(node in stale and refused[node].code == BEHIND for node in assignments):
                self._stale_at[is_linearizable] = local.turn.now
            questions = {
                node: replace(question, epoch=epoch, partitions=assignment, takes_stale=node in stale)
                for node, assignment in assignments.items()
            }
            missing: set[int] = set()
            replies = yield from method.ask_each(questions, timeout_s=(QUERY_TIMEOUTS + 1) * timeout_s)
            answers.extend(replies.good.values())
            for node in replies.failed():
                missing |= unpack_partitions(assignments[node])
                refused.pop(node, None)
                refused[node] = _why(node, replies.errors.get(node))
            if not missing:
                return answers
            assignments = self._next_round(missing, refused, is_linearizable=is_linearizable)
            again = [refused[node] for node in assignments if node in refused]
            failures = [error for error in again if error.code != BEHIND]
            if failures and (local.turn.now >= give_up_at or _is_final(failures[0])):
                raise failures[0]
            if failures or (again and local.turn.now < stale_from):
                yield Pause(local.turn.now + backoff.failed())
                assignments = self._next_round(missing, refused, is_linearizable=is_linearizable)
            self._catalog.check_unchanged(question)

    def _behind(self, *, is_linearizable: bool) -> frozenset[NodeId]:
        return frozenset() if is_linearizable else self._local.live.behind()

    def _next_round(
        self, missing: set[int], refused: dict[NodeId, ClientError], *, is_linearizable: bool
    ) -> Assignments:
        """Choose the replicas for the missing partitions.

        In a linearizable database, a node that refused with NOQUORUM keeps its priority. That error means that it has a
        different ring or definition, which lasts only for a moment.
        """
        last = [node for node, error in refused.items() if not (is_linearizable and error.code == NoQuorumError.code)]
        table, behind = self._local.table, self._behind(is_linearizable=is_linearizable)
        outdated = [node for node, error in refused.items() if isinstance(error, OutdatedError)]
        if is_linearizable and outdated:
            raise refused[outdated[0]]
        last.sort(key=outdated.__contains__)
        assignments = choose(table, sorted(missing), behind=behind, refused=last)
        for node in outdated:
            if node in assignments:
                raise refused[node]
        if is_linearizable and all(node in refused and refused[node].code == BEHIND for node in assignments):
            last = [node for node in last if refused[node].code != BEHIND]
            assignments = choose(table, sorted(missing), behind=behind, refused=last)
        return assignments

    def _first_round(self, partitions: range, *, is_linearizable: bool) -> Assignments:
        table, behind = self._local.table, self._behind(is_linearizable=is_linearizable)
        if table is not self._table or len(self._plans) >= PLANS_MAX:
            self._table, self._plans = table, {}
        assignments = self._plans.get((partitions, behind))
        if assignments is None:
            assignments = self._plans[partitions, behind] = choose(table, partitions, behind=behind, refused=())
        return assignments


def _why(node: NodeId, answer: bytes | None) -> ClientError:
    if answer is None:
        return QuorumTimeoutError(f"node {node[:8]} did not answer in time")
    if answer.startswith(b"-ERR Unknown argument `%b`" % UPGRADED_ONLY):
        return OutdatedError(node)
    if answer == UNKNOWN_RPC:
        return OutdatedError(node, "an earlier release of respkv, which lacks this command")
    return error_from(answer)


def _is_final(error: ClientError) -> bool:
    """Return whether a retry is useless: the query is wrong or too large, or the index does not fit in memory."""
    return error.code not in {LOADING, NoQuorumError.code, QuorumTimeoutError.code}
