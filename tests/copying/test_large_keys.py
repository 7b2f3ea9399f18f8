"""A restore gives a node little work at a time, and leaves the keys that RESTORE would, or none."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import lzf  # type: ignore[import-not-found]
import pytest
import redis

from respkv.cli import restoring
from respkv.cli.copy_commands import TERMINAL
from respkv.client import redis_node
from respkv.client.connection import UnreachableError
from respkv.copying import large_keys, redis_source
from respkv.copying.redis_source import Item, KeyReader, LongItem
from respkv.copying.redis_target import Bitmap, Writer
from respkv.copying.tally import Tally
from respkv.datatypes.dumps import dumped_string, restored
from respkv.datatypes.rdb import files
from respkv.datatypes.rdb.encoding import length, sealed
from respkv.datatypes.rdb.listpacks import listpack
from respkv.datatypes.types.consumer_groups import Group, Pending
from respkv.datatypes.types.entry_ids import pack_id
from respkv.errors import RefusedError
from tests.simulation.scene import Scene
from tests.support.simulated_node import SimulatedNode

CELLS_MAX = 20
COUNT = 90
LATE_MS = 4_000_000_000_000
NUMBERS = range(1, COUNT + 1)
LINES = {
    "list": [f"RPUSH k {number % 7}" for number in NUMBERS],
    "set": [f"SADD k m{number}" for number in NUMBERS],
    "zset": [f"ZADD k {number / 7} m{number}" for number in NUMBERS] + ["ZADD k -inf low"],
    "hash": [f"HSET k f{number} v" for number in NUMBERS]
    + [f"HPEXPIREAT k {LATE_MS + number} FIELDS 1 f{number}" for number in NUMBERS[::2]],
    "expiring set": [f"SADD k m{number}" for number in NUMBERS]
    + [f"SPEXPIREAT k {LATE_MS + number} MEMBERS 1 m{number}" for number in NUMBERS[::2]],
    "stream": [f"XADD k {number}-1 job {number}" for number in NUMBERS]
    + [
        *("XGROUP CREATE k busy 0", "XGROUP CREATE k idle 30", "XGROUP CREATECONSUMER k idle nobody"),
        *("XREADGROUP GROUP busy one COUNT 40 STREAMS k >", "XREADGROUP GROUP busy two COUNT 30 STREAMS k >"),
        *("XCLAIM k busy two 0 9-1 TIME 1234 RETRYCOUNT 7", "XACK k busy 8-1", "XDEL k 11-1 90-1", "XTRIM k MINID 4"),
    ],
}
TIMEOUT = redis.ResponseError("TIMEOUT the write may have taken effect")
WRITES = {b"RPUSH", b"SADD", b"SADDEX", b"ZADD", b"HSET", b"HSETEX", b"RESPKV"}


class Target(SimulatedNode):
    """Keeps the commands of each round trip. `at_third_piece` gets the replies to that piece, and returns others."""

    def __init__(self, scene: Scene, index: int = 0, *, database: int = 0) -> None:
        super().__init__(scene, index, database=database)
        self.trips: list[Any] = []
        self.at_third_piece: Callable[[list[Any]], list[Any]] = list
        self.tally = Tally("restored")

    def _send(self, commands: Any) -> list[Any]:
        self.trips.append(commands)
        replies = super()._send(commands)
        is_third = commands[0][0] in WRITES and sum(trip[0][0] in WRITES for trip in self.trips) == 3
        return self.at_third_piece(replies) if is_third else replies

    def restore(self, *items: Item | LongItem) -> list[str]:
        """Return the failures."""
        self.trips.clear()
        Writer(self, self.tally, TERMINAL, is_expiry_absolute=True).write(items)
        return list(self.tally.failures())

    def fill(self, name: str) -> bytes:
        """Write the key `k`, and return its payload."""
        replies = self.ask([b"DEL", b"k"], *[line.encode().split() for line in LINES[name]], [b"DUMP", b"k"])
        assert not any(isinstance(reply, Exception) for reply in replies)
        self.trips.clear()
        return bytes(replies[-1])

    def value_of(self, key: bytes) -> object:
        payload, expiry = self.ask([b"DUMP", key], [b"PEXPIRETIME", key])
        kind, value = restored(payload)
        if kind.name == "stream":
            return payload, expiry, self.demand(b"XINFO", b"STREAM", key, b"FULL", b"COUNT", 0)
        return value, getattr(value, "expiries", None), expiry


@pytest.fixture(autouse=True)
def _small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_keys, "WORK_MAX", CELLS_MAX * large_keys.CELL_WORK)
    monkeypatch.setattr(redis_node, "REPEAT_DELAY_MAX_S", 0)


def cells_in(trip: list[Any]) -> int:
    """Return at least how many elements some commands write."""
    words_counts = {b"RPUSH": 1, b"SADD": 1}
    return sum(
        len(restored(command[3]).elements)
        if command[0] == b"RESTORE"
        else (len(command) - 4) // words_counts.get(command[0], 2) * (command[0] in WRITES)
        for command in trip
    )


@pytest.mark.slow
@pytest.mark.parametrize("consistency", ["available", "linearizable"])
def test_each_type_arrives_in_small_pieces_as_with_one_restore(consistency: str) -> None:
    scene = Scene(nodes=2, directives={"db1-consistency": consistency, "notify-keyspace-events": "KA"})
    target, other = Target(scene, database=1), Target(scene, 1, database=1)
    for name in LINES:
        payload = target.fill(name)
        target.demand(b"RESTORE", b"whole", LATE_MS, payload, b"REPLACE", b"ABSTTL")
        # The key has the type before this one.
        assert target.restore(Item(b"pieces", LATE_MS, payload)) == []
        assert 0 < max(map(cells_in, target.trips)) <= CELLS_MAX
        assert other.value_of(b"pieces") == other.value_of(b"whole")
    assert target.tally.count == len(LINES)
    # No entry counts as late, and so none is delivered again.
    for group, count in ((b"busy", 19), (b"idle", 60)):
        ((_, entries),) = other.demand(b"XREADGROUP", b"GROUP", group, b"three", b"STREAMS", b"pieces", b">")
        assert len(entries) == count


@pytest.mark.parametrize(
    ("consistency", "first_format", "is_divided"),
    [("available", 7, True), ("linearizable", 7, False), ("linearizable", 8, True)],
)
@pytest.mark.slow_cases
def test_a_bitmap_arrives_in_pieces_where_it_can_have_them(
    consistency: str, first_format: int, *, is_divided: bool
) -> None:
    scene = Scene(
        nodes=2, directives={"db1-consistency": consistency}, first_format=first_format, newest_format=first_format
    )
    target, other = Target(scene, database=1), Target(scene, 1, database=1)
    bits = bytes(range(256)) * 200 + bytes(100_000) + b"\x01" + bytes(10_000)
    target.demand(b"SET", b"k", b"old")
    assert target.restore(Bitmap(b"k", LATE_MS, dumped_string(bits))) == []
    longest = max(sum(len(word) for word in trip[0] if isinstance(word, bytes)) for trip in target.trips)
    assert (longest < 2 * large_keys.WORK_MAX) == is_divided
    assert other.ask([b"GET", b"k"], [b"PEXPIRETIME", b"k"]) == [bits, LATE_MS]
    assert (other.demand(b"MEMORY", b"USAGE", b"k") < len(bits) / 2) == is_divided


def test_batches_go_by_elements_also_if_they_are_compressed() -> None:
    target, packed = Target(Scene(nodes=1)), listpack([b"same"] * COUNT)
    squeezed = lzf.compress(packed)
    short = sealed(b"\x12\x01\x02\xc3" + length(len(squeezed)) + length(len(packed)) + squeezed)
    middle = sealed(b"\x01\x06" + b"\x01x" * 6)
    assert len(short) < COUNT
    assert target.restore(Item(b"short", 0, short), *[Item(b"%d" % number, 0, middle) for number in range(10)]) == []
    assert max(map(cells_in, target.trips)) <= CELLS_MAX
    assert max(map(len, target.trips)) > 1
    assert target.ask([b"DBSIZE"], [b"LLEN", b"short"]) == [11, COUNT]


@pytest.mark.parametrize("name", LINES)
@pytest.mark.slow_cases
def test_a_piece_that_times_out_and_takes_effect_is_not_doubled(name: str) -> None:
    target = Target(Scene(nodes=1))
    payload = target.fill(name)
    target.at_third_piece = lambda replies: [TIMEOUT] * len(replies)
    assert target.restore(Item(b"copy", 0, payload)) == []
    assert target.ask([b"DUMP", b"copy"]) == [payload] or target.value_of(b"copy") == target.value_of(b"k")


def test_a_stream_that_is_evicted_between_its_pieces_is_named_and_deleted() -> None:
    scene = Scene(nodes=1)
    target = Target(scene)
    payload = target.fill("stream")
    target.at_third_piece = lambda replies: scene.ask(0, "DEL copy") and replies
    (failure,) = target.restore(Item(b"copy", 0, payload))
    assert "copy: it was evicted" in failure
    assert (target.tally.count, scene.ask(0, "EXISTS copy")) == (0, [0])


def test_ctrl_c_deletes_and_names_the_key_that_is_being_written(capsys: pytest.CaptureFixture[str]) -> None:
    def interrupt(replies: list[Any]) -> list[Any]:
        signal.raise_signal(signal.SIGINT)
        return replies

    target = Target(Scene(nodes=1))
    payload = target.fill("stream")
    target.at_third_piece = interrupt
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            target.restore(Item(b"copy", 0, payload))
        assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
    finally:
        signal.signal(signal.SIGINT, handler)
    assert target.ask([b"EXISTS", b"copy"]) == [0]
    assert "copy is missing: the command was interrupted" in capsys.readouterr().err


def test_a_key_is_named_if_the_node_is_lost_between_its_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    def lose(_: object) -> list[Any]:
        monkeypatch.setattr(target, "_send", lose)
        raise UnreachableError("no answer")

    target = Target(Scene(nodes=1))
    payload = target.fill("set")
    target.at_third_piece = lose
    with pytest.raises(UnreachableError):
        target.restore(Item(b"copy", 0, payload))
    (failure,) = target.tally.failures()
    assert failure.startswith("not restored: copy: ")
    assert failure.endswith("a part of it may be in the cluster")


@pytest.mark.slow
def test_a_user_who_may_only_restore_still_gets_all_keys() -> None:
    target = Target(Scene(nodes=1))
    items = [Item(name.encode(), 0, target.fill(name)) for name in LINES]
    items.append(Item(b"string", 0, dumped_string(b"x" * large_keys.WORK_MAX)))
    target.demand(b"ACL", b"SETUSER", b"mover", b"on", b"nopass", b"~*", b"+restore", b"+config|get", b"+dbsize")
    target.demand(b"AUTH", b"mover", b"any")
    assert target.restore(*items) == []
    assert target.demand(b"DBSIZE") == len(items) + 1


def test_a_key_that_has_expired_is_not_written() -> None:
    target = Target(Scene(nodes=1))
    assert target.restore(Item(b"k", 1, target.fill("list"))) == []
    assert (max(map(cells_in, target.trips)), target.demand(b"EXISTS", b"k")) == (0, 0)


@pytest.mark.slow
def test_whatever_the_cluster_can_hold_is_restored_within_its_limits() -> None:
    """The payload of the longest string is longer than the limit, and so is that of many a stream."""
    limit = 1 << 20
    target = Target(Scene(nodes=1, directives={"proto-max-bulk-len": "1mb"}))
    text = os.urandom(limit)
    target.ask(*[[b"XADD", b"k", b"*", b"f", text[: limit // 4]]] * 5)
    stream, longest, longer = target.demand(b"DUMP", b"k"), dumped_string(text), dumped_string(text + b"!")
    (failure,) = target.restore(Item(b"copy", 0, stream), Item(b"fits", LATE_MS, longest), Item(b"over", 0, longer))
    assert failure.startswith("not restored: over: the value is longer than proto-max-bulk-len")
    assert target.ask([b"DUMP", b"copy"], [b"GET", b"fits"], [b"PEXPIRETIME", b"fits"]) == [stream, text, LATE_MS]


def test_a_piece_that_no_stream_could_have_is_refused() -> None:
    target = Target(Scene(nodes=1))
    stream = restored(target.fill("stream")).elements
    entry = stream.entries(pack_id(5, 1), pack_id(5, 1))[0]
    before = set(stream.cells)
    Group(stream, b"busy").put_pending(Pending(pack_id(80, 1), b"one", 0, -1))
    (negative,) = set(stream.cells) - before
    for words in (
        [b"stream", *entry, b"short", b"*0\r\n"],
        [b"stream", entry[0], b"no fields"],
        [b"stream", negative, stream.get(negative)],
        [b"stream", *entry, entry[0]],
        [b"string", b"", b"the base"],
        [b"string", b"p\0\0\0\0", b"x" * 4097],
        [b"string", b"p\0\1\0\0", b"behind proto-max-bulk-len"],
        [b"list", b"place", b"element"],
        [b"nothing", *entry],
    ):
        (reply,) = target.ask([b"RESPKV", b"PIECE", b"new", *words])
        assert str(reply).startswith("ERR ")
    assert target.demand(b"EXISTS", b"new") == 0


def item_in_file(payload: bytes, *, is_bitmap: bool = False) -> Any:
    """Return the key `copy` as a restore finds it in a file, if its value counts as long."""
    records = [files.packed_bitmap_mark() * is_bitmap, files.packed_entry(b"copy", LATE_MS, payload)]
    (entry,) = files.File(b"".join(files.packed_file(records)), whole_bytes_max=0).records()
    assert isinstance(entry, files.LongEntry)
    return restoring._long_item(entry)


@pytest.mark.slow
@pytest.mark.parametrize("may_divide", [True, False])
def test_a_value_that_stays_in_its_file_arrives_as_with_one_restore(*, may_divide: bool) -> None:
    scene = Scene(nodes=1)
    target, reader = Target(scene), Target(scene)
    if not may_divide:
        target.demand(b"ACL", b"SETUSER", b"mover", b"on", b"nopass", b"~*", b"+restore", b"+config|get")
        target.demand(b"AUTH", b"mover", b"any")
    for name in LINES:
        payload = reader.fill(name)
        reader.demand(b"RESTORE", b"whole", LATE_MS, payload, b"REPLACE", b"ABSTTL")
        item = item_in_file(payload)
        assert (type(item), target.restore(item)) == (LongItem, [])
        assert any(trip[0][0] == b"RESTORE" for trip in target.trips) != may_divide
        assert reader.value_of(b"copy") == reader.value_of(b"whole")
    assert target.tally.count == len(LINES)


def test_a_long_value_that_is_damaged_or_too_long_leaves_the_key_as_it_was() -> None:
    target = Target(Scene(nodes=1, directives={"proto-max-bulk-len": "1mb"}))
    target.demand(b"SET", b"copy", b"old")
    no_number = sealed(b"\x05\x02\x01a" + bytes(8) + b"\x01b" + b"\xff" * 8)
    too_long = dumped_string(bytes(1 << 20) + b"\x01")
    damaged, refused = target.restore(item_in_file(no_number), item_in_file(too_long, is_bitmap=True))
    assert ("damaged" in damaged, "proto-max-bulk-len" in refused) == (True, True)
    assert target.demand(b"GET", b"copy") == b"old"


def test_the_time_that_writing_takes_is_not_added_to_a_relative_expiry(monkeypatch: pytest.MonkeyPatch) -> None:
    def take_a_minute(replies: list[Any]) -> list[Any]:
        monkeypatch.setattr(large_keys, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + 60))
        return replies

    target = Target(Scene(nodes=1))
    item = item_in_file(target.fill("stream"))._replace(expiry=100_000)
    target.at_third_piece = take_a_minute
    Writer(target, target.tally, TERMINAL, is_expiry_absolute=False).write([item])
    assert 0 < target.demand(b"PTTL", b"copy") <= 40_000


@pytest.mark.slow_cases
@pytest.mark.parametrize("name", ["hash", "expiring set"])
@pytest.mark.parametrize(
    ("denied", "is_copied"), [("", True), ("-hpexpiretime -spexpiretime", True), ("-@read +sscan +hscan", False)]
)
def test_a_scanned_key_keeps_the_expiries_of_its_elements_or_is_named(
    name: str, denied: str, monkeypatch: pytest.MonkeyPatch, *, is_copied: bool
) -> None:
    monkeypatch.setattr(redis_source, "READ_PIECE_BYTES", 500)
    scene = Scene(nodes=1)
    source, target = Target(scene), Target(scene, database=1)
    source.fill(name)
    expected = source.value_of(b"k")
    permissions = f"ACL SETUSER reader on >secret ~* +@all {denied} +type +memory +pexpiretime +hlen +scard"
    assert source.ask(permissions.encode().split(), [b"AUTH", b"reader", b"secret"]) == [b"OK", b"OK"]
    failures = target.restore(KeyReader(source, target.tally, expiry=b"PEXPIRETIME").read_in_pieces(b"k"))
    if is_copied:
        assert (failures, target.value_of(b"k")) == ([], expected)
        assert any(trip[0][0] == b"DUMP" for trip in source.trips[1:]) == bool(denied)
    else:
        assert ("pexpiretime" in failures[0], target.ask([b"EXISTS", b"k"])) == (True, [0])


def test_a_file_that_is_too_new_is_refused_before_anything_is_written(tmp_path: Path) -> None:
    target, path = Target(Scene(nodes=1)), tmp_path / "new.rdb"
    path.write_bytes(b"".join(files.packed_file([files.packed_entry(b"a", 0, dumped_string(b"1")), b"\x63\x01k"])))
    with pytest.raises(RefusedError, match="too new: it has a record of the type 99 at byte 14"):
        restoring._restore_file(target, path, name="new.rdb", database=None, into=None, prepare=pytest.fail)
    assert target.trips == []
