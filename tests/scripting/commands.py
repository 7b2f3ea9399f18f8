"""An interpreter for tests, and the few commands that their scripts run."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from respkv.errors import ClientError
from respkv.resp.writer import OK, array, bulk, double, integer, mapping, null, set_of
from respkv.scripting.interpreter import Caller, Interpreter

LOGGED: list[tuple[int, bytes]] = []
MEMORY_BYTES = 64 * 1024 * 1024
KEYS = ["SET a b", "HSET h a 1", "SADD s a", "ZADD z 1.5 a"]
"""What the keys are that `answer` knows."""


def new_interpreter() -> Interpreter:
    return Interpreter(
        memory_bytes_max=MEMORY_BYTES, redis_version="7.0.15", log=lambda level, text: LOGGED.append((level, text))
    )


ERRORS = {
    b"lpop": "WRONGTYPE Operation against a key holding the wrong kind of value",
    b"set": "ERR Wrong number of args calling Redis command from script",
    b"lpush": "ERR Wrong number of args calling Redis command from script",
    **dict.fromkeys((b"eval", b"subscribe", b"config", b"multi"), "ERR This Redis command is not allowed from script"),
}


def answer(words: list[bytes], resp: int) -> bytes:
    """Run a command as redis-server does for a script."""
    name, *arguments = words
    name = name.lower()
    replies = {
        b"echo": bulk(arguments[-1] if arguments else None),
        b"ping": b"+PONG\r\n",
        b"get": null(resp),
        b"mget": array([null(resp)] * len(arguments)),
        b"hgetall": mapping([(bulk(b"a"), bulk(b"1"))] if arguments == [b"h"] else [], resp),
        b"smembers": set_of([bulk(b"a")], resp),
        b"zscore": double(1.5, resp),
        b"time": array([bulk(b"1"), bulk(b"2")]),
        b"info": bulk(b"a longer text"),
        **dict.fromkeys((b"hset", b"sadd", b"zadd"), integer(0)),
    }
    if name == b"set" and len(arguments) == 2:
        return OK
    return replies.get(name) or b"-%b\r\n" % ERRORS.get(name, "ERR Unknown Redis command called from script").encode()


class Answers(Caller):
    """Runs commands with a function, and lets scripts run until another one returns True."""

    def __init__(
        self, call: Callable[[list[bytes], int], bytes] = answer, *, is_over: Callable[[], bool] = bool
    ) -> None:
        super().__init__(float, 0.0)
        self._call, self._is_over = call, is_over

    def call(self, words: list[bytes], resp: int) -> bytes:
        return self._call(words, resp)

    def allows(self, words: list[bytes]) -> bool:
        return True

    def is_over(self) -> bool:
        return self._is_over()


def evaluate(
    interpreter: Interpreter,
    script: bytes,
    keys: Sequence[bytes] = (),
    arguments: Sequence[bytes] = (),
    *,
    resp: int = 2,
) -> bytes:
    """Compile and run a script."""
    try:
        compiled = interpreter.compile(script)
    except ClientError as error:
        return error.reply()
    return interpreter.run(compiled, list(keys), list(arguments), Answers(), resp=resp)
