"""Bugs that seeds have found, each as a short test. The comments say what went wrong."""

from __future__ import annotations

import pytest

from respkv.simulation.checks.copies import check_idle
from tests.simulation.scene import Scene, both_ways

STRICT = {"sloppy-quorum": "no"}
ROUND_THE_CLOCK = {"request-timeout": "1000", "speculative-retry": "0"}


@pytest.mark.slow
def test_commands_of_one_packet_take_effect_in_order_whatever_clocks_say() -> None:
    # The clock of the replica was ahead, so its version won over the first SET. The coordinator then sent that one
    # again, with a timestamp above that of the second SET.
    # The quorum of a GET returned the other version, because the SET had not been sent again yet.
    scene = Scene(nodes=3, directives=STRICT)
    scene.cut(*both_ways(0, 1), (2, 1))
    scene.skew(0, 1000.0)
    assert scene.ask(0, "SET k newer-by-the-clock") == [b"OK"]
    scene.mend(*both_ways(0, 1), (2, 1))
    assert scene.ask(1, "SET k first", "GET k", "SET k second") == [b"OK", b"first", b"OK"]
    assert scene.ask(2, "GET k") == [b"second"]


@pytest.mark.slow
def test_read_repair_leaves_no_copy_on_a_fallback() -> None:
    # The fallback answered for a primary that was down. Read repair then gave it a copy, which it kept for ever.
    scene = Scene(nodes=4)
    key = scene.key_of(primary=0, without=3)
    assert scene.ask(3, f"SET {key} v") == [b"OK"]
    scene.process(0).kill()
    scene.process(1).kill()
    scene.run(3.0)
    assert scene.ask(3, f"GET {key}") == [b"v"]
    scene.process(0).start()
    scene.process(1).start()
    scene.wait_for_rest()
    assert scene.strays() == []


@pytest.mark.slow
def test_a_write_in_flight_survives_a_freeze() -> None:
    # A restarted node sends the end of its log to the other replicas. The freeze had dropped that part of the log.
    scene = Scene(nodes=3, directives={"write-quorum": "one", "read-quorum": "one", **ROUND_THE_CLOCK})
    scene.cut((0, 1), breaks=True)
    assert scene.ask(0, "SET k v") == [b"OK"]
    scene.node(0).freeze_soon()
    scene.run(0.3)
    assert scene.process(0).disk.log_start > 0
    scene.process(0).kill()
    scene.mend((0, 1), breaks=True)
    scene.process(0).start()
    scene.wait_for_rest()
    assert scene.differences() == []


def test_del_of_several_keys_reports_a_partial_deletion() -> None:
    # One primary had deleted its key and another one refused, but the reply said that nothing was done.
    scene = Scene(nodes=3, directives={**STRICT, "read-quorum": "one", "write-quorum": "all"})
    mine, theirs = scene.key_of(primary=0), scene.key_of(primary=1)
    assert scene.ask(0, f"SET {mine} 1", f"SET {theirs} 1") == [b"OK", b"OK"]
    # Node 1 has no link to node 2, and node 0 does not know that.
    scene.cut((1, 2), breaks=True)
    scene.world.network.reset(scene.process(1), scene.process(2))
    scene.run(0.01)
    (reply,) = scene.ask(0, f"DEL {mine} {theirs}")
    assert str(reply).startswith(
        "TIMEOUT a part of the command may have taken effect, and the rest has failed: NOQUORUM"
    )
    assert "nothing" not in str(reply)
    assert scene.ask(0, f"GET {mine}") == [None]


@pytest.mark.slow
def test_a_command_that_waits_for_others_on_its_key_times_out_in_time() -> None:
    # Each command waited until all commands before it had timed out.
    scene = Scene(nodes=3, directives={"read-quorum": "all", "write-quorum": "one", **ROUND_THE_CLOCK})
    key = scene.key_of(primary=0)
    scene.process(2).stop(10.0)
    replies = [scene.send(0, f"INCR {key}") for _ in range(4)]
    scene.run(2.2)
    assert {str(reply[0]).split()[0] for reply in (reader.replies for reader in replies)} == {"TIMEOUT"}


@pytest.mark.slow
def test_a_new_node_copies_its_data_within_two_seconds() -> None:
    # It sent requests to nodes that had no link to it yet, and waited five seconds for their answers.
    scene = Scene(nodes=3)
    assert scene.ask(0, *(f"SET k{number} v" for number in range(50))) == [b"OK"] * 50
    scene.process(1).kill(emptied=True)
    scene.run(2.0)
    scene.process(1).start()
    started = scene.world.schedule.now
    while scene.node(1).rebuild.needed:
        scene.run(0.05)
    assert scene.world.schedule.now - started < 2.0
    scene.wait_for_rest()
    assert scene.differences() == []


@pytest.mark.slow
def test_mget_finds_a_key_that_leaves_memory_meanwhile() -> None:
    # MGET found one key in memory and waited for the others. Meanwhile the first one left memory, and MGET returned
    # nil.
    scene = Scene(
        nodes=3, directives={"maxmemory": "2000", "read-quorum": "one", "write-quorum": "all"}, read_s=(0.05, 0.05)
    )
    keys = [f"k{number}" for number in range(40)]
    assert scene.ask(0, *(f"SET {key} {'x' * 100}" for key in keys)) == [b"OK"] * 40
    scene.node(0).freeze_soon()
    scene.run(1.0)
    assert not scene.node(0).store.residency.resident
    for number in range(20):
        warm, cold = keys[number], keys[number + 20]
        assert scene.ask(0, f"GET {warm}") == [b"x" * 100]
        # These keys are loaded while MGET waits, and push the first one out of memory.
        others = scene.send(0, *(f"GET {key}" for key in keys if key not in {warm, cold}))
        scene.run(0.02)
        assert scene.ask(0, f"MGET {warm} {cold}") == [[b"x" * 100, b"x" * 100]]
        scene.run(0.2)
        assert set(others.replies) == {b"x" * 100}


@pytest.mark.slow
def test_the_copy_of_a_fallback_does_not_outlive_its_hint_in_a_power_cut() -> None:
    # The log recorded the end of the hint before the end of the copy. A power cut lost the second record.
    scene = Scene(nodes=4)
    key = scene.key_of(primary=0, without=3)
    for survivors in (1, 2, 3):
        scene.process(0).kill()
        scene.run(3.0)
        assert scene.ask(3, f"SET {key} v{survivors}") == [b"OK"]
        scene.process(0).start()
        scene.wait_for_rest()
        kinds = [kind for kind, _ in scene.process(3).disk.log]
        assert kinds.index(5) < kinds.index(3), "the copy's end comes first"
        assert scene.strays() == []


@pytest.mark.slow
def test_a_lone_fallback_keeps_hints_for_all_primaries() -> None:
    # The fallback kept a hint for only one of the primaries.
    scene = Scene(nodes=5, directives={"write-quorum": "one", "read-quorum": "one"})
    key = scene.key_of(primary=1, without=4)
    for index in range(4):
        scene.process(index).kill()
    scene.run(4.0)
    assert scene.ask(4, f"SET {key} v") == [b"OK"]
    for index in range(4):
        scene.process(index).start()
    scene.wait_for_rest()
    assert scene.differences() == []
    assert scene.strays() == []


@pytest.mark.slow
def test_a_node_that_missed_flushall_counts_its_new_keys() -> None:
    # Keys that had left memory before the node learned of FLUSHALL were no longer counted.
    scene = Scene(nodes=3, directives={"maxmemory": "4000", "read-quorum": "one", "write-quorum": "one"})
    assert scene.ask(0, *(f"SET old{number} {'x' * 50}" for number in range(50))) == [b"OK"] * 50
    scene.cut(*both_ways(0, 2), *both_ways(1, 2))
    scene.run(8.0)
    assert scene.ask(0, "FLUSHALL") == [b"OK"]
    scene.run(1.0)
    assert scene.ask(2, *(f"SET new{number} {'x' * 50}" for number in range(50))) == [b"OK"] * 50
    scene.node(2).freeze_soon()
    scene.run(1.0)
    store = scene.node(2).store
    assert not store.residency.resident
    assert sum(len(records) for records in store.partitions) < 50
    scene.mend(*both_ways(0, 2), *both_ways(1, 2))
    scene.wait_for_rest()
    assert list(check_idle(scene.world)) == []
    assert scene.ask(2, "DBSIZE") == [50]


@pytest.mark.slow
def test_the_copy_of_a_fallback_survives_a_freeze_before_it_was_merged() -> None:
    # The record was in the log but not yet merged. The freeze dropped the log and did not find the record in memory.
    scene = Scene(nodes=4, directives={"maxmemory": "100mb", "anti-entropy-interval": "0"}, read_s=(0.02, 0.02))
    key = next(
        f"k{number}" for number in range(10_000) if scene.process(0) not in scene.world.primaries(b"k%d" % number)
    )
    owners = [process.index for process in scene.world.primaries(key.encode())]
    cuts = [pair for owner in owners[1:] for pair in both_ways(0, owner)]
    scene.node(0).store.residency.note_unloaded()
    scene.cut(*cuts)
    writer = scene.send(0, f"SET {key} acknowledged")
    while not scene.node(0).hints.rows:
        scene.run(0.0002)
    scene.node(0).freeze_soon()
    while writer.replies == [None]:
        scene.run(0.001)
    assert writer.replies == [b"OK"]
    scene.run(0.3)
    scene.process(0).kill()
    scene.run(0.1)
    scene.process(0).start()
    scene.process(owners[0]).kill(power_lost=True)
    scene.mend(*cuts)
    scene.run(15.0)
    assert scene.node(0).hints.statistics.dropped["forgotten"] == 0
    assert scene.ask(owners[1], f"GET {key}") == [b"acknowledged"]
