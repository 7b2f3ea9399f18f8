"""Asks the nodes of the cluster for keys, partition by partition.

Commands on all keys, such as SCAN and KEYS, use a `Walk`. It works in rounds, each of which fetches a limited number of
rows.

Rule 1: each partition is asked of as many nodes as a GET of one of its keys would need, and their answers are merged
(see `listings`). Answers with equal digests need no merge.
Rule 2: a round asks for no more rows than a node can look through in a few milliseconds, and ends the turn.
Rule 3: a position (a partition and a hash in it) means the same on every node, so the next round may ask other nodes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Generator, Iterable, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final

from respkv import formats
from respkv.cluster.published import FORMAT, STARTUP_SCAN
from respkv.commands.keys import listings
from respkv.commands.keys.listings import (
    PIECE_ROWS_MAX,
    SPAN_ROWS_MAX,
    WINDOW_MAX,
    DigestedPartitions,
    DigestedPiece,
    KeysAnswer,
    Listing,
    LiveKeysRequest,
    PartitionsRequest,
    PiecesRequest,
    Role,
    Span,
    SpanRequest,
    VersionsRequest,
)
from respkv.commands.shared.ports import slot_masters
from respkv.coordinator.routes import Route
from respkv.coordinator.rpc import is_error
from respkv.databases import is_single_leader
from respkv.datatypes.kinds.table import KINDS
from respkv.engine.context import Request
from respkv.engine.plans.cross_partition import lead_or_raise
from respkv.errors import ClientError, NoQuorumError, PeerProtocolError, QuorumTimeoutError
from respkv.ids import NodeId
from respkv.storage.hash_trees import HASH_MAX
from respkv.transport.rpc_methods import UNKNOWN_RPC
from respkv.transport.steps import Pause, Rpc, Step
from respkv.versions.records import is_well_formed

FAILURES_MAX: Final = 3
RETRY_S: Final = 0.1
SPAN_RPCS: Final = (listings.DIGEST_SPAN.name, listings.DIGEST_PARTITIONS.name, listings.TALLY.name)
WHOLE_PARTITIONS_MIN: Final = 8
"""A round that is expected to cover fewer partitions asks for them one by one."""

Readers = tuple[NodeId, ...]
"""The nodes that are asked for a partition."""
Groups = dict[Readers, list[int]]
"""Partitions by their readers."""


def partitions_in_scope(request: Request) -> Sequence[int]:
    """Return the partitions that a command on all keys covers."""
    if is_single_leader(request.prefix):
        return request.context.store.layout.partitions_behind(request.prefix)
    return distributed_in_scope(request)


def distributed_in_scope(request: Request) -> Sequence[int]:
    """Return the partitions of the distributed database that this node answers for in the mode of a client."""
    context, mode = request.context, request.mode
    if mode.divides_keys:
        masters = slot_masters(context, mode)
        led: list[int] = context.cached(f"led {mode.kind}", masters, partial(_led_by, context.me, masters))
        return led
    return range(context.coordinator.table.ring.size)


def _led_by(node: NodeId, masters: Sequence[NodeId]) -> list[int]:
    return [partition for partition, master in enumerate(masters) if master == node]


def _by_route(routes: list[Route], partitions: Iterable[int]) -> dict[Route, list[int]]:
    found: defaultdict[Route, list[int]] = defaultdict(list)
    for partition in partitions:
        found[routes[partition]].append(partition)
    return found


def shares_of(groups: Groups) -> dict[NodeId, list[int]]:
    """Return for which partitions each node is asked, group after group."""
    shares: dict[NodeId, list[int]] = {}
    for readers, partitions in groups.items():
        for node in readers:
            shares.setdefault(node, []).extend(partitions)
    return shares


class Choice:
    """The readers of some partitions. Commands share it through a cache, so it must not be changed."""

    __slots__ = ("_shares", "asks_fallback", "groups", "is_mixed", "nodes", "partner")

    def __init__(self, groups: Groups, *, is_mixed: bool, asks_fallback: bool, partner: NodeId | None) -> None:
        self.groups = groups
        self.is_mixed = is_mixed
        self.asks_fallback = asks_fallback
        self.partner = partner
        self.nodes: set[NodeId] = {node for readers in groups for node in readers}
        self._shares: list[tuple[NodeId, list[int], list[int]]] = []

    def shares(self) -> list[tuple[NodeId, list[int], list[int]]]:
        """Return each node with its partitions, and with those of which it is the first reader. Both are sorted."""
        if not self._shares:
            named: dict[NodeId, list[int]] = {}
            for readers, partitions in self.groups.items():
                named.setdefault(readers[0], []).extend(partitions)
            for node, share in shares_of(self.groups).items():
                self._shares.append((node, sorted(share), sorted(named.get(node, []))))
        return self._shares


class Walk:
    """The state of one command that goes through partitions."""

    __slots__ = (
        "_avoided",
        "_failures",
        "_kind",
        "_may_span",
        "_partner",
        "_pattern",
        "_prompt",
        "_quorum",
        "context",
    )

    def __init__(self, request: Request, *, pattern: bytes | None = None, kind: int = 0) -> None:
        """Look for all keys, or for those that match a pattern, or that have a type."""
        self.context = request.context
        self._quorum = request.quorum
        self._pattern = pattern
        self._kind = kind
        self._avoided: set[NodeId] = set()
        self._failures = 0
        self._may_span = True
        """Whether it is still worth asking for ranges of partitions."""
        self._prompt: frozenset[NodeId] = frozenset()
        """The nodes that were no suspects when the readers were last chosen."""
        self._partner: NodeId | None = None
        """The first other node that was chosen. It is preferred to equal ones, so that a round needs fewer RPCs."""

    def has_filter(self) -> bool:
        return self._pattern is not None or self._kind != 0

    # --- Which nodes are asked.

    def groups(self, partitions: Iterable[int]) -> tuple[Groups, bool]:
        """Choose a read quorum for each partition. Raises NoQuorumError.

        Also returns whether any reader has an earlier release. Then all have to be asked by its calls, which only
        primaries answer.
        """
        choice = self._choice(partitions)
        return choice.groups, choice.is_mixed

    def _choice(self, partitions: Iterable[int]) -> Choice:
        """Choose readers. A large cluster has a route for almost each partition, so long results are cached."""
        context, by_route = self.context, self._routes_of(partitions)
        behind, self._prompt = context.live.behind(), context.membership.prompt()
        name = _cache_name(partitions)
        if not name or self._avoided:
            return self._choose_all(by_route, behind)
        value_of, table = context.membership.application_value, context.coordinator.table
        told = [(bool(value_of(node, STARTUP_SCAN)), value_of(node, FORMAT)) for node in table.reachable]
        # The inputs must include all that `_choose_all` reads. A route never changes its nodes.
        inputs = (table, by_route, self._quorum, behind, self._prompt, told)
        self._partner = None
        choice: Choice = context.cached(f"readers {name}", inputs, partial(self._choose_all, by_route, behind))
        self._partner = choice.partner
        return choice

    def _choose_all(self, by_route: dict[Route, list[int]], behind: frozenset[NodeId]) -> Choice:
        context = self.context
        if unavailable := sum(len(numbers) for route, numbers in by_route.items() if not route.primaries_up):
            raise NoQuorumError(f"no replica of {unavailable} partitions is up; the answer would be incomplete")
        for numbers in by_route.values():
            context.coordinator.reads.check_partition(numbers[0], self._quorum)
        chosen = {route: self._choose(route, behind=behind) for route in by_route}
        nodes = {node for readers in chosen.values() for node in readers}
        is_mixed = any(context.membership.application_value(node, FORMAT) is None for node in nodes)
        groups: Groups = {}
        asks_fallback = False
        for route, readers in chosen.items():
            asks_fallback = asks_fallback or not route.primary_set.issuperset(readers)
            asked = tuple([node for node in readers if node in route.primary_set]) if is_mixed else readers
            groups.setdefault(asked, []).extend(by_route[route])
        return Choice(groups, is_mixed=is_mixed, asks_fallback=asks_fallback, partner=self._partner)

    def _routes_of(self, partitions: Iterable[int]) -> dict[Route, list[int]]:
        """Return the partitions by their routes. The result may be cached, and must not be changed."""
        table, name = self.context.coordinator.table, _cache_name(partitions)
        if not name:
            return _by_route(table.routes, partitions)
        inputs = (table, partitions.copy() if isinstance(partitions, list) else partitions)
        found: dict[Route, list[int]] = self.context.cached(
            f"routes {name}", inputs, partial(_by_route, table.routes, partitions)
        )
        return found

    def only_route(self, database: Sequence[int]) -> Route | None:
        """Return the route of a whole database, if all its partitions have the same."""
        if not isinstance(database, range):
            return None
        routes = self._routes_of(database)
        return next(iter(routes)) if len(routes) == 1 else None

    def span_readers(self, database: Sequence[int]) -> Readers:
        """Return the primaries that can answer for all partitions of a database at once, if there are any.

        Raises NoQuorumError.
        """
        if not self._may_span or self._failures or self.only_route(database) is None:
            return ()
        choice = self._choice(database)
        return next(iter(choice.groups)) if self._may_use_digests(choice) else ()

    def _choose(self, route: Route, *, behind: frozenset[NodeId]) -> Readers:
        """Return R nodes. At least one is a primary, because a fallback does not know what it lacks."""
        context, quorum = self.context, route.quorum_for(self._quorum)
        partner = self._partner if self._partner in route.read_peers[: route.spread_count] else None
        able = [context.me, *route.read_peers] if route.local_read else list(route.read_peers)
        able.sort(
            key=lambda node: (
                node in self._avoided,
                node not in route.primary_set,
                node not in self._prompt,
                node in behind,
                bool(context.membership.application_value(node, STARTUP_SCAN)),
                node not in (context.me, partner),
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
        for node in chosen:
            if self._partner is None and node != context.me:
                self._partner = node
        return tuple(chosen)

    def role_of(self, node: NodeId, partitions: Sequence[int]) -> Role:
        table = self.context.coordinator.table
        if all(node in route.primary_set for route in set(map(table.routes.__getitem__, partitions))):
            return Role(table.ring.epoch, [])
        return Role(
            table.ring.epoch, [partition for partition in partitions if node not in table.routes[partition].primary_set]
        )

    # --- Rounds.

    def list_at_once(
        self, database: Sequence[int], *, partition: int, first_hash: int, limit: int
    ) -> Generator[Step, Any, KeysAnswer | None]:
        """Return the keys from a position on as one piece, whose `partition` is the last one that it covers.

        Returns None if the readers do not agree, or cannot be asked this way. Then go on with `round`.
        """
        if self.only_route(database) is None:
            if first_hash or not self._may_span or self._failures:
                return None
            return (yield from self._digest_partitions(database, partition=partition, limit=min(limit, SPAN_ROWS_MAX)))
        return (
            yield from self._digest_span(
                database, first=partition, end=database[-1] + 1, first_hash=first_hash, limit=limit
            )
        )

    def piece_of(
        self, database: Sequence[int], *, partition: int, first_hash: int, limit: int
    ) -> Generator[Step, Any, KeysAnswer | None]:
        """Return a piece of one partition, or None if a reader has failed."""
        piece = yield from self._digest_span(
            database, first=partition, end=partition + 1, first_hash=first_hash, limit=limit
        )
        if piece is not None:
            return piece
        pieces = yield from self.round({partition: first_hash}, limit=limit)
        return pieces[0] if pieces else None

    def _digest_span(
        self, database: Sequence[int], *, first: int, end: int, first_hash: int, limit: int
    ) -> Generator[Step, Any, KeysAnswer | None]:
        readers = self.span_readers(database)
        if not readers:
            return None
        span = Span(self.context.coordinator.table.ring.epoch, first, end)
        requests = {
            node: SpanRequest(span, first_hash, limit, self._pattern, self._kind, node == readers[0])
            for node in readers
        }
        answers = yield from self.ask(
            listings.DIGEST_SPAN.to_each(requests, check=partial(_check_digested_span, span, first_hash))
        )
        ends = {(each.partition, each.next_hash, each.digest) for each in answers.values()}
        if len(answers) < len(readers) or len(ends) > 1:
            self._may_span = False
            return None
        if readers == (self.context.me,):
            # Otherwise, waiting for another node has ended the turn.
            yield Pause(self.context.turn.now)
        piece: KeysAnswer = answers[readers[0]]
        return piece

    def _digest_partitions(
        self, database: Sequence[int], *, partition: int, limit: int
    ) -> Generator[Step, Any, KeysAnswer | None]:
        """Do the work of `list_at_once` for partitions that have different readers."""
        start = bisect_left(database, partition)
        window = database[start : start + self._whole_partitions_count(database, limit)]
        requests = self._partitions_requests(database, window=window, limit=limit)
        if not requests:
            return None
        answers = yield from self.ask(listings.DIGEST_PARTITIONS.to_each(requests, check=_check_digested_partitions))
        if len(answers) < len(requests):
            self._may_span = False
            return None
        piece, do_differ = listings.agreed_start(window, _paired(requests, answers), limit=limit)
        self._may_span = piece is not None and not do_differ
        if list(requests) == [self.context.me]:
            # Otherwise, waiting for another node has ended the turn.
            yield Pause(self.context.turn.now)
        return piece

    def _whole_partitions_count(self, database: Sequence[int], rows: int) -> int:
        """Return how many partitions should have so many rows, judging by this node's copies, or 0 if only a few."""
        store, first, end = self.context.store, database[0], database[-1] + 1
        held_count = sum(self.context.coordinator.table.holds[first:end])
        count = rows * held_count // max(store.key_counts.size_of(range(first, end)), 1)
        # Some more partitions cost less than another round.
        return count + count // 4 + 2 if count >= WHOLE_PARTITIONS_MIN and store.residency.resident else 0

    def _partitions_requests(
        self, database: Sequence[int], *, window: Sequence[int], limit: int
    ) -> dict[NodeId, PartitionsRequest]:
        """Return a request for each reader of a window, or none if they cannot be asked this way."""
        requests: dict[NodeId, PartitionsRequest] = {}
        if not window:
            return requests
        try:
            choice = self._choice(database)
        except NoQuorumError:
            # A page of SCAN needs a quorum only for the partitions that it reaches.
            self._may_span = False
            return requests
        if self._may_use_digests(choice):
            epoch = self.context.coordinator.table.ring.epoch
            for node, share, named in choice.shares():
                if asked := _within(share, window):
                    requests[node] = PartitionsRequest(
                        epoch, asked, limit, self._pattern, self._kind, _within(named, window)
                    )
        return requests

    def round(self, positions: Mapping[int, int], *, limit: int) -> Generator[Step, Any, list[KeysAnswer]]:
        """Ask for keys from these positions on (partition: first hash). Returns pieces in the order of partitions.

        A partition can be missing in the result. Ask for it again in the next round.
        """
        rows = max(1, min(limit, PIECE_ROWS_MAX))
        choice = self._choice(positions)
        groups, is_mixed = choice.groups, choice.is_mixed
        pieces: list[KeysAnswer] = []
        unsettled = groups
        # After a failure, list at once. Otherwise each round of digests would reset the count of failures.
        if not self._failures and self._may_use_digests(choice):
            answers = yield from self.ask(self._digest_step(groups, positions, rows))
            pieces, unsettled = _agreed(groups, answers, next(iter(positions), -1))
        if unsettled:
            listed = yield from self._list(unsettled, positions, rows, is_mixed=is_mixed)
            pieces += listed
        pieces.sort(key=_partition_of)
        if _are_all(groups, self.context.me):
            # Otherwise, waiting for another node has ended the turn.
            yield Pause(self.context.turn.now)
        return pieces

    def _may_use_digests(self, choice: Choice) -> bool:
        """Return whether all readers send digests, and are likely to agree. A fallback has only some of the keys."""
        if choice.is_mixed or choice.asks_fallback:
            return False
        return all(self.context.upgrades.is_read_by(node, feature=formats.KEY_DIGESTS) for node in choice.nodes)

    def _digest_step(self, groups: Groups, positions: Mapping[int, int], rows: int) -> Rpc:
        """Ask the first reader of each partition for names, and all for digests."""
        role = Role(self.context.coordinator.table.ring.epoch, [])
        requests: dict[NodeId, PiecesRequest] = {}
        for node, share in shares_of(groups).items():
            named = [number for readers, numbers in groups.items() if readers[0] == node for number in numbers]
            requests[node] = PiecesRequest(role, _places(positions, share), rows, self._pattern, self._kind, named)
        return listings.DIGEST_PIECES.to_each(requests, check=partial(_check_pieces, positions))

    def _list_step(self, groups: Groups, positions: Mapping[int, int], rows: int, *, is_mixed: bool) -> Rpc:
        shares = shares_of(groups)
        if is_mixed:
            scans = {
                node: LiveKeysRequest(_places(positions, share), rows, self._pattern, self._kind)
                for node, share in shares.items()
            }
            return listings.LIST_LIVE_KEYS.to_each(scans, check=partial(_check_pieces, positions))
        lists = {
            node: VersionsRequest(self.role_of(node, share), _places(positions, share), rows, self._pattern)
            for node, share in shares.items()
        }
        return listings.LIST_VERSIONS.to_each(lists, check=partial(_check_listings, positions))

    def _list(
        self, groups: Groups, positions: Mapping[int, int], rows: int, *, is_mixed: bool
    ) -> Generator[Step, Any, list[KeysAnswer]]:
        """Ask all readers for their keys, and merge the answers."""
        answers = yield from self.ask(self._list_step(groups, positions, rows, is_mixed=is_mixed))
        results = self._merged(groups, answers, is_mixed=is_mixed)
        yield from self._resolve(results)
        return [piece for piece, _ in results]

    def _merged(
        self, groups: Groups, answers: dict[NodeId, Any], *, is_mixed: bool
    ) -> list[tuple[KeysAnswer, list[bytes]]]:
        return [
            listings.merged_names(parts) if is_mixed else listings.merged(parts, kind=self._kind)
            for _, parts in _answered(groups, answers)
        ]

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

    def _resolve(self, results: list[tuple[KeysAnswer, list[bytes]]]) -> Generator[Step, Any]:
        """Add the disputed keys to their pieces if their leaders find them. Raises the error of a leader."""
        disputed = [(piece, key) for piece, keys in results for key in keys]
        if not disputed:
            return
        replies = yield from lead_or_raise([[b"TYPE", key] for _, key in disputed])
        for (piece, key), reply in zip(disputed, replies, strict=True):
            kind = KINDS.named(reply[1:-2])
            if kind and self._kind in {0, kind}:
                piece.keys.append(key)

    def ask(self, step: Rpc) -> Generator[Step, Any, dict[NodeId, Any]]:
        """Ask nodes. Nodes that fail are missing in the result, and the next calls avoid them."""
        answers: dict[NodeId, Any] = yield step
        good = {node: answer for node, answer in answers.items() if answer is not None and not is_error(answer)}
        failed = answers.keys() - good.keys()
        if step.name in SPAN_RPCS:
            # Such a reader has not failed. It is asked again, for single partitions.
            failed = {node for node in failed if not _declines(answers[node])}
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


def _cache_name(partitions: Iterable[int]) -> str:
    """Return the name under which facts about these partitions are cached, or nothing if they are not."""
    if isinstance(partitions, range):
        # Only whole databases come as ranges, so the cache has few entries.
        return str(partitions.start)
    return "of a list" if isinstance(partitions, list) and len(partitions) > WINDOW_MAX else ""


def _within(partitions: list[int], window: Sequence[int]) -> list[int]:
    return partitions[bisect_left(partitions, window[0]) : bisect_right(partitions, window[-1])]


def _paired(
    requests: dict[NodeId, PartitionsRequest], answers: dict[NodeId, Any]
) -> list[tuple[PartitionsRequest, DigestedPartitions]]:
    """Return each request with its answer. Raises ClientError if they do not belong together."""
    for node, asked in requests.items():
        if len(answers[node].digests) > len(asked.partitions) or not set(asked.named).issuperset(answers[node].keys):
            raise ClientError(f"node {node[:8]} has listed other partitions than it was asked for")
    return [(asked, answers[node]) for node, asked in requests.items()]


def _declines(answer: bytes | None) -> bool:
    """Return whether a reader does not know an RPC on a range, or would have to wait to answer it."""
    return answer is not None and (answer == UNKNOWN_RPC or answer.startswith(b"-LOADING"))


def _are_all(groups: Groups, node: NodeId) -> bool:
    """Return whether this is the only reader."""
    return all(readers == (node,) for readers in groups)


def _partition_of(piece: KeysAnswer) -> int:
    return piece.partition


def _places(positions: Mapping[int, int], share: list[int]) -> list[tuple[int, int]]:
    """Return the positions of some partitions. All nodes keep their order, so the first one always makes progress."""
    wanted = set(share)
    return [(partition, first_hash) for partition, first_hash in positions.items() if partition in wanted]


def _answered(groups: Groups, answers: dict[NodeId, Any]) -> list[tuple[Readers, list[Any]]]:
    """Return the readers and their pieces for each partition that all of its readers have reached."""
    pieces: dict[NodeId, dict[int, Any]] = {}
    for node, answer in answers.items():
        pieces[node] = {piece.partition: piece for piece in answer}
    found: list[tuple[Readers, list[Any]]] = []
    for readers, partitions in groups.items():
        theirs = [pieces[node] for node in readers if node in pieces]
        for partition in partitions:
            parts = [each[partition] for each in theirs if partition in each]
            if len(parts) == len(readers):
                found.append((readers, parts))
    return found


def _agreed(groups: Groups, answers: dict[NodeId, Any], first_partition: int) -> tuple[list[KeysAnswer], Groups]:
    """Return the pieces on which the answers to DIGEST_PIECES agree, and the partitions that have to be listed."""
    agreed: list[KeysAnswer] = []
    unsettled: Groups = {}
    for readers, parts in _answered(groups, answers):
        named = parts[0]
        ends_alike = is_alike = True
        for index in range(1, len(parts)):
            ends_alike = ends_alike and parts[index].next_hash == named.next_hash
            is_alike = is_alike and parts[index].digest == named.digest
        if ends_alike and is_alike:
            agreed.append(named)
        elif ends_alike or named.partition == first_partition:
            unsettled.setdefault(readers, []).append(named.partition)
        # Otherwise the readers may only have spent different parts of the limit on earlier partitions. This one is
        # left for a later round.
    return agreed, unsettled


def _check_listings(positions: Mapping[int, int], answer: Sequence[Listing]) -> None:
    """Raise PeerProtocolError for an impossible answer to LIST_VERSIONS."""
    _check_pieces(positions, answer)
    for each in answer:
        if not len(each.keys) == len(each.identities) == len(each.kinds) or not all(
            map(is_well_formed, each.identities)
        ):
            raise PeerProtocolError("lists malformed records")


def _check_digested_partitions(answer: DigestedPartitions) -> None:
    """Raise PeerProtocolError for an impossible answer to DIGEST_PARTITIONS."""
    if len(answer.digests) != len(answer.looked_at):
        raise PeerProtocolError("returns more or fewer digests than partitions")


def _check_digested_span(span: Span, first_hash: int, piece: DigestedPiece) -> None:
    """Raise PeerProtocolError for an impossible answer to DIGEST_SPAN."""
    positions = {piece.partition: first_hash if piece.partition == span.first else 0}
    _check_pieces(positions if span.first <= piece.partition < span.end else {}, [piece])


def _check_pieces(positions: Mapping[int, int], pieces: Sequence[KeysAnswer]) -> None:
    """Refuse pieces that were not asked for, or that do not go forward: the walk would not end."""
    if len({piece.partition for piece in pieces}) < len(pieces):
        raise PeerProtocolError("returns two pieces of the same partition")
    for piece in pieces:
        first_hash, next_hash = positions.get(piece.partition), piece.next_hash
        if first_hash is None or piece.looked_at < 0 or not (next_hash is None or first_hash < next_hash <= HASH_MAX):
            raise PeerProtocolError("returns a piece that was not asked for")
