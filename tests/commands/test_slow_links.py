"""The later of two writes wins, even if the earlier one is slow or has a clock that is ahead."""

from __future__ import annotations

import pytest

from tests.support.harness import World

TRIES = range(8)


@pytest.mark.slow
@pytest.mark.parametrize("seed", TRIES)
@pytest.mark.parametrize(
    ("last", "left"), [("SET k2 v2", b"v2"), ("SET k2 6", b"6"), ("INCR k2", b"6"), ("DEL k2", None)]
)
def test_a_slow_write_does_not_replace_a_later_one(seed: int, last: str, left: bytes | None) -> None:
    world = World(3, seed=seed, read_quorum="2", write_quorum="2", sloppy_quorum="no", speculative_retry="0")
    slow, fast = world.connect(0), world.connect(2)
    slow.ask("SET k2 0")
    world.run(0.5)
    for _ in range(seed % 2):
        # Reads are distributed among the replicas. An additional one makes the next read ask another replica.
        fast.ask("GET k2")
    world.slow_s = {(0, 1): 0.3, (2, 0): 0.4}
    slow.post("SET k2 5")
    world.run(0.01)
    assert fast.ask("GET k2") == b"$1\r\n5\r\n"
    assert fast.ask(last).startswith((b"+OK", b":"))
    world.run(1.0)
    assert slow.take() == b"+OK\r\n"
    world.slow_s = {}
    world.run(2.0)
    expected = b"$-1\r\n" if left is None else b"$%d\r\n%b\r\n" % (len(left), left)
    assert [world.connect(index).ask("GET k2") for index in range(3)] == [expected] * 3


def test_a_slow_write_to_all_replicas_does_not_replace_a_later_one() -> None:
    world = World(3, read_quorum="1", write_quorum="3", sloppy_quorum="no", speculative_retry="0")
    slow, fast = world.connect(0), world.connect(2)
    slow.ask("SET k2 0")
    world.run(0.5)
    world.slow_s = {(0, 1): 0.2}
    slow.post("SET k2 5")
    world.run(0.01)
    assert fast.ask("GET k2") == b"$1\r\n5\r\n"
    assert fast.ask("SET k2 6") == b"+OK\r\n"
    world.run(1.0)
    assert slow.take() == b"+OK\r\n"
    assert [world.connect(index).ask("GET k2") for index in range(3)] == [b"$1\r\n6\r\n"] * 3


@pytest.mark.slow_cases
@pytest.mark.parametrize("seed", TRIES)
def test_a_clock_that_is_ahead_does_not_win_over_a_later_write(seed: int) -> None:
    world = World(3, seed=seed, read_quorum="2", write_quorum="2", sloppy_quorum="no", speculative_retry="0")
    world.processes[2].skew_ms = 400
    world.slow_s = {(2, 0): 0.3}
    world.run(1.0)
    ahead, behind = world.connect(2), world.connect(0)
    assert ahead.ask("SET k2 earlier") == b"+OK\r\n"
    # A client that knows of the first write needs at least the delay of a link.
    world.run(0.004)
    assert behind.ask("SET k2 later") == b"+OK\r\n"
    assert ahead.ask("GET k2") == b"$5\r\nlater\r\n"
