"""The keys of a long script become free when nobody can release them, and commands do not wait for them for ever."""

from __future__ import annotations

import math
import random
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

import pytest

from respkv.leader.reservations import Reservations
from respkv.node import turns
from respkv.simulation.clients import Reader
from respkv.simulation.long_scripts import ticking_clock
from respkv.simulation.process import Process
from respkv.transport.turn import Turn
from tests.simulation.scene import Scene

LONG = b"for _ = 1, 300 do redis.call('PING') end return redis.call('INCR', KEYS[1])"


def send_long_script(scene: Scene, *, node: int, before: str = "") -> tuple[str, Reader]:
    """Send a script for a key that n0 leads, perhaps behind another command on that key."""
    scene.node(0).scripts.clock = ticking_clock()
    key, reader = scene.key_of(primary=0), Reader(scene.world, scene.process(node))
    first = [[before.encode(), key.encode()]] if before else []
    reader.send([*first, [b"EVAL", LONG, b"1", key.encode()]])
    return key, reader


def run_until(scene: Scene, condition: Callable[[], object]) -> None:
    scene.wait_until(condition, within_s=5.0, step_s=0.00002)


@pytest.fixture
def endless_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    def never_run(_process: Process, _departures: turns.Departures) -> None:
        pass

    monkeypatch.setattr(Process, "_run_threads", never_run)


@pytest.mark.slow
def test_keys_are_free_once_the_batch_of_a_long_script_has_failed() -> None:
    """The error replaces the reply that has the token."""
    scene = Scene(nodes=3)
    key, reader = send_long_script(scene, node=0, before="INCR")
    run_until(scene, lambda: scene.node(0).executor.reservations.reserved)
    scene.cut((1, 0), (2, 0))
    scene.wait_until(lambda: not reader.waiting, step_s=0.01)
    assert "TIMEOUT" in str(reader.replies[1])
    scene.mend((1, 0), (2, 0))
    scene.run(0.5)
    assert scene.ask(0, f"GETDEL {key}") == [b"1"]


@pytest.mark.slow
def test_keys_are_free_if_the_token_does_not_arrive() -> None:
    scene = Scene(nodes=3)
    key, _ = send_long_script(scene, node=1)
    run_until(scene, lambda: scene.node(0).executor.reservations.reserved)
    scene.cut((0, 1), (1, 0))
    scene.run(3.0)
    replies, seconds = scene.timed(0, f"INCR {key}")
    assert replies == [1]
    assert seconds < 0.5


@pytest.mark.slow
@pytest.mark.usefixtures("endless_threads")
def test_keys_are_free_once_the_process_of_the_script_has_ended() -> None:
    scene = Scene(nodes=3)
    key, _ = send_long_script(scene, node=1)
    scene.run(1.0)
    assert "BUSY" in str(scene.ask(0, f"INCR {key}"))
    scene.process(1).kill()
    scene.run(0.5)
    assert scene.ask(0, f"INCR {key}") == [1]


@pytest.mark.slow
@pytest.mark.usefixtures("endless_threads")
def test_a_command_on_a_reserved_key_fails_when_its_time_is_up() -> None:
    scene = Scene(nodes=3)
    key, _ = send_long_script(scene, node=1)
    scene.run(0.1)
    scene.process(1).work(3.0, sends_busy=True)
    (reply,), seconds = scene.timed(0, f"INCR {key}")
    assert "TIMEOUT another command or a script has reserved the key for too long; nothing was done" in str(reply)
    assert 2.0 <= seconds < 2.2


def count_lines(action: Callable[[], object]) -> int:
    """Return how many lines of `leader.reservations` an action runs."""
    count, former = 0, sys.gettrace()

    def trace(_frame: FrameType, _event: str, _argument: object) -> Any:
        nonlocal count
        count += 1
        return trace

    sys.settrace(lambda frame, *_: trace if frame.f_globals.get("__name__") == Reservations.__module__ else None)
    try:
        action()
    finally:
        sys.settrace(former)
    return count


@pytest.mark.slow
@pytest.mark.sources
def test_other_commands_do_not_visit_the_reservations_of_a_long_script() -> None:
    scene = Scene(nodes=3)
    key, reservations = scene.key_of(primary=0), scene.node(0).executor.reservations
    reservations.isolate([b"page:%d" % number for number in range(5000)], b"script", seconds=60.0)

    def others() -> None:
        reservations.reserve(key.encode(), b"expires", seconds=0.01)
        assert scene.ask(0, "PING", f"RPUSH {key} a", f"BLPOP {key} 1")[1:] == [1, [key.encode(), b"a"]]
        reservations.reserve(key.encode(), b"released", seconds=1.0)
        assert reservations.release_token(b"released") == [key.encode()]

    assert 0 < count_lines(others) < 5000
    assert len(reservations.reserved) == 5000


def test_each_reservation_ends_at_its_own_time() -> None:
    rng, turn = random.Random(1), Turn()
    reservations = Reservations(turn)
    ends: dict[tuple[bytes, bytes], float] = {}
    for now in range(2000):
        turn.now = now
        key, token, end = b"k%d" % rng.randrange(6), b"t%d" % rng.randrange(4), now + rng.randrange(30)
        step = rng.choice(["reserve", "reserve", "reserve", "extend", "shorten", "release"])
        freed = []
        if step == "reserve":
            reservations.reserve(key, token, seconds=end - now)
            ends[key, token] = end
        elif step == "extend" and (key, token) in ends:
            reservations.extend(key, token, until=end)
            ends[key, token] = max(ends[key, token], end)
        elif step == "shorten":
            reservations.shorten(lambda other, _, key=key: other == key, until=end)
            ends |= {pair: min(at, end) for pair, at in ends.items() if pair[0] == key}
        before = set(reservations.reserved)
        if step == "release":
            freed = reservations.release_token(token)
            ends = {pair: at for pair, at in ends.items() if pair[1] != token}
        tokens, expired = reservations.release_expired()
        assert set(tokens) == {owner for (_, owner), at in ends.items() if at <= now}
        ends = {pair: at for pair, at in ends.items() if at > now}
        assert {(each, owner) for each, owners in reservations.reserved.items() for owner in owners} == set(ends)
        assert sorted(freed + expired) == sorted(before - set(reservations.reserved))
        assert now < reservations.next_end() <= min(ends.values(), default=math.inf)
