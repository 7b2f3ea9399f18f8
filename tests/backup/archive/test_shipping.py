"""What goes into a chain, when it cannot go on, and what is deleted from it."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from respkv.backup.archive import layout, local_log
from respkv.backup.archive.bases import is_base_due
from respkv.backup.archive.layout import Base, ChainIndex
from respkv.backup.archive.shipping import give_up_chain
from respkv.backup.archive.storage import Folder, StorageUnreachableError
from respkv.backup.archive.urls import open_storage
from respkv.errors import DamageError
from respkv.moments.notes import Clocks
from respkv.storage.disk.holds import held_bytes
from respkv.storage.log_format import LOG_CHECKPOINT
from tests.backup.archive.nodes import RETENTION_S, keys_at
from tests.storage.logs import flip, last_segment
from tests.support.command_line import respkv


@pytest.mark.slow
def test_bytes_that_a_power_cut_takes_back_were_never_shipped(disk, tmp_path):
    disk.write(20)
    synced = last_segment(disk.directory / "log").stat().st_size
    disk.write(30, is_synced=False)
    disk.uploader.upload()
    os.truncate(last_segment(disk.directory / "log"), synced + 5)
    disk.start(40)
    disk.connect()
    disk.write(50)
    disk.upload(60)
    assert [keys_at(tmp_path, at) for at in (9, 19, 20, 35, 50, 60)] == [None, [], [20], [20], [20, 50], None]


def test_segments_are_kept_until_they_are_shipped_in_pieces_of_limited_size(disk, tmp_path, monkeypatch):
    monkeypatch.setattr(local_log, "OBJECT_BYTES", 1000)
    for at in range(20, 40):
        disk.write(at, size=5000 if at == 25 else 300)
        if at % 7 == 0:
            disk.log.drop_below(disk.log.rotate())
    holds = list(disk.directory.glob("holds/*"))
    assert held_bytes(holds) > 5000
    disk.upload(40)
    assert held_bytes(holds) == 0
    assert len(disk.objects("log/*")) > 10
    assert keys_at(tmp_path, None) == list(range(20, 40))


def test_a_hold_is_measured_while_the_uploader_deletes_its_log(tmp_path, monkeypatch):
    (log := tmp_path / "log").mkdir()
    (tmp_path / "tables").mkdir()
    (tmp_path / "tables" / "1.sst").write_bytes(bytes(7))
    scandir = os.scandir

    def delete_and_list(folder):
        if Path(folder) == log:
            log.rmdir()
        return scandir(folder)

    monkeypatch.setattr(os, "scandir", delete_and_list)
    assert held_bytes([tmp_path]) == 7


def test_a_piece_that_was_stored_just_before_a_kill_is_stored_again_with_another_end(disk, tmp_path):
    (progress,) = disk.directory.glob("holds/*/progress")
    saved = progress.read_bytes()
    disk.write(20)
    disk.upload(21)
    progress.write_bytes(saved)
    disk.write(30)
    disk.connect()
    disk.upload(31)
    assert keys_at(tmp_path, None) == [20, 30]


def test_a_machine_that_was_set_back_to_a_snapshot_does_not_continue_its_chain(disk, tmp_path):
    shutil.copytree(disk.directory, tmp_path / "snapshot")
    disk.write(20)
    disk.upload(21)
    shutil.rmtree(disk.directory)
    (tmp_path / "snapshot").rename(disk.directory)
    disk.start(30)
    with pytest.raises(DamageError, match="not the one that was archived"):
        disk.connect()


def test_a_chain_ends_where_the_node_has_run_without_notes_or_its_log_is_damaged(three):
    unnoted, damaged, _ = three
    unnoted.start(None)
    unnoted.log.append_all([(LOG_CHECKPOINT, bytes(8))])
    with pytest.raises(DamageError, match="without archive-url"):
        unnoted.upload(20)
    damaged.write(20, size=100)
    flip(segment := last_segment(damaged.directory / "log"), segment.stat().st_size - 50)
    with pytest.raises(DamageError, match="fails its checksum"):
        damaged.upload(21)


def age(paths, seconds):
    for path in paths:
        os.utime(path, (0, path.stat().st_mtime - seconds))


@pytest.mark.slow
def test_retention_keeps_the_base_of_its_first_second_and_deletes_chains_that_have_ended(three, tmp_path):
    own, running, ended = three
    for at in (20, 30, 40):
        for each in (own, running):
            each.write(at)
            each.upload(at + 1)
        # No clock of a node counts.
        own.wall_ahead_ms = 10**12 if at == 40 else 0
        age(own.objects("log/*"), RETENTION_S * 0.6)
        own.add_base(at + 5)
    own.wall_ahead_ms = 0
    age([*ended.objects("index"), *ended.objects("*/*"), *running.objects("index")], 2 * RETENTION_S)
    for each in (own, running):
        each.upload(50)
    own.retention().delete_old(own.uploader)
    assert [base.clocks.wall_ms for base in own.uploader.index.bases][:2] == [25, 35]
    assert {path.name for path in own.objects("base/*")} == set().union(*map(Base.chunks, own.uploader.index.bases))
    assert (ended.objects("**/*"), len(running.uploader.index.bases)) == ([], 1)
    assert len(list(tmp_path.glob("archive/*/*"))) == 2
    assert min(int(path.name.split("-")[1]) for path in own.objects("log/*")) == own.uploader.index.bases[0].position


@pytest.mark.slow_cases
@pytest.mark.parametrize("harm", ["missing", "damaged", "later"])
def test_retention_deletes_a_chain_without_an_index_but_not_that_of_a_later_release(three, monkeypatch, harm):
    own, old, young = three
    for each in (old, young):
        (index,) = each.objects("index")
        if harm == "missing":
            index.unlink()
        elif harm == "damaged":
            flip(index, 20)
        else:
            with monkeypatch.context() as patch:
                patch.setattr(layout, "FORMAT", layout.FORMAT + 1)
                each.uploader.change_index(lambda index: index)
    age([*old.objects("index"), *old.objects("*/*")], 2 * RETENTION_S)
    own.retention().delete_old(own.uploader)
    assert [bool(each.objects("*/*")) for each in (old, young)] == [harm == "later", True]


def test_retention_also_bounds_a_chain_that_gets_no_base(disk):
    give_up_chain(disk.directory)
    disk.connect()
    for at in (20, 30):
        age(disk.objects("log/*"), 2 * RETENTION_S)
        disk.upload(at)
    disk.retention().delete_old(disk.uploader)
    assert len(disk.objects("log/*")) == 1


def test_a_mount_that_has_gone_is_not_replaced_by_the_disk_below_it(disk, tmp_path, monkeypatch):
    root, mounts = tmp_path / "archive", {Path("/"), tmp_path / "archive"}
    monkeypatch.setattr(Path, "is_mount", lambda path: path in mounts)

    def connect():
        disk.storage = open_storage(str(root), mount_file=tmp_path / "mount")
        disk.connect()

    give_up_chain(disk.directory)
    connect()
    mounts.remove(root)
    root.rename(tmp_path / "away")
    root.mkdir()
    with pytest.raises(StorageUnreachableError, match="not mounted"):
        connect()
    give_up_chain(disk.directory)
    with pytest.raises(StorageUnreachableError, match="not mounted"):
        connect()
    assert not list(root.iterdir())
    mounts.add(root)
    connect()


@pytest.mark.parametrize(
    ("age_s", "log_bytes", "is_due"),
    [(3600, 1 << 20, False), (3600, 1 << 30, True), (60, 1 << 30, False), (30000, 0, True)],
)
def test_a_base_is_due_when_the_log_has_outgrown_the_last_one_or_that_is_old(age_s, log_bytes, is_due):
    index = ChainIndex(7 * 86400, [Base(Clocks(0, 0), 0, {}, [], 1 << 29)])
    assert is_base_due(index, position=log_bytes, wall_ms=1000 * age_s) == is_due


def test_a_folder_leaves_room_for_the_node_and_is_private(disk, tmp_path):
    assert {path.stat().st_mode & 0o077 for path in [tmp_path / "archive", *tmp_path.glob("archive/**/*")]} == {0}
    with pytest.raises(StorageUnreachableError, match="nearly full"):
        Folder(tmp_path, free_bytes_min=lambda _: 1 << 62).put("new", b"")


@pytest.mark.parametrize(
    "url", ["s3://key:password@bucket/a", "s3://bucket/a?secret=password", "https://password@host"]
)
def test_a_url_with_credentials_is_refused_without_repeating_them(url, capsys):
    assert respkv("archive", url) == 1
    said = capsys.readouterr().err
    assert "AWS_ENDPOINT_URL" in said
    assert "password" not in said


def test_s3_without_credentials_is_refused_at_once():
    with pytest.raises(StorageUnreachableError, match="AWS_ACCESS_KEY_ID"):
        open_storage("s3://bucket")


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ENDPOINT_URL", "127.0.0.1:1"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1 "),
        ("AWS_ACCESS_KEY_ID", "id\n"),
        ("AWS_SESSION_TOKEN", "token\r"),
    ],
)
def test_a_variable_at_which_obstore_would_panic_is_named(monkeypatch, name, value):
    environment = {"AWS_ENDPOINT_URL": "http://127.0.0.1:1", "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key"}
    for each in (environment | {name: value}).items():
        monkeypatch.setenv(*each)
    with pytest.raises(StorageUnreachableError, match=name):
        open_storage("s3://bucket")
