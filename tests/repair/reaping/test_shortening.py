"""Numbers and contexts do not grow with the restarts of their leader, even if they are written all the time."""

from __future__ import annotations

import pytest

from respkv.datatypes.elements import sections
from respkv.datatypes.elements.causal_context import FOLDER
from respkv.datatypes.folding import TOTALS_MAX
from respkv.repair.reaping.shortening import TOTALS_BEFORE_SWITCH_MAX, LookAnswer, Shortening
from respkv.simulation.checks.copies import held_record
from respkv.transport.steps import Pause
from tests.simulation.restarts import RESTARTS, count_in_lives, formats_in_use, restart, totals_held
from tests.simulation.scene import Scene, both_ways

FIELDS = range(6)


@pytest.mark.slow
@pytest.mark.parametrize("cells_max", [256, 4], ids=["small", "large"])
def test_busy_keys_stay_short(cells_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", cells_max)
    scene = Scene(directives={"tombstone-grace": "2", "anti-entropy-interval": "0"})
    tag = "{" + scene.key_of(primary=0) + "}"
    keys = [f"{name}{tag}".encode() for name in ("hash", "scores", "counter", "set")]
    count = 0

    def write(times: int) -> list[int]:
        """Write all keys twice a second. Returns their greatest lengths on any replica."""
        nonlocal count
        for _ in range(times):
            count += 1
            hashes = [f"HINCRBY hash{tag} {field} 1" for field in FIELDS]
            scores = [f"ZINCRBY scores{tag} 1 {field}" for field in FIELDS]
            replies = scene.ask(
                1, *hashes, *scores, f"INCR counter{tag}", f"SADD set{tag} a", f"SREM set{tag} a", f"SADD set{tag} b"
            )
            assert replies[:-3] == [*[count] * len(FIELDS), *[b"%d" % count] * len(FIELDS), count]
            scene.run(0.5)
        return [max(len(held_record(process, key)) for process in scene.world.processes) for key in keys]

    write(1)
    assert scene.ask(1, f"EXPIRE counter{tag} 1000", f"PERSIST counter{tag}") == [1, 1]
    for _ in range(TOTALS_MAX - 1):
        restart(scene)
        after_two = write(1)
    for _ in range(RESTARTS):
        restart(scene)
        write(1)
    lengths = write(16)
    # Numbers have more digits, and a context may have two more intervals of 24 bytes.
    assert all(length <= first + 80 for length, first in zip(lengths, after_two, strict=True)), (lengths, after_two)
    scene.wait_for_rest()
    assert scene.differences() == []


@pytest.mark.slow
def test_only_many_totals_begin_the_switch_to_format_3() -> None:
    scene = Scene(first_format=2, directives={"tombstone-grace": "2"})
    key = scene.key_of(primary=0)
    count_in_lives(scene, f"HINCRBY {key} f 1", lives=TOTALS_BEFORE_SWITCH_MAX - 1)
    scene.ask(0, f"HINCRBY {key} f 1")
    scene.run(10.0)
    assert (formats_in_use(scene), totals_held(scene, key)) == ({2}, {TOTALS_BEFORE_SWITCH_MAX})
    restart(scene)
    # The fold follows the switch without another change of the key.
    scene.ask(0, f"HINCRBY {key} f 1")
    scene.wait_until(lambda: totals_held(scene, key) == {TOTALS_MAX})
    assert formats_in_use(scene) == {3}
    assert scene.ask(1, f"HGET {key} f") == [b"%d" % (TOTALS_BEFORE_SWITCH_MAX + 1)]


@pytest.mark.slow
def test_nothing_is_folded_while_a_node_reads_only_format_2() -> None:
    scene = Scene(first_format=2, directives={"tombstone-grace": "2"})
    key = scene.key_of(primary=0)
    scene.process(2).newest_format = 2
    restart(scene, 2)
    count_in_lives(scene, f"HINCRBY {key} f 1", lives=RESTARTS)
    scene.ask(0, f"HINCRBY {key} f 1")
    scene.run(10.0)
    assert (formats_in_use(scene), totals_held(scene, key)) == ({2}, {RESTARTS + 1})


def cut_off_while_folding(scene: Scene, command: str, *, stall_ms: int = 0) -> list[tuple[int, int]]:
    """Let the first node make a fold that reaches nobody: it is cut off with the answers to its look in hand.

    Returns the cut.
    """
    cut, key, check = both_ways(0, 1, 2), command.split()[1].encode(), Shortening._check
    count_in_lives(scene, command, lives=RESTARTS)
    answers: list[LookAnswer] = []

    def stall(shortening: Shortening, count: int, seen: LookAnswer) -> None:
        check(shortening, count, seen)
        local = shortening._local
        if local.upgrades.in_use >= 3:
            answers.append(seen)
            if len(answers) == 3:
                scene.cut(*cut, breaks=True)
                # For the stamps of a fold, that is the same as a long turn.
                local.coordinator.clock.absorb(local.coordinator.clock.last + (stall_ms << 16))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Shortening, "_check", stall)
        scene.ask(0, command)
        scene.wait_until(lambda: len(answers) >= 3, step_s=0.01)
    scene.run(1.0)
    assert [FOLDER in held_record(process, key) for process in scene.world.processes] == [True, False, False]
    return cut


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
def test_a_number_that_is_deleted_beyond_a_cut_does_not_return_by_a_fold(increment: str, removal: str) -> None:
    scene = Scene(directives={"tombstone-grace": "2"})
    key = scene.key_of(primary=0)
    cut = cut_off_while_folding(scene, increment.format(key))
    scene.run(2.0)
    assert scene.ask(1, removal.format(key)) == [1]
    scene.mend(*cut, breaks=True)
    scene.wait_for_rest()
    assert [scene.ask(index, f"EXISTS {key}") for index in range(3)] == [[0]] * 3


@pytest.mark.slow
@pytest.mark.sources
def test_a_fold_does_not_outlive_a_flush_that_the_leader_hears_of_late() -> None:
    scene = Scene(directives={"tombstone-grace": "2"})
    key = scene.key_of(primary=0)
    cut = cut_off_while_folding(scene, f"HINCRBY {key} f 10", stall_ms=3000)
    scene.ask(1, "FLUSHALL")
    scene.mend(*cut, breaks=True)
    scene.wait_for_rest()
    assert scene.ask(0, f"HGET {key} f") == [None]


def test_a_leader_that_is_about_to_fold_lets_no_other_one_fold(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two folds that do not know of each other might each leave out a total that the other one has replaced."""
    scene = Scene(directives={"tombstone-grace": "2"})
    key, shorten = scene.key_of(primary=0), Shortening._shorten
    count_in_lives(scene, f"HINCRBY {key} f 1", lives=TOTALS_MAX)
    scene.ask(0, f"HINCRBY {key} f 1")
    has_seen, agreed = Shortening._has_seen, []

    def look_meanwhile(shortening: Shortening, *arguments):
        """The second node takes itself for the leader and looks, while the first one waits for its answers."""
        second = scene.node(1).shortening
        if shortening is not second:
            second._local.operations.start(shorten(second, {key.encode(): []}, second._local.table, {}))
            yield Pause(shortening._local.turn.now + 0.5)
        return (yield from shorten(shortening, *arguments))

    def judge(shortening: Shortening, *arguments) -> bool:
        agreed.append(has_seen(shortening, *arguments))
        return agreed[-1]

    monkeypatch.setattr(Shortening, "_shorten", look_meanwhile)
    monkeypatch.setattr(Shortening, "_has_seen", judge)
    scene.wait_until(lambda: len(agreed) == 2)
    assert agreed == [False, True]
