"""After a crash, a node sends the writes behind the last confirmed checkpoint again."""

from __future__ import annotations

import pytest

from respkv.repair.hints.checkpoints import Checkpoints
from respkv.storage.log_format import LOG_CHECKPOINT, LOG_CONFIRMED
from tests.support.harness import World


def test_a_checkpoint_is_confirmed_when_no_older_write_is_in_flight() -> None:
    checkpoints = Checkpoints(0.0)
    checkpoints.wrote()
    assert checkpoints.tick(now=0.5, turn_number=5, oldest_in_flight=None) == []
    assert checkpoints.tick(now=1.0, turn_number=10, oldest_in_flight=7) == [(LOG_CHECKPOINT, (10).to_bytes(8))]
    checkpoints.wrote()
    assert checkpoints.tick(now=2.0, turn_number=20, oldest_in_flight=7) == [(LOG_CHECKPOINT, (20).to_bytes(8))]
    checkpoints.wrote()
    # A checkpoint does not cover the writes of its own turn.
    assert checkpoints.tick(now=3.0, turn_number=30, oldest_in_flight=10) == [(LOG_CHECKPOINT, (30).to_bytes(8))]
    assert checkpoints.tick(now=4.0, turn_number=40, oldest_in_flight=11) == [(LOG_CONFIRMED, (10).to_bytes(8))]
    # One confirmation is enough for several checkpoints. An idle node writes no checkpoints.
    assert checkpoints.tick(now=5.0, turn_number=50, oldest_in_flight=None) == [(LOG_CONFIRMED, (30).to_bytes(8))]
    assert checkpoints.tick(now=6.0, turn_number=60, oldest_in_flight=None) == []


@pytest.mark.slow
def test_an_idle_node_logs_nothing() -> None:
    """Each checkpoint was a reason for the next one, so the disk had to sync once a second."""
    world = World(3)
    assert world.connect()("SET", "k", "v") == b"OK"
    world.run(5.0)
    nodes = [process.node for process in world.processes]
    logged = [node.persistence._log_bytes for node in nodes]
    world.run(10.0)
    assert [node.persistence._log_bytes for node in nodes] == logged
