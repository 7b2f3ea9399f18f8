"""Keys expire and are evicted while each of them has a leader in every region."""

from __future__ import annotations

from functools import partial

import pytest

from respkv.node.upkeep.caches import SLACK_BYTES_MIN
from respkv.versions.records import expiry_of, holds_value
from tests.simulation.listener import Listener
from tests.simulation.scene import Scene

EU, US = 0, 3
TWO = "eu eu eu us us us"
EVENTS = {"notify-keyspace-events": "Ex"}
VALUE = "v" * 800


def holds_keys(scene: Scene) -> bool:
    return any(process.node.store.keys_count() for process in scene.world.processes if process.node is not None)


def listen(scene: Scene, index: int) -> Listener:
    listener = Listener(scene, index)
    listener.call("SUBSCRIBE __keyevent@0__:expired")
    return listener


@pytest.mark.slow
@pytest.mark.parametrize(("window_ms", "round_trip_s"), [(300, 0.08), (130, 0.08), (400, 0.5)])
def test_every_key_of_a_rate_limiter_expires(window_ms: int, round_trip_s: float) -> None:
    scene = Scene(regions="eu us", round_trip_s=round_trip_s)
    keys = [f"limit{number}" for number in range(12)]
    for step in range(150):
        # Each key is used at a pace of its own, and for a time of its own.
        for index in (0, 1):
            used = [key for n, key in enumerate(keys) if (step + index) % (n + 1) == 0 and step < 150 - 7 * n]
            counts = scene.ask(index, "PING", *(f"INCR {key}" for key in used))[1:]
            firsts = [key for key, count in zip(used, counts, strict=True) if count == 1]
            scene.ask(index, "PING", *(f"PEXPIRE {key} {window_ms}" for key in firsts))
        scene.run(0.013)
    scene.run(5)
    for index in (0, 1):
        assert scene.ask(index, *(f"TTL {key}" for key in keys)) == [-2] * len(keys)
    assert not holds_keys(scene)
    assert scene.differences() == []


@pytest.mark.slow
def test_a_limiter_with_expire_nx_survives_a_cut_between_its_two_commands() -> None:
    scene = Scene(regions="eu us")
    scene.ask(0, "INCR n")
    scene.run(0.1)
    scene.cut(*scene.around("us"))
    scene.ask(0, "EXPIRE n 1 NX")
    scene.run(6)
    assert scene.ask(1, "INCR n", "EXPIRE n 1 NX") == [2, 1]
    scene.mend(*scene.around("us"))
    scene.wait_until(lambda: not holds_keys(scene))


@pytest.mark.slow
def test_the_end_of_a_key_does_not_remove_the_expiry_of_its_next_life() -> None:
    scene = Scene(regions="eu us")
    scene.ask(0, "INCR n", "PEXPIRE n 200", "SADD s old", "PEXPIRE s 200")
    scene.run(0.2)
    assert scene.ask(1, "INCR n", "EXPIRE n 100", "SADD s us", "EXPIRE s 100") == [1, 1, 1, 1]
    assert scene.ask(0, "INCR n", "SADD s eu") == [1, 1]
    scene.run(2)
    for index in (0, 1):
        assert scene.ask(index, "GET n", "TTL n", "SCARD s", "TTL s") == [b"2", 98, 2, 98]


@pytest.mark.slow
def test_a_new_window_does_not_count_what_another_region_added_to_the_last() -> None:
    scene = Scene(regions="eu us")
    scene.ask(0, "INCR n", "PEXPIRE n 500")
    scene.run(0.48)
    assert scene.ask(1, "INCRBY n 100") == [101]
    scene.run(0.02)
    assert scene.ask(0, "INCR n", "EXPIRE n 100") == [1, 1]
    scene.run(2)
    assert scene.ask(0, "GET n") == scene.ask(1, "GET n") == [b"1"]


@pytest.mark.slow
@pytest.mark.parametrize("round_trip_s", [0.08, 0.8])
def test_deleting_an_expired_key_spares_the_writes_on_their_way(round_trip_s: float) -> None:
    scene = Scene(regions=TWO, round_trip_s=round_trip_s)
    scene.ask(EU, *(line for key in "abc" for line in (f"SADD {key} x", f"PEXPIRE {key} 1000")))
    scene.run(0.97)
    assert scene.ask(US, "EXPIRE a 100", "SET b text", "DEL c", "SADD c y") == [1, b"OK", 1, 1]
    scene.run(5)
    for index in (EU, US):
        assert scene.ask(index, "SMEMBERS a", "GET b", "SMEMBERS c") == [[b"x"], b"text", [b"y"]]


@pytest.mark.slow
@pytest.mark.parametrize("expires_after_s", [0.5, 6.0])
def test_a_key_that_expires_during_a_cut_keeps_what_the_other_region_wrote(expires_after_s: float) -> None:
    scene = Scene(regions=TWO)
    scene.ask(EU, "SADD idle x", "SADD used x", "SADD gone x")
    scene.ask(EU, *(f"PEXPIRE {key} {round(1000 * expires_after_s) + 200}" for key in ("idle", "used", "gone")))
    scene.run(0.2)
    scene.cut(*scene.around("us"))
    assert scene.ask(US, "PERSIST idle", "PERSIST used", "SADD used us") == [1, 1, 1]
    scene.run(10)
    assert scene.ask(EU, "SADD used eu", "SCARD idle") == [1, 0]
    scene.mend(*scene.around("us"))
    scene.wait_until(lambda: scene.ask(EU, "SCARD idle") == [1] and scene.ask(US, "SISMEMBER used eu") == [1])
    scene.wait_until(lambda: not any(any(scene.node(index).store.key_counts.volatile) for index in range(6)))
    for index in (EU, US):
        assert scene.ask(index, "SMISMEMBER used eu us", "SMEMBERS idle", "DBSIZE") == [[1, 1], [b"x"], 2]


@pytest.mark.slow
def test_the_expiry_of_a_key_is_published_once() -> None:
    scene = Scene(regions=TWO, directives=EVENTS)
    listeners = [listen(scene, index) for index in (EU, US)]
    keys = ["string", "idle", "near", "far", "both"]
    scene.run(0.1)
    scene.ask(US, "SET string v PX 500", *(line for key in keys[1:] for line in (f"INCR {key}", f"PEXPIRE {key} 500")))
    scene.run(0.5)
    assert scene.ask(EU, "INCR near", "INCR both") == scene.ask(US, "INCR far", "INCR both") == [1, 1]
    scene.run(5)
    for listener in listeners:
        assert sorted(listener.texts()) == sorted(key.encode() for key in keys)


def test_the_next_region_publishes_the_expiry_of_strings_when_the_first_is_dead() -> None:
    scene = Scene(regions="eu us", directives=EVENTS)
    listener = listen(scene, 1)
    scene.kill_region("eu")
    scene.run(5)
    scene.ask(1, "SET session v PX 100")
    scene.run(1)
    assert listener.texts() == [b"session"]


def live_bytes(scene: Scene, index: int) -> int:
    store = scene.node(index).store
    return store.live_bytes(range(store.layout.count))


def evicted(scene: Scene, region: str) -> int:
    return sum(scene.node(index).statistics.evicted_keys for index in scene.indexes(region))


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["db0-maxmemory", "maxmemory"])
def test_the_first_region_evicts_for_all_and_spares_what_the_others_use(limit: str) -> None:
    scene = Scene(regions="eu us", directives={limit: "100000", "maxmemory-policy": "allkeys-lru"})
    hot = [f"hot{number}" for number in range(5)]
    scene.ask(1, *(f"SET {key} {VALUE}" for key in hot))
    for step in range(40):
        assert scene.ask(1, *(f"SET k{step}-{number} {VALUE}" for number in range(8))) == [b"OK"] * 8
        scene.ask(1, *(f"GET {key}" for key in hot))
        scene.run(0.3)
    scene.run(2)
    assert 50_000 < live_bytes(scene, 0) == live_bytes(scene, 1) <= 100_000
    assert evicted(scene, "us") == 0
    assert scene.ask(1, f"EXISTS {' '.join(hot)}") == [5]


@pytest.mark.slow
def test_a_region_with_less_memory_makes_the_first_one_evict() -> None:
    scene = Scene(regions="eu us")
    assert scene.ask(1, "CONFIG SET maxmemory 50000 maxmemory-policy allkeys-random") == [b"OK"]
    scene.ask(0, *(f"SET k{number} {VALUE}" for number in range(150)))
    scene.run(3)
    assert 30_000 < live_bytes(scene, 0) == live_bytes(scene, 1) <= 50_000


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["db0-maxmemory", "maxmemory"])
def test_a_cache_that_is_cut_off_neither_fills_up_nor_waits(limit: str) -> None:
    scene = Scene(regions="eu us", directives={limit: "100000", "maxmemory-policy": "allkeys-lru"})
    scene.cut(*scene.around("us"))
    for step in range(40):
        replies, seconds = scene.timed(1, *(f"SET k{step}-{number} {VALUE * 10}" for number in range(8)))
        assert (replies, seconds < 0.1) == ([b"OK"] * 8, True)
        scene.run(0.15)
        assert live_bytes(scene, 1) < 100_000 + SLACK_BYTES_MIN + 70_000, "the limit, the slack, and the last writes"
    assert live_bytes(scene, 1) <= 100_000


def test_a_counter_that_is_incremented_elsewhere_while_it_is_evicted_keeps_its_expiry() -> None:
    scene = Scene(regions="eu us")
    scene.ask(0, "INCR n", "EXPIRE n 100")
    scene.run(1)
    scene.ask(0, "CONFIG SET maxmemory 1 maxmemory-policy allkeys-random")
    scene.wait_until(lambda: evicted(scene, "eu"), step_s=0.002)
    scene.ask(0, "CONFIG SET maxmemory 0")
    assert scene.ask(1, "INCR n") == [2]
    scene.run(1)
    assert scene.ask(0, "TTL n") == scene.ask(1, "TTL n") == [98]


@pytest.mark.slow
@pytest.mark.parametrize("breaks", [False, True])
@pytest.mark.parametrize("longer", ["PERSIST k", "EXPIRE k 1000"])
def test_a_counter_keeps_the_number_that_another_region_has_dropped_at_its_former_expiry(longer, breaks):
    """Without `breaks` the deltas arrive late. Otherwise hints bring the whole key."""
    scene = Scene(regions="eu eu eu us us us")
    scene.ask(0, "SET k 100 PX 400")
    scene.run(0.2)
    scene.cut(*scene.around("us"), breaks=breaks)
    assert scene.ask(0, "INCR k") + scene.ask(0, longer) == [101, 1]
    scene.wait_until(lambda: not any(holds_value(scene.node(index).store.get(b"k")) for index in (3, 4, 5)), step_s=0.1)
    scene.mend(*scene.around("us"), breaks=breaks)
    scene.wait_for_rest()
    assert [scene.ask(index, "GET k") for index in (0, 3)] == [[b"101"]] * 2
    assert scene.differences() == []


@pytest.mark.slow
def test_a_large_set_that_has_expired_in_one_region_gets_all_elements_of_the_other():
    """Both had the first elements, so a comparison leaves them out. But the expired copy gives way as a whole."""
    scene = Scene(regions="eu us", directives={"anti-entropy-interval": "0"})
    scene.ask(0, f"SADD k {' '.join(f'e{number}' for number in range(600))}")
    scene.run(1)
    scene.cut(*scene.around("us"), breaks=True)
    scene.run(3)
    assert scene.ask(1, "PEXPIRE k 100") == [1]
    scene.run(1)
    assert scene.ask(0, "SADD k late") == [1]
    scene.mend(*scene.around("us"), breaks=True)
    scene.wait_for_rest()
    assert scene.ask(0, "SCARD k") == scene.ask(1, "SCARD k") == [601]
    assert scene.differences() == []


@pytest.mark.slow
def test_a_region_gets_the_delta_that_it_has_ignored_for_an_expiry_that_was_cancelled():
    """The network partition is so short that it causes no comparison itself."""
    scene = Scene(regions="eu us", directives={"anti-entropy-interval": "0"})
    scene.run(5)
    scene.cut(*scene.around("us"))
    assert scene.ask(1, "SADD k us", "PEXPIRE k 100") == [1, 1]
    assert scene.ask(1, "PERSIST k") == [1]
    scene.run(0.2)
    assert scene.ask(0, "SADD k eu") == [1]
    scene.mend(*scene.around("us"))
    scene.run(5)
    assert [scene.ask(index, "SMISMEMBER k eu us") for index in (0, 1)] == [[[1, 1]]] * 2


@pytest.mark.slow
def test_a_region_gets_back_the_element_that_it_has_discarded_with_its_expired_copy():
    """The whole key that replaces the expired copy lacks an element that is still on its way to the sender."""
    scene = Scene(regions="eu us ap", directives={"anti-entropy-interval": "0"})
    scene.run(5)
    delayed = [(2, 0), (1, 2)]
    scene.cut(*delayed)
    assert scene.ask(2, "SADD k ap") == [1]
    scene.wait_until(lambda: scene.node(1).store.get(b"k"), step_s=0.005)
    assert scene.ask(1, "PEXPIRE k 5") == [1]
    scene.run(0.01)
    assert scene.ask(0, "SADD k eu") == [1]
    scene.wait_until(lambda: scene.ask(1, "SMEMBERS k") == [[b"eu"]], step_s=0.05, within_s=5)
    scene.mend(*delayed)
    scene.run(5)
    assert [scene.ask(index, "SMISMEMBER k eu ap") for index in range(3)] == [[[1, 1]]] * 3


@pytest.mark.slow
def test_another_region_takes_the_increment_of_a_deleted_number_whose_expiry_has_ended():
    """It asked for the whole key, as if it had dropped a value on expiry, and the client got -TIMEOUT."""
    scene = Scene(regions="eu us", directives={"write-regions": "all", "tombstone-grace": "2"})
    assert scene.ask(0, "SET k 0 EX 100000", "DEL k") == [b"OK", 1]
    records = [partial(scene.node(index).store.get, b"k") for index in (0, 1)]
    scene.wait_until(lambda: all(record() and expiry_of(record()) is None for record in records), step_s=0.05)
    assert scene.ask(0, "INCR k") == [1]
    assert scene.ask(1, "GET k", "TTL k") == [b"1", -1]
