"""Wall clocks that jump: for a moment, for good, and further than any other node accepts."""

from __future__ import annotations

import pytest

from respkv.versions.clock import ACCEPTED_AFTER_S, milliseconds
from respkv.versions.records import holds_value
from tests.simulation.scene import Scene, both_ways

HOUR_MS = 3_600_000.0


def ahead_ms(scene: Scene, index: int) -> float:
    """Return how far the timestamps of a node are ahead of its clock."""
    process = scene.process(index)
    return milliseconds(scene.node(index).clock.last) - process.clock.read(scene.world.schedule.now)


@pytest.mark.slow_cases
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
def test_a_lasting_jump_is_accepted_after_a_while() -> None:
    scene = Scene(directives={"max-clock-skew": "2000000"})
    scene.skew(1, HOUR_MS)
    scene.run(ACCEPTED_AFTER_S - 1.0)
    assert ahead_ms(scene, 1) < -HOUR_MS / 2
    scene.run(2.0)
    assert abs(ahead_ms(scene, 1)) < 1000


@pytest.mark.slow
def test_a_jump_to_the_time_of_the_other_nodes_is_accepted_at_once() -> None:
    scene = Scene()
    scene.skew(1, -HOUR_MS)
    scene.run(ACCEPTED_AFTER_S + 5.0)
    (reply,) = scene.ask(1, "SET a 1")
    assert str(reply).startswith("CLOCKSKEW")
    scene.skew(1, HOUR_MS)
    scene.run(1.0)
    assert scene.ask(1, "SET a 1") == [b"OK"]


@pytest.mark.slow
def test_a_node_reports_that_others_refuse_its_timestamps() -> None:
    scene = Scene()
    scene.process(1).kill()
    scene.skew(1, 25 * HOUR_MS)
    scene.process(1).start()
    scene.run(5.0)
    told = [text for _, text in scene.world.trace.lines if "so they refuse everything that it sends" in text]
    assert len(told) == 1
    assert told[0].startswith("n1 warning")


@pytest.mark.slow
@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_node_with_a_fast_clock_drops_no_value_early(is_restarted: bool) -> None:  # noqa: FBT001
    # Its copies looked equal to anti-entropy, so the values were still missing when its clock was right again.
    scene = Scene()
    assert scene.ask(0, "SET a 1 EX 1000", "SET b 1 EX 20") == [b"OK"] * 2
    scene.run(1.0)
    if is_restarted:
        scene.process(1).kill()
    scene.skew(1, HOUR_MS)
    if is_restarted:
        scene.process(1).start()
    scene.run(ACCEPTED_AFTER_S + 15.0)
    scene.skew(1, -HOUR_MS)
    scene.run(ACCEPTED_AFTER_S + 1.0)
    assert scene.ask(1, "RESPKV QUORUM R 1", "GET a") == [b"OK", b"1"]
    assert not holds_value(scene.node(1).store.get(b"b"))


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "hours"), [(3, 20.0), (3, 0.01), (3, -1.0), (4, 0.01), (5, -1.0)])
def test_a_wrong_clock_does_not_stop_writes_on_other_nodes(nodes: int, hours: float) -> None:
    # With three nodes, all of them refused writes: two took the middle between their peers' clocks for the time.
    scene = Scene(nodes=nodes)
    scene.skew(1, hours * HOUR_MS)
    scene.run(ACCEPTED_AFTER_S + 5.0)
    refusing = [index for index in range(nodes) if str(scene.ask(index, "SET a 1")[0]).startswith("CLOCKSKEW")]
    assert refusing == [1]


@pytest.mark.slow
def test_siblings_can_be_written_after_a_fast_clock_moved_all_timestamps() -> None:
    # The node refused contexts that the cluster itself had created, because their timestamps were too far ahead.
    scene = Scene(directives={"conflict-resolution": "siblings"})
    scene.process(1).kill()
    scene.skew(1, 20 * HOUR_MS)
    scene.process(1).start()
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
