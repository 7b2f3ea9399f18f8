"""The paths through lupa."""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial
from itertools import count
from pathlib import Path

from respkv.errors import ClientError
from respkv.scripting.interpreter import Caller, Interpreter, Script
from tools.native_calls.paths import CallPath, calling, fresh, raising

_MEMORY_BYTES_MAX = 8 << 20
_REPLIES = {b"GET": b"$5\r\nvalue\r\n", b"INCR": b":1000\r\n", b"MGET": b"*2\r\n$2\r\nab\r\n$2\r\ncd\r\n"}
_LIBRARY = b"#!lua name=library\nredis.register_function('first', function(keys) return keys[1] end)"
_SCRIPTS = {
    "script, string": (b"return ARGV[1]", b"$"),
    "script, number": (b"return 1000", b":"),
    "script, table": (b"return {KEYS[1], 1.5, {ok = 'fine'}}", b"*"),
    "script, commands": (b"redis.call('GET', KEYS[1]) redis.call('INCR', 1.5) return redis.call('MGET', 7)", b"*"),
    "script, command that fails": (b"return redis.call('NOTHING')", b"-ERR unknown"),
    "script, failure that is caught": (b"return redis.pcall('NOTHING').err", b"$"),
    "script, argument of a wrong type": (b"return redis.call('GET', {})", b"-ERR"),
    "script, error of Lua": (b"return ARGV[1] + nil", b"-ERR"),
    "script, functions of Python": (b"redis.log(0, 'text') return redis.sha1hex(struct.pack('d', 1.5))", b"$"),
    "script, cjson and cmsgpack": (b"return cjson.encode(cmsgpack.unpack(cmsgpack.pack(cjson.decode('[1.5]'))))", b"$"),
    "script, out of memory": (b"local s = ARGV[1] while true do s = s .. s .. s .. s end", b"-ERR not enough memory"),
}
"""The text of each script, and how its reply begins."""


class _Commands(Caller):
    def call(self, words: list[bytes], resp: int) -> bytes:
        if words[0] not in _REPLIES:
            raise ClientError("unknown command")
        return bytes(fresh(_REPLIES[words[0]]))


class _Broken(Caller):
    def call(self, words: list[bytes], resp: int) -> bytes:
        raise LookupError(words, resp)


def _interpreter() -> Interpreter:
    return Interpreter(memory_bytes_max=_MEMORY_BYTES_MAX, redis_version="8.4.0", log=lambda _level, _text: None)


def lupa_paths(_: Path) -> Iterator[CallPath]:
    interpreter, patient = _interpreter(), _Commands(time.monotonic, float("inf"))
    # Each collection halves Lua's table of strings only once.
    collecting = interpreter.compile(b"for _ = 1, 16 do collectgarbage() end return 1")

    def collect() -> None:
        assert interpreter.run(collecting, [], [], patient, resp=2) == b":1\r\n"

    return (path._replace(collect=collect) for path in _paths_of(interpreter, patient))


def _paths_of(interpreter: Interpreter, patient: Caller) -> Iterator[CallPath]:
    def run(script: Script, caller: Caller, beginning: bytes, argument: bytes) -> None:
        reply = interpreter.run(script, [b"key"], [argument], caller, resp=2)
        assert reply.startswith(beginning), reply

    for name, (text, beginning) in _SCRIPTS.items():
        yield calling(name, run, interpreter.compile(text), patient, beginning, b"argument")
    endless, impatient = interpreter.compile(b"while true do end"), _Commands(time.monotonic, 0)
    yield calling("script, out of time", run, endless, impatient, b"-", b"argument")
    getting, broken = interpreter.compile(b"return redis.call('GET', 'key')"), _Broken(time.monotonic, float("inf"))
    yield raising("script, exception of Python", LookupError, run, getting, broken, b"", b"argument")
    yield calling("script, 1,500 arguments", partial(interpreter.run, resp=2), getting, [], [b"word"] * 1500, patient)
    numbers = count()
    yield calling("compile", lambda: interpreter.compile(b"return %d" % next(numbers)))
    yield raising("compile, syntax error", ClientError, interpreter.compile, b"return return")
    yield calling("load a library", interpreter.load_library, _LIBRARY, patient)
    yield raising(
        "load a library that fails", ClientError, interpreter.load_library, _LIBRARY + b" error('x')", patient
    )
    function = interpreter.load_library(_LIBRARY, patient).functions[0].script
    yield calling("function", run, function, patient, b"$", b"argument")
    yield calling("create and close an interpreter", lambda: _interpreter().close())
