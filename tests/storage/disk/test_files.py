"""Tests of files that are replaced in one step, and of the lock of a directory."""

from __future__ import annotations

import os
import stat
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from respkv.errors import ConfigurationError, DamageError, StorageError
from respkv.server.config_file import ConfigFile
from respkv.server.main import _usable
from respkv.storage.disk.files import (
    DirectoryLock,
    free_disk_bytes,
    make_directory,
    read_checked,
    replace_file,
    write_atomic,
)


def test_a_file_has_the_last_complete_content_even_after_a_crash(tmp_path: Path) -> None:
    path = tmp_path / "ring"
    assert read_checked(path) is None
    for content in (b"", b"one\ntwo", b"\0" * 100_000):
        (tmp_path / "ring.tmp").write_bytes(b"half of the n")
        write_atomic(path, content)
        assert read_checked(path) == content
    assert [entry.name for entry in tmp_path.iterdir()] == ["ring"]


def back_up(path: Path) -> None:
    replace_file(path, [b"in", b"pieces"])


def configure(path: Path) -> None:
    ConfigFile(str(path), is_private=True).replace("port 1")


def store_data(path: Path) -> None:
    _usable(path / "data")


@pytest.mark.parametrize("write", [back_up, configure, store_data])
def test_a_new_file_keeps_its_name_after_a_power_cut(
    write: Callable[[Path], None], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[list[str]] = []
    sync = os.fsync

    def watched(descriptor: int) -> None:
        sync(descriptor)
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            synced.append(os.listdir(descriptor))

    monkeypatch.setattr(os, "fsync", watched)
    write(tmp_path / "file")
    assert ["file"] in synced


@pytest.mark.parametrize("error", [OSError, KeyboardInterrupt])
def test_a_backup_that_fails_leaves_only_the_old_one(tmp_path: Path, error: type[BaseException]) -> None:
    def pieces() -> Iterator[bytes]:
        yield b"half"
        raise error

    (tmp_path / "dump.rdb").write_bytes(b"old")
    with pytest.raises(error):
        replace_file(tmp_path / "dump.rdb", pieces())
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"old"]


def test_every_flipped_or_missing_byte_is_damage(tmp_path: Path) -> None:
    path = tmp_path / "ring"
    write_atomic(path, b"content of a file")
    whole = path.read_bytes()
    for offset in range(len(whole)):
        for damaged in (whole[:offset] + bytes([whole[offset] ^ 1]) + whole[offset + 1 :], whole[:offset]):
            path.write_bytes(damaged)
            with pytest.raises(DamageError):
                read_checked(path)


def test_errors_name_the_file(tmp_path: Path) -> None:
    with pytest.raises(StorageError, match="absent/ring"):
        write_atomic(tmp_path / "absent" / "ring", b"")
    with pytest.raises(StorageError, match="absent"):
        free_disk_bytes(tmp_path / "absent")
    assert free_disk_bytes(tmp_path) > 0
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(StorageError, match="file/below"):
        make_directory(tmp_path / "file" / "below")


def test_one_process_at_a_time_has_a_directory_and_a_kill_frees_it(tmp_path: Path) -> None:
    program = """
import sys, pathlib
from respkv.storage.disk.files import DirectoryLock
lock = DirectoryLock(pathlib.Path(sys.argv[1]))
print(1, flush=True)
input()
"""
    command = [sys.executable, "-c", program, str(tmp_path)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=Path(__file__).parents[3]
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"1\n"
        with pytest.raises(ConfigurationError, match="in use by another process"):
            DirectoryLock(tmp_path)
        process.kill()
    for _ in range(2):
        DirectoryLock(tmp_path).close()
