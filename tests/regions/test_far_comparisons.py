"""Comparisons bring other regions the writes that neither the relay nor a hint has brought."""

from __future__ import annotations

import json

import pytest

from respkv.simulation.checks.copies import held_record
from tests.simulation.scene import Scene, both_ways

TWO = "eu eu eu us us us"
ONLY_OWED = {"anti-entropy-interval": "0"}
KEYS = [f"k{number}" for number in range(60)]
MEMBERS = " ".join(f"m{number}" for number in range(700))


def write(scene: Scene, index: int, keys: list[str] = KEYS) -> None:
    assert scene.ask(index, *(f"SET {key} v" for key in keys)) == [b"OK"] * len(keys)


def held_in(scene: Scene, region: str) -> int:
    """Return how many of the keys all replicas of a region have."""
    return sum(
        all(held_record(scene.process(index), key.encode()) for index in scene.replicas(key, region)) for key in KEYS
    )


def lag_s(scene: Scene, index: int, region: str) -> float:
    return scene.node(index).coordinator.writes.relay.lags()[region]


def isolate_from_us(scene: Scene, index: int) -> list[tuple[int, int]]:
    pairs = both_ways(index, *scene.indexes("us"))
    scene.cut(*pairs, breaks=True)
    return pairs


@pytest.mark.slow
@pytest.mark.parametrize(("regions", "round_trip_s"), [(TWO, 0.08), (TWO, 0.5), ("eu " * 5 + "us " * 5, 0.08)])
def test_the_writes_of_a_node_that_dies_for_ever_reach_the_other_region(regions: str, round_trip_s: float) -> None:
    """With five nodes it is no replica of many keys."""
    scene = Scene(regions=regions, round_trip_s=round_trip_s, directives=ONLY_OWED)
    scene.run(3.0)
    isolate_from_us(scene, 0)
    write(scene, 0)
    assert held_in(scene, "us") == 0
    scene.process(0).lose()
    scene.run(10.0)
    assert held_in(scene, "us") == len(KEYS)


@pytest.mark.slow
def test_a_few_hints_for_a_far_leader_do_not_delay_the_writes_of_a_dead_node() -> None:
    scene = Scene(regions=TWO, directives=ONLY_OWED)
    scene.cut(*both_ways(3, 4), breaks=True)
    scene.run(3.0)
    write(scene, 4, ["other"])
    isolate_from_us(scene, 0)
    write(scene, 0)
    scene.process(0).lose()
    scene.run(10.0)
    assert scene.process(3).me in scene.node(1).live.hints_outstanding()
    assert scene.ask(5, f"EXISTS {' '.join(KEYS)}") == [len(KEYS)]


@pytest.mark.slow
def test_a_coordinator_that_restarts_at_once_leaves_no_write_behind() -> None:
    scene = Scene(regions="eu eu eu eu us", directives=ONLY_OWED)
    key = next(key for key in KEYS if 0 not in scene.replicas(key, "eu"))
    pairs = both_ways(0, 4)
    scene.cut(*pairs)
    assert scene.ask(0, f"SET {key} v") == [b"OK"]
    scene.process(0).kill(power_lost=True)
    scene.mend(*pairs)
    scene.process(0).start()
    assert not held_record(scene.process(4), key.encode())
    scene.run(10.0)
    assert scene.ask(4, f"GET {key}") == [b"v"]


@pytest.mark.slow
def test_a_dead_region_that_has_reached_only_one_other_leaves_them_equal() -> None:
    scene = Scene(regions="ap eu us", directives=ONLY_OWED)
    scene.cut(*scene.around("ap", "us"), breaks=True)
    write(scene, 0)
    scene.run(1.0)
    assert (held_in(scene, "eu"), held_in(scene, "us")) == (len(KEYS), 0)
    scene.process(0).lose()
    scene.run(10.0)
    assert held_in(scene, "us") == len(KEYS)


@pytest.mark.slow
def test_wait_counts_a_region_only_when_w_of_its_replicas_have_the_writes_of_a_dead_node() -> None:
    scene = Scene(regions=TWO, directives=ONLY_OWED)
    scene.run(3.0)
    isolate_from_us(scene, 0)
    write(scene, 0)
    scene.process(0).lose()
    scene.wait_until(lambda: lag_s(scene, 1, "us") and lag_s(scene, 2, "us"), step_s=0.01)
    inside_us = [*both_ways(3, 4, 5), *both_ways(4, 5)]
    scene.cut(*inside_us)
    (copies,) = scene.ask(1, "WAIT 4 1800")
    assert (copies, held_in(scene, "us")) == (1, 0)
    scene.mend(*inside_us)
    assert scene.ask(1, "WAIT 3 5000") == [3]


@pytest.mark.slow
def test_wait_counts_no_region_while_all_replicas_that_could_compare_the_write_are_dead() -> None:
    scene = Scene(regions="eu eu us", directives={**ONLY_OWED, "replication-factor": "1"})
    scene.run(3.0)
    key = scene.key_of(primary=0)
    isolate_from_us(scene, 0)
    assert scene.ask(1, f"SADD {key} a") == [1]
    scene.process(0).kill()
    (copies,) = scene.ask(1, "WAIT 1 9000")
    assert (copies, held_record(scene.process(2), key.encode())) == (0, b"")


@pytest.mark.slow
def test_the_lag_of_a_dead_node_counts_until_the_others_have_compared() -> None:
    scene = Scene(regions=TWO)
    scene.cut(*scene.around("us"), breaks=True)
    write(scene, 0)
    scene.run(20.0)
    assert lag_s(scene, 1, "us") == 0
    scene.process(0).kill()
    scene.run(5.0)
    assert 22 < lag_s(scene, 1, "us") < 26
    scene.mend(*scene.around("us"), breaks=True)
    scene.wait_until(lambda: not lag_s(scene, 1, "us") and not lag_s(scene, 2, "us"), within_s=10.0, step_s=0.05)
    assert held_in(scene, "us") == len(KEYS)


@pytest.mark.slow
@pytest.mark.parametrize("limit", [{"max-hints-size": "1"}, {"max-hint-window": "0"}])
def test_regions_are_equal_soon_after_a_cut_in_which_hints_were_dropped(limit: dict[str, str]) -> None:
    scene = Scene(regions="eu eu eu eu us us us us", directives={**ONLY_OWED, **limit})
    scene.cut(*scene.around("us"), breaks=True)
    scene.run(10.0)
    write(scene, 0, KEYS[:30])
    write(scene, 4, KEYS[30:])
    assert scene.ask(0, "INCR n", f"SADD large {MEMBERS}") + scene.ask(4, "INCR n", "SADD large us") == [1, 700, 1, 1]
    scene.run(10.0)
    assert lag_s(scene, 0, "us") > 9
    scene.mend(*scene.around("us"), breaks=True)
    scene.run(10.0)
    assert scene.differences() == []
    assert scene.ask(0, "GET n", "SCARD large") == [b"2", 701]
    assert (lag_s(scene, 0, "us"), lag_s(scene, 4, "eu")) == (0, 0)


@pytest.mark.slow
@pytest.mark.parametrize("elements", ["one", MEMBERS], ids=["small", "large"])
@pytest.mark.parametrize("max_hints_size", ["1", "1gb"], ids=["compared", "hinted"])
def test_what_is_repaired_wakes_blocked_commands_and_reaches_all_replicas(elements: str, max_hints_size: str) -> None:
    scene = Scene(regions=TWO, directives={**ONLY_OWED, "max-hints-size": max_hints_size})
    leader = scene.process(scene.replicas("q", "us")[0])
    pairs = isolate_from_us(scene, 0)
    scene.run(1.0)
    reader = scene.send(3, "BLPOP q 0")
    scene.cut(*scene.around("us"), breaks=True)
    scene.ask(0, f"RPUSH q {elements}", f"SADD s {elements}")
    scene.run(1.0)
    scene.mend(*scene.around("us"), *pairs, breaks=True)
    scene.wait_until(lambda: held_record(leader, b"q"), step_s=0.01)
    scene.run(0.5)
    assert reader.replies == [[b"q", elements.partition(" ")[0].encode()]]
    scene.run(3.0)
    assert scene.differences() == []


@pytest.mark.slow
@pytest.mark.parametrize("elements", ["one", MEMBERS], ids=["small", "large"])
def test_hints_that_enter_at_another_replica_wake_the_commands_that_wait_at_the_leader(elements: str) -> None:
    scene = Scene(regions=TWO, directives=ONLY_OWED)
    leader, *others = scene.replicas("q", "us")
    reader = scene.send(leader, "BLPOP q 0")
    scene.cut(*scene.around("us"), breaks=True)
    scene.run(2.0)
    scene.ask(0, f"RPUSH q {elements}")
    scene.run(1.0)
    scene.mend(*[pair for pair in scene.around("us") if leader not in pair], breaks=True)
    scene.wait_until(lambda: any(held_record(scene.process(index), b"q") for index in others), step_s=0.01)
    scene.run(0.5)
    assert reader.replies == [[b"q", elements.partition(" ")[0].encode()]]


def lose_copies(scene: Scene, region: str, keys: list[str]) -> None:
    for process in scene.world.processes_in(region):
        for key in map(str.encode, keys):
            process.node.store.forget(process.node.store.partition(key), key)


@pytest.mark.slow
def test_repair_covers_all_regions_and_names_those_that_it_cannot_reach() -> None:
    scene = Scene(regions=TWO, directives=ONLY_OWED)
    write(scene, 0)
    scene.run(3.0)
    lose_copies(scene, "eu", KEYS[:20])
    lose_copies(scene, "us", KEYS[20:])
    scene.ask(0, "RESPKV REPAIR")
    scene.wait_until(lambda: json.loads(scene.ask(0, "RESPKV REPAIR STATUS")[0])["is_done"])
    assert json.loads(scene.ask(0, "RESPKV REPAIR STATUS")[0])["total"]["failures"] == []
    assert (held_in(scene, "eu"), held_in(scene, "us")) == (len(KEYS), len(KEYS))
    scene.kill_region("us")
    scene.run(3.0)
    unreached = json.loads(scene.ask(0, "RESPKV REPAIR")[0])["unreached"]
    assert unreached == sorted(process.me for process in scene.world.processes_in("us"))


@pytest.mark.slow
def test_regions_are_compared_once_in_each_interval_and_cheaply() -> None:
    scene = Scene(regions=TWO, directives={"anti-entropy-interval": "20"})
    write(scene, 0)
    scene.run(3.0)
    lose_copies(scene, "us", KEYS[:1])
    scene.run(20.0)
    assert held_in(scene, "us") == len(KEYS)
    before = sum(node.anti_entropy.figures.exchange_bytes for _, node in scene.world.nodes())
    scene.run(20.0)
    assert sum(node.anti_entropy.figures.exchange_bytes for _, node in scene.world.nodes()) - before < 10_000


@pytest.mark.slow
def test_the_last_writes_of_a_node_that_is_forgotten_while_it_runs_reach_the_other_region():
    """The other region refuses them once it knows the new ring."""
    scene = Scene(regions="eu eu eu eu us", directives={"anti-entropy-interval": "0"})
    node = scene.process(3).me
    assert scene.ask(0, f"RESPKV LEAVE {node}") == [b"OK"]
    scene.wait_until(lambda: node not in scene.node(0).cluster.ring.holders)
    scene.wait_for_rest()
    scene.run(3.0)
    scene.cut((3, 4))
    assert scene.ask(3, "SET k v") + scene.ask(0, f"RESPKV FORGET {node}") == [b"OK", b"OK"]
    scene.run(0.3)
    scene.mend((3, 4))
    scene.wait_until(lambda: scene.ask(4, "GET k") == [b"v"], within_s=10.0)


@pytest.mark.slow
def test_a_comparison_that_brings_45_keys_succeeds():
    """The answer 45 is the byte "-" in msgpack, with which errors begin."""
    scene = Scene(regions="eu us", directives=ONLY_OWED | {"max-hint-window": "0", "max-hints-size": "0"})
    scene.cut(*both_ways(0, 1), breaks=True)
    scene.run(8.0)
    write(scene, 0, [f"{{tag}}{number}" for number in range(45)])
    scene.run(3.0)
    scene.mend(*both_ways(0, 1), breaks=True)
    scene.run(20.0)
    assert scene.node(0).context.repair_figures()["keys_given"] == 45
