"""Disk space returns after deletions, and neither that nor a slow disk stops the event loop."""

from __future__ import annotations

import ctypes
import os
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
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
    while tables._number("compaction-pending") or tables._number("num-running-compactions"):
        assert time.monotonic() < deadline
        time.sleep(0.01)
    tables._rocksdb.set_options({"level0_file_num_compaction_trigger": "8"})
    return tables


def on_full_disk(tables: Tables, sync_log: Callable[[], object] = lambda: None) -> Compactions:
    return Compactions(
        tables, sync_log=sync_log, threads=trio.CapacityLimiter(4), is_disk_full=lambda: True, free_bytes=int
    )


async def delete_long_rows(tables: Tables, compactions: Compactions) -> None:
    assert tables.write([(1, b"long%d" % number, None) for number in range(20)])
    await compactions.write_out()


async def compact_until(compactions: Compactions, is_done: Callable[[], bool]) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(compactions.run)
        with trio.fail_after(PATIENCE_S):
            while not is_done():  # noqa: ASYNC110 - no event tells
                await trio.sleep(0.001)
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_full_disk_gets_back_the_space_of_a_few_rows(tmp_path: Path, *, restarts: bool) -> None:
    tables = with_three_levels(tmp_path)
    compactions = on_full_disk(tables)
    await delete_long_rows(tables, compactions)
    assert {file["level"] for file in tables._rocksdb.live_files()} == {0, 5, 6}
    if restarts:
        tables.close()
        tables = Tables(tmp_path)
        compactions = on_full_disk(tables)
    await compact_until(compactions, lambda: tables.size_bytes() < 200_000)
    assert len(list(tables.rows())) == 2000
    tables.close()


@pytest.mark.slow
async def test_a_compaction_makes_no_row_durable_that_was_written_after_the_sync_of_the_log(tmp_path: Path) -> None:
    tables = with_three_levels(tmp_path)
    written: list[bytes] = []
    synced: list[bytes] = []

    def sync_log() -> None:
        assert not tables.is_buffer_empty()
        synced.extend(written)
        time.sleep(0.05)  # The loop tries to write meanwhile.

    def write_and_check() -> bool:
        key = b"%d" % len(written)
        if tables.write([(2, key, b"row")]):
            written.append(key)
        return tables.size_bytes() < 200_000 and len(written) > len(synced)

    compactions = on_full_disk(tables, sync_log)
    await delete_long_rows(tables, compactions)
    await compact_until(compactions, write_and_check)
    durable = Tables(tmp_path, is_read_only=True)
    assert {key for _, key, _ in durable.rows(2, 3)} == set(synced) != set()
    durable.close()
    tables.close()


async def test_tables_that_are_closed_during_a_compaction_keep_their_rows(tmp_path: Path) -> None:
    tables, rng = Tables(tmp_path), random.Random(1)
    for _ in range(2):
        tables.write_out()
        assert tables.write([(1, b"%d" % number, rng.randbytes(5000)) for number in range(2000)])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.to_thread.run_sync, tables.compact)
        with trio.fail_after(PATIENCE_S):
            while not (tables.is_buffer_empty() and tables.write([(1, b"late", b"row")])):  # noqa: ASYNC110 - no event tells
                await trio.sleep(0.001)
        tables.close()
    tables.compact()  # Its thread may also begin after the stop.
    tables = Tables(tmp_path)
    assert len(list(tables.rows())) == 2001
    tables.close()


async def work_on_waiting_disk(path: Path) -> None:
    """Make each call that a node makes from a thread, while the loop makes those that must not wait for the disk."""
    tables = with_three_levels(path)
    compactions = on_full_disk(tables)
    ticks, waits_count = (ctypes.c_long.in_dll(ctypes.CDLL(None), name) for name in ("ticks", "waits_count"))

    async def tick() -> None:
        while True:
            tables.statistics()
            tables.file_counts()
            tables.get_cached(1, b"long1")
            tables.write([(2, b"tick", b"row")])
            ticks.value += 1
            await trio.sleep(0.001)

    # This scan is the last reader of the files that the compaction replaces.
    scan = tables.rows()
    next(scan)
    ticks.value = 1
    async with trio.open_nursery() as nursery:
        nursery.start_soon(tick)
        assert all(await trio.to_thread.run_sync(tables.get_many, [(1, b"long%d" % number) for number in range(20)]))
        assert waits_count.value
        for _ in range(4):  # More than there are write buffers, so that one call waits.
            await compactions.end_buffer()
        await compactions.write_out()
        await delete_long_rows(tables, compactions)
        await compact_until(compactions, lambda: tables._number("live-sst-files-size") < 200_000)
        del scan
        while tables.size_bytes() > 200_000:  # noqa: ASYNC110 - no event tells
            await trio.sleep(0.001)
        ticks.value = 0
        nursery.cancel_scope.cancel()
    tables.close()


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("cc"), reason="needs cc")
def test_a_slow_disk_does_not_stop_the_event_loop(tmp_path: Path) -> None:
    library = tmp_path / "waiting_disk.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("waiting_disk.c")], check=True)
    command = [sys.executable, __file__, str(tmp_path / "tables")]
    subprocess.run(command, env=os.environ | {"LD_PRELOAD": str(library)}, check=True, timeout=3 * PATIENCE_S)


if __name__ == "__main__":
    trio.run(work_on_waiting_disk, Path(sys.argv[1]))
