"""The migration of the small files of a stored directory of format 1, with crashes and full disks."""

from __future__ import annotations

import errno
import hashlib
import itertools
import os
import random
import shutil

import msgspec
import pytest

from respkv.config import shared_config
from respkv.config.conf_file import configure
from respkv.errors import StorageError
from respkv.node.membership.addresses import decode_addresses
from respkv.placement.decoding import decode_ring
from respkv.server.migration import format_1
from respkv.server.migration.format_1 import DOUBTFUL_EPOCH, PREPARING, SWITCHED, OldConfig, OldRing, Resize
from respkv.server.migration.steps import migrate
from respkv.storage.disk.directory import DataDirectory, state_path
from respkv.storage.disk.files import read_checked, write_atomic
from tests.upgrades import stored
from tests.upgrades.releases import FORMAT_1

DROPPING = 3
SYSTEM_CALLS = ("open", "write", "fsync", "replace", "unlink")
PORTS = (7001, 7002, 7003, 7004)
LISTED = ("--cluster-nodes", *(f"127.0.0.1:{port}" for port in PORTS))
IDS = [hashlib.sha1(b"127.0.0.1:%d" % (port + 10000), usedforsecurity=False).hexdigest() for port in PORTS]


@pytest.fixture
def folder(tmp_path):
    """A stored directory, as the node at the first of PORTS."""
    stored.extract(FORMAT_1, tmp_path)
    found = tmp_path / "n1"
    change(found, "ring", OldRing, members=tuple((node, "") for node in sorted(IDS)))
    write_atomic(state_path(found, "node-id"), IDS[0].encode())
    return found


def change(folder, name, kind, **fields):
    old = format_1.decode(read_checked(state_path(folder, name)), kind)
    if "settings" in fields:
        fields["settings"] = old.settings | fields["settings"]
    write_atomic(state_path(folder, name), msgspec.msgpack.encode(msgspec.structs.replace(old, **fields)))


def migrated(folder, *arguments):
    """Return the small files and the settings after a start."""
    start = configure([*LISTED, *arguments], read=lambda _: [])
    directory = DataDirectory(folder)
    try:
        migrate(directory, start.settings, given=start.given, log=lambda *_: None)
    finally:
        directory.close()
    return directory.small_files, start.settings


def ring_after(folder, *arguments):
    return decode_ring(migrated(folder, *arguments)[0]["ring"])


def settings_after(folder, *arguments):
    return shared_config.decode(migrated(folder, *arguments)[0]["cluster-value"]).settings


def before_each_system_call(monkeypatch, action):
    is_inside = False

    def hooked(call):
        def calling(*arguments, **options):
            nonlocal is_inside
            if not is_inside:
                is_inside = True
                try:
                    action()
                finally:
                    is_inside = False
            return call(*arguments, **options)

        return calling

    for name in SYSTEM_CALLS:
        monkeypatch.setattr(os, name, hooked(getattr(os, name)))


@pytest.fixture
def with_all_steps(folder, tmp_path):
    """The directory needs every step. Returns the small files after a migration that is not disturbed."""
    change(
        folder,
        "cluster-value",
        OldConfig,
        settings={"hinted-handoff": "no", "sloppy-quorum": "no"},
        resize=Resize(1, 2, PREPARING),
    )
    write_atomic(state_path(folder, "resized"), b"1.1")
    files, _ = migrated(shutil.copytree(folder, tmp_path / "undisturbed"))
    assert {"addresses", "inherited-settings"} <= files.keys()
    assert "resized" not in files
    assert decode_ring(files["ring"]).replica_count == 2
    return files


@pytest.mark.slow
def test_a_crash_at_any_system_call_is_made_up_for(folder, with_all_steps, tmp_path, monkeypatch):
    crashes = []
    with monkeypatch.context() as patch:
        before_each_system_call(
            patch, lambda: crashes.append(shutil.copytree(folder / "state", tmp_path / f"{len(crashes)}" / "state"))
        )
        migrated(folder)
    assert len(crashes) > 20
    for state in crashes:
        assert migrated(state.parent)[0] == with_all_steps


@pytest.mark.slow
def test_a_full_disk_at_any_system_call_is_named_and_made_up_for(folder, with_all_steps, tmp_path, monkeypatch):
    for good_calls in itertools.count():
        copy = shutil.copytree(folder, tmp_path / f"{good_calls}")
        calls = itertools.count()

        def fail(calls=calls, good_calls=good_calls):
            if next(calls) >= good_calls:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        with monkeypatch.context() as patch:
            before_each_system_call(patch, fail)
            try:
                migrated(copy)
            except StorageError as error:
                text = str(error)
            else:
                break
        assert "No space left on device" in text
        assert migrated(copy)[0] == with_all_steps
    assert good_calls > 20


@pytest.mark.parametrize("seed", range(20))
def test_replicas_are_the_first_different_owners(seed):
    rng = random.Random(seed)
    count, wanted = rng.randint(1, 16), rng.randint(1, 5)
    owners = tuple(rng.randrange(count) for _ in range(16))
    old = OldRing(1, tuple((f"{number:040x}", f"zone-{number % 3}") for number in range(count)), owners)
    ring = decode_ring(format_1.convert_ring(old, replication_factor=wanted, resize=None, is_doubtful=False).encoded)
    for partition in range(16):
        walk = [*owners[partition:], *owners[:partition], *range(count)]
        assert list(ring.sets[partition]) == sorted(set(walk), key=walk.index)[:wanted]
    assert tuple((member.node, member.zone) for member in ring.members) == old.members


@pytest.mark.parametrize(("old_n", "new_n"), [(1, 3), (3, 2)])
def test_nodes_that_are_a_stage_apart_agree_or_the_later_ring_wins(folder, tmp_path, old_n, new_n):
    stages = [
        (old_n, None),
        *((new_n, Resize(1, old_n, stage)) for stage in (PREPARING, SWITCHED, DROPPING)),
        (new_n, None),
    ]
    rings = []
    for n, resize in stages:
        copy = shutil.copytree(folder, tmp_path / f"stage-{len(rings)}")
        change(copy, "cluster-value", OldConfig, settings={"replication-factor": str(n)}, resize=resize)
        rings.append(ring_after(copy))
    assert [ring.replica_count for ring in rings] == [old_n, old_n, new_n, new_n, new_n]
    assert len({ring.cluster for ring in rings}) == 1
    for earlier, later in itertools.pairwise(rings):
        assert earlier.sets == later.sets or earlier.epoch < later.epoch


def test_a_node_that_learns_of_its_mark_gives_way_to_the_ring_of_the_others(folder):
    files, _ = migrated(folder)
    assert decode_ring(files["ring"]).epoch > DOUBTFUL_EPOCH
    marked = shared_config.with_mark(shared_config.decode(files["cluster-value"]), IDS[0], 5)
    write_atomic(state_path(folder, "cluster-value"), shared_config.encode(marked))
    assert ring_after(folder).epoch == DOUBTFUL_EPOCH


def test_a_node_with_a_damaged_value_gives_way_too(folder):
    state_path(folder, "cluster-value").write_bytes(b"damaged")
    assert ring_after(folder).epoch == DOUBTFUL_EPOCH


def test_a_damaged_ring_does_not_cost_the_value(folder):
    state_path(folder, "ring").write_bytes(b"damaged")
    assert settings_after(folder)["conflict-resolution-prefix"] == "cart: siblings"


def test_without_a_saved_value_the_configuration_names_the_replicas(folder):
    state_path(folder, "cluster-value").unlink()
    files, _ = migrated(folder, "--replication-factor", "2")
    assert "cluster-value" not in files
    assert decode_ring(files["ring"]).replica_count == 2


@pytest.mark.parametrize(("stamp", "saved", "configured", "in_force"), [(0, 4, 2, 4), (0, 2, 4, 4), (7, 2, 4, 2)])
def test_the_configuration_competes_with_a_value_that_no_command_has_made(folder, stamp, saved, configured, in_force):
    settings = {
        "replication-factor": str(saved),
        "conflict-resolution-prefix": "",
        "tombstone-grace": "60",
        "request-timeout": "1000",
    }
    change(folder, "cluster-value", OldConfig, stamp=stamp, actor=bytes(8), settings=settings)
    assert ring_after(folder, "--replication-factor", str(configured)).replica_count == in_force


def test_the_shared_config_keeps_its_floor_its_marks_and_a_transition(folder):
    rule = {"replication-factor": "4", "write-quorum": "4"}
    change(folder, "cluster-value", OldConfig, flush_floor=99, transition=(rule,), rebuilds={IDS[1]: (8, 3)})
    value = shared_config.decode(migrated(folder)[0]["cluster-value"])
    assert (value.flush_stamp, value.transition, value.rebuilds) == (99, (rule,), {IDS[1]: (8, 3)})


def test_directives_that_became_shared_or_have_successors_keep_their_effect(folder):
    change(folder, "cluster-value", OldConfig, settings={"failure-detector": "wan", "gossip-fanout": "5"})
    settings = settings_after(folder, "--proto-max-bulk-len", "128mb")
    assert (settings["proto-max-bulk-len"], settings["gossip-interval"]) == (str(128 << 20), "1000")
    assert not {"failure-detector", "gossip-fanout"} & settings.keys()


def test_hints_stay_off_until_the_configured_window_changes(folder):
    change(folder, "cluster-value", OldConfig, settings={"hinted-handoff": "no", "sloppy-quorum": "no"})
    assert [migrated(folder, "--max-hint-window", "60")[1].max_hint_window for _ in range(2)] == [0, 0]
    assert migrated(folder, "--max-hint-window", "5")[1].max_hint_window == 5
    assert migrated(folder, "--max-hint-window", "60")[1].max_hint_window == 60


def test_the_addresses_of_the_other_members_are_saved_with_their_ids(folder):
    addresses = decode_addresses(migrated(folder)[0]["addresses"])
    assert [(address.port, address.node) for address in addresses] == list(zip(PORTS, IDS, strict=True))[1:]
