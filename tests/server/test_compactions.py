"""Disk space returns after deletions."""

from __future__ import annotations

import random
import time
from pathlib import Path

import pytest
import trio

from respkv.server.compactions import Compactions
from respkv.storage.disk.tables import Tables

PATIENCE_S = 60


def with_three_levels(path: Path) -> Tables:
    """Return tables whose long rows are in the last level, below other files that span all keys."""
    tables, rng = Tables(path), random.Random(1)
    assert tables.write([(1, b"long%d" % number, rng.randbytes(50_000)) for number in range(20)])
    for level in (6, 5):
        assert tables.write([(1, b"%d.%d" % (level, number), b"short") for number in range(1000)])
        tables.write_out()
        if level == 6:
            tables._rocksdb.compact_range(None, None)
    tables._rocksdb.set_options({"max_bytes_for_level_base": "500000", "level0_file_num_compaction_trigger": "1"})
    deadline = time.monotonic() + PATIENCE_S
    while tables.is_compacting():
        assert time.monotonic() < deadline
        time.sleep(0.01)
    tables._rocksdb.set_options({"level0_file_num_compaction_trigger": "8"})
    return tables


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_full_disk_gets_back_the_space_of_a_few_rows(tmp_path: Path, *, restarts: bool) -> None:
    tables, threads = with_three_levels(tmp_path), trio.CapacityLimiter(2)
    compactions = Compactions(tables, threads=threads, is_disk_full=lambda: True)
    assert tables.write([(1, b"long%d" % number, None) for number in range(20)])
    await compactions.write_out()
    assert {file["level"] for file in tables._rocksdb.live_files()} == {0, 5, 6}
    if restarts:
        tables.close()
        tables = Tables(tmp_path)
        compactions = Compactions(tables, threads=threads, is_disk_full=lambda: True)
    assert tables.write([(1, b"not in the log yet", b"row")])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(compactions.run)
        with trio.fail_after(PATIENCE_S):
            while tables.size_bytes() > 200_000:  # noqa: ASYNC110 - no event tells
                await trio.sleep(0.05)
        nursery.cancel_scope.cancel()
    assert tables._number("num-entries-active-mem-table") == 1, "a compaction must make no row durable"
    assert len(list(tables.rows())) == 2001
    tables.close()
