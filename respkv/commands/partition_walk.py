"""Asks the nodes of the cluster for keys, partition by partition.

Rule 1: each partition is asked of one node: of its live replicas that answer promptly, the one that lacks the fewest writes.
Rule 2: a round asks for no more rows than a node can look through in a few milliseconds, and ends the turn.
Rule 3: a position (a partition and a hash in it) means the same on every node, so the next round may ask another node.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from functools import partial
from typing import Any

import msgspec

from respkv.commands.context import Context
from respkv.coordinator.calls import is_error
from respkv.errors import NoQuorumError, OverloadedError, PeerProtocolError, QuorumTimeoutError
from respkv.ids import NodeId
from respkv.storage.hash_trees import HASH_MAX
from respkv.transport import border
from respkv.transport.steps import Ask, Pause, Step

PIECE_ROWS_MAX = 500
"""The most rows that a node looks at in one round."""
PIECE_BYTES_MAX = 256 * 1024
"""After this many bytes of keys a node ends its part of a round."""
FAILURES_MAX = 3
RETRY_S = 0.1
COUNT_DIGITS_MAX = 18


class ScanRequest(msgspec.Struct, array_like=True):
    """Asks a node for keys of some partitions."""

    positions: list[tuple[int, int]]
    """(partition, first hash)"""
    limit: int
    """The number of rows to look at."""
    pattern: bytes | None = None
    kind: int = 0
    """The type of the keys, or 0 for all types."""


class Piece(msgspec.Struct, array_like=True):
    """The matching keys of a part of a partition."""

    partition: int
    next_hash: int | None
    """Where the next piece begins, or None at the end of the partition."""
    looked_at: int
    """The number of rows that were looked at."""
    keys: list[bytes]


_encode = msgspec.msgpack.Encoder().encode
_decode_pieces = border.reader(list[Piece])
_decode_keys = border.reader(list[bytes])


def partitions_in_scope(context: Context) -> Sequence[int]:
    """Return the partitions that commands on all keys cover on this node: see `scan-scope`."""
    table = context.coordinator.table
    if context.settings.scan_scope == "primary":
        return [partition for partition, node in enumerate(table.first_live) if node == context.me]
    return range(len(table.first_live))


def best_replicas(context: Context, *, avoided: AbstractSet[NodeId] = frozenset()) -> list[NodeId | None]:
    """Return for each partition the node to ask, or None if no replica is up. `avoided` nodes are asked only if there are no others."""
    table, usable = context.coordinator.table, context.coordinator.table.usable
    outstanding, prompt = context.live.hints_outstanding(), context.membership.prompt()
    # After an outage every replica may lack writes. Then the one that lacks the fewest is better than the first one.
    rank = {
        node: (node in avoided, node not in prompt, outstanding.get(node, 0))
        for node in (member.node for member in context.cluster.ring.members)
        if node in usable
    }

    def choose() -> list[NodeId | None]:
        live = ([node for node in table.primaries(partition) if node in rank] for partition in range(len(table.first_live)))
        return [min(nodes, key=rank.__getitem__) if nodes else None for nodes in live]

    best: list[NodeId | None] = context.cached("best_replicas", (table, rank), choose)
    return best


class Walk:
    """The state of one command that goes through partitions."""

    __slots__ = ("_avoided", "_bytes", "_bytes_max", "_context", "_failures", "_kind", "_pattern")

    def __init__(self, context: Context, *, pattern: bytes | None = None, kind: int = 0) -> None:
        """Look for all keys, or for those that match a pattern, or that have a type."""
        self._context = context
        self._pattern = pattern
        self._kind = kind
        self._avoided: set[NodeId] = set()
        self._failures = 0
        self._bytes = 0
        self._bytes_max = context.settings.client_output_buffer_limit.normal.hard_bytes

    def round(self, positions: Mapping[int, int], *, limit: int) -> Generator[Step, Any, list[Piece]]:
        """Ask for keys from these positions on (partition: first hash). Returns pieces in the order of partitions.

        A partition can be missing in the result. Ask for it again in the next round.
        """
        rows = max(1, min(limit, PIECE_ROWS_MAX))
        shares = {node: {number: positions[number] for number in numbers} for node, numbers in self._shares(positions).items()}
        arguments = {node: _encode(ScanRequest(list(share.items()), rows, self._pattern, self._kind)) for node, share in shares.items()}
        answers = yield from self._call("scan", arguments, partial(_read_pieces, positions))
        pieces = [piece for node, answer in answers.items() for piece in answer if piece.partition in shares[node]]
        self._bytes += sum(len(key) + 16 for piece in pieces for key in piece.keys)
        if self._bytes_max and self._bytes > self._bytes_max:
            raise OverloadedError("the reply would be longer than client-output-buffer-limit allows; use SCAN")
        yield Pause(self._context.turn.now)
        return sorted(pieces, key=lambda piece: piece.partition)

    def counts(self, partitions: Iterable[int]) -> Generator[Step, Any, dict[NodeId, tuple[int, list[int]]]]:
        """Count the keys of these partitions. Returns (number of keys, partitions) for each node that was asked."""
        counted: dict[NodeId, tuple[int, list[int]]] = {}
        left = set(partitions)
        while left:
            shares = self._shares(sorted(left))
            answers = yield from self._call("count", {node: _encode(numbers) for node, numbers in shares.items()}, _read_count)
            for node, answer in answers.items():
                count, numbers = counted.get(node, (0, []))
                counted[node] = (count + answer, numbers + shares[node])
                left.difference_update(shares[node])
        return counted

    def random_of(self, node: NodeId, partitions: list[int]) -> Generator[Step, Any, bytes | None]:
        """Ask a node for a random key of these partitions. Returns None if it has found none at its first try."""
        answers = yield from self._call("random", {node: _encode(partitions)}, _decode_keys)
        found: list[bytes] = answers.get(node, [])
        return found[0] if found else None

    def _shares(self, partitions: Iterable[int]) -> dict[NodeId, list[int]]:
        """Return which node to ask for which partitions. Raises NoQuorumError if one has no live replica."""
        asked = best_replicas(self._context, avoided=self._avoided)
        shares: dict[NodeId, list[int]] = {}
        unavailable = 0
        for partition in partitions:
            node = asked[partition]
            if node is None:
                unavailable += 1
            else:
                shares.setdefault(node, []).append(partition)
        if unavailable:
            raise NoQuorumError(f"no replica of {unavailable} partitions is up; the answer would be incomplete")
        return shares

    def _call(
        self, name: str, arguments: Mapping[NodeId, bytes], decode: Callable[[bytes], Any]
    ) -> Generator[Step, Any, dict[NodeId, Any]]:
        """Ask nodes. Nodes that fail are missing in the result, and the next calls avoid them."""
        answers: dict[NodeId, Any] = yield Ask(list(arguments), name, arguments, decode=decode)
        good = {node: answer for node, answer in answers.items() if answer is not None and not is_error(answer)}
        failed = answers.keys() - good.keys()
        if failed:
            self._avoided |= failed
            self._failures += 1
            if self._failures > FAILURES_MAX:
                node = min(failed)
                answer = answers[node]
                reason = "did not answer in time" if answer is None else f"said {answer[1:].strip().decode('utf-8', 'replace')}"
                raise QuorumTimeoutError(f"node {node[:8]} {reason}")
            if None not in answers.values():
                # They answered with an error, because their view of the ring differs from ours for a moment. Try again soon.
                yield Pause(self._context.turn.now + RETRY_S)
        return good


def _read_pieces(positions: Mapping[int, int], answer: bytes) -> list[Piece]:
    """Decode pieces. Raises PeerProtocolError for a piece that was not asked for, or that does not go forward: the walk would not end."""
    pieces = _decode_pieces(answer)
    if len({piece.partition for piece in pieces}) < len(pieces):
        raise PeerProtocolError("returns two pieces of the same partition")
    for piece in pieces:
        first_hash = positions.get(piece.partition)
        goes_on = piece.next_hash is None or (first_hash is not None and first_hash < piece.next_hash <= HASH_MAX)
        if first_hash is None or piece.looked_at < 0 or not goes_on:
            raise PeerProtocolError("returns a piece that was not asked for")
    return pieces


def _read_count(answer: bytes) -> int:
    if not answer.isdigit() or len(answer) > COUNT_DIGITS_MAX:
        raise PeerProtocolError("answers with something other than a count")
    return int(answer)
