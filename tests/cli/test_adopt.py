"""`respkv adopt` on directories that have only their small files."""

import os
import shutil
from contextlib import closing

import msgspec
import pytest

from respkv import formats
from respkv.cli import adopt
from respkv.cluster.state import NODE_FILE, RING_FILE, VOTES_FILE
from respkv.errors import StorageError
from respkv.placement.decoding import decode_ring, format_of_file
from respkv.placement.next_ring import first_ring
from respkv.placement.ring import Member
from respkv.storage.disk.directory import DataDirectory, state_path
from respkv.storage.disk.files import read_checked, write_atomic
from respkv.storage.small_files import COPIED_NAME, FORMAT_NAME
from tests.support.command_line import respkv


def make_cluster(folder, letters="abc"):
    """Return the directories of a cluster in the oldest format, which are marked for the newest one."""
    ring = first_ring([Member(letter * 40, "") for letter in letters], ring_size=16)
    for letter in letters:
        with closing(DataDirectory(folder / letter)) as directory:
            directory.keep(NODE_FILE, letter.encode() * 40)
            directory.keep(RING_FILE, ring.marked(formats.NEWEST))
            directory.keep(VOTES_FILE, b"votes")
            directory.remember_place()
    return [folder / letter for letter in letters]


def run_nodes(*folders):
    """Do to the directories what a start of their nodes does."""
    for folder in folders:
        with closing(DataDirectory(folder)) as directory:
            directory.remember_place()


def ring_of(folder):
    return decode_ring(read_checked(state_path(folder, RING_FILE)))


def ids_of(*folders):
    return {ring_of(folder).cluster for folder in folders}


def contents(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_directories_on_several_machines_get_one_new_id_and_keep_the_rest_of_their_ring(tmp_path, capsys):
    a, b, c = make_cluster(tmp_path)
    before = ring_of(a)
    assert respkv("adopt", a, b) == 0
    said = capsys.readouterr().out
    assert "cccccccc" in said
    token = said.partition("adopt DIR --token ")[2].split()[0]
    assert respkv("adopt", c, "--token", token) == 0
    (cluster,) = ids_of(a, b, c)
    assert cluster != before.cluster
    assert ring_of(c) == msgspec.structs.replace(before, cluster=cluster)
    assert format_of_file(read_checked(state_path(c, RING_FILE))) == formats.NEWEST
    assert read_checked(state_path(c, COPIED_NAME))
    assert not state_path(c, VOTES_FILE).exists()
    adopted = contents(tmp_path)
    assert respkv("adopt", a, b, c, "--token", token) == 0
    assert contents(tmp_path) == adopted


def test_each_copy_of_an_adopted_snapshot_gets_its_own_id(tmp_path):
    (first,) = make_cluster(tmp_path, "a")
    assert respkv("adopt", first) == 0
    second = shutil.copytree(first, tmp_path / "second")
    assert respkv("adopt", second) == 0
    assert len(ids_of(first, second)) == 2


def test_a_forgotten_directory_and_a_wrong_token_are_corrected_after_the_start(tmp_path, capsys):
    a, b, c = make_cluster(tmp_path)
    assert respkv("adopt", a, "--token", "right") == respkv("adopt", b, "--token", "wrong") == 0
    run_nodes(a, b, c)
    assert respkv("adopt", a, b, c) == 1
    assert "adopted with --token right" in capsys.readouterr().err
    running = contents(a)
    assert respkv("adopt", a, b, "--token", "right") == respkv("adopt", c, "--token", "right") == 0
    assert len(ids_of(a, b, c)) == 1
    assert contents(a) == running


def test_a_token_is_not_used_for_a_second_restore(tmp_path, capsys):
    folders = make_cluster(tmp_path)
    assert respkv("adopt", *folders, "--token", "restore") == 0
    run_nodes(*folders)
    assert respkv("adopt", *folders, "--token", "restore") == 1
    assert "use a new token" in capsys.readouterr().err


@pytest.mark.slow_cases
@pytest.mark.parametrize("writes_count", [4, 0, 1, 2, 3, 5])
def test_an_interrupted_command_is_repeated_even_without_its_token(tmp_path, monkeypatch, writes_count):
    folders = make_cluster(tmp_path, "ab")
    before, left = ids_of(*folders), iter(range(writes_count))

    def write_until_full(path, content):
        if next(left, None) is None:
            raise StorageError("the disk is full")
        write_atomic(path, content)

    with monkeypatch.context() as patch:
        patch.setattr(adopt, "write_atomic", write_until_full)
        assert respkv("adopt", *folders) == 1
    assert respkv("adopt", *folders) == 0
    assert len(ids_of(*folders) - before) == 1 == len(ids_of(*folders))


@pytest.mark.slow
def test_one_wrong_argument_changes_no_directory(tmp_path, capsys, monkeypatch):
    a, running, left, damaged, newer = make_cluster(tmp_path / "one", "abcde")
    (foreign,) = make_cluster(tmp_path / "other", "f")
    write_atomic(state_path(left, RING_FILE), b"")
    state_path(damaged, RING_FILE).write_bytes(b"garbage")
    write_atomic(state_path(newer, FORMAT_NAME), b"%d" % (formats.NEWEST + 1))
    cases = {
        running: "is in use by another process",
        left: "belongs to no cluster",
        damaged: "fails its checksum",
        newer: f"format {formats.NEWEST + 1}",
        foreign: "different clusters",
        a / ".." / "a": "is named twice",
        shutil.copytree(a, tmp_path / "twin"): "copies of the same node",
        tmp_path / "missing": "is not a directory",
        tmp_path / "other": f"These are: {foreign}",
        "--token=": "a token has",
    }
    with closing(DataDirectory(running)):
        before = contents(tmp_path)
        for argument, reason in cases.items():
            assert respkv("adopt", a, argument) == 1
            assert reason in capsys.readouterr().err
    monkeypatch.setattr(os, "geteuid", lambda: a.stat().st_uid + 1)
    assert respkv("adopt", a) == 1
    assert "Run it as that user" in capsys.readouterr().err
    assert contents(tmp_path) == before
    assert not (tmp_path / "missing").exists()
