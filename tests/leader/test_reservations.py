"""The keys of a long script become free when nobody can release them, and commands do not wait for them for ever."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from respkv.node import turns
from respkv.simulation.clients import Reader
from respkv.simulation.long_scripts import ticking_clock
from respkv.simulation.process import Process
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


def test_keys_are_free_if_the_token_does_not_arrive() -> None:
    scene = Scene(nodes=3)
    key, _ = send_long_script(scene, node=1)
    run_until(scene, lambda: scene.node(0).executor.reservations.reserved)
    scene.cut((0, 1), (1, 0))
    scene.run(3.0)
    replies, seconds = scene.timed(0, f"INCR {key}")
    assert replies == [1]
    assert seconds < 0.5


@pytest.mark.usefixtures("endless_threads")
def test_keys_are_free_once_the_process_of_the_script_has_ended() -> None:
    scene = Scene(nodes=3)
    key, _ = send_long_script(scene, node=1)
    scene.run(1.0)
    assert "BUSY" in str(scene.ask(0, f"INCR {key}"))
    scene.process(1).kill()
    scene.run(0.5)
    assert scene.ask(0, f"INCR {key}") == [1]


@pytest.mark.usefixtures("endless_threads")
def test_a_command_on_a_reserved_key_fails_when_its_time_is_up() -> None:
    scene = Scene(nodes=3)
    key, _ = send_long_script(scene, node=1)
    scene.run(0.1)
    scene.process(1).kill(power_lost=True)
    scene.cut((0, 1), (1, 0))
    (reply,), seconds = scene.timed(0, f"INCR {key}")
    assert "TIMEOUT another command or a script has reserved the key for too long; nothing was done" in str(reply)
    assert 2.0 <= seconds < 2.2
