"""A bug that repeats shows on every node, and does not flood the log."""

import msgspec
import pytest

from respkv.cli.status import exit_code
from respkv.cli.status_warnings import warnings
from respkv.commands.cluster.reports import Status
from respkv.metrics import FURTHER_KINDS, INTERNAL_ERROR_KEPT_MS, INTERNAL_ERROR_KINDS_MAX, InternalErrors
from tests.simulation.scene import Scene


@pytest.mark.slow
def test_an_error_that_repeats_shows_in_the_status_of_other_nodes_and_in_info():
    scene = Scene()

    def fail():
        yield from ()
        max([])

    def seen():
        scene.run(3.0)
        status = msgspec.json.decode(scene.ask(1, "RESPKV STATUS")[0], type=Status)
        is_in_info = b"respkv_internal_errors_repeating:1\r" in scene.ask(0, "INFO respkv")[0]
        return exit_code(status), is_in_info, [line.plain.partition(" at ")[0] for line in warnings(status)]

    scene.node(0).operations.start(fail())
    assert seen() == (0, False, [])
    for _ in range(60):
        scene.node(0).operations.start(fail())
        scene.run(1.0)
    assert seen() == (1, True, [f"[WARN] an internal error repeats on {scene.process(0).me[:8]}: ValueError"])
    first, second = scene.world.trace.problems
    assert "Traceback" in first
    assert "times so far: ValueError at coordinator/operations.py:" in second
    scene.ask(0, "CONFIG RESETSTAT")
    assert seen() == (0, False, [])


def test_errors_are_forgotten_after_an_hour_and_their_kinds_have_a_limit():
    errors = InternalErrors()
    assert [errors.note("a", wall_ms) for wall_ms in (0, 1, 60_000, 60_001)] == [1, 0, 3, 0]
    assert errors.repeating(60_000 + INTERNAL_ERROR_KEPT_MS) == ["a"]
    later_ms = 60_001 + INTERNAL_ERROR_KEPT_MS
    assert errors.repeating(later_ms) == []
    assert sum(errors.note(str(number), later_ms) for number in range(1000)) == INTERNAL_ERROR_KINDS_MAX + 1
    assert errors.repeating(later_ms) == [FURTHER_KINDS]
