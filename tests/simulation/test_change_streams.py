"""A scene for each rule of change streams. Each one fails with a bug of `bugs/change_streams.py`."""

from __future__ import annotations

import pytest

from respkv.cluster.state import RING_FILE
from respkv.simulation.backups.backups import Backups
from tests.simulation.scene import both_ways
from tests.simulation.streamed import Streamed


class Apart(Streamed):
    """One node has the stream, and the other one the only copy of `keys`. So no other replica makes up for it."""

    def __init__(self, **directives: str) -> None:
        super().__init__(nodes=2, directives={"replication-factor": "1", "sloppy-quorum": "no", **directives})
        self.owner = 1 - self.home
        self.keys = [key for number in range(100) if self.replicas(key := f"k{number}", "") == [self.owner]]

    def write(self, key: str) -> None:
        assert self.ask(self.owner, f"SET {key} v") == [b"OK"]

    def news_after_outage(self, *, crashes: bool = False) -> set[str]:
        if crashes:
            self.run(0.1)
            self.process(self.owner).kill()
            self.process(self.owner).start()
        self.process(self.home).start()
        self.wait_for_rest()
        return set(self.news())


@pytest.mark.slow
def test_a_replica_that_catches_up_names_the_key_again() -> None:
    scene = Streamed(nodes=3)
    key, late = scene.key_of(primary=scene.home), (scene.home + 1) % 3
    cuts = both_ways(late, *{0, 1, 2} - {late})
    scene.cut(*cuts, breaks=True)
    assert scene.ask(scene.home, f"SET {key} v") == [b"OK"]
    assert scene.news() == [f"{key} changed"]
    assert scene.ask(late, "RESPKV QUORUM R 1", f"GET {key}") == [b"OK", None]
    scene.mend(*cuts, breaks=True)
    scene.wait_for_rest()
    assert set(scene.news()) == {f"{key} changed"}


@pytest.mark.slow
def test_a_change_during_a_report_is_named_again() -> None:
    scene = Apart()
    key = scene.keys[0]
    scene.cut((scene.home, scene.owner))
    scene.write(key)
    assert scene.news() == [f"{key} changed"]
    assert scene.node(scene.owner).change_streams.backlog.sent is not None
    scene.write(key)
    scene.mend((scene.home, scene.owner))
    assert scene.news() == [f"{key} changed"]


@pytest.mark.slow
def test_names_wait_for_the_end_of_an_outage() -> None:
    scene = Apart()
    scene.process(scene.home).kill()
    scene.write(scene.keys[0])
    scene.run(4.0)
    assert scene.news_after_outage() == {f"{scene.keys[0]} changed"}


@pytest.mark.slow
def test_names_survive_a_freeze_and_a_crash_during_an_outage() -> None:
    scene = Apart()
    noted, logged = scene.keys[:2]
    disk = scene.process(scene.owner).disk
    scene.process(scene.home).kill()
    scene.write(noted)
    log_start = disk.log_start
    scene.node(scene.owner).freeze_soon()
    scene.wait_until(lambda: disk.log_start > log_start)
    scene.write(logged)
    assert scene.news_after_outage(crashes=True) == {f"{noted} changed", f"{logged} changed"}


@pytest.mark.slow
def test_a_note_has_the_names_of_its_own_turn() -> None:
    scene = Apart()
    sender = scene.node(scene.owner).change_streams
    scene.process(scene.home).kill()
    # Each turn writes a note, up to that of the write.
    sender.needs_checkpoint = True
    scene.process(scene.owner).on_turn = lambda _: setattr(sender, "needs_checkpoint", not sender.backlog.names_count())
    scene.write(scene.keys[0])
    assert scene.news_after_outage(crashes=True) == {f"{scene.keys[0]} changed"}


@pytest.mark.slow
def test_a_full_backlog_becomes_a_rescan() -> None:
    scene = Apart(maxmemory="16000")
    scene.process(scene.home).kill()
    for key in scene.keys[:25]:
        scene.write(key)
    assert "k* rescan" in scene.news_after_outage()


@pytest.mark.slow
def test_adopted_snapshots_cause_one_round_of_rescans() -> None:
    scene = Streamed(nodes=3)
    snapshots = [process.disk.copy() for process in scene.world.processes]
    assert scene.ask(0, "SET k lost") == [b"OK"]
    assert set(scene.news()) == {"k changed"}
    for process, snapshot in zip(scene.world.processes, snapshots, strict=True):
        process.kill()
        process.disk.put_back(snapshot, is_snapshot=True)
        process.adopt("token")
    for expected in ({"k* rescan"}, set()):
        for process in scene.world.processes:
            process.start()
        scene.wait_for_rest()
        scene.run(3.0)
        assert scene.ask(0, "GET k") == [None]
        assert set(scene.news()) == expected
        for process in scene.world.processes:
            process.kill()


@pytest.mark.slow
def test_a_recovery_causes_a_rescan_although_a_power_failure_keeps_only_its_ring():
    scene = Apart()
    scene.write(scene.keys[0])
    assert scene.news() == [f"{scene.keys[0]} changed"]
    lost, survivor = scene.process(scene.owner), scene.process(scene.home)
    lost.kill()
    scene.run(10.0)
    ring, log = survivor.disk.files[RING_FILE], list(survivor.disk.log)
    scene.send(scene.home, f"RESPKV RECOVER WITHOUT {lost.me}")
    scene.wait_until(lambda: survivor.disk.files[RING_FILE] != ring, step_s=0.0002)
    survivor.disk.log[:] = log
    survivor.kill()
    survivor.start()
    scene.run(5.0)
    assert lost.me not in survivor.node.cluster.ring.holders
    assert scene.news() == ["k* rescan"]


@pytest.mark.slow
def test_a_recovery_causes_a_rescan() -> None:
    scene = Apart()
    scene.write(scene.keys[0])
    assert scene.news() == [f"{scene.keys[0]} changed"]
    lost = scene.process(scene.owner)
    lost.kill()
    scene.wait_until(lambda: scene.ask(scene.home, f"RESPKV RECOVER WITHOUT {lost.me}") == [b"OK"])
    scene.run(3.0)
    assert scene.ask(scene.home, f"GET {scene.keys[0]}") == [None]
    assert scene.news() == ["k* rescan"]


@pytest.mark.slow
def test_a_backup_lacks_the_stream_but_has_other_keys_of_its_name() -> None:
    scene = Streamed(nodes=1, directives={"db1-change-stream": "*"})
    scene.ask(0, "SET k v", "XADD changes:0 * my own", "SELECT 15", "SET changes:1 text", "SELECT 0")
    assert scene.news() == ["k changed"]
    snapshot = Backups(scene.world).back_up(scene.process(0))
    assert snapshot is not None
    assert set(snapshot.values) == {(0, b"k"), (0, b"changes:0"), (15, b"changes:1")}


@pytest.mark.slow
def test_a_join_names_no_key() -> None:
    scene = Streamed(nodes=3, newcomers=1)
    assert scene.ask(0, *(f"SET k{number} v" for number in range(20))) == [b"OK"] * 20
    assert len(set(scene.news())) == 20
    scene.process(2).start()
    scene.wait_until(lambda: scene.process(2).me in scene.node(0).cluster.ring.holders)
    scene.wait_for_rest()
    assert scene.news() == []


def test_the_database_of_the_streams_stays_linearizable_and_unwatched() -> None:
    scene = Streamed(nodes=1)
    (watching,) = scene.ask(0, "CONFIG SET db15-change-stream *")
    assert "would report its own stream" in str(watching)
    (switching,) = scene.ask(0, "CONFIG SET db15-consistency available")
    assert "first unset db0-change-stream" in str(switching)


@pytest.mark.sources
def test_the_sender_starts_again_after_an_exception() -> None:
    scene = Streamed(nodes=1)
    backlog = scene.node(0).change_streams.backlog

    def fail_once(_: int) -> None:
        del backlog.take
        raise RuntimeError("planted")

    backlog.take = fail_once
    assert scene.ask(0, "SET k v") == [b"OK"]
    assert scene.news() == ["k changed"]
    (problem,) = scene.world.trace.problems
    assert "planted" in problem


@pytest.mark.slow
def test_a_node_that_was_down_during_a_flush_causes_no_second_rescan() -> None:
    scene = Streamed(nodes=3)
    absent = (scene.home + 1) % 3
    scene.process(absent).kill()
    scene.run(2.0)
    assert scene.ask(scene.home, "FLUSHDB") == [b"OK"]
    assert set(scene.news()) == {"k* rescan"}
    scene.process(absent).start()
    scene.wait_for_rest()
    assert scene.news() == []


@pytest.mark.slow
def test_a_replica_that_is_rebuilt_in_place_names_the_keys_that_it_lacked() -> None:
    scene = Streamed(nodes=3)
    key, late = scene.key_of(primary=scene.home), (scene.home + 1) % 3
    assert scene.ask(scene.home, f"SET {key} old") == [b"OK"]
    assert set(scene.news()) == {f"{key} changed"}
    cuts = both_ways(late, *{0, 1, 2} - {late})
    scene.cut(*cuts, breaks=True)
    assert scene.ask(scene.home, f"SET {key} new") == [b"OK"]
    assert set(scene.news()) == {f"{key} changed"}
    assert scene.ask(late, "RESPKV QUORUM R 1", f"GET {key}") == [b"OK", b"old"]
    # That is the state of a copied directory whose data cannot be set aside.
    scene.node(late).topology.set_state(lacks_data=True, is_held=False)
    scene.mend(*cuts, breaks=True)
    scene.run(5.0)
    assert scene.node(late).replica.rebuilding
    assert set(scene.news()) == {f"{key} changed"}


@pytest.mark.slow
def test_a_crash_before_the_turn_after_a_freeze_causes_no_rescan():
    """The mixed seed 248943938 found this. A real freeze cannot end while the event loop stands still."""
    scene = Apart()
    process, node = scene.process(scene.owner), scene.node(scene.owner)
    scene.write(scene.keys[0])
    scene.news()
    obey = process.disk.obey

    def stop_at_freeze(departures):
        obey(departures)
        if departures.freeze is not None:
            process.disk.obey = obey
            process.stop(5)

    process.disk.obey = stop_at_freeze
    node.freeze_soon()
    scene.run(1)
    assert process.disk.obey == obey
    process.kill()
    process.start()
    scene.wait_for_rest()
    assert not [entry for entry in scene.news() if "rescan" in entry]
