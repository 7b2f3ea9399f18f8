"""An import reads large keys with short replies, so that a Redis with little free memory evicts nothing."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from respkv.client.connection import Address
from respkv.client.redis_node import Command, RedisNode
from respkv.copying import redis_source
from respkv.copying.follow.equality import content_of
from respkv.copying.redis_pieces import Pace, list_by_overlap
from respkv.copying.redis_source import Item, KeyReader
from respkv.copying.tally import Tally
from respkv.datatypes.dumps import restored
from tests.support.command_line import respkv
from tests.support.full_source import assert_unharmed, change_large_keys, fill_with_large_keys, leave_room
from tests.support.stock import stock_server
from tools.cluster.harness import HOST, free_ports

pytestmark = pytest.mark.usefixtures("no_wait_for_sync")

PROGRAMS = [pytest.param(name, marks=pytest.mark.stock(name)) for name in ("redis-server", "redis-8", "valkey-9")]


@pytest.mark.parametrize("seed", range(20))
def test_elements_that_stay_in_a_busy_list_are_read_once_and_in_order(seed: int) -> None:
    chance = random.Random(seed)
    first = [b"%d" % number for number in range(3000)]
    elements, new = list(first), (b"new%d" % number for number in range(10**6))

    def ask(verb: bytes, _: bytes, start: int = 0, stop: int = 0) -> Any:
        for _ in range(chance.randrange(6)):
            place = chance.choice([0, len(elements) - 1, chance.randrange(len(elements))])
            if chance.random() < seed / 20:
                elements.insert(place, next(new))
            else:
                del elements[place]
        return len(elements) if verb == b"LLEN" else elements[start : stop + 1]

    passes = (
        list_by_overlap(ask, b"k", Pace(size_bytes=9000, length=3000, piece_bytes=9000, looks_ahead=True))
        for _ in range(9)
    )
    found, is_certain = next(filter(None, passes))
    stayed = {*first} & {*elements}
    assert is_certain
    assert [each for (each,) in found if each in stayed] == [each for each in first if each in stayed]


@pytest.mark.parametrize(("overhead_bytes", "looks_ahead"), [(4, True), (200, False)])
def test_even_elements_are_read_in_long_pieces(overhead_bytes: int, *, looks_ahead: bool) -> None:
    """What the server spends on each element must not pass for large elements that lie ahead."""
    pace = Pace(
        size_bytes=100_000 * (10 + overhead_bytes), length=100_000, piece_bytes=1 << 18, looks_ahead=looks_ahead
    )
    counts: list[int] = []
    while sum(counts) < 100_000:
        counts.append(pace.count)
        pace.note(count=pace.count, size_bytes=10 * pace.count)
    assert len(counts) < 110


@pytest.fixture
def program() -> str:
    return "redis-server"


@pytest.fixture
def source(program: str, tmp_path: Path) -> Iterator[Any]:
    yield from serving(tmp_path, program)


@pytest.fixture
def target(tmp_path_factory: pytest.TempPathFactory, program: str) -> Iterator[Any]:
    yield from serving(tmp_path_factory.mktemp("target"), program)


def serving(folder: Path, program: str) -> Iterator[Any]:
    (port,) = free_ports(1)
    options = ("--port", str(port), "--enable-debug-command", "yes")
    with stock_server(folder, *options, program=program), redis.Redis(HOST, port, protocol=2) as client:
        yield client


def port_of(client: Any) -> int:
    return int(client.get_connection_kwargs()["port"])


def change_between_requests(monkeypatch: pytest.MonkeyPatch, change: Any) -> None:
    ask, numbers = RedisNode.ask, iter(range(10**9))

    def changing(node: RedisNode, *commands: Command, together: int = 1) -> Any:
        if commands and commands[0][0] in {b"LRANGE", b"GETRANGE", b"XRANGE"}:
            change(commands[0][1], next(numbers))
        return ask(node, *commands, together=together)

    monkeypatch.setattr(RedisNode, "ask", changing)


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.parametrize(
    "permissions",
    [
        "+@read +@connection +function|list",
        *(pytest.param(each, marks=pytest.mark.release) for each in ("+@all", "+@all -memory")),
    ],
)
def test_a_nearly_full_source_evicts_nothing(source: Any, target: Any, permissions: str) -> None:
    fill_with_large_keys(source)
    source.execute_command("ACL", "SETUSER", "reader", "on", ">x", "~*", *permissions.split())
    leave_room(source)
    assert respkv("import", f"redis://reader:x@{HOST}:{port_of(source)}", "-p", port_of(target)) == 0
    assert_unharmed(source)
    assert target.execute_command("DEBUG", "DIGEST") == source.execute_command("DEBUG", "DIGEST")


@pytest.mark.slow
@pytest.mark.stock("redis-server")
def test_large_keys_that_keep_changing_are_copied_or_named(
    source: Any, target: Any, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    fill_with_large_keys(source)
    source.rpush("same", *[b"x" * 4000] * 600)
    source.set("short", b"x" * 500_000)
    jobs = source.lrange("queue", 0, -1)
    leave_room(source)

    def change(key: bytes, number: int) -> None:
        if key == b"same":
            source.lpop(key)
        elif key == b"short":
            source.setrange(key, 0, b"%9d" % number)
        elif key != b"uneven":
            change_large_keys(source, number)

    change_between_requests(monkeypatch, change)
    assert respkv("import", f"redis://{HOST}:{port_of(source)}", "-p", port_of(target)) == 1
    assert_unharmed(source)
    assert "it changed whenever it was read in pieces" in capsys.readouterr().out
    assert {*source.keys()} - {*target.keys()} == {b"string", b"same"}
    stayed = {*jobs} & {*source.lrange("queue", 0, -1)}
    assert [job for job in target.lrange("queue", 0, -1) if job in stayed] == jobs[-len(stayed) :]
    assert target.xrange("stream", count=600) == source.xrange("stream", count=600)


@pytest.mark.slow
@pytest.mark.stock("redis-server")
def test_what_cannot_be_divided_needs_room(source: Any, target: Any, capsys: pytest.CaptureFixture[str]) -> None:
    source.hset("hash", "field", random.Random(1).randbytes(3 << 20))
    leave_room(source)
    command = ("import", f"redis://{HOST}:{port_of(source)}", "-p", port_of(target))
    assert respkv(*command) == 1
    assert "would evict keys or refuse writes. Raise its maxmemory above" in capsys.readouterr().out
    assert_unharmed(source)
    assert respkv(*command) == 0
    assert target.hgetall("hash") == source.hgetall("hash")


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_stream_in_pieces_equals_its_dump(source: Any, program: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """That includes the time of each delivery, which XPENDING only gives relative to the present."""
    monkeypatch.setattr(redis_source, "REPLY_BYTES_MAX", 5000)
    with source.pipeline(transaction=False) as pipeline:
        for number in range(1, 2600):
            pipeline.xadd("s", {"a": number, "b": ""}, id=f"{number}-1")
        pipeline.xgroup_create("s", "idle", "$").xgroup_create("s", "g", 0).xgroup_createconsumer("s", "idle", "c")
        pipeline.xreadgroup("g", "one", {"s": ">"}, count=1500).xreadgroup("g", "two", {"s": ">"}, count=1000)
        pipeline.xclaim("s", "g", "three", 0, ["1-1", "1200-1"], idle=77_000).xack("s", "g", "5-1")
        pipeline.xdel("s", "7-1", "2599-1").xgroup_setid("s", "g", "900-1").execute()
    if program == "redis-8":
        source.execute_command("XNACK", "s", "g", "FAIL", "IDS", 2, "1-1", "1001-1")
    tally = Tally("copied")
    reader = KeyReader(RedisNode(Address(HOST, port_of(source))), tally, expiry=b"PTTL")
    ((item,),) = reader.read_keys([b"s"])
    assert isinstance(item, Item)
    assert "cmdstat_dump" not in source.info("commandstats")
    assert content_of(item.payload, now_ms=0) == content_of(source.dump("s"), now_ms=0)
    assert restored(item.payload).elements.state() == restored(source.dump("s")).elements.state()
    assert tally.failed_count == 0
    if program == "redis-8":
        source.execute_command("XADD", "s", "IDMP", "producer", "1", "*", "a", 1)
        assert len(list(reader.read_keys([b"s"]))) == tally.failed_count == 1
        assert tally.has_reason("XADD IDMP")
