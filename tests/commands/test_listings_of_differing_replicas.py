"""SCAN, KEYS, DBSIZE and RANDOMKEY agree with GET, although replicas differ and nothing repairs them."""

from __future__ import annotations

import json
from typing import Any, cast

import pytest

from respkv.cluster.gossip import Membership
from respkv.cluster.published import FORMAT
from respkv.commands.keys import listings
from respkv.node.peers.scans import Scans
from tests.simulation.scene import Scene, both_ways

NO_REPAIRS = {"anti-entropy-interval": "0", "max-hint-window": "0", "read-repair": "off"}


def write_without(scene: Scene, unreachable: int, *lines: str) -> None:
    scene.process(unreachable).kill()
    scene.run(2.0)
    assert not any(isinstance(reply, Exception) for reply in scene.ask((unreachable + 1) % 3, *lines))
    scene.run(1.0)
    scene.process(unreachable).start()
    scene.wait_for_rest()
    scene.run(1.5)


def scan(scene: Scene, index: int, options: str = "") -> list[bytes]:
    cursor, found = b"0", []
    while True:
        cursor, keys = cast("list[Any]", scene.ask(index, f"SCAN {cursor.decode()} {options}")[0])
        found += keys
        if cursor == b"0":
            return sorted(found)


def keys_on(scene: Scene, index: int) -> list[bytes]:
    return sorted(cast("list[bytes]", scene.ask(index, "KEYS *")[0]))


def assert_listed(scene: Scene, names: list[str], *, nodes: tuple[int, ...] = (0, 1, 2)) -> None:
    keys = sorted(name.encode() for name in names)
    for index in nodes:
        assert keys_on(scene, index) == scan(scene, index, "COUNT 7") == keys
        assert scene.ask(index, "DBSIZE") == [len(keys)]
        assert set(scene.ask(index, *["RANDOMKEY"] * 10)) <= set(keys)


def let_all_replicas_differ(scene: Scene) -> list[str]:
    """Each replica lacks a third of the keys, and has keys that were deleted. Returns the keys that exist."""
    scene.ask(0, *(f"SET gone{unreachable}:{number} v" for unreachable in range(3) for number in range(20)))
    for unreachable in range(3):
        write_without(
            scene,
            unreachable,
            *(
                line
                for number in range(20)
                for line in (f"SET k{unreachable}:{number} v", f"DEL gone{unreachable}:{number}")
            ),
        )
    return [f"k{unreachable}:{number}" for unreachable in range(3) for number in range(20)]


@pytest.mark.slow
@pytest.mark.parametrize("more", [{}, {"sloppy-quorum": "no", "maxmemory": "2000"}])
def test_keys_are_listed_that_each_replica_lacks_and_deleted_ones_are_not(more: dict[str, str]) -> None:
    scene = Scene(directives=NO_REPAIRS | more, memtable_bytes=1 << 11)
    assert_listed(scene, let_all_replicas_differ(scene))


@pytest.mark.slow
def test_nodes_of_an_earlier_release_are_asked_by_the_rpcs_that_they_know(monkeypatch: pytest.MonkeyPatch) -> None:
    publish, handlers = Membership.publish, Scans.rpc_handlers
    monkeypatch.setattr(Membership, "publish", lambda self, key, value: key == FORMAT or publish(self, key, value))
    monkeypatch.setattr(
        Scans,
        "rpc_handlers",
        lambda self: [each for each in handlers(self) if each.name in {"count", "scan", "random", "key"}],
    )
    scene = Scene(directives=NO_REPAIRS)
    scene.ask(0, "SET gone v")
    write_without(scene, 2, "DEL gone", "SET a v", "SADD b v", "SET c v")
    assert_listed(scene, ["a", "b", "c"], nodes=(2,))
    assert scan(scene, 2, "TYPE set") == [b"b"]


@pytest.mark.slow
def test_equal_counts_do_not_hide_that_replicas_lack_different_keys() -> None:
    scene = Scene(directives=NO_REPAIRS)
    for unreachable in range(3):
        write_without(scene, unreachable, f"SET {{tag}}{unreachable} v")
    assert_listed(scene, ["{tag}0", "{tag}1", "{tag}2"])


@pytest.mark.slow
def test_the_newest_type_and_expiry_count() -> None:
    scene = Scene(directives=NO_REPAIRS)
    scene.ask(
        0,
        "SADD emptied a",
        "RPUSH retyped a",
        "SET expired v",
        "HSET ended a 1",
        "SET kept v PX 3000",
        "SADD halves a b",
    )
    write_without(scene, 2, "SREM emptied a", "SET retyped v", "PEXPIRE expired 1", "PEXPIRE ended 1", "PERSIST kept")
    assert_listed(scene, ["retyped", "kept", "halves"])
    assert [scan(scene, 2, f"TYPE {name}") for name in ("list", "string")] == [[], [b"kept", b"retyped"]]


def test_a_set_is_not_listed_of_which_each_replica_has_another_removed_member() -> None:
    scene = Scene(nodes=2, directives={**NO_REPAIRS, "read-quorum": "one", "write-quorum": "one"})
    scene.ask(0, "SADD s a b")
    scene.cut(*both_ways(0, 1), breaks=True)
    scene.run(6.0)
    assert scene.ask(0, "SREM s a") + scene.ask(1, "SREM s b") == [1, 1]
    scene.mend(*both_ways(0, 1), breaks=True)
    scene.wait_for_rest()
    scene.run(1.5)
    assert scene.ask(0, "KEYS *", "RESPKV QUORUM R 2", "KEYS *") == [[b"s"], b"OK", []]


@pytest.mark.slow
def test_randomkey_finds_the_only_key_among_deleted_ones() -> None:
    scene = Scene(directives=NO_REPAIRS)
    scene.ask(0, *(f"SET k{number} v" for number in range(400)))
    write_without(scene, 2, f"DEL {' '.join(f'k{number}' for number in range(400))}", "SET only v")
    assert scene.ask(2, "RANDOMKEY", "DEL only", "RANDOMKEY") == [b"only", 1, None]


@pytest.mark.slow
def test_with_scope_primary_the_shares_add_up_and_flushall_finds_all_keys() -> None:
    scene = Scene(directives={**NO_REPAIRS, "scan-scope": "primary"})
    names = let_all_replicas_differ(scene)
    shares = [keys_on(scene, index) for index in range(3)]
    assert sorted(key.decode() for share in shares for key in share) == sorted(names)
    assert [scene.ask(index, "DBSIZE")[0] for index in range(3)] == list(map(len, shares))
    assert [scene.ask(index, "FLUSHALL")[0] for index in range(3)] == [b"OK"] * 3
    assert scene.ask(0, f"EXISTS {' '.join(names)}") == [0]


@pytest.mark.slow
def test_without_a_read_quorum_they_fail_like_get() -> None:
    scene = Scene()
    scene.ask(0, "SET k v")
    for index in (1, 2):
        scene.process(index).kill()
    scene.run(3.0)
    commands = ["GET k", "KEYS *", "SCAN 0 COUNT 100", "DBSIZE", "RANDOMKEY"]
    assert set(map(str, scene.ask(0, *commands))) == {"NOQUORUM read needs 2 replicas, 1 can answer; nothing was done"}
    assert scene.ask(0, "RESPKV QUORUM R 1", *commands) == [b"OK", b"v", [b"k"], [b"0", [b"k"]], 1, b"k"]


@pytest.mark.slow
@pytest.mark.sources
def test_fallbacks_answer_for_replicas_that_are_down() -> None:
    """The only live replica was away, and fallbacks have acknowledged the write."""
    scene = Scene(nodes=5, directives={"anti-entropy-interval": "0", "read-repair": "off"})
    first, *others = scene.world.primaries(b"k")
    fallbacks = tuple(
        process.index for process in scene.world.processes if process is not first and process not in others
    )
    for process in (first, *others):
        process.kill()
    scene.run(3.0)
    assert scene.ask(fallbacks[0], "SET k v") == [b"OK"]
    for index in fallbacks:
        scene.node(index).handoff._owners = list
    first.start()
    scene.run(3.0)
    assert scene.ask(first.index, "GET k") == [b"v"]
    assert_listed(scene, ["k"], nodes=(first.index, *fallbacks))


@pytest.mark.slow
def test_dbsize_reads_no_keys_on_a_healthy_cluster_under_load(monkeypatch: pytest.MonkeyPatch) -> None:
    def write(step: int) -> None:
        scene.send(step % 3, *(f"SET new{step}:{number} v" for number in range(10)))

    scene = Scene(delay_s=(0.001, 0.01))
    scene.ask(0, *(f"SET k{number} v" for number in range(3000)))
    scene.run(5.0)
    monkeypatch.delattr(listings, "merged")
    for step in range(200):
        scene.world.schedule.after(0.001 * step, write, step)
    sizes = [cast("int", scene.ask(index % 3, "DBSIZE")[0]) for index in range(4)]
    assert 3000 <= sizes[0] < sizes[-1] <= 5000
    scene.run(1.0)
    assert scene.ask(0, "DBSIZE") == [5000]


@pytest.mark.slow
@pytest.mark.parametrize("limit", [{"max-hint-window": "1"}, {"max-hints-size": "1"}])
def test_status_names_a_replica_that_has_missed_writes_until_it_is_repaired(limit: dict[str, str]) -> None:
    def behind(index: int) -> list[bool]:
        return [node["behind"] for node in json.loads(cast("bytes", scene.ask(index, "RESPKV STATUS")[0]))["nodes"]]

    scene = Scene(directives={"anti-entropy-interval": "0", **limit})
    assert behind(0) == [False] * 3
    write_without(scene, 2, "SET k v")
    assert behind(0) == behind(2) == [False, False, True]
    scene.ask(0, "RESPKV REPAIR")
    scene.wait_until(lambda: behind(0) == behind(2) == [False] * 3)
    assert scene.differences() == []
