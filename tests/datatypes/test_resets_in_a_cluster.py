"""A reset takes away what it has seen: in two regions, and on the two sides of a cut."""

from __future__ import annotations

import pytest

from respkv import formats
from respkv.datatypes.elements import sections
from respkv.simulation.checks.copies import held_record
from tests.simulation.restarts import formats_in_use, restart
from tests.simulation.scene import Scene, both_ways
from tests.support.leaders import receipts_in

TWO = "eu eu us us"
COUNTERS = {
    "string": ("INCR {}", ["GETDEL {}"], "GET {}"),
    "hash": ("HINCRBY {} f 1", ["MULTI", "HGET {} f", "HDEL {} f", "EXEC"], "HGET {} f"),
    "sorted set": ("ZINCRBY {} 1 m", ["ZPOPMIN {}"], "ZSCORE {} m"),
    "renamed": ("INCR {}", ["RENAME {} taken", "GETDEL taken"], "GET {}"),
}
"""How to increment a number, to collect it, and to read it."""
SIDES = both_ways(0, 2, 3, 4) + both_ways(1, 2, 3, 4)
SHORT_GRACE = {"tombstone-grace": "2"}


class Job:
    """Some nodes increment a number, and the first of them collects it."""

    def __init__(self, scene: Scene, kind: str, key: str, nodes: tuple[int, ...]) -> None:
        self.scene, self.key, self.nodes = scene, key, nodes
        self.adding, self.collecting, self.reading = COUNTERS[kind]
        self.added = self.collected = 0

    def add(self) -> None:
        for index in self.nodes:
            (reply,) = self.scene.ask(index, self.adding.format(self.key))
            assert int(reply) > 0
            self.added += 1

    def collect(self) -> None:
        reply = self.scene.ask(self.nodes[0], *[line.format(self.key) for line in self.collecting])[-1]
        if isinstance(reply, list):
            reply = reply[0 if "EXEC" in self.collecting else -1] if reply else None
        self.collected += int(reply or 0)

    def work(self, rounds: int) -> None:
        for number in range(rounds):
            self.add()
            if number % 3 == 2:
                self.collect()
            self.scene.run(0.15 if number % 10 == 9 else 0.01)

    def check(self) -> None:
        self.scene.wait_for_rest()
        self.scene.wait_until(lambda: not self.scene.differences())
        self.collect()
        assert self.collected == self.added
        self.scene.run(1.0)
        assert [self.scene.ask(index, self.reading.format(self.key)) for index in self.nodes] == [[None]] * 2


def receipts_held(scene: Scene, key: str) -> set[int]:
    return {receipts_in(held_record(process, key.encode())) for process in scene.world.primaries(key.encode())}


def key_on_both_sides(scene: Scene) -> str:
    """Return a key whose first replica is node 2, and that node 0 leads during a cut."""
    replicas = {f"k{number}": [each.index for each in scene.world.primaries(b"k%d" % number)] for number in range(300)}
    return next(key for key, indexes in replicas.items() if indexes[0] == 2 and 0 in indexes and 1 not in indexes)


def cut_and_wait(scene: Scene, pairs: list[tuple[int, int]]) -> None:
    scene.cut(*pairs)
    scene.run(6.0)


@pytest.mark.slow
@pytest.mark.parametrize("kind", COUNTERS)
def test_a_job_collects_each_increment_of_two_regions_once(kind: str) -> None:
    scene = Scene(regions=TWO)
    job = Job(scene, kind, "k", (0, 2))
    job.work(30)
    scene.cut(*scene.around("us"))
    job.work(10)
    scene.run(6.0)
    job.work(10)
    scene.mend(*scene.around("us"))
    job.work(30)
    job.check()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["string", "hash"])
def test_a_job_collects_each_increment_once_across_an_ordinary_cut(kind: str) -> None:
    scene = Scene(nodes=5)
    job = Job(scene, kind, key_on_both_sides(scene), (0, 2))
    job.work(5)
    cut_and_wait(scene, SIDES)
    job.work(10)
    scene.mend(*SIDES)
    job.check()


@pytest.mark.slow
@pytest.mark.parametrize("cells_max", [256, 4], ids=["small", "large"])
def test_receipts_go_away_when_they_are_unused(cells_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", cells_max)
    scene, fields = Scene(regions=TWO, directives=SHORT_GRACE), [str(number) for number in range(12)]
    scene.ask(2, "INCR gone", *[f"HINCRBY k {field} 100" for field in fields])
    scene.run(0.2)
    scene.ask(0, "DEL gone", "HDEL k " + " ".join(fields))
    scene.ask(2, "HINCRBY k 0 1")
    scene.run(0.2)
    assert (receipts_held(scene, "k"), receipts_held(scene, "gone")) == ({12}, {1})
    scene.wait_until(lambda: receipts_held(scene, "k") == {1})
    scene.wait_until(lambda: not any(held_record(process, b"gone") for process in scene.world.processes))
    assert scene.ask(0, "HINCRBY k 0 1", "HLEN k") == [2, 1]
    scene.run(0.2)
    assert scene.ask(2, "HSET k 0 word") == [0]
    scene.wait_until(lambda: receipts_held(scene, "k") == {0})
    assert scene.differences() == []


@pytest.mark.slow
def test_a_receipt_stays_as_long_as_its_total() -> None:
    scene = Scene(regions="eu us", directives=SHORT_GRACE)
    scene.ask(1, "INCRBY k 100")
    scene.run(0.2)
    assert scene.ask(0, "GETDEL k") + scene.ask(1, "INCR k") == [b"100", 101]
    scene.run(15.0)
    assert scene.ask(0, "GET k") + scene.ask(1, "INCR k") == [b"1", 2]


@pytest.mark.slow
def test_receipts_stay_during_a_cut_and_go_although_the_leader_changes() -> None:
    scene = Scene(nodes=5, directives=SHORT_GRACE)
    key = key_on_both_sides(scene)
    scene.ask(2, f"HINCRBY {key} a 100", f"HINCRBY {key} b 100")
    cut_and_wait(scene, SIDES)
    assert scene.ask(0, f"HDEL {key} a b") == [2]
    scene.run(15.0)
    assert scene.ask(2, f"HINCRBY {key} a 1") == [101]
    assert receipts_held(scene, key) == {0, 2}
    scene.mend(*SIDES)
    scene.wait_for_rest()
    assert scene.ask(2, f"HGETALL {key}") == [[b"a", b"1"]]
    scene.wait_until(lambda: receipts_held(scene, key) == {0})


@pytest.mark.slow
def test_many_receipts_of_a_deleted_key_survive_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    scene = Scene(regions="eu us")
    scene.ask(1, *[f"ZINCRBY k 100 {number}" for number in range(20)])
    scene.run(0.2)
    scene.cut(*scene.around("us"))
    scene.ask(1, "ZINCRBY k 2 7", "ZINCRBY k 1 8")
    scene.ask(0, "DEL k")
    scene.node(0).freeze_soon()
    scene.run(3.0)
    assert [key for _, key in scene.process(0).disk.roots()] == [b"k"]
    scene.process(0).kill()
    scene.process(0).start()
    scene.mend(*scene.around("us"))
    scene.wait_for_rest()
    scene.wait_until(lambda: not scene.differences())
    for index in (0, 1):
        assert scene.ask(index, "ZRANGE k 0 -1 WITHSCORES") == [[b"8", b"1", b"7", b"2"]]


def test_the_first_receipt_that_is_due_begins_the_switch_to_format_5() -> None:
    scene = Scene(first_format=formats.DATABASES.format)
    key = scene.key_of(primary=0)
    scene.ask(0, *[f"HINCRBY {key} {field} 1" for field in "abc"], f"HDEL {key} a")
    restart(scene)
    assert formats_in_use(scene) == {formats.DATABASES.format}
    scene.ask(0, f"HDEL {key} b")
    scene.wait_until(lambda: formats_in_use(scene) == {formats.RECEIPTS.format})
    assert receipts_held(scene, key) == {0}
    scene.ask(0, f"HDEL {key} c")
    scene.wait_until(lambda: receipts_held(scene, key) == {1})


@pytest.mark.slow
@pytest.mark.parametrize("flush", ["FLUSHALL", "FLUSHDB"])
def test_a_flush_removes_the_total_that_another_region_is_adding_to(flush: str) -> None:
    scene = Scene(regions=TWO)
    run_id = scene.ask(2, "INFO server")[0].partition(b"run_id")[2][:41]
    for _ in range(2):
        scene.ask(2, "INCRBY k 1000")
        flushing, count = scene.send(0, flush), 0
        while flushing.replies[0] is None:
            scene.ask(2, "INCR k")
            count += 1
        assert flushing.replies == [b"OK"]
        scene.ask(2, "INCR k")
        scene.run(0.5)
        assert 1 <= int(scene.ask(0, "GET k")[0]) <= count + 1
    assert run_id in scene.ask(2, "INFO server")[0]


@pytest.mark.slow
@pytest.mark.parametrize("has_regions", [True, False], ids=["regions", "ordinary cut"])
def test_a_flush_beyond_a_cut_leaves_only_the_increments_that_it_has_not_seen(*, has_regions: bool) -> None:
    scene = Scene(regions=TWO) if has_regions else Scene(nodes=5)
    key, pairs = ("k", scene.around("us")) if has_regions else (key_on_both_sides(scene), SIDES)
    scene.ask(2, f"INCRBY {key} 1000")
    scene.run(0.2)
    cut_and_wait(scene, pairs)
    assert scene.ask(0, "FLUSHALL") == [b"OK"]
    scene.run(0.2)
    assert scene.ask(2, f"INCR {key}", f"INCR {key}") == [1001, 1002]
    scene.mend(*pairs)
    scene.wait_for_rest()
    scene.wait_until(lambda: not scene.differences())
    assert scene.ask(0, f"GET {key}") == scene.ask(2, f"GET {key}") == [b"2"]


@pytest.mark.slow
def test_the_end_of_an_expired_counter_does_not_bring_back_the_total_of_another_region() -> None:
    scene = Scene(regions=TWO)
    scene.ask(2, "INCRBY k 1000")
    scene.run(1.0)
    # The other region learns of the expiry only after its time.
    scene.ask(0, "PEXPIRE k 5")
    scene.run(0.01)
    assert scene.ask(0, "INCR k") + scene.ask(2, "INCR k") == [1, 1001]
    scene.run(1.0)
    assert scene.ask(0, "GET k") == scene.ask(2, "GET k") == [b"2"]
