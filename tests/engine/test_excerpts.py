"""A node without a current copy of a large set fetches only what a command needs of it."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable
from itertools import chain

import pytest

from respkv.datatypes.elements import sections
from respkv.engine.plans import excerpts
from respkv.engine.table import INTERNAL
from respkv.keyspace.limits import TOO_LARGE
from respkv.leader.internal_names import EXCERPT, FETCH, RELEASE, RESERVE
from tests.simulation.scene import Scene
from tests.support.harness import Connection, World
from tests.support.wiretap import Counting

COUNT = 1000
FEW_BYTES = 12_000
"""Each large key has more than twice as many."""
LINES = """
SINTER _few _large | SDIFF _few _large | SINTERCARD 2 _large _few LIMIT 1 | SINTERSTORE _out _large _few
SINTERSTORE _out _out _large | SDIFFSTORE _out _few _large _large | SINTER _absent _large | SINTER _apart _large
SINTER _apart _ranked | SDIFF _absent _ranked | SINTER _text _large | ZINTER 2 _large _few WEIGHTS 1
ZINTER 3 _ranked _few _large WEIGHTS 2 3 4 WITHSCORES | ZINTERCARD 3 _ranked _places _few | ZDIFF 2 _few _ranked
ZINTER 3 _large _ranked _few WEIGHTS -1e30 1 1e30 WITHSCORES | ZINTERSTORE _out 2 _ranked _few AGGREGATE MAX
ZRANGESTORE _out _ranked 5 7 | ZRANGESTORE _out _ranked 9 (3 BYSCORE REV LIMIT 1 2 | ZRANGESTORE _out _ranked 7 5
ZRANGESTORE _out _ranked a b | ZRANGESTORE _out _large 0 1 | GEOSEARCHSTORE _out _places FROMMEMBER no BYRADIUS 1 m
GEOSEARCHSTORE _out _places FROMMEMBER m70 BYRADIUS 13 km STOREDIST | GEORADIUS _places 1 1 13 km STORE _out
GEORADIUSBYMEMBER _places m70 13 km STOREDIST _out
"""
"""The names of keys begin with an underscore."""


def fill(call: Callable[..., object], prefix: str = "_") -> None:
    names = [f"m{number}" for number in range(COUNT)]
    call("SADD", prefix + "few", "m7", "none")
    call("SADD", prefix + "apart", "none")
    call("SET", prefix + "text", "a")
    call("SADD", prefix + "large", *names)
    call("ZADD", prefix + "ranked", *chain(*enumerate(names)), -1, "extra")
    call("ZINCRBY", prefix + "ranked", "0.5", "m7")
    call("GEOADD", prefix + "places", *chain(*[(at % 50 / 9, at // 50 / 9, name) for at, name in enumerate(names)]))


def filled(**directives: str) -> Counting:
    world = Counting(5, delay_s=(0.001, 0.001), **directives)
    fill(world.connect())
    world.run(0.1)
    return world


def without_copy(world: World, key: bytes) -> Connection:
    return world.connect(next(at for at, each in enumerate(world.processes) if not each.node.store.get(key)))


def outcomes(call: Callable[..., object], prefix: str = "_") -> dict[str, str]:
    """Return for each line its reply, and what the destination holds after it."""
    call("DEL", prefix + "out")
    return {
        line: repr([call(*line.replace("_", prefix).split()), call("ZUNION", 1, prefix + "out", "WITHSCORES")])
        for line in re.split(r" \| |\n", LINES.strip())
    }


@pytest.fixture(scope="module")
def expected() -> dict[str, str]:
    """The outcomes if all keys have one leader."""
    client = World(1).connect()
    fill(client, "{t}")
    return outcomes(client, "{t}")


def frugal(world: Counting, client: Connection) -> Callable[..., object]:
    def call(*words: object) -> object:
        before = world.sent_bytes
        reply = client(*words)
        assert world.sent_bytes - before < FEW_BYTES, words
        return reply

    return call


@pytest.mark.slow
def test_each_node_replies_like_one_leader_and_fetches_no_large_key(expected) -> None:
    world = filled()
    for index in range(5):
        assert outcomes(frugal(world, world.connect(index))) == expected


@pytest.mark.slow
def test_a_leader_of_an_earlier_release_sends_whole_records(expected, monkeypatch) -> None:
    """The first round still reaches a leader of this release."""
    fetch = INTERNAL[FETCH]
    earlier = dataclasses.replace(fetch, run=lambda db, words: fetch.run(db, words[:2] if len(words) > 3 else words))
    monkeypatch.setitem(INTERNAL, FETCH, earlier)
    assert outcomes(without_copy(filled(), b"_ranked")) == expected


@pytest.mark.slow
def test_keys_larger_than_memory_are_read_in_a_few_sections(expected, monkeypatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 8)
    monkeypatch.setattr(sections, "SECTION_BYTES_MAX", 300)
    world = filled()
    caches = [process.node.store.elements.cache for process in world.processes]
    for process, cache in zip(world.processes, caches, strict=True):
        cache.connect(lambda partition, key, tables=process.tables: tables[partition].get(key))
        process.node.store.elements.begin_paging()
        process.flush_to_tables()
        cache.unload(1 << 40)
        process.node.executor.limits.gathered_bytes_max = 10_000
    for index in range(5):
        client, before = world.connect(index), sum(cache.reads_total for cache in caches)
        assert outcomes(client) == expected
        for line in ("ZRANGESTORE _out _ranked 0 -1", "ZINTER 2 _large _ranked", "SDIFF _large _few"):
            assert TOO_LARGE in str(client(*line.split()))
        assert sum(cache.reads_total for cache in caches) - before < COUNT // 8
    assert any(cache.reads_total for cache in caches)


@pytest.mark.slow
def test_a_replica_that_has_missed_a_write_fetches_an_excerpt() -> None:
    world = Counting(3, delay_s=(0.001, 0.001), read_quorum="1")
    client = world.connect((world.leader_of(b"_large") + 1) % 3)
    fill(client)
    store = client.process.node.store
    partition, earlier = store.partition(b"_large"), store.get_whole(b"_large")
    client("SADD", "_large", "none")
    world.run(0.1)
    store.forget(partition, b"_large", by_all=True)
    store.merge(partition, b"_large", earlier)
    assert frugal(world, client)("SINTERCARD", 2, "_few", "_large") == 2


@pytest.mark.slow_cases
@pytest.mark.parametrize("asked_bytes_max", [excerpts.ASKED_BYTES_MAX, 0])
def test_a_walked_key_may_be_large_itself(asked_bytes_max, monkeypatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 16)
    monkeypatch.setattr(excerpts, "ASKED_BYTES_MAX", asked_bytes_max)
    world = filled()
    client = without_copy(world, b"_large")
    client("SADD", "_some", *[f"m{number}" for number in range(COUNT - 40, COUNT + 10)])
    before = world.sent_bytes
    assert client("SINTERCARD", 2, "_large", "_some") == 40
    assert (world.sent_bytes - before < FEW_BYTES) == bool(asked_bytes_max)


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "SINTERSTORE _out {t}few {t}large",
        "ZINTERSTORE _out 3 {t}large _all {t}few",
        "SINTERCARD 3 {t}few {t}large _all",
    ],
)
def test_changing_keys_of_one_hash_tag_show_the_same_moment_and_are_not_fetched_whole(line: str, monkeypatch) -> None:
    """Each transaction replaces a member in both keys, so they always have exactly one in common."""
    fetch, lengths = INTERNAL[FETCH], []

    def measured(db, words: list[bytes]) -> bytes:
        reply = fetch.run(db, words)
        lengths.append(len(reply))
        return reply

    monkeypatch.setitem(INTERNAL, FETCH, dataclasses.replace(fetch, run=measured))
    world = filled()
    writer = world.connect(world.leader_of(b"{t}"))
    writer("SADD", "{t}large", "n0", *range(COUNT))
    writer("SADD", "{t}few", "n0")
    writer("SADD", "_all", *[f"n{number}" for number in range(COUNT)])
    client = without_copy(world, b"{t}large")
    client.begin(*line.split())
    for number in range(40):
        changes = [
            f"{name} {{t}}{key} n{number + (name == 'SADD')}" for name in ("SADD", "SREM") for key in ("few", "large")
        ]
        for each in ("MULTI", *changes, "EXEC"):
            writer.post(each)
        world.run(0.0005)
    assert client.receive() == 1
    assert max(lengths) < 1000


@pytest.mark.slow
@pytest.mark.parametrize("line", ["ZINTERCARD 2 _apart _places", "GEORADIUS _places 90 0 1 km STORE _out"])
def test_a_command_waits_for_a_reservation(line: str) -> None:
    world = filled()
    client = without_copy(world, b"_places")
    lead = client.process.node.context.operations.lead
    lead([RESERVE, b"_places", b"token", b"5000"], None, lambda _: None, 2)
    client("PING")
    world.run(0.1)
    client.post(line)
    world.run(0.2)
    assert not client.output
    lead([RELEASE, b"_places", b"token", b"GEOADD", b"_places", b"90", b"0", b"none"], None, lambda _: None, 2)
    assert client.receive() == 1


@pytest.mark.slow
def test_a_stored_result_has_the_event_of_its_command_and_no_expiry() -> None:
    world = filled(notify_keyspace_events="KA")
    client, listener = without_copy(world, b"_ranked"), world.connect()
    client("EXPIRE", "_ranked", 900)
    client("SET", "_out", "a", "EX", 900)
    world.run(0.1)
    listener("SUBSCRIBE", "__keyspace@0__:_out")
    world.run(0.1)
    assert (client("ZRANGESTORE", "_out", "_ranked", 0, 1), client("TTL", "_out")) == (2, -1)
    assert client("ZRANGESTORE", "_out", "_ranked", 1, 0) == 0
    assert [listener.receive()[-1] for _ in range(2)] == [b"zrangestore", b"del"]


@pytest.mark.slow
def test_each_region_reads_parts_of_a_key_that_both_write(monkeypatch) -> None:
    fetch, lengths, forms = INTERNAL[FETCH], [], set()

    def measured(db, words: list[bytes]) -> bytes:
        reply = fetch.run(db, words)
        lengths.append(len(reply))
        forms.update(words[2:3])
        return reply

    monkeypatch.setitem(INTERNAL, FETCH, dataclasses.replace(fetch, run=measured))
    scene = Scene(regions="eu eu eu eu us us us us", round_trip_s=0.2)
    scene.ask(0, "SADD few m7 none", "ZADD ranked " + " ".join(f"0 m{number}" for number in range(300)))
    scene.run(0.5)
    for index in (0, 7):
        scene.ask(index, "ZINCRBY ranked 2 m7")
    scene.run(0.5)
    for index in list(range(8)) * 3:
        scene.ask(7 - index, f"ZINCRBY ranked -1 new{index}")
        (reply,), seconds = scene.timed(index, "ZINTER 2 few ranked WITHSCORES")
        assert (reply, seconds < 0.1) == ([b"m7", b"5"], True)
        assert scene.ask(index, f"ZRANGESTORE out{index} ranked 4 4 BYSCORE") == [1]
    assert (EXCERPT in forms, max(lengths) < 1000) == (True, True)
