"""Collections that do not fit into a frame reach every replica, and take commands while a replica catches up."""

from __future__ import annotations

import pytest

from respkv.datatypes.collection import open_record
from respkv.datatypes.elements import sections
from respkv.simulation.checks.copies import held_record
from respkv.transport import bounds
from tests.simulation.scene import Scene, both_ways

JOB = "x" * 100_000
JOBS_COUNT = 12
QUIET = {"anti-entropy-interval": "0"}


@pytest.fixture(params=[50_000, 10_000], ids=["undivided", "divided"])
def _short_frames(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Twelve jobs do not fit into a frame. They are one message, or too long for one."""
    monkeypatch.setattr(bounds, "frame_bytes_max", lambda _: 1 << 20)
    monkeypatch.setattr(sections, "BYTES_MAX", request.param)


def lengths(scene: Scene, key: str) -> list[int]:
    return [open_record(held_record(process, key.encode())).count() for process in scene.world.primaries(key.encode())]


def push_jobs(scene: Scene, index: int, key: str) -> None:
    for number in range(1, JOBS_COUNT + 1):
        assert scene.ask(index, f"RPUSH {key} {JOB}") == [number]


@pytest.mark.slow
@pytest.mark.usefixtures("_short_frames")
@pytest.mark.parametrize(
    ("nodes", "directives"),
    [(3, QUIET), (5, QUIET), (3, {"anti-entropy-interval": "1", "max-hints-size": "1"})],
    ids=["hint of a replica", "hint of a fallback", "anti-entropy"],
)
def test_few_long_elements_reach_a_replica_that_was_away(nodes: int, directives: dict[str, str]) -> None:
    scene = Scene(nodes=nodes, directives=directives)
    key = scene.key_of(primary=0)
    scene.process(0).kill()
    scene.run(3.0)
    push_jobs(scene, 1, key)
    scene.process(0).start()
    scene.run(5.0)
    scene.wait_for_rest()
    assert lengths(scene, key) == [JOBS_COUNT] * 3
    assert scene.strays() == []


@pytest.mark.slow
@pytest.mark.usefixtures("_short_frames")
@pytest.mark.parametrize("unreachable", [0, 1], ids=["leader", "other replica"])
def test_a_command_repairs_few_long_elements(unreachable: int) -> None:
    scene = Scene(directives={**QUIET, "max-hints-size": "1", "read-quorum": "quorum"})
    key = scene.key_of(primary=0)
    scene.process(unreachable).kill()
    scene.run(3.0)
    push_jobs(scene, 2, key)
    scene.process(unreachable).start()
    scene.run(5.0)
    assert 0 in lengths(scene, key)
    assert [scene.ask(0, f"LLEN {key}") for _ in range(2)] == [[JOBS_COUNT]] * 2
    scene.run(2.0)
    assert lengths(scene, key) == [JOBS_COUNT] * 3


@pytest.mark.slow
@pytest.mark.usefixtures("_short_frames")
def test_few_long_elements_are_copied_from_the_tables_to_a_new_replica() -> None:
    scene = Scene(directives={**QUIET, "replication-factor": "1"})
    key = scene.key_of(primary=0)
    push_jobs(scene, 0, key)
    scene.node(0).freeze_soon()
    scene.run(3.0)
    scene.process(0).kill()
    scene.process(0).start()
    scene.run(3.0)
    assert scene.ask(1, "CONFIG SET replication-factor 3") == [b"OK"]
    scene.run(5.0)
    scene.wait_for_rest()
    assert lengths(scene, key) == [JOBS_COUNT] * 3


@pytest.mark.slow
@pytest.mark.usefixtures("_short_frames")
def test_what_one_command_has_written_reaches_the_replicas_although_it_fits_into_no_frame() -> None:
    scene = Scene(directives=QUIET)
    key = scene.key_of(primary=0)
    push_jobs(scene, 0, key)
    scene.ask(0, f"COPY {key} copy{{{key}}}")
    scene.run(5.0)
    scene.wait_for_rest()
    assert lengths(scene, f"copy{{{key}}}") == [JOBS_COUNT] * 3


@pytest.mark.slow_cases
@pytest.mark.usefixtures("_short_frames")
def test_a_pipeline_of_long_elements_is_written_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("respkv.leader.executor.RUN_BYTES_MAX", 5000)
    monkeypatch.setattr("respkv.leader.runner.RUN_BYTES_MAX", 5000)
    scene = Scene(directives=QUIET)
    key = scene.key_of(primary=0)
    assert scene.ask(0, *[f"RPUSH {key} {JOB}"] * JOBS_COUNT) == list(range(1, JOBS_COUNT + 1))


def far_behind(
    monkeypatch: pytest.MonkeyPatch, *, unreachable: int, nodes: int = 3, **directives: str
) -> tuple[Scene, str]:
    """Return a cluster in which a node that is just back needs seconds to get a list, and its key, led by node 0."""
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    monkeypatch.setattr("respkv.datatypes.comparison.ENTRIES_PER_DELTA", 4)
    monkeypatch.setattr("respkv.repair.anti_entropy.collection_sync.RANGES_PER_RPC", 1)
    monkeypatch.setattr("respkv.repair.anti_entropy.collection_sync.CELLS_LISTED_TO_EMPTY", 4)
    scene = Scene(nodes=nodes, directives=QUIET | directives, delay_s=(0.01, 0.01))
    key = scene.key_of(primary=0)
    scene.process(unreachable).kill()
    scene.run(3.0)
    assert (
        scene.ask(2, *(f"RPUSH {key} {' '.join(map(str, range(first, first + 5)))}" for first in range(0, 1000, 5)))[-1]
        == 1000
    )
    scene.process(unreachable).start()
    scene.wait_until(scene.world.is_connected, step_s=0.01)
    scene.run(1.2)
    return scene, key


@pytest.mark.slow
@pytest.mark.parametrize(
    ("unreachable", "nodes", "hints"), [(0, 3, "1gb"), (0, 5, "1gb"), (0, 3, "1"), (1, 3, "1gb"), (1, 3, "1")]
)
def test_a_queue_takes_commands_while_a_replica_catches_up(
    monkeypatch: pytest.MonkeyPatch, *, unreachable: int, nodes: int, hints: str
) -> None:
    scene, key = far_behind(monkeypatch, unreachable=unreachable, nodes=nodes, **{"max-hints-size": hints})
    count = 0
    while len(set(lengths(scene, key))) > 1:
        began = scene.world.schedule.now
        replies = scene.ask(count % nodes, f"RPUSH {key} new", f"INCR other{{{key}}}", f"LPOP {key}")
        assert replies == [1001, count + 1, b"%d" % count]
        assert scene.world.schedule.now - began < 0.5
        count += 1
        scene.run(0.2)
        assert count < 200
    assert count > 5
    assert scene.ask(1, f"LLEN {key}", f"LINDEX {key} 0") == [1000, b"%d" % count]
    scene.wait_for_rest()
    assert scene.differences() == []


@pytest.mark.slow
def test_clients_wait_for_elements_while_the_leader_catches_up(monkeypatch: pytest.MonkeyPatch) -> None:
    scene, key = far_behind(monkeypatch, unreachable=0)
    assert scene.ask(1, f"BLPOP {key} 1") == [[key.encode(), b"0"]]
    waiting = scene.send(2, f"BLMOVE empty{{{key}}} {key} LEFT LEFT 0", f"LPOP {key}")
    scene.run(0.5)
    assert scene.ask(1, f"RPUSH empty{{{key}}} first") == [1]
    scene.run(0.5)
    assert waiting.replies == [b"first", b"first"]
    assert lengths(scene, key)[0] < 999


@pytest.mark.slow
def test_a_read_that_finds_an_element_on_one_replica_gives_it_to_its_whole_quorum_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The third replica was equal to the leader before the leader took the element."""
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    scene = Scene(directives={**QUIET, "max-hints-size": "1", "sloppy-quorum": "no", "read-repair": "off"})
    leader, ahead, third = scene.replicas("k", scene.process(0).region)
    assert scene.ask(leader, "SADD k " + " ".join(map(str, range(20)))) == [20]
    scene.run(0.5)
    cut = both_ways(ahead, leader, third)
    scene.cut(*cut, breaks=True)
    scene.run(5.0)
    assert scene.ask(ahead, "RESPKV QUORUM W one R one", "SADD k lone") == [b"OK", 1]
    scene.mend(*cut, breaks=True)
    scene.wait_for_rest()
    assert lengths(scene, "k") == [20, 21, 20]
    assert scene.ask(leader, "RESPKV QUORUM R all", "SCARD k") == [b"OK", 21]
    assert lengths(scene, "k") == [21] * 3


@pytest.mark.slow
@pytest.mark.parametrize("read_quorum", ["quorum", "1"])
@pytest.mark.parametrize("unreachable", [1, 2], ids=["next leader", "last replica"])
def test_reads_wait_for_a_replica_that_missed_a_trim_only_if_their_quorum_needs_it(
    monkeypatch: pytest.MonkeyPatch, *, unreachable: int, read_quorum: str
) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    monkeypatch.setattr("respkv.repair.anti_entropy.collection_sync.RANGES_PER_RPC", 1)
    scene = Scene(directives=QUIET, delay_s=(0.01, 0.01))
    key = scene.key_of(primary=0)
    order = [process.index for process in scene.world.primaries(key.encode())]
    behind, current = order[unreachable], order[3 - unreachable]
    scene.ask(0, f"ZADD {key} " + " ".join(f"{number} m{number}" for number in range(1000)))
    scene.run(1.0)
    scene.process(behind).kill()
    scene.run(3.0)
    assert scene.ask(0, f"ZREMRANGEBYRANK {key} 0 499") == [500]
    scene.process(0).kill()
    scene.process(behind).start()
    scene.run(3.0)
    assert scene.ask(current, f"CONFIG SET read-quorum {read_quorum}") == [b"OK"]
    scene.run(1.0)
    (reply,), seconds = scene.timed(current, f"ZCARD {key}")
    if read_quorum == "1":
        assert (reply in {500, 1000}, seconds < 0.5) == (True, True)
    else:
        assert reply == 500 or "did nothing" in str(reply)
        scene.wait_until(lambda: scene.ask(current, f"ZCARD {key}") == [500])
        assert open_record(held_record(scene.process(behind), key.encode())).count() == 500
