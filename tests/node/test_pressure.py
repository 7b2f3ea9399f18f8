"""A disk that is full or too slow does not fill memory, and clients and peers hear why writes are refused."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import msgspec
import pytest

from respkv.config import memory
from respkv.node import turns
from respkv.node.upkeep.persistence import FULL_FREEZE_INTERVAL_S, LOADS_KEYS_MAX, LOADS_PATIENCE_S, STALL_S
from respkv.storage import hints, load_queue
from respkv.transport import frames
from respkv.versions import records
from tests.support.harness import Connection, Process, World

VALUE = b"x" * 100_000


@contextmanager
def hanging_disk(process: Process) -> Iterator[list[turns.Arrival]]:
    """Answer no freezes and loads of this process. Yields the answers that it should have had."""
    held: list[turns.Arrival] = []
    disk = process._disk

    def obey(out: turns.Departures) -> None:
        if out.freeze is not None:
            held.append(turns.WrittenOut())
            out.freeze = None
        held.extend(turns.Loaded(token, [None] * len(wanted)) for token, wanted in out.loads)
        out.loads = []
        disk(out)

    process._disk = obey
    yield held
    process._disk = disk


def write_until_held(client: Connection) -> int:
    """Send one SET after the other until one has to wait. Returns how many were answered."""
    for number in range(1000):
        client.begin("SET", f"k{number}", VALUE)
        client.process.world.run(0.01)
        if client.process.node.clients[client.client_id].backlog:
            return number
        assert client.receive() == b"OK"
    raise AssertionError("no writer had to wait")


@pytest.mark.slow
@pytest.mark.parametrize(("maxmemory", "margin"), [(1 << 20, 4 << 20), (48 << 20, 6 << 20)])
def test_writers_wait_for_the_tables_and_readers_do_not(maxmemory: int, margin: int) -> None:
    world = World(1, maxmemory=str(maxmemory), memtable_size="1mb")
    process, writer, reader = world.processes[0], world.connect(), world.connect()
    with hanging_disk(process) as held:
        write_until_held(writer)
        assert maxmemory + margin < process.node.store.used_bytes < maxmemory + margin + 3 * len(VALUE)
        assert reader("CLIENT", "UNPAUSE") == b"OK"
        world.run(STALL_S / 2)
        assert process.node.clients[writer.client_id].backlog
        assert reader("GET", "k1") == VALUE
    process.arrivals += held
    assert writer.receive() == b"OK"
    assert not [text for _, text in process.events if "refuses writes" in text]


@pytest.mark.slow
def test_writes_are_refused_when_the_disk_makes_no_progress() -> None:
    world = World(1, maxmemory="16mb", memtable_size="1mb")
    process, client = world.processes[0], world.connect()
    with hanging_disk(process) as held:
        write_until_held(client)
        world.run(STALL_S + 0.1)
        assert str(client.receive()).startswith("BUSY the disk is stalled")
        assert str(client("SET", "k", "v")).startswith("BUSY the disk is stalled")
        assert "the disk is stalled" in client("INFO", "respkv").decode()
        assert client("GET", "k1") == VALUE
    process.arrivals += held
    world.run(0.1)
    assert client("SET", "k", "v") == b"OK"
    assert [text for level, text in process.events if level == "warning"][-1] == "this node takes writes again"


@pytest.mark.slow
def test_lowering_maxmemory_is_no_reason_to_refuse_writes() -> None:
    world = World(1)
    process, client = world.processes[0], world.connect()
    assert [client("SET", f"k{number}", VALUE) for number in range(800)] == [b"OK"] * 800
    with hanging_disk(process) as held:
        assert client("CONFIG", "SET", "maxmemory", "1mb") == b"OK"
        client.begin("SET", "k", "v")
        world.run(1.0)
        assert process.node.pressure.holds_writers
    process.arrivals += held
    assert client.receive() == b"OK"


@pytest.mark.slow
def test_a_replica_that_is_behind_acknowledges_late_and_then_refuses() -> None:
    world = World(3, maxmemory="1mb", memtable_size="1mb", write_quorum="all")
    slow, client = world.processes[0].node, world.connect(1)
    seconds: dict[bool, list[float]] = {False: [], True: []}
    with hanging_disk(world.processes[0]):
        for number in range(400):
            began, is_behind = world.now, slow.pressure.holds_writers
            reply = client("SET", f"k{number}", VALUE)
            if reply != b"OK":
                break
            seconds[is_behind].append(world.now - began)
    assert slow.pressure.is_stalled
    assert 33 << 20 < slow.store.used_bytes < 34 << 20
    assert max(seconds[False]) < 0.02 < min(seconds[True]) <= max(seconds[True]) < 0.05
    assert slow.me not in world.processes[1].node.coordinator.table.suspects


@pytest.mark.slow
def test_writers_wait_while_many_keys_are_loaded_but_not_for_ever() -> None:
    world = World(1, maxmemory="100mb")
    process, writer = world.processes[0], world.connect()
    queue = process.node.load_queue
    process.node.store.residency.note_unloaded()
    with hanging_disk(process) as held:
        for first in range(0, 14_000, 1000):
            writer.begin("MSET", *[b"%d" % (first + place // 2) for place in range(2000)])
            world.run(0.001)
        assert LOADS_KEYS_MAX < queue.keys_waiting <= LOADS_KEYS_MAX + 1000
        world.run(LOADS_PATIENCE_S)
        assert queue.keys_waiting == 14_000
    process.arrivals += held
    assert [writer.receive() for _ in range(14)] == [b"OK"] * 14


@pytest.mark.slow
def test_pipelines_of_long_reads_do_not_outrun_the_unloading() -> None:
    world = World(1, ring_size=1024, maxmemory="1mb")
    process, readers = world.processes[0], [world.connect() for _ in range(4)]
    store = process.node.store
    store.residency.note_unloaded()
    store.cached_rows.connect(lambda _partition, _key: records.ABSENT)
    batches = [[b"%d:%d" % (batch, number) for number in range(250)] for batch in range(200)]
    for index, reader in enumerate(readers):
        reader.post(*([b"MGET", *keys] for keys in batches[index::4]))
    assert not world.run_until(lambda: store.used_bytes > 2 << 20, within_s=2), store.used_bytes
    assert [reader.receive() for reader in readers * 50] == [[None] * 250] * 200


def test_a_large_collection_does_not_grow_beyond_the_memory() -> None:
    world = World(1, maxmemory="1mb", memtable_size="1mb")
    client = world.connect()
    elements = [b"%d" % number * 100 for number in range(400)]
    reply: object = None
    for _ in range(200):
        reply = client("RPUSH", "queue", *elements)
        if isinstance(reply, Exception):
            break
    assert str(reply) == "OOM command not allowed when used memory > 'maxmemory'."
    assert client("RPUSH", "other", "x") == 1, "small collections may leave memory"
    assert client("RPOP", "queue") == elements[-1]
    assert client("LREM", "queue", 1, elements[0]) == 1
    assert client("DEL", "queue") == 1
    assert client("RPUSH", "queue", *elements, *elements) == 800
    assert client("RPUSH", "queue", *elements) == 1200


MEMBERS = [b"member:%d" % number for number in range(300)]
ADD_ALL = "redis.call('SET', KEYS[2], 1) return redis.call('SADD', KEYS[1], unpack(ARGV))"


@pytest.mark.slow
@pytest.mark.parametrize("nodes_count", [1, 3])
@pytest.mark.parametrize(
    "commands",
    [
        [("SADD", "{a}new", *MEMBERS)],
        [("SADD", "{a}low", *MEMBERS)],
        [("HSET", "{a}new", *MEMBERS, *[b"other:" + member for member in MEMBERS])],
        [("SUNIONSTORE", "{a}new", "{a}low", "{a}high")],
        [("SUNIONSTORE", "{b}new", "{a}low", "{a}high")],
        [("EVAL", ADD_ALL, 2, "{a}new", "{a}other", *MEMBERS)],
        [("EVAL", "for i = 1, 3e7 do end " + ADD_ALL, 2, "{a}new", "{a}other", *MEMBERS)],
        [("MULTI",), ("SET", "{a}other", 1), ("SADD", "{a}new", *MEMBERS), ("EXEC",)],
    ],
    ids=["new", "small", "hash", "stored", "stored apart", "script", "long script", "transaction"],
)
def test_no_further_collection_becomes_large_while_memory_is_full(commands: list[tuple], nodes_count: int) -> None:
    """Each was let through, because it was not large before its command."""
    world = World(nodes_count, maxmemory="1mb", memtable_size="1mb")
    client = world.connect()
    assert [client("SADD", "{a}low", *MEMBERS[:150]), client("SADD", "{a}high", *MEMBERS[150:])] == [150, 150]
    assert client("RPUSH", "queue", *[b"x" * 4000] * 400) == 400
    assert world.run_until(lambda: all(node.store.elements.is_full for node in world.nodes))
    assert str([client(*words) for words in commands][-1]).startswith("OOM")
    assert client("EXISTS", "{a}new", "{b}new", "{a}other") == 0
    assert sorted(client("SMEMBERS", "{a}low")) == sorted(MEMBERS[:150])
    assert client("SADD", "{a}low", "one more") == 1
    assert client("DEL", "queue") == 1
    assert not isinstance([client(*words) for words in commands][-1], Exception)


@pytest.mark.slow
def test_hints_take_a_part_of_maxmemory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "HINTS_BYTES_MIN", 0)
    world = World(2, maxmemory="2mb", write_quorum="1", read_quorum="1")
    client, node = world.connect(), world.nodes[0]
    world.crash(1)
    world.run(5.0)
    for first in range(0, 10_000, 500):
        assert client("MSET", *[b"key:%06d" % (first + place // 2) for place in range(1000)]) == b"OK"
    world.run(2.0)
    assert node.hints.count() == (512 << 10) // (10 + hints.MEMORY_OVERHEAD_BYTES)
    assert node.hints.statistics.dropped["space"] == 10_000 - node.hints.count()
    assert f"used_memory_hints:{node.hints.memory_bytes}\r\n" in client("INFO", "memory").decode()
    client.process.arrivals.append(turns.TablesMemory(256 << 10))
    node.freeze_soon()
    world.run(2.0)
    assert 1100 << 10 < node.store.used_bytes < 1300 << 10, "hints and filters displace records"


@pytest.mark.slow
def test_all_nodes_show_which_process_exceeds_its_memory() -> None:
    world = World(2, maxmemory="100mb")
    client, limit = world.connect(1), (150 + 32 + 150) << 20
    assert f"used_memory_rss_max:{limit}\r\n" in client("INFO", "memory").decode()
    for rss_bytes, expected in ((limit + 1, [False, True]), (limit, [False, False])):
        world.nodes[0].context.facts.rss_bytes = rss_bytes
        world.run(3.0)
        nodes = msgspec.json.decode(client("RESPKV", "STATUS"))["nodes"]
        assert sorted(node["memory_exceeded"] for node in nodes) == expected


@pytest.mark.slow
def test_a_long_write_that_is_not_confirmed_causes_few_freezes() -> None:
    """Each freeze repeated it in the log, and that was enough for the next freeze."""
    world = World(3, maxmemory="1mb", memtable_size="1mb")
    client = world.connect()
    world.processes[2].is_alive = False
    assert client("SET", "k", VALUE * 20) == b"OK"
    world.run(3.0)
    # The write and its hint are in the log.
    assert client.process.freezes_total <= 3


def test_full_disk_is_sent_deletions_at_once() -> None:
    """They make room when they are in the tables, and nobody can write before that."""
    world = World(1)
    process, client = world.processes[0], world.connect()
    with hanging_disk(process) as held:
        assert [client("SET", "k", VALUE), client("DEL", "k")] == [b"OK", 1]
        assert not held
        for _ in range(2):
            process.arrivals.append(turns.Pressure(0))
            world.run(0.1)
            assert len(held) == 1


@pytest.mark.slow
def test_a_full_disk_gets_rid_of_the_log_of_writes_that_were_in_flight() -> None:
    """The first freeze has to log them again."""
    world = World(3)
    process = world.processes[0]
    world.slow_s[0, 2] = 0.02
    assert world.connect()("SET", "k", VALUE) == b"OK"
    before = process.freezes_total
    for count in (1, 2, 2):
        process.arrivals.append(turns.Pressure(0))
        world.run(FULL_FREEZE_INTERVAL_S + 0.1)
        assert process.freezes_total - before == count


def test_commands_that_ran_before_the_disk_was_full_are_logged() -> None:
    world = World(1)
    process, client = world.processes[0], world.connect()
    client.begin("INCR", "k")
    process.arrivals.append(turns.Pressure(0))
    assert client.receive() == 1
    assert str(client("INCR", "k")).startswith("BUSY the disk is nearly full")
    assert client("GET", "k") == b"1"


@pytest.mark.slow
def test_all_nodes_and_repairs_show_which_node_refuses_writes() -> None:
    world = World(3)
    process, client = world.processes[0], world.connect(2)

    def reasons() -> list[str]:
        return sorted(node["refuses_writes"] for node in msgspec.json.decode(client("RESPKV", "STATUS"))["nodes"])

    process.arrivals.append(turns.Pressure(0))
    world.run(3.0)
    assert reasons() == ["", "", "the disk is nearly full (min-free-disk)"]
    client("RESPKV", "REPAIR")
    world.run(3.0)
    failures = msgspec.json.decode(client("RESPKV", "REPAIR", "STATUS"))["total"]["failures"]
    assert failures
    assert all(
        failure.endswith(f"{process.node.me[:8]} stores no writes: the disk is nearly full (min-free-disk)")
        for failure in failures
    )
    process.arrivals.append(turns.Pressure(1 << 40))
    world.run(3.0)
    assert reasons() == ["", "", ""]


def flood(world: World, count: int, *, size: int) -> None:
    """Send writes of a peer for keys that are not in memory."""
    process, peer = world.processes[0], world.addresses[1].node
    node = process.node
    header = frames.pack_header(node.clock.last, node.cluster.ring.epoch, node.cluster.config_hash)
    for number in range(count):
        record = records.string(b"x" * size, stamp=node.clock.last, actor=bytes(8))
        body = msgspec.msgpack.encode([b"key%d" % number, record])
        process.arrivals.append((turns.PEER_FRAME, peer, header + frames.pack_message(frames.WRITE, number + 1, body)))
        if number % 100 == 0:
            process.turn()
    process.turn()


@pytest.mark.slow
def test_queue_in_front_of_the_disk_is_limited() -> None:
    world = World(3, maxmemory="4mb")
    process, client = world.processes[0], world.connect()
    node = process.node
    node.store.residency.note_unloaded()
    with hanging_disk(process) as held:
        flood(world, 8000, size=10_000)
        assert load_queue.BYTES_MAX <= node.load_queue.bytes_waiting < load_queue.BYTES_MAX + 20_000
        assert node.replica.records_refused_total > 1000
        assert str(client("GET", "cold")).startswith("BUSY too many requests wait for the disk")
        info = client("INFO", "respkv").decode()
        assert f"respkv_loads_waiting_bytes:{node.load_queue.bytes_waiting}\r\n" in info
        assert f"respkv_loads_waiting_keys:{node.load_queue.keys_waiting}\r\n" in info
    process.arrivals += held
    world.run(0.1)
    assert (len(node.load_queue), node.load_queue.keys_waiting, node.load_queue.bytes_waiting) == (0, 0, 0)
    assert client("GET", "cold") is None


@pytest.mark.parametrize(("room_mb", "freezes"), [(8, 1), (1000, 0)])
def test_the_log_is_shorter_on_a_small_disk(room_mb: int, freezes: int) -> None:
    """Twice the log is reserved, so a log of `memtable-size` would make the node refuse writes."""
    world = World(1)
    process, client = world.processes[0], world.connect()
    process.arrivals.append(turns.Pressure(process.settings.min_free_disk + (room_mb << 20)))
    before = process.freezes_total
    assert [client("SET", "k", bytes([number]) * 100_000) for number in range(15)] == [b"OK"] * 15
    assert process.freezes_total - before == freezes


@pytest.mark.slow
def test_a_long_pipeline_that_has_waited_does_not_fill_memory_in_one_turn() -> None:
    world = World(1, maxmemory="1mb", memtable_size="1mb")
    process, writer, admin = world.processes[0], world.connect(), world.connect()
    # A long pipeline widens the window of the connection.
    writer.post(*["PING"] * 2000)
    writer.replies(2000)
    assert admin("CLIENT", "PAUSE", 10_000, "WRITE") == b"OK"
    for number in range(200):
        writer.begin("SET", f"k{number}", VALUE)
    world.run(0.01)
    with hanging_disk(process):
        assert admin("CLIENT", "UNPAUSE") == b"OK"
        world.run(0.1)
        assert 0 < process.node.store.used_bytes - (1 << 20) - memory.HOLD_BYTES_MIN < 5 * len(VALUE)
