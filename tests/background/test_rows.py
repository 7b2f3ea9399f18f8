from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from xxhash import xxh64_intdigest

from respkv.background import rows as rows_module
from respkv.background.rows import BUCKET_KEYS, HashOrder, Rows, Scanned
from respkv.storage.residency import ABSENT_KEYS_MAX
from respkv.transport.steps import Result, Steps
from tests.support.harness import World

KEYS = st.lists(st.binary(max_size=6), unique=True, max_size=60)


def begin_to_read(world: World, partition: int, first_hash: int, limit: int) -> Result[Scanned]:
    node = world.processes[0].node
    read: Result[Scanned] = Result()

    def steps() -> Steps:
        read.set((yield from node.rows.fetch(partition, first_hash, limit)))
        return b""

    node.operations.start(steps())
    return read


def read_all(world: World, partition: int, *, limit: int) -> Rows:
    """Read a partition of the first node piece by piece."""
    found: Rows = []
    position: int | None = 0
    while position is not None:
        read = begin_to_read(world, partition, position, limit)
        world.processes[0].turn()
        world.run_until(lambda: read.is_set)  # noqa: B023
        rows, next_hash = read.value
        assert next_hash is None or next_hash > position
        found += rows
        position = next_hash
    return found


def filled(count: int) -> tuple[World, int, dict[bytes, bytes]]:
    """Return a node with keys of one partition, a tenth of them deleted, and its records."""
    world = World(1)
    client = world.connect()
    names = [b"{tag}%d" % number for number in range(count)]
    for name in names:
        client("SET", name, "value")
    client("DEL", *names[: count // 10])
    store = world.processes[0].node.store
    partition = store.partition(names[0])
    return world, partition, dict(store.records(partition))


@pytest.mark.parametrize("limit", [1, 7, 1000])
def test_rows_come_in_the_order_of_their_hashes_with_tombstones(limit: int, monkeypatch: pytest.MonkeyPatch) -> None:
    # Sorting takes several turns.
    monkeypatch.setattr(rows_module, "ABSORBED_PER_TURN_MAX", 30)
    world, partition, records = filled(100)
    rows = read_all(world, partition, limit=limit)
    assert rows == sorted(records.items(), key=lambda row: (xxh64_intdigest(row[0]), row[0]))
    assert read_all(world, partition + 1, limit=limit) == []


@pytest.mark.parametrize("limit", [3, 1000])
def test_records_in_memory_replace_those_in_the_tables(limit: int) -> None:
    world, partition, _ = filled(100)
    world.processes[0].flush_to_tables()
    client = world.connect()
    client("SET", "{tag}50", "newer")
    client("SET", "{tag}new", "value")
    client("DEL", "{tag}60")
    records = dict(read_all(world, partition, limit=limit))
    assert len(records) == 101
    assert records[b"{tag}50"].endswith(b"newer")
    assert records[b"{tag}new"].endswith(b"value")
    assert records[b"{tag}60"][16] == 0


def test_records_that_leave_memory_during_a_scan_are_not_missed() -> None:
    world, partition, records = filled(50)
    process = world.processes[0]
    process.flush_to_tables()
    world.connect()("SET", "{tag}late", "value")
    read = begin_to_read(world, partition, 0, 1000)
    # The tables are read. Then the new key is written to them and leaves memory, and only then the answer arrives.
    process.turn()
    process.flush_to_tables()
    world.run_until(lambda: read.is_set)
    rows, next_hash = read.value
    assert next_hash is None
    assert set(dict(rows)) == {*records, b"{tag}late"}


def test_rows_lack_what_a_flush_has_removed_that_the_node_learnt_of_late() -> None:
    world = World(1)
    process, client = world.processes[0], world.connect()
    client("HSET", "h", "flushed", "1")
    floor = (process.node.clock.last + 1).to_bytes(8)
    world.run(1.0)
    client("HSET", "h", "later", "1")
    process.flush_to_tables()
    partition = process.node.store.partition(b"h")
    assert b"h" not in process.node.store.records(partition)
    process.node.flush.raise_flush_stamps({0: floor})
    scanned: Rows = []

    def scan() -> Steps:
        # Not `fetch`: it prefers the record in memory, and the key is soon loaded again after a flush.
        scanned.extend((yield from process.node.rows.fetch_tables(partition, 0, 10))[0])
        return b""

    process.node.operations.start(scan())
    process.turn()
    world.run_until(lambda: scanned)
    ((_, row),) = scanned
    assert client("HKEYS", "h") == [b"later"]
    assert row == process.node.store.get_whole(b"h")


def test_sorted_keys_are_dropped_when_nobody_reads_them() -> None:
    world, partition, _ = filled(20)
    reader = world.processes[0].node.rows
    read_all(world, partition, limit=10)
    assert len(reader._orders) == 1
    world.run(20.0)
    assert not reader._orders


@pytest.mark.slow
def test_node_does_not_remember_every_absent_key_that_clients_ask_for() -> None:
    world, _, _ = filled(10)
    process = world.processes[0]
    process.flush_to_tables()
    client = world.connect()
    client("CONFIG", "SET", "maxmemory", "0")
    for first in range(0, ABSENT_KEYS_MAX + 4000, 2000):
        client("MGET", *[f"missing:{number}" for number in range(first, first + 2000)])
    assert sum(map(len, process.node.store.partitions)) <= ABSENT_KEYS_MAX
    assert client("GET", "{tag}5") == b"value"


# --- the order of keys


@given(KEYS, KEYS, st.integers(1, 70))
def test_a_walk_meets_each_key_once_in_the_order_of_hashes(before: list[bytes], later: list[bytes], limit: int) -> None:
    records = dict.fromkeys(before, b"record")
    order = HashOrder(records, removals=0)
    met: list[bytes] = []
    position: int | None = 0
    while position is not None:
        assert order.absorb(1000)
        keys, position = order.take(position, limit)
        assert position is None or all(xxh64_intdigest(key) < position for key in keys)
        met += keys
        if later:
            records[later.pop()] = b"record"
    assert met == sorted(met, key=lambda key: (xxh64_intdigest(key), key))
    assert len(met) == len(set(met))
    assert set(before) <= set(met)


def test_many_keys_are_added_in_portions() -> None:
    records = {b"%d" % number: b"record" for number in range(50 * BUCKET_KEYS)}
    order = HashOrder(records, removals=0)
    portions = 1
    while not order.absorb(1000):
        portions += 1
    assert portions == 13
    keys, position = order.take(0, len(records))
    assert position is None
    assert sorted(keys) == sorted(records)


def test_an_order_is_valid_until_keys_are_removed_or_the_partition_has_grown_much() -> None:
    records = {b"a": b"record"}
    order = HashOrder(records, removals=3)
    assert order.is_of(records, removals=3)
    assert not order.is_of(records, removals=4)
    assert not order.is_of(dict(records), removals=3)
    records.update((b"%d" % number, b"record") for number in range(9 * BUCKET_KEYS))
    assert not order.is_of(records, removals=3)
