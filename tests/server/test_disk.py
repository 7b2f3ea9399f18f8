"""The disk writes the log at once, does everything else in the background, and reports results and failures."""

from __future__ import annotations

import contextlib
import os
import threading
import time
import weakref
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from pathlib import Path

import pytest
import trio
import trio.testing
from xxhash import xxh64_intdigest

from respkv.errors import DamageError, StorageError
from respkv.node.turns import (
    Arrival,
    Departures,
    Loaded,
    LoadProgress,
    LogDurable,
    Pressure,
    Saved,
    Scanned,
    WrittenOut,
)
from respkv.server.disk import KEYS_PER_LOAD, KEYS_PER_SLOW_READ, STALL_PAUSE_S, Disk
from respkv.storage.disk.directory import DataDirectory, state_path
from respkv.storage.disk.files import read_checked
from respkv.storage.disk.log import CommitLog
from respkv.storage.disk.tables import Tables, TablesOptions
from respkv.storage.small_files import TABLES_DAMAGED_NAME

Row = tuple[int, bytes, bytes | None]
PATIENCE_S = 20


class Inbox:
    """Collects the arrivals that a disk posts."""

    def __init__(self) -> None:
        self.arrivals: list[Arrival] = []
        self._posted = trio.lowlevel.ParkingLot()

    def post(self, arrival: Arrival) -> None:
        self.arrivals.append(arrival)
        self._posted.unpark_all()

    def of(self, kind: type) -> list[Arrival]:
        return [arrival for arrival in self.arrivals if isinstance(arrival, kind)]

    async def wait_for(self, kind: type, *, count: int = 1) -> list[Arrival]:
        with trio.fail_after(PATIENCE_S):
            while len(self.of(kind)) < count:
                await self._posted.park()
        return self.of(kind)


class Freeze:
    """A freeze with given batches."""

    def __init__(self, batches: Sequence[Sequence[Row]]) -> None:
        self._batches = batches
        self.taken = self.rows_count = self.rows_due = 0

    def batches(self) -> Iterator[Sequence[Row]]:
        for batch in self._batches:
            self.taken += 1
            self.rows_count += len(batch)
            yield batch


class Running:
    """A disk that is running."""

    def __init__(self, directory: DataDirectory, tables: Tables, log: CommitLog) -> None:
        self.inbox = Inbox()
        self.directory = directory
        self.tables = tables
        self.log = log
        self.disk = Disk(log=log, tables=tables, directory=directory.path, post=self.inbox.post)

    def obey(self, **wanted: object) -> None:
        departures = Departures()
        for name, value in wanted.items():
            setattr(departures, name, value)
        self.disk.obey(departures)


@contextlib.asynccontextmanager
async def running(
    path: Path, *, tables: Tables | None = None, options: TablesOptions | None = None
) -> AsyncIterator[Running]:
    directory = DataDirectory(path)
    recovery = directory.recover(owner=b"o" * 20, options=options)
    assert list(recovery.replay()) == []
    if tables is not None:
        recovery.tables.close()
    run = Running(directory, tables or recovery.tables, recovery.open_log())
    try:
        async with trio.open_nursery() as nursery:
            await nursery.start(run.disk.run)
            yield run
            nursery.cancel_scope.cancel()
    finally:
        # A log that has failed raises its error again.
        with contextlib.suppress(StorageError):
            run.disk.close()
        directory.close()


async def run_until_it_fails(path: Path, spoil: Callable[[Running], None]) -> None:
    """Raise the exception group that ends the disk."""
    async with running(path) as run:
        spoil(run)
        with trio.fail_after(PATIENCE_S):
            await trio.sleep_forever()


async def test_log_is_written_when_obey_returns(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        run.obey(log=[(1, b"body of a record")])
        assert b"body of a record" in max((tmp_path / "log").glob("*.seg")).read_bytes()
        assert run.log.synced_position == 0, "nothing asked for a sync"


async def test_many_turns_share_a_sync(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        for turn in range(1, 101):
            run.obey(log=[(1, b"x")], sync=turn)
            if turn % 10 == 0:
                await trio.lowlevel.checkpoint()
        with trio.fail_after(PATIENCE_S):
            while [arrival.turn_number for arrival in await run.inbox.wait_for(LogDurable)][-1] != 100:
                await trio.lowlevel.checkpoint()
        assert run.log.synced_position == run.log.position
        told = [arrival.turn_number for arrival in run.inbox.of(LogDurable)]
        assert told == sorted(told)
        assert len(told) < 100


async def test_a_slow_load_reports_its_progress(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("respkv.server.disk.PROGRESS_S", 0.0)
    async with running(tmp_path) as run:
        run.obey(loads=[(7, [(1, b"%d" % number) for number in range(3 * KEYS_PER_SLOW_READ)])])
        await run.inbox.wait_for(Loaded)
        assert run.inbox.of(LoadProgress) == [LoadProgress([7])] * 2


async def test_keys_are_loaded_in_the_requested_order(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        assert run.tables.write([(1, b"%d" % number, b"r%d" % number) for number in range(500)])
        many = [(1, b"%d" % (number % 600)) for number in range(3 * KEYS_PER_LOAD + 5)]
        run.obey(
            loads=[
                (7, [(1, b"3"), (2, b"3"), (1, b"1")]),
                (8, many),
                (9, []),
                *((100 + n, [(1, b"%d" % n)]) for n in range(300)),
            ]
        )
        await run.inbox.wait_for(Loaded, count=303)
        answers = {each.token: each.records for each in run.inbox.of(Loaded)}
        assert answers[7] == [b"r3", None, b"r1"]
        assert answers[8] == [b"r" + key if int(key) < 500 else None for _, key in many]
        assert answers[9] == []
        assert all(answers[100 + number] == [b"r%d" % number] for number in range(300))
        assert run.disk.statistics().keys_loaded_total == 3 + len(many) + 300


async def test_log_segments_are_deleted_after_a_freeze(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        first_segment = run.log.segment
        run.obey(log=[(1, b"before")])
        freeze = Freeze([[(1, b"%d" % number, b"r") for number in range(start, start + 500)] for start in (0, 500)])
        run.obey(log=[(1, b"in the same turn")], freeze=freeze)
        assert run.log.segment == first_segment + 1
        assert freeze.taken == 0, "later, and piece by piece"
        run.obey(log=[(1, b"after")])
        assert await run.inbox.wait_for(WrittenOut) == [WrittenOut()]
        assert len(list(run.tables.rows())) == 1_000
        assert run.tables.statistics()["write_buffer_bytes"] < 10_000, "flushed"
        with trio.fail_after(PATIENCE_S):
            while len(list((tmp_path / "log").glob("*.seg"))) > 1:
                await trio.lowlevel.checkpoint()
    directory = DataDirectory(tmp_path)
    recovery = directory.recover(owner=b"o" * 20)
    assert [body for _, body, _ in recovery.replay()] == [b"after"]
    assert recovery.damages == []
    recovery.tables.close()
    directory.close()


async def progress_between_steps(run, freeze: Freeze) -> set[int]:
    """Return the numbers of batches after which the freeze has let other tasks run.

    A task that looked for itself could miss one, because trio runs tasks in a random order.
    """
    seen = set()

    class Watcher(trio.abc.Instrument):
        def after_task_step(self, task) -> None:
            seen.add(freeze.taken)

    trio.lowlevel.add_instrument(Watcher())
    with trio.fail_after(PATIENCE_S):
        while not run.inbox.of(WrittenOut):
            await trio.lowlevel.checkpoint()
    return seen


@pytest.mark.slow
async def test_other_tasks_run_during_a_freeze(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        freeze = Freeze(
            [[(1, b"%d" % (500 * batch + number), bytes(50)) for number in range(500)] for batch in range(20)]
        )
        run.obey(freeze=freeze)
        seen = await progress_between_steps(run, freeze)
        assert set(range(1, 21)) <= seen, "at most one batch at a time"
        assert run.disk.statistics().rows_written_total == 10_000


async def test_a_freeze_that_is_behind_writes_several_batches_between_turns(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        freeze = Freeze([[(1, b"%d" % number, bytes(50))] for number in range(100)])
        freeze.rows_due = 90
        run.obey(freeze=freeze)
        seen = await progress_between_steps(run, freeze)
        assert len(seen & set(range(90))) < 30
        assert set(range(92, 101)) <= seen


async def test_a_freeze_leaves_memory_after_it_was_written(tmp_path: Path) -> None:
    # The waiting task kept the last freeze: the names of up to three million keys, and records of 64 MB. Nothing looked
    # at memory.
    async with running(tmp_path) as run:
        freeze = Freeze([[(1, b"key", b"record")]])
        is_there = weakref.ref(freeze)
        run.obey(freeze=freeze)
        del freeze
        await run.inbox.wait_for(WrittenOut)
        # A thread reports that, so the task may not have gone on yet.
        with trio.fail_after(30):
            while not run.disk.is_quiet:  # noqa: ASYNC110 - no event tells
                await trio.sleep(0.01)
        assert is_there() is None


async def test_reads_see_what_was_written_before(tmp_path: Path) -> None:
    async with running(tmp_path) as run:

        class Asking(Freeze):
            rows_count = rows_due = 0

            def batches(self) -> Iterator[Sequence[Row]]:
                yield [(1, b"k", b"new")]
                run.obey(loads=[(5, [(1, b"k")])], scans=[(6, 1, 0, 10)])

        run.obey(freeze=Asking([]))
        assert await run.inbox.wait_for(Loaded) == [Loaded(5, [b"new"])]
        assert await run.inbox.wait_for(Scanned) == [Scanned(6, [(b"k", b"new")], None)]


class SlowTables(Tables):
    """Tables whose reads wait for `leave`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.leave = threading.Event()

    def get_many(self, keys: Sequence[tuple[int, bytes]]) -> list[bytes | None]:
        records = super().get_many(keys)
        assert self.leave.wait(PATIENCE_S)
        return records


async def test_flush_is_reported_after_earlier_reads(tmp_path: Path) -> None:
    """Otherwise a node could drop a record from memory and then use an older one, which the read has found."""
    tables = SlowTables(tmp_path / "slow")
    async with running(tmp_path, tables=tables) as run:
        run.obey(loads=[(1, [(1, b"k")])])
        while run.disk.statistics().loads_waiting:
            await trio.lowlevel.checkpoint()
        run.obey(freeze=Freeze([[(1, b"k", b"new")]]))
        with trio.fail_after(PATIENCE_S):
            while run.disk.statistics().flushes_total == 0:
                await trio.lowlevel.checkpoint()
        await trio.testing.wait_all_tasks_blocked()
        assert run.inbox.of(WrittenOut) == []
        tables.leave.set()
        await run.inbox.wait_for(WrittenOut)
        kinds = [type(arrival) for arrival in run.inbox.arrivals if isinstance(arrival, Loaded | WrittenOut)]
        assert kinds == [Loaded, WrittenOut]
        # A read that began after the flush does not delay the next report.
        run.obey(freeze=Freeze([]), loads=[(2, [(1, b"k")])])
        await run.inbox.wait_for(WrittenOut, count=2)


async def test_scans_return_pages_in_the_order_of_hashes(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        keys = sorted((b"key:%d" % number for number in range(2_000)), key=xxh64_intdigest)
        for start in range(0, 2_000, 500):
            assert run.tables.write(
                [(partition, key, key) for partition in (3, 4) for key in keys[start : start + 250]]
            )
            assert run.tables.write(
                [(partition, key, key) for partition in (3, 4) for key in keys[start + 250 : start + 500]]
            )
        found: list[tuple[bytes, bytes]] = []
        next_hash: int | None = 0
        token = 0
        while next_hash is not None:
            token += 1
            run.obey(scans=[(token, 3, next_hash, 600)])
            answer = (await run.inbox.wait_for(Scanned, count=token))[-1]
            rows, next_hash = answer.rows, answer.next_hash
            assert answer.token == token
            found += rows
        assert found == [(key, key) for key in keys]
        assert token == 4


async def test_scan_returns_all_rows_with_the_same_hash(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        for number in range(4):
            rows: list[tuple[bytes, bytes | None]] = [
                (b"\0\3" + place.to_bytes(8, "big") + b"%d" % (400 * number + step), b"r")
                for place in (5, 9)
                for step in range(200)
            ]
            assert run.tables.write_raw(rows)
        run.obey(scans=[(1, 3, 0, 10), (2, 3, 6, 10), (3, 3, 10, 10)])
        answers = await run.inbox.wait_for(Scanned, count=3)
        assert [(each.token, len(each.rows), each.next_hash) for each in answers] == [
            (1, 800, 9),
            (2, 800, None),
            (3, 0, None),
        ]


@pytest.mark.slow
async def test_purge_deletes_old_records_in_the_background(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        for start in range(0, 5_000, 500):
            batch: list[Row] = [
                (number % 9, b"%d" % number, number.to_bytes(8, "big")) for number in range(start, start + 500)
            ]
            assert run.tables.write(batch)
        run.obey(delete_below={range(1 << 14): (1_000).to_bytes(8, "big")})
        await trio.lowlevel.checkpoint()
        run.obey(delete_below={range(1 << 14): (4_000).to_bytes(8, "big")})
        with trio.fail_after(PATIENCE_S):
            while len(list(run.tables.rows())) > 1_000:
                await trio.lowlevel.checkpoint()
        assert min(record for _, _, record in run.tables.rows()) == (4_000).to_bytes(8, "big")


@pytest.mark.slow
async def test_purge_frees_disk_space(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        run.obey(
            freeze=Freeze(
                [[(1, b"%d" % number, number.to_bytes(8, "big") + os.urandom(3_000)) for number in range(100)]]
            )
        )
        await run.inbox.wait_for(WrittenOut)
        assert run.tables.size_bytes() > 300_000
        run.obey(delete_below={range(1 << 14): (90).to_bytes(8, "big")})
        with trio.fail_after(PATIENCE_S):
            while run.tables.size_bytes() > 50_000:  # noqa: ASYNC110 - no event tells
                await trio.sleep(0.05)
        assert len(list(run.tables.rows())) == 10


async def test_small_files_are_saved_in_order(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        run.obey(saves=[("ring", b"1"), ("cluster-value", b"2")])
        run.obey(saves=[("ring", b"3")])
        assert await run.inbox.wait_for(Saved, count=3) == [Saved("ring"), Saved("cluster-value"), Saved("ring")]
        assert read_checked(state_path(tmp_path, "ring")) == b"3"
    directory = DataDirectory(tmp_path)
    assert directory.small_files["ring"] == b"3"
    assert directory.small_files["cluster-value"] == b"2"
    directory.close()


async def test_reported_space_excludes_what_a_compaction_needs(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        run.obey(freeze=Freeze([[(1, b"%d" % number, os.urandom(3_000)) for number in range(100)]]))
        await run.inbox.wait_for(WrittenOut)
        reported = len(run.inbox.of(Pressure))
        room_bytes = (await run.inbox.wait_for(Pressure, count=reported + 1))[-1].free_disk_bytes
        assert run.tables.compaction_bytes_max(0) == run.tables.size_bytes() > 300_000
        # The content of the log will also be written to the tables and compacted.
        statistics = run.disk.statistics()
        log_bytes = statistics.log["bytes_on_disk"]
        assert log_bytes > 0
        assert room_bytes == statistics.free_bytes - log_bytes - run.tables.compaction_bytes_max(log_bytes)


async def test_refused_write_is_counted_as_a_stall_and_repeated(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        write, refusals = run.tables.write, [False, False, False]
        run.tables.write = lambda batch: refusals.pop() if refusals else write(batch)
        run.obey(freeze=Freeze([[(1, b"first", b"x")], [(1, b"second", b"y")]]))
        await run.inbox.wait_for(WrittenOut)
        assert sorted(run.tables.rows()) == [(1, b"first", b"x"), (1, b"second", b"y")]
        assert run.disk.statistics().write_stalls_total == 3


async def test_wait_for_a_new_write_buffer_is_counted_as_stalls(tmp_path: Path) -> None:
    async with running(tmp_path, options=TablesOptions(write_buffer_bytes=1 << 16)) as run:
        run.tables.end_buffer = lambda: time.sleep(3.5 * STALL_PAUSE_S)
        run.obey(freeze=Freeze([[(1, b"key", bytes(1 << 16))]]))
        await run.inbox.wait_for(WrittenOut)
        assert run.disk.statistics().write_stalls_total >= 3


@pytest.mark.slow
async def test_freeze_of_many_write_buffers_is_written_whole(tmp_path: Path) -> None:
    async with running(tmp_path, options=TablesOptions(write_buffer_bytes=1 << 16)) as run:
        record = os.urandom(3_000)
        run.obey(
            freeze=Freeze(
                [[(1, b"%d" % (100 * batch + number), record) for number in range(100)] for batch in range(60)]
            )
        )
        await run.inbox.wait_for(WrittenOut)
        assert len(list(run.tables.rows())) == 6_000


# ------------------------------------------------------------------ failures


async def test_obey_raises_the_error_of_a_failed_write(tmp_path: Path) -> None:
    async with running(tmp_path) as run:
        os.dup2(os.open("/dev/full", os.O_WRONLY), run.log._segment.descriptor)
        with pytest.raises(StorageError, match="cannot append"):
            run.obey(log=[(1, b"x")])
        with pytest.raises(StorageError, match="cannot append"):
            run.obey(log=[(1, b"y")])


@pytest.mark.parametrize("is_synced", [True, False])
async def test_closing_flushes_the_tables_only_if_the_log_is_synced(tmp_path: Path, *, is_synced: bool) -> None:
    pipe = os.pipe()
    async with running(tmp_path) as run:
        if not is_synced:
            os.dup2(pipe[1], run.log._segment.descriptor)
        run.log.append_all([(1, b"RENAME old new")])
        assert run.tables.write([(1, b"old", None)])
    # Freeing RocksDB would flush it, too.
    del run.tables._rocksdb
    assert len(list(await trio.Path(tmp_path).glob("tables/*.sst"))) == int(is_synced)
    for descriptor in pipe:
        os.close(descriptor)


async def test_failed_sync_ends_the_disk_without_a_report(tmp_path: Path) -> None:
    inboxes = []

    def spoil(run: Running) -> None:
        """Replace the log file by a pipe, which accepts bytes but cannot be synced."""
        inboxes.append(run.inbox)
        os.dup2(pipe[1], run.log._segment.descriptor)
        run.obey(log=[(1, b"x")], sync=1)

    pipe = os.pipe()
    with pytest.raises(BaseExceptionGroup) as caught:
        await run_until_it_fails(tmp_path, spoil)
    assert caught.group_contains(StorageError, match="cannot sync")
    assert inboxes[0].of(LogDurable) == []
    for descriptor in pipe:
        os.close(descriptor)


@pytest.mark.slow
async def test_damaged_tables_end_the_disk_and_are_rebuilt_by_the_next_start(tmp_path: Path) -> None:
    keys = [(number % 50, b"key:%d" % number) for number in range(4_000)]
    async with running(tmp_path) as run:
        run.obey(
            freeze=Freeze(
                [
                    [(partition, key, os.urandom(40)) for partition, key in keys[start : start + 500]]
                    for start in range(0, 4_000, 500)
                ]
            )
        )
        await run.inbox.wait_for(WrittenOut)
    path = max((tmp_path / "tables").glob("*.sst"), key=lambda path: path.stat().st_size)
    with path.open("r+b") as file:
        file.seek(path.stat().st_size // 2)
        file.write(b"\xff\x00" * 8)
    with pytest.raises(BaseExceptionGroup) as caught:
        await run_until_it_fails(tmp_path, lambda run: run.obey(loads=[(1, keys)]))
    assert caught.group_contains(DamageError, match="Corruption")
    assert state_path(tmp_path, TABLES_DAMAGED_NAME).exists()
    directory = DataDirectory(tmp_path)
    recovery = directory.recover(owner=b"o" * 20)
    assert any("partitions lost some" in sentence for sentence in recovery.damages)
    records = recovery.tables.get_many(keys)
    assert 0 < records.count(None) < 300, "one block of 16 KB is lost"
    recovery.tables.close()
    directory.close()


async def test_an_idle_disk_is_measured_again_after_the_first_write(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("respkv.server.disk.PRESSURE_INTERVAL_S", 0.0)
    monkeypatch.setattr("respkv.server.disk.PRESSURE_INTERVAL_IDLE_S", 3600.0)
    async with running(tmp_path) as run:
        await run.inbox.wait_for(Pressure, count=2)
        await trio.sleep(0.05)
        assert len(run.inbox.of(Pressure)) == 2
        run.obey(log=[(1, b"record")])
        await run.inbox.wait_for(Pressure, count=3)


@pytest.mark.slow
async def test_no_row_of_a_freeze_becomes_durable_before_its_log_record(tmp_path: Path) -> None:
    """Otherwise a power cut could leave the deletion of a RENAME in the tables, and its new key nowhere."""
    async with running(tmp_path, options=TablesOptions(write_buffer_bytes=1 << 18)) as run:
        positions, flushes, record = [], [], os.urandom(1000)

        def look() -> None:
            """Rows that have left RocksDB's write buffer may be durable."""
            flushed_count = 10 * len(positions) - run.tables._number("num-entries-active-mem-table")
            if flushed_count > 0:
                flushes.append((flushed_count, run.log.synced_position >= positions[(flushed_count - 1) // 10]))

        def batches() -> Iterator[Sequence[Row]]:
            for batch in range(100):
                look()
                # A client changes the keys after the freeze has begun.
                positions.append(run.log.append_all([(1, b"a later change")]))
                yield [(1, b"%d" % (10 * batch + number), record) for number in range(10)]

        freeze = Freeze([])
        freeze.batches = batches
        run.tables.newest.rows_with = lambda _: []
        write_out = run.tables.write_out
        run.tables.write_out = lambda: (flushes.append((0, run.log.synced_position == positions[-1])), write_out())
        run.obey(freeze=freeze)
        await run.inbox.wait_for(WrittenOut)
        assert len(set(flushes)) > 3
        assert all(is_logged for _, is_logged in flushes)
        assert run.log.statistics()["syncs_total"] < 15


def rows_that_wait_for_the_log(run: Running) -> Freeze:
    """Return a freeze that goes on until the test ends. Its first row has changed since the last sync of the log."""

    def batches() -> Iterator[Sequence[Row]]:
        run.log.append_all([(1, b"RENAME old new")])
        yield [(1, b"old", None)]
        while True:
            yield []

    freeze = Freeze([])
    freeze.batches = batches
    return freeze


def has_row_in_buffer(run: Running) -> bool:
    return run.tables._number("num-deletes-active-mem-table") > 0


async def test_rows_of_a_move_make_no_row_of_a_freeze_durable_before_its_log_record(tmp_path: Path) -> None:
    """They share RocksDB's write buffer, which is written to a file as soon as it is full."""
    async with running(tmp_path, options=TablesOptions(write_buffer_bytes=1 << 18)) as run:
        run.obey(freeze=rows_that_wait_for_the_log(run))
        with trio.fail_after(PATIENCE_S):
            while not has_row_in_buffer(run):
                await trio.lowlevel.checkpoint()
        taken = [run.disk.write_rows([(2, b"%d" % number, bytes(10_000))]) for number in range(60)]
        assert has_row_in_buffer(run)
        assert taken[0]
        run.log.sync()
        assert run.disk.write_rows([(2, b"later", bytes(10_000))])


@pytest.mark.slow
@pytest.mark.parametrize("rows_count", [1, 5_000])
async def test_a_purge_makes_no_row_of_a_freeze_durable_before_its_log_record(tmp_path: Path, rows_count: int) -> None:
    """FLUSHDB of another database ends the write buffer when it is done, and earlier if its deletions fill that."""
    async with running(tmp_path, options=TablesOptions(write_buffer_bytes=1 << 16)) as run:
        assert run.tables.write([(2, b"%d" % number, bytes(8)) for number in range(rows_count)])
        run.tables.write_out()
        run.obey(freeze=rows_that_wait_for_the_log(run))
        with trio.fail_after(PATIENCE_S):
            while not has_row_in_buffer(run):
                await trio.lowlevel.checkpoint()
            run.obey(delete_below={range(2, 3): (1).to_bytes(8, "big")})
            while any(run.tables.rows()):
                purged_count = rows_count - len([*run.tables.rows()])
                is_buffered = run.tables._number("num-deletes-active-mem-table") > purged_count
                assert is_buffered or run.log.synced_position == run.log.position
                await trio.lowlevel.checkpoint()
            while has_row_in_buffer(run):
                await trio.lowlevel.checkpoint()
        assert run.log.synced_position == run.log.position
