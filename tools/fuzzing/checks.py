"""What the targets demand of input that was accepted."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from respkv.errors import RespkvError
from respkv.simulation.process import Process
from respkv.simulation.world import World


@contextmanager
def no_refusal() -> Iterator[None]:
    """Count every error as a bug, even one that the target may raise elsewhere."""
    try:
        yield
    except RespkvError as error:
        raise AssertionError(f"refused too late: {error}") from error


def check_node(world: World, process: Process) -> None:
    """Fail if a node has logged a traceback, or cannot read again what it has stored."""
    errors = [problem for problem in world.trace.problems if "internal error" in problem]
    assert not errors, errors[0]
    if process.node is not None:
        process.kill()
    with no_refusal():
        process.start()
