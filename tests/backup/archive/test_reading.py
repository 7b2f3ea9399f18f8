"""Which moment a time means, which nodes count for it, and what becomes of faults in the archive."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
import time
import tracemalloc

import pytest
from msgspec.structs import replace

from respkv.backup import archived
from respkv.backup.archive import layout
from respkv.backup.archive.chains import list_cluster
from respkv.backup.archive.layout import PieceName
from respkv.backup.archive.shipping import give_up_chain
from respkv.backup.archive.storage import Folder, Listed
from respkv.backup.archive.times import stretches_of
from respkv.backup.archive_words import show_time
from respkv.backup.archived import RAGGED
from respkv.cli.archive_options import parse_time
from respkv.config import shared_config
from respkv.config.settings import Settings
from respkv.errors import RefusedError
from respkv.moments.notes import Clocks, state_note
from tests.backup.archive.nodes import CLUSTER, Disk, keys_at, keys_in, moment_of
from tests.storage.logs import flip, last_segment
from tests.support.command_line import respkv

HOUR_MS = 3_600_000


def play(disks, times):
    for at in times:
        for each in disks:
            each.write(at)
            each.uploader.upload()


@pytest.mark.slow
@pytest.mark.parametrize("wrong_ms", [HOUR_MS, -900])
def test_a_time_is_found_by_the_wall_clocks_of_most_nodes_although_all_hybrid_clocks_are_ahead(
    three, tmp_path, wrong_ms
):
    three[0].wall_ahead_ms = wrong_ms
    for each in three:
        each.clock_ahead_ms = HOUR_MS
    play(three, range(1000, 2500, 100))
    assert keys_at(tmp_path, 1250) == [1000, 1100, 1200]


@pytest.mark.slow
def test_latest_is_the_last_moment_with_all_acknowledged_writes(three, tmp_path):
    play(three, [100, 200])
    play(three[1:], [300])
    latest = moment_of(tmp_path, None)
    assert (keys_in(latest), latest.faults) == ([100, 200], [RAGGED])
    play(three[1:], [9000, 9100])
    # The last node of a cluster that is stopped one by one logs no writes.
    three[1].upload(9200)
    three[2].upload(20000)
    latest = moment_of(tmp_path, None)
    assert (keys_in(latest), latest.faults) == ([100, 200, 300, 9000, 9100], [])
    assert "made without node 11111111" in latest.warnings[-1]
    play(three[2:], [20050, 20100])
    assert moment_of(tmp_path, None) is None
    doubtful = moment_of(tmp_path, 20050)
    assert keys_in(doubtful)[-1] == 20050
    assert "acknowledged writes may be missing" in doubtful.faults[0]


@pytest.mark.slow
def test_a_node_whose_chain_has_ended_counts_again_once_its_next_start_continues_it(three, tmp_path):
    three[0].write(50)
    three[0].uploader.upload()
    play(three[1:], [100, 200])
    assert keys_at(tmp_path, 150) == [100]
    three[0].start(300)
    three[0].connect()
    three[0].uploader.upload()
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


@pytest.mark.slow
@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("part", ["index", "log/*", "base/*"])
def test_a_fault_is_named_and_the_other_nodes_stand_in(three, tmp_path, capsys, part, harm):
    play(three, [100, 200, 300])
    apply, word = HARMS[harm]
    path, other = (each.objects(part)[part == "log/*"] for each in three[:2])
    apply(path, other)
    for options in (["--verify"], ["--rdb", tmp_path / "dump.rdb"]):
        assert respkv("archive", tmp_path / "archive", *options) == 1
        lines = [line for line in capsys.readouterr().out.splitlines() if three[0].uploader.chain in line]
        assert [line for line in lines if word in line and (path.name in line or "pieces from position" in line)]
    assert keys_in(moment_of(tmp_path, 250)) == [100, 200]


def test_nothing_is_restored_if_no_node_can_stand_in(disk, tmp_path):
    play([disk], [100, 200, 300])
    flip(disk.objects("log/*")[1], 200)
    with pytest.raises(RefusedError, match=disk.objects("log/*")[1].name):
        keys_in(moment_of(tmp_path, 250))


@pytest.mark.slow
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
        three[1].uploader.change_index(lambda index: index)
    assert f"has format {layout.FORMAT + 1} of archives" in faults()


@pytest.mark.parametrize("text", ["2026-03-01T14:05:00.25Z", "2026-03-01 15:05:00,250+01:00", "20260301t140500.25z"])
def test_times_are_read_in_the_forms_of_iso_8601_and_as_they_are_shown(text):
    assert parse_time(text) == parse_time(show_time(1772373900250)) == 1772373900250


@pytest.mark.slow
@pytest.mark.parametrize("lost", [1, 3])
def test_latest_names_the_missing_piece_because_of_which_it_is_an_earlier_time(three, tmp_path, capsys, lost):
    play(three, [100, 200, 300, 400])
    for each in three[:lost]:
        each.objects("log/*")[3].unlink()
    assert respkv("archive", tmp_path / "archive", "--rdb", tmp_path / "dump.rdb") == 1
    assert capsys.readouterr().out.count("are missing") == lost


def said_by(capsys, tmp_path, *options):
    """Return the exit code and the output of `respkv archive`."""
    code = respkv("archive", tmp_path / "archive", *options)
    return code, "".join(capsys.readouterr())


def saved_by(capsys, tmp_path, *options):
    return said_by(capsys, tmp_path, "--rdb", tmp_path / "dump.rdb", *options)


@pytest.mark.slow
def test_latest_is_refused_with_both_times_if_too_few_nodes_have_shipped_later_writes(three, tmp_path, capsys):
    play(three, [100, 200])
    play(three[2:], [HOUR_MS, HOUR_MS + 100])
    whole, later = show_time(199), show_time(HOUR_MS + 99)
    for code, said in (saved_by(capsys, tmp_path), said_by(capsys, tmp_path, "--verify", "--max-age", 0)):
        assert (code, f"--at {whole}: " in said, f"--at {later}: " in said) == (1, True, True)
        assert "lacks 11111111, 22222222" in said
    assert not (tmp_path / "dump.rdb").exists()
    assert keys_at(tmp_path, 199) == [100]
    code, said = saved_by(capsys, tmp_path, "--at", later)
    assert (code, "3 keys saved" in said) == (1, True)


def test_latest_is_refused_while_a_new_chain_has_later_writes_but_no_moment_yet(disk, tmp_path):
    play([disk], [100, 200])
    disk.write(300)
    give_up_chain(disk.directory)
    disk.connect()
    disk.add_base(400)
    assert moment_of(tmp_path, None) is None
    disk.upload(500)
    assert keys_at(tmp_path, None) == [100, 200, 300]


@pytest.mark.slow
def test_verify_fails_for_one_node_of_three(three, tmp_path, capsys):
    play(three, [100, 200])
    for each in three[1:]:
        shutil.rmtree(tmp_path / "archive" / CLUSTER / each.id)
    code, said = said_by(capsys, tmp_path, "--verify", "--max-age", 0)
    assert (code, "`--at latest` is refused" in said, said.count("Has that node an archive-url?")) == (1, True, 2)
    assert said.count("Does it differ from this one?") == 2


@pytest.mark.slow
def test_the_choice_of_clusters_names_their_nodes(three, tmp_path, capsys):
    play(three, [100, 200])
    shutil.copytree(tmp_path / "archive" / CLUSTER, tmp_path / "archive" / ("c2" * 16))
    assert respkv("archive", tmp_path / "archive", "--conf") == 1
    assert "cluster c1c1c1c1 has the nodes 11111111, 22222222, 33333333" in capsys.readouterr().err


@pytest.mark.slow
def test_verify_fails_for_an_archive_that_is_too_old_or_from_the_future(disk, tmp_path, capsys):
    now_ms = time.time_ns() // 1_000_000
    play([disk], [now_ms - HOUR_MS, now_ms - HOUR_MS + 1])
    assert "seconds old" in said_by(capsys, tmp_path, "--verify")[1]
    ages = [[], ["--max-age", 3000], ["--max-age", 5000], ["--max-age", 0]]
    assert [said_by(capsys, tmp_path, "--verify", *age)[0] for age in ages] == [1, 1, 0, 0]
    play([disk], [now_ms, now_ms + 1])
    assert said_by(capsys, tmp_path, "--verify")[0] == 0
    play([disk], [now_ms + HOUR_MS, now_ms + HOUR_MS + 1])
    assert "in the future" in said_by(capsys, tmp_path, "--verify")[1]


@pytest.mark.slow
def test_a_time_that_the_clock_has_shown_twice_needs_a_choice_and_later_times_do_not(disk, tmp_path, capsys):
    play([disk], [100, 200])
    disk.wall_ahead_ms = disk.clock_ahead_ms = 20_000
    disk.start(300)
    play([disk], [400, 500])
    disk.wall_ahead_ms = 0
    play([disk], [600, 1000])
    assert [keys_at(tmp_path, at) for at in (800, 9000, 20_450)] == [[100, 200, 400, 500, 600], None, None]
    play([disk], [20_000, 21_000, 22_000])
    assert len(keys_at(tmp_path, 21_500)) == 8
    at = "--at", show_time(20_450)
    code, said = saved_by(capsys, tmp_path, *at)
    assert (code, said.count("  --occurrence ")) == (1, 2)
    for number, count in ((1, 3), (2, 7)):
        code, said = saved_by(capsys, tmp_path, *at, "--occurrence", number)
        assert (code, f"{count} keys saved" in said) == (0, True)


@pytest.fixture
def copy(disk, tmp_path):
    """A copy of the directory of `disk`, which has one key. Both have started again."""
    play([disk], [100])
    found = Disk(tmp_path / "trial", 1, disk.state)
    shutil.rmtree(found.directory)
    shutil.copytree(disk.directory, found.directory)
    found.storage = disk.storage
    for each, at in ((disk, 150), (found, 160)):
        each.start(at)
    yield found
    found.log.close()


@pytest.mark.slow
def test_the_chain_of_a_copy_is_noticed_also_after_the_original_has_ended(disk, copy, tmp_path, capsys):
    play([disk], [200, 300, 400])
    give_up_chain(copy.directory)
    copy.connect()
    copy.add_base(250)
    play([copy], [350, 450, 550, 650])
    disk.upload(410)
    copy.upload(660)
    ids = [each.uploader.chain.rpartition("/")[2][:8] for each in (disk, copy)]
    for options in (["--verify"], [], ["--conf"], ["--conf", "--at", show_time(500)], ["--chains", ",".join(ids)]):
        code, said = said_by(capsys, tmp_path, *options)
        assert (code, [f"chain {each}: " in said for each in ids]) == (1, [True, True])
    for chain, count in zip(ids, (4, 5), strict=True):
        code, said = saved_by(capsys, tmp_path, "--chains", chain)
        assert (code, f"{count} keys saved" in said) == (0, True)
    assert said_by(capsys, tmp_path, "--verify", "--max-age", 0, "--chains", ids[0])[0] == 0
    assert "has to name one of the chains" in saved_by(capsys, tmp_path, "--chains", "none")[1]


@pytest.mark.slow
def test_what_a_node_and_its_copy_have_written_into_one_chain_is_never_restored(disk, copy, tmp_path, capsys):
    copy.connect()
    for at in (200, 300):
        play([disk], [at])
        play([copy], [at + 50])
    play([disk], [400, 500, 600])
    disk.add_base(700)
    play([disk], [800, 900])
    assert "a copy of it have both written" in said_by(capsys, tmp_path, "--verify", "--max-age", 0)[1]
    assert [keys_at(tmp_path, at) for at in (50, 320, None)] == [None] * 3
    chosen = "--chains", disk.uploader.chain.rpartition("/")[2]
    assert [saved_by(capsys, tmp_path, *chosen, "--at", show_time(at))[0] for at in (50, 320, 750)] == [0, 1, 0]
    assert "7 keys saved" in saved_by(capsys, tmp_path, *chosen)[1]


@pytest.mark.slow
def test_a_listing_holds_little_memory_for_each_piece(disk, tmp_path):
    count = 28_800
    disk.upload(20)
    end = disk.uploader.progress.position

    class Day(Folder):
        def names(self, folder, after=""):
            yield from super().names(folder, after)
            for number in range(count if folder.endswith("/log") and not after else 0):
                name = PieceName(end + number, end + number + 1, Clocks(disk.stamp(30 + number), 30 + number), "0" * 16)
                yield Listed(str(name), 1, 0)

    tracemalloc.start()
    try:
        (chain,), _ = list_cluster(Day(tmp_path / "archive"), CLUSTER)
        held, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert chain.spans[-1].end.wall_ms == 29 + count
    assert (held // count < 60, peak // count < 200) == (True, True)


@pytest.mark.slow
def test_the_ends_of_a_stretch_can_be_restored_as_they_are_shown(three, tmp_path):
    for each, ahead_ms in zip(three, (-30, -20, 0), strict=True):
        each.wall_ahead_ms = ahead_ms
    play(three, [100, 200, 300])
    (stretch,) = stretches_of(moment_of(tmp_path, None).choice.chains)
    assert [keys_at(tmp_path, each.wall_ms) for each in stretch[:2]] == [[], [100, 200]]
    assert keys_at(tmp_path, moment_of(tmp_path, None).choice.clocks.wall_ms) == [100, 200]


def test_verify_finds_a_record_that_was_damaged_before_a_base_took_it(disk, tmp_path, capsys):
    disk.write(20, size=100)
    disk.uploader.upload()
    flip(segment := last_segment(disk.directory / "log"), segment.stat().st_size - 50)
    disk.add_base(30)
    disk.upload(40)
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


def test_the_free_space_is_checked_before_a_node_is_read(disk, tmp_path, capsys, monkeypatch):
    play([disk], [100, 200])
    moment = moment_of(tmp_path, None)
    keys = keys_in(moment)
    assert "TMPDIR" not in capsys.readouterr().err
    usage, (span,) = archived.disk_usage(tmp_path), moment.choice.chains[0].spans
    copy_bytes = span.base.size_bytes + sum(each.end - each.start for each in span.pieces(moment.choice.clocks.stamp))

    monkeypatch.setattr(archived, "disk_usage", lambda _: usage._replace(free=2 * copy_bytes))
    assert keys_in(moment) == keys
    assert "Set TMPDIR" in " ".join(capsys.readouterr().err.split())

    monkeypatch.setattr(archived, "disk_usage", lambda _: usage._replace(free=copy_bytes - 1))
    monkeypatch.setattr(moment.archived.storage, "get", pytest.fail)
    with pytest.raises(RefusedError, match=r"nothing was restored: .* free, .* need about .* Set TMPDIR"):
        keys_in(moment)


def test_an_empty_time_is_not_the_latest_one(disk, tmp_path, capsys):
    play([disk], [100])
    assert respkv("archive", tmp_path / "archive", "--conf", "--at", "") == 1
    assert "--at takes" in capsys.readouterr().err


@pytest.mark.slow
def test_a_process_that_has_loaded_no_commands_prints_the_categories_of_a_user(disk, tmp_path):
    config = shared_config.founding_config(Settings(), {"reader": b"on nopass ~* -@all +@read"})
    disk.note(20, state_note(replace(disk.state, config=shared_config.encode(config))))
    disk.upload(30)
    command = [sys.executable, "-m", "respkv", "archive", tmp_path / "archive", "--conf"]
    line = subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()[-1]
    assert line.startswith("user reader on ")
    assert line.endswith("+@read")
