"""The rules by which leaders of a linearizable database decide writes and take over.

Each scene fails with a planted bug, see `planted.SCENES`.
"""

from __future__ import annotations

import pytest

from respkv.consensus.ballots import Kind
from respkv.leader.jobs import RESTARTS_MAX
from respkv.transport import frames
from tests.simulation.ballot_scene import BallotScene

OK = b"OK"


def lock_behind_the_leader(scene: BallotScene) -> None:
    """Let the other two replicas give a lock that their former leader knows to be free."""
    a, b, c = scene.replicas
    assert scene.call(a, "GET lock") is None
    scene.lead(b, c)
    assert scene.call(b, "SET lock b NX") == OK


@pytest.mark.slow
def test_a_later_proposal_of_a_deposed_leader_loses() -> None:
    scene = BallotScene()
    a, _, c = scene.replicas
    lock_behind_the_leader(scene)
    scene.lead(a)
    assert scene.call(a, "SET lock a NX") == "TIMEOUT"
    scene.lead(c, a)
    assert scene.call(c, "GET lock") == b"b"


@pytest.mark.slow
@pytest.mark.parametrize(("line", "reply"), [("SET lock a NX", None), ("GET lock", b"b")])
def test_a_replica_refuses_a_deposed_leader(line: str, reply: object) -> None:
    scene = BallotScene()
    a, _, c = scene.replicas
    lock_behind_the_leader(scene)
    scene.lead(a, c)
    assert scene.call(a, line) == reply


@pytest.mark.slow
def test_a_leader_that_returns_asks_about_its_keys_again() -> None:
    scene = BallotScene()
    a, _, c = scene.replicas
    lock_behind_the_leader(scene)
    scene.rest()
    scene.lead(a, c)
    assert scene.call(a, "GET lock") == b"b"


@pytest.mark.slow
def test_a_write_survives_the_proposal_that_replaces_it() -> None:
    scene = BallotScene()
    a, b, c = scene.replicas
    assert [scene.call(a, "SET first v"), scene.call(a, "SET second v")] == [OK, OK]
    scene.lead(b, c)
    assert scene.call(b, "MGET first second") == [b"v", b"v"]


@pytest.mark.slow
def test_an_acknowledged_write_survives_a_power_cut_of_a_slow_disk() -> None:
    scene = BallotScene(sync_s=(0.005, 0.005), directives={"appendfsync": "no"})
    a, b, c = scene.replicas
    scene.lead(a, b)
    scene.process(b).disk.slowness = 50.0
    assert scene.call(a, "SET k v") == OK
    scene.process(a).kill()
    scene.lose_power(b)
    scene.reconnect()
    scene.run(4.0)
    assert scene.call(c, "GET k") == b"v"


@pytest.mark.slow
def test_a_write_that_only_its_proposer_holds_is_decided_before_it_is_read() -> None:
    """The proposal of the second leader has the higher ballot, but the third one does not find it."""
    scene = BallotScene()
    a, b, c = scene.replicas
    assert scene.call(a, "GET lock") is None
    scene.lead(a)
    assert scene.call(a, "SET lock a NX") == "TIMEOUT"
    scene.lead(b, c)
    assert scene.call(b, "GET lock") is None
    scene.lead(b)
    assert scene.call(b, "SET lock b NX") == "TIMEOUT"
    scene.lead(a, c)
    first = scene.call(a, "GET lock")
    scene.lead(b, c)
    assert scene.call(b, "GET lock") == first


@pytest.mark.slow
def test_a_decided_write_that_few_stores_have_survives_two_takeovers() -> None:
    scene = BallotScene(5)
    a, b, c, d, e = scene.replicas
    assert scene.call(a, "GET second") is None
    scene.lead(a, b, c)
    assert scene.call(a, "SET first v") == OK
    scene.lead(a)
    assert scene.call(a, "SET second v") == "TIMEOUT"
    scene.lead(d, a, b)
    assert scene.call(d, "GET second") == b"v"
    scene.lead(e, b, c)
    assert scene.call(e, "GET first") == b"v"


@pytest.mark.slow
def test_a_leader_with_a_slower_clock_overwrites_the_last_one() -> None:
    scene = BallotScene()
    a, b, c = scene.replicas
    scene.skew(a, 800.0)
    assert scene.call(a, "SET k old") == OK
    scene.lead(b, c)
    assert [scene.call(b, "SET k new"), scene.call(b, "GET k")] == [OK, b"new"]


@pytest.mark.slow
def test_a_read_does_not_see_half_of_a_later_leaders_write() -> None:
    """A repair brings that half while the confirmation of the ballot is on its way."""
    scene = BallotScene()
    a, b, c = scene.replicas
    assert scene.call(a, "MSET x 0 y 0") == OK
    scene.rest()
    confirmations = scene.trap(lambda message: message.target == a and message.kind == frames.RESULT)
    reading = scene.begin(a, "MGET x y")
    scene.wait_until(lambda: confirmations.caught, step_s=0.001)
    scene.lead(b, c)
    scene.trap(lambda message: message.rpc == "resign")
    assert scene.call(b, "MSET x 1 y 1") == OK
    scene.repair("x", source=b, target=a)
    confirmations.deliver()
    assert scene.end(reading) == [[b"0", b"0"]]


@pytest.mark.slow
def test_nothing_builds_on_a_write_that_has_timed_out() -> None:
    scene = BallotScene()
    a, b, c = scene.replicas
    assert scene.call(a, "GET k") is None
    scene.lead(a)
    assert scene.call(a, "SET k v") == "TIMEOUT"
    scene.lead(a, c)
    assert scene.call(a, "GET k") == b"v"
    scene.lead(b, c)
    assert scene.call(b, "GET k") == b"v"


@pytest.mark.slow
def test_a_proposal_that_no_other_replica_has_got_may_take_effect() -> None:
    scene = BallotScene()
    a, b, _ = scene.replicas
    assert scene.call(a, "GET k") is None
    scene.lead(a)
    reply = scene.call(a, "SET k v")
    scene.lead(a, b)
    assert (reply, scene.call(a, "GET k")) == ("TIMEOUT", b"v")


@pytest.mark.slow
def test_a_write_of_several_keys_takes_effect_whole() -> None:
    scene = BallotScene()
    a, b, c = scene.replicas
    lost = scene.trap(lambda message: message.proposes("y"))
    assert scene.end(scene.begin(a, "MULTI", "INCR x", "SET y 1", "EXEC"))[-1] == "TIMEOUT"
    scene.lead(b, c)
    lost.remove()
    assert scene.call(b, "MGET x y") == [None, None]


@pytest.mark.slow
def test_an_expired_key_does_not_return_with_a_slower_clock() -> None:
    scene = BallotScene(directives={"request-timeout": "200"})
    a, b, c = scene.replicas
    assert scene.call(a, "SET lock v PX 800") == OK
    scene.skew(a, 900.0)
    assert scene.call(a, "GET lock") is None
    scene.lead(b, c)
    assert scene.call(b, "GET lock") is None


@pytest.mark.slow
def test_a_deposed_leader_does_not_say_that_a_list_has_stayed_empty() -> None:
    scene = BallotScene()
    a, b, c = scene.replicas
    popping = scene.begin(a, "BLPOP jobs 2")
    scene.run(0.1)
    scene.lead(b, c)
    assert scene.call(b, "RPUSH jobs job") == 1
    assert popping.waiting
    assert scene.end(popping) == ["NOQUORUM"]


@pytest.mark.slow
def test_flushall_leaves_the_promises() -> None:
    scene = BallotScene()
    a, b, c = scene.replicas
    assert scene.call(a, "GET lock") is None
    scene.lead(b, c)
    assert scene.call(b, "GET lock") is None
    ballots = scene.trap(lambda message: message.target == a and message.rpc == "ballot")
    scene.lead(b, a, c)
    scene.follow(a, a)
    assert scene.call(b, "FLUSHALL") == OK
    scene.lead(b, c)
    assert scene.call(b, "SET lock b NX") == OK
    ballots.remove()
    scene.lead(a, c)
    assert scene.call(a, "SET lock a NX") in {"TIMEOUT", None}


# --- The shortcuts of available databases.


def test_a_plain_get_sees_a_write_that_is_in_one_store_only() -> None:
    scene = BallotScene()
    a, b, c = scene.replicas
    assert scene.call(a, "APPEND k v") == 1
    scene.lead(b, c)
    assert scene.call(b, "GET k") == b"v"


@pytest.mark.slow
@pytest.mark.parametrize("line", ["SET k new", "MSET k new other new"])
def test_a_blind_write_goes_through_the_leader(line: str) -> None:
    scene = BallotScene()
    a, b, _ = scene.replicas
    assert scene.call(a, "APPEND k old") == 3
    scene.trap(lambda message: message.target == a and message.kind in {frames.WRITE, frames.REPAIR})
    assert scene.call(b, line) == OK
    assert scene.call(a, "GETRANGE k 0 -1") == b"new"


def test_a_single_replica_syncs_before_it_replies() -> None:
    scene = BallotScene(1, directives={"appendfsync": "no"})
    assert scene.call(0, "INCR n") == 1
    scene.lose_power(0)
    scene.wait_for_rest()
    assert scene.call(0, "INCR n") == 2


@pytest.mark.slow
def test_an_equal_forwarded_version_does_not_confirm_a_deposed_leader() -> None:
    """The sender has the write in its proposal only."""
    scene = BallotScene()
    a, _, c = scene.replicas
    lock_behind_the_leader(scene)
    scene.lead(a, c)
    # The leader trusts only senders that have just answered it.
    assert scene.ask(a, "SET other v") == [OK]
    assert scene.call(c, "GET lock") == b"b"


@pytest.mark.slow
def test_a_blind_write_does_nothing_if_no_majority_answers_about_its_key() -> None:
    scene = BallotScene()
    a, b, c = scene.replicas
    scene.lead(a)
    reply = scene.call(a, "SET k v")
    assert (reply, scene.held(a, "k")) == ("NOQUORUM", b"")
    scene.lead(a, b, c)
    assert scene.call(a, "GET k") is None


@pytest.mark.slow
def test_a_script_sees_no_key_that_a_majority_was_not_asked_about() -> None:
    """It follows more links than a script may restart in an available database."""
    scene = BallotScene(directives={"request-timeout": "5000"})
    a, b, c = scene.replicas
    count = RESTARTS_MAX + 3
    scene.lead(a, b)
    assert scene.call(a, "MSET " + " ".join(f"{number} {number + 1}" for number in range(count))) == OK
    scene.rest()
    scene.lead(c, b)
    script = b"local key = KEYS[1] while redis.call('get', key) do key = redis.call('get', key) end return key"
    reader = scene.begin(c)
    reader.send([[b"EVAL", script, b"1", b"0"]])
    assert scene.end(reader) == [b"%d" % count]


# --- The order of one connection.


@pytest.mark.slow
@pytest.mark.parametrize("newest_format", [8, 9])
def test_a_read_that_is_tried_again_does_not_see_a_later_write_of_its_connection(newest_format: int) -> None:
    scene = BallotScene(first_format=newest_format, newest_format=newest_format)
    a, _, _ = scene.replicas
    assert scene.call(a, "SET k old") == OK
    scene.rest()
    lost = scene.trap(lambda message: message.asks(Kind.PROPOSE))
    pipeline = scene.begin(a, "GET k", "SET k new")
    scene.run(0.5)
    lost.remove()
    assert scene.end(pipeline) == ([b"old", OK] if newest_format == 9 else ["NOQUORUM", "TIMEOUT"])


@pytest.mark.slow
def test_a_command_does_not_overtake_one_that_waits_at_the_former_leader() -> None:
    scene = BallotScene()
    a, b, c = scene.replicas
    lost = scene.trap(lambda message: message.source == a and message.kind == frames.COMPARE)
    pipeline = scene.begin(c, "RPUSH list first")
    scene.wait_until(lambda: lost.caught, step_s=0.001)
    scene.follow(b, a, b)
    pipeline.send([[b"RPUSH", b"list", b"second"]])
    assert scene.end(pipeline) == [1, 2]
