"""Count the keys of partitions at a read quorum, without reading the keys where that can be avoided.

Rule 1: replicas whose hash trees have the same root hold the same keys, so either count is right. Equal counts alone prove nothing.
Rule 2: replicas that still differ after a few rounds, and so not by writes on their way, list their keys as for SCAN.
Rule 3: under load, trees lag and roots keep changing. Replicas that are in step (see `LiveNodes.are_in_step`) differ only by those writes,
so their counts are used without waiting for that to end.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Sequence
from typing import Any, NamedTuple

import msgspec

from respkv.commands.listings import Census, CensusRequest
from respkv.commands.partition_walk import Readers, Walk, shares_of
from respkv.errors import ClientError, PeerProtocolError
from respkv.ids import NodeId
from respkv.transport import border
from respkv.transport.steps import Step

QUICK_ROUNDS = 2
"""Later rounds wait for the hash trees."""
ROUNDS_MAX = 10
COUNT_DIGITS_MAX = 18

_encode = msgspec.msgpack.Encoder().encode
_decode_census = border.reader(Census)


class Counted(NamedTuple):
    """What the readers have of some partitions. That is a single one, unless a reader has an earlier release and tells only sums."""

    readers: Readers
    counts: tuple[int, ...]
    roots: tuple[int | None, ...]


Counts = dict[tuple[int, ...], Counted]


def count_keys(walk: Walk, partitions: Sequence[int]) -> Generator[Step, Any, int]:
    """Return the number of keys in some partitions."""
    live, total = walk.context.live, 0
    left = list(partitions)
    before: Counts = {}
    for number in range(ROUNDS_MAX):
        if not left:
            break
        is_thorough = number >= QUICK_ROUNDS or any(
            len(nodes) > 1 and not live.are_in_step(nodes) for nodes in set(walk.readers(left).values())
        )
        found = yield from ask_counts(walk, left, is_thorough=is_thorough)
        in_step = {readers: live.are_in_step(readers) for readers in {counted.readers for counted in found.values()}}
        asked_count, left = len(left), []
        for group, counted in found.items():
            count = _agreed(counted, before.get(group), are_in_step=in_step[counted.readers])
            if count is None:
                left += group
            else:
                total += count
        before = found
        trees_lag = any(None in counted.roots for counted in found.values())
        if number >= QUICK_ROUNDS and len(left) == asked_count and not trees_lag:
            break
    pending = dict.fromkeys(sorted(left), 0)
    while pending:
        total += sum(len(piece.keys) for piece in (yield from walk.next_pieces(pending)))
    return total


def _agreed(counted: Counted, before: Counted | None, *, are_in_step: bool) -> int | None:
    """Return the number of keys if it follows from the answers of this round and the last one."""
    readers, counts, roots = counted
    # A fallback often has nothing of a partition.
    different = set(roots) - {0}
    if len(readers) == 1 or (len(different) <= 1 and None not in different):
        # Each replica removes expired keys in its own time.
        return min((count for count, root in zip(counts, roots, strict=True) if root != 0), default=0)
    if not are_in_step:
        return None
    if None in roots and min(counts) == max(counts):
        return counts[0]
    if before is None or before.readers != readers:
        return None
    has_other_root = any(old != new and None not in {old, new} for old, new in zip(before.roots, roots, strict=True))
    return max(counts) if has_other_root or before.counts != counts else None


def ask_counts(walk: Walk, partitions: Iterable[int], *, is_thorough: bool = False) -> Generator[Step, Any, Counts]:
    """Ask a read quorum of each partition once."""
    found: Counts = {}
    left = list(partitions)
    while left:
        readers = walk.readers(left)
        if walk.has_earlier_release(set().union(*set(readers.values()))):
            found |= yield from _ask_sums(walk, walk.primaries_among(readers))
        else:
            found |= yield from _ask_census(walk, readers, is_thorough=is_thorough)
        done = {partition for group in found for partition in group}
        left = [partition for partition in left if partition not in done]
    return found


def _ask_census(walk: Walk, readers: dict[int, Readers], *, is_thorough: bool) -> Generator[Step, Any, Counts]:
    """Partitions are missing in the result if one of their readers has failed."""
    shares = shares_of(readers)
    arguments = {node: _encode(CensusRequest(walk.role_of(node, share), share, is_thorough)) for node, share in shares.items()}
    answers: dict[NodeId, Census] = yield from walk.call("census", arguments, _decode_census)
    for node, answer in answers.items():
        if not len(answer.counts) == len(answer.roots) == len(shares[node]):
            raise ClientError(f"node {node[:8]} has counted other partitions than it was asked for")
    counts = {node: dict(zip(shares[node], answer.counts, strict=True)) for node, answer in answers.items()}
    roots = {node: dict(zip(shares[node], answer.roots, strict=True)) for node, answer in answers.items()}
    complete = {nodes for nodes in set(readers.values()) if answers.keys() >= set(nodes)}
    return {
        (number,): Counted(nodes, tuple([counts[node][number] for node in nodes]), tuple([roots[node][number] for node in nodes]))
        for number, nodes in readers.items()
        if nodes in complete
    }


def _ask_sums(walk: Walk, readers: dict[int, Readers]) -> Generator[Step, Any, Counts]:
    """Ask for one sum of all partitions with the same readers, until a reader fails."""
    groups: dict[Readers, list[int]] = {}
    for partition, nodes in readers.items():
        groups.setdefault(nodes, []).append(partition)
    found: Counts = {}
    for nodes, group in groups.items():
        answers = yield from walk.call("count", dict.fromkeys(nodes, _encode(group)), _read_sum)
        if len(answers) < len(nodes):
            break
        found[tuple(group)] = Counted(nodes, tuple(answers[node] for node in nodes), (None,) * len(nodes))
    return found


def _read_sum(answer: bytes) -> int:
    if not answer.isdigit() or len(answer) > COUNT_DIGITS_MAX:
        raise PeerProtocolError("answers with something other than a count")
    return int(answer)
