"""Long values are validated, merged and copied in packed form, with the same results as when they are decoded."""

from __future__ import annotations

import random
import tracemalloc

import msgspec
import pytest

from respkv.datatypes.collection import Collection, open_record
from respkv.datatypes.elements import directory, runs, sections
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import take_body
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.packed import merged
from respkv.datatypes.types import ranking, sorted_sets
from respkv.datatypes.types.sorted_sets import SortedSet, pack_score
from respkv.datatypes.validity import is_well_formed
from respkv.versions.records import HASH, LIST, SET, SORTED_SET, identity, stamped
from tests.datatypes.replacements import LEADERS, History

NEVER_LONG = 1 << 40
each_kind = pytest.mark.parametrize("kind", [SET, SORTED_SET, HASH, LIST], ids=["set", "sorted set", "hash", "list"])


def contents(copy: Collection) -> object:
    """Check the sections and the ranking of a copy, and return what it holds."""
    for part in copy.parts.values():
        for _, section in part.cells.sections():
            cells = section.view()
            assert (section.count, section.packed_bytes) == (len(cells), sections.bytes_in(cells))
            assert section.count <= sections.CELLS_MAX
            assert all(part.cells.get(name) == cells[name] for name in [*cells][:1] + [*cells][-1:])
        if isinstance(part, SortedSet):
            assert part.ranking().slice(0, len(part)) == sorted((score, name) for name, score in part.scores().items())
    return copy.identity(), take_body(copy.pack_collection())


class Contents(History):
    """Observes the cells, but not their order."""

    def states(self) -> list[object]:
        return [each for each in self.play() if isinstance(each, tuple)]

    def observe(self, copy: Collection) -> None:
        self.seen.append(contents(copy))
        if record := copy.pack():
            assert is_well_formed(record)
            assert contents(open_record(record)) == self.seen[-1]


def record_of(kind: int, values: dict[bytes, bytes]) -> bytes:
    leader = Collection(CausalContext())
    KINDS.visible[kind].restore(list(values) if kind == LIST else values, leader.part(kind, stamped(5, LEADERS[0])))
    (delta,) = leader.take_deltas()
    return delta


def numbered(kind: int, count: int) -> bytes:
    return record_of(kind, {b"%08d" % each: b"" if kind == SET else pack_score(each % 97) for each in range(count)})


@pytest.mark.slow
@each_kind
def test_histories_have_the_same_states(kind: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directory, "UNITS_MAX", 4)
    for module in (ranking, sorted_sets):
        monkeypatch.setattr(module, "SORTED_AT_ONCE", 10)
    for seed in range(12):
        monkeypatch.setattr(sections, "CELLS_MAX", (4, 8, 32)[seed % 3])
        monkeypatch.setattr(sections, "SECTION_BYTES_MAX", (150, 8192)[seed % 2])
        monkeypatch.setattr(runs, "LONG_CELLS_MIN", sections.CELLS_MAX + 1)
        found = Contents(seed, kind).states()
        monkeypatch.setattr(runs, "LONG_CELLS_MIN", NEVER_LONG)
        assert found == Contents(seed, kind).states(), seed


@pytest.mark.slow_cases
@each_kind
def test_damaged_records_get_the_same_verdict(kind: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 8)
    rng, intact = random.Random(kind), numbered(kind, 20)
    for at in range(len(identity(intact)), len(intact), 2):
        byte = rng.choice([0, 0x31, 0x92, 0xC5, 0xC6, 0xDF, 0xFF])
        record = intact[:at] + bytes((byte,)) + intact[at + rng.choice([1, 1, 1, 0, 9]) :]
        verdicts = []
        for cells_min in (9, NEVER_LONG):
            monkeypatch.setattr(runs, "LONG_CELLS_MIN", cells_min)
            verdicts.append(is_well_formed(record) and contents(open_record(record)))
        assert verdicts[0] == verdicts[1], at


def test_names_and_values_of_any_length(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runs, "LONG_CELLS_MIN", 4)
    lengths = [0, 239, 240, 255, 256, 65519, 65520, 65535, 65536]
    values = {bytes(length): bytes(lengths[number - 3]) for number, length in enumerate(lengths)}
    record = record_of(HASH, values)
    assert runs.runs_of(record) is not None
    assert open_record(record).parts[HASH].values() == values


def test_a_list_out_of_order_is_decoded_whole() -> None:
    record = numbered(LIST, runs.LONG_CELLS_MIN)
    cells = dict(reversed(take_body(record)[0][LIST].items()))
    backwards = identity(record) + msgspec.msgpack.encode(({LIST: cells}, []))
    assert contents(open_record(backwards)) == contents(open_record(record))


@pytest.mark.slow
@each_kind
def test_a_replica_keeps_a_long_value_packed(kind: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (ranking, sorted_sets):
        monkeypatch.setattr(module, "SORTED_AT_ONCE", 500)
    record, replica = numbered(kind, 10_000), Collection(CausalContext())
    tracemalloc.start()
    try:
        assert is_well_formed(record)
        replica.merge_record(record)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert contents(replica) == (identity(record), take_body(record))
    assert peak_bytes < 3 * len(record)


@pytest.mark.parametrize("count", [10_000, pytest.param(1 << 16, marks=pytest.mark.slow)])
def test_the_merge_of_packed_records_declines_a_long_delta_without_decoding_it(count: int) -> None:
    record = numbered(SET, count)
    tracemalloc.start()
    try:
        assert merged(b"", b"", record) is None
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 2 * len(record)
