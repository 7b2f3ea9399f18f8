"""Tests of hints: counting, limits, and what a start reads from the log and the tables."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from respkv.storage.freeze import HINTS_PARTITION
from respkv.storage.hints import ROW_OVERHEAD_BYTES, HintBook
from respkv.versions import records

B, C = "b" * 40, "c" * 40


def record(length: int = 1, stamp: int = 5) -> bytes:
    return records.string(b"x" * length, stamp=stamp, actor=bytes(8))


def test_hints_are_counted_until_they_are_delivered_or_given_up() -> None:
    book = HintBook(bytes_max=0)
    assert book.add(B, [b"k", record(), b"m", record()], 1.0) == [b"k", record(), b"m", record()]
    assert book.add(B, [b"k", record(2)], 2.0) == [b"k", record(2)]
    assert (book.count(), book.statistics.stored_total, book.oldest_s(B, 5.0)) == (2, 2, 4.0)
    assert book.is_held(b"k")
    assert book.drop(B, [b"k", b"other"]) == [b"k"]
    assert book.drop(B, [b"k"]) == book.drop(C, [b"k"]) == []
    assert not book.is_held(b"k")
    assert book.drop(B, [b"m"], reason="forgotten") == [b"m"]
    assert (book.statistics.delivered_total, book.statistics.dropped["forgotten"]) == (1, 1)
    assert (book.rows, book.bytes, book.oldest_s(B, 5.0)) == ({}, 0, 0.0)


def test_hints_beyond_a_limit_are_refused_and_counted() -> None:
    cost = 1 + len(record()) + ROW_OVERHEAD_BYTES
    book = HintBook(bytes_max=2 * cost)
    assert book.add(B, [b"a", record(), b"b", record(1000), b"c", record()], 1.0) == [b"a", record(), b"c", record()]
    # The owner lacks this key in any case, so its hint stays.
    assert book.add(B, [b"a", record(1000)], 2.0) == [b"a", record(1000)]
    assert book.bytes == 2 * cost + 999
    assert book.add(C, [b"z", record()], 2.0) == []
    book.close({B})
    assert book.add(B, [b"k", record()], 3.0) == []
    assert book.add(B, [b"k", record()], 3.0, replaces=True) == [b"k", record()]
    assert (book.statistics.dropped["space"], book.statistics.dropped["window"]) == (2, 1)
    assert set(book.rows) == {B}


def test_flushall_forgets_all_hints() -> None:
    book = HintBook(bytes_max=0)
    book.add(B, [b"k", record(), b"m", record()], 1.0)
    book.add(C, [b"k", record()], 1.0)
    book.forget_all()
    assert (book.count(), book.bytes, book.rows, book.statistics.dropped["forgotten"]) == (0, 0, {}, 3)
    assert book.add(B, [b"n", record()], 2.0)
    assert book.oldest_s(B, 3.0) == 1.0


OPERATIONS = st.lists(
    st.tuples(
        st.sampled_from(["add", "drop", "freeze", "crash"]),
        st.sampled_from([B, C]),
        st.sampled_from([b"k", b"l", b"m"]),
        st.integers(0, 50),
    ),
    max_size=40,
)


@given(OPERATIONS)
def test_a_start_finds_all_hints_in_the_log_and_the_tables(operations: list[tuple[str, str, bytes, int]]) -> None:
    book = HintBook(bytes_max=0)
    tables: dict[bytes, bytes] = {}
    log: dict[tuple[str, bytes], bool] = {}
    held: set[tuple[str, bytes]] = set()
    for operation, owner, key, length in operations:
        match operation:
            case "add":
                book.add(owner, [key, record(length)], 1.0)
                held.add((owner, key))
                log[owner, key] = True
            case "drop":
                book.drop(owner, [key])
                held.discard((owner, key))
                log[owner, key] = False
            case "freeze":
                for partition, row_key, row in book.changes():
                    assert partition == HINTS_PARTITION
                    if row is None:
                        tables.pop(row_key, None)
                    else:
                        assert row > b"\xfe" * 8
                        tables[row_key] = row
                log.clear()
            case _:
                # A start reads the tables, then the last change of each hint in the log.
                book = HintBook(bytes_max=0)
                for row_key in tables:
                    book.read_row(row_key, 1.0)
                for (name, logged), row_held in log.items():
                    if row_held:
                        book.replay_add(name, [logged], 1.0)
                    else:
                        book.replay_drop(name, [logged])
        assert {(name, each) for name, rows in book.rows.items() for each in rows} == held
        assert book.bytes == sum(cost for rows in book.rows.values() for cost in rows.values())
        assert all(book.rows.values())
