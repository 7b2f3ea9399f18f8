"""A failed assertion fails its seed, whether it stops the node or is caught as an internal error."""

from __future__ import annotations

import pytest

from respkv.keyspace.keyspace import Keyspace
from respkv.repair.rebuilding.downtime import Downtime
from respkv.simulation.linearizable.linearizable_scenario import draw_linearizable
from respkv.simulation.verdict import play


def fail_once(failures: list[None]) -> None:
    """Only one failure, so that no other check notices."""
    if not failures:
        failures.append(None)
        raise AssertionError("a rule is broken")


@pytest.mark.slow_cases
@pytest.mark.parametrize("place", ["machine", "operation", "command"])
def test_one_failed_assertion_fails_the_seed(place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    failures: list[None] = []
    tick, call = Downtime.tick, Keyspace.call

    def steps():
        fail_once(failures)
        yield from ()
        return b""

    def failing_tick(self: Downtime) -> None:
        tick(self)
        if place == "machine":
            fail_once(failures)
        elif place == "operation":
            self._local.operations.start(steps())

    def failing_call(*arguments):
        if place == "command":
            fail_once(failures)
        return call(*arguments)

    monkeypatch.setattr(Downtime, "tick", failing_tick)
    monkeypatch.setattr(Keyspace, "call", failing_call)
    verdict = play(draw_linearizable(1))
    assert any("AssertionError: a rule is broken" in violation for violation in verdict.violations)
