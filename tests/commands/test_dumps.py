"""Values move between respkv and redis-server with DUMP and RESTORE, in both directions and in all encodings."""

from __future__ import annotations

import random
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.datatypes.rdb.encoding import opened, sealed, string
from tests.support.beside_redis import Command, compare, decoded, forms, mostly, options, sequences
from tests.support.keyspace_alone import Leader
from tests.support.replies import without_times
from tests.support.stock import StockConnection, stock_server

pytestmark = pytest.mark.stock("redis-server")

integers = (
    st.integers(-(2**63), 2**63 - 1) | st.integers(-9000, 9000) | st.sampled_from([2**power - 1 for power in range(63)])
)
lengths = st.sampled_from([1, 63, 64, 300, 4095, 4096, 17000])
elements = (
    integers.map(lambda number: b"%d" % number)
    | st.binary(max_size=40)
    | st.builds(lambda piece, length: piece * (length // len(piece) + 1), st.binary(min_size=1, max_size=9), lengths)
)
scores = st.floats(allow_nan=False).map(lambda score: repr(score + 0.0).encode()) | integers.map(
    lambda number: b"%d" % number
)
several = st.lists(elements, min_size=1, max_size=20, unique=True)
many = st.integers(100, 700).map(lambda count: [b"%d" % number for number in range(count)])
pairs = st.dictionaries(elements, elements, min_size=1, max_size=20).map(
    lambda drawn: [word for pair in drawn.items() for word in pair]
)
scored = st.dictionaries(elements, scores, min_size=1, max_size=20).map(
    lambda drawn: [word for name in drawn for word in (drawn[name], name)]
)
writes = st.one_of(
    st.tuples(st.just(b"SET"), elements.map(lambda value: [value])),
    st.tuples(st.sampled_from([b"RPUSH", b"SADD"]), several | many),
    st.tuples(st.just(b"HSET"), pairs),
    st.tuples(st.just(b"ZADD"), scored),
    st.tuples(st.sampled_from([b"HSET", b"ZADD"]), many.map(lambda words: words[: len(words) // 2 * 2])),
)


@pytest.fixture(scope="module")
def stock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    with stock_server(tmp_path_factory.mktemp("redis"), "--enable-debug-command", "yes") as path:
        yield path


def check_equal(theirs: StockConnection, payload: bytes) -> None:
    """Check that what respkv makes of a payload is the same to redis-server."""
    leader = Leader()
    assert leader("RESTORE", "k", 0, payload) == b"+OK\r\n"
    leader.end_turn()
    again = decoded(leader("DUMP", "k"))
    assert theirs.ask("DEL a b", [b"RESTORE", b"a", b"0", payload], [b"RESTORE", b"b", b"0", again]).endswith(
        b"+OK\r\n+OK\r\n"
    )
    ours, expected = decoded(theirs.ask("DEBUG DIGEST-VALUE b a"))
    assert ours == expected


@pytest.mark.slow
@given(write=writes)
@settings(max_examples=300, deadline=None)
def test_values_of_all_encodings_come_back_equal(stock: Path, write: tuple[bytes, list[bytes]]) -> None:
    name, words = write
    with StockConnection(stock) as theirs:
        theirs.ask("FLUSHALL", [name, b"k", *words])
        check_equal(theirs, decoded(theirs.ask("DUMP k")))


@pytest.mark.slow
@given(entries=st.lists(several, min_size=1, max_size=300), removed=st.lists(st.integers(0, 300), max_size=5))
@settings(max_examples=60, deadline=None)
def test_streams_come_back_equal(stock: Path, entries: list[list[bytes]], removed: list[int]) -> None:
    ids = [b"%d-%d" % (10 + number // 5, number % 5) for number in range(301)]
    with StockConnection(stock) as theirs:
        theirs.ask("FLUSHALL", "XGROUP CREATE k g 0 MKSTREAM")
        theirs.ask(*[[b"XADD", b"k", entry_id, *words, *words] for entry_id, words in zip(ids, entries, strict=False)])
        theirs.ask(
            "XREADGROUP GROUP g c COUNT 7 STREAMS k >",
            "XACK k g 10-1",
            [b"XDEL", b"k", b"1-1", *[ids[number] for number in removed]],
        )
        payload = decoded(theirs.ask("DUMP k"))
        check_equal(theirs, payload)
        for subcommand in ("STREAM", "GROUPS"):
            ours, expected = (theirs.ask(f"XINFO {subcommand} {key}") for key in "ba")
            assert without_times(ours) == without_times(expected)
        leader = Leader()
        leader("RESTORE", "a", 0, payload)
        for line in ("XINFO STREAM a", "XPENDING a g", "XPENDING a g - + 9", "XREADGROUP GROUP g d STREAMS a >"):
            assert without_times(leader(*line.split())) == without_times(theirs.ask(line)), line
        # redis-server changes the numbers of a stream in place. It crashed if they had other sizes than its own.
        changes = ["XTRIM {} MINID = 10-3", "XDEL {} 10-4 12-1", "XRANGE {} - +"]
        ours, expected = (theirs.ask(*[change.format(key) for change in changes]) for key in "ba")
        assert ours == expected


def test_streams_with_extreme_ids_are_read(stock: Path) -> None:
    leader, last = Leader(), 2**64 - 1
    for entry_id in ("0-5", f"0-{last}", "1-0", f"{2**63 + 5}-0", f"{last}-{last}"):
        leader("XADD", "k", entry_id, "f", "v")
    with StockConnection(stock) as theirs:
        check_equal(theirs, decoded(leader("DUMP", "k")))
        assert theirs.ask("XRANGE b - +") == leader("XRANGE", "k", "-", "+")


def ziplist(entries: list[bytes]) -> bytes:
    """Pack a ziplist as a string. The entries have their encoding, but not the size of the previous one."""
    sizes = [
        0,
        *[len(entry) + (5 if number and len(entries[number - 1]) > 250 else 1) for number, entry in enumerate(entries)],
    ]
    body = b"".join(
        (bytes((size,)) if size < 254 else b"\xfe" + size.to_bytes(4, "little")) + entry
        for size, entry in zip(sizes, entries, strict=False)
    )
    return string(struct.pack("<IIH", 11 + len(body), 10 + len(body) - sizes[-1], len(entries)) + body + b"\xff")


NUMBERS = [
    b"\xf1",
    b"\xfd",
    b"\xfe\xf9",
    b"\xc0\x00\x80",
    b"\xf0\x01\x02\x83",
    b"\xd0\x01\x02\x03\x84",
    b"\xe0\x01\x02\x03\x04\x05\x06\x07\x88",
]
TEXTS = [b"\x00", b"\x03abc", b"\x41\x2c" + b"x" * 300, b"\x80\x00\x00\x50\x00" + b"y" * 0x5000]
SCORED = [word for pair in zip(TEXTS, NUMBERS, strict=False) for word in pair]
OLD_TYPES = {
    "list": b"\x01\x02\x01a\xc0\xff",
    "sorted set with scores as texts": b"\x03\x03\x01a\x031.5\x01b\xfe\x01c\xff",
    "ziplist of a list": b"\x0a" + ziplist(NUMBERS + TEXTS + NUMBERS),
    "ziplist of a sorted set": b"\x0c" + ziplist(SCORED),
    "ziplist of a hash": b"\x0d" + ziplist(SCORED),
    "quicklist": b"\x0e\x02" + ziplist(TEXTS) + ziplist(NUMBERS),
}


@pytest.mark.parametrize("name", OLD_TYPES)
def test_values_of_old_versions_are_read(stock: Path, name: str) -> None:
    with StockConnection(stock) as theirs:
        check_equal(theirs, sealed(OLD_TYPES[name]))


def test_a_set_of_redis_7_2_is_read() -> None:
    leader = Leader()
    leader("HSET", "k", "a", "1")
    members = b"\x81a\x02\x05\x01\xdf\xff\x02"
    payload = sealed(b"\x14" + string(struct.pack("<IH", len(members) + 7, 3) + members + b"\xff"))
    assert leader("RESTORE", "k", 0, payload, "REPLACE") == b"+OK\r\n"
    assert sorted(decoded(leader("SMEMBERS", "k"))) == [b"-1", b"5", b"a"]


VALUES = ["SET k 12", "RPUSH k a b -500 ccc", "SADD k 1 2 3", "HSET k a 1 b 70000", "ZADD k 1.5 a 2 b"]


@pytest.mark.slow
@pytest.mark.parametrize("words", VALUES)
def test_damaged_values_are_refused_and_do_no_harm(stock: Path, words: str) -> None:
    """The checksum is right each time, as if somebody had made the payload on purpose."""
    rng, leader = random.Random(1), Leader()
    leader("SADD", "k", "held")
    with StockConnection(stock) as theirs:
        theirs.ask("FLUSHALL", words)
        payload = decoded(theirs.ask("DUMP k"))
    refused = 0
    for _ in range(2000):
        damaged = bytearray(opened(payload))
        for _ in range(rng.randint(1, 2)):
            damaged[rng.randrange(len(damaged))] = rng.choice([0, 1, 255, rng.randrange(256)])
        end = rng.choice([len(damaged), rng.randint(0, len(damaged))])
        before = leader("DUMP", "k")
        reply = leader("RESTORE", "k", 0, sealed(bytes(damaged[:end])), "REPLACE")
        leader.end_turn()
        if reply != b"+OK\r\n":
            refused += 1
            assert reply == b"-ERR Bad data format\r\n"
            assert leader("DUMP", "k") == before
    assert refused > 500


payloads = [
    sealed(b"\0\1x"),
    sealed(b"\1\1\1x"),
    sealed(b"\2\0"),
    sealed(b"\6"),
    sealed(b"\0\1x")[:-1] + b"?",
    b"",
    b"x" * 9,
]
commands = forms(
    *["RESTORE key ttl payload", "RESTORE key ttl payload chosen", "RESTORE key date payload ABSTTL chosen"] * 3,
    "DUMP none", "LRANGE key 0 -1", "SETNX key x",
    key=st.sampled_from([b"a", b"b"]), ttl=mostly([b"0"], b"-1", b"x"),
    date=mostly([b"4102444800000", b"1", b"0"], b"-1"),
    payload=mostly(payloads[:2], *payloads), chosen=options(
        "replace", "REPLACE", "REPLACE IDLETIME 5", "replace freq 255",
        odd=("", "FREQ 256", "FREQ -1", "FREQ x", "IDLETIME -1", "IDLETIME", "IDLETIME 1 FREQ 1", (
            "FREQ 1 FREQ 2 "
            "REPLACE"
        ), "x"),
    ),
)  # fmt: skip


@pytest.mark.slow
@given(commands=sequences(*commands))
@settings(max_examples=60, deadline=None)
def test_options_and_errors_are_those_of_redis(stock: Path, commands: list[Command]) -> None:
    compare(stock, commands, resp=2)


@pytest.mark.slow
def test_the_expiry_counts_from_now_or_is_a_date() -> None:
    leader = Leader()
    for payload in payloads[:2]:
        for ttl, words, at_ms in (
            (1500, [], leader.db.now_ms + 1500),
            (4102444800000, ["ABSTTL"], 4102444800000),
            (0, [], None),
        ):
            assert leader("RESTORE", "k", ttl, payload, "REPLACE", *words) == b"+OK\r\n"
            leader.end_turn()
            assert leader.db.expire_at_ms(b"k") == at_ms
        # The sum overflowed, and PEXPIRETIME replied with a number that clients cannot read. Only small times to live
        # were tested.
        leader("RESTORE", "k", 2**63 - 1, payload, "REPLACE")
        assert leader("PEXPIRETIME", "k") == b":%d\r\n" % (2**63 - 1)
