"""Orders of events that random seeds hardly ever play.

Each of these tests fails with a planted bug, see `planted.SCENES`.
"""

from __future__ import annotations

import pytest

from respkv.placement.ring import Ring
from respkv.repair.rebuilding.downtime import LOST_S
from respkv.simulation.checks.copies import held_record
from respkv.versions.records import siblings_count
from tests.simulation.scene import Scene, both_ways
from tests.support.equal_replicas import check_equal
from tests.support.harness import World

STRICT = {"sloppy-quorum": "no", "anti-entropy-interval": "0"}
READ_ONE = {**STRICT, "read-quorum": "one", "write-quorum": "all"}
MANY = " ".join(f"e{number}" for number in range(3000))


@pytest.mark.slow
def test_a_command_does_not_use_answers_that_are_older_than_itself() -> None:
    scene = Scene(directives={**STRICT, "request-timeout": "5000"})
    key = scene.key_of(primary=0)
    scene.cut((1, 0), (2, 0))
    scene.send(0, f"EXPIRE {key} 100")
    scene.run(0.2)
    assert scene.ask(1, f"SET {key} v") == [b"OK"]
    later = scene.send(0, f"GETDEL {key}")
    scene.run(0.01)
    scene.mend((1, 0))
    scene.run(3.0)
    assert later.replies == [b"v"]


@pytest.mark.slow
def test_an_equal_forwarded_version_saves_the_version_check() -> None:
    scene = Scene(directives={**STRICT, "request-timeout": "5000"})
    key, statistics = scene.key_of(primary=0), scene.node(0).coordinator.statistics
    for count in (1, 2, 3):
        assert scene.ask(1, f"INCR {key}") == [count]
        scene.run(0.003)
    # Before the first command, node 1 had not answered anything lately.
    assert statistics.reads_total == 1
    assert scene.ask(1, "RESPKV QUORUM R all W quorum", f"INCR {key}") == [b"OK", 4]
    assert statistics.reads_total == 2
    scene.cut((2, 0))
    assert scene.ask(2, f"SET {key} 10") == [b"OK"]
    assert scene.ask(1, "RESPKV QUORUM R quorum W quorum", f"INCR {key}") == [b"OK", 11]


@pytest.mark.slow
def test_a_node_without_a_copy_confirms_no_version() -> None:
    scene = Scene(nodes=4, directives={**STRICT, "request-timeout": "5000"})
    key = scene.key_of(primary=0, without=3)
    scene.cut((2, 0))
    assert scene.ask(2, f"SET {key} 10") == [b"OK"]
    assert scene.ask(3, f"INCR {key}") == [11]


def test_a_forwarded_version_grows_old_on_a_slow_link() -> None:
    """The checks of the simulator missed this, because they allow one of two concurrent writes to win."""
    world = World(3, sloppy_quorum="no")
    key = next(f"k{number}" for number in range(99) if world.leader_of(b"k%d" % number) == 0)
    late, other = world.connect(1), world.connect(1)
    assert late("INCR", f"{{{key}}}") == 1
    world.run(0.005)
    world.slow_s[1, 0] = 0.08
    late.post(f"SETNX {key} a")
    world.run(0.005)
    assert other("SET", key, "b") == b"OK"
    assert late.receive() == 0


@pytest.mark.slow
def test_a_leader_that_no_replica_hears_changes_nothing() -> None:
    """The checks allow a command that has timed out to take effect."""
    scene = Scene(directives=STRICT)
    key = scene.key_of(primary=0)
    assert scene.ask(1, f"RPUSH {key} x y z") == [3]
    scene.cut((0, 1), (0, 2))
    scene.run(0.05)
    scene.send(1, f"LPOP {key}")
    scene.run(3.0)
    scene.mend((0, 1), (0, 2))
    scene.wait_for_rest()
    assert scene.ask(1, f"LLEN {key}") == [3]


@pytest.mark.slow
def test_a_reply_tells_of_no_element_that_lacks_its_quorum() -> None:
    scene = Scene(directives={**READ_ONE, "max-hint-window": "0"})
    key = scene.key_of(primary=0)
    scene.process(2).press(free_bytes=1000)
    scene.send(0, f"RPUSH {key} refused")
    scene.run(0.01)
    scene.process(2).press(free_bytes=1 << 40)
    assert str(scene.ask(0, f"RPUSH {key} stored")[0]).startswith("TIMEOUT")


@pytest.mark.slow
def test_fallbacks_do_not_show_their_part_of_a_collection_as_the_whole() -> None:
    scene = Scene(nodes=5)
    leader, *others = scene.world.primaries(b"k")
    assert scene.ask(0, f"SADD k {MANY}") == [3000]
    for process in others:
        process.kill()
    scene.run(3.0)
    assert scene.ask(leader.index, "SADD k last") == [1]
    leader.kill()
    scene.run(3.0)
    assert all(str(scene.ask(process.index, "SCARD k")[0]).startswith("NOQUORUM") for process, _ in scene.world.nodes())


@pytest.mark.slow
def test_a_replica_that_hears_late_of_persist_still_has_the_elements() -> None:
    scene = Scene(directives={**STRICT, "request-timeout": "5000"})
    key = scene.key_of(primary=0)
    assert scene.ask(0, f"SADD {key} a b", f"PEXPIRE {key} 500") == [2, 1]
    scene.run(0.1)
    scene.cut((0, 2))
    assert scene.ask(0, f"PERSIST {key}") == [1]
    scene.run(0.8)
    scene.mend((0, 2))
    scene.wait_for_rest()
    check_equal(scene)


@pytest.mark.slow
def test_a_large_collection_is_repaired_in_several_deltas() -> None:
    scene = Scene(directives={"sloppy-quorum": "no", "max-hint-window": "0"})
    scene.process(2).kill()
    scene.run(3.0)
    assert scene.ask(0, f"SADD k {MANY}", "SADD k last") == [3000, 1]
    scene.process(2).start()
    scene.run(5.0)
    check_equal(scene)


@pytest.mark.slow
def test_a_leader_that_has_lost_its_last_write_does_not_remove_it_elsewhere() -> None:
    scene = Scene(directives=READ_ONE)
    key, leader = scene.key_of(primary=0), scene.process(0)
    assert scene.ask(0, f"SADD {key} first") == [1]
    synced = len(leader.disk.log)
    assert scene.ask(0, f"SADD {key} forgotten") == [1]
    leader.kill()
    del leader.disk.log[synced:]
    leader.start()
    scene.run(5.0)
    assert scene.ask(0, f"SADD {key} last", "RESPKV QUORUM R all", f"SCARD {key}") == [1, b"OK", 3]


@pytest.mark.slow
def test_a_fallback_does_not_replace_a_sibling_that_it_has_handed_on() -> None:
    scene = Scene(directives={"replication-factor": "1", "conflict-resolution": "siblings"})
    key, owner = scene.key_of(primary=0), scene.process(0)
    for value in ("one", "other"):
        owner.kill()
        scene.run(3.0)
        writer = scene.send(1, f"SET {key} {value}")
        scene.run(0.1)
        assert writer.replies == [b"OK"]
        owner.start()
        scene.wait_for_rest()
    assert siblings_count(held_record(owner, key.encode())) == 2


@pytest.mark.slow
def test_a_node_that_starts_sends_what_only_its_log_has() -> None:
    scene = Scene(directives={**STRICT, "write-quorum": "one"})
    scene.cut((0, 1), (0, 2), breaks=True)
    assert scene.ask(0, "SET k v") == [b"OK"]
    scene.process(0).kill()
    scene.mend((0, 1), (0, 2), breaks=True)
    scene.process(0).start()
    scene.wait_for_rest()
    assert scene.differences() == []


@pytest.mark.slow
def test_with_appendfsync_always_a_write_survives_a_power_cut_right_after_its_reply() -> None:
    scene = Scene(nodes=1, sync_s=(0.2, 0.2), directives={"appendfsync": "always"})
    for count in range(1, 9):
        assert scene.ask(0, "INCR k") == [count]
        scene.process(0).kill(power_lost=True)
        scene.process(0).start()
        scene.run(3.0)


@pytest.mark.slow
def test_a_ring_that_only_its_proposer_knows_is_the_next_one_on_all_nodes() -> None:
    """Its second voter loses its power at once, and then votes with the third one."""
    scene = Scene(sync_s=(0.05, 0.05))
    epoch = scene.node(0).cluster.ring.epoch

    def propose(index: int) -> Ring:
        scene.send(index, f"RESPKV WEIGHT {scene.process(index).me} 2")
        scene.wait_until(lambda: scene.node(index).cluster.ring.epoch > epoch, within_s=10.0, step_s=0.00005)
        return scene.node(index).cluster.ring

    scene.process(2).kill()
    scene.run(2.0)
    chosen = propose(0)
    scene.cut(*both_ways(0, 1, 2), breaks=True)
    scene.process(1).kill(power_lost=True)
    scene.process(1).start()
    scene.process(2).start()
    scene.wait_until(lambda: len(scene.node(2).live.usable()) == 2, step_s=0.01)
    assert propose(2).encoded == chosen.encoded


@pytest.mark.slow
def test_a_node_that_has_lost_its_data_does_not_say_that_a_key_is_missing() -> None:
    scene = Scene(directives=READ_ONE)
    assert scene.ask(0, "SET k v") == [b"OK"]
    scene.process(2).kill(emptied=True)
    scene.process(2).start()
    scene.wait_for_rest()
    assert scene.ask(2, "GET k") == [b"v"]


@pytest.mark.slow
def test_a_former_replica_hands_on_what_only_it_has() -> None:
    scene = Scene(nodes=4, directives={**STRICT, "write-quorum": "one", "max-hint-window": "0"})
    key, cut = scene.key_of(primary=3), both_ways(3, 0, 1, 2)
    scene.cut(*cut, breaks=True)
    scene.run(5.0)
    assert scene.ask(3, f"SET {key} v") == [b"OK"]
    assert scene.ask(0, f"RESPKV LEAVE {scene.process(3).me}") == [b"OK"]
    scene.wait_until(lambda: scene.process(3).me not in scene.node(0).cluster.ring.holders, within_s=200.0)
    scene.mend(*cut, breaks=True)
    scene.wait_for_rest()
    assert scene.ask(0, "RESPKV QUORUM R all", f"GET {key}") == [b"OK", b"v"]


@pytest.mark.slow
def test_tombstones_stay_while_partitions_move() -> None:
    """A piece with the deleted value may still be on its way to a new replica."""
    slow = {"handoff-rate-min": "1024", "handoff-rate-max": "1024"}
    scene = Scene(nodes=4, newcomers=1, directives={**STRICT, **slow, "tombstone-grace": "1"})
    scene.ask(0, *(f"SET k{number} v" for number in range(500)))
    scene.world.grow()
    scene.wait_until(lambda: scene.node(0).cluster.ring.stage)
    assert scene.ask(0, "DEL k0") == [1]
    scene.run(20.0)
    assert scene.node(0).cluster.ring.stage
    assert all(held_record(process, b"k0") for process in scene.world.primaries(b"k0"))


@pytest.mark.slow
def test_a_replica_that_is_cut_off_while_it_leaves_returns_no_old_value() -> None:
    """With R=1 it answers alone, so the change has to wait until it knows of it, or is taken for lost."""
    scene = Scene(nodes=4, directives={**READ_ONE, "replication-factor": "2"})
    key, leaver = scene.key_of(primary=3), scene.process(3)
    assert scene.ask(0, f"SET {key} old", f"RESPKV LEAVE {leaver.me}") == [b"OK", b"OK"]
    scene.wait_until(lambda: scene.node(0).cluster.ring.stage, step_s=0.001)
    scene.cut(*both_ways(3, 0, 1, 2), breaks=True)
    scene.run(LOST_S - 1)
    assert scene.ask(0, f"SET {key} new") != [b"OK"] or scene.ask(3, f"GET {key}") != [b"old"]


@pytest.mark.slow
def test_a_later_write_wins_although_its_coordinator_has_not_heard_of_a_fast_clock() -> None:
    scene = Scene(directives=STRICT, delay_s=(0.001, 0.001))
    scene.world.network.slowness.update({(1, 0): 30.0, (2, 0): 30.0})
    scene.skew(1, 400.0)
    assert scene.ask(1, "SET k earlier") + scene.ask(0, "SET k later") + scene.ask(2, "GET k") == [
        b"OK",
        b"OK",
        b"later",
    ]


@pytest.mark.slow
def test_what_one_quorum_has_read_is_read_by_every_other_one() -> None:
    """The write has reached a single replica."""
    scene = Scene(directives={**STRICT, "max-hints-size": "1"})
    scene.cut((0, 1), (0, 2), breaks=True)
    assert str(scene.ask(0, "SET k v")[0]).startswith("TIMEOUT")
    scene.run(5.0)
    scene.mend((0, 1), (0, 2), breaks=True)
    for unreachable, reader in ((2, 1), (0, 2)):
        scene.wait_for_rest()
        scene.process(unreachable).kill()
        scene.run(2.0)
        assert scene.ask(reader, "GET k") == [b"v"]
        scene.process(unreachable).start()
