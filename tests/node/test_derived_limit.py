"""A limit that a node derives from its cgroup moves keys to disk, but evicts none and refuses no write."""

import pytest

from respkv.cluster.published import OVER_CGROUP, UNFINISHED
from respkv.keyspace.limits import GATHERED_BYTES_MIN, TOO_LARGE
from respkv.node.upkeep.persistence import STALL_S
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow
LIMIT = 20_000
VALUE = "v" * 500


def derived(nodes=3, **directives):
    directives = {name.replace("_", "-"): text for name, text in directives.items()} | {"maxmemory": str(LIMIT)}
    return Scene(nodes=nodes, directives=directives, derives_limit=True, memtable_bytes=1 << 12)


def test_no_key_is_evicted_whatever_the_policy():
    scene = derived(maxmemory_policy="allkeys-lru")
    assert set(scene.ask(0, *[f"SET k{number} {VALUE}" for number in range(400)])) == {b"OK"}
    scene.run(5.0)
    assert scene.node(0).store.used_bytes < 2 * LIMIT
    assert scene.ask(1, "DBSIZE", "GET k0", "CONFIG GET maxmemory") == [400, VALUE.encode(), [b"maxmemory", b"0"]]


def test_indexes_large_collections_and_scripts_may_exceed_it():
    scene = derived()
    assert scene.ask(0, "SELECT 1", "FT.CREATE i SCHEMA t TEXT") == [b"OK", b"OK"]
    writes = [f"HSET h{number} t word{number}" for number in range(300)]
    writes += [f"RPUSH list {VALUE}{number}" for number in range(600)]
    assert not [reply for reply in scene.ask(0, *writes) if not isinstance(reply, int)]
    scene.run(5.0)
    assert scene.node(0).store.elements.pinned_bytes() > LIMIT
    script = "EVAL return#redis.call('KEYS','h*') 0"
    found, *counts = scene.ask(0, "FT.SEARCH i word7 NOCONTENT", "SORT list ALPHA STORE copy", "RPUSH list x", script)
    assert (found, counts) == ([1, b"h7"], [600, 601, 300])


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_read_that_the_kernel_would_kill_is_refused_but_no_write(nodes):
    scene = derived(nodes=nodes)
    assert scene.ask(0, *[f"RPUSH list {VALUE}" for _ in range(600)])[-1] == 600
    for index in range(nodes):
        assert scene.node(index).executor.limits.read_bytes_max == GATHERED_BYTES_MIN
        scene.node(index).executor.limits.read_bytes_max = 100_000
    (refusal,), (part,) = scene.ask(0, "LRANGE list 0 -1"), scene.ask(0, "LRANGE list 0 99")
    assert (TOO_LARGE in str(refusal), len(part)) == (True, 100)
    replies = scene.ask(0, "SORT list ALPHA STORE copy", "RENAME list other", "LTRIM other 0 0", "LLEN other")
    assert replies == [600, b"OK", b"OK", 1]


def test_writers_wait_for_a_stalled_disk(monkeypatch):
    monkeypatch.setattr("respkv.config.memory.HOLD_BYTES_MIN", 1000)
    scene = derived(nodes=1)
    disk = scene.process(0).disk
    disk.stall_ratio, disk.stall_s = 1.0, 2 * STALL_S
    writers = []
    for number in range(200):
        writers.append(scene.send(0, f"SET k{number} {VALUE}"))
        scene.run(0.01)
    scene.run(1.5 * STALL_S)
    assert scene.node(0).pressure.holds_writers
    disk.stall_ratio = 0.0
    scene.wait_until(lambda: not any(each.waiting for each in writers))
    assert {each.replies[0] for each in writers} == {b"OK"}


def test_fallbacks_keep_hints_beyond_it(monkeypatch):
    monkeypatch.setattr("respkv.config.memory.HINTS_BYTES_MIN", 1000)
    scene = derived(nodes=5)
    for index in 3, 4:
        scene.process(index).kill()
    scene.run(5.0)
    assert set(scene.ask(0, *[f"SET k{number} v" for number in range(1000)])) == {b"OK"}


def test_a_maxmemory_beyond_the_cgroup_is_logged_once_and_published():
    scene = Scene(nodes=2)
    scene.node(0).settings.cgroup_bytes = 400 << 20
    for size, is_over in ("1gb", True), ("100mb", False):
        assert scene.ask(0, f"CONFIG SET maxmemory {size}") == [b"OK"]
        scene.run(5.0)
        assert (OVER_CGROUP in scene.node(1).membership.application_value(scene.node(0).me, UNFINISHED)) == is_over
    assert sum("limit of its cgroup is 400 MB" in text for _, text in scene.world.trace.lines) == 1
