"""`respkv backup` and `respkv restore`, compared with redis-server."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event
from typing import Any

import pytest
import redis

from respkv.cli import restoring
from respkv.cli.copy_commands import TERMINAL
from respkv.client.connection import Address
from respkv.client.redis_node import COUNT_MAX, Command, RedisNode
from respkv.copying import large_keys, redis_source
from respkv.copying.redis_source import Large
from respkv.copying.redis_target import Writer
from respkv.copying.tally import Tally
from respkv.datatypes.dumps import dumped_string
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.rdb import files
from respkv.storage.disk.mark import read_marks
from respkv.versions.records import HASH, LIST, SET, SORTED_SET
from tests.support.command_line import respkv
from tests.support.sample_data import EXPIRY_MS, LIBRARY, contents, fill
from tests.support.snapshots import forbid_moments
from tests.support.stock import stock_server
from tools.cluster.harness import HOST, Cluster, free_ports, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.stock("redis-server")]


@pytest.mark.slow
def test_backups_go_to_redis_and_back(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for module in (redis_source, restoring):
        monkeypatch.setattr(module, "BATCH_BYTES_MAX", 5000)
    monkeypatch.setattr(redis_source, "READ_PIECE_BYTES", 5000)
    monkeypatch.setattr(large_keys, "WORK_MAX", 50_000)
    restore = ("restore", tmp_path / "dump.rdb", "-p", cluster[0].port)
    ours: Any
    theirs: Any
    with cluster[1].client() as ours:
        ours.flushall()
        fill(ours)
        ours.function_load(LIBRARY, replace=True)
        written = contents(ours)
        (tmp_path / "link").symlink_to("dump.rdb")
        assert respkv("backup", tmp_path / "link", "-p", cluster[0].port) == 0
        assert (tmp_path / "link").is_symlink()
        assert (tmp_path / "dump.rdb").stat().st_mode & 0o777 == 0o600
        assert respkv(*restore) == 1
        assert "the cluster holds 18 keys" in capsys.readouterr().err

        # What Redis has read and saved again has other forms of the same values.
        (port,) = free_ports(1)
        with stock_server(tmp_path, "--port", str(port)), redis.Redis(port=port) as theirs:
            assert contents(theirs) == written
            assert theirs.fcall("hello", 0) == b"hi"
            theirs.config_set("save", "")
            theirs.save()
        ours.flushall()
        ours.function_flush()
        assert respkv(*restore) == 0
        assert capsys.readouterr().out.startswith("18 keys restored")
        assert contents(ours) == written
        assert ours.fcall("hello", 0) == b"hi"
        ours.flushall()

        damaged = bytearray((tmp_path / "dump.rdb").read_bytes())
        damaged[len(damaged) // 2] ^= 1
        for content, problem in ((damaged, "damaged or incomplete; 0 keys"), (b"", "the file is empty")):
            (tmp_path / "dump.rdb").write_bytes(content)
            assert respkv(*restore) == 1
            assert problem in capsys.readouterr().err


@pytest.mark.slow
def test_a_long_bitmap_is_restored_in_pieces_and_a_long_string_is_not(cluster: Cluster, tmp_path: Path) -> None:
    node, path, size = cluster[0], tmp_path / "dump.rdb", 2 << 20
    node.ask("FLUSHALL")
    node.ask("SETBIT", "bitmap", 8 * size - 1, 1)
    node.ask("PEXPIREAT", "bitmap", EXPIRY_MS)
    node.ask("SETRANGE", "string", size - 1, b"\x01")
    assert respkv("backup", path, "-p", node.port) == 0
    assert {entry.key: entry.is_bitmap for entry in entries_in(path)} == {b"bitmap": True, b"string": False}
    (port,) = free_ports(1)
    with stock_server(tmp_path, "--port", str(port)), redis.Redis(port=port) as theirs:
        assert (theirs.bitpos("bitmap", 1), theirs.pexpiretime("bitmap")) == (8 * size - 1, EXPIRY_MS)
    node.ask("FLUSHALL")
    assert respkv("restore", path, "-p", node.port) == 0
    assert node.ask("GET", "bitmap") == node.ask("GET", "string") == bytes(size - 1) + b"\x01"
    assert node.ask("MEMORY", "USAGE", "bitmap") < size / 10 < node.ask("MEMORY", "USAGE", "string")
    node.ask("FLUSHALL")


@pytest.mark.slow
@pytest.mark.parametrize("is_changed", [False, True])
def test_a_long_list_is_copied_as_it_was_at_one_moment(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, *, is_changed: bool
) -> None:
    """Each pop between two pieces shifted the indexes, and dropped an element.

    No test changed a list while it was copied.
    """
    monkeypatch.setattr(redis_source, "BATCH_BYTES_MAX", 5000)
    monkeypatch.setattr(redis_source, "READ_PIECE_BYTES", 5000)
    cluster[1].ask("DEL", "queue", "copy:queue")
    cluster[1].ask("RPUSH", "queue", *range(1500))
    ask, stops = RedisNode.ask, []

    def rotating(node: RedisNode, *commands: Command, together: int = 1) -> Any:
        if commands and commands[0][0] == b"LRANGE":
            stops.append(commands[0][3])
            if is_changed:
                cluster[1].ask("LMOVE", "queue", "queue", "LEFT", "RIGHT")
        return ask(node, *commands, together=together)

    monkeypatch.setattr(RedisNode, "ask", rotating)
    source = f"redis://127.0.0.1:{cluster[0].port}"
    assert respkv("import", source, "--match", "queue", "--prefix", "copy:", "-p", cluster[0].port) == 0
    assert cluster[1].ask("LRANGE", "copy:queue", 0, -1) == cluster[1].ask("LRANGE", "queue", 0, -1)
    # Only a list that changes is read at once, because that holds up a node.
    assert (-1 in stops) == is_changed


@pytest.fixture
def key_by_key(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    forbid_moments(cluster, monkeypatch)


def entries_in(path: Path) -> list[files.Entry]:
    return [record for record in files.File(path.read_bytes()).records() if isinstance(record, files.Entry)]


@pytest.mark.slow
@pytest.mark.usefixtures("key_by_key")
def test_keys_that_change_are_saved_with_the_expiry_of_their_value(cluster: Cluster, tmp_path: Path) -> None:
    """Between PEXPIRETIME and DUMP a lock was taken, and it never expired after the restore."""
    cluster[1].ask("FLUSHALL")
    cluster[1].ask("MSET", *[word for number in range(30) for word in (f"lock:{number}", "free")])
    is_done = Event()

    def change() -> None:
        with cluster[1].client() as client:
            while not is_done.is_set():
                for value, expiry in (("taken", EXPIRY_MS), ("free", None)):
                    pipeline = client.pipeline(transaction=False)
                    for number in range(30):
                        pipeline.set(f"lock:{number}", value, pxat=expiry)
                    pipeline.execute(raise_on_error=False)

    seen: set[tuple[bytes, int]] = set()

    def has_seen_both() -> bool:
        for _ in range(10):
            assert respkv("backup", tmp_path / "dump.rdb", "-p", cluster[0].port) == 0
            seen.update((entry.payload, entry.expire_at_ms) for entry in entries_in(tmp_path / "dump.rdb"))
        return len(seen) > 1

    with ThreadPoolExecutor() as pool:
        changing = pool.submit(change)
        try:
            wait_until("locks were saved in both states", has_seen_both)
        finally:
            is_done.set()
        changing.result()
    assert seen == {(dumped_string(b"taken"), EXPIRY_MS), (dumped_string(b"free"), 0)}


@pytest.mark.slow
@pytest.mark.parametrize("kind", [LIST, SET, HASH, SORTED_SET])
def test_a_collection_that_is_evicted_between_its_pieces_is_named_and_not_left_in_part(cluster, kind):
    def elements():
        for number in range(COUNT_MAX + 10):
            if number == COUNT_MAX:
                assert cluster[0].ask("DEL", "large") == 1
            yield (b"%d" % number, b"1")[: 1 if kind in {LIST, SET} else 2]

    tally = Tally("restored")
    target = RedisNode(Address(cluster[0].host, cluster[0].port))
    Writer(target, tally, TERMINAL, is_expiry_absolute=True).write(
        [Large(b"large", KINDS.visible[kind].pieces, elements(), lambda: 0)]
    )
    assert (tally.count, cluster[0].ask("EXISTS", "large")) == (0, 0)
    assert "evicted" in next(tally.failures())


def write_expiring(cluster, expiry_of, *, evicted_at=None):
    """Write a hash of three pieces, in which field number n has the expiry `expiry_of(n)`, unless that is None."""

    def elements():
        for number in range(2 * COUNT_MAX + 10):
            if number == evicted_at:
                assert cluster[0].ask("DEL", "large") == 1
            expiry = expiry_of(number)
            yield (b"%d" % number, b"1", *([] if expiry is None else [b"%d" % expiry]))

    tally = Tally("restored")
    target = RedisNode(Address(cluster[0].host, cluster[0].port))
    Writer(target, tally, TERMINAL, is_expiry_absolute=True).write(
        [Large(b"large", KINDS.visible[HASH].pieces, elements(), lambda: 0)]
    )
    return tally


@pytest.mark.slow
@pytest.mark.parametrize("evicted_at", [COUNT_MAX, 2 * COUNT_MAX])
@pytest.mark.parametrize(
    "expiry_of",
    [lambda n: EXPIRY_MS + n // 100, lambda n: EXPIRY_MS - n // 100, lambda n: None if n == 5 else EXPIRY_MS],
    ids=["later and later", "earlier and earlier", "one lasts"],
)
def test_an_eviction_between_pieces_is_noticed_if_fields_expire(cluster, expiry_of, evicted_at):
    tally = write_expiring(cluster, expiry_of, evicted_at=evicted_at)
    assert (tally.count, cluster[0].ask("EXISTS", "large")) == (0, 0)
    assert "evicted" in next(tally.failures())


@pytest.mark.slow
def test_fields_that_have_expired_are_not_taken_for_an_eviction(cluster):
    tally = write_expiring(cluster, lambda n: 1000 if n <= COUNT_MAX else EXPIRY_MS)
    assert (tally.count, list(tally.failures()), cluster[0].ask("HLEN", "large")) == (1, [], COUNT_MAX + 9)


@pytest.mark.slow
@pytest.mark.usefixtures("key_by_key")
def test_a_backup_has_all_keys_whatever_the_scan_scope(cluster: Cluster, tmp_path: Path) -> None:
    """With `scan-scope primary` it had a fifth of them."""
    keys = sorted(b"key:%d" % number for number in range(100))
    cluster[0].ask("FLUSHALL")
    cluster[0].ask("MSET", *[word for key in keys for word in (key, 1)])
    cluster[0].ask("CONFIG", "SET", "scan-scope", "primary")
    try:
        assert respkv("backup", tmp_path / "dump.rdb", "-p", cluster[0].port) == 0
    finally:
        cluster[0].ask("CONFIG", "SET", "scan-scope", "cluster")
    assert sorted(entry.key for entry in entries_in(tmp_path / "dump.rdb")) == keys


@pytest.mark.parametrize("is_of_moment", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_backup_names_keys_with_concurrent_values(
    cluster: Cluster,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    request: pytest.FixtureRequest,
    *,
    is_of_moment: bool,
) -> None:
    node = cluster[0]
    if not is_of_moment:
        request.getfixturevalue("key_by_key")
    node.ask("FLUSHALL")
    node.ask("CONFIG", "SET", "conflict-resolution-prefix", "cart: siblings")
    try:
        wait_until(
            "all nodes keep siblings",
            lambda: all(each.ask("CONFIG", "GET", "conflict-resolution-prefix")[1] for each in cluster.running),
        )
        node.ask("MSET", "cart:1", "milk", "cart:2", "tea")
        node.ask("RPUSH", "cart:3", "jam")
        context, _ = node.ask("RESPKV", "SIBLINGS", "cart:1")
        for value in ("bread", "eggs"):
            node.ask("RESPKV", "RESOLVE", "cart:1", context, value)
        assert respkv("backup", tmp_path / "dump.rdb", "-p", node.port) == 1
    finally:
        node.ask("CONFIG", "SET", "conflict-resolution-prefix", "")
    assert (
        capsys.readouterr()
        .out.splitlines()[-1]
        .startswith("not saved: cart:1: of its concurrent values only the newest")
    )
    assert len(entries_in(tmp_path / "dump.rdb")) == 3


@pytest.mark.slow
def test_a_snapshot_that_lacks_the_writes_of_an_append_only_file_is_refused(cluster, tmp_path, capsys):
    with stock_server(tmp_path, "--appendonly", "yes") as socket, redis.Redis(unix_socket_path=str(socket)) as theirs:
        theirs.set("early", 1)
        theirs.save()
        theirs.bgrewriteaof()
        wait_until("the rewrite has ended", lambda: not theirs.info()["aof_rewrite_in_progress"])
        theirs.set("late", 1)
    directory, joined = tmp_path / "appendonlydir", tmp_path / "appendonly.aof"
    (base,), (commands,) = directory.glob("*.base.rdb"), directory.glob("*.incr.aof")
    joined.write_bytes(base.read_bytes() + commands.read_bytes())
    node, options = cluster[0], ("--replace", "-p", cluster[0].port)
    for path in (directory, commands, tmp_path / "dump.rdb", base, joined):
        assert respkv("restore", path, *options) == 1
        assert "and run `respkv import`" in " ".join(capsys.readouterr().err.split())
        assert node.ask("EXISTS", "early", "late") == 0
        outcome = respkv("restore", path, "--snapshot-only", *options), node.ask("DEL", "early")
        assert outcome == ((1, 0) if path in {directory, commands} else (0, 1))
        assert "append-only" in "".join(capsys.readouterr())


def test_a_backup_logs_in_as_the_user_in_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RESPKV_USER", "saver")
    (port,) = free_ports(1)
    rules = ["--user", "saver", "on", ">s3cret", "~*", "&*", "+@all", "--user", "default", "off"]
    with stock_server(tmp_path, "--port", str(port), *rules):
        assert respkv("backup", tmp_path / "dump.rdb", "-p", port, "-a", "s3cret") == 0


def test_a_backup_replaces_only_regular_files(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """As root, a backup to /dev/full or /dev/null would otherwise take the place of the device."""
    os.mkfifo(tmp_path / "pipe")
    assert respkv("backup", tmp_path / "pipe", "-p", 1) == 1
    assert "is not a regular file" in capsys.readouterr().err
    assert (tmp_path / "pipe").is_fifo()
    assert list(tmp_path.iterdir()) == [tmp_path / "pipe"]


@pytest.mark.slow
def test_a_restore_and_an_import_end_only_when_the_logs_are_synced(tmp_path):
    with running_cluster(tmp_path, count=2, directives=["--appendfsync", "no"]) as cluster:
        port = cluster[0].port

        def synced_positions():
            return [read_marks(node.folder / "log")[0].position for node in cluster.nodes]

        assert cluster[0].ask("SET", "k", bytes(100_000)) == b"OK"
        assert respkv("backup", tmp_path / "b.rdb", "-p", port) == 0
        for database, words in enumerate([("restore", tmp_path / "b.rdb"), ("import", f"redis://{HOST}:{port}/0")], 1):
            before = synced_positions()
            assert respkv(*words, "--into", database, "-p", port) == 0
            assert all(now > then + 100_000 for now, then in zip(synced_positions(), before, strict=True))
