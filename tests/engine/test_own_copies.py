"""Commands on sets of several leaders read the copies of the client's node, if those are new enough."""

from __future__ import annotations

import dataclasses

import pytest

from respkv.datatypes.collection import Collection
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.engine.plans.own_copies import is_later
from respkv.engine.table import INTERNAL
from respkv.keyspace import limits
from respkv.leader.internal_names import FETCH, RELEASE, RESERVE
from tests.support.harness import Connection
from tests.support.wiretap import Counting

COUNT = 1000
FEW_BYTES = 5000
"""The large key has six times as many."""
EXPECTED = {
    "SINTER few large": [b"m7"],
    "SDIFF few large": [b"none"],
    "SINTERCARD 2 large few": 1,
    "SINTERSTORE out large few": 1,
    "ZINTER 2 ranked few WEIGHTS 2 3 WITHSCORES": [b"m7", b"17"],
    "ZDIFFSTORE out 2 few ranked": 1,
    "ZRANGESTORE out ranked 5 7": 3,
}


def filled(count: int = 3) -> tuple[Counting, Connection]:
    """Return a cluster, and a client of a node that does not lead `large`."""
    world = Counting(count, delay_s=(0.001, 0.001))
    client = world.connect((world.leader_of(b"large") + 1) % count)
    client("SADD", "few", "m7", "none")
    client("SADD", "large", *[f"m{number}" for number in range(COUNT)])
    client("ZADD", "ranked", *[word for number in range(COUNT) for word in (number, f"m{number}")])
    world.run(0.1)
    return world, client


def replies_of(client: Connection) -> dict[str, object]:
    return {line: client(*line.split()) for line in EXPECTED}


@pytest.mark.slow
@pytest.mark.parametrize("is_cold", [False, True])
def test_a_replica_does_not_fetch_the_large_key(is_cold) -> None:
    world, _ = filled()
    for index, process in enumerate(world.processes):
        if is_cold:
            cache = process.node.store.elements.cache
            cache.connect(lambda partition, key, tables=process.tables: tables[partition].get(key))
            process.node.store.elements.begin_paging()
            process.flush_to_tables()
            assert not process.node.store.elements.is_open(b"large")
        client = world.connect(index)
        for line, expected in EXPECTED.items():
            before = world.sent_bytes
            assert (client(*line.split()), world.sent_bytes - before < FEW_BYTES) == (expected, True), line
        assert client("ZRANGE", "out", 0, -1) == [b"m5", b"m6", b"m7"]


@pytest.mark.slow
def test_a_node_without_a_copy_fetches_the_keys() -> None:
    world, _ = filled(5)
    assert [replies_of(world.connect(index)) for index in range(5)] == [EXPECTED] * 5


@pytest.mark.slow
def test_a_leader_of_an_earlier_release_sends_whole_records(monkeypatch: pytest.MonkeyPatch) -> None:
    fetch = INTERNAL[FETCH]
    monkeypatch.setitem(INTERNAL, FETCH, dataclasses.replace(fetch, run=lambda db, words: fetch.run(db, words[:2])))
    world, client = filled()
    before = world.sent_bytes
    assert replies_of(client) == EXPECTED
    assert world.sent_bytes - before > 20 * FEW_BYTES


@pytest.mark.slow
@pytest.mark.parametrize("line", ["SINTERCARD 2 few large", "SINTERSTORE out few large"])
def test_a_replica_that_has_missed_a_write_fetches_the_key(line: str) -> None:
    world, client = filled()
    store = client.process.node.store
    partition, earlier = store.partition(b"large"), store.get_whole(b"large")
    client("SADD", "large", "none")
    world.run(0.1)
    store.forget(partition, b"large", by_all=True)
    store.merge(partition, b"large", earlier)
    assert client(*line.split()) == 2


@pytest.mark.slow
def test_a_key_that_is_written_all_the_time_is_not_fetched() -> None:
    world, client = filled()
    writer = world.connect(world.leader_of(b"large"))
    before = world.sent_bytes
    client.begin("SINTER", "few", "large")
    for number in range(50):
        writer.post(f"SADD large new{number}")
        world.run(0.0004)
    assert client.output
    assert client.receive() == [b"m7"]
    assert world.sent_bytes - before < 3 * FEW_BYTES


@pytest.mark.slow
def test_no_reply_shows_a_later_write_that_has_no_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    world, _ = filled()
    leader = world.leader_of(b"large")
    other = next(key for key in "abcdefgh" if world.leader_of(key.encode()) != leader)
    client, writer = world.connect(leader), world.connect(leader)
    client("SADD", other, "m7", "unreplicated")
    client.process.node.context.operations.lead([RESERVE, other.encode(), b"token", b"100"], None, lambda _: None, 2)
    client("PING")
    world.run(0.02)
    client.post(f"SINTERCARD 2 large {other}")
    world.run(0.02)
    deliver = world.deliver

    def lose_the_write(source: str, target: str, frame: bytes) -> None:
        if not (b"large" in frame and b"unreplicated" in frame):
            deliver(source, target, frame)

    monkeypatch.setattr(world, "deliver", lose_the_write)
    writer.post("SADD large unreplicated")
    assert world.run_until(lambda: client.output)
    assert client.output != b":2\r\n" or writer.output == b":1\r\n"


@pytest.mark.slow
def test_keys_of_one_hash_tag_show_the_same_moment() -> None:
    world, _ = filled()
    writer = world.connect(world.leader_of(b"{t}from"))
    client = world.connect((writer.index + 1) % 3)
    client("SADD", "{t}from", *range(COUNT))
    for start in range(0, 100, 20):
        client.begin("SUNIONSTORE", "out", "{t}from", "{t}to")
        for number in range(start, start + 20):
            writer.post(f"SMOVE {{t}}from {{t}}to {number}")
            world.run(0.0004)
        assert client.receive() == COUNT


@pytest.mark.slow
def test_a_read_waits_for_a_reservation() -> None:
    world, client = filled()
    lead = client.process.node.context.operations.lead
    lead([RESERVE, b"large", b"token", b"5000"], None, lambda _: None, 2)
    client("PING")
    world.run(0.1)
    client.post("SINTERCARD 2 few large")
    world.run(0.2)
    assert not client.output
    lead([RELEASE, b"large", b"token", b"SADD", b"large", b"none"], None, lambda _: None, 2)
    assert client.receive() == 2


@pytest.mark.parametrize(
    ("intervals", "expected"),
    [([1, 5], True), ([1, 9], True), ([1, 4], False), ([2, 9], False), ([1, 5, 7, 9], False), ([1, 3, 4, 9], False)],
)
def test_a_later_copy_has_no_gap(intervals, expected) -> None:
    leaders, own = Collection(CausalContext()), Collection(CausalContext())
    leaders.context.intervals[b"12345678"], own.context.intervals[b"12345678"] = [1, 5], intervals
    assert is_later(own, leaders.identity()) == expected


@pytest.mark.slow
def test_own_copies_that_exceed_the_budget_together_have_the_limits_of_a_leader(monkeypatch) -> None:
    _, client = filled()
    monkeypatch.setattr(limits, "BUDGET_BYTES_MIN", 0)
    node_limits = client.process.node.executor.limits
    node_limits.reply_bytes_max = node_limits.gathered_bytes_max = 40_000
    assert limits.TOO_LARGE in str(client("ZUNION", 3, "large", "ranked", "few"))
    assert client("ZINTER", 3, "large", "ranked", "few") == [b"m7"]
    assert client("ZINTERCARD", 2, "large", "ranked") == COUNT
