"""Scenes of what seeds with regions have found, and the scenes of the planted bugs in `bugs/relays.py`."""

from __future__ import annotations

import math

import pytest

from respkv.datatypes.elements import sections
from tests.simulation.scene import Scene, both_ways

TWO = "eu eu eu us us us"
LOCAL_S = 0.02


@pytest.mark.slow
@pytest.mark.parametrize("head_start_s", [0.0, 0.01])
def test_a_write_that_waits_for_another_region_holds_up_no_other_client(head_start_s):
    """Later commands on its partition waited for it, and those in its batch shared its quorum."""
    scene = Scene(regions=TWO, turn_s=(0.002, 0.002))
    leader = scene.replicas("k", "eu")[0]
    scene.cut(*scene.around("us"))
    careful = scene.send(leader, "RESPKV QUORUM REGIONS 2", "HINCRBY k n 1")
    scene.run(head_start_s)
    others = [scene.send(leader, line) for line in ("HLEN k", "HSET k f v", "INCR {k}n")]
    scene.run(0.1)
    assert [isinstance(other.replies[0], int) for other in others] == [True] * 3
    assert careful.replies == [b"OK", None]
    scene.run(1.0)
    assert "TIMEOUT write needed 2 regions" in str(careful.replies[1])


@pytest.mark.slow
def test_with_write_regions_a_read_waits_for_the_own_replicas_only():
    scene = Scene(regions=TWO, directives={"write-regions": "2", "read-quorum": "one"})
    leader, *others = scene.replicas("k", "eu")
    scene.cut(*scene.around("us"))
    for index in others:
        scene.process(index).stop(0.2)
    scene.send(leader, "HSET k f v")
    scene.run(0.01)
    replies, seconds = scene.timed(leader, "HLEN k")
    assert (replies, seconds) == ([1], pytest.approx(0.2, abs=LOCAL_S))


@pytest.mark.slow
def test_a_far_acknowledgement_does_not_count_for_w():
    scene = Scene(regions=TWO)
    for index in (1, 2):
        scene.process(index).stop(0.5)
    replies, seconds = scene.timed(0, "SET k v")
    assert (replies, seconds) == ([b"OK"], pytest.approx(0.5, abs=LOCAL_S))
    assert all(scene.node(index).store.get(b"k") for index in scene.indexes("us"))


@pytest.mark.slow
def test_a_leader_does_not_ask_another_region_that_has_hints_for_it():
    scene = Scene(regions=TWO, directives={"handoff-rate-min": "1024", "handoff-rate-max": "1024"})
    leader = scene.replicas("{k}", "us")[0]
    scene.kill_region("us")
    scene.ask(0, *[f"SET {{k}}{number} {'v' * 1000}" for number in range(2000)])
    scene.start_region("us")
    scene.run(3.0)
    replies, seconds = scene.timed(leader, "INCR {k}")
    assert (replies, seconds < LOCAL_S, bool(scene.node(0).hints.rows)) == ([1], True, True)


@pytest.mark.slow
def test_a_region_acknowledges_a_write_when_w_of_its_nodes_have_it():
    scene = Scene(regions=TWO, directives={"write-regions": "2"})
    for index in scene.replicas("k", "us")[1:]:
        scene.process(index).stop(0.5)
    replies, seconds = scene.timed(0, "SET k v")
    assert (replies, seconds) == ([b"OK"], pytest.approx(0.54, abs=LOCAL_S))


@pytest.mark.slow
def test_a_write_crosses_once_to_each_region():
    scene = Scene(regions="eu eu us us asia asia")
    crossed, size = scene.world.network.wide_bytes, 50_000
    crossed.clear()
    scene.ask(0, "SET k " + "v" * size)
    scene.run(0.5)
    assert {pair: count // size for pair, count in crossed.items() if count > size} == {
        ("eu", "us"): 1,
        ("eu", "asia"): 1,
    }


@pytest.mark.slow
def test_a_write_that_arrives_later_does_not_replace_a_later_one():
    scene = Scene(regions=TWO)
    scene.ask(0, "SET k first")
    scene.run(0.01)
    scene.ask(3, "SET k second")
    scene.run(0.2)
    assert [scene.ask(index, "GET k") for index in (0, 3)] == [[b"second"]] * 2


@pytest.mark.slow
@pytest.mark.parametrize("claim", ["XAUTOCLAIM s g other 0 0", "XCLAIM s g other 0 1-1 2-1 3-1"])
def test_a_claim_does_not_take_an_entry_on_its_way_for_a_deleted_one(claim):
    """It was no longer pending, so no consumer got it again."""
    scene = Scene(regions="eu us asia")
    scene.ask(0, "XGROUP CREATE s g 0 MKSTREAM", "XADD s 1-1 f v", "XADD s 2-1 f v")
    scene.run(0.1)
    scene.cut(*scene.around("eu", "asia"))
    scene.ask(0, "XADD s 3-1 f v")
    scene.run(0.1)
    scene.ask(1, "XREADGROUP GROUP g worker STREAMS s >", "XDEL s 2-1", "XTRIM s MAXLEN 1")
    scene.run(0.1)
    scene.ask(2, claim)
    scene.mend(*scene.around("eu", "asia"))
    scene.wait_until(lambda: not scene.differences())
    assert scene.ask(2, claim, "XPENDING s g")[1][:3] == [1, b"3-1", b"3-1"]


@pytest.mark.slow
@pytest.mark.parametrize("is_one_way", [False, True])
@pytest.mark.parametrize(
    ("first", "second", "read", "expected"),
    [
        ("SADD k old", "SADD k new", "SCARD k", 2),
        ("INCRBY k 10", "INCR k", "GET k", b"11"),
        ("SET k 10", "INCR k", "GET k", b"11"),
    ],
)
def test_a_key_that_outlives_its_expiry_in_another_region_returns_whole(first, second, read, expected, is_one_way):
    """The region with the expiry dropped its copy for a delta, and held only that until anti-entropy ran."""
    scene = Scene(regions="eu eu us")
    scene.ask(0, first)
    scene.run(0.1)
    cut = scene.world.network.wide_pairs(source="eu") if is_one_way else scene.around("us")
    scene.cut(*cut)
    scene.ask(0, "PEXPIRE k 100")
    scene.run(0.2)
    scene.ask(2, second)
    scene.run(0.1)
    scene.mend(*cut)
    scene.run(4.0)
    assert ([scene.ask(index, read) for index in (0, 2)], scene.differences()) == ([[expected]] * 2, [])


@pytest.mark.slow
def test_a_write_that_enters_at_another_replica_wakes_those_who_wait_at_the_leader():
    """They waited for up to ten seconds while the other region could not reach their leader."""
    scene = Scene(regions="eu us us us")
    leader = scene.replicas("q", "us")[0]
    scene.cut(*both_ways(0, leader), breaks=True)
    scene.wait_until(lambda: scene.process(leader).me not in scene.node(0).coordinator.table.reachable)
    waiter = scene.send(leader, "BRPOP q 0")
    scene.run(0.1)
    scene.ask(0, "LPUSH q a")
    scene.run(0.06)
    assert waiter.replies == [[b"q", b"a"]]


@pytest.mark.slow
def test_a_large_collection_is_offered_again_if_the_answer_is_lost(monkeypatch):
    """The link back was reset. The sender's own link stayed, so it waited for ten minutes."""
    monkeypatch.setattr(sections, "CELLS_MAX", 2)
    scene = Scene(regions="eu us", round_trip_s=0.2, jitter_s=0.0)
    scene.cut(*scene.around("us"), breaks=True)
    scene.ask(0, "SADD s a b c d e")
    scene.run(0.5)
    scene.mend(*scene.around("us"), breaks=True)
    scene.wait_until(lambda: scene.node(1).store.get(b"s"), step_s=0.01)
    scene.cut((1, 0), breaks=True)
    scene.run(0.3)
    scene.mend((1, 0), breaks=True)
    scene.wait_until(lambda: not scene.world.unrest(), within_s=15.0)


@pytest.mark.slow
def test_regions_get_in_step_after_the_clocks_were_set_back():
    """Nodes asked the other region all the time whether the writes up to the former time had arrived."""
    scene = Scene(regions="eu us", directives={"max-clock-skew": "7200000"})
    scene.cut(*scene.around("us"), breaks=True)
    scene.run(6.0)
    scene.mend(*scene.around("us"), breaks=True)
    scene.wait_until(lambda: len(scene.node(0).coordinator.table.reachable) == 2, step_s=0.01)
    for index in (0, 1):
        scene.skew(index, -3_600_000)
    scene.run(5.0)
    assert [scene.node(index).executor.endings.is_in_step for index in (0, 1)] == [True, True]
    assert [scene.node(index).regions.arrivals.next_due() for index in (0, 1)] == [math.inf] * 2


def test_other_keys_do_not_wait_for_one_that_has_outlived_its_expiry():
    scene = Scene(regions="eu us", round_trip_s=0.4, jitter_s=0.0)
    scene.ask(0, "SADD k old", "PEXPIRE k 10")
    scene.run(0.05)
    scene.ask(1, "SADD k new", "SADD other new")
    scene.run(0.22)
    assert scene.ask(0, "SCARD other") == [1]
