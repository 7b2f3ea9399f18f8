"""The lag of a consumer group is never negative, and it is 0 once the group has read everything."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from respkv.datatypes.rdb.encoding import FOOTER_BYTES, sealed
from respkv.datatypes.types import consumer_groups
from tests.support.beside_redis import compare, decoded
from tests.support.keyspace_alone import Leader
from tests.support.leaders import Peer, exchange
from tests.support.stock import StockConnection

THREE_ENTRIES = ("XADD k 1-0 f v", "XADD k 2-0 f v", "XADD k 3-0 f v")


def after(leader: Leader, *lines: str) -> tuple[Any, Any]:
    """Run commands, and return `entries-read` and `lag` of the only group."""
    for line in lines:
        assert not leader(*line.split()).startswith(b"-"), line
    (group,) = decoded(leader("XINFO", "GROUPS", "k"))
    return group[-3], group[-1]


@pytest.mark.stock("redis-8")
@pytest.mark.parametrize("count", [2, 3, 4, 2**63 - 1])
@pytest.mark.parametrize("last_id", ["0", "2-0", "$"])
def test_entriesread_is_limited_as_in_redis(stock_8: Path, last_id: str, count: int) -> None:
    start = f"{last_id} ENTRIESREAD {count}"
    lines = [f"XGROUP CREATE k early {start} MKSTREAM", "XINFO GROUPS k", "DEL k", *THREE_ENTRIES]
    lines += [f"XGROUP CREATE k g {start}", "XGROUP CREATE k h 0", f"XGROUP SETID k h {start}", "XINFO GROUPS k"]
    compare(stock_8, [line.encode().split() for line in (*lines, "XADD k 4-0 f v", "XINFO GROUPS k")], resp=2)


READ_ALL = "XREADGROUP GROUP g c STREAMS k >"


@pytest.mark.stock("redis-8")
@pytest.mark.parametrize("deleted", ["1-0", "2-0", "3-0", "4-0", "5-0", "2-0 4-0"])
def test_deleted_entries_count_as_in_redis(stock_8: Path, deleted: str) -> None:
    step = ["XREADGROUP GROUP g c COUNT 1 STREAMS k >", "XINFO GROUPS k"]
    lines = [*THREE_ENTRIES, "XADD k 4-0 f v", "XADD k 5-0 f v", "XGROUP CREATE k g 0", *step, f"XDEL k {deleted}"]
    lines += [*step * 4, "XADD k 6-0 f v", *step]
    compare(stock_8, [line.encode().split() for line in lines], resp=2)


def test_a_stored_count_that_is_too_low_is_corrected_by_reading_everything() -> None:
    leader = Leader()
    assert after(leader, *THREE_ENTRIES, "XDEL k 2-0", "XGROUP CREATE k g 3-0 ENTRIESREAD 2") == (2, 1)
    assert after(leader, "XADD k 4-0 f v", READ_ALL) == (4, 0)


@pytest.mark.parametrize(("searched_max", "skipped_count"), [(100, 0), (21, 2), (10, 3)])
def test_late_entries_beyond_the_limit_are_counted_and_logged(monkeypatch, searched_max, skipped_count) -> None:
    monkeypatch.setattr(consumer_groups, "SEARCHED_MAX", searched_max)
    near, far = Peer(1), Peer(2)
    near.do("XGROUP CREATE k g 0 MKSTREAM")
    exchange(near, far)
    far.do(*THREE_ENTRIES)
    near.do(*[f"XADD k {number}-0 f v" for number in range(10, 30)], READ_ALL)
    exchange(near, far)
    delivered = decoded(near(*READ_ALL.split()))
    assert len(delivered[0][1] if delivered else ()) == 3 - skipped_count
    assert after(near, READ_ALL) == (23, 0)
    assert near.db.statistics.late_entries_skipped_total == skipped_count
    expected = f"a consumer group of the key 'k' in database 0 has skipped up to {skipped_count} entries"
    assert [text.split(",")[0] for _, text in near.turn.events] == [expected] * bool(skipped_count)


def test_a_count_that_was_too_high_is_corrected_by_reading() -> None:
    """Redis 8 shows a lag of -1 after the read."""
    leader = Leader()
    assert after(leader, *THREE_ENTRIES, "XGROUP CREATE k g 2-0 ENTRIESREAD 3") == (3, 0)
    assert after(leader, "XREADGROUP GROUP g c STREAMS k >") == (3, 0)
    assert after(leader, "XADD k 4-0 f v") == (3, 1)


@pytest.mark.parametrize(("last_id", "expected"), [("1-0", (1, 2)), ("2-0", (2, 1)), ("3-0", (3, 0))])
def test_xsetid_lowers_the_number_of_added_entries(last_id: str, expected: tuple[Any, Any]) -> None:
    lines = ["XSETID k 3-0 ENTRIESADDED 100", f"XGROUP CREATE k g {last_id} ENTRIESREAD 50"]
    assert after(Leader(), *THREE_ENTRIES, *lines, "XSETID k 3-0 ENTRIESADDED 3") == expected


def test_restore_limits_the_count() -> None:
    leader = Leader()
    after(leader, *THREE_ENTRIES, "XGROUP CREATE k g 3-0 ENTRIESREAD 3")
    body = decoded(leader("DUMP", "k"))[:-FOOTER_BYTES]
    # The count is followed by the numbers of pending entries and of consumers.
    assert body.endswith(b"\3\0\0")
    assert leader("RESTORE", "k", 0, sealed(body[:-3] + b"\x09\0\0"), "REPLACE") == b"+OK\r\n"
    assert after(leader) == (3, 0)
    assert after(leader, "XADD k 4-0 f v") == (3, 1)


@pytest.mark.stock("redis-8")
def test_redis_restores_a_group_whose_count_was_too_high(stock_8: Path) -> None:
    leader = Leader()
    lines = ["XSETID k 3-0 ENTRIESADDED 100", "XGROUP CREATE k g 3-0 ENTRIESREAD 100", "XSETID k 3-0 ENTRIESADDED 3"]
    after(leader, *THREE_ENTRIES, *lines)
    with StockConnection(stock_8) as theirs:
        assert theirs.ask([b"RESTORE", b"k", b"0", decoded(leader("DUMP", "k")), b"REPLACE"]) == b"+OK\r\n"
        assert theirs.ask("XINFO GROUPS k") == leader("XINFO", "GROUPS", "k")
