"""Data of Redis 8 and Valkey 9 comes into a cluster, and that of a cluster goes into them."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from respkv.cli import restoring
from respkv.copying import large_keys, redis_source
from tests.support.command_line import respkv
from tests.support.sample_data import EXPIRY_MS, LIBRARY, contents, fill
from tests.support.stock import stock_server
from tools.cluster.harness import HOST, Cluster, free_ports, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

REDIS, VALKEY = (pytest.param(name, marks=pytest.mark.stock(name)) for name in ("redis-8", "valkey-9"))


@pytest.fixture
def ours(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    for module in (redis_source, restoring):
        monkeypatch.setattr(module, "BATCH_BYTES_MAX", 5000)
    monkeypatch.setattr(large_keys, "WORK_MAX", 50_000)
    with cluster[1].client() as client:
        client.flushall()
        client.function_flush()
        yield client
        client.flushall()
        client.function_flush()


@pytest.fixture
def theirs(program: str, tmp_path: Path) -> Iterator[Any]:
    (port,) = free_ports(1)
    with stock_server(tmp_path, "--port", str(port), program=program), redis.Redis(HOST, port, protocol=2) as client:
        yield client


def fill_with_streams(client: Any) -> None:
    """Also write a consumer group, and entries around the size for which Redis has changed its listpacks."""
    fill(client)
    rng = random.Random(1)
    for size in (16377, 16378, 16379, 16380):
        client.xadd("sizes", {"f": rng.randbytes(size)}, f"{size}-1")
    client.xgroup_create("sizes", "g", 0)
    client.xreadgroup("g", "c", {"sizes": ">"}, count=2)
    client.function_load(LIBRARY)


def let_fields_expire(client: Any) -> None:
    """Give two different times to some fields of a small hash, and of one that travels in pieces."""
    for key in ("hash:5", "hash:1500"):
        names = sorted(client.hkeys(key))
        client.hpexpireat(key, EXPIRY_MS + 1, *names[::3])
        client.hpexpireat(key, EXPIRY_MS - 70_000, names[1])


def element_expiries(client: Any) -> list[list[int]]:
    return [client.hpexpiretime(key, *sorted(client.hkeys(key))) for key in ("hash:1", "hash:5", "hash:1500")]


def copy(way: str, source: Any, cluster: Cluster, folder: Path) -> int:
    if way == "restore":
        source.save()
    origin = folder / "dump.rdb" if way == "restore" else f"redis://{HOST}:{source.get_connection_kwargs()['port']}"
    return respkv(way, origin, "-p", cluster[0].port)


def pending_of(client: Any, key: str) -> list[tuple[Any, ...]]:
    return [
        (each["message_id"], each["consumer"], each["times_delivered"])
        for each in client.xpending_range(key, "g", "-", "+", 9)
    ]


@pytest.mark.parametrize("way", ["import", "restore"])
@pytest.mark.parametrize("program", [REDIS, VALKEY])
def test_their_data_comes_in(cluster: Cluster, ours: Any, theirs: Any, program: str, way: str, tmp_path: Path) -> None:
    fill_with_streams(theirs)
    let_fields_expire(theirs)
    name = theirs.hrandfield("hash:1")
    theirs.hexpire("hash:1", 1000, name)
    theirs.hpersist("hash:1", name)
    if program == "redis-8":
        theirs.execute_command("XNACK", "sizes", "g", "FAIL", "IDS", 1, "16377-1")
    assert copy(way, theirs, cluster, tmp_path) == 0
    found, expected = contents(ours), contents(theirs)
    assert {key: value for key, (_, value) in found.items()} == {key: value for key, (_, value) in expected.items()}
    assert {key: expiry for key, (expiry, _) in found.items()} == pytest.approx(
        {key: at for key, (at, _) in expected.items()}, rel=1e-8
    )
    assert pending_of(ours, "sizes") == pending_of(theirs, "sizes")
    assert element_expiries(ours) == element_expiries(theirs)
    assert ours.fcall("hello", 0) == b"hi"
    # What has come in can leave again.
    theirs.restore("back", 0, ours.dump("sizes"))
    assert pending_of(theirs, "back") == pending_of(theirs, "sizes")


@pytest.mark.parametrize("way", ["import", "restore"])
@pytest.mark.parametrize("program", [REDIS])
def test_a_stream_that_loses_its_producers_is_copied_and_named(
    cluster: Cluster, ours: Any, theirs: Any, way: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for key in ("plain", "idempotent"):
        theirs.xgroup_create(key, "g", 0, mkstream=True)
    theirs.execute_command("XADD", "idempotent", "IDMP", "producer", "message", "*", "f", "v")
    assert copy(way, theirs, cluster, tmp_path) == 1
    summary, failure = capsys.readouterr().out.splitlines()
    assert summary.startswith("2 keys")
    assert failure.partition(": ")[2].startswith("idempotent: what XADD IDMP remembers")
    assert ours.xrange("idempotent") == theirs.xrange("idempotent")


@pytest.mark.parametrize("way", ["import", "restore"])
@pytest.mark.parametrize("program", [REDIS, VALKEY])
def test_what_respkv_cannot_hold_is_named_and_the_rest_is_copied(
    cluster: Cluster, ours: Any, theirs: Any, program: str, way: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    strings = {b"key:%d" % number: b"%d" % number for number in range(100)}
    theirs.mset(strings)
    theirs.function_load(LIBRARY)
    if program == "redis-8":
        theirs.execute_command("VADD", "vectors\x1b[2J", "VALUES", 2, 1, 2, "element")
        theirs.execute_command("ARINSERT", "array", "short", 1, 3.5, "a text that is stored on its own")
        reasons = [
            r"vectors\x1b[2J: respkv cannot hold values of this type (module vectorset)",
            "array: respkv cannot hold values of this type",
        ]
    else:
        theirs.function_load("#!lua name=other\nserver.register_function('f', function() return 1 end)")
        reasons = ["the function library other: the cluster answered: "]
    assert copy(way, theirs, cluster, tmp_path) == 1
    summary, *lines = capsys.readouterr().out.splitlines()
    assert summary.startswith("100 keys")
    failures = [line.partition(": ")[2] for line in lines if line.startswith("not ")]
    assert len(failures) == len(reasons), lines
    assert all(any(line.startswith(reason) for line in failures) for reason in reasons), lines
    assert {key: ours.get(key) for key in ours.scan_iter()} == strings
    assert ours.fcall("hello", 0) == b"hi"


@pytest.mark.release_cases
@pytest.mark.parametrize("program", [REDIS, VALKEY])
def test_they_start_from_a_backup(cluster: Cluster, ours: Any, program: str, tmp_path: Path) -> None:
    fill_with_streams(ours)
    if program == "redis-8":
        let_fields_expire(ours)
    assert respkv("backup", tmp_path / "dump.rdb", "-p", cluster[0].port) == 0
    (port,) = free_ports(1)
    theirs: Any
    options = ["--port", str(port), "--sanitize-dump-payload", "yes"]
    with stock_server(tmp_path, *options, program=program), redis.Redis(HOST, port, protocol=2) as theirs:
        assert contents(theirs) == contents(ours)
        assert element_expiries(theirs) == element_expiries(ours)
        assert theirs.xrevrange("sizes") == ours.xrevrange("sizes")
        assert pending_of(theirs, "sizes") == pending_of(ours, "sizes")
        assert theirs.fcall("hello", 0) == b"hi"


@pytest.mark.stock("valkey-9")
def test_other_databases_of_a_valkey_cluster_are_not_passed_over(cluster: Cluster, ours: Any, tmp_path: Path) -> None:
    port, bus = free_ports(2)
    options = ["--port", str(port), "--cluster-enabled", "yes", "--cluster-port", str(bus), "--cluster-databases", "4"]
    theirs: Any
    with stock_server(tmp_path, *options, program="valkey-9"), redis.Redis(HOST, port, db=2) as theirs:
        theirs.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        wait_until("the cluster is ready", lambda: theirs.cluster("info")["cluster_state"] == "ok")
        theirs.set("a", 2)
        assert respkv("import", f"redis://{HOST}:{port}", "-p", cluster[0].port) == 0
        assert (ours.get("a"), cluster[0].client(db=2).get("a")) == (None, b"2")
        assert respkv("import", f"redis://{HOST}:{port}/2", "-p", cluster[0].port) == 0
    assert ours.get("a") == b"2"
