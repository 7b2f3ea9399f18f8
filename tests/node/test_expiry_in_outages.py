"""Collections and their elements expire while nodes are down, and many elements expire together."""

from __future__ import annotations

import itertools

import pytest

from respkv.datatypes.types import unexpired
from respkv.storage import overdue
from respkv.storage.section_cache import REMOVED_PER_TURN, STEPS_S_PER_TURN
from tests.simulation.scene import Scene, both_ways
from tests.simulation.streamed import Streamed

pytestmark = pytest.mark.slow

WRITES = (
    *("HSET k{}hash f 1", "PEXPIRE k{}hash 3000", "JSON.SET k{}json $ 1", "PEXPIRE k{}json 3000"),
    *("HSET k{}field stays 1", "HSETEX k{}field PX 3000 FIELDS 1 f 1"),
    *("SADD k{}member stays", "SADDEX k{}member PX 3000 MEMBERS 1 m", "SADDEX k{}member PX 20000 MEMBERS 1 later"),
)
UNSAFE = {"write-quorum": "1"}
"""A single node can acknowledge a longer expiry, so removals wait for it."""


def take_down(scene, index):
    scene.process(index).kill()
    scene.run(3)


def figure(scene, index, name):
    return int(scene.ask(index, "INFO everything")[0].split(f"{name}:".encode())[1].split()[0])


def adding(count, expiry, prefix="m"):
    return f"SADDEX s {expiry} MEMBERS {count} " + " ".join(f"{prefix}{number:030}" for number in range(count))


@pytest.mark.parametrize(
    ("scenario", "waits"),
    [({"nodes": 3}, False), ({"nodes": 5}, False), ({"directives": UNSAFE}, True), ({"regions": "eu eu us"}, True)],
    ids=str,
)
def test_expiries_are_reported_while_a_replica_is_down(scenario, waits):
    scene = Streamed(**scenario)
    home, tag = scene.home, f"{{{scene.key_of(primary=scene.home)}}}"
    assert scene.ask(home, "CONFIG SET notify-keyspace-events Exhs") == [b"OK"]
    take_down(scene, max({each.index for each in scene.world.primaries(tag.encode())} - {home}))
    scene.ask(home, *[line.format(tag) for line in WRITES])
    scene.news()
    published = scene.node(home).statistics.expired_keys
    scene.run(3)
    assert set(scene.news()) == {f"k{tag}{name} changed" for name in ("hash", "json", "field", "member")}
    assert [figure(scene, home, f"expiry_waiting_{name}") for name in ("keys", "elements")] == [2 * waits] * 2
    assert scene.node(home).statistics.expired_keys - published == (0 if waits else 2)
    scene.run(12)
    assert scene.news() == []
    scene.run(2)
    assert set(scene.news()) == {f"k{tag}member changed"}


@pytest.mark.parametrize(("nodes", "quorum"), [(5, "PING"), (3, "RESPKV QUORUM R 1 W 1")])
def test_a_longer_expiry_of_the_other_side_survives(nodes, quorum):
    scene = Scene(nodes=nodes)
    far, *others = scene.replicas("s", "")
    side = [far, *sorted(set(range(nodes)) - {far, *others})[:1]]
    scene.ask(far, quorum, "SADD s stays", "SADDEX s EX 15 MEMBERS 1 m")
    scene.run(3)
    cut = [pair for index in side for pair in both_ways(index, *set(range(nodes)) - set(side))]
    scene.cut(*cut, breaks=True)
    scene.run(7)
    assert scene.ask(far, quorum, "SPERSIST s MEMBERS 1 m")[1] == [1]
    scene.run(8)
    scene.mend(*cut, breaks=True)
    scene.wait_for_rest()
    assert scene.ask(others[0], "STTL s MEMBERS 1 m") == [[-1]]


@pytest.mark.release_cases
@pytest.mark.parametrize("limit", [{"max-dead-keys-size": "100kb"}, {"maxmemory": "1mb"}], ids=str)
def test_members_that_wait_cost_neither_memory_nor_reads(limit):
    scene = Scene(nodes=2, directives=UNSAFE | {"read-quorum": "1"} | limit)
    take_down(scene, 1)
    scene.ask(0, adding(20, "", "lasting"), adding(20, "EX 999", "timed"))
    for round_number in range(50):
        assert scene.ask(0, adding(200, "PX 100", f"{round_number}:")) == [1]
        scene.run(0.1)
    scene.run(5)
    store = scene.node(0).store
    assert figure(scene, 0, "expiry_waiting_elements") == 10_000
    assert store.used_bytes < store.elements.measured_size(b"s") / 2
    living = set(scene.ask(0, "SMEMBERS s")[0])
    first, last = min(living), max(living)
    scene.ask(0, "SADD s new", f"SREM s {first.decode()}", f"SPERSIST s MEMBERS 1 {last.decode()}")
    reads_before = store.elements.cache.reads_total
    members, (cursor, scanned) = scene.ask(0, "SMEMBERS s", "SSCAN s 0 COUNT 100")
    assert (len(living), cursor) == (40, b"0")
    assert sorted(members) == sorted(scanned) == sorted(living - {first} | {b"new"})
    assert store.elements.cache.reads_total - reads_before < 10
    scene.process(1).start()
    scene.wait_until(lambda: not figure(scene, 0, "expiry_waiting_elements"))
    assert scene.ask(1, "SCARD s") == [40]


def test_a_small_set_stays_packed_while_its_members_wait():
    scene = Scene(directives=UNSAFE)
    take_down(scene, 2)
    scene.ask(0, "SADD s stays", adding(100, "PX 100"))
    scene.run(16)
    assert [figure(scene, index, "expiry_waiting_elements") for index in (0, 1)] == [100, 100]
    assert not any(node.store.elements.is_open(b"s") for _, node in scene.world.nodes())


@pytest.mark.parametrize("consistency", ["available", "linearizable"])
@pytest.mark.parametrize("lasting_count", [2, unexpired.SEARCHES_MAX + 1], ids=["kept", "in steps"])
def test_members_that_expire_together_take_no_long_turn(consistency, lasting_count):
    scene = Scene(directives={"db1-consistency": consistency})
    scene.ask(0, "SELECT 1", adding(lasting_count, "", "lasting"), adding(3, "EX 999", "timed"), adding(5000, "PX 900"))
    nodes = [node for _, node in scene.world.nodes()]
    for node in nodes:
        # Each element seems to take a hundredth of the time of a turn's steps.
        node.store.elements.cache.clock = itertools.count(1, STEPS_S_PER_TURN / 100).__next__
    totals = [0]
    while totals[-1] < 5000 and len(totals) < 10_000:
        scene.run(0.001)
        totals.append(sum(node.coordinator.statistics.keys.expired_fields_total for node in nodes))
    step = max(after - before for before, after in itertools.pairwise(totals))
    assert totals[-1] == 5000
    assert step == 5000 if lasting_count == 2 else step <= 101
    scene.wait_for_rest()
    assert scene.differences() == []
    count, (ttl,) = scene.ask(0, "SCARD s", f"STTL s MEMBERS 1 timed{0:030}")
    assert (count, ttl > 900) == (lasting_count + 3, True)


def test_a_step_stays_short_for_replicas_whose_sections_are_on_disk():
    scene = Scene()
    scene.ask(0, adding(1000, "", "lasting"), adding(5000, "PX 900"))
    nodes = [node for _, node in scene.world.nodes()]
    for node in nodes:
        # The leader finds all sections in memory, although it has had to unload some before.
        node.store.elements.cache.unloaded_total = 1
    totals = [0]
    while totals[-1] < 5000 and len(totals) < 10_000:
        scene.run(0.001)
        totals.append(sum(node.coordinator.statistics.keys.expired_fields_total for node in nodes))
    assert totals[-1] == 5000
    assert max(after - before for before, after in itertools.pairwise(totals)) == REMOVED_PER_TURN


@pytest.mark.parametrize(("maxmemory", "count", "room"), [("1", 5, 5), ("20kb", 600, 600), ("20kb", 600, 0)])
def test_expired_keys_that_wait_on_disk_are_not_loaded_again_and_again(monkeypatch, maxmemory, count, room):
    """The seed 248943898 with expiring fields found this."""
    monkeypatch.setattr(overdue, "EARLY_KEYS_MAX", room)
    scene = Scene(nodes=2, directives=UNSAFE | {"read-quorum": "1", "maxmemory": maxmemory})
    take_down(scene, 1)
    at_s = int(scene.ask(0, "TIME")[0][0]) + 10
    scene.ask(0, *[line for key in range(count) for line in (f"HSET {key} f 1", f"EXPIREAT {key} {at_s}")])
    scene.node(0).freeze_soon()
    scene.run(20)
    loads_count = scene.node(0).load_queue._token
    scene.run(2)
    assert scene.node(0).load_queue._token == loads_count
    assert (scene.ask(0, "DBSIZE") == [0]) == (room >= count)
    scene.process(1).start()
    scene.wait_until(lambda: not any(sum(node.store.key_counts.live) for _, node in scene.world.nodes()), within_s=120)
    assert scene.node(0).store.key_counts.overdue.total == 0
