"""Finding a moment in a log, and the rows that a base and that log give."""

from __future__ import annotations

import io
import random

import pytest
from msgspec.structs import replace

from respkv.datatypes.elements import sections
from respkv.errors import DamageError
from respkv.moments import replay, rows
from respkv.moments.notes import clock_note, state_in, state_note
from respkv.simulation.archives import Archive
from respkv.simulation.copies import all_keys, comparable, held_record
from respkv.simulation.holds import Base
from respkv.storage.freeze import SECTIONS_PARTITION
from respkv.storage.log_format import LOG_WRITES
from respkv.storage.row_keys import KEY_AT
from tests.simulation.scene import Scene

REAPING = {"tombstone-grace": "1", "anti-entropy-interval": "3"}
WRITE = (LOG_WRITES, b"\x90")
LINES = (
    *("SET s{} {}", "DEL s{} h{}", "INCRBY n{} {}", "HSET h{} f{} 1", "HDEL h{} f{}", "HINCRBY h{} n {}"),
    *(
        "SADD t{} {} a b c d e",
        "SREM t{} {}",
        "ZINCRBY z{} 1 {}",
        "RPUSH l{} {} a b",
        "LREM l{} 1 {}",
        "XADD x{} * f {}",
    ),
)


@pytest.fixture(scope="module")
def state():
    scene = Scene(nodes=1)
    Archive(scene.world, random.Random(1))
    scene.run(0.1)
    return next(filter(None, (state_in(*record) for record in scene.process(0).disk.log)))


def test_a_moment_ends_at_the_first_later_clock_and_has_the_last_state_before_that(state):
    other = replace(state, distrust="later")
    log = [WRITE, clock_note(10, 1), state_note(state), WRITE, clock_note(20, 2), state_note(other), clock_note(30, 3)]
    places = [replay.find_place(lambda: log, moment)[:2] for moment in (10, 19, 20, 29)]
    assert places == [(4, state), (4, state), (6, other), (6, other)]
    with pytest.raises(DamageError, match="begins after"):
        replay.find_place(lambda: log, 9)
    with pytest.raises(DamageError, match="ends before"):
        replay.find_place(lambda: log, 30)


@pytest.mark.parametrize("part", ["ring", "config"])
def test_a_state_that_this_release_cannot_read_is_named(state, part):
    log = [state_note(replace(state, **{part: b"\xc1"})), clock_note(20, 2)]
    with pytest.raises(DamageError, match="the ring or the config"):
        replay.find_place(lambda: log, 10)


def written_scene(monkeypatch):
    """Return a node that has written all types, often to its tables, and has reaped tombstones in between."""
    monkeypatch.setattr(sections, "CELLS_MAX", 2)
    scene, rng = Scene(nodes=1, memtable_bytes=1 << 12, directives=REAPING), random.Random(1)
    archive, process = Archive(scene.world, rng), scene.process(0)
    for _ in range(3):
        archive.add_base(process)
        scene.ask(0, *(rng.choice(LINES).format(rng.randrange(3), rng.randrange(3)) for _ in range(60)))
        scene.ask(0, "DEL s0 h0 t0")
        before = process.reaped_count
        scene.wait_until(lambda: process.reaped_count > before)  # noqa: B023
    moment = archive.now()
    scene.run(1.0)
    return scene, moment


@pytest.mark.parametrize(("stretch_bytes", "block_bytes"), [(1, 1), (700, 300), (1 << 24, 1 << 18)])
@pytest.mark.slow
def test_each_base_and_its_log_give_what_the_node_holds(monkeypatch, stretch_bytes, block_bytes):
    scene, moment = written_scene(monkeypatch)
    monkeypatch.setattr(replay, "STRETCH_BYTES", stretch_bytes)
    monkeypatch.setattr(rows, "BLOCK_BYTES", block_bytes)
    world, process = scene.world, scene.process(0)
    held = {key: comparable(record, world) for key in all_keys(world) if (record := held_record(process, key))}
    for hold in process.disk.holds:
        place = replay.find_place(hold.log.copy, moment)
        run = replay.rows_at(place, log=hold.log.copy, base=Base(hold.tables), scratch=io.BytesIO())
        found = [row for block in run for row in zip(*block, strict=True)]
        assert found == sorted(found)
        assert {name[KEY_AT:]: comparable(record, world) for name, record in found} == held


def test_a_base_without_a_section_of_a_large_collection_is_damaged(monkeypatch):
    scene, moment = written_scene(monkeypatch)
    hold = scene.process(0).disk.holds[-1]
    del hold.tables[next(place for place in hold.tables if SECTIONS_PARTITION <= place[0] < 2 * SECTIONS_PARTITION)]
    place = replay.find_place(hold.log.copy, moment)
    with pytest.raises(DamageError, match="a part of a large collection"):
        list(replay.rows_at(place, log=hold.log.copy, base=Base(hold.tables), scratch=io.BytesIO()))
