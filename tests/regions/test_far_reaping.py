"""Reaping, settling and folding with several regions, where each key has several leaders."""

from __future__ import annotations

import pytest

from respkv.repair.reaping.reaper import Reaper
from respkv.simulation.checks.copies import held_record
from respkv.transport import frames
from respkv.versions.records import INTERVALS_KEPT
from tests.simulation.restarts import RESTARTS, count_in_lives, restart, totals_held
from tests.simulation.scene import Scene

GRACE = {"tombstone-grace": "5"}


def holders(scene: Scene, key: str) -> list[int]:
    return [process.index for process in scene.world.processes if held_record(process, key.encode())]


@pytest.mark.slow
def test_tombstones_are_reaped_once_while_writes_are_on_their_way() -> None:
    scene = Scene(regions="eu eu eu us us us", directives=GRACE)
    keys = [f"k{number}" for number in range(40)]
    scene.ask(0, *(f"SET {key} v" for key in keys))
    scene.run(0.2)
    assert scene.ask(0, f"DEL {' '.join(keys[:20])}") + scene.ask(3, f"DEL {' '.join(keys[20:])}") == [20, 20]
    for _ in range(400):
        scene.ask(0, "SET busy v")
        scene.ask(3, "SET busy v")
        scene.run(0.05)
    assert [key for key in keys if holders(scene, key)] == []
    assert [node.reaper.reaped_total for _, node in scene.world.nodes()] == [len(keys)] * 6
    assert not any(
        node.reaper.unconfirmed_total or node.hints.statistics.stored_total for _, node in scene.world.nodes()
    )


@pytest.mark.slow
def test_a_tombstone_stays_while_another_region_lacks_it() -> None:
    scene = Scene(regions="eu us", directives=GRACE)
    scene.ask(0, "SET k v")
    scene.run(1.0)
    scene.cut(*scene.around("us"), breaks=True)
    assert scene.ask(0, "DEL k") == [1]
    scene.node(0).hints.forget_all()
    scene.run(30.0)
    assert holders(scene, "k") == [0, 1]
    assert scene.node(0).reaper.figures()["reaping_waits"] == "a region is away"
    scene.mend(*scene.around("us"), breaks=True)
    scene.run(5.0)
    assert scene.ask(0, "GET k") + scene.ask(1, "GET k") == [None, None]
    scene.wait_until(lambda: not holders(scene, "k"))


@pytest.mark.slow
def test_a_tombstone_stays_while_an_older_write_is_on_its_way_to_another_region() -> None:
    """Its coordinator is no replica. The write becomes a hint only after three times `request-timeout`."""
    patient = {"request-timeout": "10000", "replication-factor": "1"}
    scene = Scene(regions="eu eu us", directives={**GRACE, **patient})
    key = scene.key_of(primary=0, without=1)
    scene.node(2).frame_handlers._handlers[frames.RELAY] = lambda *_: None
    assert scene.ask(1, f"SET {key} v") == [b"OK"]
    scene.run(0.2)
    scene.node(2).frame_handlers._handlers[frames.RELAY] = scene.node(2).regions.entrance.on_write
    assert scene.ask(0, f"DEL {key}") == [1]
    scene.run(29.0)
    assert (holders(scene, key), scene.node(0).reaper.unconfirmed_total > 0) == ([0, 2], True)
    scene.wait_until(lambda: not holders(scene, key))


def change_during_the_last_step(scene: Scene, command: str) -> None:
    """Let the second node run a command while the first one tells it to reap or settle."""
    reap, reaper = Reaper._reap, scene.node(0).reaper

    def change_and_reap(self: Reaper, batch):
        scene.send(1, command)
        return reap(self, batch)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Reaper, "_reap", change_and_reap)
        scene.wait_until(lambda: reaper.settled_total + reaper.reaped_total, step_s=0.1)


@pytest.mark.slow
@pytest.mark.sources
def test_a_field_that_another_region_deletes_while_it_is_settled_does_not_return() -> None:
    scene = Scene(regions="eu us", directives={"tombstone-grace": "10"})
    count_in_lives(scene, "HINCRBY h f 1", lives=INTERVALS_KEPT + 1)
    change_during_the_last_step(scene, "HDEL h f")
    scene.ask(0, "RESPKV REPAIR")
    scene.run(5.0)
    assert scene.node(1).reaper.settled_total == 0
    assert scene.ask(0, "HGET h f") + scene.ask(1, "HGET h f") == [None, None]
    assert scene.differences() == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "commands", [["SADD s a", "DEL s"], ["SADD s a"] * (INTERVALS_KEPT + 1)], ids=["reaped", "settled"]
)
@pytest.mark.sources
def test_regions_become_equal_if_one_has_changed_a_collection_before_the_last_step(commands: list[str]) -> None:
    scene = Scene(regions="eu us", directives={"tombstone-grace": "10", "anti-entropy-interval": "0"})
    for number, command in enumerate(commands):
        count_in_lives(scene, command.replace(" a", f" m{number}"), lives=1)
    change_during_the_last_step(scene, "SADD s late")
    scene.run(4.0)
    assert (scene.ask(0, "SISMEMBER s late"), scene.differences()) == ([1], [])
    assert scene.node(0).store.trees.roots == scene.node(1).store.trees.roots


@pytest.mark.slow
def test_numbers_are_folded_while_two_regions_increment_them() -> None:
    scene = Scene(regions="eu us", directives=GRACE)
    for life in range(RESTARTS):
        scene.ask(life % 2, "HINCRBY h f 1")
        restart(scene, life % 2)
    for _ in range(150):
        scene.send(0, "HINCRBY h f 1")
        scene.send(1, "HINCRBY h f 1")
        scene.run(0.1)
    # An anchor, its sum, and the totals of the two leaders.
    assert totals_held(scene, "h") == {4}
    assert scene.ask(0, "HGET h f") + scene.ask(1, "HGET h f") == [b"%d" % (RESTARTS + 300)] * 2
    scene.run(3.0)
    scene.send(0, "HINCRBY h f 1")
    scene.run(0.01)
    assert not scene.node(0).executor.fold_candidates.places
