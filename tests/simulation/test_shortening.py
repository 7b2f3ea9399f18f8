"""Numbers and contexts do not grow with the restarts of their leader, even if they are written all the time."""

from __future__ import annotations

import pytest

from respkv.datatypes import sections
from respkv.repair.shortening import Seen, Shortening
from respkv.simulation.copies import held_record
from tests.simulation.scene import Scene, both_ways

RESTARTS = 8
FIELDS = range(6)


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
            replies = scene.ask(1, *hashes, *scores, f"INCR counter{tag}", f"SADD set{tag} a", f"SREM set{tag} a", f"SADD set{tag} b")
            assert replies[:-3] == [*[count] * len(FIELDS), *[b"%d" % count] * len(FIELDS), count]
            scene.run(0.5)
        return [max(len(held_record(process, key)) for process in scene.world.processes) for key in keys]

    def restart() -> None:
        scene.process(0).kill()
        scene.process(0).start()
        scene.wait_until(scene.world.is_connected, step_s=0.1)
        scene.run(0.5)

    write(1)
    assert scene.ask(1, f"EXPIRE counter{tag} 1000", f"PERSIST counter{tag}") == [1, 1]
    restart()
    after_one = write(1)
    for _ in range(RESTARTS):
        restart()
        write(1)
    lengths = write(16)
    # Numbers have more digits, and a context may have two more intervals of 24 bytes.
    assert all(length <= first + 80 for length, first in zip(lengths, after_one, strict=True)), (lengths, after_one)
    scene.wait_for_rest()
    assert scene.differences() == []


def test_a_fold_does_not_outlive_a_flush_that_the_leader_hears_of_late(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader stalls with the answers to its look in hand, and is cut off. Meanwhile another node takes FLUSHALL."""
    scene = Scene(directives={"tombstone-grace": "1"})
    key, cut = scene.key_of(primary=0), both_ways(0, 1, 2)
    for _ in range(2):
        scene.ask(0, f"HINCRBY {key} f 10")
        scene.process(0).kill()
        scene.process(0).start()
        scene.wait_for_rest()
    scene.run(2.5)
    answers: list[Seen] = []
    decode = Shortening._decode

    def stall(shortening: Shortening, count: int, answer: bytes) -> Seen:
        answers.append(decode(shortening, count, answer))
        if len(answers) == 3:
            scene.cut(*cut, breaks=True)
            # For the stamps of a fold, that is the same as a long turn.
            shortening._local.coordinator.clock.absorb(shortening._local.coordinator.clock.last + (3000 << 16))
        return answers[-1]

    monkeypatch.setattr(Shortening, "_decode", stall)
    assert scene.ask(0, f"HINCRBY {key} f 10") == [30]
    scene.wait_until(lambda: len(answers) >= 3, step_s=0.01)
    scene.run(1.0)
    scene.ask(1, "FLUSHALL")
    scene.mend(*cut, breaks=True)
    scene.wait_for_rest()
    assert scene.ask(0, f"HGET {key} f") == [None]
