"""Each reapable record that leaves memory has its name kept or its partition marked, within the limit."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from respkv.storage.cold_reapable import NAMES_SHARE, ColdReapable
from respkv.storage.store import Store
from respkv.versions import records, vectors
from respkv.versions.records import ABSENT

NOW_MS = 1_800_000_000_000
TOMBSTONE = records.tombstone(stamp=NOW_MS << 16, actor=bytes(8))


@given(st.lists(st.tuples(st.sampled_from(["move", "move", "move", "scan", "limit"]), st.integers(0, 11))))
def test_no_record_is_lost_and_the_limit_holds(steps: list[tuple[str, int]]) -> None:
    cold, bytes_max = ColdReapable(partitions_count=3), 600
    cold.limit(NAMES_SHARE * bytes_max)
    on_disk: list[set[bytes]] = [set(), set(), set()]
    for step, number in steps:
        partition, key = number % 3, b"%d" % number
        if step == "limit":
            bytes_max = 100 * number
            cold.limit(NAMES_SHARE * bytes_max)
        elif step == "scan":
            cold.begin_scan(partition)
            for found in sorted(on_disk[partition]):
                cold.note_scanned(partition, found, TOMBSTONE)
            cold.end_scan(partition)
        else:
            (cold.remove if key in on_disk[partition] else cold.add)(partition, key, TOMBSTONE)
            on_disk[partition] ^= {key}
        assert cold.used_bytes <= bytes_max
        assert cold.count() == sum(map(len, on_disk))
        for each, keys in enumerate(on_disk):
            assert each in cold.unscanned or set(cold.older_than(each, NOW_MS)) == keys
            assert cold.older_than(each, NOW_MS - 1) == []


def test_settled_siblings_are_left_alone() -> None:
    """They stay until a client resolves them. Each pass would load them in vain."""
    one, two = (records.string(b"v", stamp=(NOW_MS << 16) + n, actor=b"%8d" % n) for n in (1, 2))
    both = vectors.merge(vectors.successor(ABSENT, ABSENT, one), vectors.successor(ABSENT, ABSENT, two))
    cold = ColdReapable(partitions_count=1)
    cold.limit(1 << 20)
    cold.add(0, b"unsettled", both)
    cold.add(0, b"settled", vectors.settled(both))
    assert cold.older_than(0, NOW_MS) == [b"unsettled"]


def test_names_count_as_used_memory() -> None:
    store = Store(ring_size=8)
    store.residency.bound(1 << 20)
    store.key_counts.count_row(store.partition(b"k"), b"k", TOMBSTONE)
    assert store.used_bytes == store.key_counts.cold_reapable.used_bytes > 0
