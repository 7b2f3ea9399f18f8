"""A bulk load makes the same records, deltas and merged states as writing cell by cell, byte for byte."""

from __future__ import annotations

import tracemalloc
from collections import Counter
from collections.abc import Iterable

import msgspec
import pytest

from respkv.datatypes.collection import Collection, open_record
from respkv.datatypes.elements import directory, sections
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.packed_units import joined_maps
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.types.deadlines import Expirable, Members
from respkv.datatypes.types.lists import List
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.versions.records import HASH, LIST, SET, SORTED_SET, stamped
from tests.datatypes.replacements import LEADERS, History

SEEDS = 20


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


@pytest.mark.slow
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
            for part_class in (Members, SortedSet, Expirable):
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
