"""`import --follow` compares large collections without holding something for each element."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterable
from itertools import chain

import pytest

from respkv.copying.follow import fingerprints
from respkv.copying.follow.equality import Elements
from respkv.datatypes.kinds.hashes import HASH_KIND
from respkv.errors import RefusedError

NOW_MS = 1_000_000


@pytest.fixture(autouse=True)
def short_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fingerprints, "HELD_MAX", 1000)


def content(numbers: Iterable[int], *more: tuple[bytes, ...]) -> object:
    fields = ((b"%d" % number, b"v") for number in numbers)
    return Elements(HASH_KIND.pieces, chain(more, fields)).content(NOW_MS)


def test_order_repetitions_and_fields_about_to_expire_make_no_difference() -> None:
    expected = content(range(2500))
    assert content([*reversed(range(2500)), 7, 2499], (b"ending", b"v", b"%d" % (NOW_MS + 5))) == expected
    assert content(range(1, 2500)) != expected
    assert content(range(1, 2500), (b"0", b"other")) != expected
    assert content(range(1, 2500), (b"0", b"v", b"%d" % (2 * NOW_MS))) != expected


@pytest.mark.slow
def test_the_memory_is_far_less_than_a_hash_for_each_element() -> None:
    tracemalloc.start()
    try:
        assert content(range(30_000)) is not None
        assert tracemalloc.get_traced_memory()[1] < 500_000
    finally:
        tracemalloc.stop()


def test_a_temporary_file_that_cannot_be_written_is_named(monkeypatch: pytest.MonkeyPatch, tmp_path) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    with pytest.raises(RefusedError, match="TMPDIR"):
        content(range(1000))
