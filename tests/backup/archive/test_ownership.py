"""Which directory may write to the chains of a node."""

from __future__ import annotations

import copy
import shutil

import msgspec
import pytest

from respkv.backup.archive.claims import Claims
from respkv.backup.archive.ownership import SILENCE_S, Ownership
from respkv.backup.archive.shipping import SecondWriterError, give_up_chain
from respkv.backup.archive.storage import Folder, StorageUnreachableError
from respkv.engine.archiving import Role
from respkv.storage.disk.files import write_atomic
from respkv.storage.disk.holds import ARCHIVE_CLAIMS
from tests.backup.archive.nodes import keys_at


@pytest.fixture
def snapshot_of(tmp_path):
    """The function that it returns starts a snapshot of a disk. It writes a note at the time 15."""
    made = []

    def start(disk):
        made.append(twin := copy.copy(disk))
        twin.directory, twin.log = shutil.copytree(disk.directory, tmp_path / f"snapshot{len(made)}"), None
        twin.start(15)
        return twin

    yield start
    for each in made:
        each.log.close()


def ownership_of(disk):
    return Ownership(disk.storage, disk.directory, disk.place)


def role_of(disk):
    return ownership_of(disk).look(0)


def as_of_earlier_release(disk):
    (path,) = disk.directory.glob("holds/*/progress")
    write_atomic(path, msgspec.msgpack.encode(msgspec.structs.replace(disk.uploader.progress, is_claimed=False)))
    path.with_name("index").unlink()
    (disk.directory / ARCHIVE_CLAIMS).unlink()


def begin_new_chain(disk, at):
    give_up_chain(disk.directory)
    disk.connect()
    disk.add_base(at)


@pytest.mark.slow_cases
@pytest.mark.parametrize("is_earlier_release", [False, True])
@pytest.mark.parametrize("original", ["goes on", "begins a new chain"])
def test_a_snapshot_is_a_copy_once_the_original_has_written_more(disk, snapshot_of, original, is_earlier_release):
    begin_new_chain(disk, 12)
    if is_earlier_release:
        as_of_earlier_release(disk)
    snapshot = snapshot_of(disk)
    assert role_of(disk) is Role.ORIGINAL
    disk.connect()
    disk.upload(20) if original == "goes on" else begin_new_chain(disk, 20)
    assert (role_of(disk), role_of(snapshot)) == (Role.ORIGINAL, Role.COPY)


def test_a_snapshot_stays_a_copy_without_its_hold_and_after_it_has_had_another_archive(disk, snapshot_of, tmp_path):
    snapshot = snapshot_of(disk)
    disk.upload(20)
    give_up_chain(snapshot.directory)
    assert role_of(snapshot) is Role.COPY
    snapshot.storage = Folder(tmp_path / "trial")
    assert role_of(snapshot) is Role.NEW
    begin_new_chain(snapshot, 30)
    assert role_of(snapshot) is Role.ORIGINAL
    snapshot.storage = disk.storage
    assert role_of(snapshot) is Role.COPY


@pytest.mark.slow
def test_a_copy_takes_over_only_when_the_original_is_silent_and_then_the_original_is_the_copy(
    disk, snapshot_of, tmp_path
):
    snapshot = snapshot_of(disk)
    ownership = ownership_of(snapshot)
    disk.write(20)
    disk.upload(21)
    assert (ownership.look(0), ownership.take_over()) == (Role.COPY, False)
    disk.upload(22)
    assert (ownership.look(SILENCE_S), ownership.take_over()) == (Role.RIVAL, False)
    assert (ownership.look(2 * SILENCE_S), ownership.take_over()) == (Role.COPY, True)
    snapshot.connect()
    snapshot.add_base(30)
    snapshot.write(40)
    snapshot.upload(41)
    assert (keys_at(tmp_path, 21), keys_at(tmp_path, 40)) == ([20], [40])
    assert (role_of(snapshot), role_of(disk)) == (Role.ORIGINAL, Role.COPY)


def test_a_moved_directory_continues_its_chain_with_the_log_that_has_waited(disk, snapshot_of, tmp_path):
    disk.write(12)
    moved = snapshot_of(disk)
    Claims(moved.directory).drop_all()
    ownership = ownership_of(moved)
    assert (ownership.look(0), ownership.look(SILENCE_S), ownership.take_over()) == (Role.COPY, Role.COPY, True)
    moved.connect()
    moved.upload(20)
    assert (moved.uploader.chain, keys_at(tmp_path, 12)) == (disk.uploader.chain, [12])


def test_two_snapshots_that_start_together_both_stop(disk, snapshot_of):
    twins = [snapshot_of(disk), snapshot_of(disk)]
    for twin in twins:
        twin.connect()
    for at in (20, 30):
        for size, twin in enumerate(twins):
            twin.write(at, size=size)
            twin.uploader.upload()
    for twin in twins:
        with pytest.raises(SecondWriterError):
            twin.uploader.check()
        assert role_of(twin) is Role.COPY


@pytest.mark.parametrize("method", ["folders", "names"])
def test_an_empty_listing_does_not_make_a_copy_the_original(disk, snapshot_of, monkeypatch, method):
    snapshot = snapshot_of(disk)
    disk.upload(20)
    monkeypatch.setattr(Folder, method, lambda *_: [])
    with pytest.raises(StorageUnreachableError, match="listing of the archive lacks"):
        role_of(snapshot)
