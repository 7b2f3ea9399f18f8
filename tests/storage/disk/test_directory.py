"""Tests of the data directory: the next start notices everything that is missing."""

from __future__ import annotations

import errno
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from respkv import formats
from respkv.errors import ConfigurationError, DamageError
from respkv.storage.disk.directory import DataDirectory, pack_watermark, state_path
from respkv.storage.disk.files import write_atomic
from respkv.storage.disk.format_file import write_format
from respkv.storage.disk.log import CommitLog
from respkv.storage.disk.tables import Tables
from respkv.storage.small_files import COMPLETE_NAME, TABLES_DAMAGED_NAME

OWNER = b"o" * 20


class Node:
    """Uses a directory as a node does."""

    def __init__(self, path: Path, *, owner: bytes = OWNER) -> None:
        self.directory = DataDirectory(path)
        try:
            self.recovery = self.directory.recover(owner=owner)
        except ConfigurationError:
            self.directory.close()
            raise
        self.replayed = [body for _, body, _ in self.recovery.replay()]
        self.damages = self.recovery.damages
        self.tables: Tables = self.recovery.tables
        self.log: CommitLog = self.recovery.open_log()

    @property
    def is_complete(self) -> bool:
        return state_path(self.directory.path, COMPLETE_NAME).exists()

    def keys(self) -> set[bytes]:
        """All keys in the tables and in the log, whose records are keys in these tests."""
        return {key for _, key, _ in self.tables.rows()} | set(self.replayed)

    def write(self, *keys: bytes) -> None:
        self.log.append_all([(1, key) for key in keys])
        self.log.sync()

    def freeze(self, *keys: bytes) -> None:
        segment = self.log.rotate()
        assert self.tables.write([(1, key, b"record") for key in keys])
        assert self.tables.write_watermark(pack_watermark(self.log, segment))
        self.tables.write_out()
        self.log.drop_below(segment)

    def save(self, name: str) -> None:
        write_atomic(state_path(self.directory.path, name), b"1")

    def stop(self) -> None:
        self.log.close()
        self.tables.close()
        self.directory.close()


@pytest.fixture
def path(tmp_path: Path) -> Iterator[Path]:
    """The directory of a complete node that has `a` and `b` in its tables, and `c` only in its log."""
    node = Node(tmp_path / "node")
    assert node.damages == []
    node.write(b"a", b"b")
    node.freeze(b"a", b"b")
    node.write(b"c")
    node.save(COMPLETE_NAME)
    node.stop()
    yield tmp_path / "node"
    node = Node(tmp_path / "node")
    assert node.damages == [], "damage is reported once"
    node.stop()


def restart(path: Path, *, damage: str, keys: set[bytes], damages_count: int = 1) -> None:
    node = Node(path)
    assert len(node.damages) == damages_count
    assert damage in node.damages[0]
    assert node.keys() == keys
    assert not node.is_complete
    node.stop()


def test_a_healthy_directory_belongs_to_one_process(path: Path) -> None:
    node = Node(path)
    assert (node.damages, node.replayed, node.keys(), node.is_complete) == ([], [b"c"], {b"a", b"b", b"c"}, True)
    with pytest.raises(ConfigurationError, match="in use"):
        DataDirectory(path)
    node.stop()


@pytest.mark.slow_cases
@pytest.mark.parametrize("name", ["", "MANIFEST-*", "CURRENT", "*.sst"])
def test_missing_tables_or_table_files_are_noticed(path: Path, name: str) -> None:
    if name:
        next((path / "tables").glob(name)).unlink()
        restart(path, damage="RocksDB is damaged: cannot open", keys={b"c"}, damages_count=3)
        assert (path / "tables.damaged-1").is_dir()
    else:
        shutil.rmtree(path / "tables")
        restart(path, damage="lacks what the log had before segment 2", keys={b"c"})


def test_tables_from_an_old_backup_are_noticed(path: Path, tmp_path: Path) -> None:
    shutil.copytree(path / "tables", tmp_path / "backup")
    node = Node(path)
    node.write(b"d")
    node.freeze(b"c", b"d")
    node.stop()
    shutil.rmtree(path / "tables")
    (tmp_path / "backup").rename(path / "tables")
    restart(path, damage="the data in RocksDB ends at segment 2", keys={b"a", b"b"})


def test_a_missing_log_is_noticed(path: Path, tmp_path: Path) -> None:
    shutil.rmtree(path / "log")
    restart(path, damage="the log is missing", keys={b"a", b"b"}, damages_count=2)
    node = Node(tmp_path / "without tables")
    node.write(b"a")
    node.stop()
    shutil.rmtree(tmp_path / "without tables" / "log")
    restart(tmp_path / "without tables", damage="the log is missing", keys=set())


def test_a_damaged_log_is_reported_once_and_leaves_the_node_incomplete(path: Path) -> None:
    segment = sorted((path / "log").glob("log-*.seg"))[0]
    content = bytearray(segment.read_bytes())
    content[-1] ^= 1
    segment.write_bytes(content)
    restart(path, damage="is unreadable", keys={b"a", b"b"})
    node = Node(path)
    assert node.recovery.log.damages, "the segment is still there"
    assert node.damages == []
    assert not node.is_complete
    node.save(COMPLETE_NAME)
    node.freeze()
    node.stop()
    node = Node(path)
    assert not node.recovery.log.damages
    assert node.is_complete
    node.stop()


def test_a_lost_mark_is_reported_each_time(path: Path) -> None:
    for _ in range(2):
        (path / "log" / "mark").unlink()
        node = Node(path)
        assert len(node.damages) == 1
        assert "to its end" in node.damages[0]
        assert not node.is_complete
        node.save(COMPLETE_NAME)
        node.stop()


def test_a_damaged_small_file_is_noticed(path: Path) -> None:
    write_atomic(state_path(path, "ring"), b"content")
    state_path(path, "ring").write_bytes(b"other")
    restart(path, damage="state/ring fails its checksum", keys={b"a", b"b", b"c"})
    state_path(path, "ring").unlink()


@pytest.mark.slow
def test_tables_that_a_running_node_found_damaged_are_rebuilt(path: Path) -> None:
    node = Node(path)
    node.freeze(b"c", *(b"%d" % number for number in range(400)))
    node.stop()
    write_atomic(state_path(path, TABLES_DAMAGED_NAME), b"Corruption: somewhere")
    node = Node(path)
    assert node.damages == [
        "RocksDB is damaged: Corruption: somewhere",
        (
            "404 rows were saved, 0 partitions lost some; "
            "the old RocksDB files are kept in tables.damaged-1 until you delete them"
        ),
    ]
    assert len(node.keys()) == 403
    assert not node.is_complete
    node.stop()
    assert (path / "tables.damaged-1").is_dir()


@pytest.mark.slow
def test_tables_that_a_start_finds_damaged_are_rebuilt_by_a_second_recovery(path: Path) -> None:
    node = Node(path)
    # Enough for several blocks, so that the damaged one does not hold the watermark.
    keys = [b"key:%d" % number for number in range(4000)]
    node.freeze(b"c", *keys)
    node.stop()
    for table in (path / "tables").glob("*.sst"):
        content = bytearray(table.read_bytes())
        content[60] ^= 255
        table.write_bytes(content)
    directory = DataDirectory(path)
    recovery = directory.recover(owner=OWNER)
    assert recovery.damages == []
    with pytest.raises(DamageError, match="Corruption"), recovery.reading_tables() as tables:
        list(tables.rows())
    recovery.close()
    recovery = directory.recover(owner=OWNER)
    assert "Corruption" in recovery.damages[0]
    assert len(list(recovery.tables.rows())) < len(keys)
    recovery.close()
    directory.close()
    Node(path).stop()


@pytest.mark.slow_cases
@pytest.mark.parametrize("how", ["gone", "unreadable", "spoilt"])
def test_damaged_tables_are_reported_until_a_start_has_succeeded(path: Path, how: str) -> None:
    """A recovery replaces damaged tables, and the start may be killed or refused after that."""
    match how:
        case "gone":
            shutil.rmtree(path / "tables")
        case "unreadable":
            (path / "tables" / "CURRENT").unlink()
        case _:
            write_atomic(state_path(path, TABLES_DAMAGED_NAME), b"Corruption:\nsomewhere")
    told = []
    for _ in range(3):
        directory = DataDirectory(path)
        recovery = directory.recover(owner=OWNER)
        list(recovery.replay())
        told.append(recovery.damages)
        recovery.close()
        directory.close()
    assert told[0]
    assert told == [told[0]] * 3
    node = Node(path)
    assert node.damages == told[0]
    assert not node.is_complete
    node.stop()


@pytest.mark.slow_cases
@pytest.mark.parametrize("renamed", [1, 2])
def test_an_interrupted_rebuild_of_the_tables_is_finished(path: Path, renamed: int) -> None:
    """It was interrupted after the first or the second rename."""
    write_atomic(state_path(path, TABLES_DAMAGED_NAME), b"Corruption: somewhere")
    if renamed == 1:
        (path / "tables").rename(path / "tables.new")
    node = Node(path)
    assert node.damages[0] == "RocksDB is damaged: Corruption: somewhere"
    assert node.keys() == {b"a", b"b", b"c"}
    assert not node.is_complete
    node.stop()


def test_the_tables_of_another_node_are_refused(path: Path, tmp_path: Path) -> None:
    other = Node(tmp_path / "other", owner=b"x" * 20)
    other.stop()
    with pytest.raises(ConfigurationError, match="holds the log of node"):
        Node(tmp_path / "other")
    shutil.copytree(path / "tables", tmp_path / "stolen")
    shutil.rmtree(tmp_path / "other" / "tables")
    (tmp_path / "stolen").rename(tmp_path / "other" / "tables")
    with pytest.raises(ConfigurationError, match="holds the RocksDB files of node"):
        Node(tmp_path / "other", owner=b"x" * 20)


def test_data_that_was_set_aside_is_not_read_again_and_not_reported(path: Path) -> None:
    write_atomic(path / "state" / "node-id", b"me")
    shutil.rmtree(path / "tables")
    directory = DataDirectory(path)
    directory.recover(owner=OWNER).close()
    directory.close()
    for _ in range(2):
        directory = DataDirectory(path)
        directory.set_aside_data("node-id-of-nobody")
        assert directory.small_files["node-id"] == b"me"
        directory.close()
        node = Node(path)
        assert (node.damages, node.keys(), node.is_complete) == ([], set(), False)
        node.write(b"new")
        node.freeze(b"newer")
        node.save(COMPLETE_NAME)
        node.stop()
    assert sorted(each.name for each in path.iterdir() if each.name.endswith("aside")) == [
        "log.set-aside",
        "tables.set-aside",
    ]
    # A crash may make the next start set the data aside once more. That keeps the first copy.
    for _ in range(2):
        directory = DataDirectory(path)
        directory.set_aside_data()
        directory.close()
    assert list((path / "log.set-aside").iterdir())
    assert list((path / "tables.set-aside").iterdir())


@pytest.mark.slow_cases
@pytest.mark.parametrize("pattern", ["state/complete", "state/format", "log/mark", "log/*.seg"])
def test_a_file_of_another_user_is_no_damage(path: Path, monkeypatch: pytest.MonkeyPatch, pattern: str) -> None:
    write_format(path, formats.BASE)
    real_open = Path.open

    # The modes of files do not stop root, who may run this test.
    def refusing_open(file: Path, *arguments, **options):
        if file.match(pattern):
            raise PermissionError(errno.EACCES, "Permission denied", str(file))
        return real_open(file, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", refusing_open)
        with pytest.raises(ConfigurationError, match=f"cannot read {path}.*Permission denied"):
            Node(path)
    node = Node(path)
    assert (node.damages, node.is_complete, node.keys()) == ([], True, {b"a", b"b", b"c"})
    node.stop()


@pytest.mark.parametrize("name", ["tables", "log", "state"])
def test_a_part_of_a_data_directory_is_not_taken_for_an_empty_one(tmp_path: Path, name: str) -> None:
    """A new node began there, joined the cluster, and put its files among those of the real one."""
    directory = DataDirectory(tmp_path)
    directory.recover(owner=OWNER).close()
    directory.close()
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(ConfigurationError, match=f"is a part of the data directory {tmp_path}"):
        DataDirectory(tmp_path / name)
    assert sorted(tmp_path.rglob("*")) == before
    DataDirectory(tmp_path / "another-node").close()
