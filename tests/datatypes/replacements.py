"""Random histories in which whole values are replaced."""

from __future__ import annotations

import random

from respkv.datatypes.collection import Collection
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import AT_LEAST
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.types.lists import List
from respkv.datatypes.types.sorted_sets import SortedSet, pack_score
from respkv.datatypes.types.unexpired import Unexpired
from respkv.versions.records import HASH, LIST, SET, SORTED_SET, stamped
from tests.support.histories import add

LEADERS = (b"leader 1", b"leader 2")


class History:
    """Two leaders change and replace one key. They and a replica get the deltas late, twice or out of order."""

    def __init__(self, seed: int, kind: int) -> None:
        self.rng, self.kind, self.stamp = random.Random(seed), kind, 100
        self.copies = [Collection(CausalContext()) for _ in range(3)]
        self.unsent: list[list[bytes]] = [[], [], []]
        self.seen: list[object] = []

    def play(self) -> list[object]:
        rng = self.rng
        for _ in range(12):
            number = int(rng.random() < 0.25)
            self.turn(self.copies[number], LEADERS[number])
            deltas = self.copies[number].take_deltas()
            self.seen.append(deltas)
            for other, (copy, unsent) in enumerate(zip(self.copies, self.unsent, strict=True)):
                unsent.extend(deltas if other != number else [])
                while unsent and rng.random() < 0.8:
                    copy.merge_record(unsent.pop(0) if rng.random() < 0.8 else rng.choice(unsent))
                if rng.random() < 0.05 and deltas:
                    copy.merge_record(self.copies[number].pack())
                self.observe(copy)
        return self.seen

    def turn(self, copy: Collection, actor: bytes) -> None:
        rng = self.rng
        for _ in range(rng.choice([1, 1, 2, 3])):
            savepoint = copy.savepoint() if rng.random() < 0.3 else None
            for _ in range(rng.choice([1, 1, 2])):
                rng.choice([self.store, self.store, self.change, self.delete])(copy, actor)
            if savepoint is not None and rng.random() < 0.6:
                self.seen.append(copy.peek_deltas())
                copy.go_back(savepoint)

    def observe(self, copy: Collection) -> None:
        record = copy.pack()
        assert copy.plain() is not None or record == copy.identity() + copy.pack_elements()
        self.seen.append(record)
        for part in copy.parts.values():
            self.seen.append([(low, each.count, each.packed_bytes) for low, each in part.cells.sections()])
            if isinstance(part, SortedSet):
                self.seen.append(len(part.directories()))
                if part.cells.is_divided or self.rng.random() < 0.3:
                    self.seen.append(part.ranking().slice(0, len(part)))

    def version(self, actor: bytes) -> bytes:
        self.stamp += 1
        return stamped(self.stamp, actor)

    def value(self) -> bytes:
        if self.kind == SORTED_SET:
            return pack_score(self.rng.randrange(-5, 5))
        return b"" if self.kind == SET else b"1" * self.rng.choice([1, 1, 1, 3, 30, 400])

    def delete(self, copy: Collection, actor: bytes) -> None:
        (copy.remove_each if copy.needs_receipts(actor) else copy.clear)(self.version(actor))

    def store(self, copy: Collection, actor: bytes) -> None:
        """Replace the key, as RESTORE or COPY does."""
        rng, kind = self.rng, KINDS.visible[self.kind]
        if copy.has_former_life():
            self.delete(copy, actor)
        names = [b"%d" % number for number in rng.sample(range(200), rng.choice([1, 2, 5, 17, 40, 120]))]
        value = [self.value() for _ in names] if self.kind == LIST else {name: self.value() for name in names}
        if rng.random() < 0.5:
            kind.restore(value, copy.part(self.kind, self.version(actor)))
            return
        source = Collection(CausalContext())
        kind.restore(value, source.part(self.kind, self.version(actor)))
        for _ in range(rng.randrange(3)):
            self.change(source, rng.choice(LEADERS))
        part = copy.part(self.kind, self.version(actor))
        self.copy(source, copy, part)

    def copy(self, source: Collection, target: Collection, part: Part) -> None:
        KINDS.visible[self.kind].copy(source, target, 0)

    def change(self, copy: Collection, actor: bytes) -> None:
        rng, part = self.rng, copy.part(self.kind, self.version(actor))
        name = rng.choice([*sorted(part.cells)[:3], b"7"])
        if isinstance(part, List):
            part.push([self.value()], left=rng.random() < 0.5)
        elif rng.random() < 0.2:
            part.remove(name)
        elif isinstance(part, SortedSet):
            part.increase(name, 1.0) if rng.random() < 0.7 else part.put_bound(name, 9.0, AT_LEAST)
        elif self.kind == HASH and rng.random() < 0.6:
            add(part, name, 1)
        else:
            part.put(name, self.value())
            if self.kind == HASH:
                Unexpired(copy, HASH, now_ms=0).set_expiry(name, 5000)
        copy.leave_receipts()
