"""A script that runs in a thread has the same effect as a short one, also on what other regions write meanwhile."""

from __future__ import annotations

import itertools
import random

import pytest

from respkv.datatypes.elements import sections
from respkv.node import turns
from respkv.regions import entrance
from respkv.simulation.clients import Reader
from respkv.simulation.process import Process
from tests.simulation.scene import Scene
from tests.support.equal_replicas import check_equal

RUN_ALL = b"""
    for _ = 1, ARGV[1] do redis.call('PING') end
    local replies = {}
    for index = 2, #ARGV do
        local words = {}
        for word in ARGV[index]:gsub('@', KEYS[1]):gmatch('%S+') do words[#words + 1] = word end
        local reply = redis.pcall(unpack(words))
        replies[index - 1] = type(reply) == 'table' and #reply or reply
    end
    return replies
"""
"""Wastes some time, and runs the commands in its arguments."""
NAMES = ["n", "b", "p", "h", "s", "z", "l", "x"]
ROUNDS = 30
LATER_MS = 4_000_000_000_000
CONCURRENT = [
    *("INCRBY @n {n}", "SETBIT @b {n}000 1", "PFADD @p {m}", "HINCRBY @h {m} {n}", "HDEL @h {m}", "HSET @h new{m} 1"),
    *("SADD @s {m}", "SREM @s {m}", "ZINCRBY @z {n} {m}", "ZREM @z {m}", "LPOP @l"),
]
"""The result of these does not depend on how their versions compare with those of a script."""
WRITES = [
    *CONCURRENT,
    *("DEL @{key}", "GETDEL @n", f"PEXPIREAT @{{key}} {LATER_MS}", "PERSIST @{key}", "SET @n {n}", "SET @b x KEEPTTL"),
    *("SETBIT @b {n} 0", "INCRBYFLOAT @n 0.5", "HSET @h {m} {n}", "HINCRBYFLOAT @h {m} 0.1", "ZADD @z {n} {m}"),
    *("ZPOPMIN @z 3", "RPUSH @l {m} {n}", "LPUSH @l {m}", "LSET @l 0 {m}", "LINSERT @l AFTER {m} {n}", "LTRIM @l 1 -2"),
    *("XADD @x 1-* f {m}", "XTRIM @x MAXLEN {n}", "XGROUP CREATE @x g 0", "XREADGROUP GROUP g c COUNT 2 STREAMS @x >"),
    *("XACK @x g 1-{n}", "ZADD @z GT {n} {m}", "ZADD @z LT {n} {m}"),
    *(
        "HPEXPIREAT @h 400000000000{n} FIELDS 3 a b {m}",
        "HPERSIST @h FIELDS 1 {m}",
        "HSETEX @h KEEPTTL FIELDS 1 {m} {n}",
    ),
    "HSETEX @h PXAT 400000000000{n} FIELDS 1 {m} {n}",
    *("SPEXPIREAT @s 400000000000{n} MEMBERS 3 a b {m}", "SPERSIST @s MEMBERS 1 {m}"),
    *("SADDEX @s KEEPTTL MEMBERS 1 {m}", "SADDEX @s PXAT 400000000000{n} MEMBERS 1 {m}"),
]
RENAMES = ["RENAME @{key} @{other}", "COPY @{key} @{other} REPLACE", "PEXPIREAT @{key} 1", "ZINCRBY @z 0.1 {m}"]
READS = [
    *("GET @n", "GET @b", "PFCOUNT @p", "ZRANGE @z 0 -1 WITHSCORES", "LRANGE @l 0 -1", "XRANGE @x - +"),
    *("HMGET @h a b c d e f g h", "HLEN @h", "SMISMEMBER @s a b c d e f g h", "XPENDING @x g"),
    *(f"PEXPIRETIME @{name}" for name in NAMES),
    *(f"TYPE @{name}" for name in NAMES),
    "XREADGROUP GROUP g c STREAMS @x >",
    "HPEXPIRETIME @h FIELDS 8 a b c d e f g h",
    "SPEXPIRETIME @s MEMBERS 8 a b c d e f g h",
]


def drawn(rng: random.Random, forms: list[str], count: int) -> list[str]:
    return [
        form.format(n=rng.randint(1, 9), m=rng.choice("abcdefgh"), key=rng.choice(NAMES), other=rng.choice(NAMES))
        for form in rng.choices(forms, k=count)
    ]


def with_slow_scripts(**scenario: object) -> Scene:
    scene, ticks = Scene(**scenario), itertools.count()
    for _, node in scene.world.nodes():
        node.scripts.clock = lambda: next(ticks) / 1000
    return scene


def without_tag(replies: list[object], tag: str) -> list[str]:
    return [repr(reply).replace(tag, "@") for reply in replies]


def ask(reader: Reader, tag: str, lines: list[str]) -> list[str]:
    return without_tag(reader.ask(*[line.replace("@", tag).encode().split() for line in lines]), tag)


def run_as_script(reader: Reader, tag: str, lines: list[str], *, is_long: bool) -> list[str]:
    keys = [f"{tag}{name}".encode() for name in ["", *NAMES]]
    pings = b"600" if is_long else b"0"
    (reply,) = reader.ask([b"EVAL", RUN_ALL, b"%d" % len(keys), *keys, pings, *map(str.encode, lines)])
    assert isinstance(reply, list)
    return without_tag(reply, tag)


@pytest.mark.slow
@pytest.mark.parametrize("consistency", ["available", "linearizable"])
def test_a_long_script_writes_what_a_short_one_does(consistency: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    monkeypatch.setattr("respkv.commands.internal.SECTIONS_BYTES_MAX", 200)
    scene, rng = with_slow_scripts(nodes=3, directives={"db1-consistency": consistency}), random.Random(2)
    reader = Reader(scene.world, scene.process(1))
    reader.select(1)
    for number in range(ROUNDS):
        lines = drawn(rng, WRITES * 3 + RENAMES[: 3 if number % 2 else 0], 25)
        found = [
            (run_as_script(reader, tag, lines, is_long=tag == "{long}"), ask(reader, tag, READS))
            for tag in ("{short}", "{long}")
        ]
        assert found[0] == found[1], lines
    scene.wait_for_rest()
    check_equal(scene)


@pytest.mark.slow
def test_a_long_script_undoes_nothing_that_another_region_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """It wrote each key as a whole, which removed increments and brought back removed elements."""
    monkeypatch.setattr(sections, "CELLS_MAX", 6)
    scene, rng = with_slow_scripts(regions="eu us"), random.Random(2)
    here, there = (Reader(scene.world, scene.process(index)) for index in range(2))
    pairs = [(f"{{short{number}}}", f"{{long{number}}}") for number in range(ROUNDS)]
    for pair in pairs:
        lines = drawn(rng, WRITES, 40)
        for tag in pair:
            ask(here, tag, lines)
    scene.wait_for_rest()
    scene.cut(*scene.around("eu"))
    played = {}
    for pair in pairs:
        far, near = played[pair] = drawn(rng, CONCURRENT, 15), drawn(rng, WRITES + CONCURRENT, 15)
        for tag in pair:
            ask(there, tag, far)
            scene.run(0.1)
            run_as_script(here, tag, near, is_long=tag == pair[1])
    scene.mend(*scene.around("eu"))
    scene.run(10.0)
    scene.wait_for_rest()
    check_equal(scene)
    for short, long in pairs:
        assert ask(there, short, READS) == ask(there, long, READS), played[short, long]


def test_a_long_script_does_not_lower_the_score_of_another_region() -> None:
    scene = with_slow_scripts(regions="eu us")
    scene.cut(*scene.around("us"), breaks=True)
    scene.ask(0, "ZADD {s}z GT 50 ada")
    scene.run(0.5)
    assert run_as_script(Reader(scene.world, scene.process(1)), "{s}", ["ZADD @z GT 20 ada"], is_long=True) == ["1"]
    scene.mend(*scene.around("us"), breaks=True)
    scene.wait_for_rest()
    assert scene.ask(0, "ZSCORE {s}z ada") == scene.ask(1, "ZSCORE {s}z ada") == [b"50"]


MOVE_ALL = b"""
    local jobs = redis.call('ZRANGE', KEYS[1], 0, -1)
    for _, job in ipairs(jobs) do redis.call('RPUSH', KEYS[2], job) redis.call('ZREM', KEYS[1], job) end
    return #jobs
"""


def let_threads_take(takes_s: float, scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    def run_slowly(process: Process, departures: turns.Departures) -> None:
        for work, done in departures.threads:
            work()
            scene.world.schedule.after(takes_s, process.deliver, turns.ThreadEnded(done))

    monkeypatch.setattr(Process, "_run_threads", run_slowly)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("jobs_count", "takes_s", "room"), [(400, 0.5, 9999), (400, 6.0, 9999), (400, 2.0, 0), (150, 6.0, 9999)]
)
def test_a_backlog_is_moved_while_another_region_adds_to_it(
    jobs_count: int, takes_s: float, room: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After three seconds, or without room, the far writes come again as hints, or by a sync of a large collection."""
    scene = with_slow_scripts(regions="eu eu us us")
    let_threads_take(takes_s, scene, monkeypatch)
    monkeypatch.setattr(entrance, "HELD_BYTES_MAX", room)
    jobs = [f"old{number}" for number in range(jobs_count)]
    scene.ask(0, "ZADD {q}due " + " ".join(f"1 {job}" for job in jobs), "HSETEX format6 EX 999 FIELDS 1 a 1")
    scene.wait_for_rest()
    worker = Reader(scene.world, scene.process(0))
    worker.send([[b"EVAL", MOVE_ALL, b"2", b"{q}due", b"{q}ready"]])
    scene.run(0.2)
    scene.ask(2, "ZADD {q}due 2 old0")
    while worker.waiting:
        jobs.append(f"new{len(jobs)}")
        assert scene.ask(2, f"ZADD {{q}}due 1 {jobs[-1]}", f"SADD {{q}}other {jobs[-1]}") == [1, 1]
        scene.run(0.2)
        assert scene.ask(1, f"SISMEMBER {{q}}other {jobs[-1]}") == [1]
    assert worker.replies == [jobs_count]
    scene.wait_for_rest()
    check_equal(scene)
    due, ready = scene.ask(3, "ZRANGE {q}due 0 -1", "LRANGE {q}ready 0 -1")
    assert sorted(due + ready) == sorted(job.encode() for job in [*jobs, "old0"])


@pytest.mark.slow
def test_hints_of_other_keys_pass_those_that_wait_for_a_script(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = with_slow_scripts(regions="eu us")
    let_threads_take(30.0, scene, monkeypatch)
    scene.ask(0, "ZADD {q}due " + " ".join(f"1 old{number}" for number in range(150)))
    scene.ask(0, "HSETEX format6 EX 999 FIELDS 1 a 1")
    scene.wait_for_rest()
    scene.cut(*scene.around("us"), breaks=True)
    scene.run(5.0)
    others = [f"k{number}" for number in range(3000)]
    scene.ask(1, "ZADD {q}due 1 new", *[f"SET {key} v" for key in others])
    worker = Reader(scene.world, scene.process(0))
    worker.send([[b"EVAL", MOVE_ALL, b"2", b"{q}due", b"{q}ready"]])
    scene.run(5.0)
    scene.mend(*scene.around("us"), breaks=True)
    scene.wait_until(lambda: scene.ask(0, "EXISTS " + " ".join(others)) == [len(others)], within_s=20.0)
    assert worker.waiting
    scene.wait_until(lambda: not worker.waiting, within_s=100.0)
    scene.wait_for_rest()
    check_equal(scene)
    # The comparison after the cut may bring the new job before the script has ended.
    assert [*worker.replies, *scene.ask(1, "LLEN {q}ready", "ZCARD {q}due")] in ([150, 150, 1], [151, 151, 0])


@pytest.mark.slow
@pytest.mark.parametrize("claim", ["XAUTOCLAIM @ g other 0 0", "XCLAIM @ g other 0 1-1"])
def test_a_claim_keeps_an_entry_that_is_on_its_way_from_another_region(claim):
    """The copies were not told that there are regions, so the entry counted as deleted."""
    scene = with_slow_scripts(regions="eu us asia")
    scene.ask(0, "XGROUP CREATE s g 0 MKSTREAM")
    scene.run(0.1)
    scene.cut(*scene.around("eu", "asia"))
    scene.ask(0, "XADD s 1-1 f v")
    scene.run(0.1)
    scene.ask(1, "XREADGROUP GROUP g worker STREAMS s >")
    scene.run(0.1)
    Reader(scene.world, scene.process(2)).ask([b"EVAL", RUN_ALL, b"1", b"s", b"600", claim.encode()])
    scene.mend(*scene.around("eu", "asia"))
    scene.wait_until(lambda: not scene.differences())
    assert scene.ask(0, "XPENDING s g")[0][:3] == [1, b"1-1", b"1-1"]
