"""Cells in pages and sections, compared with a dictionary."""

import random
from bisect import bisect_left

import pytest

from respkv.datatypes.elements import directory, sections
from respkv.datatypes.elements.sections import Cells, as_section, bytes_in


def name_of(rng):
    return b"%03d" % rng.randrange(150)


@pytest.mark.slow_cases
@pytest.mark.parametrize("seed", range(12))
def test_ordered_cells_are_a_sorted_dictionary(seed, monkeypatch):
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    monkeypatch.setattr(sections, "SECTION_BYTES_MAX", 100)
    monkeypatch.setattr(directory, "UNITS_MAX", 2 + seed % 3)
    rng, cells, expected = random.Random(seed), Cells(is_ordered=True), {}
    shared, shared_cells = cells.share(), {}
    for step in range(400):
        # The size grows at first and then falls, so that sections and pages are split and removed.
        if rng.random() < (0.85 if step < 150 else 0.1):
            name, cell = name_of(rng), rng.randbytes(16 + rng.randrange(40))
            assert cells.put(name, cell) == expected.get(name)
            expected[name] = cell
        else:
            name = rng.choice([*expected, b"none"])
            assert cells.remove(name) == expected.pop(name, None)
        names = sorted(expected)
        assert (len(cells), cells.packed_bytes()) == (len(expected), bytes_in(expected))
        start, end = sorted([name_of(rng), name_of(rng)])
        start, end = rng.choice([start, b""]), rng.choice([end, b""])
        inside = names[bisect_left(names, start) : bisect_left(names, end) if end else None]
        assert [name for some, _ in cells.walk(left=True, start=start, end=end) for name in some] == inside
        assert [name for some, _ in cells.walk(left=False, start=start, end=end) for name in some] == inside[::-1]
        assert cells.rank(start) == bisect_left(names, start)
        first, stop = rng.randrange(len(names) + 1), rng.randrange(len(names) + 2)
        assert [name for some, _ in cells.ranges(first, stop) for name in some] == names[first:stop]
        if step % 25 == 0:
            found = [as_section(unit).view() for _, _, unit in shared.units_in(b"", b"")]
            assert {name: cell for each in found for name, cell in each.items()} == shared_cells
            shared, shared_cells = cells.share(), dict(expected)
    assert dict(cells.items()) == expected
