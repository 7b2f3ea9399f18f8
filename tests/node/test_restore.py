"""Memory after a start, from different logs and tables."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.errors import DamageError
from respkv.node.restore import Restoration
from respkv.storage.freeze import HINTS_PARTITION
from respkv.storage.log_format import (
    LOG_CHECKPOINT,
    LOG_CONFIRMED,
    LOG_HINTS,
    LOG_HINTS_DROPPED,
    LOG_KEYS_DROPPED,
    LOG_REAPED,
    LOG_WRITES,
)
from respkv.storage.store import Store
from respkv.versions.records import string, tombstone
from tests.support.log_entries import writes
from tests.support.tables import DictTables

ME, A, B = "a" * 40, "b" * 40, "c" * 40
ACTOR = b"an actor"

Entry = tuple[int, bytes]
Row = tuple[int, bytes, bytes]
Stamped = tuple[bytes, int, bool]


class Start:
    """The memory that a log and some rows lead to."""

    def __init__(
        self, log: list[Entry], rows: list[Row] | None = None, *, memory_bytes_max: int = 0, flush_stamp: int = 0
    ) -> None:
        self.restored = Restoration(
            ring_size=16,
            flush_stamps={0: flush_stamp.to_bytes(8)} if flush_stamp else {},
            hints_bytes_max=0,
            memory_bytes_max=memory_bytes_max,
            now=0.0,
        )
        self.store, self.hints, self.clock = self.restored.store, self.restored.hints, self.restored.clock
        self.tables = DictTables(rows or [])
        self.restored.connect(self.tables, write=self.tables.write)
        self.restored.replay((kind, body, index + 1) for index, (kind, body) in enumerate(log))
        self.restored.read_tables(self.tables)
        self.logged = self.restored.owe_tail(me=ME, replicas=lambda partition: [ME, A, B])

    def owed(self) -> dict[str, set[bytes]]:
        return {owner: set(rows) for owner, rows in self.hints.rows.items()}


def record(stamp: int, value: bytes = b"v") -> bytes:
    return string(value, stamp=stamp, actor=ACTOR)


def hints(owner: str, *pairs: bytes) -> tuple[int, bytes]:
    return LOG_HINTS, msgspec.msgpack.encode([owner, list(pairs)])


def hints_dropped(owner: str, *keys: bytes) -> tuple[int, bytes]:
    return LOG_HINTS_DROPPED, msgspec.msgpack.encode([owner, list(keys)])


def keys_dropped(*keys: bytes) -> tuple[int, bytes]:
    return LOG_KEYS_DROPPED, msgspec.msgpack.encode(list(keys))


def checkpoint(number: int) -> tuple[int, bytes]:
    return LOG_CHECKPOINT, number.to_bytes(8)


def confirmed(number: int) -> tuple[int, bytes]:
    return LOG_CONFIRMED, number.to_bytes(8)


def row(key: bytes, value: bytes) -> tuple[int, bytes, bytes]:
    return Store(ring_size=16).partition(key), key, value


def hint_row(owner: str, key: bytes) -> tuple[int, bytes, bytes]:
    return HINTS_PARTITION, bytes.fromhex(owner) + key, b"\xff"


def test_newest_record_wins() -> None:
    start = Start(
        [writes(b"a", record(5), b"b", record(1))], [row(b"a", record(3)), row(b"b", record(9)), row(b"c", record(2))]
    )
    assert [start.store.get(key) for key in (b"a", b"b", b"c")] == [record(5), record(9), record(2)]
    assert sum(start.store.key_counts.live) == 3
    assert start.restored.log_records_count == 1
    assert start.restored.rows_count == 3


def test_clock_starts_above_all_stamps() -> None:
    assert Start([writes(b"a", record(70))], [row(b"b", record(60))]).clock.last >= 70
    assert (
        Start([writes(b"a", record(7))], [row(b"b", string(b"v", stamp=90, actor=ACTOR, expire_at_ms=1))]).clock.last
        >= 90
    )
    # Rows that do not fit into memory count as well.
    assert Start([], [row(b"a", record(5)), row(b"b", record(95))], memory_bytes_max=1).clock.last >= 95


def test_unconfirmed_writes_become_hints_for_all_other_replicas() -> None:
    start = Start(
        [writes(b"a", record(1)), checkpoint(1), writes(b"b", record(2)), confirmed(1), writes(b"c", record(3))]
    )
    assert start.owed() == {A: {b"b", b"c"}, B: {b"b", b"c"}}
    assert len(start.restored.unconfirmed_keys()) == 2
    # The hints are in the log, so a second start finds them even after a later confirmation.
    again = Start([writes(b"b", record(2)), *start.logged, checkpoint(1), confirmed(1)])
    assert again.owed() == {A: {b"b", b"c"}, B: {b"b", b"c"}}
    assert again.store.get(b"c") == record(3)


def test_confirmation_refers_to_the_last_checkpoint_of_its_number() -> None:
    log = [checkpoint(1), writes(b"a", record(1)), checkpoint(1), writes(b"b", record(2)), confirmed(1)]
    assert Start(log).owed() == {A: {b"b"}, B: {b"b"}}
    # The segment with the checkpoint may have been deleted.
    assert Start([writes(b"a", record(1)), confirmed(3)]).owed() == {A: {b"a"}, B: {b"a"}}


def test_hints_are_restored_from_log_and_tables() -> None:
    start = Start([hints(A, b"a", record(1))], [hint_row(B, b"b"), row(b"b", record(2))])
    assert start.owed() == {A: {b"a"}, B: {b"b"}}
    # Only the first is missing in the tables.
    assert [key for _, key, _ in start.hints.changes()] == [bytes.fromhex(A) + b"a"]


def test_last_log_entry_about_a_hint_counts() -> None:
    start = Start([hints(A, b"a", record(1)), hints_dropped(A, b"a", b"b")], [hint_row(A, b"a"), hint_row(A, b"b")])
    assert start.owed() == {}
    assert {(key, held) for _, key, held in start.hints.changes()} == {
        (bytes.fromhex(A) + key, None) for key in (b"a", b"b")
    }
    added_again = [hints(A, b"a", record(1)), hints_dropped(A, b"a"), hints(A, b"a", record(2))]
    assert Start(added_again).owed() == {A: {b"a"}}


def test_deleted_copy_does_not_return_from_the_tables() -> None:
    start = Start([keys_dropped(b"a")], [row(b"a", record(5))])
    assert start.store.get(b"a") == b""
    assert sum(start.store.key_counts.live) == 0
    # The next freeze deletes it from the tables.
    frozen = start.store.freeze([])
    assert [(key, held) for batch in frozen.batches() for _, key, held in batch] == [(b"a", None)]
    arrived_again = Start([keys_dropped(b"a"), writes(b"a", record(3))], [row(b"a", record(5))])
    assert arrived_again.store.get(b"a") == record(3)


def test_records_before_flushall_do_not_return() -> None:
    rows = [row(b"c", record(6)), row(b"d", record(16))]
    start = Start([writes(b"a", record(5), b"b", record(15))], rows, flush_stamp=10)
    assert [start.store.get(key) for key in (b"a", b"b", b"c", b"d")] == [b"", record(15), b"", record(16)]
    assert start.owed() == {A: {b"b"}, B: {b"b"}}


@pytest.mark.parametrize(
    "entry", [(99, b""), (LOG_WRITES, b"\xc1"), (LOG_HINTS, b"\x01"), writes(b"k", bytes(16) + b"\xfes")]
)
def test_unknown_log_record_is_damage(entry: tuple[int, bytes]) -> None:
    with pytest.raises(DamageError):
        Start([entry])


@given(
    st.lists(st.tuples(st.sampled_from([b"a", b"b", b"c"]), st.integers(1, 20), st.booleans()), max_size=30), st.data()
)
def test_result_does_not_depend_on_how_much_was_flushed(
    entries: list[tuple[bytes, int, bool]], data: st.DataObject
) -> None:
    log = [writes(key, tombstone(stamp=stamp, actor=ACTOR) if dead else record(stamp)) for key, stamp, dead in entries]
    whole = Start(log)
    part = data.draw(st.integers(0, len(log)))
    flushed = Start(log[:part])
    rows = [row(key, flushed.store.get(key)) for key in (b"a", b"b", b"c") if flushed.store.get(key)]
    for kept in (log, log[part:]):
        start = Start(kept, rows)
        assert [start.store.get(key) for key in (b"a", b"b", b"c")] == [
            whole.store.get(key) for key in (b"a", b"b", b"c")
        ]
        assert start.store.key_counts.live == whole.store.key_counts.live
        assert start.clock.last == whole.clock.last


MALFORMED = {
    "a key without a record": writes(b"a"),
    "a record that is cut off": writes(b"a", record(1)[:10]),
    "a record of an unknown type": writes(b"a", record(1)[:17] + b"?"),
    "a collection without elements": hints(A, b"a", record(1)[:16] + b"\x04S" + bytes(50)),
    "the last stamp": writes(b"a", record(2**64 - 1)),
    "reaped up to the last stamp": (LOG_REAPED, b"\xff" * 8),
    "a hint for no node": hints("nobody", b"a", record(1)),
    "a dropped hint for no node": hints_dropped("nobody", b"a"),
    "an owner that is no text": (LOG_HINTS, b"\x92\xa1\xff\x90"),
}


@pytest.mark.parametrize("entry", MALFORMED.values(), ids=MALFORMED)
def test_malformed_body_with_a_valid_checksum_is_damage(entry: Entry) -> None:
    with pytest.raises(DamageError, match=f"log record of kind {entry[0]} before position 2: "):
        Start([writes(b"b", record(1)), entry])


@given(st.lists(st.tuples(st.integers(0, 30), st.integers(0, 99)), max_size=80), st.integers(1, 4000))
def test_a_log_that_exceeds_memory_gives_the_same_records_also_after_a_crash(changes, memory_bytes_max):
    """Stamp 0 stands for the purge of a key."""
    keys = [b"k%d" % number for number in range(31)]
    log = [writes(keys[at], record(stamp)) if stamp else keys_dropped(keys[at]) for at, stamp in changes]
    rows = [row(key, record(50)) for key in keys[::2]]
    expected, start = Start(log, rows), Start(log, rows, memory_bytes_max=memory_bytes_max)
    for each in start, Start(log, list(start.tables.rows(0, HINTS_PARTITION)), memory_bytes_max=memory_bytes_max):
        for key in keys:
            partition = each.store.partition(key)
            held = each.store.records(partition).get(key, each.tables.get_row(partition, key))
            assert (held or b"") == expected.store.get(key)
        assert each.store.keys_count() == expected.store.keys_count()
        assert all(each.owed()[owner] >= owed for owner, owed in expected.owed().items())


@pytest.mark.slow_cases
@pytest.mark.parametrize("is_in_log", [True, False], ids=["long values", "deletions of long rows"])
def test_a_replay_stays_within_memory(is_in_log, monkeypatch):
    keys, value, sizes, put = [b"k%d" % number for number in range(300)], bytes(10_000), [], Store._put
    monkeypatch.setattr(Store, "_put", lambda store, *rest: (put(store, *rest), sizes.append(store.used_bytes)))
    log = [writes(key, record(5, value) if is_in_log else record(1)) for key in keys]
    log += [writes(key + b"x", record(1)) for key in keys]
    Start(log, [] if is_in_log else [row(key, record(3, value)) for key in keys], memory_bytes_max=100_000)
    assert 50_000 < max(sizes) < 115_000
