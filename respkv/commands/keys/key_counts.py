"""Count the keys of partitions at a read quorum, without reading the keys where that can be avoided.

Each replica reports its count for a partition. The keys themselves are listed only if the replicas really differ.

Rule 1: replicas whose hash trees have the same root hold the same keys, so either count is right. Equal counts alone
prove nothing.
Rule 2: replicas that still differ after a few rounds, and so not by writes on their way, list their keys as for SCAN.
Rule 3: under load, trees lag and roots keep changing. Replicas that are in step (see `LiveNodes.are_in_step`) differ
only by those writes, so their counts are used without waiting for that to end.
Rule 4: whole lists are compared, and Python loops only over the partitions that differ.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Sequence
from itertools import chain, compress, islice
from operator import ne, not_, or_
from typing import Any, NamedTuple

from respkv.commands.keys.listings import COUNT, SUM, TALLY, CountRequest, PartitionCount, Span, Tally
from respkv.commands.keys.partition_walk import Groups, Readers, Walk, shares_of
from respkv.errors import ClientError
from respkv.ids import NodeId
from respkv.transport.steps import Step

QUICK_ROUNDS = 2
"""Later rounds wait for the hash trees."""
ROUNDS_MAX = 10


class Counted(NamedTuple):
    """What the readers have of some partitions, in total.

    That is a single one, unless the readers agree on each, or one has an earlier release and tells only sums.
    """

    readers: Readers
    counts: tuple[int, ...]
    roots: tuple[int | None, ...]
    sizes: Sequence[float]
    """The highest count of each partition, or an equal share of the highest sum."""


Counts = dict[tuple[int, ...], Counted]


def count_keys(walk: Walk, partitions: Sequence[int]) -> Generator[Step, Any, int]:
    """Return the number of keys in some partitions."""
    tallied = yield from _tally(walk, partitions)
    if tallied is not None:
        return tallied
    total, left = 0, partitions
    before: Counts = {}
    for number in range(ROUNDS_MAX):
        if not left:
            break
        shared = [nodes for nodes in walk.groups(left)[0] if len(nodes) > 1]
        is_thorough = number >= QUICK_ROUNDS or not all(_in_step(walk, shared).values())
        found = yield from _ask_quorums(walk, left, is_thorough=is_thorough)
        in_step = _in_step(walk, {counted.readers for counted in found.values()})
        asked_count, unsettled = len(left), list[int]()
        for group, counted in found.items():
            count = _agreed(counted, before.get(group), are_in_step=in_step[counted.readers])
            if count is None:
                unsettled += group
            else:
                total += count
        before, left = found, unsettled
        trees_lag = any(None in counted.roots for counted in found.values())
        if number >= QUICK_ROUNDS and len(left) == asked_count and not trees_lag:
            break
    pending = dict.fromkeys(sorted(left), 0)
    while pending:
        total += sum(len(piece.keys) for piece in (yield from walk.next_pieces(pending)))
    return total


def _in_step(walk: Walk, quorums: Collection[Readers]) -> dict[Readers, bool]:
    """Return whether the readers of each quorum are in step. Usually one look at all nodes tells."""
    live = walk.context.live
    if live.are_in_step(list(set(chain.from_iterable(quorums)))):
        return dict.fromkeys(quorums, True)
    return {readers: live.are_in_step(readers) for readers in quorums}


def _tally(walk: Walk, partitions: Sequence[int]) -> Generator[Step, Any, int | None]:
    """Return the number of keys in a database if one small answer of each reader settles it."""
    readers, context = walk.span_readers(partitions), walk.context
    if not readers:
        return None
    span = Span(context.coordinator.table.ring.epoch, partitions[0], partitions[-1] + 1)
    answers: list[Tally] = list((yield from walk.ask(TALLY.to(readers, span))).values())
    if len(answers) < len(readers) or len({(each.count, each.counts_digest) for each in answers}) > 1:
        return None
    roots = {each.roots_digest for each in answers}
    is_settled = context.live.are_in_step(readers) if None in roots else len(roots) == 1
    return answers[0].count if is_settled or len(readers) == 1 else None


def estimate_sizes(walk: Walk, partitions: Sequence[int]) -> Generator[Step, Any, dict[int, float]]:
    """Return the highest count that a read quorum has of each partition. One replica may have missed the only write."""
    sizes: dict[int, float] = {}
    for group, counted in (yield from _ask_quorums(walk, partitions, is_thorough=False)).items():
        sizes.update(zip(group, counted.sizes, strict=True))
    return sizes


def _agreed(counted: Counted, before: Counted | None, *, are_in_step: bool) -> int | None:
    """Return the number of keys if it follows from the answers of this round and the last one."""
    readers, counts, roots, _ = counted
    if len(readers) == 1 or (roots[0] is not None and roots.count(roots[0]) == len(roots)):
        # Each replica removes expired keys in its own time.
        return min(counts)
    if None not in roots and len(set(roots) - {0}) == 1:
        # The others have no record at all, as is usual for a fallback.
        return max(counts)
    if not are_in_step:
        return None
    if None in roots and min(counts) == max(counts):
        return counts[0]
    if before is None or before.readers != readers:
        return None
    has_other_root = any(old != new and None not in {old, new} for old, new in zip(before.roots, roots, strict=True))
    return max(counts) if has_other_root or before.counts != counts else None


def _ask_quorums(walk: Walk, partitions: Sequence[int], *, is_thorough: bool) -> Generator[Step, Any, Counts]:
    """Ask a read quorum of each partition once."""
    found: Counts = {}
    left = partitions
    while left:
        groups, is_mixed = walk.groups(left)
        found |= yield from (
            _ask_sums(walk, groups) if is_mixed else _ask_counts(walk, groups, is_thorough=is_thorough)
        )
        if sum(map(len, found)) == len(partitions):
            break
        left = sorted(set(left).difference(chain.from_iterable(found)))
    return found


def _ask_counts(walk: Walk, groups: Groups, *, is_thorough: bool) -> Generator[Step, Any, Counts]:
    """Partitions are missing in the result if one of their readers has failed."""
    shares = shares_of(groups)
    arguments = {node: CountRequest(walk.role_of(node, share), share, is_thorough) for node, share in shares.items()}
    answers: dict[NodeId, PartitionCount] = yield from walk.ask(COUNT.to_each(arguments))
    for node, answer in answers.items():
        if not len(answer.counts) == len(answer.roots) == len(shares[node]):
            raise ClientError(f"node {node[:8]} has counted other partitions than it was asked for")
    counts = {node: iter(answer.counts) for node, answer in answers.items()}
    roots = {node: iter(answer.roots) for node, answer in answers.items()}
    found: Counts = {}
    for nodes, group in groups.items():
        their_counts = [list(islice(counts[node], len(group))) for node in nodes if node in answers]
        their_roots = [list(islice(roots[node], len(group))) for node in nodes if node in answers]
        if len(their_counts) == len(nodes):
            found |= _compare(nodes, group, their_counts, their_roots)
    return found


def _compare(readers: Readers, group: list[int], counts: list[list[int]], roots: list[list[int | None]]) -> Counts:
    """Return one entry for all partitions on which the readers agree, and one for each other partition."""
    # A reader whose trees lag has no roots at all. Then only the counts can be compared.
    do_trees_lag = any(each[0] is None and each.count(None) == len(group) for each in roots)
    pairs: list[tuple[Sequence[object], Sequence[object]]] = [(counts[0], each) for each in counts[1:]]
    differs = [False] * len(group)
    if not do_trees_lag:
        pairs += [(roots[0], each) for each in roots[1:]]
        if None in roots[0]:
            differs = [root is None for root in roots[0]]
    for first, other in pairs:
        if first != other:
            differs = list(map(or_, differs, map(ne, first, other, strict=False), strict=False))
    found: Counts = {}
    alike, sizes = tuple(group), counts[0]
    if any(differs):
        for index in compress(range(len(group)), differs):
            numbers = tuple([each[index] for each in counts])
            found[(group[index],)] = Counted(readers, numbers, tuple([each[index] for each in roots]), [max(numbers)])
        alike, sizes = tuple(compress(group, map(not_, differs))), list(compress(sizes, map(not_, differs)))
    if alike:
        root = None if do_trees_lag else 0
        found[alike] = Counted(readers, (sum(sizes),) * len(readers), (root,) * len(readers), sizes)
    return found


def _ask_sums(walk: Walk, groups: Groups) -> Generator[Step, Any, Counts]:
    """Ask for one sum of all partitions with the same readers, until a reader fails."""
    found: Counts = {}
    for nodes, group in groups.items():
        answers = yield from walk.ask(SUM.to(nodes, group))
        if len(answers) < len(nodes):
            break
        sums = tuple(answers[node] for node in nodes)
        found[tuple(group)] = Counted(nodes, sums, (None,) * len(nodes), [max(sums) / len(group)] * len(group))
    return found
