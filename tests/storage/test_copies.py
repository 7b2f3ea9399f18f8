"""What makes a data directory a copy, and what does not."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from msgspec.structs import replace

from respkv.storage.copies import DirectoryIdentity, is_copy
from respkv.storage.disk.directory import DataDirectory, state_path
from respkv.storage.disk.files import LOCK_NAME, read_checked, write_atomic
from respkv.storage.small_files import IDENTITY_NAME, INODE_NAME

EXT4 = DirectoryIdentity(lock_inode=1, lock_mtime_ns=2, lock_ctime_ns=3, inode=4, birth_ns=5, generation=6)
OVERLAY = replace(EXT4, generation=None)
NFS = replace(OVERLAY, birth_ns=None)


@pytest.mark.parametrize(
    ("saved", "changes", "expected"),
    [
        (EXT4, {}, False),
        (EXT4, {"generation": 9}, True),
        (OVERLAY, {"birth_ns": 9}, True),
        (OVERLAY, {"lock_ctime_ns": 9}, False),
        (NFS, {"lock_ctime_ns": 9}, True),
        (NFS, {"inode": 9}, True),
        (NFS, {"birth_ns": 9}, False),
        (EXT4, {"birth_ns": None, "generation": None}, False),
    ],
)
def test_the_best_that_a_file_system_reports_decides(saved, changes, expected):
    assert is_copy(saved=saved, present=replace(saved, **changes)) is expected


def start(path: Path) -> bool:
    """Open a directory as a node does, and return whether it was taken for a copy."""
    directory = DataDirectory(path)
    directory.remember_place()
    directory.close()
    return directory.is_copied


def start_release_0_5(path: Path) -> None:
    DataDirectory(path).close()
    write_atomic(state_path(path, INODE_NAME), b"%d" % (path / LOCK_NAME).stat().st_ino)


def run(line: str, folder: Path) -> None:
    subprocess.run(["sh", "-c", line], cwd=folder, check=True)


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    "restore",
    [
        "rm -r data && cp -a copy data",
        "rm -r data && cp -r copy data",
        "rm -r data && mv copy data",
        "rm -r data/* && tar -cC copy . | tar -xC data",
        "tar -cC copy . | tar -xC data --overwrite",
        "cp -a copy/. data",
        "cp -r copy/. data",
    ],
)
def test_a_copy_is_noticed_once_however_it_is_put_back(restore: str, tmp_path: Path) -> None:
    path = tmp_path / "data"
    assert not start(path)
    run("cp -a data copy", tmp_path)
    assert not start(path)
    run(restore, tmp_path)
    assert [start(path), start(path)] == [True, False]


def skip_without_birth_times(path: Path) -> None:
    if subprocess.run(["stat", "-c", "%W", path], capture_output=True, check=True).stdout.strip() == b"0":
        pytest.skip("the file system has no birth times")


def test_the_original_stays_one_when_it_is_moved_given_to_a_group_or_used_by_an_earlier_release(tmp_path: Path) -> None:
    skip_without_birth_times(tmp_path)
    path = tmp_path / "moved"
    start_release_0_5(tmp_path / "data")
    handle = f"chown -R :{os.getgid()} moved && chmod -R g+rwX moved"
    run(f"mv data moved && {handle}", tmp_path)
    assert not start(path)
    run(f"mv moved data && mv data moved && {handle}", tmp_path)
    assert not start(path)
    assert read_checked(state_path(path, INODE_NAME)) == b"%d" % (path / LOCK_NAME).stat().st_ino
    start_release_0_5(path)
    assert not start(path)


@pytest.mark.parametrize("is_in_place", [False, True])
def test_a_copy_from_before_the_upgrade_is_noticed(tmp_path: Path, *, is_in_place: bool) -> None:
    skip_without_birth_times(tmp_path)
    path = tmp_path / "data"
    start_release_0_5(path)
    run("cp -a data copy && find data copy -exec touch -d '1 hour ago' {} +", tmp_path)
    start(path)
    if not is_in_place:
        shutil.rmtree(path)
    run("cp -a copy/. data", tmp_path)
    if not is_in_place:
        # As if the lock had got its inode number again.
        start_release_0_5(path)
        run("touch -r data/lock data/state/inode", tmp_path)
        assert not state_path(path, IDENTITY_NAME).exists()
    assert [start(path), start(path)] == [True, False]
