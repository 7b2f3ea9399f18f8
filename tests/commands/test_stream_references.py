"""XDELEX, XACKDEL, trimming with regard to consumer groups, XREADGROUP with CLAIM, and XREAD with +."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.datatypes.elements import sections
from respkv.resp.numbers import INTEGER_MAX
from tests.simulation.scene import Scene
from tests.support.beside_redis import Command, Words, compare, decoded, forms, mostly, options, sequences
from tests.support.database_clients import connect, messages
from tests.support.harness import World
from tests.support.keyspace_alone import Leader
from tests.support.script import ask, play

vocabulary: dict[str, Words] = {
    "key": mostly([b"a"], b"none", b"text"),
    "group": mostly([b"g", b"h"], b"x"),
    "id": mostly([b"%d" % number for number in range(1, 13)], b"0", b"x"),
    "mode": options("", "KEEPREF", "delref", "ACKED", "ACKED", odd=("ACKED DELREF", "x")),
    "trim": options("MAXLEN 9", "MAXLEN 5", "MAXLEN 0", "MINID 4", "MINID = 8", "MINID 0"),
    "number": st.sampled_from([b"0", b"1", b"3", b"x", b"-1"]),
    "count": options("COUNT 1", "COUNT 3", "COUNT 2 NOACK", ""),
    "idle": options("CLAIM 1000000", "claim 3000000", odd=("CLAIM x", "CLAIM -1")),
    "start": st.sampled_from([b">", b">", b">", b"0", b"+"]),
}
commands_with_references = forms(
    *["XADD key 99-* f v"] * 2, "XADD key mode trim 99-* f v", "XTRIM key trim mode", "XTRIM key mode trim",
    *["XDELEX key mode IDS 2 id id", "XACKDEL key group mode IDS 3 id id id"] * 2, "XDELEX key IDS number id mode",
    "XACKDEL key group IDS number id mode", "XACK a group id id", "XDEL a id",
    *["XREADGROUP GROUP group c count STREAMS key >"] * 3, "XGROUP DESTROY a h", "XGROUP CREATE a h id",
    "XPENDING a group", "XRANGE a - +", "XREAD STREAMS key none + +", "XREAD COUNT 2 STREAMS key +", **vocabulary,
)  # fmt: skip
# Each entry is made idle for another time, because the order of equal times depends on the clock of the server.
ageing = [b"XCLAIM a g c 0 %d IDLE %d JUSTID" % (n, 1_050_000 + n % 5 * 10**6 + n * 20_000) for n in range(1, 13)]
claims = [
    st.sampled_from(ageing).map(bytes.split),
    *forms("XREADGROUP GROUP g d count idle STREAMS key start", "XREAD idle STREAMS a 0", **vocabulary),
]  # fmt: skip
BEGINNING = ["SET text x", *[f"XADD a {n} f v" for n in range(1, 13)], "XGROUP CREATE a g 0", "XGROUP CREATE a h 2"]
BEGINNING += ["XREADGROUP GROUP g c COUNT 7 STREAMS a >", "XREADGROUP GROUP h c COUNT 3 STREAMS a >"]


def without_idle_times(reply: bytes) -> bytes:
    return re.sub(rb"(\r\n(?:v|\$1\r\n[cd])\r\n:)\d+", rb"\1", reply)


@pytest.fixture(scope="module")
def small_sections() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sections, "CELLS_MAX", 4)
        yield


@pytest.mark.slow
@pytest.mark.stock("redis-8")
@pytest.mark.usefixtures("small_sections")
@given(commands=sequences(*commands_with_references, *claims * 3), resp=st.sampled_from([2, 3]))
@settings(max_examples=50)
def test_replies_are_those_of_redis_8(stock_8: Path, commands: list[Command], resp: int) -> None:
    beginning, end = (
        [line.encode().split() for line in lines] for lines in (BEGINNING, ["XRANGE a - +", "XPENDING a g - + 99"])
    )
    compare(stock_8, [*beginning, *commands, *end], resp=resp, without_times=without_idle_times)


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    "removal", ["XTRIM log MAXLEN 0 ACKED", "XDELEX log ACKED IDS 1 1-1", "XADD log ACKED MAXLEN 0 9 f v"]
)
def test_acked_keeps_an_entry_that_has_arrived_behind_the_position_of_a_group(removal: str) -> None:
    scene = Scene(regions="eu us")
    scene.ask(0, "XGROUP CREATE log g 0 MKSTREAM")
    scene.run(1)
    scene.cut(*scene.around("eu"))
    scene.ask(1, "XADD log 1-1 from us")
    scene.ask(0, "XADD log 2-1 from eu", "XREADGROUP GROUP g c NOACK STREAMS log >")
    scene.mend(*scene.around("eu"))
    scene.wait_until(lambda: scene.ask(0, "XLEN log") == [2])
    _, delivered = scene.ask(0, removal, "XREADGROUP GROUP g c COUNT 1 STREAMS log >")
    assert delivered == [[b"log", [[b"1-1", [b"from", b"us"]]]]]


@pytest.mark.parametrize(("mode", "removed"), [("KEEPREF", 200), ("DELREF", 200), ("ACKED", 149)])
def test_an_inexact_trim_heeds_its_mode(mode: str, removed: int) -> None:
    leader = Leader()
    for number in range(1, 251):
        leader("XADD", "k", number, "f", "v")
    leader("XGROUP", "CREATE", "k", "g", 149)
    leader("XREADGROUP", "GROUP", "g", "c", "COUNT", 5, "STREAMS", "k", ">")
    assert decoded(leader("XTRIM", "k", "MAXLEN", "~", 10, mode)) == removed
    assert decoded(leader("XPENDING", "k", "g"))[0] == (0 if mode == "DELREF" else 5)


@pytest.mark.slow
@pytest.mark.parametrize("database", [0, 1, 2])
def test_a_waiting_consumer_claims_an_entry_when_it_has_been_idle_for_long_enough(database: int) -> None:
    world = World(3, db2_consistency="linearizable")
    waiting, other = connect(world, database), connect(world, database, 1)
    reading = ["XREADGROUP", "GROUP", "g", "d", "CLAIM", 3000, "STREAMS", "a", "b", ">", ">"]
    ask(other, "XGROUP CREATE a g 0 MKSTREAM", "XGROUP CREATE b g 0 MKSTREAM")
    waiting.begin(*reading[:4], "BLOCK", 0, *reading[4:])
    world.run(4)
    other("XADD", "b", 1, "f", "v")
    assert waiting.receive() == [[b"b", [[b"1-0", [b"f", b"v"], 0, 0]]]]
    assert waiting(*reading[:4], "BLOCK", 1000, *reading[4:]) is None
    [[_, [[entry_id, _, idle_ms, deliveries_count]]]] = waiting(*reading[:4], "BLOCK", 0, *reading[4:])
    assert (entry_id, deliveries_count) == (b"1-0", 1)
    assert 3000 <= idle_ms < 3200
    client_id = waiting("CLIENT", "ID")
    waiting.begin(*reading[:4], "BLOCK", 0, *reading[4:])
    world.run(1)
    assert world.connect()("CLIENT", "UNBLOCK", client_id) == 1
    assert waiting.receive() is None


def test_a_read_of_the_last_entry_waits_for_an_empty_stream() -> None:
    world = World(3)
    waiting = world.connect()
    waiting.begin("XREAD", "BLOCK", 0, "STREAMS", "a", "b", "+", "+")
    world.run(1)
    world.connect(1)("XADD", "b", 1, "f", "v")
    assert waiting.receive() == [[b"b", [[b"1-0", [b"f", b"v"]]]]]


def test_a_read_with_block_returns_at_once_in_a_script() -> None:
    play(
        World(3),
        """
        0 XGROUP CREATE s g 0 MKSTREAM -> OK
        0 EVAL "return redis.call('xread', 'block', 0, 'streams', KEYS[1], '$')" 1 s -> nil
        0 EVAL "return redis.call('xreadgroup', 'group', 'g', 'c', 'block', 0, 'streams', KEYS[1], '>')" 1 s -> nil
        """,
    )


def test_the_count_of_deliveries_stops_at_the_highest_integer() -> None:
    play(
        World(1),
        f"""
        0 XADD s 1 f v | XGROUP CREATE s g $ | XCLAIM s g c 0 1 FORCE RETRYCOUNT {INTEGER_MAX}
        0 XREADGROUP GROUP g c STREAMS s 0 | XCLAIM s g c 0 1 -> [[s [[1-0 [f v]]]]] [[1-0 [f v]]]
        0 XREADGROUP GROUP g c CLAIM 0 STREAMS s > -> [[s [[1-0 [f v] ... {INTEGER_MAX}]]]]
        """,
    )


@pytest.mark.slow
def test_only_a_removed_entry_causes_an_event() -> None:
    world = World(3, notify_keyspace_events="Kt")
    client, listener = world.connect(), world.connect(1)
    ask(client, "XADD s 1 f v", "XADD s 2 f v", "XGROUP CREATE s g 0", "XGROUP CREATE s h 0")
    ask(client, "XREADGROUP GROUP g c STREAMS s >", "XREADGROUP GROUP h c STREAMS s >")
    listener("PSUBSCRIBE", "__key*")
    for line, expected in [
        ("XACKDEL s g ACKED IDS 1 1", []),
        ("XDELEX s ACKED IDS 2 1 2", []),
        ("XTRIM s MAXLEN 0 ACKED", []),
        ("XACKDEL s h ACKED IDS 1 1", [b"xdel"]),
        ("XADD s ACKED MAXLEN 0 3 f v", [b"xadd"]),
        ("XDELEX s DELREF IDS 1 2", [b"xdel"]),
        ("XTRIM s MAXLEN 0 DELREF", [b"xtrim"]),
    ]:
        ask(client, line)
        assert [message[3] for message in messages(world, listener)] == expected, line
