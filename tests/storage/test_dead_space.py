"""When the tables are compacted after deletions."""

from __future__ import annotations

import pytest

from respkv.storage.dead_space import WAIT_BYTES_PER_S, WAITS_MAX, DeadSpace, Deletions, FileCounts
from respkv.storage.freeze import UNITS_PARTITION

ROWS, WAIT_S = 1_000_000, 100
SIZE = WAIT_S * WAIT_BYTES_PER_S


def is_due(dead: DeadSpace, now: float, *, is_disk_full: bool = False, has_room: bool = True) -> bool:
    return dead.is_due(size_bytes=SIZE, is_disk_full=is_disk_full, has_room=has_room, now=now)


def test_a_cleanup_is_compacted_at_a_fifth_and_its_rest_after_a_wait() -> None:
    dead = DeadSpace(FileCounts(ROWS, 0), now=0)
    for step in range(1, 6):
        dead.note_written_out(Deletions(41_000, 41_000), FileCounts(ROWS, step * 41_000), now=step * 50)
        assert is_due(dead, step * 50 + 49) == (step == 5)
    dead.clear()
    assert not is_due(dead, 10_000, is_disk_full=True)
    dead.note_written_out(Deletions(10, 10), FileCounts(ROWS, 10), now=300)
    assert [is_due(dead, 399), is_due(dead, 400), is_due(dead, 300, is_disk_full=True)] == [False, True, True]


def test_on_a_full_disk_any_write_is_compacted_once():
    dead = DeadSpace(FileCounts(ROWS, 0), now=0)
    for deletions, is_wanted in ((Deletions(), True), (Deletions(), False), (Deletions(written_count=1), True)):
        dead.note_written_out(deletions, FileCounts(ROWS, 0), now=0)
        assert [is_due(dead, 10_000), is_due(dead, 0, is_disk_full=True)] == [False, is_wanted]
        assert not is_due(dead, 0, is_disk_full=True, has_room=False)
        dead.clear()


def test_bursts_that_never_end_do_not_put_off_the_compaction_for_ever() -> None:
    dead = DeadSpace(FileCounts(ROWS, 0), now=0)
    for now in range(0, WAITS_MAX * WAIT_S + 1, 50):
        dead.note_written_out(Deletions(1, 1), FileCounts(ROWS, 100), now=now)
        assert is_due(dead, now) == (now == WAITS_MAX * WAIT_S)


def test_deletions_from_before_a_restart_are_compacted() -> None:
    assert is_due(DeadSpace(FileCounts(ROWS, ROWS // 4), now=0), 0)
    few = DeadSpace(FileCounts(ROWS, 1), now=0)
    assert [is_due(few, 0), is_due(few, WAIT_S)] == [False, True]
    few.note_written_out(Deletions(), FileCounts(ROWS, 0), now=1)
    assert few.is_empty(), "RocksDB has compacted by itself"


@pytest.mark.parametrize("is_replaced", [False, True])
def test_units_count_by_their_size_unless_they_were_replaced(*, is_replaced: bool) -> None:
    dead, deletions = DeadSpace(FileCounts(ROWS, 0), now=0), Deletions()
    deletions.note([(UNITS_PARTITION, b"", None), *[(UNITS_PARTITION, b"", b"new")] * is_replaced] * 30_000)
    dead.note_written_out(deletions, FileCounts(ROWS, 30_000), now=0)
    assert [is_due(dead, 0), is_due(dead, 10_000)] == [not is_replaced] * 2
