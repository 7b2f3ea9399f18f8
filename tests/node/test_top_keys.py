"""RESPKV HOT and RESPKV LARGE in simulated clusters."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from respkv.commands.cluster.top_reports import COUNT_MAX, Hot, Large
from respkv.keyspace.heat import REQUESTS_MAX
from respkv.simulation.clients import Reader
from respkv.simulation.long_scripts import ticking_clock
from respkv.storage.large_keys import GROUP_KEYS_MAX
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow


def reader_of(scene: Scene, index: int = 0, *, user: str = "") -> Reader:
    reader = Reader(scene.world, scene.process(index))
    if user:
        assert reader.ask([b"AUTH", user.encode(), b"secret"]) == [b"OK"]
    return reader


def add_user(scene: Scene, name: str, rules: str) -> None:
    assert scene.ask(0, f"ACL SETUSER {name} on >secret +@all -@dangerous {rules}") == [b"OK"]
    scene.wait_for_one_config()


def hot(scene: Scene, load: Callable[[], object], options: str = "", *, user: str = "") -> Hot:
    reader = reader_of(scene, user=user)
    reader.send([f"RESPKV HOT SECONDS 2 COUNT 50 {options}".encode().split()])
    scene.run(0.1)
    load()
    scene.wait_until(lambda: not reader.waiting, step_s=0.1)
    return msgspec.json.decode(reader.replies[-1], type=Hot)


def counts_in(report: Hot) -> dict[str, tuple[int, int]]:
    return {each.key: (round(2 * each.reads_per_s), round(2 * each.writes_per_s)) for each in report.keys}


def large(scene: Scene, options: str = "", *, user: str = "", index: int = 0) -> Large:
    (reply,) = reader_of(scene, index, user=user).ask(f"RESPKV LARGE {options}".encode().split())
    return msgspec.json.decode(reply, type=Large)


def names(scene: Scene, options: str = "", *, user: str = "") -> list[str]:
    return [each.key for each in large(scene, options, user=user).by_bytes]


def members(count: int) -> str:
    return " ".join(f"m{number}" for number in range(count))


WAYS = {
    "GET missing; GET missing": {"missing": (2, 0)},
    "SET plain 1; SET plain 2 EX 100; SETEX plain 100 3; SET plain 4 NX; GET plain": {"plain": (1, 4)},
    "MSET a 1 b 2; MGET a b; MGET a a; DEL a b": {"a": (2, 2), "b": (1, 2)},
    "INCR joined; INCR joined; INCR joined; TTL joined": {"joined": (1, 3)},
    "MULTI; INCR {t}1; GET {t}2; EXEC": {"{t}1": (0, 1), "{t}2": (1, 0)},
    "MULTI; INCR apart1; GET apart2; SET apart3 1; EXEC": {"apart1": (0, 1), "apart2": (1, 0), "apart3": (0, 1)},
    "MULTI; INCR discarded; DISCARD; PUBLISH channel 1; SPUBLISH channel 1": {},
    "SADD source 1; SUNIONSTORE target source": {"source": (1, 1), "target": (0, 1)},
    "EVAL redis.call('incr',KEYS[1]);redis.call('incr',KEYS[1]);redis.call('get','{s}found') 1 {s}": {
        "{s}": (0, 2),
        "{s}found": (1, 0),
    },
    "EVAL_RO return(redis.call('get',KEYS[1])) 1 looked": {"looked": (1, 0)},
    "MULTI; EVAL return(redis.call('incr',KEYS[1])) 1 inner; EXEC": {"inner": (0, 1)},
    "BLPOP queue 0.02; RPUSH queue 1; BLPOP queue 0": {"queue": (0, 3)},
}


@pytest.mark.parametrize(("database", "settings"), [(0, ""), (0, "read-quorum 1 write-quorum 1"), (1, ""), (2, "")])
def test_each_command_counts_once_on_every_way(database: int, settings: str) -> None:
    scene = Scene(nodes=3)
    if database == 2:
        settings = "db2-consistency linearizable"
    if settings:
        assert scene.ask(0, f"CONFIG SET {settings}") == [b"OK"]
        scene.wait_for_rest()
        scene.wait_for_one_config()

    def load() -> None:
        for index in range(3):
            for lines in WAYS:
                scene.ask(index, f"SELECT {database}", *lines.split("; "))

    report = hot(scene, load)
    expected = {key: (3 * reads, 3 * writes) for each in WAYS.values() for key, (reads, writes) in each.items()}
    assert counts_in(report) == expected
    assert {each.database for each in report.keys} == {database}
    assert not report.is_partial
    assert not any(node.heat.sketches for _, node in scene.world.nodes())


def test_a_long_script_counts_once_although_it_runs_twice() -> None:
    scene = Scene(nodes=3)
    for _, node in scene.world.nodes():
        node.scripts.clock = ticking_clock()
    script = b"for _ = 1, 80 do redis.call('INCR', KEYS[1]) end"
    report = hot(scene, lambda: reader_of(scene, 1).ask([b"EVAL", script, b"1", b"counter"]))
    # A node divides by the time for which it has really counted, and the thread can prolong that.
    assert [(each.key, 2 * each.writes_per_s) for each in report.keys] == [("counter", pytest.approx(80, rel=0.04))]
    assert scene.ask(0, "GET counter") == [b"80"]


def test_replies_name_the_nodes_of_a_key_and_can_be_limited_to_one() -> None:
    scene = Scene(nodes=4)
    held, other = scene.key_of(primary=3), scene.key_of(primary=0, without=3)
    node = scene.node(3).me
    report = hot(scene, lambda: scene.ask(1, f"SET {held} 1", f"SET {other} 1"), f"NODE {node}")
    assert [each.key for each in report.keys] == names(scene, f"NODE {node}") == [held]
    assert report.keys[0].nodes == [process.me for process in scene.world.primaries(held.encode())]
    assert names(scene, "DB 1") == []


def test_a_user_with_few_small_keys_gets_its_own_lists() -> None:
    scene = Scene(nodes=1)
    add_user(scene, "shop", "~shop:* db=0")
    add_user(scene, "second", "~* db=1")

    def load() -> None:
        scene.ask(0, *[f"SET logs:{number} {'x' * 5000}" for number in range(2 * GROUP_KEYS_MAX)])
        scene.ask(0, "SET shop:a 12", "SET shop:b 1", "SELECT 1", "SET shop:c 123", "SELECT 0")

    report = hot(scene, load, user="shop")
    assert (counts_in(report), report.total_per_s) == ({"shop:a": (0, 1), "shop:b": (0, 1)}, 1.0)
    assert names(scene, user="shop") == ["shop:a", "shop:b"]
    assert large(scene, user="shop").unlisted_bytes_max == 0
    assert names(scene, user="second") == ["shop:c"]
    assert "NOPERM" in str(reader_of(scene, user="second").ask([b"RESPKV", b"LARGE", b"DB", b"0"]))


def test_large_keys_of_each_type_leave_the_list_when_they_shrink_or_end() -> None:
    scene = Scene(nodes=3)
    scene.ask(0, f"SET text {'x' * 90_000}", f"SET brief {'x' * 80_000} PX 3000", f"HSET hash f {'x' * 70_000} g 1")
    scene.ask(1, f"SADD set {members(1000)}", f"RPUSH list {members(40)}", "ZADD zset 1 a 2 b 3 c")
    report = large(scene)
    assert [each.key for each in report.by_bytes] == ["text", "brief", "hash", "set", "list", "zset"]
    assert (report.by_bytes[0].bytes, report.by_bytes[0].elements) == (90_000, None)
    counts = [(each.type, each.elements) for each in report.by_elements]
    assert counts == [("set", 1000), ("list", 40), ("zset", 3), ("hash", 2)]
    scene.ask(2, "SET text 1", "DEL set", "LTRIM list 0 0", "PEXPIRE hash 1")
    scene.run(3.0)
    assert names(scene) == ["zset", "list", "text"]
    scene.ask(0, "FLUSHALL")
    assert names(scene) == []


def test_keys_stay_listed_when_they_leave_memory_and_after_a_restart() -> None:
    scene = Scene(nodes=1, directives={"maxmemory": "50000"}, memtable_bytes=1 << 13)
    scene.ask(0, f"SET text {'x' * 90_000}", f"SADD set {members(1500)}", f"SADD packed {members(100)}")
    scene.ask(0, "HSET timed a 1 b 2", "HEXPIRE timed 1000 FIELDS 1 a")
    before = large(scene)
    assert [(each.key, each.elements) for each in before.by_elements] == [("set", 1500), ("packed", 100), ("timed", 2)]

    def push_out() -> None:
        scene.ask(0, "SELECT 1", *[f"SET filler{number} {'x' * 1000}" for number in range(150)], "SELECT 0")
        store = scene.node(0).store
        scene.wait_until(lambda: not any(key in store.records(store.partition(key)) for key in (b"text", b"set")))

    def figures(report: Large) -> list[tuple[str, int | None, int]]:
        return [(each.key, each.elements, each.bytes // 1000) for each in report.by_bytes]

    push_out()
    assert figures(large(scene, "DB 0")) == figures(before)
    scene.process(0).terminate(restart_after_s=0.1)
    scene.run(3.0)
    scene.wait_for_rest()
    assert figures(large(scene, "DB 0")) == figures(before)
    scene.ask(0, "DEL text", "SREM set m0")
    push_out()
    assert [(each.key, each.elements) for each in large(scene, "DB 0").by_bytes[:1]] == [("set", 1499)]
    scene.ask(0, "FLUSHDB")
    assert names(scene, "DB 0") == []


def test_replies_say_which_nodes_are_missing() -> None:
    scene = Scene(nodes=3)
    scene.ask(0, "SET key 1")
    scene.process(2).kill()
    scene.wait_until(lambda: len(scene.node(0).live.usable()) == 2)
    del scene.node(1).rpc_server._handlers["hot-keys"], scene.node(1).rpc_server._handlers["large-keys"]
    gaps = {(scene.process(1).me, "it runs an earlier release"), (scene.process(2).me, "it is down")}
    report = hot(scene, lambda: scene.ask(0, "GET key"))
    assert (report.is_partial, {(gap.node, gap.reason) for gap in report.gaps}) == (True, gaps)
    assert counts_in(report) == {"key": (1, 0)}
    sizes = large(scene)
    assert (sizes.is_partial, len(sizes.gaps), len(sizes.by_bytes)) == (False, 2, 1)
    scene.node(0).store.residency.begin_startup_scan([0])
    sizes = large(scene)
    assert sizes.is_partial
    assert "still counting its keys" in sizes.gaps[-1].reason


def test_a_replica_that_has_missed_a_deletion_is_not_heard() -> None:
    scene = Scene(nodes=3)
    key = scene.key_of(primary=0)
    scene.ask(0, f"SET {key} 1")
    scene.run(0.1)
    store = scene.node(2).store
    partition, record = store.partition(key.encode()), store.get(key.encode())
    scene.ask(0, f"DEL {key}")
    scene.run(0.1)
    store.replace(partition, key.encode(), record)
    assert large(scene, index=2).by_bytes == []


def test_names_are_escaped_and_cut_and_bad_requests_are_refused() -> None:
    scene = Scene(nodes=1)
    keys = [b'\x1b[2J\xff\\x1b"\n', b"l" * 5000 + b"1", b"l" * 5000 + b"2"]
    report = hot(scene, lambda: reader_of(scene).ask(*[[b"SET", key, b"1"] for key in keys]))
    expected = [(r"\x1b[2J\xff\\x1b\"\n", False), ("l" * 512, True), ("l" * 512, True)]
    assert [(each.key, each.is_cut) for each in report.keys] == expected
    assert [(each.key, each.is_cut) for each in large(scene).by_bytes] == expected
    replies = scene.ask(
        0, "RESPKV HOT SECONDS 0", "RESPKV LARGE COUNT 51", "RESPKV LARGE SECONDS 1", "RESPKV HOT DB 16"
    )
    for reply, text in zip(replies, ("between 1 and 60", "between 1 and 50", "syntax", "out of range"), strict=True):
        assert text in str(reply)
    for _ in range(REQUESTS_MAX):
        scene.send(0, "RESPKV HOT SECONDS 5")
    scene.run(0.1)
    assert "are under way" in hot(scene, lambda: None).gaps[0].reason


@pytest.mark.parametrize("threshold_us", [0, 10_000])
def test_the_time_of_counting_is_no_slowness(threshold_us: int) -> None:
    scene = Scene(nodes=3)
    scene.ask(0, f"CONFIG SET slowlog-log-slower-than {threshold_us} latency-monitor-threshold 1000")
    hot(scene, lambda: None)
    entries, events = scene.ask(0, "SLOWLOG GET -1", "LATENCY LATEST")
    assert ([entry[3] for entry in entries if entry[3][0] == b"RESPKV"], events) == ([], [])


def test_the_most_elements_are_found_among_more_keys_than_a_report_holds() -> None:
    scene = Scene(nodes=1)
    scene.ask(0, *[f"SADD long{number} {'v' * 30_000}" for number in range(COUNT_MAX + 5)], f"SADD many {members(300)}")
    scene.run(3)
    assert large(scene).by_elements[0].key == "many"
