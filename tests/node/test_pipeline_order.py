"""A connection's commands take effect in order within a database or a hash tag, although nodes pause for a moment."""

from __future__ import annotations

import pytest

from tests.support.pipeline_lab import PAUSE_S, Lab

SET_UNDECLARED = "EVAL return(redis.call('SET',ARGV[1],1)) 1 {t}other {t}data"
in_both = pytest.mark.parametrize("database", [1, 0])


@pytest.mark.slow
@in_both
@pytest.mark.parametrize("first", ["INCR {t}data", SET_UNDECLARED])
def test_a_set_does_not_overtake_a_write_on_the_leader(database: int, first: str) -> None:
    lab = Lab(database)
    lab.pause_leader()
    writer = lab.begin(lab.near, first, "SET {t}ready 1")
    lab.scene.run(PAUSE_S / 2)
    assert lab.ask(lab.far, "GET {t}ready") == [None] or lab.ask(lab.far, "GET {t}data") == [b"1"]
    assert lab.end(writer)[1] == b"OK"


@pytest.mark.slow
def test_the_directive_keeps_the_order_only_for_each_key() -> None:
    lab = Lab(**{"db1-pipeline-order": "key"})
    lab.pause_leader()
    writer = lab.begin(lab.near, "INCR {t}data", "SET {t}ready 1")
    lab.scene.run(PAUSE_S / 3)
    assert lab.ask(lab.far, "GET {t}ready") == [b"1"]
    assert writer.waiting


@pytest.mark.slow
@in_both
def test_a_get_sees_the_undeclared_write_of_its_own_script(database: int) -> None:
    lab = Lab(database)
    lab.pause_leader()
    assert lab.ask(lab.near, SET_UNDECLARED, "GET {t}data") == [b"OK", b"1"]


@pytest.mark.slow
@pytest.mark.parametrize(("read", "write"), [("HGET {t}flag f", "HSET {t}flag f 1"), ("GET {t}flag", "INCR {t}flag")])
def test_a_reader_that_sees_a_flag_finds_the_data(read: str, write: str) -> None:
    lab = Lab()
    if write.startswith("INCR"):
        lab.ask(lab.far, "INCRBY {t}flag 0")
    writer = lab.begin(lab.leader, "PING")
    lab.end(writer)
    lab.pause_leader()
    writer.send([line.encode().split() for line in ("MULTI", "SET {t}data 1", write, "EXEC")])
    lab.scene.run(0.01)
    assert lab.ask(lab.near, read, "GET {t}data") == [b"1", b"1"]


@pytest.mark.slow_cases
@pytest.mark.parametrize("before", [(), ("GET plain",)])
def test_a_read_waits_for_the_watch_of_its_key(before: tuple[str, ...]) -> None:
    lab = Lab(0)
    scene = lab.scene
    leader, near, far = scene.replicas("plain", "")
    scene.process(far).stop(PAUSE_S)
    scene.process(leader).stop(PAUSE_S / 2)
    reader = lab.begin(near, *before, "WATCH plain", "HGET plain f")
    scene.run(0.02)
    assert not scene.node(near).operations.rpc.awaits_replies()
    assert lab.end(reader)[-2:] == [b"OK", None]


@pytest.mark.slow
@pytest.mark.parametrize("node", ["leader", "near"])
def test_only_the_commands_behind_a_held_one_wait_with_it(node: str) -> None:
    lab = Lab()
    index = getattr(lab, node)
    lab.scene.node(lab.leader).executor.reservations.reserve(lab.prefix + b"{t}data", b"token", seconds=PAUSE_S)
    writer = lab.begin(index, "APPEND {t}data x", "INCR {t}ready", "INCR {t}ready")
    lab.scene.run(0.02)
    assert lab.ask(index, "INCR {t}unrelated") == [1]
    assert lab.ask(lab.far, "GET {t}ready") == [None]
    assert lab.end(writer) == [1, 1, 2]


@pytest.mark.slow
def test_a_mix_of_get_and_set_needs_no_leader() -> None:
    lab = Lab()
    lab.scene.process(lab.leader).stop(10.0)
    began = lab.scene.world.schedule.now
    replies = lab.ask(lab.near, "SET a 1", "GET b", "GET a", "SET b 2", "SET c 3", "GET b")
    assert replies == [b"OK", None, b"1", b"OK", b"OK", b"2"]
    assert lab.scene.world.schedule.now - began < 0.3


@pytest.mark.slow
def test_a_get_does_not_overtake_one_that_the_leader_holds() -> None:
    lab = Lab()
    lab.ask(lab.far, "INCR {t}flag")
    lab.scene.node(lab.leader).executor.reservations.reserve(lab.prefix + b"{t}flag", b"token", seconds=PAUSE_S)
    reader = lab.begin(lab.near, "GET {t}flag", "GET {t}data")
    lab.scene.run(0.02)
    lab.ask(lab.far, "SET {t}data 1")
    assert lab.end(reader) == [b"1", b"1"]


@pytest.mark.slow
@pytest.mark.parametrize("is_split", [False, True])
def test_a_set_does_not_overtake_one_that_waits_for_the_disk(*, is_split: bool) -> None:
    lab = Lab(read_s=PAUSE_S, maxmemory="100mb")
    lab.ask(lab.far, "SET ready 0")
    lab.scene.run(0.02)
    lab.scene.node(lab.near).store.residency.note_unloaded()
    writer = lab.begin(lab.near, "SET data 1", *([] if is_split else ["SET ready 1"]))
    if is_split:
        lab.scene.run(0.01)
        writer.send([[b"SET", b"ready", b"1"]])
    lab.scene.run(0.02)
    assert lab.ask(lab.far, "GET ready", "GET data") != [b"1", None]
    assert lab.end(writer) == [b"OK", b"OK"]
