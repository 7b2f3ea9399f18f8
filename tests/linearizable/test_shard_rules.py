"""Rules of shards that are easy to break. Each test fails with a planted bug, see `planted.SCENES`."""

from __future__ import annotations

from dataclasses import replace

import pytest

from respkv.consensus.ballots import Kind
from respkv.databases import DATABASES
from respkv.simulation.linearizable.linearizable_scenario import draw_linearizable
from respkv.simulation.verdict import play
from respkv.transport import frames
from tests.simulation.ballot_scene import BallotScene
from tests.simulation.scene import Scene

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


def test_a_script_without_keys_runs_in_the_shard_of_the_key_that_it_uses():
    scene = BallotScene(shards=4)
    _, b, c = scene.replicas
    assert scene.call(b, "SET k 1") == OK
    assert [scene.call(c, "EVAL return(redis.call('INCR','k')) 0"), scene.call(b, "GET k")] == [2, b"2"]


def test_the_leader_of_a_shard_serves_all_its_partitions():
    scene = BallotScene(shards=1)
    assert [scene.call(0, f"INCR k{number}") for number in range(8)] == [1] * 8


def test_another_linearizable_database_keeps_its_keys_out_of_the_shards():
    scene = Scene(directives={"db0-consistency": "linearizable", "db0-shards": "2", "db2-consistency": "linearizable"})
    assert scene.ask(0, "SET k sharded", "SELECT 2", "SET k single", "SET other single") == [OK] * 4
    assert scene.ask(0, "GET k", "DBSIZE", "SELECT 0", "GET k", "DBSIZE") == [b"single", 2, OK, b"sharded", 1]


def test_a_proposal_prevents_a_switch_although_memory_is_full():
    """The write is in no store, because its leader has restarted and no takeover ends."""
    scene = BallotScene(shards=4, directives={"maxmemory": "1"}, memtable_bytes=1 << 9)
    a, b, c = scene.replicas
    assert scene.call(a, "SET k v") == OK
    canvass = scene.trap(lambda message: message.asks(Kind.CANVASS))
    scene.lose_power(a)
    scene.run(1.0)
    scene.ask(c, "SELECT 1", *(f"SET other{number} {'x' * 200}" for number in range(10)))
    scene.run(1.0)
    scene.follow(b, a)  # No node sees itself as the leader, so none loads the proposal.
    scene.run(1.0)
    assert "under way" in str(scene.ask(b, "CONFIG SET db0-consistency available"))
    canvass.remove()
    scene.follow(a, a)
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
