"""Which moment a time means, which nodes count for it, and what becomes of faults in the archive."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys

import pytest
from msgspec.structs import replace

from respkv.archive import layout
from respkv.cli.archived import parse_time, show_time
from respkv.cli.output import RefusedError
from respkv.config import shared_config
from respkv.config.settings import Settings
from respkv.moments.notes import state_note
from tests.archive.nodes import keys_at, keys_in, moment_of
from tests.cli.running import respkv
from tests.storage.logs import flip, last_segment

HOUR_MS = 3_600_000


def play(disks, times):
    for at in times:
        for each in disks:
            each.write(at)
            each.shipper.ship()


@pytest.mark.parametrize("wrong_ms", [HOUR_MS, -900])
def test_a_time_is_found_by_the_wall_clocks_of_most_nodes_although_all_hybrid_clocks_are_ahead(
    three, tmp_path, wrong_ms
):
    three[0].wall_ahead_ms = wrong_ms
    for each in three:
        each.clock_ahead_ms = HOUR_MS
    play(three, range(1000, 2500, 100))
    assert keys_at(tmp_path, 1250) == [1000, 1100, 1200]


def test_latest_is_what_all_nodes_have_unless_one_has_ended_long_before(three, tmp_path):
    play(three, [100, 200])
    play(three[1:], [300])
    assert (keys_at(tmp_path, None), moment_of(tmp_path, None).warnings) == ([100], [])
    play(three[1:], [9000, 9100])
    play(three[2:], [20000, 20100])
    latest = moment_of(tmp_path, None)
    assert (keys_in(latest), latest.faults) == ([100, 200, 300, 9000], [])
    assert "made without node 11111111" in latest.warnings[-1]
    doubtful = moment_of(tmp_path, 20000)
    assert keys_in(doubtful)[-1] == 20000
    assert "acknowledged writes may be missing" in doubtful.faults[0]


def test_a_node_whose_chain_has_ended_counts_again_once_its_next_start_continues_it(three, tmp_path):
    three[0].write(50)
    three[0].shipper.ship()
    play(three[1:], [100, 200])
    assert keys_at(tmp_path, 150) == [100]
    three[0].start(300)
    three[0].connect()
    three[0].shipper.ship()
    assert keys_at(tmp_path, 150) == [50, 100]


def cut_short(path, _):
    path.write_bytes(path.read_bytes()[:30])


HARMS = {
    "flipped": (lambda path, _: flip(path, path.stat().st_size - 12), "damaged"),
    "short": (cut_short, "damaged"),
    "empty": (lambda path, _: path.write_bytes(b""), "damaged"),
    "deleted": (lambda path, _: path.unlink(), "missing"),
    "foreign": (lambda path, other: shutil.copy(other, path), "foreign"),
}


@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("part", ["index", "log/*", "base/*"])
def test_a_fault_is_named_and_the_other_nodes_stand_in(three, tmp_path, capsys, part, harm):
    play(three, [100, 200, 300])
    apply, word = HARMS[harm]
    path, other = (each.objects(part)[part == "log/*"] for each in three[:2])
    apply(path, other)
    for options in (["--verify"], ["--rdb", tmp_path / "dump.rdb"]):
        assert respkv("archive", tmp_path / "archive", *options) == 1
        lines = [line for line in capsys.readouterr().out.splitlines() if three[0].shipper.chain in line]
        assert [line for line in lines if word in line and (path.name in line or "pieces from position" in line)]
    assert keys_in(moment_of(tmp_path, 250)) == [100, 200]


def test_nothing_is_restored_if_no_node_can_stand_in(disk, tmp_path):
    play([disk], [100, 200, 300])
    flip(disk.objects("log/*")[1], 200)
    with pytest.raises(RefusedError, match=disk.objects("log/*")[1].name):
        keys_in(moment_of(tmp_path, 250))


def test_a_stray_file_a_node_without_archive_and_a_later_format_are_named(three, tmp_path, capsys, monkeypatch):
    def faults():
        code = respkv("archive", tmp_path / "archive")
        found = [line for line in capsys.readouterr().out.splitlines() if line.startswith("[FAULT]")]
        assert code == bool(found)
        return " ".join(found)

    play(three, [100, 200])
    (tmp_path / "archive" / "lost+found").mkdir()
    (three[0].objects("log")[0] / ".DS_Store").touch()
    assert not faults()
    (three[0].objects("log")[0] / "notes.txt").touch()
    assert "notes.txt is foreign" in faults()
    shutil.rmtree(three[0].objects("log")[0].parents[1])
    assert "the archive of node 11111111 is missing" in faults()
    with monkeypatch.context() as patch:
        patch.setattr(layout, "FORMAT", layout.FORMAT + 1)
        three[1].shipper.change_index(lambda index: index)
    assert f"has format {layout.FORMAT + 1} of archives" in faults()


@pytest.mark.parametrize("text", ["2026-03-01T14:05:00.25Z", "2026-03-01 15:05:00,250+01:00", "20260301t140500.25z"])
def test_times_are_read_in_the_forms_of_iso_8601_and_as_they_are_shown(text):
    assert parse_time(text) == parse_time(show_time(1772373900250)) == 1772373900250


@pytest.mark.parametrize("lost", [1, 3])
def test_latest_names_the_missing_piece_because_of_which_it_is_an_earlier_time(three, tmp_path, capsys, lost):
    play(three, [100, 200, 300, 400])
    for each in three[:lost]:
        each.objects("log/*")[3].unlink()
    assert respkv("archive", tmp_path / "archive", "--rdb", tmp_path / "dump.rdb") == 1
    assert capsys.readouterr().out.count("are missing") == lost


def test_latest_warns_if_too_few_nodes_have_shipped_later_writes(three, tmp_path):
    play(three, [100, 200])
    play(three[2:], [HOUR_MS])
    latest = moment_of(tmp_path, None)
    assert keys_in(latest) == [100]
    assert show_time(HOUR_MS) in " ".join(latest.remarks())


def test_the_ends_of_a_stretch_can_be_restored_as_they_are_shown(three, tmp_path):
    for each, ahead_ms in zip(three, (-30, -20, 0), strict=True):
        each.wall_ahead_ms = ahead_ms
    play(three, [100, 200, 300])
    (stretch,) = moment_of(tmp_path, None).archived.stretches
    assert [keys_at(tmp_path, each.wall_ms) for each in stretch[:2]] == [[], [100, 200]]
    assert keys_at(tmp_path, moment_of(tmp_path, None).clocks.wall_ms) == [100, 200]


def test_verify_finds_a_record_that_was_damaged_before_a_base_took_it(disk, tmp_path, capsys):
    disk.write(20, size=100)
    disk.shipper.ship()
    flip(segment := last_segment(disk.directory / "log"), segment.stat().st_size - 50)
    disk.add_base(30)
    disk.ship(40)
    assert respkv("archive", tmp_path / "archive", "--verify") == 1
    assert "fails its checksum" in capsys.readouterr().out


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_leaves_no_copies_of_the_data_behind(disk, tmp_path, number):
    play([disk], [100, 200])
    with pytest.raises(KeyboardInterrupt), moment_of(tmp_path, None).merged() as (_, folder):  # noqa: PT012
        assert signal.getsignal(number) is not signal.SIG_DFL
        signal.raise_signal(number)
    assert not folder.exists()
    assert signal.getsignal(number) is signal.SIG_DFL


def test_an_empty_time_is_not_the_latest_one(disk, tmp_path, capsys):
    play([disk], [100])
    assert respkv("archive", tmp_path / "archive", "--conf", "--at", "") == 1
    assert "--at takes" in capsys.readouterr().err


@pytest.mark.slow
def test_a_process_that_has_loaded_no_commands_prints_the_categories_of_a_user(disk, tmp_path):
    config = shared_config.founding_config(Settings(), {"reader": b"on nopass ~* -@all +@read"})
    disk.note(20, state_note(replace(disk.state, config=shared_config.encode(config))))
    disk.ship(30)
    command = [sys.executable, "-m", "respkv", "archive", tmp_path / "archive", "--conf"]
    line = subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()[-1]
    assert line.startswith("user reader on ")
    assert line.endswith("+@read")
