"""A bulk load makes the same records, deltas and merged states as writing cell by cell, byte for byte."""

from __future__ import annotations

import random
import tracemalloc
from collections import Counter
from collections.abc import Iterable

import msgspec
import pytest

from respkv.datatypes.collection import Collection, open_record
from respkv.datatypes.elements import directory, sections
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import AT_LEAST, Cell
from respkv.datatypes.elements.packed_units import joined_maps
from respkv.datatypes.elements.parts import Part, PlainPart
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.types.deadlines import Hash
from respkv.datatypes.types.fields import Fields
from respkv.datatypes.types.lists import List
from respkv.datatypes.types.sorted_sets import SortedSet, pack_score
from respkv.versions.records import HASH, LIST, SET, SORTED_SET, stamped
from tests.support.histories import add

LEADERS = (b"leader 1", b"leader 2")
SEEDS = 20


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
                Fields(copy, 0).set_expiry(name, 5000)
        copy.leave_receipts()


class CellByCell(History):
    """Copies with the methods for single elements."""

    def copy(self, source: Collection, target: Collection, part: Part) -> None:
        original = source.parts[self.kind]
        if isinstance(part, List) and isinstance(original, List):
            part.push(original.slice(0, len(original)), left=False)
        elif source.has_deadlines():
            super().copy(source, target, part)
        else:
            part.copy_from(original)


@pytest.mark.slow_cases
@pytest.mark.parametrize("kind", [SET, SORTED_SET, HASH, LIST], ids=["set", "sorted set", "hash", "list"])
def test_bulk_loads_equal_single_writes(kind: int, monkeypatch: pytest.MonkeyPatch) -> None:
    loads: Counter[str] = Counter()
    load = Cells.load

    def counted_load(self: Cells, chunks: Iterable[dict[bytes, Cell]]) -> None:
        loads["merge" if isinstance(chunks, list) else "leader"] += 1
        load(self, chunks)

    monkeypatch.setattr(Cells, "load", counted_load)
    monkeypatch.setattr(directory, "UNITS_MAX", 4)
    for seed in range(SEEDS):
        monkeypatch.setattr(sections, "CELLS_MAX", (4, 8, 32)[seed % 3])
        monkeypatch.setattr(sections, "SECTION_BYTES_MAX", (150, 8192)[seed % 2])
        monkeypatch.setattr(sections, "UNDIVIDED_BYTES_MAX", (600, 1 << 20)[seed % 5 % 2])
        found = History(seed, kind).play()
        with monkeypatch.context() as patched:
            for part_class in (PlainPart, SortedSet, Hash):
                patched.setattr(part_class, "can_load", lambda _: False)
            patched.setattr(Collection, "_are_new", lambda *_: False)
            assert found == CellByCell(seed, kind).play(), seed
    assert min(loads["merge"], loads["leader"]) > SEEDS


@pytest.mark.parametrize("count", [0, 15, 16, 65535, 65536])
def test_joined_maps_have_the_bytes_of_one_map(count: int) -> None:
    items = list(enumerate(range(count)))
    maps = [msgspec.msgpack.encode(dict(each)) for each in (items[:3], items[3:])]
    assert b"".join(joined_maps(maps, count=count)) == msgspec.msgpack.encode(dict(items))


@pytest.mark.slow
def test_a_copy_of_a_large_set_stays_packed() -> None:
    source, target = Collection(CausalContext()), Collection(CausalContext())
    source.part(SET, stamped(1, LEADERS[0])).put_all((b"%08d" % number, b"") for number in range(30_000))
    for _, section in source.parts[SET].cells.sections():
        section.close()
    target.part(SET, stamped(2, LEADERS[0]))
    tracemalloc.start()
    try:
        KINDS.visible[SET].copy(source, target, 0)
        (delta,) = target.take_deltas()
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert set(open_record(delta).parts[SET].cells) == set(source.parts[SET].cells)
    assert peak_bytes < 5 * len(delta)
