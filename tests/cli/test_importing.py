"""`respkv import` from one redis-server into another, which can compare all data at once.

See `processes` for a cluster of respkv.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import redis

from respkv.cli import copy_commands
from respkv.cli.backup import run_backup
from respkv.cli.importing import run_import
from respkv.cli.restoring import run_restore
from respkv.client import redis_node
from respkv.client.connection import Address
from respkv.client.redis_node import Command, RedisNode
from respkv.copying import redis_source
from tests.support.certificates import Authority
from tests.support.command_line import respkv
from tests.support.sample_data import EXPIRY_MS, fill
from tests.support.stock import StockConnection, stock_server
from tools.cluster.harness import free_ports, wait_until

pytestmark = [pytest.mark.stock("redis-server"), pytest.mark.usefixtures("no_wait_for_sync")]

HOST = "127.0.0.1"


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Any]]:
    """Three servers. The last one is a cluster."""
    with ExitStack() as stack:
        ports = free_ports(3)
        for port, is_cluster in zip(ports, ("no", "no", "yes"), strict=True):
            folder = tmp_path_factory.mktemp("redis")
            options = ["--port", str(port), "--enable-debug-command", "yes", "--cluster-enabled", is_cluster]
            options += ["--databases", "20"]
            stack.enter_context(stock_server(folder, *options, "--cluster-port", str(free_ports(1)[0])))
        clients: list[Any] = [stack.enter_context(redis.Redis(port=port)) for port in ports]
        clients[2].execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        wait_until("the cluster is ready", lambda: clients[2].cluster("info")["cluster_state"] == "ok")
        yield clients


@pytest.fixture
def target(servers: list[Any]) -> Any:
    servers[1].flushall()
    return servers[1]


def address_of(client: Any) -> Address:
    return Address(HOST, client.get_connection_kwargs()["port"])


@pytest.mark.slow
@pytest.mark.parametrize("place", [0, 2])
def test_everything_is_copied(
    servers: list[Any], target: Any, place: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(redis_source, "BATCH_BYTES_MAX", 5000)
    monkeypatch.setattr(redis_source, "READ_PIECE_BYTES", 5000)
    servers[place].flushall()
    fill(servers[place])
    servers[place].function_load(
        "#!lua name=mylib\nredis.register_function('f', function() return 1 end)", replace=True
    )
    source = address_of(servers[place])
    target.rpush("list:1500", "from an earlier run")
    assert run_import(address_of(target), f"redis://{source}", match=None, prefix="") == 0
    assert capsys.readouterr().out.startswith(f"18 keys copied from {source} in ")
    assert target.fcall("f", 0) == 1
    servers[place].acl_setuser("reader", enabled=True, nopass=True, keys="*", commands=["+@all", "-function"])
    assert run_import(address_of(target), f"redis://reader:x@{source}", match=None, prefix="") == 1
    assert "not copied: function libraries: the source answered: " in capsys.readouterr().out
    servers[place].function_flush()
    assert target.execute_command("DEBUG", "DIGEST") == servers[place].execute_command("DEBUG", "DIGEST")
    assert {round(target.pexpiretime(key) / 1000) for key in target.keys("hash:*")} == {round(EXPIRY_MS / 1000)}


@pytest.mark.parametrize(
    ("change", "expected"),
    [("PEXPIREAT set 1", (0, -2)), ("EXPIRE set 1000", (5000, 1000)), ("PERSIST set", (5000, -1))],
)
@pytest.mark.slow_cases
def test_a_large_collection_is_copied_whole_with_its_last_expiry_or_not_at_all(
    servers: list[Any], target: Any, change: str, expected: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(redis_source, "BATCH_BYTES_MAX", 5000)
    servers[0].flushall()
    servers[0].sadd("set", *range(5000))
    servers[0].expire("set", 50)
    ask = RedisNode.ask

    def changing(node: RedisNode, *commands: Command, together: int = 1) -> Any:
        replies = ask(node, *commands, together=together)
        if commands and commands[0][0] == b"SSCAN":
            servers[0].execute_command(*change.split())
        return replies

    monkeypatch.setattr(RedisNode, "ask", changing)
    assert run_import(address_of(target), f"redis://{address_of(servers[0])}", match=None, prefix="") == 0
    assert (target.scard("set"), target.ttl("set")) == pytest.approx(expected, rel=0.1)


def test_the_latest_expiry_is_saved_exactly(servers: list[Any], target: Any, tmp_path: Path) -> None:
    """Numbers lose digits in Lua."""
    servers[0].flushall()
    expiries = {"last": 2**63 - 1, "odd": 2**53 + 1}
    for key, expiry in expiries.items():
        servers[0].set(key, 1, pxat=expiry)
    assert (
        run_backup(address_of(servers[0]), tmp_path / "dump.rdb")
        == run_restore(address_of(target), tmp_path / "dump.rdb")
        == 0
    )
    assert {key: target.pexpiretime(key) for key in expiries} == expiries


@pytest.mark.parametrize("place", [0, 2])
@pytest.mark.slow
def test_a_user_who_may_only_read_can_import(
    servers: list[Any], target: Any, place: int, capsys: pytest.CaptureFixture[str]
) -> None:
    source = servers[place]
    source.flushall()
    source.set("lock", 1, ex=1000)

    def run(rules: str, *options: str) -> tuple[int, str]:
        target.flushall()
        source.execute_command("ACL", "SETUSER", "reader", "reset", "on", ">x", "~*", *rules.split())
        code = respkv("import", f"redis://reader:x@{address_of(source)}", "-p", address_of(target).port, *options)
        assert target.ttl("lock") > 900
        return code, capsys.readouterr().out

    reading = "+@read +@connection +cluster|slots +cluster|nodes"
    assert run("+@all -@dangerous")[0] == run(f"{reading} +function|list")[0] == run(f"{reading} +info")[0] == 0
    code, said = run(reading)
    assert (code, "not copied: function libraries" in said) == (1, True)
    assert run(reading, "--match", "*")[0] == 0
    code, said = run("+@all -info -select" if place == 0 else "+@all -cluster|nodes")
    assert (code, ", if any: " in said) == (1, True)


def test_a_cluster_is_not_taken_for_a_single_server(
    servers: list[Any], target: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    servers[2].execute_command("ACL", "SETUSER", "reader", "reset", "on", ">x", "~*", "+@read")
    assert respkv("import", f"redis://reader:x@{address_of(servers[2])}", "-p", address_of(target).port) == 1
    assert "keys of other nodes, if any: the user may not ask where they are" in capsys.readouterr().out


def test_a_unix_socket_is_a_source(servers: list[Any], target: Any) -> None:
    for source in (servers[0], servers[2]):
        source.flushall()
        source.set("a", address_of(source).port)
        assert (
            respkv("import", f"unix://{source.config_get('unixsocket')['unixsocket']}", "-p", address_of(target).port)
            == 0
        )
        assert int(target.get("a")) == address_of(source).port


@pytest.mark.stock("redis-8")
@pytest.mark.slow
def test_a_target_without_waitaof_gets_time_to_sync(servers, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(copy_commands, "SYNC_INTERVAL_S", 0.25)
    servers[0].flushall()
    servers[0].set("a", 1)
    (port,) = free_ports(1)
    with stock_server(tmp_path, "--port", str(port), "--rename-command", "WAITAOF", "", program="redis-8"):
        started = time.monotonic()
        assert respkv("import", f"redis://{HOST}:{address_of(servers[0]).port}", "-p", port) == 0
        assert time.monotonic() - started >= 0.5
    assert "without WAITAOF" in capsys.readouterr().err


@pytest.mark.stock("openssl")
@pytest.mark.slow
def test_a_source_with_a_private_ca_is_trusted(target: Any, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    authority, (port,) = Authority(tmp_path / "ca"), free_ports(1)
    authority.issue("own")
    ca, cert, key = map(authority.path, ("ca.crt", "own.crt", "own.key"))
    with stock_server(
        tmp_path, "--tls-port", str(port), "--tls-ca-cert-file", ca, "--tls-cert-file", cert, "--tls-key-file", key
    ) as path:
        with StockConnection(path) as source:
            source.ask("SET a 1")
        url, at = f"rediss://{HOST}:{port}", ("-p", address_of(target).port)
        assert respkv("import", url, *at) == 2
        assert re.search(r"CERTIFICATE_VERIFY_FAILED.* with --cacert", capsys.readouterr().err)
        assert respkv("import", url, *at, "--cacert", ca, "--cert", cert, "--key", key) == 0
        assert (
            respkv("import", f"{url}?ssl_ca_certs={ca}&ssl_certfile={cert}&ssl_keyfile={key}", *at, "--prefix", "2")
            == 0
        )
        assert respkv("import", url, *at, "--cacert", tmp_path / "missing") == 1
        assert "missing, which is needed for TLS" in capsys.readouterr().err
        assert respkv("import", f"{url}?cacert={ca}", *at) == 1
        assert "the URL has an option that cannot be used" in capsys.readouterr().err
    assert target.mget("a", "2a") == [b"1", b"1"]


def keys_by_database(server: Any) -> dict[int, list[bytes]]:
    found = {}
    for name in server.info("keyspace"):
        with redis.Redis(port=address_of(server).port, db=int(name[2:])) as client:
            found[int(name[2:])] = sorted(client.keys())
    return found


def put(server: Any, database: int, *keys: str) -> None:
    with redis.Redis(port=address_of(server).port, db=database) as client:
        client.mset(dict.fromkeys(keys, database))


@pytest.mark.slow
def test_databases_keep_their_numbers_unless_one_is_named(
    servers: list[Any], target: Any, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    source, path = address_of(servers[0]), tmp_path / "dump.rdb"
    servers[0].flushall()
    servers[0].execute_command("ACL", "SETUSER", "reader", "reset", "on", ">x", "~*", "+@all", "-info")
    put(servers[0], 0, "a")
    put(servers[0], 3, "a", "b")
    assert respkv("backup", path, "-p", source.port) == 0

    def copied(*arguments: object, code: int = 0) -> dict[int, list[bytes]]:
        target.flushall()
        assert respkv(*arguments, "-p", address_of(target).port) == code
        return keys_by_database(target)

    for whole in (("import", f"redis://{source}"), ("import", f"redis://reader:x@{source}"), ("restore", path)):
        assert copied(*whole) == {0: [b"a"], 3: [b"a", b"b"]}
        assert copied(*whole, "--into", 5, code=1) == {}
        assert "these databases: 0 (1 keys), 3 (2 keys). --into takes one" in capsys.readouterr().err
    assert copied("import", f"redis://{source}/3", "--match", "b", "--prefix", "3:") == {0: [b"3:b"]}
    assert copied("import", f"redis://{source}/3", "--into", 5) == {5: [b"a", b"b"]}
    assert copied("restore", path, "--database", 3, "--into", 5) == {5: [b"a", b"b"]}
    assert copied("restore", path, "--database", 4, code=1) == {}
    assert copied("restore", path, "--database", 3) == {3: [b"a", b"b"]}
    assert respkv("restore", path, "-p", address_of(target).port) == 1
    assert "holds 2 keys in the databases to restore: 3 (2 keys)" in capsys.readouterr().err
    assert respkv("restore", path, "--database", 0, "-p", address_of(target).port) == 0


@pytest.mark.parametrize(("database", "place", "reason"), [(19, 1, "databases 0 to 15"), (3, 2, "answered to SELECT")])
@pytest.mark.slow_cases
def test_nothing_is_written_if_the_target_lacks_a_database(
    servers: list[Any], database: int, place: int, reason: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    source, path = address_of(servers[0]), tmp_path / "dump.rdb"
    for server in servers:
        server.flushall()
    put(servers[0], 0, "a")
    put(servers[0], database, "b")
    assert respkv("backup", path, "-p", source.port) == 0
    for command in (("import", f"redis://{source}"), ("restore", path)):
        assert respkv(*command, "-p", address_of(servers[place]).port) == 1
        assert re.search(f"database {database} cannot be used: .*{reason}", capsys.readouterr().err)
        assert keys_by_database(servers[place]) == {}


@pytest.mark.slow
def test_what_cannot_be_copied_is_named(
    servers: list[Any], target: Any, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    servers[0].flushall()
    servers[0].mset({f"long:{number}": "x" * 2_000_000 for number in range(5)} | {"short": 1})
    servers[0].config_set("rdbcompression", "no")
    target.config_set("proto-max-bulk-len", 1 << 20)
    assert run_import(address_of(target), f"redis://{address_of(servers[0])}", match=None, prefix="") == 1
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].startswith("1 keys copied")
    assert lines[1].startswith("not copied: long:")
    assert " and 2 more: the value is longer than proto-max-bulk-len of the cluster" in lines[1]

    # `respkv restore` used to end at such a value, because the cluster closes the connection.
    assert run_backup(address_of(servers[0]), tmp_path / "dump.rdb") == 0
    capsys.readouterr()
    target.flushall()
    assert run_restore(address_of(target), tmp_path / "dump.rdb", may_replace=False) == 1
    said = capsys.readouterr().out
    assert said.startswith("1 keys restored")
    assert "`CONFIG SET proto-max-bulk-len 512mb " in said


@pytest.mark.parametrize("refused", ["dump", "pexpiretime"])
def test_a_backup_ends_at_the_first_failure_and_keeps_the_old_file(
    target: Any, refused: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The file was replaced whatever was missing in it. No test had a source that refuses to read a key."""
    monkeypatch.setattr(redis_node, "COUNT_MAX", 1)
    monkeypatch.setenv("RESPKV_USER", "saver")
    target.acl_setuser("saver", enabled=True, passwords="+x", keys="*", commands=["+@all", f"-{refused}"])
    target.mset({"a": 1, "b": 2})
    path = tmp_path / "dump.rdb"
    path.write_bytes(b"the last backup")
    assert respkv("backup", path, "-p", address_of(target).port, "-a", "x") == 1
    assert path.read_bytes() == b"the last backup"
    assert re.search(f"was not changed\\. not saved: [ab]: .*'{refused}'", capsys.readouterr().err)


@pytest.mark.parametrize("url", ["hush@127.0.0.1", "redis://:hush/@127.0.0.1", "redis://:hush@127.0.0.1:port"])
def test_a_wrong_url_is_not_shown_because_of_its_password(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert respkv("import", url, "-p", 1) == 1
    said = capsys.readouterr().err
    assert "this is not the URL of a Redis" in said
    assert "hush" not in said


def press_ctrl_c(*_: object, **__: object) -> None:
    raise KeyboardInterrupt


@pytest.mark.parametrize(
    ("step", "said", "start"),
    [
        ("respkv.backup.backups._packed", "was not changed", b"older"),
        ("respkv.cli.backup.report", "has the new backup, but its warnings were not shown", b"REDIS"),
    ],
)
def test_ctrl_c_of_a_backup_says_what_the_file_holds(
    *, target: Any, step: str, said: str, start: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    target.set("key", 1)
    path = tmp_path / "dump.rdb"
    path.write_bytes(b"older")
    monkeypatch.setattr(step, press_ctrl_c)
    assert respkv("backup", path, "-p", address_of(target).port) == 130
    assert f"interrupted: {path} {said}" in capsys.readouterr().err
    assert [each.read_bytes()[:5] for each in tmp_path.iterdir()] == [start]


@pytest.mark.slow
def test_ctrl_c_of_a_restore_or_an_import_says_whether_keys_were_written(
    servers: list[Any], target: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    servers[0].flushall()
    servers[0].set("key", 1)
    assert run_backup(address_of(servers[0]), tmp_path / "dump.rdb") == 0
    restore, copy = ("restore", tmp_path / "dump.rdb"), ("import", f"redis://{address_of(servers[0])}")
    for command, step, said, count in [
        (restore, "restoring.is_database_refused", "nothing was changed", 0),
        (restore, "restoring._count_keys", "nothing was changed", 0),
        (restore, "restoring.report", "the restore is half done. Run it again with --replace", 1),
        (copy, "importing.check_target", "nothing was changed", 0),
        (copy, "importing.libraries_of", "the import is half done. Run it again", 1),
    ]:
        target.flushall()
        with monkeypatch.context() as patch:
            patch.setattr(f"respkv.cli.{step}", press_ctrl_c)
            assert respkv(*command, "-p", address_of(target).port) == 130
        assert f"interrupted: {said}" in capsys.readouterr().err, step
        assert target.dbsize() == count, step


@pytest.mark.slow
def test_a_backup_asks_only_on_a_terminal_before_it_destroys_a_file(
    target: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "file"

    def back_up(*answers: bool, has_terminal: bool = True) -> int:
        left = list(answers)
        with monkeypatch.context() as patch:
            if has_terminal:
                patch.setattr("respkv.cli.backup._has_terminal", lambda: True)
            patch.setattr("sys.stdin", None)
            patch.setattr("respkv.cli.backup.is_confirmed", lambda _: left.pop())
            code = respkv("backup", path, "-p", address_of(target).port)
        assert not left
        return code

    target.set("greeting", 1)
    assert [back_up(), back_up()] == [0, 0]
    target.flushall()
    for precious in (path.read_bytes(), b"port 7001"):
        for answers, code in [([False], 1), ([True], 0), ([], 0)]:
            path.write_bytes(precious)
            assert back_up(*answers, has_terminal=bool(answers)) == code
            assert [each.read_bytes() == precious for each in tmp_path.iterdir()] == [bool(code)]
    assert back_up() == 0
