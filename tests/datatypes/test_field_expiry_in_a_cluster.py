"""Fields expire during cuts, in regions, in linearizable databases, and before and after the switch to format 6."""

from __future__ import annotations

import itertools
import math

import pytest

from respkv import formats
from respkv.cluster.published import RELEASE
from respkv.databases import linearizable_prefix, stored
from respkv.datatypes.elements import sections
from respkv.datatypes.types import unexpired
from respkv.repair.rebalancing.ring_changes import RingChanges
from respkv.simulation.checks.copies import held_record
from respkv.storage.section_cache import STEPS_S_PER_TURN
from respkv.versions.records import has_timer, holds_value
from tests.simulation.listener import Listener
from tests.simulation.restarts import formats_in_use, restart
from tests.simulation.scene import Scene, both_ways

GONE, LASTS, EXPIRES = -2, -1, 1
SHORT, LONG = "HEXPIRE {} 7 FIELDS 1 f", "HEXPIRE {} 1000 FIELDS 1 f"
PERSIST, ADD, WRITE = "HPERSIST {} FIELDS 1 f", "HINCRBY {} f 1", "HSET {} f 20"
ROWS = {
    # Name: before the cut, one side, the other side a moment later, that side after the short time, and the result.
    "the later expiry": ([], [SHORT], [LONG], [], (b"10", EXPIRES)),
    "the later, shorter expiry": ([], [LONG], [SHORT], [], (None, GONE)),
    "the later HPERSIST": ([LONG], [SHORT], [PERSIST], [], (b"10", LASTS)),
    "the earlier HPERSIST": ([LONG], [PERSIST], [SHORT], [], (None, GONE)),
    "a later HSET": ([], [SHORT], [WRITE], [], (b"20", LASTS)),
    "an earlier HSET": ([], [WRITE], [SHORT], [], (b"20", LASTS)),
    "an earlier HSETEX": ([], ["HSETEX {} EX 1000 FIELDS 1 f 20"], [SHORT], [], (b"20", EXPIRES)),
    "the later HSETEX": ([], [WRITE], ["HSETEX {} EX 7 FIELDS 1 f 30"], [], (None, GONE)),
    "HDEL": ([], ["HDEL {} f"], [LONG], [], (None, GONE)),
    "an increment in time": ([], [SHORT], [ADD], [], (None, GONE)),
    "an increment long before": ([], [LONG], [ADD], [], (b"11", EXPIRES)),
    "a late increment": ([], [SHORT], [], [ADD], (b"11", LASTS)),
    "HPERSIST and nothing": ([SHORT], [PERSIST], [], [], (b"10", LASTS)),
    "a longer expiry and another field": ([SHORT], [LONG], [], ["HSET {} g 1"], (b"10", EXPIRES)),
    "a longer expiry and a new life": ([SHORT], [LONG], [], [WRITE], (b"20", LASTS)),
    "increments and a new life": ([SHORT], [ADD], [], [ADD], (b"2", LASTS)),
    "nothing": ([SHORT], [], [], [], (None, GONE)),
}
"""The rows of the table in docs/reference/merging.md#fields-that-expire. The field begins as 10."""


def play_rows(scene: Scene, keys: dict[str, str], sides: tuple[int, int], cut: list[tuple[int, int]], *, breaks: bool):
    def play(index: int, step: int) -> None:
        replies = scene.ask(
            index, "PING", *(line.format(keys[name]) for name, row in ROWS.items() for line in row[step])
        )
        assert not any(isinstance(reply, Exception) for reply in replies), replies
        scene.run(0.2)

    def seen(index: int) -> dict[str, tuple[object, int]]:
        found = {name: scene.ask(index, f"HGET {key} f", f"HTTL {key} FIELDS 1 f") for name, key in keys.items()}
        return {name: (value, min(ttl, EXPIRES)) for name, (value, (ttl,)) in found.items()}

    scene.ask(0, *(f"HSET {key} f 10" for key in keys.values()))
    play(0, 0)
    scene.cut(*cut, breaks=breaks)
    scene.run(5)
    play(sides[0], 1)
    play(sides[1], 2)
    scene.run(8)
    assert seen(sides[1])["HPERSIST and nothing"] == (None, GONE)
    play(sides[1], 3)
    scene.mend(*cut, breaks=breaks)
    scene.wait_for_rest()
    expected = {name: row[4] for name, row in ROWS.items()}
    assert [seen(index) for index in sides] == [expected] * 2
    left = sum(value is not None for value, _ in expected.values())
    scene.wait_until(lambda: scene.ask(sides[0], "DBSIZE") == scene.ask(sides[1], "DBSIZE") == [left])
    scene.wait_until(lambda: all(node.store.keys_count() <= left for _, node in scene.world.nodes()))
    scene.wait_for_rest()
    assert [seen(index) for index in sides] == [expected] * 2
    assert scene.differences() == []


@pytest.mark.slow
def test_the_table_of_cuts_holds_inside_a_region() -> None:
    scene = Scene(nodes=4, directives={"replication-factor": "4", "read-quorum": "2", "write-quorum": "2"})
    keys = {name: f"k{number}" for number, name in enumerate(ROWS)}
    play_rows(scene, keys, (0, 2), both_ways(0, 2, 3) + both_ways(1, 2, 3), breaks=True)


@pytest.mark.slow
@pytest.mark.parametrize(("sides", "breaks"), [((0, 1), False), ((1, 0), True)], ids=["late deltas", "hints"])
def test_the_table_of_cuts_holds_between_regions(sides: tuple[int, int], *, breaks: bool) -> None:
    scene = Scene(regions="eu us")
    play_rows(scene, {name: f"k{number}" for number, name in enumerate(ROWS)}, sides, scene.around("us"), breaks=breaks)


def holds(scene: Scene, key: bytes) -> list[bool]:
    return [holds_value(held_record(process, key)) for process in scene.world.primaries(key)]


def test_removing_expired_fields_waits_for_far_writes() -> None:
    scene = Scene(regions="eu us", round_trip_s=0.8, directives={"notify-keyspace-events": "Kh"})
    scene.run(3)
    scene.ask(0, "HSETEX k PX 1000 FIELDS 3 longer 1 counted 1 idle 1")
    scene.run(0.97)
    assert scene.ask(1, "HEXPIRE k 100 FIELDS 1 longer", "HINCRBY k counted 1") == [[1], 2]
    scene.run(0.1)
    assert scene.ask(0, "EXISTS k", "HSET k new 1") == [0, 1]
    listener = Listener(scene, 1)
    scene.run(0.5)
    listener.call("SUBSCRIBE __keyspace@0__:k")
    scene.run(5)
    assert [sorted(scene.ask(index, "HKEYS k")[0]) for index in (0, 1)] == [[b"longer", b"new"]] * 2
    assert listener.texts() == [b"hexpired"]


@pytest.mark.slow
def test_the_last_field_does_not_take_the_expiry_of_the_next_life_with_it() -> None:
    scene = Scene(regions="eu us", round_trip_s=0.8)
    scene.run(3)
    scene.ask(0, "HSETEX k PX 1000 FIELDS 1 f 1", "EXPIRE k 500")
    scene.wait_until(lambda: not holds_value(scene.node(0).store.get(b"k")), step_s=0.05)
    assert holds_value(scene.node(1).store.get(b"k"))
    assert scene.ask(1, "HSET k g 1", "TTL k", "EXPIRE k 100") == [1, -1, 1]
    scene.run(2)
    assert scene.ask(0, "HKEYS k", "TTL k") == scene.ask(1, "HKEYS k", "TTL k") == [[b"g"], 98]


@pytest.mark.slow
def test_every_field_of_a_rate_limiter_expires() -> None:
    scene = Scene(regions="eu us")
    for step in range(100):
        for index in (0, 1):
            used = [f"f{n}" for n in range(8) if (step + index) % (n + 1) == 0 and step < 100 - 7 * n]
            counts = scene.ask(index, "PING", *(f"HINCRBY k {name} 1" for name in used))[1:]
            assert max(counts, default=0) < 50
            firsts = [name for name, count in zip(used, counts, strict=True) if count == 1]
            scene.ask(index, "PING", *(f"HPEXPIRE k 200 FIELDS 1 {name}" for name in firsts))
        scene.run(0.013)
    scene.wait_until(lambda: not any(scene.node(index).store.keys_count() for index in (0, 1)), within_s=5)


@pytest.mark.slow
@pytest.mark.parametrize(("w", "stored_count"), [("1", 1), ("2", 0)], ids=["the removal waits", "it does not"])
def test_a_cache_is_told_of_each_field_although_a_replica_is_away(w: str, stored_count: int) -> None:
    scene = Scene(nodes=3, directives={"write-quorum": w})
    key = scene.key_of(primary=0)
    scene.process(2).kill(power_lost=False)
    scene.run(5)
    scene.ask(0, f"HSETEX {key} PX 100 FIELDS 1 first 1", f"HSETEX {key} PX 20000 FIELDS 1 second 1")
    scene.run(19.9)
    cache = Listener(scene, 0)
    for line in ("HELLO 3", "CLIENT TRACKING ON", f"HGET {key} second"):
        cache.call(line)
    assert key.encode() in scene.node(0).tracking.readers
    scene.run(0.25)
    assert key.encode() not in scene.node(0).tracking.readers
    assert scene.ask(1, f"EXISTS {key}", "SCAN 0 COUNT 10000", "DBSIZE") == [0, [b"0", []], 0]
    assert scene.node(0).store.keys_count() == stored_count


@pytest.mark.slow
def test_a_large_hash_is_repaired_restarted_and_emptied(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 8)
    monkeypatch.setattr(unexpired, "REMOVED_MIN", 10)
    scene = Scene(nodes=3, memtable_bytes=1 << 12, directives={"max-hint-window": "0", "anti-entropy-interval": "1"})
    scene.ask(0, *(f"HSET k f{number} v" for number in range(120)))
    scene.process(2).kill(power_lost=False)
    scene.run(5)
    scene.ask(0, *(f"HEXPIRE k {30 if number % 4 else 40} FIELDS 1 f{number}" for number in range(120)))
    scene.process(2).start()
    scene.wait_for_rest()
    scene.wait_until(lambda: not scene.differences())
    for index in range(3):
        scene.process(index).kill(power_lost=False)
    for index in range(3):
        scene.process(index).start()
    scene.wait_until(lambda: scene.node(0).store.open(scene.node(0).store.partition(b"k"), b"k").count() == 60)
    assert scene.ask(2, "HLEN k") == [30]
    scene.wait_until(lambda: not any(holds(scene, b"k")))
    assert sum(node.coordinator.statistics.keys.expired_fields_total for _, node in scene.world.nodes()) == 120


@pytest.mark.slow
def test_fields_expire_in_keys_that_have_left_memory() -> None:
    scene = Scene(nodes=3, memtable_bytes=1 << 12, directives={"maxmemory": "2000"})
    scene.ask(0, *(f"HSETEX k{number} EX 20 FIELDS 1 f {'v' * 200}" for number in range(40)))
    scene.wait_until(lambda: sum(map(len, scene.node(0).store.key_counts.volatile)) < 20, within_s=15)
    scene.wait_until(lambda: not any(node.store.keys_count() for _, node in scene.world.nodes()), within_s=25)


@pytest.mark.slow
def test_volatile_policies_do_not_evict_a_hash_for_its_fields() -> None:
    scene = Scene(nodes=3, directives={"db0-maxmemory": "3000", "maxmemory-policy": "volatile-random"})
    scene.ask(0, "HSETEX hash EX 1000 FIELDS 1 f v", *(f"SET k{number} {'v' * 500} EX 1000" for number in range(30)))
    scene.wait_until(lambda: scene.ask(0, "DBSIZE") < [6])
    assert scene.ask(0, "HLEN hash") == [1]


@pytest.mark.slow
def test_keys_keep_the_expiry_of_their_fields_under_another_name() -> None:
    scene = Scene(nodes=3)
    scene.ask(0, "HSETEX a PXAT 4102444800000 FIELDS 1 f 1", "HINCRBY a f 1", "HSETEX a PX 1 FIELDS 1 gone 1")
    scene.run(0.01)
    assert scene.ask(0, "RENAME a b", "COPY b c", "MOVE c 1", "SELECT 1") == [b"OK", 1, 1, b"OK"]
    assert scene.ask(0, "HGETALL c", "HPEXPIRETIME c FIELDS 1 f") == [[b"f", b"2"], [4102444800000]]


# --- linearizable databases

KEY = stored(linearizable_prefix(1), b"k")


def linearizable() -> tuple[Scene, int]:
    """Return a scene whose nodes have selected a linearizable database, and its leader."""
    scene = Scene(nodes=3)
    assert scene.ask(0, "CONFIG SET db1-consistency linearizable") == [b"OK"]
    scene.wait_until(lambda: any(node.linearizable.leaderships.led() for _, node in scene.world.nodes()))
    for index in range(3):
        scene.ask(index, "SELECT 1")
    return scene, next(process.index for process, node in scene.world.nodes() if node.linearizable.leaderships.led())


@pytest.mark.slow
def test_a_leader_with_a_slower_clock_does_not_see_expired_fields_again() -> None:
    """They are too many for one step."""
    scene, leader = linearizable()
    others = [index for index in range(3) if index != leader]
    for index in others:
        scene.skew(index, -4000)
    scene.run(3)
    count = unexpired.REMOVED_MIN + 10
    pairs = " ".join(f"f{number} 1" for number in range(count))
    assert scene.ask(leader, f"HSETEX k PX 100 FIELDS {count} {pairs}", "HINCRBY k f0 1", "HSET k kept 1") == [1, 2, 1]
    scene.run(0.2)
    assert scene.ask(leader, "HLEN k") == [1]
    scene.process(leader).kill()
    scene.wait_until(lambda: isinstance(scene.ask(others[0], "HLEN k")[0], int), step_s=0.1)
    assert scene.ask(others[0], "HKEYS k") == [[b"kept"]]


def expiring_in_slow_steps(scene: Scene, leader: int, *, lasting_count: int) -> None:
    """Let 4,000 fields expire, of which a step removes one. The other nodes have slower clocks."""
    for index in range(3):
        scene.skew(index, 0 if index == leader else -4000)
        scene.node(index).store.elements.cache.clock = itertools.count(1, STEPS_S_PER_TURN).__next__
    scene.run(3)
    pairs = " ".join(f"f{number} 1" for number in range(4000))
    lasting = " ".join(f"kept{number} 1" for number in range(lasting_count))
    assert scene.ask(leader, f"HSET k {lasting}", f"HSETEX k PX 100 FIELDS 4000 {pairs}") == [lasting_count, 1]
    scene.run(0.11)


@pytest.mark.slow
@pytest.mark.parametrize("lasting_count", [pytest.param(3, marks=pytest.mark.release), 300])
@pytest.mark.parametrize("is_emptied", [pytest.param(False, marks=pytest.mark.release), True])
def test_commands_do_not_wait_for_a_long_removal_and_see_no_field_again(lasting_count, is_emptied) -> None:
    scene, leader = linearizable()
    expiring_in_slow_steps(scene, leader, lasting_count=lasting_count)
    lasting = sorted(f"kept{number}" for number in range(lasting_count))
    script = "EVAL return(redis.call('HLEN','k')) 1 other"
    replies, took_s = scene.timed(leader, "HLEN k", "HEXISTS k f3999", "INCR other", script, "HKEYS k")
    assert replies[:-1] == [lasting_count, 0, 1, lasting_count]
    assert sorted(map(bytes.decode, replies[-1])) == lasting
    assert took_s < 0.2
    if is_emptied:
        assert scene.ask(leader, "HDEL k " + " ".join(lasting)) == [lasting_count]
    scene.process(leader).kill()
    successor, expected = (leader + 1) % 3, 0 if is_emptied else lasting_count
    scene.wait_until(lambda: isinstance(scene.ask(successor, "GET other")[0], bytes), step_s=0.1)
    # They fail until the clock of the new leader has caught up.
    for line, reply in ((script, expected), ("EXISTS k", min(expected, 1)), ("HSETEX k PX 500 FIELDS 1 new 1", 1)):
        found = next(filter(lambda each: isinstance(each, int), (scene.ask(successor, line)[0] for _ in range(20))))
        assert found == reply
    assert scene.ask(successor, "HGET k new", "HEXISTS k f3999") == [b"1", 0]
    for _, node in scene.world.nodes():
        node.store.elements.cache.clock = float
    scene.process(leader).start()
    scene.run(5)
    scene.wait_for_rest()
    assert scene.differences() == []
    assert not has_timer(scene.node(leader).store.get(KEY))


@pytest.mark.slow
def test_commands_wait_for_the_removal_while_an_earlier_release_could_lead() -> None:
    scene, leader = linearizable()
    scene.node((leader + 1) % 3).membership.publish(RELEASE, "0.9.0")
    expiring_in_slow_steps(scene, leader, lasting_count=300)
    reader = scene.send(leader, "SELECT 1", "HLEN k")
    scene.run(0.2)
    assert reader.replies == [b"OK", None]


@pytest.mark.slow
def test_a_linearizable_hash_is_removed_unread() -> None:
    scene, leader = linearizable()
    scene.ask(leader, "HSETEX k PX 100 FIELDS 2 a 1 b 1", "HPERSIST k FIELDS 1 b", "HPEXPIRE k 300 FIELDS 1 b")
    scene.wait_until(lambda: not any(node.store.keys_count() for _, node in scene.world.nodes()), within_s=3)


# --- the switch


SWITCHING = {
    "command": (["HINCRBY k n 1", "HEXPIRE k 100 FIELDS 1 n"], [1, [1]]),
    "pipeline": (["HINCRBY k n 1", "HEXPIRE k 100 FIELDS 1 n", "HEXPIRE k 100 NX FIELDS 1 n"], [1, [1], [0]]),
    "transaction": (["MULTI", "HINCRBY k n 1", "HEXPIRE k 100 FIELDS 1 n", "EXEC"], [[1, [1]]]),
    "script": (
        ["EVAL redis.call('HINCRBY','k','n',1);return(redis.pcall('HEXPIRE','k',100,'FIELDS',1,'n')) 1 k"],
        [[1]],
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize(("way", "nodes"), [*((way, 3) for way in SWITCHING), ("command", 1)])
def test_the_first_expiry_waits_for_the_switch(way: str, nodes: int) -> None:
    scene = Scene(nodes=nodes, first_format=formats.REGIONS.format)
    lines, expected = SWITCHING[way]
    assert scene.ask(0, *lines)[-len(expected) :] == expected
    assert scene.ask(0, "HGET k n", "HTTL k FIELDS 1 n") == [b"1", [100]]
    scene.wait_until(lambda: formats_in_use(scene) == {formats.FIELD_EXPIRY.format})


def moving_in_format_5() -> Scene:
    """Return a cluster of upgraded nodes whose fourth one is slow to leave."""
    slow = {"handoff-rate-min": "1024", "handoff-rate-max": "1024"}
    scene = Scene(nodes=4, first_format=formats.REGIONS.format, directives=slow)
    scene.ask(0, *(f"SET key{number} {'v' * 1000}" for number in range(200)))
    assert scene.ask(0, f"RESPKV LEAVE {scene.process(3).me}") == [b"OK"]
    scene.run(2.0)
    return scene


@pytest.mark.slow
def test_the_first_expiry_does_not_wait_for_a_change_of_the_ring() -> None:
    scene = moving_in_format_5()
    assert scene.ask(0, "HSETEX k EX 1000 FIELDS 1 f v") == [1]
    assert scene.node(0).cluster.ring.stage
    scene.wait_until(lambda: scene.process(3).me not in scene.node(0).cluster.ring.active, within_s=300.0)
    assert scene.ask(0, "HGET k f", "DBSIZE") == [b"v", 201]


@pytest.mark.slow
def test_a_long_script_begins_the_switch_during_a_change_of_the_ring_but_background_work_does_not() -> None:
    scene = moving_in_format_5()
    assert not scene.node(0).upgrades.want(formats.PATCHES)
    scene.run(0.5)
    assert formats_in_use(scene) == {formats.REGIONS.format}
    scene.node(0).scripts.node.want_patches()
    scene.run(0.5)
    assert formats_in_use(scene) == {formats.PATCHES.format}
    assert scene.node(0).cluster.ring.stage


@pytest.mark.slow
def test_a_switch_that_fails_disturbs_a_change_of_the_ring_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = moving_in_format_5()
    monkeypatch.setattr(RingChanges, "next_due", lambda _: math.inf)
    key, epoch = scene.key_of(primary=0), scene.node(0).cluster.ring.epoch
    monkeypatch.setattr(scene.node(1).upgrades, "newest", formats.REGIONS.format)
    for _ in range(3):
        assert "send RESPKV FORMAT 6" in str(scene.ask(0, f"HSETEX {key} EX 1000 FIELDS 1 f v"))
        scene.run(10.0)
    assert scene.node(0).cluster.ring.stage
    assert scene.node(0).cluster.ring.epoch == epoch + 1


@pytest.mark.slow
def test_the_first_expiry_works_as_soon_as_the_last_node_is_upgraded() -> None:
    scene = Scene(nodes=3, first_format=formats.REGIONS.format)
    scene.process(1).newest_format = formats.REGIONS.format
    restart(scene, 1)
    scene.wait_for_rest()
    line = f"HSETEX {scene.key_of(primary=0)} EX 9 FIELDS 1 f v"
    scene.process(1).newest_format = formats.FIELD_EXPIRY.format
    assert "are behind" in str(scene.ask(0, line))
    scene.process(1).kill()
    scene.process(1).start()
    scene.wait_until(lambda: not scene.node(0).upgrades.obstacle(formats.FIELD_EXPIRY), step_s=0.01)
    assert scene.ask(0, line) == [1]


@pytest.mark.slow
def test_no_deadline_is_written_while_a_node_is_behind() -> None:
    scene = Scene(nodes=3, first_format=formats.REGIONS.format)
    scene.process(1).newest_format = formats.REGIONS.format
    restart(scene, 1)
    scene.wait_for_rest()
    key = scene.key_of(primary=0)
    assert scene.ask(0, f"HSETEX {key} FIELDS 2 f 1 g 1", f"HGETDEL {key} FIELDS 1 g") == [1, [b"1"]]
    for line in ("HEXPIRE {} 9 FIELDS 1 f", "HGETEX {} EX 9 FIELDS 1 f", "HSETEX {} EX 9 FIELDS 1 f 2"):
        assert "needs format 6, but these nodes are behind" in str(scene.ask(0, line.format(key)))
    assert scene.ask(0, f"HGET {key} f", f"HPERSIST {key} FIELDS 1 f") == [b"1", [-1]]
    assert not has_timer(held_record(scene.process(0), key.encode()))
