"""Asks the nodes of the cluster for keys, partition by partition.

Rule 1: each partition is asked of as many nodes as a GET of one of its keys would need, and their answers are merged
(see `listings`).
Rule 2: a round asks for no more rows than a node can look through in a few milliseconds, and ends the turn.
Rule 3: a position (a partition and a hash in it) means the same on every node, so the next round may ask other nodes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Generator, Iterable, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any

from respkv.cluster.published import FORMAT, SURVEY
from respkv.commands.keys import listings
from respkv.commands.keys.listings import PIECE_ROWS_MAX, KeysAnswer, ListRequest, Role, ScanRequest
from respkv.commands.shared.ports import slot_masters
from respkv.coordinator.routes import Route
from respkv.coordinator.rpc import is_error
from respkv.datatypes.kinds.table import KINDS
from respkv.engine.context import Request
from respkv.engine.plans.cross_partition import lead_or_raise
from respkv.errors import ClientError, NoQuorumError, QuorumTimeoutError
from respkv.ids import NodeId
from respkv.transport.steps import Pause, Rpc, Step

WINDOW_MAX = 256
"""The most partitions to ask for in one round."""
FAILURES_MAX = 3
RETRY_S = 0.1

Readers = tuple[NodeId, ...]
"""The nodes that are asked for a partition."""
Groups = dict[Readers, list[int]]
"""Partitions by their readers."""


def partitions_in_scope(request: Request) -> Sequence[int]:
    """Return the partitions that a command on all keys covers."""
    if request.prefix:
        return request.context.store.layout.partitions_behind(request.prefix)
    return spread_in_scope(request)


def spread_in_scope(request: Request) -> Sequence[int]:
    """Return the partitions of the spread database that this node answers for in the mode of a client."""
    context, mode = request.context, request.mode
    if mode.divides_keys:
        return [partition for partition, master in enumerate(slot_masters(context, mode)) if master == context.me]
    return range(context.coordinator.table.ring.size)


def shares_of(groups: Groups) -> dict[NodeId, list[int]]:
    """Return for which partitions each node is asked, group after group."""
    shares: dict[NodeId, list[int]] = {}
    for readers, partitions in groups.items():
        for node in readers:
            shares.setdefault(node, []).extend(partitions)
    return shares


class Walk:
    """The state of one command that goes through partitions."""

    __slots__ = ("_avoided", "_failures", "_kind", "_pattern", "_quorum", "context")

    def __init__(self, request: Request, *, pattern: bytes | None = None, kind: int = 0) -> None:
        """Look for all keys, or for those that match a pattern, or that have a type."""
        self.context = request.context
        self._quorum = request.quorum
        self._pattern = pattern
        self._kind = kind
        self._avoided: set[NodeId] = set()
        self._failures = 0

    # --- Which nodes are asked.

    def groups(self, partitions: Iterable[int]) -> tuple[Groups, bool]:
        """Choose a read quorum for each partition. Raises NoQuorumError.

        Also returns whether any reader has an earlier release. Then all have to be asked by its calls, which only
        primaries answer.
        """
        context, routes = self.context, self.context.coordinator.table.routes
        by_route: defaultdict[Route, list[int]] = defaultdict(list)
        for partition in partitions:
            by_route[routes[partition]].append(partition)
        if unavailable := sum(len(numbers) for route, numbers in by_route.items() if not route.primaries_up):
            raise NoQuorumError(f"no replica of {unavailable} partitions is up; the answer would be incomplete")
        for numbers in by_route.values():
            context.coordinator.reads.check_partition(numbers[0], self._quorum)
        behind = context.live.behind()
        chosen = {route: self._choose(route, behind=behind) for route in by_route}
        is_mixed = any(
            context.membership.application_value(node, FORMAT) is None for node in set().union(*chosen.values())
        )
        groups: Groups = {}
        for route, readers in chosen.items():
            groups.setdefault(tuple(node for node in readers if node in route.primary_set or not is_mixed), []).extend(
                by_route[route]
            )
        return groups, is_mixed

    def _choose(self, route: Route, *, behind: frozenset[NodeId]) -> Readers:
        """Return R nodes. At least one is a primary, because a fallback does not know what it lacks."""
        context, quorum = self.context, route.quorum_for(self._quorum)
        prompt = context.membership.prompt()
        able = [context.me, *route.read_peers] if route.local_read else list(route.read_peers)
        able.sort(
            key=lambda node: (
                node in self._avoided,
                node not in route.primary_set,
                node not in prompt,
                node in behind,
                bool(context.membership.application_value(node, SURVEY)),
            )
        )
        chosen = [node for node in able if node in route.primary_set][: max(quorum.pr, 1)]
        chosen += [node for node in able if node not in chosen][: max(quorum.r - len(chosen), 0)]
        if not behind.isdisjoint(chosen):
            # A GET would prefer the fallbacks, which may have what this replica lacks.
            chosen += [
                node
                for node in able
                if node not in route.primary_set and node not in chosen and node not in self._avoided
            ]
        return tuple(chosen)

    def role_of(self, node: NodeId, partitions: Iterable[int]) -> Role:
        table = self.context.coordinator.table
        return Role(
            table.ring.epoch, [partition for partition in partitions if node not in table.routes[partition].primary_set]
        )

    # --- Rounds.

    def round(self, positions: Mapping[int, int], *, limit: int) -> Generator[Step, Any, list[KeysAnswer]]:
        """Ask for keys from these positions on (partition: first hash). Returns pieces in the order of partitions.

        A partition can be missing in the result. Ask for it again in the next round.
        """
        rows = max(1, min(limit, PIECE_ROWS_MAX))
        groups, is_mixed = self.groups(positions)
        readers = {partition: nodes for nodes, partitions in groups.items() for partition in partitions}
        shares = shares_of(groups)
        # All nodes go through the partitions in the same order, so the first one always makes progress.
        places = {node: [place for place in positions.items() if node in readers[place[0]]] for node in shares}
        if is_mixed:
            scans = {node: ScanRequest(places[node], rows, self._pattern, self._kind) for node in shares}
            step = listings.SCAN.to_each(scans, check=partial(listings.check_pieces, positions))
        else:
            lists = {
                node: ListRequest(self.role_of(node, share), places[node], rows, self._pattern)
                for node, share in shares.items()
            }
            step = listings.LIST.to_each(lists, check=partial(listings.check_listings, positions))
        answers = yield from self.ask(step)
        found = {(node, piece.partition): piece for node, answer in answers.items() for piece in answer}
        results = []
        for partition in sorted({partition for _, partition in found}):
            parts = [found[node, partition] for node in readers[partition] if (node, partition) in found]
            if len(parts) == len(readers[partition]):
                results.append(listings.merged_names(parts) if is_mixed else listings.merged(parts, kind=self._kind))
        yield from self._resolve(results)
        yield Pause(self.context.turn.now)
        return [piece for piece, _ in results]

    def next_pieces(
        self, pending: dict[int, int], *, limit: int = PIECE_ROWS_MAX
    ) -> Generator[Step, Any, list[KeysAnswer]]:
        """Read pieces of the first partitions in `pending` (partition: first hash), and remove the complete ones."""
        pieces = yield from self.round(dict(islice(pending.items(), WINDOW_MAX)), limit=limit)
        for piece in pieces:
            if piece.next_hash is None:
                del pending[piece.partition]
            else:
                pending[piece.partition] = piece.next_hash
        return pieces

    def _resolve(self, results: list[tuple[KeysAnswer, list[bytes]]]) -> Generator[Step, Any, None]:
        """Add the disputed keys to their pieces if their leaders find them. Raises the error of a leader."""
        disputed = [(piece, key) for piece, keys in results for key in keys]
        replies = (yield from lead_or_raise([[b"TYPE", key] for _, key in disputed])) if disputed else []
        for (piece, key), reply in zip(disputed, replies, strict=True):
            kind = KINDS.named(reply[1:-2])
            if kind and self._kind in {0, kind}:
                piece.keys.append(key)

    def ask(self, step: Rpc) -> Generator[Step, Any, dict[NodeId, Any]]:
        """Ask nodes. Nodes that fail are missing in the result, and the next calls avoid them."""
        answers: dict[NodeId, Any] = yield step
        good = {node: answer for node, answer in answers.items() if answer is not None and not is_error(answer)}
        failed = answers.keys() - good.keys()
        self._failures = self._failures + 1 if failed else 0
        if failed:
            self._avoided |= failed
            if self._failures > FAILURES_MAX:
                node = min(failed)
                answer = answers[node]
                if answer is not None and answer.startswith(b"-LOADING"):
                    raise ClientError(f"node {node[:8]} is still counting its keys. Try again later", code="LOADING")
                reason = (
                    "did not answer in time"
                    if answer is None
                    else f"said {answer[1:].strip().decode('utf-8', 'replace')}"
                )
                raise QuorumTimeoutError(f"node {node[:8]} {reason}")
            if None not in answers.values():
                # They answered with an error, because their view of the ring differs from ours for a moment. Try again
                # soon.
                yield Pause(self.context.turn.now + RETRY_S)
        return good
