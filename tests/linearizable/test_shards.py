"""A distributed database 0 can be linearizable. Each of its shards decides by itself."""

from __future__ import annotations

import pytest

from tests.simulation.sharded import replicas, sharded_scene, word

pytestmark = pytest.mark.slow
KEYS = [f"k{number}" for number in range(40)]


def test_keys_are_written_listed_and_flushed_in_all_shards():
    scene = sharded_scene(4, nodes=4)
    assert scene.ask(1, *[f"SET {key} {key}" for key in KEYS]) == [b"OK"] * len(KEYS)
    assert len({replicas(scene, key)[0] for key in KEYS}) == 4
    assert scene.ask(2, f"MGET {' '.join(KEYS)} none") == [[*map(str.encode, KEYS), None]]
    assert scene.ask(3, "DBSIZE", "EXISTS k1 k2 k1 none", "DEL k1 k2 none", "DBSIZE") == [40, 3, 2, 38]
    assert sorted(scene.ask(0, "KEYS *")[0]) == sorted(key.encode() for key in KEYS if key not in {"k1", "k2"})
    assert "has keys" in str(scene.ask(0, "CONFIG SET db0-shards 8")[0])
    assert scene.ask(0, "FLUSHDB", "DBSIZE") == [b"OK", 0]
    assert scene.ask(1, "CONFIG SET db0-shards 8", "INCR k1") == [b"OK", 1]
    assert scene.ask(2, "CONFIG GET db0-shards", "DEL k1") == [[b"db0-shards", b"8"], 1]
    assert scene.ask(2, "CONFIG SET db0-consistency available", "MSET k1 a k2 b", "DBSIZE") == [b"OK", b"OK", 2]
    scene.wait_for_rest()
    assert scene.ask(3, "MGET k1 k2") == [[b"a", b"b"]]


def test_no_step_spans_slots():
    scene = sharded_scene(1, nodes=3)
    refused = scene.ask(0, "SET a 1", "MSET a 2 b 2", "RENAME a b", "MULTI", "SET a 3", "SET b 3", "EXEC")
    assert list(map(word, refused)) == [b"OK", "CROSSSLOT", "CROSSSLOT", b"OK", *["EXECABORT"] * 3]
    assert scene.ask(1, "MGET a b", "MSET {t}a 1 {t}b 2", "RENAME {t}a {t}c") == [[b"1", None], b"OK", b"OK"]
    assert scene.ask(2, "EVAL return(redis.call('INCR','a')) 0", "GET a") == [2, b"2"]


def test_a_shard_without_a_majority_delays_no_other():
    scene = sharded_scene(8, nodes=6)
    first, second, _ = replicas(scene, "k0")
    other = next(key for key in KEYS if len({first, second} & {*replicas(scene, key)}) < 2)
    asked = next(index for index in range(6) if index not in {first, second})
    assert scene.ask(asked, "SET k0 before", f"SET {other} before") == [b"OK", b"OK"]
    for index in (first, second):
        scene.process(index).kill(power_lost=True)
    scene.run(5)
    scene.send(asked, "SET k0 after")
    replies, seconds = scene.timed(asked, f"SET {other} after GET")
    assert (replies, seconds < 0.1) == ([b"before"], True)
    assert word(scene.ask(asked, "GET k0")[0]) == "NOQUORUM"
    scene.process(first).start()
    scene.wait_until(lambda: scene.ask(asked, "GET k0") == [b"before"])


def test_the_cluster_state_is_ok_while_any_shard_has_a_majority():
    """Ioredis does not connect while the state is `fail`, so it would lose the keys of all shards."""
    scene = sharded_scene(8, nodes=6)
    lost = replicas(scene, "k0")[:2]
    asked, *others = (index for index in range(6) if index not in lost)

    def info_without(indexes):
        for index in indexes:
            scene.process(index).kill()
        scene.run(5)
        return dict(line.split(":") for line in scene.ask(asked, "CLUSTER INFO")[0].decode().split())

    info = info_without(lost)
    assert 0 < int(info["cluster_slots_ok"]) < 16384
    assert info["cluster_state"] == "ok"
    info = info_without(others)
    assert (info["cluster_state"], info["cluster_slots_ok"]) == ("fail", "0")
