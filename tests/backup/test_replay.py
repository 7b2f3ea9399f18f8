"""Finding a moment in a log, and the rows that a base and that log give."""

from __future__ import annotations

import io
import random

import pytest
from msgspec.structs import replace

from respkv import formats
from respkv.backup import large_rows, range_merge, replay, rows
from respkv.backup.cut_file import ONLY_VISIBLE_TYPE, write_cut
from respkv.backup.export import entries_of
from respkv.copying.reporter import Reporter, no_progress_bar
from respkv.copying.tally import Tally
from respkv.datatypes.elements import sections
from respkv.datatypes.rdb import files
from respkv.errors import DamageError
from respkv.moments.notes import clock_note, state_in, state_note
from respkv.simulation.backups.archives import Archive
from respkv.simulation.checks.copies import all_keys, comparable, held_record
from respkv.simulation.cuts import Snapshot, cut_of
from respkv.simulation.holds import Base, build_share
from respkv.storage.freeze import SECTIONS_PARTITION, UNITS_PARTITION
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


def written_scene(monkeypatch, first_format=formats.NEWEST):
    """Return a node that has written all types, often to its tables, and has reaped tombstones in between."""
    monkeypatch.setattr(sections, "CELLS_MAX", 2)
    scene, rng = Scene(nodes=1, memtable_bytes=1 << 12, directives=REAPING, first_format=first_format), random.Random(1)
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


def whole_rows(hold, moment):
    place, base = replay.find_place(hold.log.copy, moment), Base(hold.tables)
    large = replay.large_rows_for(place, base=base, scratch=io.BytesIO())
    run = replay.rows_at(place, log=hold.log.copy, base=base, large=large)
    found = [row for block in run for row in zip(*block, strict=True)]
    return [(name, large.whole(record) if large_rows.is_large(record) else record) for name, record in found]


@pytest.mark.parametrize(("stretch_bytes", "block_bytes"), [(1, 1), (700, 300), (1 << 24, 1 << 18)])
@pytest.mark.slow
def test_each_base_and_its_log_give_what_the_node_holds(monkeypatch, stretch_bytes, block_bytes):
    scene, moment = written_scene(monkeypatch)
    monkeypatch.setattr(replay, "STRETCH_BYTES", stretch_bytes)
    monkeypatch.setattr(rows, "BLOCK_BYTES", block_bytes)
    monkeypatch.setattr(large_rows, "WHOLE_BYTES_MAX", block_bytes // 4)
    monkeypatch.setattr(range_merge, "RANGE_BYTES", block_bytes // 8)
    world, process = scene.world, scene.process(0)
    held = {key: comparable(record, world) for key in all_keys(world) if (record := held_record(process, key))}
    for hold in process.disk.holds:
        found = whole_rows(hold, moment)
        assert found == sorted(found)
        assert {name[KEY_AT:]: comparable(record, world) for name, record in found} == held


@pytest.mark.slow
@pytest.mark.parametrize("first_format", [7, formats.NEWEST])
def test_a_base_without_the_sections_of_large_collections_is_damaged(monkeypatch, first_format):
    scene, moment = written_scene(monkeypatch, first_format)
    hold = scene.process(0).disk.holds[-1]
    for place in list(hold.tables):
        if place[0] == UNITS_PARTITION or SECTIONS_PARTITION <= place[0] < 2 * SECTIONS_PARTITION:
            del hold.tables[place]
    with pytest.raises(DamageError, match=r"RocksDB lacks .* of a large collection"):
        whole_rows(hold, moment)


@pytest.mark.slow
@pytest.mark.parametrize(("first_format", "magic"), [(7, b"respkvs1"), (formats.NEWEST, b"respkvs2")])
def test_a_share_has_ranges_only_in_a_format_whose_readers_know_them(monkeypatch, first_format, magic):
    scene, moment = written_scene(monkeypatch, first_format)
    hold = scene.process(0).disk.holds[-1]

    def values():
        share = build_share(hold, replay.find_place(hold.log.copy, moment))
        return share[-8:], Snapshot(cut_of({scene.process(0).me: share}), name="", began=0, ended=0).values

    usual_magic, expected = values()
    monkeypatch.setattr(large_rows, "WHOLE_BYTES_MAX", 0)
    assert (usual_magic, values()) == (b"respkvs1", (magic, expected))


@pytest.mark.slow
@pytest.mark.parametrize(("line", "is_bitmap"), [("SETBIT k 50000000 1", True), ("BF.RESERVE k 0.01 5000000", False)])
def test_the_zeros_of_a_sparse_key_are_exported_in_short_pieces(line, is_bitmap):
    scene = Scene(nodes=1)
    archive, process = Archive(scene.world, random.Random(1)), scene.process(0)
    payload = scene.ask(0, line, "DUMP k")[1]
    moment = archive.now()
    scene.run(1.0)
    hold = process.disk.holds[0]
    (entries,) = entries_of(cut_of({process.me: build_share(hold, replay.find_place(hold.log.copy, moment))}))
    pieces = list(entries.records)
    assert max(map(len, pieces)) < len(payload) // 10
    assert list(files.File(b"".join(files.packed_file(pieces))).records()) == [(b"k", 0, payload, 0, is_bitmap)]


@pytest.mark.slow
def test_keys_that_are_saved_with_only_one_of_their_types_are_named(tmp_path):
    scene = Scene(regions="eu us")
    archive = Archive(scene.world, random.Random(1))
    many = " ".join(f"member{number}" for number in range(5000))
    scene.ask(0, "INCR retyped", "DEL retyped", "SADD retyped a", "HSET overwritten f 1", "SET overwritten 1")
    scene.cut(*scene.around("eu"))
    scene.ask(0, "LPUSH small a", f"SADD large {many}", "SADD same a", "SET string a", "LPUSH expired a")
    scene.ask(1, "SADD small b", "HSET large f b", "SADD same b", "SADD string b", "HSET expired f b")
    assert scene.ask(1, "HPEXPIRE expired 100 FIELDS 1 f") == [[1]]
    scene.run(0.5)
    moment = archive.now()
    scene.run(1.0)
    holds = {process.me: process.disk.holds[0] for process in map(scene.process, (0, 1))}
    cut = cut_of({me: build_share(hold, replay.find_place(hold.log.copy, moment)) for me, hold in holds.items()})
    tally = Tally("saved")
    write_cut(cut, tmp_path / "dump.rdb", tally, Reporter(print, print, no_progress_bar))
    (line,) = tally.failures()
    _, names, reason = line.split(": ")
    assert (sorted(names.split(", ")), reason) == (["large", "small", "string"], ONLY_VISIBLE_TYPE)
    assert (tally.count, tally.has_gaps) == (7, False)
