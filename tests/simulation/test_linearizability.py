"""The checker accepts what one Redis can do, and rejects everything else."""

import math

import pytest

from respkv.simulation.linearizable.linearizability import UNKNOWN, Operation, check
from respkv.simulation.linearizable.one_redis import Script

OK = b"OK"
TIMEOUT = Exception("TIMEOUT perhaps")
NOQUORUM = Exception("NOQUORUM nothing was done")
SCRIPTS = {b"copy": Script(lambda call, keys, _: call(b"SET", b"other", call(b"GET", keys[0])), (b"other",))}


def op(invoked_s, replied_s, text, reply=UNKNOWN, client=None):
    """Commands that are separated by semicolons are a transaction."""
    commands = [command.encode().split() for command in text.split(";") if command]
    what = {"transaction": commands} if ";" in text else {"words": commands[0]}
    return Operation(client=client or object(), invoked_s=invoked_s, replied_s=replied_s, reply=reply, **what)


# The start of a history, an end that is right, and an end that is wrong.
HISTORIES = {
    "stale read": (
        [op(0, 1, "SET a 1", OK), op(2, 3, "SET a 2", OK)],
        op(2.5, 5, "GET a", b"1"),
        op(4, 5, "GET a", b"1"),
    ),
    "read that goes back": (
        [op(0, 9, "SET a 1", OK), op(1, 2, "GET a", b"1")],
        op(1, 4, "GET a", None),
        op(3, 4, "GET a", None),
    ),
    "lost increment": ([op(0, 2, "INCR a", 1)], op(1, 3, "INCR a", 2), op(1, 3, "INCR a", 1)),
    "refused write": ([op(0, 1, "SET a 1", NOQUORUM)], op(2, 3, "GET a", None), op(2, 3, "GET a", b"1")),
    "ended script": (
        [op(0, 1, "SET a 1", Exception("ERR its node is stopping; nothing was done"))],
        op(2, 3, "GET a", None),
        op(2, 3, "GET a", b"1"),
    ),
    "timeout takes effect late, and once": (
        [op(0, 1, "INCR a", TIMEOUT), op(2, 3, "GET a", None)],
        op(4, 5, "GET a", b"1"),
        op(4, 5, "GET a", b"2"),
    ),
    "effect before the request": ([op(2, math.inf, "INCR a")], op(0, 3, "GET a", b"1"), op(0, 1, "GET a", b"1")),
    "torn transaction": (
        [op(0, 1, "INCR a;SET b 1", TIMEOUT)],
        op(2, 3, "MGET a b", [b"1", b"1"]),
        op(2, 3, "MGET a b", [None, b"1"]),
    ),
    "two holders": (
        [op(0, 1, "SET lock a NX PX 5000", OK)],
        op(4, 5.5, "SET lock b NX PX 5000", OK),
        op(3, 4, "SET lock b NX PX 5000", OK),
    ),
    "timeout does not shorten a lock": (
        [op(0, 1, "SET lock a NX PX 5000", OK), op(1, 2, "SET lock b NX PX 5000", TIMEOUT)],
        op(6, 7, "GET lock", b"b"),
        op(3, 4, "GET lock", b"b"),
    ),
    "key outlives its TTL": ([op(0, 1, "SET a 1 PX 1000", OK)], op(1.9, 3, "GET a", b"1"), op(2.2, 3, "GET a", b"1")),
    "expired key returns": (
        [op(0, 3, "SET a 1 PX 1000", OK), op(0, 1, "GET a", b"1"), op(1.5, 2, "GET a", None)],
        op(2.5, 3, "GET a", None),
        op(2.5, 3, "GET a", b"1"),
    ),
    "unnoticed change of a watched key": (
        [op(0, 1, "WATCH a", OK, "c"), op(2, 3, "SET a 1", OK)],
        op(4, 5, "SET b 1;", None, "c"),
        op(4, 5, "SET b 1;", [OK], "c"),
    ),
    "change before WATCH": (
        [op(0, 3, "WATCH a", OK, "c"), op(1, 2, "SET a 1", OK)],
        op(4, 5, "INCR a;", [2], "c"),
        op(4, 5, "INCR a;", [1], "c"),
    ),
    "reordered pipeline": ([op(0, 1, "SET a 1", OK, "c")], op(0, 1, "GET a", None), op(0, 1, "GET a", None, "c")),
    "job taken twice": (
        [op(0, 5, "BLPOP q 0", [b"q", b"x"]), op(1, 2, "RPUSH q x y", 2)],
        op(0, 5, "BLPOP q 0", [b"q", b"y"]),
        op(0, 5, "BLPOP q 0", [b"q", b"x"]),
    ),
    "nil beside a job": ([op(1, 2, "RPUSH q x", 1)], op(0, 4, "BLPOP q 1", None), op(3, 4, "BLPOP q 1", None)),
    "unknown pop takes one member": (
        [op(0, 1, "SADD s a b c", 3), op(2, 3, "SPOP s", TIMEOUT)],
        op(4, 5, "SMEMBERS s", [b"c", b"a"]),
        op(4, 5, "SMEMBERS s", [b"c"]),
    ),
    "stream ID goes back": (
        [op(0, 1, "XADD x * f 1", b"5-0")],
        op(2, 3, "XADD x * f 2", b"5-1"),
        op(2, 3, "XADD x * f 2", b"4-0"),
    ),
    "undeclared key": (
        [op(0, 1, "SET a 1", OK), op(2, 3, "EVAL copy 1 a", OK)],
        op(4, 5, "GET other", b"1"),
        op(4, 5, "GET other", None),
    ),
    "unexpected error": (
        [op(0, 1, "HSET h f 1", 1)],
        op(2, 3, "GET h", Exception("WRONGTYPE of key")),
        op(2, 3, "GET h", Exception("ERR internal")),
    ),
}


@pytest.mark.parametrize("name", HISTORIES)
def test_one_reply_decides(name):
    start, right, wrong = HISTORIES[name]
    assert check([*start, right], scripts=SCRIPTS) == []
    assert [finding.is_violation for finding in check([*start, wrong], scripts=SCRIPTS)] == [True]


def test_wrong_clocks_can_shorten_a_lock():
    history = [op(0, 1, "SET lock a NX PX 5000", OK), op(3, 4, "SET lock b NX PX 5000", OK)]
    assert check(history, clock_error_s=1.5) == []
    assert check(history, clock_error_s=0.5) != []


def test_a_search_that_runs_out_of_steps_is_no_pass():
    history = [*(op(0, 1, f"APPEND a {number}") for number in range(10)), op(2, 3, "GET a", b"x")]
    (finding,) = check(history, steps_max=1000)
    assert not finding.is_violation
    assert "was not decided" in finding.text


@pytest.mark.slow
def test_long_histories_with_many_timeouts_take_few_steps():
    history, count = [], 0
    for number in range(2000):
        count += number % 100 != 0
        history.append(op(number, number + 8, "INCR a", TIMEOUT if number % 50 == 0 else count))
    assert check(history, steps_max=10_000) == []


def test_unanswered_writes_whose_values_were_read_are_tried_first():
    seen, unseen = ([f"{name}{number}" for number in range(count)] for name, count in (("seen", 3), ("unseen", 14)))
    history = [op(0, math.inf, f"RPUSH a {value}") for value in (*unseen, *seen)]
    history.append(op(2, 3, "LRANGE a 0 -1", [value.encode() for value in seen]))
    assert check(history, steps_max=500) == []
