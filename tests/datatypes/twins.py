"""Numbers that several actors have incremented, and histories that are played with folds and without."""

from __future__ import annotations

import random
from functools import reduce
from itertools import combinations, permutations

import pytest

from respkv.datatypes.collection import Collection, merge, open_record, without_flushed
from respkv.datatypes.comparison import Comparison, Snapshot
from respkv.datatypes.elements.causal_context import CausalContext, context_of
from respkv.datatypes.elements.cells import AT_LEAST, AT_MOST
from respkv.datatypes.folding import FoldBasis, floor_for, fold
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.datatypes.validity import is_well_formed
from respkv.versions import records
from respkv.versions.records import HASH, SORTED_SET, STRING, stamped
from tests.support.histories import add, contents

NAME = b""
KINDS = pytest.mark.parametrize("kind", [HASH, SORTED_SET, STRING], ids=["hash", "sorted set", "string"])


def actor(number: int) -> bytes:
    return b"life %3d" % number


def increment(
    collection: Collection, kind: int, version: bytes, *, name: bytes = NAME, amount: float = 1
) -> list[bytes]:
    part = collection.part(kind, version)
    if isinstance(part, SortedSet):
        part.increase(name, float(amount))
    else:
        add(part, name, int(amount))
    return collection.take_deltas()


def numbers(record: bytes) -> dict[tuple[int, bytes], float]:
    """Return what clients see."""
    return {
        (kind, name): part.scores()[name] if isinstance(part, SortedSet) else int(part.get(name) or 0)
        for kind, part in open_record(record).parts.items()
        for name in part.cells
    }


def counted(kind: int = HASH, *, lives: int) -> Collection:
    collection = Collection(CausalContext())
    for life in range(1, lives + 1):
        increment(collection, kind, stamped(10 * life, actor(life)))
    return collection


def removal(record: bytes, kind: int, version: bytes) -> bytes:
    collection = open_record(record)
    if kind == STRING:
        collection.clear(version)
    else:
        collection.part(kind, version).remove(NAME)
    return collection.take_deltas()[0]


def repairs(record: bytes, *, source: bytes) -> list[bytes]:
    """Return the deltas that a comparison of large collections finds for a copy."""
    mine, theirs = Snapshot(open_record(record)), Snapshot(open_record(source))
    compared = Comparison(mine, open_record(source), theirs.kinds())
    for kind in {*mine.kinds(), *theirs.kinds()}:
        list(compared.add(kind, b"", b"", theirs.cells(kind, b"", b"")))
    return list(compared.incoming.deltas())


class Twins:
    """A random history of three replicas, played twice: with folds and without.

    Each copy and each message is such a pair.
    """

    def __init__(self, rng: random.Random, kind: int) -> None:
        self.rng, self.kind = rng, kind
        self.names = [NAME] if kind == STRING else [b"%d" % number for number in range(rng.choice((1, 3)))]
        self.copies = [(b"", b"")] * 3
        self.messages: list[tuple[bytes, bytes]] = []
        self.lives, self.stamp, self.folds_count = [1, 2, 3], 1 << 40, 0

    def play(self) -> None:
        weights = {self.count: 30, self.fold: 25, self.deliver: 20, self.exchange: 5, self.repair: 5, self.spread: 15}
        weights |= {
            self.remove: 4,
            self.put: 2,
            self.clear: 1,
            self.set_string: 1,
            self.expire: 1,
            self.flush: 1,
            self.raise_floor: 2,
        }
        for action in self.rng.choices(list(weights), list(weights.values()), k=60):
            self.stamp += 2
            action(self.rng.randrange(3))
            for with_folds, without in self.copies:
                assert numbers(with_folds) == numbers(without), action.__name__

    def take(self, node: int, message: tuple[bytes, bytes]) -> None:
        self.copies[node] = merge(self.copies[node][0], message[0]), merge(self.copies[node][1], message[1])

    def change(self, node: int, command) -> None:
        collections = [open_record(copy) for copy in self.copies[node]]
        deltas = [command(collection, stamped(self.stamp, actor(self.lives[node]))) for collection in collections]
        self.messages += zip(
            *[
                made if isinstance(made, list) else each.take_deltas()
                for made, each in zip(deltas, collections, strict=True)
            ],
            strict=True,
        )
        self.copies[node] = collections[0].pack(), collections[1].pack()

    def count(self, node: int) -> None:
        """Increment all numbers. Usually the node has restarted before."""
        if self.rng.random() < 0.7:
            self.lives[node] = max(self.lives) + 1
        for name in self.names:
            self.stamp += 1
            amount = self.rng.randint(1, 99)
            self.change(node, lambda copy, version: increment(copy, self.kind, version, name=name, amount=amount))  # noqa: B023

    def remove(self, node: int) -> None:
        name = self.rng.choice(self.names)
        self.change(node, lambda copy, version: copy.part(self.kind, version).remove(name))

    def put(self, node: int) -> None:
        name, value = self.rng.choice(self.names), bytes(8) if self.kind == SORTED_SET else b"1000"
        if self.kind == SORTED_SET:
            value += self.rng.choice((b"", AT_LEAST, AT_MOST))
        self.change(node, lambda copy, version: copy.part(self.kind, version).put(name, value))

    def clear(self, node: int) -> None:
        self.change(node, Collection.clear)

    def expire(self, node: int) -> None:
        self.change(node, lambda copy, version: copy.set_expiry(version, 1 << 41))

    def set_string(self, node: int) -> None:
        record = records.string(b"1000", stamp=self.stamp, actor=actor(self.lives[node]))
        self.messages.append((record, record))
        self.take(node, (record, record))

    def flush(self, _: int) -> None:
        floor = records.pack_stamp(self.stamp)
        for pairs in (self.copies, self.messages):
            pairs[:] = [(without_flushed(one, floor), without_flushed(other, floor)) for one, other in pairs]

    def deliver(self, node: int) -> None:
        """A message arrives, perhaps late, for the second time, or before an earlier one."""
        if self.messages:
            self.take(node, self.rng.choice(self.messages[-self.rng.choice((2, 8, 99)) :]))

    def exchange(self, node: int) -> None:
        self.take(node, self.rng.choice(self.copies))

    def spread(self, node: int) -> None:
        for other in range(3):
            self.take(other, self.copies[node])

    def repair(self, node: int) -> None:
        source = self.rng.choice(self.copies)
        if (
            all(map(records.is_collection, [*source, *self.copies[node]]))
            and len({context_of(each).floor for each in [*source, *self.copies[node]]}) == 1
        ):
            one, other = [
                reduce(merge, repairs(mine, source=theirs), mine)
                for mine, theirs in zip(self.copies[node], source, strict=True)
            ]
            assert contents(one)[2] == contents(merge(self.copies[node][0], source[0]))[2]
            self.copies[node] = one, other

    def raise_floor(self, node: int) -> None:
        """No message below a floor is under way."""
        for message in self.messages:
            self.take(node, message)
        self.spread(node)
        if records.is_collection(self.copies[node][0]) and (
            floor := floor_for(open_record(self.copies[node][0]), self.stamp - 10)
        ):
            collections = [open_record(copy) for copy in self.copies[node]]
            for collection in collections:
                collection.raise_floor(floor)
            self.copies[node] = collections[0].pack(), collections[1].pack()

    def fold(self, node: int) -> None:
        """The leader has seen all that the others have.

        Sometimes it loses its fold, which only a late message has then.
        """
        for copy in list(self.copies):
            self.take(node, copy)
        basis = FoldBasis(
            self.stamp, frozenset(map(actor, self.lives)), self.stamp - 4, [context_of(copy) for copy, _ in self.copies]
        )
        delta = fold(
            open_record(self.copies[node][0]), [(self.kind, name) for name in self.names], basis, after=self.stamp - 1
        )
        if delta is not None:
            self.folds_count += 1
            self.messages.append((delta.pack(), b""))
            if self.rng.random() < 0.8:
                self.take(node, self.messages[-1])

    def check(self) -> None:
        """Merge everything in other orders, also into copies that lack what was folded."""
        everything, plain = map(list, zip(*self.copies, *self.messages, strict=True))
        assert all(is_well_formed(record) for record in everything if record)
        whole = reduce(merge, everything)
        assert numbers(whole) == numbers(reduce(merge, plain))
        assert (
            contents(reduce(merge, self.rng.sample(everything, k=len(everything))))
            == contents(whole)
            == contents(merge(whole, everything[-1]))
        )
        folds = [with_folds for with_folds, without in self.messages if with_folds and not without]
        for each in folds:
            some = [each, *self.rng.choices(everything, k=2)]
            merged = [contents(reduce(merge, order)) for order in permutations(some)]
            assert merged == [contents(merge(some[0], merge(some[1], some[2])))] * 6
        for (left, _), (right, _) in combinations(self.copies, 2):
            assert records.identity(left) != records.identity(right) or contents(left) == contents(right)
