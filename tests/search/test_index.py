"""The memory of an index, and the slices of its work."""

from __future__ import annotations

import gc
import struct
import subprocess
import sys
import tracemalloc

import pytest

from respkv.search import segments
from respkv.search.effort import finish
from respkv.search.requests import parse_search
from tests.support.search import Shards

SCHEMA = "SCHEMA g TAG n NUMERIC t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 16 DISTANCE_METRIC L2"


def document(number):
    text = b"words of %d and %dings" % (number % 50, number)
    return {b"g": b"tag%d" % number, b"n": b"%d" % number, b"t": text, b"v": struct.pack("<16f", *[number] * 16)}


def fill(index, count):
    for number in range(count):
        index.put(b"doc:%d" % number, document(number), partition=number % 6, identity=b"%016d" % number, expires_ms=0)


def tidy(index, **options):
    while index.tidy(**options):
        pass


@pytest.mark.slow
def test_counted_memory_follows_real_memory():
    (index,) = Shards(SCHEMA).indexes
    tracemalloc.start()
    try:
        fill(index, 4000)
        for kept in (4000, 1000, 200):
            for number in range(kept, 4000):
                index.remove(b"doc:%d" % number)
            tidy(index)
            gc.collect()
            assert 0.9 < index.memory_bytes / tracemalloc.get_traced_memory()[0] < 1.4
            assert index.memory_bytes < 1500 * kept
    finally:
        tracemalloc.stop()


def test_an_eager_tidy_frees_what_a_usual_one_leaves():
    (index,) = Shards(SCHEMA).indexes
    fill(index, 300)
    full = index.memory_bytes
    for number in range(270, 300):
        index.remove(b"doc:%d" % number)
    tidy(index)
    promised = index.reclaimable_bytes
    assert (index.memory_bytes, promised) == (full, pytest.approx(full / 10, rel=0.2))
    tidy(index, eagerly=True)
    assert (index.memory_bytes, index.reclaimable_bytes) == (pytest.approx(full - promised, rel=0.01), 0)


@pytest.mark.slow
def test_one_large_document_that_changes_does_not_pile_up_among_small_ones():
    shards = Shards(SCHEMA)
    (index,) = shards.indexes
    fill(index, 300)
    for number in range(20):
        shards.put(b"large", {b"g": b"%d" % number * 100_000})
        tidy(index)
    assert index.memory_bytes < 2_500_000


def test_a_query_keeps_a_compacted_segment_until_it_ends():
    shards = Shards(SCHEMA)
    (index,) = shards.indexes
    shards.put(b"long", {b"t": b"many words " * 5000})
    work = index.find(parse_search(shards.definition, [b"word"]), partitions=shards.shares[0], now_ms=0, count=1)
    next(work)
    shards.remove(b"long")
    tidy(index)
    assert index.reclaimable_bytes > 100_000
    assert finish(work).total == 1
    assert index.needs_tidy
    tidy(index)
    assert (index.memory_bytes, index.reclaimable_bytes) == (Shards(SCHEMA).indexes[0].memory_bytes, 0)


def test_changes_of_leaders_leave_no_trail_of_segments():
    shards = Shards(SCHEMA)
    (index,) = shards.indexes
    for number in range(40):
        shards.put(b"doc:%d" % number, document(number))
        index.lead(range(6 * (number % 2)))
        tidy(index)
    assert len(index._segments) <= 2


def test_a_change_of_other_fields_keeps_the_row_and_renews_its_expiry():
    shards = Shards(SCHEMA)
    shards.put(b"k", document(1))
    shards.put(b"k", document(1) | {b"other": b"1"}, expires_ms=2000)
    assert (shards.indexes[0].reclaimable_bytes, shards.ask(b"FT.SEARCH", "* NOCONTENT")) == (0, [1, b"k"])
    shards.now_ms = 2000
    assert shards.ask(b"FT.SEARCH", "* NOCONTENT") == [0]


@pytest.mark.slow
def test_long_queries_yield_often_and_leave_no_cycles(monkeypatch):
    monkeypatch.setattr(segments, "ROWS_MAX", 4096)
    shards = Shards(SCHEMA)
    fill(shards.indexes[0], 12_000)
    counts = []

    def count_steps(works):
        (work,), count = works, 0
        try:
            while next(work) is None:
                count += 1
        except StopIteration as end:
            counts.append(count)
            return [end.value]

    gc.collect()
    gc.disable()
    try:
        assert shards.ask(b"FT.SEARCH", "@g:{tag*} LIMIT 0 0", run=count_steps) == [12_000]
        assert shards.ask(b"FT.SEARCH", "*ings LIMIT 0 0", run=count_steps) == [12_000]
        assert len(shards.ask(b"FT.SEARCH", "* SORTBY g NOCONTENT LIMIT 0 10000", run=count_steps)) == 10_001
        grouped = "* APPLY abs(@n) AS a GROUPBY 1 @g REDUCE SUM 1 @a AS s SORTBY 2 @s DESC MAX 1"
        assert shards.ask(b"FT.AGGREGATE", grouped, run=count_steps) == [12_000, [b"g", b"tag11999", b"s", b"11999"]]
        del shards
        assert gc.collect() == 0
    finally:
        gc.enable()
    assert min(counts) >= 3


@pytest.mark.slow
def test_definitions_and_results_need_neither_numpy_nor_the_stemmer():
    code = "import sys, respkv.search.definitions, respkv.search.results; print({'numpy', 'Stemmer'} & {*sys.modules})"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "set()\n"
