"""Heavy commands take steps in proportion to their work. Compiled, they would otherwise send no heartbeats."""

from __future__ import annotations

import json

import pytest

from respkv.datatypes.collection import open_record
from respkv.pulse import BYTES_PER_STEP, LONG_STEPS, PULSE, STEPS_PER_BEAT
from respkv.scripting.interpreter import Caller, Interpreter
from tests.support.harness import World
from tests.support.keyspace_alone import Leader

COUNT = 4 * STEPS_PER_BEAT
NAMES = [b"m%d" % number for number in range(COUNT)]
PAIRS = [word for number, name in enumerate(NAMES) for word in (b"%d" % number, name)]
HSET, SADD, ZADD, RPUSH = ("HSET", "k", *PAIRS), ("SADD", "k", *NAMES), ("ZADD", "k", *PAIRS), ("RPUSH", "k", *NAMES)
JSON_SET = ("JSON.SET", "k", "$", json.dumps([{"number": number} for number in range(COUNT)]))
NOTHING = ("DEL", "k")


def steps_of(work, *, only_announced: bool = False) -> int:
    counts = []
    PULSE.step(STEPS_PER_BEAT)  # Discards the steps that are not passed on yet.
    PULSE.connect(lambda count, is_announced: counts.append(count if is_announced or not only_announced else 0))
    try:
        work()
    finally:
        PULSE.connect(None)
    return sum(counts)


@pytest.mark.parametrize(
    ("before", "words"),
    [
        *[(NOTHING, words) for words in (HSET, SADD, ZADD, RPUSH, JSON_SET, ("BF.MADD", "k", *NAMES))],
        (HSET, ("HGETALL", "k")),
        (HSET, ("DUMP", "k")),
        (SADD, ("SPOP", "k", COUNT - 1)),
        (SADD, ("SINTERCARD", 2, "k", "k")),
        (ZADD, ("ZRANGE", "k", 0, -1)),
        (ZADD, ("ZREMRANGEBYRANK", "k", COUNT // 4, -1)),
        (RPUSH, ("LPOS", "k", "absent")),
        (RPUSH, ("LREM", "k", 0, "absent")),
        (JSON_SET, ("JSON.GET", "k", "$..absent")),
    ],
    ids=lambda words: words[0],
)
def test_a_command_takes_steps_for_its_elements(before, words):
    leader = Leader()
    leader(*before)
    leader.end_turn()
    assert steps_of(lambda: leader(*words)) >= COUNT // 2


def test_a_replica_takes_steps_for_the_elements_that_it_merges():
    leader = Leader()
    leader(*HSET)
    leader.end_turn()
    assert steps_of(lambda: open_record(b"").merge_record(leader.replica[b"k"])) >= COUNT


@pytest.mark.parametrize(
    "words",
    [("MSET", *PAIRS), ("MGET", *NAMES), ("EVAL", "for i = 1, 100000 do end", 1, "k")],
    ids=lambda words: words[0],
)
def test_a_node_takes_steps_for_many_keys_and_for_a_script(words):
    client = World(1).connect()
    assert steps_of(lambda: client(*words)) >= COUNT


@pytest.mark.parametrize(
    ("words", "is_one_call"),
    [
        (("BITCOUNT", "k"), False),
        (("BITPOS", "k", 1), False),
        (("BITOP", "NOT", "other", "k"), True),
        (("APPEND", "k", "x"), True),
        (("DUMP", "k"), True),
    ],
)
def test_work_on_a_long_string_takes_steps_or_is_announced(words, is_one_call):
    leader = Leader()
    leader.db.set_string(b"k", bytes(LONG_STEPS * BYTES_PER_STEP))
    assert steps_of(lambda: leader(*words), only_announced=is_one_call) >= LONG_STEPS // 2


@pytest.mark.parametrize(("rounds_count", "announced"), [(200_000, 0), (2_000_000, LONG_STEPS)])
def test_only_a_long_script_is_announced(rounds_count, announced):
    lua = Interpreter(memory_bytes_max=64 << 20, redis_version="8.0.0", log=print)
    script = lua.compile(b"for i = 1, %d do end" % rounds_count)
    for _ in range(3):
        assert steps_of(lambda: lua.run(script, [], [], Caller(float, 1.0), resp=2), only_announced=True) == announced
