"""Wall clocks that are wrong, by a jump or from the start, and clocks that an operator changes."""

from __future__ import annotations

import pytest

from respkv.cluster.fitness import CLOCK, CLOCK_IGNORED
from respkv.simulation.process import EPOCH_MS
from respkv.simulation.world import World
from respkv.versions.clock import LASTING_S, milliseconds
from respkv.versions.records import holds_value
from tests.simulation.scene import Scene, both_ways

HOUR_MS = 3_600_000.0


def ahead_ms(scene: Scene, index: int) -> float:
    """Return how far the timestamps of a node are ahead of its clock."""
    process = scene.process(index)
    return milliseconds(scene.node(index).clock.last) - process.clock.read(scene.world.schedule.now)


def errors_s(scene: Scene) -> list[int]:
    """Return how far the time of each running node is ahead of the true time."""
    true_ms = EPOCH_MS + 1000 * scene.world.schedule.now
    return [round((node.context.turn.wall_ms - true_ms) / 1000) for _, node in scene.world.nodes()]


def are_stamps_true(scene: Scene) -> bool:
    true_ms = EPOCH_MS + 1000 * scene.world.schedule.now
    return all(milliseconds(node.clock.last) < true_ms + 1000 for _, node in scene.world.nodes())


def faults(scene: Scene, index: int, *, seen_by: int) -> list[str]:
    return sorted(scene.node(seen_by).membership.fitness.faults_of(scene.process(index).me))


def restart(scene: Scene, index: int, *, hours: float) -> None:
    scene.process(index).kill()
    scene.skew(index, hours * HOUR_MS)
    scene.process(index).start()


def after_a_lone_start(*, missed: str, sent: list[str]) -> Scene:
    """Node 0 misses a command while it is down, and gets others before it has heard a peer again."""
    scene = Scene()
    assert scene.ask(0, "SET first 1") == [b"OK"]
    scene.process(0).kill()
    scene.run(10.0)
    assert scene.ask(1, missed) == [b"OK"]
    scene.cut(*both_ways(0, 1, 2))
    scene.process(0).start()
    scene.run(0.1)
    assert scene.ask(0, *sent) == [b"OK"] * len(sent)
    scene.mend(*both_ways(0, 1, 2))
    scene.wait_for_rest()
    return scene


@pytest.mark.slow
@pytest.mark.parametrize("hours", [-25.0, 23.9, 25.0])
def test_a_single_wrong_reading_of_the_clock_has_no_effect(hours: float) -> None:
    # After a jump of more than a day, every peer refused the node until it restarted. After a smaller one, all clocks
    # followed it.
    scene = Scene()
    assert scene.ask(0, "SET a 1 EX 1000") == [b"OK"]
    scene.skew(1, hours * HOUR_MS)
    scene.run(0.05)
    assert scene.ask(1, "SET b 1") == [b"OK"]
    scene.skew(1, -hours * HOUR_MS)
    scene.run(5.0)
    assert [scene.ask(index, "GET a", "SET b 2") for index in range(3)] == [[b"1", b"OK"]] * 3
    assert max(abs(ahead_ms(scene, index)) for index in range(3)) < 1000
    assert scene.world.trace.problems == []


@pytest.mark.slow
@pytest.mark.parametrize("hours", [1, -1, 48, -48])
@pytest.mark.parametrize("how", ["jump", "start"])
def test_one_wrong_clock_expires_nothing_and_stops_nothing(how: str, hours: int) -> None:
    scene = Scene(directives={"db0-shards": "4", "db0-consistency": "linearizable", "tombstone-grace": "5"})
    keys = [scene.key_of(primary=index) for index in range(3)]

    def ask_both(index: int, *lines: str) -> list[object]:
        """Return the replies, which must be the same in the linearizable and in an available database."""
        replies = scene.ask(index, "SELECT 0", *lines)
        assert scene.ask(index, "SELECT 1", *lines) == replies
        return replies[1:]

    for key in keys:
        held = ask_both(0, f"SET {key} mine EX 1800", f"HSETEX {{{key}}}h EX 1800 FIELDS 1 f v", f"SET {key}s v EX 8")
        assert held == [b"OK", 1, b"OK"]
    if how == "jump":
        scene.skew(1, hours * HOUR_MS)
    else:
        restart(scene, 1, hours=hours)
    for round_number in range(3):
        for index in (1, 0, 2):
            for key in keys:
                lines = f"SET {key} theirs NX EX 1800", f"HGET {{{key}}}h f", f"SET {key}n {round_number} EX 100"
                assert ask_both(index, *lines, f"TTL {key}n") == [None, b"v", b"OK", 100]
        scene.run(LASTING_S * 0.7)
    assert errors_s(scene) == [0, 0, 0]
    assert are_stamps_true(scene)
    assert [ask_both(1, f"EXISTS {key}s") for key in keys] == [[0]] * 3
    assert faults(scene, 1, seen_by=0) == [CLOCK_IGNORED]
    assert hours == -48 or scene.node(1).membership.fitness.term == 0
    scene.skew(1, -hours * HOUR_MS)
    scene.wait_until(lambda: not scene.world.unrest())
    scene.run(0.5)
    assert [each for each in scene.world.trace.problems if "some messages were skipped" not in each] == []
    assert faults(scene, 1, seen_by=0) == []
    assert scene.differences() == []


@pytest.mark.slow
@pytest.mark.parametrize("hours", [48, -48])
@pytest.mark.parametrize("how", ["new cluster", "whole restart"])
def test_a_cluster_starts_with_one_wrong_clock(how: str, hours: int) -> None:
    scene = Scene()
    assert scene.ask(0, "SET k v EX 600") == [b"OK"]
    if how == "new cluster":
        scene.world = World(scene.world.scenario, keep_trace=True)
        scene.skew(1, hours * HOUR_MS)
        scene.world.start()
    else:
        scene.kill_region("")
        scene.skew(1, hours * HOUR_MS)
        scene.process(1).start()
        assert str(scene.ask(1, "SET other v")[0]).startswith("NOQUORUM")
        scene.start_region("")
    scene.run(3.0)
    assert errors_s(scene) == [0, 0, 0]
    assert are_stamps_true(scene)
    reader = scene.send(1, "SET other v EX 600", "EXISTS k")
    scene.run(0.1)
    assert reader.replies == [b"OK", int(how == "whole restart")]


@pytest.mark.slow
def test_a_node_that_starts_with_a_wrong_clock_and_finds_no_majority_refuses_writes() -> None:
    scene = Scene()
    key = scene.key_of(primary=1)
    assert scene.ask(0, f"SET {key} mine EX 600") == [b"OK"]
    scene.process(2).kill()
    restart(scene, 1, hours=1)
    scene.run(2.0)
    assert str(scene.ask(1, "SET other v")[0]).startswith("CLOCKSKEW")
    assert faults(scene, 1, seen_by=0) == [CLOCK]
    assert scene.ask(0, f"SET {key} theirs NX", f"APPEND {key} !") == [None, 5]
    assert are_stamps_true(scene)
    scene.process(2).start()
    scene.run(1.0)
    assert scene.ask(1, "SET other v") == [b"OK"]
    assert errors_s(scene) == [0, 0, 0]


@pytest.mark.slow
def test_a_starting_node_serves_after_it_has_compared_clocks() -> None:
    scene = Scene(regions="eu us ap")
    assert scene.ask(0, "SET k v EX 600") == [b"OK"]
    scene.run(1.0)
    restart(scene, 0, hours=1)
    assert scene.ask(0, "GET k") == [b"v"]
    assert are_stamps_true(scene)


@pytest.mark.slow
def test_a_write_of_a_starting_node_that_hears_no_peer_has_a_stamp_of_the_present() -> None:
    scene = after_a_lone_start(missed="SET k old", sent=["RESPKV QUORUM W 1", "SET k new"])
    assert scene.ask(1, "GET k") == [b"new"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("missed", "sent", "read", "reply"),
    [
        ("SET k old", "FLUSHDB", "GET k", None),
        ("FLUSHDB", "FT.CREATE i SCHEMA f TAG", "FT._LIST", [b"i"]),
    ],
)
def test_a_command_without_a_quorum_has_such_a_stamp_too(missed: str, sent: str, read: str, reply: object) -> None:
    assert after_a_lone_start(missed=missed, sent=[sent]).ask(1, read) == [reply]


@pytest.mark.slow
@pytest.mark.parametrize("line", ["FLUSHDB", "CONFIG SET max-siblings 50"])
def test_a_starting_node_that_knows_its_clock_to_be_wrong_does_not_stamp_with_it(line: str) -> None:
    scene = Scene()
    scene.process(2).kill()
    restart(scene, 0, hours=1)
    scene.run(10.0)
    assert scene.node(0).context.coordinator.writes.is_clock_wrong
    assert scene.ask(0, line) == [b"OK"]
    assert are_stamps_true(scene)


@pytest.mark.slow
def test_a_node_that_is_cut_off_ignores_a_jump() -> None:
    scene = Scene()
    scene.cut(*both_ways(1, 0, 2))
    scene.run(20.0)
    scene.skew(1, HOUR_MS)
    scene.run(LASTING_S + 2.0)
    assert errors_s(scene) == [0, 0, 0]


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 2, 3])
def test_a_jump_of_all_clocks_is_accepted_once_it_has_lasted(nodes: int) -> None:
    scene = Scene(nodes=nodes)
    for index in range(nodes):
        scene.skew(index, HOUR_MS)
    scene.run(LASTING_S - 1.0)
    assert scene.ask(0, "SET k v") == [b"OK"]
    assert errors_s(scene) == [0] * nodes
    scene.run(2.5)
    assert scene.ask(0, "SET k v") == [b"OK"]
    assert errors_s(scene) == [3600] * nodes
    assert scene.world.unrest() == ""


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "hours"), [(3, 1), (3, -1), (4, -1)])
def test_all_nodes_follow_when_an_operator_has_changed_most_clocks(nodes: int, hours: int) -> None:
    scene = Scene(nodes=nodes)
    for changed in range(nodes):
        scene.skew(changed, hours * HOUR_MS)
        for _ in range(25):
            scene.run(0.5)
            assert [scene.ask(index, "SET k v") for index in range(nodes)] == [[b"OK"]] * nodes
        assert errors_s(scene) == [3600 * hours * (2 * (changed + 1) > nodes)] * nodes
    assert scene.world.unrest() == ""


@pytest.mark.slow
def test_all_nodes_follow_most_clocks_further_ahead_than_they_accept_stamps() -> None:
    scene = Scene()
    for index in (0, 1):
        scene.skew(index, 48 * HOUR_MS)
        scene.run(LASTING_S + 2.0)
    assert errors_s(scene) == [48 * 3600] * 3
    assert [scene.ask(index, "SET k v") for index in range(3)] == [[b"OK"]] * 3


@pytest.mark.slow
def test_a_node_reports_that_others_refuse_its_timestamps() -> None:
    scene = Scene(nodes=2)
    restart(scene, 1, hours=25)
    scene.run(5.0)
    told = [text for _, text in scene.world.trace.lines if "so they refuse everything that it sends" in text]
    assert len(told) == 1
    assert told[0].startswith("n1 warning")


@pytest.mark.slow
@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_node_of_a_pair_drops_no_value_early_by_a_fast_clock(is_restarted: bool) -> None:  # noqa: FBT001
    # Its copies looked equal to anti-entropy, so the values were still missing when its clock was right again.
    scene = Scene(nodes=2)
    assert scene.ask(0, "SET a 1 EX 1000", "SET b 1 EX 20") == [b"OK"] * 2
    scene.run(1.0)
    if is_restarted:
        restart(scene, 1, hours=1)
    else:
        scene.skew(1, HOUR_MS)
    scene.run(LASTING_S + 15.0)
    scene.skew(1, -HOUR_MS)
    scene.run(LASTING_S + 1.0)
    assert scene.ask(1, "RESPKV QUORUM R 1", "GET a") == [b"OK", b"1"]
    assert not holds_value(scene.node(1).store.get(b"b"))


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 4])
def test_a_clock_that_is_too_close_to_adopt_another_time_stops_writes_only_on_its_node(nodes: int) -> None:
    # With three nodes, all of them refused writes: two took the middle between their peers' clocks for the time.
    scene = Scene(nodes=nodes, directives={"max-clock-skew": "200"})
    scene.skew(1, 800)
    scene.run(3.0)
    refusing = [index for index in range(nodes) if str(scene.ask(index, "SET a 1")[0]).startswith("CLOCKSKEW")]
    assert refusing == [1]


@pytest.mark.slow
def test_siblings_can_be_written_after_a_fast_clock_moved_all_timestamps() -> None:
    # The node refused contexts that the cluster itself had created, because their timestamps were too far ahead.
    scene = Scene(nodes=2, directives={"conflict-resolution": "siblings"})
    restart(scene, 1, hours=20)
    scene.run(5.0)
    assert ahead_ms(scene, 0) > 19 * HOUR_MS
    key = scene.key_of(primary=0)
    lines = [f"SET {key} 1", f"SET {key} 2", f"GET {key}", f"SET {key} 3", f"APPEND {key} 4", f"GET {key}"]
    assert scene.ask(0, *lines) == [b"OK", b"OK", b"2", b"OK", 2, b"34"]


@pytest.mark.slow_cases
@pytest.mark.parametrize("unheard", [(1, 2), (1,)])
def test_a_node_that_starts_with_a_fast_clock_drops_no_value_while_it_hears_too_few_peers(unheard) -> None:
    scene = Scene()
    assert scene.ask(0, "SET k v EX 600") == [b"OK"]
    scene.run(0.1)
    scene.process(0).kill()
    scene.cut(*both_ways(0, *unheard))
    scene.skew(0, HOUR_MS)
    scene.process(0).start()
    scene.run(5.0)
    assert holds_value(scene.node(0).store.get(b"k"))
