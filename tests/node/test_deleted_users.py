"""Deleted users are purged from the shared config, and do not return."""

from __future__ import annotations

import itertools
from functools import reduce

import pytest

from respkv.cluster.published import RELEASE
from respkv.commands.server import user_changes
from respkv.config import shared_config
from respkv.config.settings import Settings
from respkv.config.shared_config import deleted_users, merge, users_in, with_edited_users, with_users
from tests.simulation.scene import Scene, both_ways


def test_merges_in_any_order_drop_purged_users_and_keep_concurrent_changes():
    old = with_users(shared_config.founding_config(Settings(), {"stays": b"on"}), {"a": b"on", "b": b"on"}, 5000)
    deleted = with_users(with_users(old, {"a": b"", "b": b""}, 6000), {"last": b""}, 7000)
    purged = shared_config.without_deleted_users(deleted, deleted_users(deleted))
    assert list(purged.users) == ["stays", "last"]
    edited = with_edited_users(deleted, {"b": b"on again", "new": b"on", "stays": b"off"})
    for configs in itertools.permutations([old, deleted, purged, edited]):
        assert users_in(reduce(merge, configs)) == {"stays": b"off", "b": b"on again", "new": b"on"}


@pytest.fixture
def scene(monkeypatch):
    monkeypatch.setattr(user_changes, "DELETIONS_KEPT_MAX", 3)
    return Scene(nodes=3)


def lease(scene, numbers):
    """Create and delete some users, and return how many deletions are left."""
    for number in numbers:
        assert scene.ask(0, f"ACL SETUSER u{number} on >p{number} +@all", f"ACL DELUSER u{number}") == [b"OK", 1]
    return len(deleted_users(scene.node(0).cluster.config))


@pytest.mark.slow
def test_an_old_disk_revives_no_purged_user(scene):
    assert scene.ask(0, "ACL SETUSER gone on >leaked +@all", "ACL SETUSER stays on >p +@all") == [b"OK"] * 2
    process = scene.process(2)
    snapshot = process.disk.copy()
    assert scene.ask(0, "ACL DELUSER gone") == [1]
    assert lease(scene, range(10)) <= 4
    assert "gone" not in scene.node(0).cluster.config.users
    process.kill()
    process.disk.put_back(snapshot, is_snapshot=True)
    process.start()
    scene.wait_for_rest()
    scene.wait_for_one_config()
    assert [scene.ask(index, "ACL USERS") for index in range(3)] == [[[b"default", b"stays"]]] * 3


@pytest.mark.slow
def test_the_purge_waits_for_a_node_that_may_have_unseen_users(scene):
    scene.cut(*both_ways(2, 0, 1), breaks=True)
    scene.run(5)
    assert "TIMEOUT" in str(scene.ask(2, "ACL SETUSER rescue reset on >p +@all")[0])
    assert lease(scene, range(8)) == 8
    scene.mend(*both_ways(2, 0, 1), breaks=True)
    scene.wait_for_rest()
    assert lease(scene, [8]) == 2
    scene.wait_for_one_config()
    assert scene.ask(2, "ACL USERS") == [[b"default", b"rescue"]]


@pytest.mark.slow
def test_nothing_is_purged_beside_an_earlier_release(scene):
    scene.node(1).membership.publish(RELEASE, "0.9.0")
    scene.run(1.0)
    assert lease(scene, range(8)) == 8


@pytest.mark.slow
def test_a_change_that_a_majority_has_saved_gets_ok_although_a_node_has_just_hung():
    scene = Scene(nodes=3)
    assert scene.ask(0, "ACL SETUSER shop on >old") == [b"OK"]
    scene.cut(*both_ways(2, 0, 1))
    assert scene.ask(0, "ACL SETUSER shop >new <old") == [b"OK"]
    assert scene.ask(1, "AUTH shop new") == [b"OK"]
