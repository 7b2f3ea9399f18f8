"""A node that was paused or cut off undoes no newer write, and closes no client without need."""

from __future__ import annotations

import pytest

from respkv.cluster.detector import BUSY_MAX_S
from respkv.config.ports import STANDALONE
from respkv.node import turns
from respkv.simulation.clients import Reader
from respkv.simulation.gray.waking_scenario import waking_scenario
from respkv.simulation.overload import Overload
from respkv.simulation.verdict import play
from respkv.storage import store_loading
from tests.simulation.ballot_scene import DATABASE, BallotScene
from tests.simulation.scene import Scene, both_ways

DELAY_S = 0.01
TRANSACTION = ["MULTI", "GETSET {} older", "GET other", "SET {} old", "EXEC"]


def new_scene(**directives):
    """Messages take long enough for a test to stop a node between two of them."""
    named = {name.replace("_", "-"): text for name, text in directives.items()}
    return Scene(directives={"sloppy-quorum": "no", **named}, delay_s=(DELAY_S, DELAY_S), look_s=0.02)


def hang_up(client):
    client.process.end_channel(client.incarnation, client.client_id)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("gap", "seconds", "nodes"),
    [
        ("pause", 1.5, 3),
        ("pause-after-reading", 0.45, 3),
        ("pause-before-sending", 3.0, 3),
        ("machine-pause", 3.0, 3),
        ("dropped-packets", 6.0, 3),
        ("long-turn", 6.0, 3),
        ("dead-peers", 6.0, 3),
        ("pause", 6.0, 2),
        ("pause", 6.0, 1),
    ],
)
def test_only_stale_commands_are_dropped(gap, seconds, nodes):
    assert not play(waking_scenario(gap, seconds, nodes=nodes)).violations


@pytest.mark.slow
def test_a_long_gossip_interval_is_no_gap_nor_is_its_end():
    scene = new_scene()
    idle = [scene.send(index, "PING") for index in range(3)]
    for interval_ms in (20_000, 200):
        assert scene.ask(0, f"CONFIG SET gossip-interval {interval_ms}") == [b"OK"]
        scene.run(9.0)
    assert all(client.is_open for client in idle)
    assert all(node.coordinator.turn.woke_at < 0 for _, node in scene.world.nodes())


@pytest.mark.slow
def test_overload_closes_no_client():
    scene = new_scene(request_timeout="100")
    idle = [scene.send(index, "PING") for index in range(3)]
    for process in scene.world.processes:
        process.set_overload(Overload(gap_s=0.2))
    scene.run(12.0)
    assert all(client.is_open for client in idle)


@pytest.mark.slow
@pytest.mark.parametrize(("work_s", "pause_s"), [(BUSY_MAX_S + 3.0, 0.0), (4.0, 3.0)])
def test_heartbeats_do_not_hide_a_gap_in_which_the_node_was_replaced(work_s, pause_s):
    scene = new_scene()
    idle = scene.send(0, "PING")
    scene.process(0).work(work_s, sends_busy=True)
    scene.run(0.5)
    scene.process(0).stop(pause_s)
    scene.run(work_s)
    assert not idle.is_open


@pytest.mark.slow
def test_a_node_that_is_cut_off_closes_its_silent_clients_once():
    scene = new_scene()
    idle, active, subscriber = [scene.send(0, line) for line in ("PING", "PING", "SUBSCRIBE news")]
    scene.run(0.1)
    scene.cut(*both_ways(0, 1, 2))
    for _ in range(6):
        active.send([[b"PING"]])
        subscriber.send([[b"PING"]])
        scene.run(0.5)
    later = scene.send(0, "PING")
    scene.run(6.0)
    assert [client.is_open for client in (idle, subscriber, active, later)] == [False, False, True, True]
    assert b"respkv_clients_closed_as_stale:2\r\n" in scene.ask(0, "INFO respkv")[0]
    scene.process(0).stop(3.0)
    scene.run(3.1)
    assert not later.is_open


@pytest.mark.slow
def test_a_tls_handshake_from_before_a_long_gap_opens_no_client():
    scene = new_scene()
    scene.process(0).stop(3.0)
    scene.run(3.2)
    for client_id, handshake_s in (900, 3.3), (901, 0.1):
        scene.process(0).deliver(turns.ClientOpened(client_id, "127.0.0.1:1", "127.0.0.1:7000", (), handshake_s))
    scene.run(0.01)
    assert list(scene.node(0).clients) == [901]


@pytest.mark.slow
@pytest.mark.parametrize("has_begun", [False, True])
def test_a_woken_leader_drops_a_command_that_its_peer_has_given_up(has_begun):
    """The command is still unread, or it waits for its version check."""
    scene = new_scene()
    key = scene.key_of(primary=0)
    assert scene.ask(1, f"HSET {key} f first") == [1]
    scene.run(0.1)
    old = scene.send(1, f"HSET {key} f old")
    scene.run((1.5 if has_begun else 0.5) * DELAY_S)
    scene.process(0).stop(5.0)
    scene.wait_until(lambda: not old.waiting, step_s=0.005)
    assert str(old.replies[0]).startswith("TIMEOUT")
    assert scene.ask(1, f"HSET {key} f new") == [0]
    scene.process(0).go_on()
    scene.run(1.0)
    assert scene.ask(1, f"HGET {key} f") == [b"new"]


@pytest.mark.slow
def test_workers_go_on_after_a_pause_that_is_just_long_enough_for_a_failover():
    scene = new_scene()
    key = scene.key_of(primary=0)
    assert scene.ask(1, f"RPUSH {key} a b") == [2]
    scene.process(0).stop(0.92)
    worker = scene.send(1, f"BLPOP {key} 30", f"BLPOP {key} 30")
    scene.run(2.0)
    assert worker.replies == [[key.encode(), b"a"], [key.encode(), b"b"]]


@pytest.mark.slow
@pytest.mark.parametrize(("line", "is_killed"), [("LPOP k", False), ("LPOP k", True), ("BLPOP k 0", False)])
def test_a_command_that_was_about_to_be_forwarded_does_not_run_after_a_long_gap(line, is_killed):
    scene = BallotScene(look_s=0.02)
    leader, _, victim = scene.replicas
    assert scene.call(victim, "RPUSH k job") == 1
    client, process = scene.begin(victim), scene.process(victim)
    scene.rest()
    process.stop_in_next_turn(3.0, is_before_sending=True)
    process.client_data(client.incarnation, client.client_id, f"{line}\r\n".encode())
    if is_killed:
        process.close_channel(client.incarnation, client.client_id)
    scene.run(7.0)
    assert scene.call(leader, "LLEN k") == 1


@pytest.mark.slow
@pytest.mark.parametrize("lines", [TRANSACTION, ["FLUSHALL"]])
def test_a_command_of_several_steps_ends_at_a_gap(lines):
    """With regions, a flush asks all nodes before it takes its stamp."""
    scene = Scene(regions="eu eu eu us", delay_s=(DELAY_S, DELAY_S), look_s=0.02)
    key = scene.key_of(primary=1)
    assert scene.ask(0, f"INCR {key}") == [1]
    client = scene.send(0, *[line.format(key) for line in lines])
    scene.run(DELAY_S / 2)
    scene.process(0).stop(0.9)
    scene.run(0.3)
    hang_up(client)
    assert scene.ask(1, f"SET {key} new") == [b"OK"]
    scene.run(2.0)
    assert scene.ask(1, f"GET {key}") == [b"new"]


@pytest.mark.slow
@pytest.mark.parametrize(("waited_s", "value"), [(0.01, b"1"), (0.2, None)])
def test_a_healthy_node_retries_unless_its_client_gave_up(waited_s, value):
    scene = BallotScene(look_s=0.02)
    leader, _, healthy = scene.replicas
    scene.process(leader).kill(power_lost=True)
    client = scene.begin(healthy, "INCR k")
    scene.run(waited_s)
    hang_up(client)
    scene.run(2.0)
    assert scene.call(healthy, "GET k") == value


def give_up_in_late_rpc(line, *, database, other_database):
    """Delay an RPC of two clients. One gives up on a line and writes elsewhere.

    Returns the reply of the other one, and the final value.
    """
    scene = BallotScene(directives={"request-timeout": "3000"}, look_s=0.02)  # The delay causes no failover.
    leader, lossy, healthy = scene.replicas
    key = next(f"k{n}" for n in range(100) if scene.world.primaries(b"k%d" % n)[0].index == leader)
    impatient, patient = [scene.send(lossy, f"SELECT {each}") for each in (database, other_database)]
    scene.run(0.1)
    scene.cut((lossy, leader))
    scene.process(lossy).stop(0.02)  # So both commands arrive in one turn.
    impatient.send([line.format(key).encode().split()])
    patient.send([[b"HINCRBY", key.encode(), b"n", b"1"]])
    scene.run(0.2)
    hang_up(impatient)
    assert scene.ask(healthy, f"SELECT {database}", f"HSET {key} f new") == [b"OK", 1]
    scene.run(0.25)
    scene.mend((lossy, leader))
    scene.run(1.0)
    return patient.replies[1], scene.ask(healthy, f"HGET {key} f")[0]


@pytest.mark.slow
def test_a_stale_command_does_not_run_with_awaited_ones_of_its_rpc():
    assert give_up_in_late_rpc("HSET {} f old", database=DATABASE, other_database=DATABASE) == (1, b"new")


@pytest.mark.slow
@pytest.mark.parametrize(("line", "database"), [("HSET {} f old", 0), ("HGET {} f", DATABASE)])
def test_other_stale_commands_do_not_fail_an_eventually_consistent_write_of_their_rpc(line, database):
    assert give_up_in_late_rpc(line, database=database, other_database=0)[0] == 1


@pytest.mark.slow
@pytest.mark.parametrize(("waited_s", "is_seen"), [(0.5, True), (1.2, True), (3.5, False)])
def test_a_client_that_gives_up_on_a_hung_disk_is_stale(waited_s, is_seen):
    """It hangs up before the verdict, or after it, or behind a proxy."""
    scene = Scene(directives={"maxmemory": "2000"}, memtable_bytes=1 << 9, look_s=0.02)
    for number in range(80):
        assert scene.ask(0, f"SET k{number} first") == [b"OK"]
    scene.run(2.0)
    scene.process(0).disk.stall_loads()
    cold = [number for number in range(80) if store_loading.cold(scene.node(0).store, [b"k%d" % number])]
    first, second, third = [f"k{number}" for number in cold[:3]]
    scene.send(0, f"GET {third}")
    scene.run(2.0)
    clients = [scene.send(0, f"SET {first} old"), scene.send(0, f"GET {second}", f"SET {second} old")]
    scene.run(waited_s)
    for client in clients if is_seen else ():
        hang_up(client)
    assert scene.ask(1, f"MSET {first} new {second} new") == [b"OK"]
    scene.run(1.0)
    scene.process(0).disk.resume_loads()
    scene.run(1.0)
    assert scene.ask(1, f"MGET {first} {second}") == [[b"new", b"new"]]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cpu_s", "stays_open", "share"), [(3.0, True, 1.0), (0.1, False, 1.0), (0.1, True, 0.03), (0.01, False, 0.002)]
)
def test_a_long_call_without_heartbeats_is_told_from_a_pause_by_its_cpu_time(cpu_s, stays_open, share):
    """`share` is how much of a core the node can get."""
    scene = new_scene()
    idle, process = scene.send(0, "PING"), scene.process(0)
    process.work(4.0, sends_busy=False)
    scene.run(3.99)
    now = scene.world.schedule.now + process.monotonic_offset
    scene.node(0).gaps.note_work(now, cpu_s=cpu_s, measure_share=lambda: share)
    scene.run(1.0)
    assert idle.is_open == stays_open


@pytest.mark.slow
def test_a_frame_that_is_handled_at_the_end_of_a_long_turn_begins_no_silence():
    scene = new_scene()
    idle = scene.send(0, "PING")
    scene.process(0).work(4.0, sends_busy=True)
    scene.run(3.99)
    scene.node(0).gaps.note_peer()
    scene.run(1.0)
    assert idle.is_open


@pytest.mark.slow
def test_a_starved_call_that_ends_just_before_a_long_gap_is_no_pause():
    """The node loses its CPU again between reading its CPU time and beginning the next turn."""
    scene = new_scene()
    idle, process = scene.send(0, "PING"), scene.process(0)
    process.work(2.6, sends_busy=False)
    gaps, began = scene.node(0).gaps, scene.node(0).coordinator.turn.now
    scene.run(2.2)
    gaps.note_work(began + 2.2, cpu_s=0.1, measure_share=lambda: 0.05)
    scene.run(1.0)
    assert idle.is_open


@pytest.mark.slow
def test_a_client_that_wants_no_replies_never_gives_up():
    scene = new_scene()
    client = scene.send(0, "CLIENT REPLY OFF")
    scene.run(0.1)
    scene.process(0).stop(1.0)
    client.send([[b"SET", b"k", b"v"]])
    scene.run(0.5)
    hang_up(client)
    scene.run(1.0)
    assert scene.ask(1, "GET k") == [b"v"]


@pytest.mark.slow
def test_a_lone_node_closes_standalone_clients_after_an_error():
    scene = new_scene(standalone_port="6379")
    scene.cut(*both_ways(0, 1, 2))
    scene.run(6.0)
    failed, served, plain = [Reader(scene.world, scene.process(0), kind=kind) for kind in (STANDALONE, STANDALONE, "")]
    for client in failed, plain:
        assert str(client.ask([b"INCR", b"k"])[0]).startswith("NOQUORUM")
    assert served.ask([b"PING"]) == [b"PONG"]
    assert [client.is_open for client in (failed, served, plain)] == [False, True, True]
    scene.mend(*both_ways(0, 1, 2))
    scene.process(2).kill()
    scene.run(6.0)
    assert scene.ask(1, "CONFIG SET write-quorum all") == [b"OK"]
    assert str(served.ask([b"SET", b"k", b"1"])[0]).startswith("NOQUORUM")
    assert served.ask([b"PING"]) == [b"PONG"]
