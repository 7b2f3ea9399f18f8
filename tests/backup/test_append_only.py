"""Which snapshots of Redis lack the writes of an append-only file."""

from __future__ import annotations

import os
import shutil
import socket

import pytest

from respkv.backup.append_only import missing_writes, refuse_commands
from respkv.datatypes.dumps import dumped_string
from respkv.datatypes.rdb import encoding, files
from respkv.errors import ClientError, RefusedError
from tests.support.stock import stock_server
from tools.cluster.harness import wait_until
from tools.cluster.wire import Wire

SAVED_S = 1_700_000_000
COMMANDS = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*2\r\n$3\r\nDEL\r\n$1\r\na\r\n"
MANIFEST = b'file "my base" seq 2 type b\nfile old seq 1 type h\nfile later seq 2 type i startoffset 1\n'


def snapshot(*facts):
    records = [b"\xfa" + encoding.string(name) + encoding.string(value) for name, value in facts]
    return b"".join(files.packed_file([*records, files.packed_entry(b"a", 0, dumped_string(b"1"))]))


DUMP, BASE, PREAMBLE = (
    snapshot((b"ctime", b"%d" % SAVED_S), fact)
    for fact in ((b"aof-base", b"0"), (b"aof-base", b"1"), (b"aof-preamble", b"1"))
)
DIRECTORY = {"d/my base": BASE, "d/a.manifest": MANIFEST, "d/old": COMMANDS}


def write(folder, contents, *, modified_s=SAVED_S):
    """Write files, and return the path of the first."""
    for name, content in contents.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_bytes(content)
        os.utime(folder / name, (modified_s, modified_s))
    return folder / next(iter(contents))


def missing_in(path):
    refuse_commands(path)
    return missing_writes(path, files.File(path.read_bytes()))


@pytest.mark.parametrize(
    ("contents", "named"),
    [
        ({"dump.rdb": DUMP, "appendonly.aof": COMMANDS}, "appendonly.aof"),
        ({"dump.rdb": DUMP, **DIRECTORY, "d/later": COMMANDS}, "may be stale"),
        ({"dump.rdb": DUMP, "appendonlydir/without-manifest": COMMANDS}, "without-manifest"),
        ({**DIRECTORY, "d/later": COMMANDS}, "d/later"),
        ({**DIRECTORY, "d/my base": PREAMBLE, "d/later": COMMANDS}, "d/later"),
        (DIRECTORY, "d/later"),
        ({"alone.rdb": BASE}, "*.incr.aof"),
        ({"appendonly.aof": PREAMBLE + COMMANDS}, f"{len(COMMANDS)} bytes of commands"),
        ({"appendonly.aof": PREAMBLE + COMMANDS[:3]}, "3 bytes of commands"),
    ],
)
def test_missing_writes_are_named(tmp_path, contents, named):
    assert named in missing_in(write(tmp_path, contents))


@pytest.mark.parametrize(
    "contents",
    [
        {"dump.rdb": DUMP, "appendonly.aof": b"", "other/app.manifest": b"<assembly/>"},
        {"of-respkv.rdb": snapshot(), "appendonly.aof": COMMANDS},
        {**DIRECTORY, "d/later": b""},
        {"appendonly.aof": PREAMBLE},
    ],
)
def test_a_snapshot_with_all_writes_is_accepted(tmp_path, contents):
    assert missing_in(write(tmp_path, contents)) == ""


def test_the_time_in_the_header_decides_whether_a_dump_is_stale(tmp_path):
    path = write(tmp_path, {"dump.rdb": DUMP}, modified_s=SAVED_S + 100)
    write(tmp_path, {"appendonly.aof": COMMANDS}, modified_s=SAVED_S - 1)
    assert missing_in(path) == ""
    write(tmp_path, {"appendonly.aof": COMMANDS}, modified_s=SAVED_S + 1)
    assert "may be stale" in missing_in(path)


@pytest.mark.parametrize("name", ["d", "d/a.manifest", "d/old", "d/later"])
def test_what_has_no_snapshot_is_refused(tmp_path, name):
    write(tmp_path, {**DIRECTORY, "d/later": b"#TS:1700000000\r\n" + COMMANDS})
    with pytest.raises(RefusedError, match=r"append-only file.*respkv import"):
        refuse_commands(tmp_path / name)


def test_the_snapshot_before_commands_is_read_and_checked():
    assert list(files.File(PREAMBLE + COMMANDS).records()) == list(files.File(DUMP).records())
    cut_off = [PREAMBLE[:size] for size in range(len(PREAMBLE) - 14, len(PREAMBLE))]
    for damaged in (PREAMBLE.replace(b"\x01a", b"\x01b") + COMMANDS, DUMP + COMMANDS, *cut_off):
        with pytest.raises(ClientError, match="damaged"):
            files.File(damaged)


OLDER = ["SET a 1", "RPUSH jobs x y", "HSET h f 1", "SELECT 3", "INCR n", "SELECT 0", "SET gone 1"]
LAST_WRITES = {
    "string": ["SET b 2 EX 1000"],
    "counter": ["SELECT 3", "INCR n", "INCR n"],
    "queue": ["RPUSH jobs z", "MULTI", "LMOVE jobs done LEFT RIGHT", "HINCRBY h f 1", "EXEC"],
    "deletion after a new value": ["ZADD z 1.5 m", "DEL gone"],
    "long list": [f"RPUSH jobs {number}" for number in range(150)],
    "flush": ["FLUSHALL", "SADD s new"],
    "rewrite": ["SET b 2", "BGREWRITEAOF"],
    "write after a rewrite": ["BGREWRITEAOF", "APPEND a 2"],
}


def run_redis(folder, program, lines):
    """Run commands on a Redis with an AOF, copy its directory, and return what the snapshot in the copy lacks."""
    (folder / "redis").mkdir()
    options = ("--appendonly", "yes", "--appendfsync", "always", "--aof-timestamp-enabled", "yes")
    with stock_server(folder / "redis", *options, program=program) as path, Wire(socket.socket(socket.AF_UNIX)) as wire:
        wire.socket.connect(str(path))
        for line in lines:
            assert not isinstance(wire.ask(*line.split()), Exception)
            if line == "BGREWRITEAOF":
                wait_until("the rewrite has ended", lambda: b"aof_rewrite_in_progress:0" in wire.ask("INFO"))
        ignored = shutil.ignore_patterns(path.name)
        shutil.copytree(folder / "redis", folder / "copy", copy_function=shutil.copy, ignore=ignored)
    return missing_in(folder / "copy/dump.rdb")


@pytest.mark.slow_cases
@pytest.mark.stock("redis-server", "redis-8")
@pytest.mark.parametrize("program", ["redis-server", "redis-8"])
@pytest.mark.parametrize("name", LAST_WRITES)
def test_the_contents_prove_whether_a_copied_snapshot_is_complete(tmp_path_factory, program, name):
    assert run_redis(tmp_path_factory.mktemp("all"), program, [*OLDER, *LAST_WRITES[name], "SAVE"]) == ""
    assert "may be stale" in run_redis(tmp_path_factory.mktemp("old"), program, [*OLDER, "SAVE", *LAST_WRITES[name]])


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@pytest.mark.parametrize(
    "hidden", [["SET new 1"], ["SADD s 1"], ["MOVE a 1"], ["SWAPDB 3 4"], ["SELECT 3", "FLUSHDB", "SELECT 0"]], ids=str
)
def test_last_writes_that_repeat_earlier_values_hide_no_missing_write(tmp_path, hidden):
    heartbeats = ["SET lock 1", "DEL lock"] * 60
    assert "may be stale" in run_redis(tmp_path, "redis-server", [*OLDER, *heartbeats, "SAVE", *hidden, *heartbeats])
