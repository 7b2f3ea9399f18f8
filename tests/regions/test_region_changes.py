"""Regions are added, changed, removed and lost."""

from __future__ import annotations

import json

import pytest

from tests.simulation.scene import Scene, both_ways

TWO = "eu eu eu us us us"


def fill(scene: Scene, index: int, count: int, *, size: int = 1) -> list[str]:
    keys = [f"k{number}" for number in range(count)]
    for start in range(0, count, 500):
        assert scene.ask(index, "MSET " + " ".join(f"{key} {'v' * size}" for key in keys[start : start + 500])) == [
            b"OK"
        ]
    return keys


def count_in(scene: Scene, index: int, keys: list[str]) -> int:
    return scene.ask(index, f"EXISTS {' '.join(keys)}")[0]


def copies(scene: Scene) -> dict[str, int]:
    """Return how many copies each region holds, or nothing while partitions move."""
    ring = scene.node(0).cluster.ring
    return {} if ring.stage else {name: ring.regional(name).replica_count for name in ring.regions}


def wait_for_copies(scene: Scene, **wanted: int) -> None:
    scene.wait_until(lambda: copies(scene) == wanted, within_s=120.0, step_s=0.1)


@pytest.mark.slow
def test_a_running_cluster_gets_a_second_region_loses_it_and_gets_it_again() -> None:
    scene = Scene(regions="default default default us us us", newcomers=3)
    keys = fill(scene, 0, 300)
    increments = 0

    def serve_until(condition) -> None:
        nonlocal increments
        for _ in range(1500):
            increments += 1
            replies, seconds = scene.timed(increments % 3, "INCR n", f"SET w{increments % 50} v", "GET k0")
            assert (replies, seconds < 0.1) == ([increments, b"OK", b"v"], True)
            if condition():
                return
            scene.run(0.05)
        raise AssertionError(scene.world.unrest())

    def check_far_copies() -> None:
        scene.run(2.0)
        assert (count_in(scene, 4, keys), scene.ask(5, "GET n")) == (len(keys), [b"%d" % increments])
        assert scene.differences() == []

    scene.start_region("us")
    serve_until(lambda: copies(scene) == {"default": 3, "us": 3})
    check_far_copies()
    for process in scene.world.processes_in("us"):
        process.kill(power_lost=True, wiped=True)
    serve_until(lambda: len(scene.node(0).live.usable()) == len(scene.node(1).live.usable()) == 3)
    recovery = scene.send(0, "RESPKV RECOVER WITHOUT us")
    serve_until(lambda: copies(scene) == {"default": 3, "us": 0} and recovery.replies == [b"OK"])
    scene.start_region("us")
    serve_until(lambda: copies(scene) == {"default": 3, "us": 3} and len(scene.node(0).cluster.members) == 6)
    check_far_copies()


def seconds_to_add(regions: str, *, size: int, count: int, seed: int = 1) -> tuple[Scene, float]:
    scene = Scene(regions=regions, newcomers=3, seed=seed, directives={"replication-factor": "3"})
    fill(scene, 0, count, size=size)
    scene.run(3.0)
    began = scene.world.schedule.now
    for index in (3, 4, 5):
        scene.process(index).start()
        scene.run(0.7)
    scene.wait_for_rest()
    return scene, scene.world.schedule.now - began


@pytest.mark.slow
def test_the_data_of_a_new_region_crosses_once() -> None:
    """Pieces that are under way when a further node joins cross again. With this seed, the last one joins earlier."""
    scene, _ = seconds_to_add(TWO, size=2000, count=3000, seed=2)
    assert copies(scene) == {"eu": 3, "us": 3}
    assert scene.differences() == []
    assert scene.world.network.wide_bytes.total() < 1.2 * 2000 * 3000


@pytest.mark.slow
def test_a_far_copy_takes_few_round_trips() -> None:
    scene = Scene(regions="eu us", newcomers=1, round_trip_s=0.5)
    keys = fill(scene, 0, 10_000)
    scene.run(3.0)
    scene.start_region("us")
    scene.wait_until(lambda: scene.node(0).cluster.ring.stage, step_s=0.1)
    # In pieces of the usual size it takes 67 round trips.
    scene.wait_until(lambda: scene.node(1).store.keys_count() == len(keys), within_s=5.0)


@pytest.mark.slow
def test_a_new_region_gets_the_writes_that_its_source_lacks() -> None:
    scene = Scene(regions="eu eu eu us", newcomers=1, directives={"anti-entropy-interval": "0"})
    keys = fill(scene, 0, 90)
    scene.run(1.0)
    for number, key in enumerate(map(str.encode, keys)):
        store = scene.node(number % 3).store
        store.forget(store.partition(key), key)
    scene.start_region("us")
    wait_for_copies(scene, eu=3, us=1)
    assert scene.node(3).store.keys_count() == len(keys)


@pytest.mark.slow
def test_a_region_that_leaves_loses_no_acknowledged_write() -> None:
    scene = Scene(regions=TWO, directives={"max-hints-size": "1", "anti-entropy-interval": "0"})
    keys = fill(scene, 3, 1000, size=1000)
    scene.run(1.0)
    for key in map(str.encode, keys[:20]):
        for index in scene.indexes("eu"):
            scene.node(index).store.forget(scene.node(index).store.partition(key), key)
    scene.world.network.wide_bytes.clear()
    assert scene.ask(0, "RESPKV LEAVE us") == [b"OK"]
    acknowledged = 0
    while copies(scene) != {"eu": 3, "us": 0}:
        acknowledged += isinstance(scene.ask(4, "INCR n")[0], int)
        scene.run(0.02)
    assert count_in(scene, 0, keys) == len(keys)
    scene.wait_for_rest()
    assert int(scene.ask(0, "GET n")[0]) >= acknowledged > 0
    assert (scene.differences(), scene.strays()) == ([], [])
    assert scene.world.network.wide_bytes.total() < 1000 * 1000
    scene.wait_until(lambda: scene.ask(0, "RESPKV FORGET us") == [b"OK"], within_s=3.0)
    assert scene.node(0).cluster.ring.regions == ("eu",)


@pytest.mark.slow
def test_a_region_that_returns_after_a_recovery_hands_over_what_only_it_has() -> None:
    scene = Scene(regions=TWO, directives={"max-hints-size": "1", "anti-entropy-interval": "0"})
    scene.cut(*scene.around("us"), breaks=True)
    scene.run(6.0)
    keys = fill(scene, 3, 100)
    assert scene.ask(0, "RESPKV RECOVER WITHOUT us") == [b"OK"]
    scene.mend(*scene.around("us"), breaks=True)
    scene.run(3.0)
    scene.wait_for_rest()
    assert (count_in(scene, 0, keys), scene.differences(), scene.strays()) == (len(keys), [], [])


def test_regions_are_refused_with_the_reason() -> None:
    scene = Scene(regions="eu us")
    for command, reason in {
        "LEAVE asia": "none of the regions (eu, us)",
        "LEAVE eu us": "region us is the last one",
        "RECOVER WITHOUT asia": "none of the regions (eu, us)",
        "RECOVER WITHOUT us": f"region us is not lost: {scene.process(1).me[:8]} can be reached",
        "RECOVER WITHOUT eu": "region eu is not lost",
        "FORGET us": "let it leave first",
    }.items():
        assert reason in str(scene.ask(0, f"RESPKV {command}")[0]), command
    assert scene.ask(0, "RESPKV LEAVE eu") == [b"OK"]
    wait_for_copies(scene, eu=0, us=1)
    assert "region us is the last one" in str(scene.ask(1, "RESPKV LEAVE us")[0])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "wanted"),
    [
        ("CONFIG SET replication-factor 3", {"eu": 3, "us": 3}),
        ("CONFIG SET replication-factor 1", {"eu": 1, "us": 1}),
        ("RESPKV WEIGHT {} 3", {"eu": 2, "us": 2}),
        ("RESPKV LEAVE {}", {"eu": 2, "us": 2}),
    ],
)
def test_copies_move_inside_their_regions(command: str, wanted: dict[str, int]) -> None:
    scene = Scene(regions=TWO, directives={"replication-factor": "2"})
    keys = fill(scene, 0, 1000, size=2000)
    scene.run(2.0)
    scene.world.network.wide_bytes.clear()
    assert scene.ask(0, command.format(scene.process(5).me)) == [b"OK"]
    scene.wait_until(lambda: scene.node(0).cluster.ring.stage, step_s=0.05)
    scene.wait_for_rest()
    assert (copies(scene), scene.differences(), scene.strays()) == (wanted, [], [])
    assert count_in(scene, 0, keys) == count_in(scene, 3, keys) == len(keys)
    assert scene.world.network.wide_bytes.total() < 500_000
    assert json.loads(scene.ask(0, "RESPKV REBALANCE PLAN")[0])["copies"] == 0


@pytest.mark.slow
def test_a_new_replica_waits_for_enough_replicas_of_its_own_region() -> None:
    """Those of the other region may lack its last writes."""
    scene = Scene(regions="eu eu eu us us us us", newcomers=1)
    fill(scene, 3, 100)
    scene.process(6).start()
    scene.wait_until(lambda: scene.node(0).cluster.ring.stage, step_s=0.01)
    pairs = both_ways(6, 3, 4)
    scene.cut(*pairs, breaks=True)
    scene.run(20.0)
    assert not copies(scene)
    scene.mend(*pairs, breaks=True)
    scene.wait_for_rest()
    assert (copies(scene), scene.differences()) == ({"eu": 3, "us": 3}, [])


@pytest.mark.slow
@pytest.mark.parametrize("round_trip_s", [0.08, 0.5])
def test_a_database_becomes_linearizable_moves_and_becomes_available_again(round_trip_s: float) -> None:
    scene = Scene(regions="eu eu us us", newcomers=1, round_trip_s=round_trip_s, directives={"request-timeout": "3000"})
    assert scene.ask(0, "CONFIG SET db1-consistency linearizable") == [b"OK"]
    assert scene.ask(2, "SELECT 1", "INCR n") == [b"OK", 1]
    scene.process(3).start()
    scene.run(1.0)
    scene.wait_for_rest()
    assert scene.ask(3, "SELECT 1", "INCR n", "FLUSHDB") == [b"OK", 2, b"OK"]
    assert scene.ask(0, "CONFIG SET db1-consistency available") == [b"OK"]
    assert scene.ask(3, "INCR n") == [1]
    scene.wait_for_rest()
    assert scene.ask(0, "SELECT 1", "GET n") == [b"OK", b"1"]
