"""Time and memory of scripts are bounded, and failures of the caller pass through them."""

from __future__ import annotations

import itertools
from collections.abc import Callable

import pytest

from respkv.errors import ClientError
from respkv.scripting.interpreter import Interpreter
from tests.scripting.commands import LOGGED, MEMORY_BYTES, Answers, evaluate, new_interpreter

ENDLESS = [
    "while true do end",
    "while true do pcall(function() while true do end end) end",
    "while true do xpcall(function() while true do end end, function() while true do end end) end",
    "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
    "local run = coroutine.wrap(function() while true do pcall(function() while true do end end) end end) run()",
    "while true do load(function() while true do end end) end",
    "while true do ('x'):gsub('x', function() while true do end end) end",
    "return setmetatable({}, {__index = function() while true do end end}).x",
    # Deep inside calls of C functions, Lua cannot call the hook that stops scripts.
    "local function f() while true do pcall(f) end end f()",
    "local function f() while true do load(f) end end f()",
]


@pytest.fixture(scope="module")
def interpreter() -> Interpreter:
    return new_interpreter()


def stop_after(count: int) -> Callable[[], bool]:
    """Return a function that returns True from this call on."""
    calls = itertools.count(1)
    return lambda: next(calls) >= count


@pytest.mark.parametrize("script", ENDLESS)
def test_endless_script_is_stopped(interpreter: Interpreter, script: str) -> None:
    compiled = interpreter.compile(script.encode())
    reply = interpreter.run(compiled, [], [], Answers(is_over=stop_after(3)), resp=2)
    assert reply.startswith(b"-ERR Script killed by user with SCRIPT KILL...")
    assert evaluate(interpreter, b"return 1") == b":1\r\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    "script",
    [
        b"local t = {} while true do t[#t + 1] = {} end",
        b"local s = 'x' while true do s = s .. s end",
        b"return ('x'):rep(1e9)",
        # Calls of Python need memory, too.
        b"local t = {} pcall(function() while true do t[#t + 1] = {} end end)"
        b" for _ = 1, 100 do pcall(redis.call, 'echo', {})"
        b" pcall(redis.sha1hex, t) pcall(struct.pack, 'd', 1) end return ('x'):rep(1e9)",
    ],
)
def test_script_without_memory_fails(interpreter: Interpreter, script: bytes) -> None:
    assert evaluate(interpreter, script).startswith(b"-ERR not enough memory")
    assert evaluate(interpreter, b"return 1") == b":1\r\n"


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    "use",
    [
        b"return t",
        b"local u = {} for i = 1, 40 do u[i] = s .. i end return u",
        b"for i = 1, #t do t[i] = {ok = s} end return t",
        b"return cjson.encode(t)",
        b"return cmsgpack.pack(t)",
        b"return struct.pack(('s'):rep(#t), unpack(t))",
        b"return redis.call('echo', unpack(t))",
        b"return redis.pcall('echo', unpack(t, 1, 70))",
        b"redis.log(redis.LOG_WARNING, unpack(t))",
    ],
)
def test_repeated_string_is_refused_and_leaves_nothing_behind(interpreter: Interpreter, use: bytes) -> None:
    reply = evaluate(interpreter, b"local s, t = ('x'):rep(1e6), {} for i = 1, 200 do t[i] = s end " + use)
    assert reply.startswith(b"-ERR not enough memory")
    assert (
        evaluate(interpreter, b"for _ = 1, 12 do collectgarbage() end return collectgarbage('count') < 8000 and 1 or 0")
        == b":1\r\n"
    )


@pytest.mark.parametrize("count", [8_000, 30_000])
def test_script_that_ends_before_it_begins_leaves_nothing_to_the_next_one(interpreter: Interpreter, count: int) -> None:
    """The next one got its keys, or was taken for stopped."""
    keys = [b"other"] * count
    reply = interpreter.run(interpreter.compile(b"while true do end"), keys, [], Answers(is_over=lambda: True), resp=2)
    assert reply.startswith(b"-ERR")
    assert evaluate(interpreter, b"return KEYS[1] .. #KEYS .. #ARGV", [b"mine"], []) == b"$6\r\nmine10\r\n"


@pytest.mark.slow
def test_long_arguments_and_replies_need_memory(interpreter: Interpreter) -> None:
    half, whole = b"x" * (MEMORY_BYTES // 2), b"x" * MEMORY_BYTES
    for text, expected in ((half, b":%d\r\n" % len(half)), (whole, b"-ERR not enough memory")):
        assert evaluate(interpreter, b"return #ARGV[1]", [], [text]).startswith(expected)
        reply = interpreter.run(
            interpreter.compile(b"return #redis.call('get', 'k')"),
            [],
            [],
            Answers(lambda _, __, text=text: b"$%d\r\n%b\r\n" % (len(text), text)),
            resp=2,
        )
        assert reply.startswith(expected)
    with pytest.raises(ClientError, match="not enough memory"):
        interpreter.compile(b"return '%b'" % whole)


def test_many_arguments(interpreter: Interpreter) -> None:
    words = [b"%d" % number for number in range(20_000)]
    script = b"return {#KEYS, #ARGV, KEYS[15000], ARGV[1], ARGV[5000]}"
    assert (
        evaluate(interpreter, script, words[:15_000], words[15_000:])
        == b"*5\r\n:15000\r\n:5000\r\n$5\r\n14999\r\n$5\r\n15000\r\n$5\r\n19999\r\n"
    )
    received: list[list[bytes]] = []

    def call(command: list[bytes], _: int) -> bytes:
        received.append(command)
        return b"*7000\r\n" + b"$1\r\nx\r\n" * 7000

    compiled = interpreter.compile(b"return #redis.call('sadd', unpack(ARGV, 1, 7997))")
    assert interpreter.run(compiled, [], words, Answers(call), resp=2) == b":7000\r\n"
    assert received == [[b"sadd", *words[:7997]]]


@pytest.mark.parametrize("script", [b"redis.call('x')", b"while true do pcall(redis.call, 'x') end"])
def test_exception_of_the_caller_ends_the_script(interpreter: Interpreter, script: bytes) -> None:
    def fail(_: list[bytes], __: int) -> bytes:
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        interpreter.run(interpreter.compile(script), [], [], Answers(fail), resp=2)
    assert evaluate(interpreter, b"return 1") == b":1\r\n"


def test_error_of_the_caller_is_a_reply(interpreter: Interpreter) -> None:
    def refuse(_: list[bytes], __: int) -> bytes:
        raise ClientError("nothing was done")

    compiled = interpreter.compile(b"return redis.pcall('x')")
    assert interpreter.run(compiled, [], [], Answers(refuse), resp=2) == b"-ERR nothing was done\r\n"


def test_log_gets_the_words(interpreter: Interpreter) -> None:
    evaluate(interpreter, b"redis.log(redis.LOG_WARNING, 'a', 5, {}, 'b')")
    assert LOGGED[-1] == (3, b"a 5 b")
