"""Tombstones are deleted once all replicas have them, and deleted values do not come back."""

from __future__ import annotations

import math
from typing import Any

import msgspec
import pytest

from respkv.node import turns
from respkv.simulation.checks.copies import held_record
from respkv.storage.freeze import REAPED_PARTITION
from respkv.storage.log_format import LOG_KEYS_DROPPED
from respkv.transport import frames
from respkv.versions import records, vectors
from respkv.versions.records import ABSENT
from tests.simulation.reaping import freeze, is_gone
from tests.simulation.scene import Scene

GRACE = {"tombstone-grace": "5"}
REAPED_S = 25.0
"""Enough for the grace period, the rest and a few passes."""


def reapable(scene: Scene) -> int:
    """Return how many reapable records all nodes have."""
    return sum(
        sum(map(len, node.store.key_counts.reapable)) + node.store.key_counts.cold_reapable.count()
        for _, node in scene.world.nodes()
    )


@pytest.mark.slow
def test_deleted_and_expired_keys_leave_memory_and_tables() -> None:
    scene = Scene(nodes=5, directives=GRACE, memtable_bytes=1 << 13)
    for number in range(60):
        assert scene.ask(number % 5, f"SET k{number} v", f"SET e{number} v PX 500") == [b"OK", b"OK"]
    for number in range(0, 60, 2):
        assert scene.ask(number % 5, f"DEL k{number}") == [1]
    scene.run(3.0)
    assert reapable(scene) == 3 * 90
    assert scene.ask(0, "DBSIZE") == [30]
    scene.wait_until(lambda: not reapable(scene))
    freeze(scene)
    assert scene.ask(1, "DBSIZE") == [30]
    assert all(is_gone(scene, f"e{number}") for number in range(60))
    assert all(is_gone(scene, f"k{number}") != bool(number % 2) for number in range(60))
    assert scene.differences() == []
    nodes = [node for _, node in scene.world.nodes()]
    assert sum(node.reaper.reaped_total for node in nodes) == 3 * 90
    # Hash trees see no difference meanwhile.
    assert not any(node.store.trees.corrected_total or node.anti_entropy.figures.keys_repaired for node in nodes)


@pytest.mark.slow
def test_tombstones_are_reaped_as_fast_as_clients_can_make_them() -> None:
    # A node reaped 1,300 keys per second at most, so a busy cache filled its memory with tombstones. Other tests delete
    # few keys.
    scene = Scene(nodes=1, directives=GRACE)
    for start in range(0, 20_000, 10_000):
        keys = [f"k{number}" for number in range(start, start + 10_000)]
        assert scene.ask(0, "MSET " + " v ".join(keys) + " v", "DEL " + " ".join(keys)) == [b"OK", 10_000]
    scene.run(18.0)
    assert reapable(scene) == 0


@pytest.mark.slow
def test_deleted_and_expired_collections_leave_memory_and_tables() -> None:
    scene = Scene(nodes=5, directives=GRACE, memtable_bytes=1 << 13)
    for number in range(30):
        assert scene.ask(number % 5, f"HSET k{number} f v", f"SADD e{number} a b", f"PEXPIRE e{number} 500") == [
            1,
            2,
            1,
        ]
        assert scene.ask(number % 5, f"INCR c{number}", f"DEL k{number} c{number}") == [1, 2]
    scene.run(3.0)
    scene.wait_until(lambda: not reapable(scene))
    freeze(scene)
    assert all(is_gone(scene, f"{name}{number}") for name in "kec" for number in range(30))
    assert not any(node.store.elements.bytes or node.store.trees.corrected_total for _, node in scene.world.nodes())


@pytest.mark.slow
def test_contexts_forget_old_leaders() -> None:
    """Later formats also fold the numbers, and settle them once more."""
    scene = Scene(first_format=2, directives=GRACE)
    writes = ("INCR {k}c", "HINCRBY {k}h n 2", "ZINCRBY {k}z 3 a", "RPUSH {k}l v")
    for count in range(1, 5):
        assert scene.ask(1, *writes) == [count, 2 * count, b"%d" % (3 * count), count]
        for process in scene.world.processes:
            process.kill()
            process.start()
        scene.run(3.0)
        scene.wait_for_rest()
    assert reapable(scene) == 3 * len(writes)
    scene.wait_until(lambda: not reapable(scene))
    assert records.intervals_count(held_record(scene.process(0), b"{k}c")) == 0
    assert sum(node.reaper.settled_total for _, node in scene.world.nodes()) == 3 * len(writes)
    assert scene.differences() == []
    assert scene.ask(1, *writes) == [5, 10, b"15", 5]
    scene.process(2).kill()
    scene.process(2).start()
    scene.run(3.0)
    scene.wait_for_rest()
    assert scene.ask(2, *writes) == [6, 12, b"18", 6]
    scene.run(1.0)  # The reply does not wait for the last replica.
    assert scene.differences() == []


@pytest.mark.slow
def test_tombstones_stay_while_a_node_is_away() -> None:
    scene = Scene(nodes=3, directives={**GRACE, "sloppy-quorum": "no", "max-hints-size": "1", "speculative-retry": "0"})
    assert scene.ask(0, "SET k v") == [b"OK"]
    scene.run(1.0)
    scene.process(2).kill()
    scene.run(3.0)
    assert scene.ask(0, "DEL k") == [1]
    scene.run(60.0)
    assert reapable(scene) == 2
    assert scene.node(0).reaper.unrest == "a node is away"
    scene.process(2).start()
    scene.wait_for_rest()
    scene.wait_until(lambda: is_gone(scene, "k"))
    assert scene.ask(2, "GET k") == [None]


@pytest.mark.slow
@pytest.mark.parametrize("is_hint", [True, False])
@pytest.mark.sources
def test_tombstone_stays_while_a_fallback_has_a_hint_or_a_copy(*, is_hint: bool) -> None:
    scene = Scene(nodes=4, directives=GRACE)
    key = scene.key_of(primary=0, without=3)
    name, owner = key.encode(), scene.process(0).me
    scene.ask(0, f"SET {key} v", f"DEL {key}")
    scene.run(1.0)
    hints, store = scene.node(3).hints, scene.node(3).store
    if is_hint:
        # Nobody delivers it.
        handoff: Any = scene.node(3).handoff
        handoff.tick, handoff.next_due = lambda: None, lambda: math.inf
        hints.add(owner, [name, records.tombstone(stamp=1, actor=bytes(8))], 0.0)
    else:
        store.merge(store.partition(name), name, records.string(b"old", stamp=1, actor=bytes(8)))
    scene.run(REAPED_S)
    assert reapable(scene) == 3
    if is_hint:
        hints.drop(owner, [name])
    else:
        store.forget(store.partition(name), name)
    scene.wait_until(lambda: not reapable(scene))


@pytest.mark.slow
def test_tombstone_stays_until_all_replicas_have_it() -> None:
    scene = Scene(nodes=3, directives={**GRACE, "anti-entropy-interval": "0"})
    scene.ask(0, "SET k v", "DEL k")
    scene.run(1.0)
    store = scene.node(2).store
    store.forget(store.partition(b"k"), b"k")
    scene.run(REAPED_S)
    assert reapable(scene) == 2
    scene.ask(0, "RESPKV REPAIR")
    scene.wait_until(lambda: is_gone(scene, "k"))


@pytest.mark.slow
def test_tombstone_that_returns_after_a_crash_is_reaped_again() -> None:
    scene = Scene(nodes=3, directives={**GRACE, "anti-entropy-interval": "5", "appendfsync": "no"})
    scene.ask(0, "SET k v", "DEL k")
    while not scene.node(1).reaper.reaped_total:
        scene.run(0.05)
    # The tombstone is on its disk, and its deletion is not.
    process = scene.process(1)
    process.disk.log = [item for item in process.disk.log if item[0] != LOG_KEYS_DROPPED]
    process.kill()
    process.start()
    scene.wait_for_rest()
    assert held_record(process, b"k")
    scene.wait_until(lambda: is_gone(scene, "k"))
    assert scene.ask(1, "GET k") == [None]


@pytest.mark.slow
@pytest.mark.parametrize("is_rebuilt", [False, True])
def test_write_that_arrives_after_its_tombstone_was_deleted_is_ignored(*, is_rebuilt: bool) -> None:
    scene = Scene(nodes=3, directives=GRACE)
    scene.ask(0, "SET k v")
    scene.run(1.0)
    late = scene.node(1).store.get(b"k")
    scene.ask(0, "DEL k")
    scene.wait_until(lambda: is_gone(scene, "k"))
    if is_rebuilt:
        # There is no tombstone that it could copy.
        scene.process(1).kill(emptied=True)
        scene.run(1.0)
        scene.process(1).start()
        scene.wait_for_rest()
    node = scene.node(1)
    header = frames.pack_header(node.clock.last, node.cluster.ring.epoch, node.cluster.config_hash)
    section = frames.pack_message(frames.WRITE, 7, msgspec.msgpack.encode([b"k", late]))
    scene.process(1).deliver((turns.PEER_FRAME, scene.process(0).me, header + section))
    scene.run(1.0)
    assert is_gone(scene, "k")


@pytest.mark.slow
def test_stamp_of_reaped_tombstones_survives_restarts() -> None:
    scene = Scene(nodes=3, directives=GRACE, memtable_bytes=1 << 12)
    scene.ask(0, "SET k v", "DEL k")
    scene.run(REAPED_S)
    (below,) = {node.store.reaped_below for _, node in scene.world.nodes()}
    assert below
    # The first time it is in the log, and then in the tables.
    for _ in range(2):
        scene.process(1).kill()
        scene.process(1).start()
        scene.wait_for_rest()
        assert scene.node(1).store.reaped_below == below
        freeze(scene)
        assert scene.process(1).disk.row(REAPED_PARTITION, b"below") == below
    assert is_gone(scene, "k")


@pytest.mark.slow
def test_reapable_records_that_are_only_in_the_tables_are_found() -> None:
    scene = Scene(nodes=3, directives={**GRACE, "maxmemory": "2000"}, memtable_bytes=1 << 12)
    for number in range(100):
        scene.ask(0, f"SET k{number} {'v' * 40}")
    for number in range(0, 100, 2):
        scene.ask(1, f"DEL k{number}")
    for number in range(100):
        scene.ask(0, f"SET m{number} {'v' * 40}")
    scene.run(2.0)
    assert all(node.store.key_counts.cold_reapable.count() for _, node in scene.world.nodes())
    scene.run(60.0)
    freeze(scene)
    assert all(is_gone(scene, f"k{number}") != bool(number % 2) for number in range(100))
    assert scene.differences() == []
    assert scene.ask(2, "DBSIZE") == [150]


@pytest.mark.slow
def test_resolved_siblings_become_plain_records() -> None:
    scene = Scene(nodes=3, directives={**GRACE, "conflict-resolution": "siblings"})
    clock = scene.node(0).clock
    one, two, last = (records.string(b"v", stamp=clock.next(), actor=actor * 8) for actor in (b"A", b"B", b"A"))
    both = vectors.merge(vectors.successor(ABSENT, ABSENT, one), vectors.successor(ABSENT, ABSENT, two))
    resolved = vectors.successor(both, both, last)
    assert resolved[16] == records.SIBLINGS
    for _, node in scene.world.nodes():
        node.store.merge(node.store.partition(b"k"), b"k", resolved)
    scene.run(REAPED_S)
    held = {held_record(process, b"k") for process in scene.world.processes}
    assert held == {vectors.settled(resolved)}
    assert held.pop()[16] == records.VALUE
    assert reapable(scene) == 0
    assert [node.reaper.settled_total for _, node in scene.world.nodes()] == [1, 1, 1]


@pytest.mark.slow
def test_short_pauses_do_not_stop_reaping() -> None:
    scene = Scene(directives={"tombstone-grace": "10"})
    keys = [f"k{number}" for number in range(20)]
    scene.ask(0, *(f"SET {key} v PX 100" for key in keys))
    for _ in range(10):
        scene.process(2).stop(4.0)
        scene.wait_until(lambda: scene.node(0).reaper.unrest == "a node is away", within_s=4.0, step_s=0.1)
        scene.run(7.0)
    assert all(is_gone(scene, key) for key in keys)


@pytest.mark.slow
def test_time_in_which_a_node_is_away_does_not_count_as_grace() -> None:
    scene = Scene(directives={"tombstone-grace": "20"})
    scene.run(30.0)
    scene.ask(0, "SET k v", "DEL k")
    scene.process(2).stop(60.0)
    scene.run(60.0)
    scene.run(18.0)
    assert [node.reaper.figures()["reaping_waits"] for _, node in scene.world.nodes()] == [
        "all nodes have to be up for tombstone-grace"
    ] * 3
    assert not any(node.reaper.figures()["reaping_under_way"] for _, node in scene.world.nodes())
    scene.wait_until(lambda: is_gone(scene, "k"), within_s=20.0)
    assert [node.reaper.figures()["reaping_waits"] for _, node in scene.world.nodes()] == [""] * 3


def hold_hint(scene: Scene, index: int, key: str) -> None:
    """Give a node a hint with an old value for the first node, which is not delivered."""
    node, name, old = scene.node(index), key.encode(), records.string(b"old", stamp=1, actor=bytes(8))
    handoff: Any = node.handoff
    handoff.tick, handoff.next_due = lambda: None, lambda: math.inf
    node.hints.add(scene.process(0).me, [name, old], 0.0)
    node.store.merge(node.store.partition(name), name, old)


@pytest.mark.slow
@pytest.mark.sources
def test_hint_keeps_only_the_tombstone_of_its_own_key() -> None:
    scene = Scene(nodes=4, directives=GRACE)
    key = scene.key_of(primary=0, without=3)
    scene.ask(0, f"SET {key} v", f"DEL {key}", "SET other v", "DEL other")
    hold_hint(scene, 3, key)
    scene.run(REAPED_S)
    assert is_gone(scene, "other")
    assert reapable(scene) == 3
    assert scene.node(0).reaper.figures()["reaping_waits"] == "hints are held"


@pytest.mark.slow
@pytest.mark.sources
def test_hint_that_arises_during_the_rest_keeps_the_tombstone() -> None:
    scene = Scene(nodes=4, directives=GRACE)
    key = scene.key_of(primary=0, without=3)
    scene.ask(0, f"SET {key} v", f"DEL {key}")
    scene.wait_until(lambda: scene.node(0).reaper.figures()["reaping_under_way"])
    scene.run(1.0)
    hold_hint(scene, 3, key)
    scene.run(REAPED_S)
    assert reapable(scene) == 3


@pytest.mark.slow
def test_info_names_replicas_that_differ() -> None:
    scene = Scene(nodes=3, directives={**GRACE, "anti-entropy-interval": "0"})
    key = scene.key_of(primary=0)
    scene.ask(0, f"SET {key} v", f"DEL {key}")
    scene.run(1.0)
    scene.node(2).store.forget(scene.node(2).store.partition(key.encode()), key.encode())
    scene.run(REAPED_S)
    (info,) = scene.ask(0, "INFO repair")
    assert isinstance(info, bytes)
    assert b"respkv_reaping_waits:replicas differ\r\n" in info


@pytest.mark.slow
@pytest.mark.parametrize("maxmemory", ["0", pytest.param("100kb", marks=pytest.mark.release)])
def test_reaping_keeps_up_with_clients_that_find_the_node_slow(maxmemory: str) -> None:
    scene = Scene(nodes=1, directives={"tombstone-grace": "1", "maxmemory": maxmemory}, memtable_bytes=1 << 15)
    scene.node(0).context.facts.loop_lag_ms = 1000
    per_s, counts = 1200, []
    for second in range(30):
        for tenth in range(10):
            scene.send(0, *(f"SET k{second}.{tenth}.{number} v PX 100" for number in range(per_s // 10)))
            scene.run(0.1)
        counts.append(reapable(scene))
    assert scene.node(0).background.foreground.is_strained
    # The grace period, the pause between two passes, and the rest.
    assert max(counts) < per_s * (2 + 5 + 6 + 3)


@pytest.mark.slow
def test_long_keys_are_reaped() -> None:
    scene = Scene(nodes=3, directives={**GRACE, "proto-max-bulk-len": "1mb", "peer-queue-limit": "2mb"})
    for number in range(40):
        key = f"{{k}}{number}" + "k" * 200_000
        assert scene.ask(0, f"SET {key} v", f"DEL {key}") == [b"OK", 1]
    scene.wait_until(lambda: not reapable(scene))
