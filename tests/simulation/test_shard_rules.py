"""Rules of shards that are easy to break. Each test fails with a planted bug, see `planted.SCENES`."""

from __future__ import annotations

from dataclasses import replace

import pytest

from respkv.consensus.ballots import Kind
from respkv.databases import DATABASES
from respkv.simulation.linearizable_scenario import draw_linearizable
from respkv.simulation.verdict import play
from respkv.transport import frames
from tests.simulation.ballot_scene import BallotScene

pytestmark = pytest.mark.slow
OK = b"OK"


def test_backups_and_restores_have_the_last_write_of_each_shard():
    scenario = replace(draw_linearizable(6, has_shards=True), faults=(), load_s=2.0, backups=3, restores=4)
    verdict = play(scenario)
    assert (verdict.violations, verdict.cuts) == ([], 7)


def test_mget_across_slots_sees_a_write_that_is_in_one_store_only():
    scene = BallotScene(shards=1)
    a, b, c = scene.replicas
    assert scene.call(a, "APPEND k v") == 1
    scene.lead(b, c)
    assert scene.call(b, "MGET k other") == [b"v", None]


def test_a_proposal_prevents_a_switch_although_memory_is_full():
    """The write is in no store, because its leader has restarted and no takeover ends."""
    scene = BallotScene(shards=4, directives={"maxmemory": "1"})
    a, b, _ = scene.replicas
    assert scene.call(a, "SET k v") == OK
    canvass = scene.trap(lambda message: message.asks(Kind.CANVASS))
    scene.lose_power(a)
    scene.run(5.0)
    assert scene.ask(b, "CONFIG SET db0-consistency available") != [OK]
    canvass.remove()
    scene.wait_until(lambda: scene.call(b, "GET k") == b"v")


def test_a_leader_of_former_shards_proposes_nothing():
    """No member knows of the command that it still runs, because the node of its client has restarted."""
    scene = BallotScene(shards=1, directives={"request-timeout": "20000"})
    a, b, c = scene.replicas
    assert scene.call(a, "GET k") is None
    reads = scene.trap(lambda message: message.source == a and message.kind in {frames.READ, frames.COMPARE})
    scene.begin(c, "INCR a")  # With two shards, this key is in the second one.
    scene.wait_until(lambda: reads.caught, step_s=0.01)
    scene.lose_power(c)
    scene.wait_until(scene.world.is_connected)
    canvass = scene.trap(lambda message: message.asks(Kind.CANVASS))
    assert scene.ask(b, "CONFIG SET db0-shards 2") == [OK]
    misplaced = scene.trap(lambda message: message.proposes("a") and message.group == DATABASES)
    reads.deliver()
    scene.run(1.0)
    canvass.remove()
    assert misplaced.caught == []
    scene.wait_until(lambda: scene.call(b, "INCR a") in {1, 2})
