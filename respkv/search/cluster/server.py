"""Answers questions from the indexes of this node. Pure.

This is the replica's side of a query, and `queries` is the coordinator's. A *question* is the request to search some
partitions. The rules below keep the answer from missing acknowledged writes.

Rule 1: A node answers only for partitions of which it is a complete replica in the coordinator's ring. It checks this
before and after the search.
Rule 2: Before the node answers, the index has read every change that the store had when the question arrived.
Rule 3: A node that has not led all these partitions for a while may lack writes that are acknowledged, but still in
flight. So it first asks its peers whether they hold hints for it. Each peer's answer arrives after all writes that the
peer sent earlier. A node that has just started serves as soon as it has a quorum, so hints for it may also be on a
member that it has not reached yet.
Rule 4: A linearizable database has no hints. A replica has all decided writes once anti-entropy has compared it with a
majority.
Rule 5: A query without `UPGRADED_ONLY` may also have gone to replicas of release 0.6.0, so it is read as they read it.
If this node cannot do that, it refuses, and the coordinator asks another replica.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Iterable
from contextlib import closing
from functools import partial
from typing import Any, Final

from respkv.background.local_node import LocalNode
from respkv.cluster import published
from respkv.coordinator.route_table import RouteTable
from respkv.errors import ClientError, NoQuorumError, PeerProtocolError, as_text
from respkv.ids import NodeId
from respkv.repair.hints.holders import HINTS_HELD
from respkv.search.cluster.indexes import Indexes
from respkv.search.cluster.local_index import LocalIndex
from respkv.search.cluster.questions import (
    BEHIND,
    FIND,
    LOADING,
    QUERY_TIMEOUTS,
    REDUCE,
    STATUS,
    TAGS,
    Question,
    Status,
    unpack_partitions,
)
from respkv.search.cluster.slices import Slices
from respkv.search.definitions import NUMERIC, TAG
from respkv.search.effort import Sliced
from respkv.search.query_reader import field_named
from respkv.search.query_tree import Search
from respkv.search.requests import parse_aggregate, parse_search
from respkv.search.results import UPGRADED_ONLY, Upgrade
from respkv.search.walk_plan import narrow_search, narrow_steps
from respkv.transport.steps import Pause, Result, Step, Steps, Until
from respkv.transport.turn import Turn

STEADY_TIMEOUTS: Final = 5
"""For how many times `request-timeout` after a change of routes a node asks its peers for hints before it answers (rule
3)."""
ASSIGNMENTS_MAX: Final = 64
Assignment = tuple[frozenset[int], bool]
"""Partitions, and whether this node leads all of them."""


class IndexServer:
    """The replica's side of a query. `Queries` is the coordinator's side."""

    def __init__(
        self,
        local: LocalNode,
        indexes: Indexes,
        slices: Slices,
        *,
        has_unsent_changes: Callable[[], bool],
        started_at: float,
    ) -> None:
        """`has_unsent_changes` returns whether commands of this turn have made changes that the store lacks yet."""
        self._local = local
        self._turn = local.turn
        self._indexes = indexes
        self._slices = slices
        self._has_unsent_changes = has_unsent_changes
        self._table: RouteTable | None = None
        self._assignments: dict[bytes, Assignment] = {}
        """A cache of the assignments that `_check_assignment` has accepted, valid for `_table`."""
        self._changed_at = -math.inf
        self._started_at = started_at
        self._met: set[NodeId] = {local.me}
        """The nodes that this one has reached since its start."""

    def follow_routes(self) -> None:
        self._changed_at = self._turn.now
        self._met |= self._local.live.near() & self._local.membership.prompt()

    def _has_yet_to_meet(self, peers: list[NodeId]) -> bool:
        """Return whether this node has just started, and has not yet reached every active member of its region."""
        local = self._local
        if self._turn.now > self._started_at + STEADY_TIMEOUTS * local.coordinator.request_timeout_s:
            return False
        return not local.table.ring.active <= self._met.union(peers)

    def _may_lack_decided_writes(self, partitions: Iterable[int]) -> bool:
        """Return whether this replica has yet to be compared with a majority for any partition (rule 4).

        Always False if anti-entropy is off, because waiting would not help.
        """
        local = self._local
        told = local.membership.application_value(local.me, published.UNCOMPARED)
        for replicas in set(map(local.table.primaries, partitions)):
            compared = [node for node in replicas if node == local.me or not published.names(told, node)]
            if 2 * len(compared) <= len(replicas):
                return local.cluster.settings.anti_entropy_interval > 0
        return False

    def answer(self, name: str, question: Question) -> Steps:
        """Return the answer to one of the RPCs in `questions`."""
        give_up_at = self._turn.now + QUERY_TIMEOUTS * self._local.coordinator.request_timeout_s
        partitions, is_led = self._check_assignment(question)
        former = self._indexes.stand_in(name, question)
        index = former or self._index_for(question)
        is_linearizable = question.database in self._local.cluster.ring.linearizable
        work = _work_for(name, question, index, partitions=partitions, turn=self._turn, is_linearizable=is_linearizable)
        takes_stale = question.takes_stale or is_linearizable
        if is_linearizable and not question.takes_stale and self._may_lack_decided_writes(partitions):
            raise self._refusal("may lack decided writes", BEHIND)
        if not index.is_built:
            yield from self._wait_for_build(index, is_status=name == STATUS.name, takes_stale=takes_stale)
        if index.is_built:
            steady_at = self._changed_at + STEADY_TIMEOUTS * self._local.coordinator.request_timeout_s
            if not is_led or self._turn.now < steady_at:
                yield from self._wait_for_peers(takes_stale=takes_stale)
            yield from self._wait_for_index(index, give_up_at=give_up_at)
        with closing(work):
            answer = yield from self._slices.run(work, give_up_at=give_up_at)
        self._check_assignment(question)
        if index.is_closed or (former is None and self._index_for(question) is not index):
            raise self._refusal("has begun to build the index again")
        return answer

    def _refusal(self, text: str, code: str = NoQuorumError.code) -> ClientError:
        return ClientError(f"node {self._local.me[:8]} {text}", code=code)

    def _check_assignment(self, question: Question) -> Assignment:
        local, table = self._local, self._local.table
        if not question.epoch == table.whole.epoch == local.cluster.ring.epoch:
            raise self._refusal("has another ring")
        if local.replica.rebuilding or local.cluster.has_old_copies:
            raise self._refusal("is being rebuilt")
        if table is not self._table or len(self._assignments) >= ASSIGNMENTS_MAX:
            self._table, self._assignments = table, {}
        assignment = self._assignments.get(question.partitions)
        if assignment is None:
            count = local.store.layout.count
            if 8 * len(question.partitions) > count + 7:
                raise PeerProtocolError("asks for partitions that do not exist")
            partitions = unpack_partitions(question.partitions)
            if not all(each < count and local.me in table.primaries(each) for each in partitions):
                raise self._refusal("does not hold all of these partitions")
            is_led = all(table.first_live[each] == local.me for each in partitions)
            assignment = self._assignments[question.partitions] = partitions, is_led
        return assignment

    def _index_for(self, question: Question) -> LocalIndex:
        index = self._indexes.find((question.database, question.name))
        if index is None or index.digest != question.digest:
            raise self._refusal(f"has another definition of the index '{as_text(question.name)}'")
        return index

    def _wait_for_build(self, index: LocalIndex, *, is_status: bool, takes_stale: bool) -> Generator[Step, Any]:
        """Wait one turn, in which a small index gets built. Otherwise refuse, so that another replica is asked."""
        yield Pause(self._turn.now)
        if not (index.is_built or (is_status and takes_stale)):
            name, percent = as_text(index.definition.name), int(100 * index.built_share)
            text = f"builds the index '{name}' ({percent} %). Try again later"
            raise self._refusal(text, BEHIND if is_status else LOADING)

    def _wait_for_peers(self, *, takes_stale: bool) -> Generator[Step, Any]:
        """Wait for writes in flight, and refuse if a peer holds hints for this node (rule 3).

        A peer that does not answer is ignored. During such a fault, results may lack documents.
        """
        local = self._local
        peers = sorted(local.live.near() & local.membership.prompt() - {local.me})
        if not takes_stale and self._has_yet_to_meet(peers):
            raise self._refusal("may lack hinted writes", BEHIND)
        answers = yield from HINTS_HELD.ask(peers, None, timeout_s=local.coordinator.request_timeout_s / 2)
        if any(local.me in held.owners for held in answers.good.values()):
            self._changed_at = self._turn.now
            if not takes_stale:
                raise self._refusal("lacks hinted writes", BEHIND)
        merged: Result[None] = Result()
        local.load_queue.behind_all(partial(merged.set, None))
        yield merged

    def _wait_for_index(self, index: LocalIndex, *, give_up_at: float) -> Generator[Step, Any]:
        """Wait until the index has read all changes that the store has now (rule 2)."""
        if self._has_unsent_changes() or self._local.store.feed.has_notes():
            yield Pause(self._turn.now)
        if index.has_expired_elements(self._turn.wall_ms):
            yield from self._slices.run(index.note_expired_fields(self._turn.wall_ms), give_up_at=give_up_at)
        noted_total = index.noted_total
        if index.has_read(noted_total):
            return
        if not (yield Until(partial(index.has_read, noted_total), give_up_at)):
            name = as_text(index.definition.name)
            raise self._refusal(f"has yet to add {index.backlog} keys to the index '{name}'. Try again later", LOADING)


def _check_meaning_of_0_6_0(search: Search, *, is_linearizable: bool) -> None:
    """Refuse a query that this node cannot read as release 0.6.0 does (rule 5).

    In a linearizable database, only NOQUORUM keeps the coordinator from asking a replica that may lack writes.
    """
    if search.query.upgrade is Upgrade.REQUIRED:
        text = "this node runs respkv 0.6.0, which misreads this query. Send the query to an upgraded node"
        raise NoQuorumError(text) if is_linearizable else ClientError(text)


def _work_for(
    name: str, question: Question, index: LocalIndex, *, partitions: frozenset[int], turn: Turn, is_linearizable: bool
) -> Sliced[bytes]:
    """Compute the answer in slices. This is a generator, so nothing runs before the first slice."""
    rows, definition, window = index.rows, index.definition, question.window
    if index.is_closed:
        raise NoQuorumError(f"the index '{as_text(definition.name)}' was dropped on a node")
    if name == STATUS.name:
        return STATUS.encode_answer(Status(rows.statistics(partitions, turn.wall_ms), index.progress))
    if name == TAGS.name:
        field = field_named(definition, b"".join(question.words), TAG)
        return TAGS.encode_answer((yield from rows.tags(field, partitions=partitions, now_ms=turn.wall_ms)))
    is_as_0_6_0 = question.words[-1:] != [UPGRADED_ONLY]
    aggregation = None if name == FIND.name else parse_aggregate(definition, question.words, is_as_0_6_0=is_as_0_6_0)
    search = aggregation.search if aggregation else parse_search(definition, question.words, is_as_0_6_0=is_as_0_6_0)
    if is_as_0_6_0:
        _check_meaning_of_0_6_0(search, is_linearizable=is_linearizable)
    if aggregation and name == REDUCE.name:
        if window is not None:
            narrow_steps(aggregation, window, question.count)
        return REDUCE.encode_answer((yield from rows.reduce(aggregation, partitions=partitions, now_ms=turn.wall_ms)))
    if aggregation and window is not None:
        search = narrow_search(aggregation, window)
    elif window is not None:
        search.after = window.hit
        if window.is_by_key:
            search.has_scores, search.is_best_first = True, False
    is_by_text = search.sort_field is not None and search.sort_field.kind != NUMERIC
    if search.after is not None and isinstance(search.after[1], bytes) != is_by_text:
        raise PeerProtocolError("asks for the hits behind a position in another order")
    if search.query.nearest is not None:
        search.query.nearest += question.spare
    found = yield from rows.find(search, partitions=partitions, now_ms=turn.wall_ms, count=question.count)
    return FIND.encode_answer(found)
