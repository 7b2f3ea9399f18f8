"""Tests of the commit log: records are read back after any history, and failures of the disk end it."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.errors import StorageError
from respkv.storage.disk.log_recovery import LogRecovery
from respkv.storage.log_format import RECORD_OVERHEAD_BYTES, segment_path
from tests.storage.logs import OWNER, Records, appended_bytes, fill, last_segment, open_log, recover, some_records


@pytest.mark.slow
def test_appended_records_are_read_back_with_their_positions(tmp_path: Path) -> None:
    log, records, recovery = open_log(tmp_path)
    assert (records, recovery.damages) == ([], [])
    written = some_records(random.Random(2), 40)
    positions = []
    for number, record in enumerate(written):
        positions.append(log.append_all([record]))
        if number % 7 == 0:
            log.rotate()
    assert positions[-1] == appended_bytes(written) == log.position
    assert log.synced_position == 0
    assert log.sync() == log.position == log.synced_position
    # More records than a single system call takes.
    many = some_records(random.Random(1), 5_000, body_len_max=9)
    log.append_all(many)
    log.close()
    recovery = LogRecovery(tmp_path, owner=OWNER)
    found = list(recovery.records())
    assert [(kind, body) for kind, body, _ in found] == written + many
    assert [position for _, _, position in found[:40]] == positions
    assert (recovery.torn_tail, recovery.damages) == ("", [])
    assert len(list(tmp_path.glob("log-*.seg"))) > 5


def test_a_start_makes_all_records_durable_and_begins_a_new_segment(tmp_path: Path) -> None:
    fill(tmp_path, synced=[(1, b"a")], unsynced=[(1, b"b")])
    before = last_segment(tmp_path).read_bytes()
    log, records, recovery = open_log(tmp_path)
    assert records == [(1, b"a"), (1, b"b")]
    assert recovery.mark.position == RECORD_OVERHEAD_BYTES + 1
    assert log.synced_position == log.position
    log.append_all([(1, b"c")])
    log.close()
    assert segment_path(tmp_path, 1).read_bytes() == before
    recovery, records = recover(tmp_path)
    assert records == [(1, b"a"), (1, b"b"), (1, b"c")]
    assert recovery.mark.position == 2 * (RECORD_OVERHEAD_BYTES + 1)


def test_deleted_segments_are_not_reported_as_missing(tmp_path: Path) -> None:
    log, _, _ = open_log(tmp_path)
    log.append_all([(1, b"old")])
    segment = log.rotate()
    log.append_all([(1, b"new")])
    assert log.rotate() == segment + 1
    assert log.rotate() == segment + 1, "an empty segment is as good as a new one"
    log.drop_below(segment)
    assert [path.name for path in sorted(tmp_path.glob("log-*.seg"))] == [
        segment_path(tmp_path, number).name for number in (segment, segment + 1)
    ]
    log.append_all([(1, b"newer")])
    statistics = log.statistics()
    assert statistics["segments_count"] == 2
    assert statistics["bytes_on_disk"] == sum(path.stat().st_size for path in tmp_path.glob("log-*.seg"))
    log.close()
    recovery, records = recover(tmp_path)
    assert records == [(1, b"new"), (1, b"newer")]
    assert not recovery.damages


def test_a_crash_before_the_deletion_leaves_files_that_the_next_start_deletes(tmp_path: Path) -> None:
    log, _, _ = open_log(tmp_path)
    log.append_all([(1, b"old")])
    kept = tmp_path / "kept"
    shutil.copy(segment_path(tmp_path, 1), kept)
    log.rotate()
    log.append_all([(1, b"new")])
    log.drop_below(2)
    log.close()
    kept.rename(segment_path(tmp_path, 1))
    log, records, recovery = open_log(tmp_path)
    assert records == [(1, b"new")]
    assert not recovery.damages
    assert not segment_path(tmp_path, 1).exists()
    log.close()


TURNS = st.lists(
    st.one_of(
        st.lists(st.tuples(st.integers(0, 255), st.binary(max_size=40)), max_size=4),
        st.sampled_from(["sync", "rotate", "restart", "drop"]),
    ),
    max_size=25,
)


@given(turns=TURNS)
def test_any_history_is_read_back(tmp_path_factory: pytest.TempPathFactory, turns: list[str | Records]) -> None:
    directory = tmp_path_factory.mktemp("log")
    log, _, _ = open_log(directory)
    segments: dict[int, Records] = {}
    for turn in turns:
        match turn:
            case "sync":
                assert log.sync() == log.position
            case "rotate":
                log.rotate()
            case "drop":
                log.drop_below(log.segment)
                segments = {log.segment: segments.get(log.segment, [])}
            case "restart":
                log.close()
                log, records, recovery = open_log(directory)
                assert not recovery.damages
                assert not recovery.torn_tail
                assert records == [record for kept in segments.values() for record in kept]
            case _:
                assert isinstance(turn, list)
                log.append_all(turn)
                segments.setdefault(log.segment, []).extend(turn)
    log.close()
    shutil.rmtree(directory)


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of one megabyte. Mounting it needs root."""
    mount, umount = shutil.which("mount"), shutil.which("umount")
    if os.geteuid() != 0 or mount is None or umount is None:
        pytest.skip("mounting a small tmpfs needs root")
    made = subprocess.run(
        [mount, "-t", "tmpfs", "-o", "size=1m", "tmpfs", str(tmp_path)], check=False, capture_output=True
    )
    if made.returncode:
        pytest.skip(f"cannot mount a tmpfs: {made.stderr.decode().strip()}")
    yield tmp_path
    subprocess.run([umount, "-l", str(tmp_path)], check=True)


def test_after_a_full_disk_the_log_refuses_everything_and_keeps_its_records(small_disk: Path) -> None:
    log, _, _ = open_log(small_disk)
    appended: Records = []
    record = (1, b"x" * 3_000)

    def append_until_full() -> None:
        while True:
            log.append_all([record])
            appended.append(record)

    with pytest.raises(StorageError, match="No space left"):
        append_until_full()
    assert len(appended) > 300
    for action in (partial(log.append_all, [record]), log.sync, log.rotate):
        with pytest.raises(StorageError, match="No space left"):
            action()
    log.close()
    recovery, records = recover(small_disk)
    assert records == appended
    assert not recovery.damages
    assert recovery.torn_tail


def test_a_failed_sync_is_never_retried(tmp_path: Path) -> None:
    log, _, _ = open_log(tmp_path)
    log.append_all([(1, b"a")])
    # A pipe can be written but not synced, like a failing disk.
    reader, writer = os.pipe()
    os.dup2(writer, log._segment.descriptor)
    for action in (log.sync, partial(log.append_all, [(1, b"b")]), log.sync):
        with pytest.raises(StorageError, match="cannot sync"):
            action()
    assert log.synced_position == 0
    os.close(reader)
    os.close(writer)
    log.close()
