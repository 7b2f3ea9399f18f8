"""Settling shortens the context of a collection at rest, and never brings back what was deleted."""

from __future__ import annotations

import pytest

from respkv import formats
from respkv.datatypes.collection import open_record
from respkv.datatypes.folding import TOTALS_MAX
from respkv.repair.reaping import reaper
from respkv.repair.reaping.reaper import Reaper
from respkv.repair.reaping.tombstones import SETTLE
from respkv.simulation.checks.copies import held_record
from respkv.versions.records import INTERVALS_KEPT
from tests.simulation.restarts import RESTARTS, count_in_lives, formats_in_use, totals_held
from tests.simulation.scene import Scene, both_ways

GRACE = {"tombstone-grace": "10"}
"""Longer than a restart takes, so that a key comes to rest only after the last one."""
LIVES = INTERVALS_KEPT + 1
CUT = both_ways(0, 1, 2)


def are_settled(scene: Scene, key: str) -> list[bool]:
    return [not open_record(held_record(process, key.encode())).context.intervals for process in scene.world.processes]


def cut_off_while_settling(scene: Scene, key: str) -> None:
    """Let the first node settle a key alone: it is cut off just before it tells the others."""
    reap = Reaper._reap

    def cut_and_reap(self: Reaper, batch):
        scene.cut(*CUT, breaks=True)
        return reap(self, batch)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Reaper, "_reap", cut_and_reap)
        scene.wait_until(lambda: any(are_settled(scene, key)), step_s=0.1)
    scene.run(3.0)
    assert are_settled(scene, key) == [True, False, False]


def heal(scene: Scene) -> None:
    scene.mend(*CUT, breaks=True)
    scene.wait_for_rest()
    scene.ask(0, "RESPKV REPAIR")
    scene.wait_until(lambda: not scene.differences())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("increment", "removal"),
    [
        ("HINCRBY {} f 10", "HDEL {} f"),
        ("HINCRBY {} f 10", "DEL {}"),
        ("ZINCRBY {} 10 f", "ZREM {} f"),
        ("INCR {}", "DEL {}"),
    ],
)
@pytest.mark.sources
def test_a_number_that_is_deleted_beyond_a_cut_does_not_return_by_settling(increment: str, removal: str) -> None:
    scene = Scene(directives=GRACE)
    key = scene.key_of(primary=0)
    count_in_lives(scene, increment.format(key), lives=LIVES)
    cut_off_while_settling(scene, key)
    assert scene.ask(1, removal.format(key)) == [1]
    heal(scene)
    assert [scene.ask(index, f"EXISTS {key}") for index in range(3)] == [[0]] * 3


@pytest.mark.slow
@pytest.mark.sources
def test_a_member_that_two_leaders_have_added_does_not_return_by_settling() -> None:
    scene = Scene(directives={**GRACE, "read-quorum": "one", "write-quorum": "one"})
    key = scene.key_of(primary=0)
    count_in_lives(scene, f"SADD {key} stays", lives=1)
    scene.cut(*CUT, breaks=True)
    scene.run(3.0)
    for index in (0, 1):
        assert scene.ask(index, f"SADD {key} twice") == [1]
    heal(scene)
    cut_off_while_settling(scene, key)
    assert scene.ask(1, f"SREM {key} twice") == [1]
    heal(scene)
    assert [scene.ask(index, f"SMEMBERS {key}") for index in range(3)] == [[[b"stays"]]] * 3


@pytest.mark.slow
@pytest.mark.sources
def test_an_expiry_that_is_set_beyond_a_cut_outlasts_settling() -> None:
    scene = Scene(directives=GRACE)
    key = scene.key_of(primary=0)
    scene.ask(0, f"INCR {key}", f"EXPIRE {key} 1000", f"PERSIST {key}")
    count_in_lives(scene, f"INCR {key}", lives=LIVES)
    cut_off_while_settling(scene, key)
    assert scene.ask(1, f"PEXPIRE {key} 1") == [1]
    heal(scene)
    assert [scene.ask(index, f"EXISTS {key}") for index in range(3)] == [[0]] * 3


@pytest.mark.slow
def test_replicas_collapse_numbers_together_with_a_leader_of_the_first_release(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reaper, "RAISE_FLOOR", SETTLE)
    scene = Scene(directives=GRACE)
    key = scene.key_of(primary=0)
    count_in_lives(scene, f"HINCRBY {key} f 1", lives=LIVES)
    scene.wait_until(lambda: all(are_settled(scene, key)))
    assert (totals_held(scene, key), scene.differences()) == ({0}, [])
    assert scene.ask(1, f"HGET {key} f") == [b"%d" % LIVES]


@pytest.mark.slow
@pytest.mark.parametrize(("in_use", "totals_count"), [(2, RESTARTS), (3, TOTALS_MAX - 1)])
def test_a_number_at_rest_is_folded_only_if_format_3_is_in_use(in_use: int, totals_count: int) -> None:
    """Its last change came before its totals were old enough for a fold."""
    scene = Scene(first_format=2, directives={"tombstone-grace": "30"})
    key = scene.key_of(primary=0)
    scene.wait_until(lambda: in_use == 2 or scene.node(0).upgrades.want(formats.FOLDS))
    count_in_lives(scene, f"HINCRBY {key} f 1", lives=RESTARTS)
    assert totals_held(scene, key) == {RESTARTS}
    scene.wait_until(lambda: all(are_settled(scene, key)), within_s=120.0)
    scene.run(5.0)
    assert (formats_in_use(scene), totals_held(scene, key)) == ({in_use}, {totals_count})
    assert scene.ask(1, f"HGET {key} f") == [b"%d" % RESTARTS]
