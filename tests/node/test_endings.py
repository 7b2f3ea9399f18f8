"""However a connection ends, a prefix of its commands has run, and a wait without a timeout does not get nil."""

from __future__ import annotations

import pytest

from respkv.engine.client import WAIT_ENDED
from respkv.node import turns
from respkv.simulation.clients import Reader
from respkv.simulation.history import Outcome
from respkv.simulation.pipelines import draw_pipelines
from respkv.simulation.verdict import play
from tests.simulation.scene import Scene
from tests.support.harness import World, packed
from tests.support.pipeline_lab import Lab

pytestmark = pytest.mark.slow

DATABASES = (0, 1, 2)
WAITS = [
    "BLPOP a 0",
    "BRPOP a b c 0",
    "BZPOPMIN z 0",
    "BLMPOP 0 1 a LEFT",
    "BLMOVE a b LEFT LEFT 0",
    "BLMOVE a {a}b LEFT LEFT 0",
    "XREAD BLOCK 0 STREAMS s $",
    "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
    "XREADGROUP GROUP g c BLOCK 0 CLAIM 100 STREAMS s >",
]


def test_simulated_clients_end_their_connections_at_any_moment():
    assert [violation for seed in range(1, 5) for violation in play(draw_pipelines(seed)).violations] == []


def half_close(client):
    client.process.end_channel(client.incarnation, client.client_id)


def reset(client):
    client.process.reset_channel(client.incarnation, client.client_id)


def written(lab, count):
    return lab.ask(lab.far, *[f"EXISTS {{t}}seen{number}" for number in range(count)])


def pairs(count):
    return [line for number in range(count) for line in ("GET {t}page", f"SET {{t}}seen{number} 1")]


@pytest.mark.parametrize("end", [half_close, reset])
def test_a_mix_that_its_leader_cuts_short_goes_on_after_the_client_has_left(end):
    lab, page = Lab(), "x" * 300_000
    lab.ask(lab.far, f"SET {{t}}page {page}")
    client = lab.begin(lab.near, "WAIT 9 300", *pairs(40))
    lab.scene.run(0.2)
    end(client)
    lab.scene.wait_until(lambda: not client.is_open, step_s=0.05)
    assert written(lab, 40) == [1] * 40
    assert client.replies[2:] == [page.encode(), b"OK"] * 40


@pytest.mark.parametrize("end", [half_close, reset])
def test_a_client_that_gives_up_while_its_mix_is_at_the_leader_loses_nothing(end):
    lab, page = Lab(), "x" * 300_000
    lab.ask(lab.near, f"SET {{t}}page {page}", "INCR {t}n")  # After this RPC, the leader has no doubt about the link.
    client = lab.begin(lab.near, *pairs(20))
    lab.pause_leader()
    lab.scene.run(0.15)
    end(client)
    lab.scene.wait_until(lambda: not client.is_open, step_s=0.05)
    assert written(lab, 20) == [1] * 20
    assert client.replies[1:] == [page.encode(), b"OK"] * 20


@pytest.mark.parametrize("end", [half_close, reset])
@pytest.mark.parametrize("first", [pairs(10), ["INCR {t}seen0", "INFO server"]], ids=["mix", "single"])
def test_nothing_begins_behind_a_failed_command_of_a_client_that_has_given_up(end, first):
    """Those commands are as late as the failed one, and could undo what the client has written since."""
    lab = Lab(**{"request-timeout": "1000"})
    lab.scene.process(lab.leader).kill(power_lost=True)
    client = lab.begin(lab.near, *first, "SET {t}seen10 1")
    lab.scene.run(0.2)
    end(client)
    lab.scene.wait_until(lambda: not client.is_open, step_s=0.05)
    assert written(lab, 11) == [0] * 11
    assert str(client.replies[1]).startswith("TIMEOUT")
    assert has_warned(lab)


def test_a_link_that_was_only_idle_has_delayed_no_command():
    """The leader asks about the first RPC after a silence, and the answer was that its client had given up."""
    lab = Lab(**{"gossip-interval": "3000"})
    for number in range(3):
        client = lab.begin(lab.near, "WAIT 9 700", f"INCR {{t}}seen{number}")
        lab.scene.run(0.2)
        half_close(client)
        assert lab.end(client)[1:] == [1]


def close_by_gap(scene, index, _):
    scene.process(index).stop(3.0)


def close_by_stop(scene, index, _):
    scene.process(index).terminate(restart_after_s=0.1)


def close_by_kill(scene, index, _):
    scene.ask(index, "CLIENT KILL USER worker")


def close_by_deleted_user(scene, *_):
    scene.ask(1, "ACL DELUSER worker")


def close_by_disconnect(scene, *_):
    scene.ask(1, "RESPKV DISCONNECT worker")


def close_after_client_waited(_scene, _index, clients):
    for client in clients:
        half_close(client)


@pytest.mark.parametrize(
    "close",
    [close_by_gap, close_by_stop, close_by_kill, close_by_deleted_user, close_by_disconnect, close_after_client_waited],
)
def test_a_waiting_client_is_closed_without_a_reply(close):
    """The clients are on each node in turn, so that some share a node with the leader of their keys."""
    scene = Scene(directives={"db2-consistency": "linearizable"}, look_s=0.02)
    for database in DATABASES:
        assert scene.ask(0, f"SELECT {database}", "XGROUP CREATE s g $ MKSTREAM") == [b"OK"] * 2
    for index in range(3):
        assert scene.ask(index, "ACL SETUSER worker on nopass +@all ~*") == [b"OK"]
        clients = [
            scene.send(index, f"SELECT {database}", "AUTH worker x", wait, "SET behind 1")
            for database in DATABASES
            for wait in WAITS
        ]
        scene.run(1.0)
        assert all(len(client.waiting) == 2 for client in clients)
        close(scene, index, clients)
        scene.run(5.0)
        scene.wait_for_rest()
        assert [str(client.history.requests[2]) for client in clients if client.is_open or _has_reply(client)] == []
    for database in DATABASES:
        assert scene.ask(0, f"SELECT {database}", "GET behind") == [b"OK", None]


def _has_reply(client):
    return client.history.requests[2].outcome is not Outcome.OPEN


@pytest.mark.parametrize("wait", WAITS)
def test_a_script_that_half_closes_at_once_gets_an_error_for_its_wait_and_loses_no_other_command(wait):
    world = World(3)
    client = world.connect(1)
    client.ask("XGROUP CREATE s g $ MKSTREAM")
    sent = packed(wait) + packed("INCR behind")
    world.arrive(1, (turns.CLIENT_DATA, client.client_id, sent), turns.ClientEnded(client.client_id))
    world.run(0.5)
    assert (client.take(), client.is_closed) == (WAIT_ENDED + b":1\r\n", True)


def test_a_wait_ends_at_a_hang_up_although_more_input_is_unread():
    lab = Lab()
    client = lab.begin(lab.near, "BLPOP a 0", "PING")
    lab.scene.run(0.5)
    client.process.deliver(turns.ClientHungUp(client.client_id, active_ago_s=0.5, closed_ago_s=0.0))
    lab.scene.run(0.1)
    assert not client.is_open


def test_malformed_input_behind_a_wait_does_not_end_it():
    world = World(3)
    client = world.connect(1)
    client.send(packed("BLPOP a 0") + b"*x\r\n")
    world.run(25.0)
    assert (client.take(), client.is_closed) == (b"", False)
    world.connect(0).ask("RPUSH a job")
    world.run(0.1)
    assert client.take() == packed("a job") + b"-ERR Protocol error: invalid multibulk length\r\n"
    assert client.is_closed


def test_clients_are_closed_even_if_all_nodes_have_paused():
    """Nobody has taken over. But the client has timed out, and its old command arrives after its newer write."""
    scene = Scene(look_s=0.02)
    old = scene.send(0, "PING")
    scene.run(0.1)
    for process in scene.world.processes:
        process.stop(5.0)
    scene.run(5.5)
    assert Reader(scene.world, scene.process(1)).ask([b"SET", b"k", b"new"]) == [b"OK"]
    old.process.client_data(old.incarnation, old.client_id, packed("SET k old"))  # TCP retransmits it.
    scene.run(0.5)
    assert scene.ask(2, "GET k") == [b"new"]


def has_warned(lab):
    return any("dropped the remaining commands of" in text for _, text in lab.scene.world.trace.lines)


@pytest.mark.parametrize("count", [1, 10, 100])
def test_the_commands_behind_a_wait_in_the_middle_of_a_script_run(count):
    lab = Lab()
    client = lab.begin(lab.near, "SET x 1", "BLPOP q 1", *["INCR n"] * count)
    lab.scene.run(0.0005)
    half_close(client)
    ok, error, *counted = lab.end(client)
    assert (ok, str(error).split()[0], counted) == (b"OK", "UNBLOCKED", list(range(1, count + 1)))


def long_script(lab, *first):
    """Send commands that take a second, and close at once."""
    client = lab.begin(lab.near, *first, *[line for n in range(20) for line in (f"RPUSH {{t}}k {n}", "WAIT 9 50")])
    lab.scene.run(0.002)
    half_close(client)
    return client


def test_a_node_that_stops_runs_the_commands_of_a_script_that_has_closed():
    lab = Lab()
    client = long_script(lab)
    lab.scene.process(lab.near).terminate(restart_after_s=60.0)
    lab.scene.wait_until(lambda: not client.is_open)
    assert (lab.ask(lab.far, "LLEN {t}k"), has_warned(lab)) == ([20], False)


def test_the_log_tells_if_the_commands_of_a_script_that_has_closed_are_dropped():
    lab = Lab()
    client = long_script(lab)
    assert lab.ask(lab.near, f"CLIENT KILL ID {client.client_id}") == [1]
    assert has_warned(lab)


def test_a_failure_leaves_no_hole_in_a_script_that_wants_no_replies():
    lab = Lab(**{"request-timeout": "1000"})
    long_script(lab, "CLIENT REPLY OFF")
    lab.scene.run(0.3)
    lab.scene.process(lab.leader).kill(power_lost=True)
    lab.scene.run(6.0)
    (pushed,) = lab.ask(lab.far, "LRANGE {t}k 0 -1")
    assert pushed == [b"%d" % number for number in range(len(pushed))]
    assert (0 < len(pushed) < 20, has_warned(lab)) == (True, True)
