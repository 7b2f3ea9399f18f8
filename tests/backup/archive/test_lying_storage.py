"""A bucket that is full, or behind a proxy that answers wrongly, costs no data that the node still has."""

from __future__ import annotations

import os
import random
import shutil
from contextlib import suppress

import pytest

from respkv.backup.archive import bucket
from respkv.backup.archive.choice import Request
from respkv.backup.archive.ownership import Ownership
from respkv.backup.archive.retention import NodeClocks
from respkv.backup.archive.shipping import give_up_chain
from respkv.backup.archive.storage import MissingError, StorageFullError, StorageUnreachableError
from respkv.backup.archived import Archived
from respkv.cli.copy_commands import TERMINAL
from respkv.engine.archiving import Role
from respkv.errors import DamageError
from tests.backup.archive.fake_s3 import LIES, REPLACEMENTS, URL, running_fake_s3
from tests.backup.archive.nodes import CLUSTER, RETENTION_S, keys_at, keys_in

SEEDS = range(int(os.environ.get("RESPKV_TEST_ARCHIVE_SEEDS", "8")))


@pytest.fixture
def s3(monkeypatch):
    monkeypatch.setattr(bucket, "_RETRIES", {"max_retries": 0})
    with running_fake_s3(monkeypatch) as found:
        yield found


class Node:
    """A disk that ships to the bucket. All clocks show `now_s`, and each key is named after its millisecond."""

    def __init__(self, disk, s3):
        self.disk, self.now_s, self.keys = disk, 1, []
        s3.clock = lambda: self.now_s
        disk.storage = bucket.Bucket(URL)
        give_up_chain(disk.directory)
        self.restart()
        self.add_base()

    def restart(self, retention_s=RETENTION_S):
        self.retention = self.disk.retention(lambda: NodeClocks(self.now_s, self.now_s), seconds=retention_s)
        self.disk.connect()

    def write(self, *, seconds=1, size=1):
        self.now_s += seconds
        self.keys.append(self.now_s * 1000)
        self.disk.write(self.keys[-1], size=size)

    def upload(self):
        self.now_s += 1
        self.disk.upload(self.now_s * 1000)

    def add_base(self):
        self.now_s += 1
        self.disk.add_base(self.now_s * 1000)

    def check_keys(self, *times_ms):
        archived = Archived(self.disk.storage, TERMINAL, CLUSTER)
        assert archived.faults_of(CLUSTER, archived.chains[CLUSTER]) == []
        for at in times_ms:
            assert keys_in(archived.demand(Request(at))) == [key for key in self.keys if key <= at]


@pytest.mark.slow_cases
@pytest.mark.parametrize("lie", [*REPLACEMENTS, "short"])
def test_no_answer_of_a_proxy_makes_an_object_missing_or_damaged(s3, lie):
    storage = bucket.Bucket(URL)
    storage.put("a/index", b"content")
    s3.lie = lambda kind: lie if kind == "GET" else None
    with pytest.raises(StorageUnreachableError):
        storage.get("a/index")


def test_an_object_is_missing_or_damaged_if_the_listing_agrees(s3):
    storage = bucket.Bucket(URL)
    s3.put("shop/a/other", b"no object of respkv")
    with pytest.raises(MissingError):
        storage.get("a/index")
    with pytest.raises(DamageError, match="not written by respkv"):
        storage.get("a/other")


@pytest.mark.slow_cases
@pytest.mark.parametrize("lie", REPLACEMENTS)
def test_no_answer_of_a_proxy_makes_an_object_stored(s3, lie):
    s3.lie = lambda _: lie
    with pytest.raises(StorageUnreachableError):
        bucket.Bucket(URL).put("a/index", b"content")


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_every_second_of_the_retention_is_restored_after_the_storage_has_lied(s3, disk, seed):
    """Only StorageUnreachableError is caught: a DamageError would end the chain."""
    rng, node = random.Random(seed), Node(disk, s3)
    chain, s3.has_md5 = disk.uploader.chain, seed % 2 == 0

    def restart():
        assert Ownership(disk.storage, disk.directory, disk.place).look(0) in {Role.ORIGINAL, Role.NEW}
        node.restart()

    steps = [
        node.upload,
        node.upload,
        node.add_base,
        restart,
        lambda: disk.uploader.check(),  # noqa: PLW0108 - a restart replaces the shipper
        lambda: node.retention.delete_old(disk.uploader),
    ]
    for _ in range(12):
        lies, share = rng.sample(LIES, rng.choice([1, 3])), rng.choice([0, 0.2, 0.5, 1])
        answers = random.Random(rng.random())
        s3.lie = lambda _: answers.choice(lies) if answers.random() < share else None  # noqa: B023
        for _ in range(8):
            node.write(seconds=rng.choice([1, 3]))
            with suppress(StorageUnreachableError):
                rng.choice(steps)()
    s3.lie = lambda _: None
    node.upload()
    disk.uploader.check()
    assert disk.uploader.chain == chain
    recent = [key for key in node.keys if key >= (node.now_s - RETENTION_S) * 1000]
    node.check_keys(recent[0], rng.choice(recent), recent[-1])


@pytest.mark.slow
@pytest.mark.parametrize("lie", ["short", "html", "stale"])
def test_a_wrong_listing_does_not_delete_the_chain_of_a_running_node(s3, three, lie):
    own, other = Node(three[0], s3), Node(three[1], s3)
    for _ in range(4):
        other.write(seconds=RETENTION_S)
        other.upload()
    own.now_s = other.now_s
    own.upload()
    before = set(s3.objects)
    for wrong in range(12):
        answers = iter([None] * wrong + [lie])
        s3.lie = lambda kind: next(answers, None) if kind == "LIST" else None  # noqa: B023
        with suppress(StorageUnreachableError):
            own.retention.delete_old(own.disk.uploader)
        assert set(s3.objects) == before


def fill(s3, node, *, bases_count):
    """Write for 20 s after each base, and then let the bucket be full. It refuses to replace the index, too."""
    for _ in range(bases_count):
        node.add_base()
        for _ in range(20):
            node.write(seconds=0, size=50)
            node.upload()
    s3.quota_bytes = s3.size_bytes()
    node.write()
    with pytest.raises(StorageFullError):
        node.upload()


@pytest.mark.slow
@pytest.mark.parametrize("remedy", ["wait", "lower the retention"])
def test_a_full_bucket_gets_room_and_the_log_that_has_waited(s3, disk, remedy):
    node = Node(disk, s3)
    fill(s3, node, bases_count=2)
    node.retention.make_room(disk.uploader)
    assert s3.size_bytes() == s3.quota_bytes
    if remedy == "wait":
        node.now_s += RETENTION_S - 10
    else:
        node.restart(retention_s=10)
    node.retention.make_room(disk.uploader)
    node.upload()
    assert len(disk.uploader.index.bases) == 1
    node.check_keys(node.keys[-1])


@pytest.mark.slow
def test_a_bucket_that_has_no_room_for_a_new_chain_loses_what_is_due_in_the_old_one(s3, disk):
    node = Node(disk, s3)
    fill(s3, node, bases_count=2)
    give_up_chain(disk.directory)
    with pytest.raises(StorageFullError):
        node.restart(retention_s=10)
    node.retention.make_room(None)
    node.check_keys(node.keys[-2])
    node.restart()


@pytest.mark.slow
def test_a_bucket_that_is_full_of_the_log_behind_the_newest_base_keeps_that_base_and_gets_a_new_chain(s3, disk):
    node = Node(disk, s3)
    fill(s3, node, bases_count=1)
    base_ms = disk.uploader.index.bases[-1].clocks.wall_ms
    node.retention.make_room(disk.uploader)
    node.now_s += RETENTION_S
    node.retention.make_room(disk.uploader)
    with pytest.raises(DamageError, match="full for longer than archive-retention"):
        node.retention.make_room(disk.uploader)
    node.check_keys(base_ms)
    node.restart()
    node.add_base()
    node.write()
    node.upload()
    node.check_keys(node.keys[-1])


@pytest.mark.slow
def test_the_log_of_a_chain_without_a_base_makes_room_for_the_first_one(s3, disk):
    node = Node(disk, s3)
    give_up_chain(disk.directory)
    node.restart()
    node.upload()
    fill(s3, node, bases_count=0)
    node.retention.make_room(disk.uploader)
    assert not [name for name in s3.objects if f"{disk.uploader.chain}/log" in name]


def test_a_folder_that_was_emptied_gets_a_new_base_in_the_same_chain(disk, tmp_path):
    disk.write(20)
    disk.upload(21)
    shutil.rmtree(tmp_path / "archive" / CLUSTER)
    disk.write(30)
    disk.uploader.check()
    disk.connect()
    assert disk.uploader.was_index_missing
    disk.add_base(40)
    disk.upload(50)
    assert (keys_at(tmp_path, None), disk.uploader.was_index_missing) == ([20, 30], False)


@pytest.mark.slow
def test_a_bucket_that_its_newest_base_has_filled_loses_the_older_one_when_that_is_due(s3, disk):
    node = Node(disk, s3)
    for _ in range(20):
        node.write(size=50)
        node.upload()
    node.add_base()
    fill(s3, node, bases_count=0)
    node.retention.make_room(disk.uploader)
    assert s3.size_bytes() == s3.quota_bytes
    node.now_s += RETENTION_S
    node.retention.make_room(disk.uploader)
    node.upload()
    node.check_keys(node.keys[-1])
