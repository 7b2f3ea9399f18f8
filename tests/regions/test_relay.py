"""Each region answers by itself, and its writes reach the others."""

from __future__ import annotations

from collections import Counter

import pytest

from respkv.coordinator.relay import Relay
from tests.simulation.scene import Scene

TWO = "eu eu eu us us us"
FAR_S = 0.4
LOCAL_S = 0.02


def lag(scene, index, region):
    return scene.node(index).coordinator.relay.lags()[region]


@pytest.mark.slow
@pytest.mark.parametrize(("regions", "round_trip_s"), [(TWO, FAR_S), ("a b c", FAR_S), ("eu " * 5 + "us " * 5, 0.5)])
def test_commands_are_local_and_their_writes_reach_the_other_regions(regions, round_trip_s):
    scene = Scene(regions=regions, round_trip_s=round_trip_s)
    last = len(regions.split()) - 1
    for number in range(20):
        for line in (f"SET s{number} v", f"GET s{number}", "INCR n", f"HSET h f{number} v"):
            _, seconds = scene.timed(number % 2 * last, line)
            assert seconds < LOCAL_S, line
    scene.run(round_trip_s)
    for index in (0, last):
        assert scene.ask(index, "GET n", "HLEN h", "GET s18", "GET s19") == [b"20", 20, b"v", b"v"]
    scene.wait_for_rest()
    assert scene.differences() == scene.strays() == []
    assert [node.hints.statistics.stored_total for _, node in scene.world.nodes()] == [0] * (last + 1)


@pytest.mark.slow
@pytest.mark.parametrize("breaks", [False, True])
def test_both_regions_go_on_during_a_cut(breaks):
    scene = Scene(regions=TWO)
    scene.cut(*scene.around("us"), breaks=breaks)
    for number in range(60):
        (reply,), seconds = scene.timed(number % 6, "INCR n")
        assert (reply, seconds < LOCAL_S) == (number // 6 * 3 + number % 3 + 1, True)
        scene.run(0.2)
    assert max(lag(scene, index, "us") for index in scene.indexes("eu")) == pytest.approx(12, abs=1)
    scene.mend(*scene.around("us"), breaks=breaks)
    scene.wait_until(lambda: not any(node.hints.rows for _, node in scene.world.nodes()), within_s=10)
    assert [scene.ask(index, "GET n") for index in range(6)] == [[b"60"]] * 6
    assert lag(scene, 0, "us") == 0


@pytest.mark.slow
def test_a_region_without_its_quorum_does_not_borrow_one():
    scene = Scene(regions=TWO)
    scene.process(1).kill(power_lost=False)
    scene.process(2).kill(power_lost=False)
    scene.run(1)
    assert all("NOQUORUM" in str(reply) for reply in scene.ask(0, "SET k v", "GET k", "INCR n"))


@pytest.mark.slow
def test_hints_for_another_region_leave_room_for_a_sloppy_quorum():
    scene = Scene(regions="eu eu eu eu us", directives={"max-hints-size": "40000"})
    scene.kill_region("us")
    for index in range(4):
        scene.ask(index, *[f"SET far{index}:{number} v" for number in range(600)])
    key = next(f"k{number}" for number in range(100) if set(scene.replicas(f"k{number}", "eu")) == {0, 1, 2})
    scene.process(1).kill()
    scene.process(2).kill()
    scene.run(1)
    assert scene.node(3).hints.statistics.dropped["space"]
    assert scene.ask(0, f"SET {key} {'v' * 200}") == [b"OK"]


@pytest.mark.slow
def test_a_hint_moves_to_the_next_far_leader():
    scene = Scene(regions=TWO)
    leader = scene.replicas("k", "us")[0]
    scene.cut(*scene.around("us"), breaks=True)
    scene.run(5)
    scene.ask(0, "SET k v")
    scene.process(leader).kill(power_lost=False)
    scene.mend(*scene.around("us"), breaks=True)
    scene.wait_until(lambda: lag(scene, 0, "us") == 0, within_s=10)
    assert all(scene.node(index).store.get(b"k") for index in scene.replicas("k", "us")[1:])


@pytest.mark.slow
def test_a_far_push_serves_those_who_wait_in_their_order():
    scene = Scene(regions=TWO)
    first = scene.send(3, "BRPOP q 0")
    scene.run(0.1)
    second = scene.send(4, "BRPOP q 0")
    scene.run(2)
    scene.ask(0, "LPUSH q a")
    scene.run(0.05)
    assert (first.replies, second.replies) == ([[b"q", b"a"]], [None])


def test_a_restarted_node_sends_what_it_had_not_sent():
    scene = Scene(regions="eu us")
    scene.cut(*scene.around("us"), breaks=True)
    scene.ask(0, "SET k v")
    scene.process(0).kill(power_lost=False)
    scene.mend(*scene.around("us"), breaks=True)
    scene.process(0).start()
    assert scene.node(0).hints.count() == 1
    scene.wait_until(lambda: scene.ask(1, "GET k") == [b"v"], within_s=5)


@pytest.mark.slow
@pytest.mark.parametrize("asks", ["CONFIG SET write-regions all", "RESPKV QUORUM REGIONS 2"])
def test_a_write_can_wait_for_another_region(asks):
    scene = Scene(regions=TWO, round_trip_s=FAR_S)
    key = scene.key_of(primary=1)
    assert scene.ask(0, asks) == [b"OK"]
    scene.run(1.5)
    for line in ("SET s v", f"INCR {key}"):
        _, seconds = scene.timed(0, line)
        assert 0.9 * FAR_S < seconds < FAR_S + 2 * LOCAL_S
        assert sum(bool(scene.node(index).store.get(line.split()[1].encode())) for index in scene.indexes("us")) >= 2
    assert scene.timed(0, "GET s")[1] < LOCAL_S
    scene.cut(*scene.around("us"))
    assert "TIMEOUT write needed 2 regions, got 1" in str(scene.ask(0, "SET s w"))
    scene.run(6)
    assert "NOQUORUM write needs 2 regions, 1 can answer" in str(scene.ask(0, "SET s x"))
    assert scene.ask(0, "GET s") == [b"w"]


def test_a_connection_cannot_ask_for_more_regions_than_there_are():
    assert "must be at most 2" in str(Scene(regions="eu us").ask(0, "RESPKV QUORUM REGIONS 3"))


@pytest.mark.slow
def test_wait_counts_a_far_region_once_it_has_the_write():
    scene = Scene(regions=TWO, round_trip_s=FAR_S)
    key = scene.key_of(primary=1)
    replies, seconds = scene.timed(0, "SET s v", "WAIT 2 0")
    assert (replies, seconds < LOCAL_S) == ([b"OK", 2], True)
    replies, seconds = scene.timed(0, f"INCR {key}", "WAIT 3 0")
    assert (replies, 0.9 * FAR_S < seconds < 1.2 * FAR_S) == ([1, 3], True)
    scene.cut(*scene.around("us"))
    reader = scene.send(0, f"INCR {key}", "WAIT 3 5000", "WAIT 3 0")
    scene.run(8)
    assert reader.replies == [2, 1, None]
    scene.mend(*scene.around("us"))
    scene.wait_until(lambda: reader.replies[2], within_s=15, step_s=0.01)
    assert (reader.replies[2], scene.ask(3, f"GET {key}")) == (3, [b"2"])


@pytest.mark.slow
def test_a_new_region_refuses_clients_until_it_has_its_copy():
    scene = Scene(regions=TWO, newcomers=3)
    scene.ask(0, *[f"SET k{number} v" for number in range(200)])
    scene.start_region("us")
    seen = set()
    for number in range(200):
        seen.add(str(scene.ask(3, f"GET k{number}")))
        assert scene.ask(0, "INCR n") == [number + 1]
        scene.run(0.05)
    assert "[b'v']" in seen
    assert any("region us has no copy" in reply for reply in seen)
    assert all("NOQUORUM" in reply for reply in seen - {"[b'v']"}), seen
    scene.wait_for_rest()
    assert (scene.ask(4, "GET n"), scene.differences()) == ([b"200"], [])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_hints_cross_soon_after_a_long_cut(seed):
    """The first batch went to a node that had no link back yet, and all hints of its region waited for the timeout."""
    scene = Scene(regions=TWO, seed=seed)
    scene.cut(*scene.around("us"))
    for second in range(20):
        for index in range(6):
            scene.ask(index, *[f"SET k{second}:{index}:{number} v" for number in range(5)])
        scene.run(1.0)
    scene.mend(*scene.around("us"))
    scene.wait_until(lambda: not any(scene.node(index).hints.rows for index in range(6)), within_s=3.5, step_s=0.1)


@pytest.mark.slow
def test_the_writes_on_a_broken_link_become_hints_over_several_turns(monkeypatch):
    """Those of some seconds may be on their way, and clients must not wait for all of them."""
    scene = Scene(regions="eu us")
    node, count = scene.node(0), 6000
    turns, keep = Counter(), Relay._keep

    def counting(self, leader, pairs, *, since):
        turns[node.coordinator.turn.number] += len(pairs) // 2
        keep(self, leader, pairs, since=since)

    monkeypatch.setattr(Relay, "_keep", counting)
    scene.cut(*scene.around("us"))
    for start in range(0, count, 200):
        scene.ask(0, "MSET " + " ".join(f"k{number} v" for number in range(start, start + 200)))
    scene.cut(*scene.around("us"), breaks=True)
    scene.wait_until(lambda: node.hints.count() == count, within_s=10)
    assert max(turns.values()) <= count // 4


@pytest.mark.slow
def test_the_lag_has_the_age_of_writes_for_which_there_was_no_hint():
    scene = Scene(regions="eu us", directives={"max-hints-size": "1"})
    scene.cut(*scene.around("us"), breaks=True)
    for number in range(8):
        scene.ask(0, f"SET k{number} v")
        scene.run(1)
    assert lag(scene, 0, "us") == pytest.approx(8, abs=0.3)
    scene.mend(*scene.around("us"), breaks=True)
    scene.wait_until(lambda: lag(scene, 0, "us") == 0, within_s=15)
    assert scene.ask(1, "GET k0") == [b"v"]


@pytest.mark.slow
def test_wait_does_not_count_a_fallback_beside_its_owner():
    scene = Scene(regions="eu eu eu eu us", directives={"write-quorum": "all"})
    key = next(f"k{number}" for number in range(100) if set(scene.replicas(f"k{number}", "eu")) == {0, 1, 2})
    scene.cut(*scene.around("us"))
    scene.cut((2, 0))
    assert scene.ask(0, f"SET {key} v") == [b"OK"]
    scene.mend((2, 0))
    batch = next(iter(scene.node(0).coordinator.writes._in_flight.values()))
    scene.node(0).coordinator.writes.on_ack(scene.process(2).me, [batch.sequence])
    assert scene.ask(0, "WAIT 3 100") == [2]


@pytest.mark.slow
def test_wait_counts_the_copies_that_are_left_if_n_is_lowered_while_it_waits():
    scene = Scene(regions="eu eu eu us us us", directives={"ring-size": "16"})
    cut = [(0, index) for index in scene.indexes("us")]
    scene.cut(*cut)
    reader = scene.send(0, "SET k v", "WAIT 3 0")
    scene.run(0.1)
    assert scene.ask(1, "CONFIG SET replication-factor 1") == [b"OK"]
    scene.wait_until(lambda: scene.node(0).coordinator.table.whole.regional("us").replica_count == 1)
    assert reader.replies == [b"OK", None]
    scene.mend(*cut)
    scene.wait_until(lambda: not reader.waiting)
    assert reader.replies == [b"OK", 1]


@pytest.mark.slow
def test_the_lag_keeps_its_age_when_the_hints_for_dead_keys_are_dropped():
    scene = Scene(regions="eu us", directives={"max-dead-keys-size": "1"})
    scene.cut(*scene.around("us"), breaks=True)
    scene.run(5)
    assert scene.ask(0, "SET k v PX 4000") == [b"OK"]
    written_at, hints = scene.world.schedule.now, scene.node(0).hints
    scene.wait_until(hints.count)
    scene.wait_until(lambda: not hints.count())
    scene.run(2)
    assert lag(scene, 0, "us") == pytest.approx(scene.world.schedule.now - written_at, abs=0.6)
