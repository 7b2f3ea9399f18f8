"""Tests of the tables: order, scans, stalls, purging, damage and crashes."""

from __future__ import annotations

import os
import pickle
import random
import struct
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from xxhash import xxh64_intdigest

from respkv.errors import DamageError, StorageError
from respkv.storage.disk.tables import Tables, TablesOptions
from respkv.storage.disk.tables_salvage import salvage
from respkv.storage.freeze import BATCH_BYTES, BATCH_ROWS, HINTS_PARTITION, Row

Rows = list[tuple[bytes, bytes]]


@pytest.fixture
def tables(tmp_path: Path) -> Iterator[Tables]:
    # Older releases created it like this.
    (tmp_path / "tables").mkdir(mode=0o755)
    opened = Tables(tmp_path / "tables")
    yield opened
    opened.close()


def write_all(tables: Tables, rows: list[Row]) -> None:
    for start in range(0, len(rows), 500):
        assert tables.write(rows[start : start + 500])


def read_pages(tables: Tables, partition: int, *, limit: int) -> list[Rows]:
    pages: list[Rows] = []
    next_hash: int | None = 0
    while next_hash is not None:
        rows, next_hash = tables.scan(partition, first_hash=next_hash, rows_max=limit)
        pages.append(rows)
    return pages


def delete_all_flushed(tables: Tables, below: bytes) -> int:
    """Returns the number of calls that it took."""
    first: bytes | None = b""
    calls = 0
    while first is not None:
        first = tables.delete_below(below, range(1 << 14), first=first, rows_max=BATCH_ROWS)
        calls += 1
    return calls


@pytest.mark.slow
def test_a_call_passes_few_deleted_rows_and_misses_no_other(tables: Tables) -> None:
    """A single step of an iterator passed all of them, and held the GIL for 80 ms for each 100,000."""
    keys = [b"key:%d" % number for number in range(30_000)]
    write_all(tables, [(3, key, stamp(9 if number % 5000 == 0 else 1) + b"v") for number, key in enumerate(keys)])
    # One compaction would drop the deleted rows.
    assert tables.statistics()["level0_files_count"] == 0
    assert delete_all_flushed(tables, stamp(5)) == len(keys) // BATCH_ROWS
    pages = read_pages(tables, 3, limit=BATCH_ROWS)
    assert [key for page in pages for key, _ in page] == sorted(keys[::5000], key=xxh64_intdigest)
    assert 30 <= len(pages) < 200
    assert 30 <= delete_all_flushed(tables, stamp(10)) < 300
    assert not any(read_pages(tables, 3, limit=BATCH_ROWS))


def test_other_users_cannot_read_the_files(tables: Tables, tmp_path: Path) -> None:
    assert (tmp_path / "tables").stat().st_mode & 0o777 == 0o700


def test_records_are_read_in_the_order_of_the_request_and_never_unpickled(tables: Tables, tmp_path: Path) -> None:
    pickled = pickle.dumps({"a": 1})
    assert tables.write(
        [(1, b"a", b"A"), (2, b"a", b"AA"), (1, b"empty", b""), (1, b"gone", b"x"), (3, b"pickled", pickled)]
    )
    assert tables.write([(1, b"gone", None), (1, b"never", None)])
    asked = [(2, b"a"), (1, b"gone"), (1, b"a"), (3, b"a"), (1, b"empty"), (1, b"a"), (3, b"pickled")]
    assert tables.get_many(asked) == [b"AA", None, b"A", None, b"", b"A", pickled]
    assert [path.stat().st_size for path in (tmp_path / "tables").glob("*.log")] == [0], "the write-ahead log is off"


def test_a_scan_returns_its_partition_in_the_order_of_hashes(tables: Tables) -> None:
    write_all(
        tables,
        [
            (partition, b"key:%d" % number, b"%d" % partition)
            for number in range(2_000)
            for partition in (0, 6, 7, 8, 16_383)
        ],
    )
    for is_flushed in (False, True):
        if is_flushed:
            tables.write_out()
        for partition in (0, 7, 16_383):
            pages = read_pages(tables, partition, limit=BATCH_ROWS + 77)
            found = [row for page in pages for row in page]
            assert {record for _, record in found} == {b"%d" % partition}
            assert len(found) == 2_000
            hashes = [xxh64_intdigest(key) for key, _ in found]
            assert hashes == sorted(hashes)
            assert all(len(page) == BATCH_ROWS + 77 for page in pages[:-1])
        assert read_pages(tables, 5, limit=10) == [[]]


@settings(max_examples=60)
@given(hashes=st.lists(st.sampled_from([0, 1, 2, 5, 2**63, 2**64 - 1]), max_size=60), limit=st.integers(1, 20))
def test_no_page_loses_or_repeats_rows_that_share_a_hash(
    tmp_path_factory: pytest.TempPathFactory, hashes: list[int], limit: int
) -> None:
    """An attacker can find keys that share a hash. Here the rows are written as if xxh64 had given these hashes."""
    tables = Tables(tmp_path_factory.mktemp("tables"))
    assert tables.write_raw(
        [(struct.pack(">HQ", 3, place) + b"%06d" % number, b"r%d" % number) for number, place in enumerate(hashes)]
    )
    assert tables.write_raw([(struct.pack(">HQ", 4, 0) + b"other", b"other")])
    pages = read_pages(tables, 3, limit=limit)
    found = [record for page in pages for _, record in page]
    assert sorted(found) == sorted(b"r%d" % number for number in range(len(hashes)))
    assert len(pages) <= len(set(hashes)) + 1
    tables.close()


def test_a_scan_is_limited_by_bytes(tables: Tables) -> None:
    assert tables.write([(1, b"key:%d" % number, bytes(BATCH_BYTES // 3)) for number in range(20)])
    assert tables.write([(2, b"key:%d" % number, bytes(2 * BATCH_BYTES)) for number in range(2)])
    assert [len(page) for page in read_pages(tables, 1, limit=100)] == [3] * 6 + [2]
    assert [len(page) for page in read_pages(tables, 2, limit=100)] == [1, 1]


def test_the_last_row_of_a_key_in_a_batch_counts(tables: Tables) -> None:
    assert tables.write(
        [(1, b"a", b"2"), (1, b"b", None), (1, b"c", b"2"), (1, b"a", None), (1, b"b", b"1"), (1, b"c", b"1")]
    )
    assert tables.get_many([(1, b"a"), (1, b"b"), (1, b"c")]) == [None, b"1", b"1"]


def test_the_upper_bound_of_a_scan_outlives_its_bytes(tables: Tables) -> None:
    """Rocksdict keeps a pointer to the bytes of the bound, but no reference."""
    write_all(tables, [(partition, b"%d" % number, b"x") for partition in range(20) for number in range(50)])
    tables.write_out()
    for round_number in range(200):
        partition = round_number % 20
        rows = tables.raw_rows(partition, backwards=bool(round_number % 2))
        next(rows)
        _litter = [os.urandom(2) for _ in range(50)]
        assert len(list(rows)) == 49


def stamp(number: int) -> bytes:
    return number.to_bytes(8, "big")


@pytest.mark.parametrize("rows_max", [1, 7, 10_000])
def test_a_purge_deletes_only_records_below_the_stamp(tables: Tables, rows_max: int) -> None:
    write_all(tables, [(number % 5, b"key:%d" % number, stamp(number) + b"rest") for number in range(300)])
    assert tables.write([(HINTS_PARTITION, b"hint", stamp(1))])
    assert tables.write_watermark(stamp(1))
    first: bytes | None = b""
    while first is not None:
        following = tables.delete_below(stamp(200), range(1 << 14), first=first, rows_max=rows_max)
        assert following != first
        first = following
    left = list(tables.rows())
    assert sorted(record for partition, _, record in left if partition < 5) == [
        stamp(number) + b"rest" for number in range(200, 300)
    ]
    assert left[-1] == (HINTS_PARTITION, b"hint", stamp(1))
    assert tables.watermark() == stamp(1)


@pytest.mark.slow
def test_a_stalled_write_is_refused_and_loses_nothing(tmp_path: Path) -> None:
    """A write that waited for RocksDB would hold the GIL. A tiny buffer makes it stall."""
    tables = Tables(tmp_path, TablesOptions(write_buffer_bytes=1 << 16))
    record = random.Random(1).randbytes(3_000)
    stalls = 0
    for number in range(0, 20_000, 100):
        batch: list[Row] = [(number % 64, b"%d" % (number + step), record) for step in range(100)]
        while not tables.write(batch):
            stalls += 1
            tables.write_out()
    assert stalls > 0
    tables.write_out()
    assert sum(1 for _ in tables.rows()) == 20_000
    tables._rocksdb.compact_range(None, None)
    assert not tables.stalled()
    tables.close()


def test_tables_can_be_opened_again_with_their_options_after_a_scan_that_did_not_reach_the_end(tmp_path: Path) -> None:
    options = TablesOptions(block_cache_bytes=5 << 20)
    tables = Tables(tmp_path, options)
    write_all(tables, [(1, b"%d" % number, b"x") for number in range(100)])
    tables.scan(1, first_hash=0, rows_max=3)
    with pytest.raises(StorageError, match="open RocksDB"):
        Tables(tmp_path)
    tables.close()
    again = Tables(tmp_path, options)
    assert again._number("block-cache-capacity") == 5 << 20
    assert sum(1 for _ in again.rows()) == 100
    again.close()
    with pytest.raises(StorageError):
        tables.get_many([(1, b"1")])


@pytest.mark.slow
def test_a_thread_can_read_while_the_loop_writes(tables: Tables) -> None:
    write_all(tables, [(1, b"%d" % number, b"old") for number in range(5_000)])
    tables.write_out()
    seen: set[bytes | None] = set()

    def read_keys() -> None:
        for start in range(0, 5_000, 50):
            seen.update(tables.get_many([(1, b"%d" % number) for number in range(start, start + 50)]))

    thread = threading.Thread(target=read_keys)
    thread.start()
    write_all(tables, [(1, b"%d" % number, b"new") for number in range(5_000)])
    thread.join()
    assert seen <= {b"old", b"new"}
    assert set(tables.get_many([(1, b"%d" % number) for number in range(5_000)])) == {b"new"}


def test_statistics(tables: Tables) -> None:
    write_all(tables, [(1, b"%d" % number, random.Random(number).randbytes(50)) for number in range(1_000)])
    assert tables.statistics()["write_buffer_bytes"] > 50_000
    tables.write_out()
    statistics = tables.statistics()
    assert (statistics["rows_estimate"], statistics["level0_files_count"], statistics["is_stalled"]) == (
        1_000,
        1,
        False,
    )
    assert statistics["bytes_on_disk"] == tables.size_bytes() > 50_000


# --- crashes and damage

WRITER = """
import os, sys, pathlib
from respkv.storage.disk.tables import Tables
tables = Tables(pathlib.Path(sys.argv[1]))
assert tables.write([(1, b"%d" % number, b"flushed") for number in range(400)])
assert tables.write_watermark(b"mark")
tables.write_out()
assert tables.write([(1, b"%d" % number, b"not flushed") for number in range(200, 600)])
os.kill(os.getpid(), 9)
"""


@pytest.mark.slow
def test_flushed_rows_survive_a_kill(tmp_path: Path) -> None:
    killed = subprocess.run(
        [sys.executable, "-c", WRITER, str(tmp_path / "tables")], cwd=Path(__file__).parents[3], check=False
    )
    assert killed.returncode == -9
    tables = Tables(tmp_path / "tables")
    records = tables.get_many([(1, b"%d" % number) for number in range(600)])
    # Rows that were not flushed may be missing, because the commit log has them.
    assert set(records[:200]) == {b"flushed"}
    assert set(records[200:400]) <= {b"flushed", b"not flushed"}
    assert set(records[400:]) <= {None, b"not flushed"}
    assert tables.watermark() == b"mark"
    tables.close()


def make_damaged_tables(directory: Path) -> list[tuple[int, bytes]]:
    """Write 20,000 rows, and damage a block of the largest file."""
    rng = random.Random(1)
    tables = Tables(directory)
    keys = [(number % 200, b"key:%d" % number) for number in range(20_000)]
    write_all(tables, [(partition, key, rng.randbytes(60)) for partition, key in keys])
    assert tables.write_watermark(b"mark")
    tables.write_out()
    tables.close()
    path = max(directory.glob("*.sst"), key=lambda path: path.stat().st_size)
    with path.open("r+b") as file:
        file.seek(path.stat().st_size // 2)
        file.write(b"\xff\x00" * 8)
    return keys


@pytest.mark.slow
@pytest.mark.parametrize("open_files_max", [12, 512])
def test_the_cache_answers_as_the_disk_would_or_not_at_all(tmp_path: Path, open_files_max: int) -> None:
    rng, options = random.Random(1), TablesOptions(block_cache_bytes=1 << 20, open_files_max=open_files_max)
    tables, keys = Tables(tmp_path, options), [(number % 7, b"key:%d" % number) for number in range(1500)]
    answers: set[tuple[bool, bool]] = set()
    for step in range(12):
        rows = [(*key, rng.choice([None, rng.randbytes(3000)])) for key in rng.sample(keys, 200)]
        assert tables.write(rows)
        assert [tables.get_cached(partition, key) for partition, key, _ in rows] == [row[2] or b"" for row in rows]
        tables.write_out()
        if step % 4 == 3:
            tables.close()
            tables = Tables(tmp_path, options)
        for cached, record in zip([tables.get_cached(*key) for key in keys], tables.get_many(keys), strict=True):
            assert cached in {None, record or b""}
            answers.add((cached is None, record is None))
    assert len(answers) == 4
    tables.close()


@pytest.mark.slow
def test_the_cache_does_not_take_a_damaged_row_for_absent(tmp_path: Path) -> None:
    keys = make_damaged_tables(tmp_path)
    tables, damaged = Tables(tmp_path), []
    assert [tables.get_cached(*key) for key in keys[:100]] == [None] * 100, "it does not read the disk"
    for key in keys:
        try:
            assert tables.get_many([key]) == [tables.get_cached(*key)]
        except DamageError:
            damaged.append(tables.get_cached(*key))
    assert set(damaged) == {None}
    tables.close()


@pytest.mark.slow
def test_every_way_of_reading_reports_a_damaged_block(tmp_path: Path) -> None:
    keys = make_damaged_tables(tmp_path)
    tables = Tables(tmp_path)
    with pytest.raises(DamageError, match="Corruption"):
        tables.get_many(keys)
    with pytest.raises(DamageError, match="Corruption"):
        list(tables.rows())
    with pytest.raises(DamageError, match="Corruption"):
        sum(len(read_pages(tables, partition, limit=30)) for partition in range(200))
    with pytest.raises(DamageError, match="Corruption"):
        delete_all_flushed(tables, stamp(0))
    tables.close()


@pytest.mark.slow
def test_readable_rows_of_damaged_tables_are_salvaged(tmp_path: Path) -> None:
    keys = make_damaged_tables(tmp_path / "old")
    source, target = Tables(tmp_path / "old"), Tables(tmp_path / "new")
    saved = salvage(source, target)
    assert 1 <= len(saved.damaged_partitions) <= 3
    records = target.get_many(keys)
    missing = {partition for (partition, _), record in zip(keys, records, strict=True) if record is None}
    assert missing <= saved.damaged_partitions
    assert 0 < records.count(None) < 200, "a block is lost, not a partition"
    assert target.watermark() == b"mark"
    assert saved.rows_count == len(keys) - records.count(None) + 1
    source.close()
    target.close()


def test_a_range_deletion_hides_neither_later_writes_nor_other_partitions(tmp_path: Path) -> None:
    tables = Tables(tmp_path)
    write_all(tables, [(number % 4, b"%d" % number, stamp(1)) for number in range(8000)])
    assert tables.write([(2, b"newer", stamp(5))])
    tables.write_out()
    assert tables.delete_ranges(stamp(5), range(3)) == [range(2, 3)]
    assert tables.write([(0, b"0", stamp(6))])
    for _ in range(2):
        assert tables.get_many([(0, b"0"), (0, b"4"), (3, b"3")]) == [stamp(6), None, stamp(1)]
        assert tables.get_cached(0, b"0") == stamp(6)
        assert not tables.get_cached(0, b"4")
        # Rows that were deleted one by one would take several calls.
        assert [read_pages(tables, number, limit=10) for number in (0, 1)] == [[[(b"0", stamp(6))]], [[]]]
        tables.close()
        tables = Tables(tmp_path)
    assert tables.delete_ranges(stamp(9), range(3)) == [range(3)], "nothing is known of these tables"
    tables.close()
